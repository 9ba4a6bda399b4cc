//! Size probe for an elector (a voter without a network) on the Rust kit. It is never run:
//! `ostrakon-size` measures the code reachable from its two entry points, and the sizes of its two
//! statics.

use core::mem::MaybeUninit;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{Config, Elector, Unmounted};
use ostrakon_kit::Error;
#[cfg(feature = "format")]
use ostrakon_kit::{StartError, volume::Slot};

use crate::hardware::{Controller, Hardware};

/// This symbol's size is the total static RAM: the elector, the kit and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<(Elector, Controller<()>)>() + BLOCK_BYTES] = [0; _];

/// This symbol's size is that of the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Elector>()] = [0; _];

/// Entry point for measuring startup.
#[cfg(not(feature = "format"))]
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(
    hardware: Hardware,
    adjust: fn(&mut Config),
    kit: &mut MaybeUninit<Controller<()>>,
    place: &mut MaybeUninit<Elector>,
) -> Result<(), Error> {
    kit.write(hardware.kit(())?)
        .start_elector(place, adjust)
        .map(drop)
}

/// Entry point for measuring a startup that formats a blank disk, as in `docs/firmware/kit.md`.
#[cfg(feature = "format")]
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(
    hardware: Hardware,
    slot: Slot,
    adjust: fn(&mut Config),
    kit: &mut MaybeUninit<Controller<()>>,
    place: &mut MaybeUninit<Elector>,
) -> Result<(), StartError> {
    let kit = kit.write(hardware.kit(())?);
    kit.open_or_format(slot, adjust)?;
    kit.start_elector(place, adjust)?;
    Ok(())
}

/// Entry point for measuring the event loop.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(kit: &mut Controller<()>, elector: &mut Elector) -> Result<Unmounted, Error> {
    kit.run_elector(elector)
}
