//! Electors that format their own disk, or a shared memory chip.

use std::cell::Cell;
use std::ffi::c_void;
use std::slice;

use ostrakon_c::ostrakon_kit_error as Kit;
use ostrakon_c::*;
use ostrakon_harness::released::stored;

use crate::rig::{Controller, Kind, Pair, hardware};

pub(crate) fn blank_pair() -> Pair {
    let pair = Pair::new(Kind::Elector);
    pair.world.disk.borrow_mut().fill(0);
    pair
}

pub(crate) fn init_formatting(controller: &mut Controller, slot: u32) -> i32 {
    const BYTES: usize = OSTRAKON_KIT_FORMATTING_ELECTOR_BYTES;
    controller.memory = vec![u64::MAX; BYTES / 8];
    let memory: *mut c_void = controller.memory.as_mut_ptr().cast();
    // SAFETY: all pointers are valid, and the memory stays.
    unsafe {
        ostrakon_kit_init_formatting_elector(
            memory,
            BYTES,
            &controller.board,
            slot,
            controller.hardware.kit.as_ptr(),
        )
    }
}

extern "C" fn read(context: *mut c_void, offset: u32, bytes: *mut u8, length: usize, _: u64) -> u32 {
    // SAFETY: the kit passes its buffer.
    let bytes = unsafe { slice::from_raw_parts_mut(bytes, length) };
    bytes.copy_from_slice(&hardware(context).world.disk.borrow()[offset as usize..][..length]);
    0
}

extern "C" fn write(context: *mut c_void, offset: u32, bytes: *const u8, length: usize, _: u64) -> u32 {
    // SAFETY: the kit passes its buffer.
    let bytes = unsafe { slice::from_raw_parts(bytes, length) };
    hardware(context).world.disk.borrow_mut()[offset as usize..][..length].copy_from_slice(bytes);
    0
}

fn chip(controller: &Controller, area_start: u32) -> ostrakon_shared_memory {
    ostrakon_shared_memory {
        context: controller.board.context,
        read,
        write,
        chip_bytes: 32_768,
        area_start,
        area_end: 32_768,
    }
}

pub(crate) fn init_on_chip(controller: &mut Controller, area_start: u32) -> i32 {
    const BYTES: usize = OSTRAKON_KIT_SHARED_MEMORY_BYTES;
    let chip = chip(controller, area_start);
    controller.memory = vec![u64::MAX; BYTES / 8];
    let memory: *mut c_void = controller.memory.as_mut_ptr().cast();
    // SAFETY: all pointers are valid, and the memory stays.
    unsafe {
        ostrakon_kit_init_shared_memory(
            memory,
            BYTES,
            &controller.board,
            &chip,
            controller.hardware.kit.as_ptr(),
        )
    }
}

fn load(controller: &Controller, buffer: &mut [u8]) -> (i32, usize) {
    let mut length = usize::MAX;
    // SAFETY: all pointers are valid.
    let error = unsafe {
        ostrakon_kit_load(
            controller.kit(),
            buffer.as_mut_ptr().cast(),
            buffer.len(),
            &mut length,
        )
    };
    (error, length)
}

fn save(controller: &Controller, settings: &[u8]) -> i32 {
    // SAFETY: all pointers are valid.
    unsafe { ostrakon_kit_save(controller.kit(), settings.as_ptr().cast(), settings.len()) }
}

#[test]
fn format_refuses_foreign_data_and_fences_a_stalled_peer() {
    let mut pair = blank_pair();
    pair.world.disk.borrow_mut()[510] = 0x55;
    assert_eq!(init_formatting(&mut pair.a, 0), Kit::Slot as i32);
    assert_eq!((init_formatting(&mut pair.a, 1), pair.a.start()), (0, 0));
    pair.run_until(|pair| pair.a.result == Kit::Foreign as i32);

    pair.world.disk.borrow_mut()[510] = 0;
    assert_eq!(pair.a.start(), 0);
    pair.run_until(|pair| pair.world.disk.borrow()[70 * OSTRAKON_BLOCK_BYTES + 4] != 0);
    // SAFETY: the kit is alive.
    assert_eq!(unsafe { ostrakon_kit_unmount(pair.a.kit()) }, 0);
    assert_eq!(pair.a.turn(), ostrakon_error::Nothing as i32);

    assert_eq!((init_formatting(&mut pair.b, 2), pair.b.start()), (0, 0));
    pair.run_until(|pair| pair.b.hardware.fence.get().is_some());
    let victim = pair.b.hardware.fence.get().unwrap().victim;
    // SAFETY: the kit is alive.
    let error =
        unsafe { ostrakon_kit_handle_fence(pair.b.kit(), victim, ostrakon_fence_outcome::Done as u32) };
    assert_eq!((error, pair.b.turn()), (0, 0));
    pair.run_until(|pair| pair.b.leads());
    assert_eq!(save(&pair.b, b"fan"), Kit::WrongKind as i32);
}

#[test]
fn pair_shares_settings_on_a_chip() {
    let mut pair = blank_pair();
    pair.world.disk.borrow_mut()[255] = 0x55;
    assert_eq!(init_on_chip(&mut pair.a, 0), Kit::Foreign as i32);
    assert_eq!(init_on_chip(&mut pair.a, 16_384), Kit::AreaSize as i32);
    assert_eq!(
        (init_on_chip(&mut pair.a, 256), pair.a.start()),
        (0, Kit::FenceParamLength as i32)
    );
    assert_eq!(load(&pair.a, &mut []), (Kit::NotStarted as i32, 0));
    assert_eq!(init_on_chip(&mut pair.b, 512), Kit::OtherArea as i32);

    pair.a.board.fence_param[8..].fill(0);
    pair.b.board.fence_param[8..].fill(0);
    assert_eq!((init_on_chip(&mut pair.a, 256), pair.a.start()), (0, 0));
    pair.run_until(|pair| pair.a.leads());
    // A wider area adopts the chip's.
    assert_eq!((init_on_chip(&mut pair.b, 0), pair.b.start()), (0, 0));
    let mut buffer: [u8; 3] = [0; _];
    assert_eq!(load(&pair.b, &mut buffer), (ostrakon_error::Nothing as i32, 0));
    assert_eq!(save(&pair.b, b"fan"), Kit::NotLeader as i32);
    assert_eq!(save(&pair.a, &[0; 4_049]), Kit::SettingsLength as i32);
    assert_eq!(save(&pair.a, b"fan"), 0);
    assert_eq!(load(&pair.b, &mut buffer[..2]), (Kit::SettingsBuffer as i32, 3));
    assert_eq!((load(&pair.b, &mut buffer), &buffer), ((0, 3), b"fan"));
    assert_eq!(save(&pair.a, b"f"), 0);
    assert!(!pair.world.disk.borrow().windows(3).any(|bytes| bytes == b"fan"));
}

#[test]
fn used_chip_is_erased_on_request_and_then_repairs_itself() {
    const COPIES: [usize; 2] = [24_136, 28_648];
    let mut pair = blank_pair();
    pair.world.disk.borrow_mut()[..32_768].fill(0x55);
    pair.a.board.fence_param[8..].fill(0);
    assert_eq!(init_on_chip(&mut pair.a, 256), Kit::Foreign as i32);
    let mut buffer = [0_u8; 368];
    for (bytes, expected) in [(367, Kit::MemoryTooSmall as i32), (368, 0)] {
        // SAFETY: all pointers are valid.
        let error =
            unsafe { ostrakon_shared_memory_erase(&chip(&pair.a, 256), buffer.as_mut_ptr().cast(), bytes) };
        assert_eq!(error, expected);
    }
    assert_eq!((init_on_chip(&mut pair.a, 256), pair.a.start()), (0, 0));
    pair.run_until(|pair| pair.a.leads());
    assert_eq!((save(&pair.a, b"fan"), pair.world.disk.borrow()[255]), (0, 0x55));
    // The first repair is a load's, and the second needs no call.
    for (repairs, at) in (1..).zip(COPIES) {
        pair.world.disk.borrow_mut()[at] = 0;
        if repairs == 1 {
            assert_eq!(load(&pair.a, &mut buffer), (0, 3));
            assert_eq!(pair.world.disk.borrow()[at], b'f');
        }
        pair.run_until(|pair| {
            *pair.a.hardware.other_faults.borrow() == vec![(OSTRAKON_FAULT_REPAIRED, 1); repairs]
        });
        assert_eq!(pair.world.disk.borrow()[at], b'f');
    }
}

#[test]
fn reformat_takes_over_a_foreign_disk_after_a_fence() {
    let mut pair = blank_pair();
    pair.world.disk.borrow_mut()[510] = 0x55;
    assert_eq!((init_formatting(&mut pair.a, 1), pair.a.start()), (0, 0));
    let peer = pair.b.board.fence_param;
    // SAFETY: the kit is alive, and the parameter has this length.
    let reformat = |kit| unsafe { ostrakon_kit_reformat(kit, peer.as_ptr(), peer.len()) };
    assert_eq!(reformat(pair.a.kit()), Kit::InUse as i32);
    pair.run_until(|pair| pair.a.result == Kit::Foreign as i32);

    assert_eq!((reformat(pair.a.kit()), pair.a.start()), (0, 0));
    pair.run_until(|pair| pair.a.hardware.fence.get().is_some());
    let request = pair.a.hardware.fence.get().unwrap();
    assert_eq!((request.fence_param, pair.world.disk.borrow()[510]), (peer, 0x55));
    // SAFETY: the kit is alive.
    let error = unsafe {
        ostrakon_kit_handle_fence(pair.a.kit(), request.victim, ostrakon_fence_outcome::Done as u32)
    };
    assert_eq!((error, pair.a.turn()), (0, 0));
    pair.run_until(|pair| pair.a.leads());
}

/// The peer's reset line, as the context of `ostrakon_pins`.
#[derive(Default)]
struct ResetWire {
    is_low: Cell<bool>,
    is_shorted: Cell<bool>,
}

fn reset_pins(wire: &ResetWire) -> ostrakon_pins {
    fn wire_of<'a>(context: *mut c_void) -> &'a ResetWire {
        // SAFETY: the context is the wire, which outlives each call.
        unsafe { &*context.cast() }
    }
    extern "C" fn set(context: *mut c_void, _: ostrakon_pin, level: u32) {
        let wire = wire_of(context);
        wire.is_low.set(level == 0 && !wire.is_shorted.get());
    }
    extern "C" fn get(context: *mut c_void, _: ostrakon_pin) -> u32 {
        (!wire_of(context).is_low.get()).into()
    }
    extern "C" fn ignore(_: *mut c_void, _: u32) {}

    ostrakon_pins {
        context: std::ptr::from_ref(wire).cast_mut().cast(),
        set,
        get,
        delay_us: ignore,
        on_leadership: ignore,
        slot: 1,
        hold_max_us: 50_000,
        is_drained: 1,
        reset_pulse_us: 0,
    }
}

#[test]
fn chip_of_layout_1_is_converted_only_while_the_peer_is_in_reset() {
    const LAST_LABEL_VERSION: usize = 32_752;
    let mut pair = blank_pair();
    let image = stored("c0e7558b/fram.img").unwrap();
    pair.world.disk.borrow_mut()[..image.len()].copy_from_slice(&image);

    let wire = ResetWire::default();
    let mut buffer = [0_u8; OSTRAKON_CONVERT_BUFFER_BYTES];
    for (bytes, is_shorted, expected, version) in [
        (buffer.len() - 1, false, Kit::MemoryTooSmall as i32, 1),
        (buffer.len(), true, Kit::PeerNotHeld as i32, 1),
        (buffer.len(), false, 0, 2),
    ] {
        wire.is_shorted.set(is_shorted);
        // SAFETY: all pointers are valid.
        let error = unsafe {
            ostrakon_shared_memory_convert(
                &chip(&pair.a, 256),
                &reset_pins(&wire),
                buffer.as_mut_ptr().cast(),
                bytes,
            )
        };
        assert_eq!(
            (error, pair.world.disk.borrow()[LAST_LABEL_VERSION]),
            (expected, version)
        );
        assert!(!wire.is_low.get());
    }

    pair.a.board.fence_param[8..].fill(0);
    assert_eq!((init_on_chip(&mut pair.a, 256), pair.a.start()), (0, 0));
    assert_eq!(
        (load(&pair.a, &mut buffer), &buffer[..6]),
        ((0, 6), &b"fan=70"[..])
    );
}
