//! Invalid boards, configurations and calls.

use std::ffi::CStr;
use std::mem::offset_of;
use std::ptr::{null, null_mut};

use ostrakon_c::ostrakon_kit_error as Kit;
use ostrakon_c::*;

use crate::rig::{Controller, Kind, Pair, SECOND};

fn text(error: i32) -> &'static str {
    // SAFETY: each text is a static C string.
    unsafe { CStr::from_ptr(ostrakon_error_text(error)) }
        .to_str()
        .unwrap()
}

/// A mistake, its error, and a word of the error's text.
type Case = (fn(&mut Controller), i32, &'static str);

#[test]
fn invalid_board_error_names_the_field() {
    let cases: [Case; 10] = [
        (
            |it| it.board.reserved = 1,
            ostrakon_error::UnknownValue as _,
            "value",
        ),
        (
            |it| it.board.counter_bits = 0,
            Kit::CounterBits as _,
            "counter_bits",
        ),
        (|it| it.board.counter_hz = 0, Kit::CounterHz as _, "counter_hz"),
        (
            |it| it.board.sector_bytes = 0,
            Kit::SectorBytes as _,
            "sector_bytes",
        ),
        (|it| it.board.sectors = 0, Kit::SmallDisk as _, "sectors"),
        (
            |it| it.board.disk_buffer = null_mut(),
            ostrakon_error::NullPointer as _,
            "null",
        ),
        (
            |it| it.board.disk_buffer_bytes = 512,
            Kit::DiskBuffer as _,
            "disk_buffer_bytes",
        ),
        (|it| _ = it.memory.pop(), Kit::MemoryTooSmall as _, "OSTRAKON_KIT"),
        (
            |it| it.link.bits_per_second = 0,
            Kit::LineSpeed as _,
            "bits_per_second",
        ),
        (
            |it| it.link.reserved = 1,
            ostrakon_error::UnknownValue as _,
            "value",
        ),
    ];
    for (kind, cases) in [(Kind::Elector, &cases[..8]), (Kind::Mount, &cases[..])] {
        for &(spoil, error, word) in cases {
            let Pair { mut a, .. } = Pair::new(kind);
            spoil(&mut a);
            assert_eq!(a.init(), error, "{word}");
            assert!(text(error).contains(word) && a.kit().is_null());
        }
    }
}

#[test]
fn invalid_start_fails_and_leaves_kit_stopped() {
    let cases: [Case; 4] = [
        (
            |it| it.hardware.has_entropy.set(false),
            Kit::Entropy as _,
            "random",
        ),
        (
            |it| it.config.fence_param[0] = 1,
            Kit::FenceParam as _,
            "fence_param",
        ),
        (
            |it| it.config.write_time_max_us = 40 * SECOND,
            Kit::CounterWrapsTooSoon as _,
            "prescaler",
        ),
        (
            |it| it.config.can_fence = 0,
            ostrakon_error::ConfigFence as _,
            "lease",
        ),
    ];
    for kind in [Kind::Elector, Kind::Mount] {
        for (spoil, error, word) in cases {
            let Pair { mut a, .. } = Pair::new(kind);
            spoil(&mut a);
            assert_eq!(
                [a.init(), a.start(), a.turn()],
                [0, error, Kit::NotStarted as _],
                "{word}"
            );
            assert!(text(error).contains(word));
        }
    }
}

#[test]
fn board_without_a_flush_is_rejected() {
    let Pair { mut a, .. } = Pair::new(Kind::Elector);
    // A null function is no valid value in Rust, so the copy has another type.
    let mut board = std::mem::MaybeUninit::new(a.board);
    let board = board.as_mut_ptr();
    let mut kit = null_mut();
    // SAFETY: all pointers are valid.
    let error = unsafe {
        board
            .byte_add(offset_of!(ostrakon_board, disk_flush))
            .cast::<usize>()
            .write(0);
        ostrakon_kit_init_elector(
            a.memory.as_mut_ptr().cast(),
            OSTRAKON_KIT_ELECTOR_BYTES,
            board,
            &mut kit,
        )
    };
    assert!(error == Kit::Function as i32 && text(error).contains("disk_flush"));
}

#[test]
fn running_kit_survives_invalid_calls() {
    let mut pair = Pair::running(Kind::Elector);
    assert_eq!([pair.a.init(), pair.a.start()], [Kit::InUse as i32; 2]);
    let kit = pair.a.kit();
    let mut elector = null_mut();
    // SAFETY: each pointer is null or valid.
    unsafe {
        assert_eq!(ostrakon_kit_mount(kit, &mut null_mut()), Kit::WrongKind as i32);
        assert_eq!(
            ostrakon_kit_start(kit, null()),
            ostrakon_error::NullPointer as i32
        );
        assert_eq!(
            ostrakon_kit_turn(kit, null_mut(), null_mut()),
            ostrakon_error::NullPointer as i32
        );
        assert_eq!(ostrakon_kit_elector(kit, &mut elector), 0);
        assert_eq!(
            ostrakon_kit_unmount(elector.cast()),
            ostrakon_error::NotAMount as i32
        );
        assert_eq!(ostrakon_elector_force(kit.cast()), ostrakon_error::NotAMount);
    }
    pair.run_for(5 * SECOND);
    assert!(pair.a.leads());
}
