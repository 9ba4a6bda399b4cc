//! Mounts a volume as a plain client from your own program, and prints which host leads.
//!
//! ```sh
//! cargo run -- format shared.img --size 64M --quorum-count 1
//! cargo run -- mount shared.img --server-addr 127.0.0.1:7001 --fence lease &
//! cargo run --example follow_leader -- shared.img
//! ```
//!
//! Press Enter to leave.

use std::error::Error;

use ostrakon_core::{Config, Event, NoService};
use ostrakon_linux::disk::{Access, DeviceFile, Hold};
use ostrakon_linux::host::{HeapMemory, HookCommands, Host, HostEvent, HostOptions, Order, Orders};
use ostrakon_linux::offline::Volume;
use ostrakon_linux::runtime::RuntimeDir;
use ostrakon_linux::{entropy, machine};

fn main() -> Result<(), Box<dyn Error>> {
    let path = std::env::args_os().nth(1).ok_or("usage: follow_leader DEVICE")?;
    let device = DeviceFile::open(path.as_ref(), Access::ReadWrite)?;
    if !device.hold(Hold::Shared)? {
        return Err("another program is changing this volume".into());
    }
    let (volume, rid, orders) = (Volume::on(device)?, entropy::rid(), Orders::default());
    let options = HostOptions {
        config: Config {
            host: machine::host_id(),
            boot: machine::boot_id(),
            ..Config::client(rid)
        },
        lock: RuntimeDir::default_dir().lock(volume.state().volume, rid)?,
        device: volume.into_device(),
        orders: orders.clone(),
        hooks: HookCommands::default(),
        heartbeat: None,
        // Only a voter needs the rest.
        memory: HeapMemory::none(),
        means: None,
        program: None,
        guard: None,
    };
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_line(&mut String::new());
        orders.give(Order::Unmount);
    });
    let how = Host::start(options, NoService)?.run(|event| match event {
        HostEvent::Mount(Event::Connected {
            server,
            addr: Some(addr),
        }) => println!("{addr} leads in term {}", server.term.0),
        HostEvent::Mount(Event::Disconnected { .. }) => println!("no connection to a leader"),
        _ => {}
    })?;
    println!("left: {how:?}");
    Ok(())
}
