//! Active/standby controllers with a shared disk and TCP, simulated by two processes that share a
//! file. Each runs a `Mount`, which is one node of the cluster.
//!
//! ```sh
//! cargo run -p ostrakon-core --example two_controllers -- format shared.img
//! cargo run -p ostrakon-core --example two_controllers -- run shared.img 127.0.0.1:7001
//! cargo run -p ostrakon-core --example two_controllers -- run shared.img 127.0.0.1:7002
//! ```
//!
//! Kill the one that prints `ACTIVE`: the other fences it and takes over. Type `leave` for a clean
//! shutdown.
//!
//! `common` has the clock, the disk and the board, and `common/sockets.rs` has the network.

#![forbid(unsafe_code)]

mod common;
#[path = "common/sockets.rs"]
mod sockets;

use std::mem::MaybeUninit;
use std::net::SocketAddr;

use common::Result;
use ostrakon_core::{FixedMemory, Mount, NoService, Unmounted};

/// Capacity of the volume's client table.
const CLIENTS: usize = 8;

fn run(path: &str, addr: SocketAddr) -> Result<()> {
    let mut kit = common::kit(path, sockets::Sockets::default())?;
    let mut place = MaybeUninit::<Mount<FixedMemory<CLIENTS, { CLIENTS + 16 }>, _>>::uninit();
    loop {
        let mount = kit.start_mount(&mut place, Some(addr), |_| NoService)?;
        // After an eviction or an unclean loss of leadership, rejoin with a new node ID.
        if !matches!(kit.run_mount(mount)?, Unmounted::Evicted | Unmounted::Superseded) {
            return Ok(());
        }
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["format", path] => common::format(path, CLIENTS as u32),
        ["run", path, addr] => run(path, addr.parse()?),
        _ => Err("two_controllers format FILE | run FILE IP:PORT".into()),
    }
}
