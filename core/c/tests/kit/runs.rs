//! Elections, failovers and shutdowns.

use std::ffi::c_void;
use std::ptr::null_mut;

use ostrakon_c::*;

use crate::rig::{Kind, Pair, SECOND, hardware};

const KINDS: [Kind; 2] = [Kind::Elector, Kind::Mount];
const NOTHING: i32 = ostrakon_error::Nothing as i32;

#[test]
fn standby_fences_then_takes_over_after_counter_wrap() {
    for kind in KINDS {
        let mut pair = Pair::running(kind);
        pair.run_for(140 * SECOND);
        assert!(pair.a.leads() && pair.b.hardware.fence.get().is_none());
        let mut now_us = 0;
        let b = pair.b.hardware;
        // SAFETY: the kit is alive.
        assert_eq!(unsafe { ostrakon_kit_now(pair.a.kit(), &mut now_us) }, 0);
        assert_eq!(now_us, pair.world.now_us.get());
        match kind {
            Kind::Elector => assert_eq!(b.known_leader.get().term, 1),
            Kind::Mount => assert!(b.events.borrow().contains(&ostrakon_event_kind::Connected)),
        }

        pair.a.is_on = false;
        pair.run_until(|_| b.fence.get().is_some());
        pair.run_for(6 * SECOND);
        let request = b.fence.get().unwrap();
        assert!(!pair.b.leads() && request.fence_param[0] == b'A');
        let done = ostrakon_fence_outcome::Done as u32;
        // SAFETY: the kit is alive.
        let error = unsafe { ostrakon_kit_handle_fence(pair.b.kit(), request.victim, done) };
        assert_eq!(error, 0);
        pair.b.turn();
        pair.run_until(|pair| pair.b.leads());
    }
}

#[test]
fn successor_waits_out_an_earlier_attempt_unless_the_fence_is_immediate() {
    for kind in KINDS {
        for is_fence_immediate in [0, 1] {
            let mut pair = Pair::running(kind);
            pair.a.is_on = false;
            pair.run_until(|pair| pair.b.hardware.fence.get().is_some());
            pair.b.is_on = false;

            let began_us = pair.world.now_us.get();
            pair.a.board.is_fence_immediate = is_fence_immediate;
            pair.a.memory.fill(0);
            pair.a.switch_on();
            pair.run_until(|pair| pair.a.hardware.fence.get().is_some());
            let has_waited = pair.world.now_us.get() - began_us > 30 * SECOND;
            assert_eq!(has_waited, is_fence_immediate == 0);
        }
    }
}

#[test]
fn unmounted_leader_needs_no_fence_and_can_restart() {
    for kind in KINDS {
        let mut pair = Pair::running(kind);
        // SAFETY: the kit is alive.
        assert_eq!(unsafe { ostrakon_kit_unmount(pair.a.kit()) }, 0);
        pair.a.turn();
        pair.run_until(|pair| pair.b.leads() && pair.a.result == NOTHING);
        assert!(pair.b.hardware.fence.get().is_none());
        assert!(!pair.a.hardware.unflushed.get());
        assert_eq!(pair.a.start(), 0);
        pair.run_for(5 * SECOND);
        assert!(pair.b.leads() && pair.a.result == 0);
    }
}

#[test]
fn leader_reports_a_leaving_standby_before_that_has_ended() {
    for kind in KINDS {
        let mut pair = Pair::running(kind);
        pair.run_for(15 * SECOND);
        pair.a.hardware.events.take();

        // SAFETY: the kit is alive.
        assert_eq!(unsafe { ostrakon_kit_unmount(pair.b.kit()) }, 0);
        pair.b.turn();
        pair.run_until(|pair| pair.b.result == NOTHING);
        // The standby count is an event of this kind.
        assert!(
            pair.a
                .hardware
                .events
                .borrow()
                .contains(&ostrakon_event_kind::Other)
        );
    }
}

#[test]
fn any_persistent_driver_error_ends_in_disk_lost() {
    for fault in [ostrakon_disk_outcome::Failed as u32, -5_i32 as u32] {
        let mut pair = Pair::running(Kind::Elector);
        pair.b.is_on = false;
        pair.a.hardware.disk_fault.set(fault);
        pair.run_until(|pair| pair.a.result != 0);
        // The disk's return does not revive the run.
        pair.a.hardware.disk_fault.set(0);
        assert_eq!(
            [pair.a.result, pair.a.turn()],
            [ostrakon_kit_error::DiskLost as i32; 2]
        );
        assert!(!pair.a.leads());
    }
}

#[test]
fn electors_write_nothing_to_another_card() {
    let mut pair = Pair::running(Kind::Elector);
    let foreign = vec![0x5a; pair.world.disk.borrow().len()];
    pair.world.disk.replace(foreign.clone());
    pair.world.now_us.set(pair.world.now_us.get() + 2 * SECOND);

    let lost = ostrakon_kit_error::DiskLost as i32;
    pair.run_until(|pair| pair.a.result == lost && pair.b.result == lost);
    assert!(*pair.world.disk.borrow() == foreign);
}

#[test]
fn backward_counter_step_reports_clock_lost() {
    for kind in KINDS {
        let mut pair = Pair::running(kind);
        pair.world.now_us.set(pair.world.now_us.get() - SECOND);
        assert_eq!(pair.a.turn(), ostrakon_kit_error::ClockLost as i32);
        assert!(!pair.a.leads());
    }
}

#[test]
fn rejects_restart_after_failed_step_down() {
    let mut pair = Pair::running(Kind::Elector);
    pair.b.is_on = false;
    pair.a.hardware.remains.set(ostrakon_remains::Something);
    // SAFETY: the kit is alive.
    unsafe { ostrakon_kit_unmount(pair.a.kit()) };
    pair.run_until(|pair| pair.a.result == NOTHING);
    assert_eq!(pair.a.exit_reason, ostrakon_detail::NotSteppedDown);
    assert_eq!(pair.a.start(), ostrakon_kit_error::StillLeads as i32);
}

#[test]
fn lease_arms_watchdog() {
    let mut pair = Pair::new(Kind::Elector);
    (pair.a.config.can_fence, pair.a.config.lease_us) = (0, 2 * SECOND);
    pair.a.switch_on();
    pair.run_until(|pair| pair.a.leads());
    assert!((1..=2 * SECOND).contains(&pair.a.hardware.watchdog_us.get()));
}

#[test]
fn twin_warns_while_its_peer_leads() {
    for kind in KINDS {
        let mut pair = Pair::new(kind);
        pair.b.board.fence_param = pair.a.board.fence_param;
        pair.a.switch_on();
        pair.run_until(|pair| pair.a.leads());

        pair.b.switch_on();
        pair.run_for(5 * SECOND);
        assert_eq!(pair.b.hardware.warnings.take(), [ostrakon_kit_error::Twin as i32]);
    }
}

#[test]
fn lease_without_guard_is_refused() {
    for kind in KINDS {
        let mut pair = Pair::new(kind);
        pair.a.board.guard = None;
        pair.a.config.lease_us = 2 * SECOND;

        assert_eq!(pair.a.init(), 0);
        assert_eq!(pair.a.start(), ostrakon_kit_error::Lease as i32);
    }
}

#[test]
fn broken_cable_reports_link_down() {
    let mut pair = Pair::running(Kind::Mount);
    let a = pair.a.hardware;
    let mut counters = ostrakon_link_counters::default();
    // SAFETY: the kit is alive.
    let error = unsafe { ostrakon_kit_link_counters(pair.a.kit(), &mut counters) };
    assert_eq!(error, 0);
    assert!(counters.good_frames > 0 && counters.damaged_frames + counters.port_errors == 0);
    assert_eq!(a.link.get(), Some(ostrakon_link_state::Up));
    a.warnings.take();
    pair.world.is_cut.set(true);
    pair.run_until(|_| a.link.get() == Some(ostrakon_link_state::Down));
    assert_eq!(a.warnings.take(), [ostrakon_kit_error::LinkDown as i32]);
}

#[test]
fn firmware_reported_unreachability_causes_handover() {
    let mut pair = Pair::running(Kind::Mount);
    let mut mount = null_mut();
    // SAFETY: the kit and its mount are alive.
    unsafe {
        assert_eq!(ostrakon_kit_mount(pair.a.kit(), &mut mount), 0);
        assert_eq!(
            ostrakon_set_reachable(mount, pair.world.now_us.get(), 0),
            ostrakon_error::None
        );
    }
    pair.a.turn();
    pair.run_until(|pair| pair.b.leads());
}

#[test]
fn only_sleep_callback_may_reenter_kit() {
    extern "C" fn sleep(context: *mut c_void, time_max_us: u64) {
        let board = hardware(context);
        let now_us = &board.world.now_us;
        assert!(now_us.get() < 60 * SECOND);
        if board.leads.get() {
            // SAFETY: the kit is alive.
            assert_eq!(unsafe { ostrakon_kit_unmount(board.kit.get()) }, 0);
        } else {
            now_us.set(now_us.get() + time_max_us.max(1));
        }
    }
    for kind in KINDS {
        let Pair { mut a, .. } = Pair::new(kind);
        a.board.sleep = Some(sleep);
        a.switch_on();
        // SAFETY: the kit is alive.
        assert_eq!(unsafe { ostrakon_kit_run(a.kit(), &mut a.exit_reason) }, 0);
        assert!(
            a.hardware
                .events
                .borrow()
                .contains(&ostrakon_event_kind::Unmounted)
        );
        assert_ne!(a.exit_reason, ostrakon_detail::None);
        assert_eq!(a.hardware.reentry.get(), ostrakon_error::Reentered as i32);
    }
}

#[test]
fn peer_down_signal_speeds_up_fencing() {
    use ostrakon_peer_signal::{Alive, Down};
    let time_to_fence = |kind: Kind, is_slow: bool, level: ostrakon_peer_signal| -> u64 {
        let mut pair = Pair::running(kind);
        let mut elector = null_mut();
        // SAFETY: the kits are alive.
        unsafe {
            for kit in [pair.a.kit(), pair.b.kit()] {
                assert_eq!(ostrakon_kit_set_peer_signal(kit, Alive as u32), 0);
                assert_eq!(
                    ostrakon_kit_set_peer_signal(kit, 4),
                    ostrakon_error::UnknownValue as i32
                );
            }
            if is_slow {
                assert_eq!(ostrakon_kit_elector(pair.a.kit(), &mut elector), 0);
                assert_eq!(
                    ostrakon_elector_allow_slow_heartbeat(elector, 1),
                    ostrakon_error::None
                );
            }
            pair.run_for(10 * SECOND);
            assert_eq!(ostrakon_kit_set_peer_signal(pair.b.kit(), level as u32), 0);
        }
        let cut_at = pair.world.now_us.get();
        pair.a.is_on = false;
        pair.b.turn();
        pair.run_until(|pair| pair.b.hardware.fence.get().is_some());
        pair.world.now_us.get() - cut_at
    };
    for kind in KINDS {
        assert!(time_to_fence(kind, false, Down) < time_to_fence(kind, false, Alive));
    }
    assert!(
        time_to_fence(Kind::Elector, true, Down) + 5 * SECOND < time_to_fence(Kind::Elector, true, Alive)
    );
}

#[test]
fn tick_conversion_rounds_up() {
    assert_eq!(
        [0, 1, 10_000, 10_001].map(|time_us| ostrakon_kit_ticks(time_us, 100)),
        [0, 1, 1, 2]
    );
    assert_eq!(ostrakon_kit_ticks(5, 0), 0);
}
