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

use ostrakon_core::{Event, NoService};
use ostrakon_linux::disk::Access;
use ostrakon_linux::host::{Host, HostEvent, HostOptions, Order, Orders};
use ostrakon_linux::offline::Volume;

fn main() -> Result<(), Box<dyn Error>> {
    let path = std::env::args_os().nth(1).ok_or("usage: follow_leader DEVICE")?;
    let volume = Volume::open(path.as_ref(), Access::ReadWrite)?;
    let orders = Orders::default();
    let options = HostOptions::client(volume, orders.clone())?;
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
