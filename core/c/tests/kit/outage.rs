//! Boards with their own fence, which name their peer and outlast the disk.

use std::ptr::null;

use ostrakon_c::*;

use crate::rig::{Controller, Kind, Pair, SECOND};

fn set_peer(controller: &Controller, slot: u8, keeps_working: u32) -> i32 {
    let fence_param = [slot; OSTRAKON_FENCE_PARAM_BYTES];
    // SAFETY: the kit is alive, and the parameter has its full length.
    unsafe { ostrakon_kit_set_peer(controller.kit(), fence_param.as_ptr(), keeps_working) }
}

/// `a` leads after its first fence, and has seen `b`. Then the disk fails, and 30 s pass.
fn without_disk(mut pair: Pair, keeps_working: u32) -> Pair {
    assert_eq!(
        (
            pair.a.init(),
            set_peer(&pair.a, b'B', keeps_working),
            pair.a.start()
        ),
        (0, 0, 0)
    );

    pair.run_until(|pair| pair.a.hardware.fence.get().is_some());
    pair.run_for(6 * SECOND);
    let request = pair.a.hardware.fence.take().unwrap();
    assert!(!pair.a.leads() && request.fence_param[0] == b'B');
    let done = ostrakon_fence_outcome::Done as u32;
    // SAFETY: the kit is alive.
    let error = unsafe { ostrakon_kit_handle_fence(pair.a.kit(), request.victim, done) };
    assert_eq!(error, 0);
    pair.run_until(|pair| pair.a.leads());

    assert_eq!(
        (pair.b.init(), set_peer(&pair.b, b'A', 1), pair.b.start()),
        (0, 0, 0)
    );
    pair.run_for(3 * SECOND);
    for controller in [&pair.a, &pair.b] {
        controller
            .hardware
            .disk_fault
            .set(ostrakon_disk_outcome::Failed as u32);
    }
    pair.run_for(30 * SECOND);
    pair
}

#[test]
fn leader_keeps_working_until_the_disk_returns() {
    for kind in [Kind::Elector, Kind::Mount] {
        let mut pair = without_disk(Pair::new(kind), 1);
        assert!(pair.a.leads());
        assert_eq!(
            [pair.a.result, pair.b.result],
            [0, ostrakon_kit_error::DiskLost as i32]
        );

        pair.a.hardware.disk_fault.set(0);
        pair.run_for(30 * SECOND);
        assert!(pair.a.leads() && pair.a.hardware.fence.get().is_none());
    }
}

#[test]
fn leader_that_opts_out_ends_with_disk_lost() {
    let pair = without_disk(Pair::new(Kind::Elector), 0);
    assert_eq!(
        (pair.a.leads(), pair.a.result),
        (false, ostrakon_kit_error::DiskLost as i32)
    );
}

#[test]
fn leader_with_a_lease_ends_with_disk_lost() {
    let mut pair = Pair::new(Kind::Elector);
    pair.a.config.lease_us = 3 * SECOND;
    let pair = without_disk(pair, 1);
    assert_eq!(
        (pair.a.leads(), pair.a.result),
        (false, ostrakon_kit_error::DiskLost as i32)
    );
}

#[test]
fn peer_must_be_another_board_and_is_named_once() {
    let mut board = Pair::new(Kind::Elector).a;
    assert_eq!(board.init(), 0);

    for slot in [0, b'A'] {
        assert_eq!(set_peer(&board, slot, 1), ostrakon_kit_error::FenceParam as i32);
    }
    assert_eq!(set_peer(&board, b'B', 2), ostrakon_error::UnknownValue as i32);
    // SAFETY: the kit is alive.
    assert_ne!(unsafe { ostrakon_kit_set_peer(board.kit(), null(), 1) }, 0);
    assert_eq!(set_peer(&board, b'B', 1), 0);
    assert_eq!(set_peer(&board, b'C', 1), ostrakon_kit_error::InUse as i32);
}
