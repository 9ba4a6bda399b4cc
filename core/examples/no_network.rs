//! Two controllers that share one disk, and have no network: here two processes that share one
//! file. One of them is active at a time.
//!
//! ```sh
//! cargo run -p ostrakon-core --example no_network -- format pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! cargo run -p ostrakon-core --example no_network -- run pair.img
//! ```
//!
//! Kill or stop the one that says `ACTIVE`: the other one fences it, and says `ACTIVE`. Type
//! `leave` to leave cleanly. `common` has the clock, the disk and the board.

#![forbid(unsafe_code)]

mod common;

use std::mem::MaybeUninit;

use common::Result;
use ostrakon_core::Unmounted;

fn run(path: &str) -> Result<()> {
    let (mut kit, mut place) = (common::kit(path, ())?, MaybeUninit::uninit());
    loop {
        let elector = kit.start_elector(&mut place, |_| {})?;
        match kit.run_elector(elector)? {
            Unmounted::Farewell => return Ok(()),
            // The leadership did not end cleanly. Start again with a new rid.
            Unmounted::Superseded => {}
            how => return Err(format!("the elector has ended: {how:?}").into()),
        }
    }
}

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["format", path] => common::format(path, 0),
        ["run", path] => run(path),
        _ => Err("no_network format FILE | run FILE".into()),
    }
}
