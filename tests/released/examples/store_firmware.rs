//! Firmware that leads a store, on the board and the sockets of core's examples. The check `guides`
//! builds the previous release's copy of this file.

#![forbid(unsafe_code)]

#[allow(dead_code, reason = "the program under test formats the volume")]
#[path = "../../../core/examples/common/mod.rs"]
mod common;
#[path = "../../../core/examples/common/sockets.rs"]
mod sockets;

use std::mem::MaybeUninit;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Areas, CallSlot, Frame, Parallel, SeatSlot, Store, WithStreams};
use ostrakon_core::{FixedMemory, Mount, NoService};

const CLIENTS: usize = 8;
const CONNECTIONS: usize = CLIENTS + 16;
const CACHE_PAGES: usize = 256;

fn main() -> common::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let ["run", path, addr] = arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] else {
        return Err("store_firmware run FILE IP:PORT".into());
    };
    let areas: Areas<'_> = Areas {
        pages: vec![[0; BLOCK_BYTES]; CACHE_PAGES].leak(),
        frames: (0..CACHE_PAGES).map(|_| Frame::EMPTY).collect::<Vec<_>>().leak(),
        log: vec![[0; BLOCK_BYTES]; 4].leak(),
        maps: vec![0; 64 << 10].leak(),
        requests: vec![0; 2 << 20].leak(),
        calls: (0..8).map(|_| CallSlot::EMPTY).collect::<Vec<_>>().leak(),
        seats: (0..CLIENTS).map(|_| SeatSlot::EMPTY).collect::<Vec<_>>().leak(),
    };
    let mut kit = common::kit(path, sockets::Sockets::default())?;
    let mut place = MaybeUninit::<Mount<FixedMemory<CLIENTS, CONNECTIONS>, _>>::uninit();
    let mount = kit.start_mount(&mut place, Some(addr.parse()?), |_| WithStreams {
        service: NoService,
        backend: Store::new(areas, Parallel::ONE),
        caller: (),
    })?;
    Err(format!("the mount has ended: {:?}", kit.run_mount(mount)?).into())
}
