//! Active/standby controllers with a shared disk and no network (*electors*), simulated by two
//! processes that share a file.
//!
//! ```sh
//! cargo run -p ostrakon-core --example no_network -- format pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! ```
//!
//! Kill or stop the one that prints `ACTIVE`: the other fences it and takes over. Type `leave` for a
//! clean shutdown. `common` has the clock, the disk and the board.

#![forbid(unsafe_code)]

mod common;

use std::mem::MaybeUninit;

use common::Result;
use ostrakon_core::Unmounted;

fn run(path: &str) -> Result<()> {
    let mut kit = common::kit(path, ())?;
    let mut place = MaybeUninit::uninit();
    loop {
        let elector = kit.start_elector(&mut place, |_| {})?;
        match kit.run_elector(elector)? {
            Unmounted::Farewell => return Ok(()),
            // Leadership ended uncleanly, so rejoin with a new node ID.
            Unmounted::Superseded => {}
            how => return Err(format!("the elector has stopped: {how:?}").into()),
        }
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["format", path] => common::format(path, 0),
        ["run", path] => run(path),
        _ => Err("no_network format FILE | run FILE".into()),
    }
}
