//! The switchover and the departure of electors, on a disk and on a chip.

use std::cell::RefCell;
use std::ffi::c_void;
use std::ptr::null_mut;

use ostrakon_c::ostrakon_kit_error as Kit;
use ostrakon_c::*;

use crate::first_boot::{blank_pair, init_formatting, init_on_chip};
use crate::rig::{Controller, Kind, Pair, SECOND};

thread_local! {
    /// The pair whose controller `b` runs while a blocking call of `a` sleeps.
    static SLEEPING: RefCell<Option<Pair>> = const { RefCell::new(None) };
}

extern "C" fn run_peer(_: *mut c_void, time_max_us: u64) {
    SLEEPING.with_borrow_mut(|pair| pair.as_mut().unwrap().run_for(time_max_us.max(1_000)));
}

/// On each medium, a pair in which `a` leads, and has confirmed its standby.
fn ready_pairs() -> impl Iterator<Item = Pair> {
    let on_disk: fn(&mut Controller, u32) -> i32 = init_formatting;
    let on_chip: fn(&mut Controller, u32) -> i32 = |controller, _| {
        controller.board.fence_param[1..].fill(0);
        init_on_chip(controller, 0)
    };

    [on_disk, on_chip].into_iter().map(|init| {
        let mut pair = blank_pair();
        pair.a.board.sleep = Some(run_peer);
        assert_eq!((init(&mut pair.a, 1), pair.a.start()), (0, 0));
        pair.run_until(|pair| pair.a.leads());

        assert_eq!((init(&mut pair.b, 2), pair.b.start()), (0, 0));
        pair.run_for(15 * SECOND);
        pair
    })
}

/// Makes a blocking call on `a`, and expects this result.
#[track_caller]
fn call(mut pair: Pair, call: unsafe extern "C" fn(*mut ostrakon_kit) -> i32, expected: i32) -> Pair {
    let kit = pair.a.kit();
    pair.a.is_on = false;
    SLEEPING.set(Some(pair));
    // SAFETY: the kit is alive.
    assert_eq!(unsafe { call(kit) }, expected);

    let mut pair = SLEEPING.take().unwrap();
    pair.a.is_on = true;
    pair
}

#[test]
fn switchover_moves_the_work_and_back() {
    for pair in ready_pairs() {
        let pair = call(pair, ostrakon_kit_switch_over, 0);
        assert!(pair.b.leads());
        let mut pair = call(pair, ostrakon_kit_switch_over, Kit::NotActive as i32);

        pair.run_for(15 * SECOND);
        pair.b.call = Some(ostrakon_kit_poll_switch_over);
        pair.run_until(|pair| pair.b.call.is_none());
        assert!(pair.b.result == 0 && pair.a.leads());
    }
}

#[test]
fn leader_leaves_once_its_peer_works() {
    for pair in ready_pairs() {
        let mut pair = call(pair, ostrakon_kit_leave_for_update, 0);
        assert!(pair.b.leads());
        assert_eq!(pair.a.turn(), ostrakon_error::Nothing as i32);
    }
}

#[test]
fn one_of_two_simultaneous_requests_succeeds() {
    for mut pair in ready_pairs() {
        pair.a.call = Some(ostrakon_kit_poll_leave_for_update);
        pair.b.call = Some(ostrakon_kit_poll_leave_for_update);
        pair.run_until(|pair| pair.a.call.is_none());
        assert_eq!(pair.a.result, Kit::PeerNotReady as i32);

        pair.run_until(|pair| pair.b.call.is_none());
        assert!(pair.b.result == 0 && pair.a.leads());
    }
}

#[test]
fn failed_handover_is_reported_and_delays_the_next() {
    for mut pair in ready_pairs() {
        pair.a.call = Some(ostrakon_kit_poll_switch_over);
        pair.run_until(|pair| !pair.a.leads());
        pair.b.is_on = false;
        pair.run_until(|pair| pair.a.call.is_none());
        assert!(pair.a.result == Kit::SwitchoverFailed as i32 && pair.a.leads());

        pair.b.is_on = true;
        pair.run_for(50 * SECOND);
        let mut pair = call(pair, ostrakon_kit_leave_for_update, Kit::PeerNotReady as i32);
        pair.run_for(10 * SECOND);
        call(pair, ostrakon_kit_leave_for_update, 0);
    }
}

#[test]
fn unmount_is_no_permission_to_update() {
    for pair in ready_pairs() {
        // SAFETY: the kit is alive.
        assert_eq!(unsafe { ostrakon_kit_unmount(pair.a.kit()) }, 0);
        call(pair, ostrakon_kit_leave_for_update, Kit::Stopped as i32);
    }
}

#[test]
fn calls_need_a_running_elector() {
    for (kind, error) in [(Kind::Elector, Kit::NotStarted), (Kind::Mount, Kit::WrongKind)] {
        let mut pair = Pair::new(kind);
        assert_eq!(pair.a.init(), 0);
        let pair = call(pair, ostrakon_kit_switch_over, error as i32);

        // SAFETY: the kit is alive.
        let error = unsafe { ostrakon_kit_poll_leave_for_update(pair.a.kit(), null_mut()) };
        assert_eq!(error, ostrakon_error::NullPointer as i32);
    }
}
