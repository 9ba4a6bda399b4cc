//! The probe for firmware in Rust without a network: one elector on the kit.

use core::mem::MaybeUninit;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{Config, Elector, Unmounted};
use ostrakon_kit::Error;

use crate::hardware::{Controller, Hardware};

/// As large as all RAM needed: the elector, the kit and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<(Elector, Controller<()>)>() + BLOCK_BYTES] = [0; _];

/// As large as the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Elector>()] = [0; _];

/// Begins to take part.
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

/// The loop.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(kit: &mut Controller<()>, elector: &mut Elector) -> Result<Unmounted, Error> {
    kit.run_elector(elector)
}
