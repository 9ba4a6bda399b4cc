//! Switchovers and departures that depend on the other controller.

use ostrakon_kit::Order;
use ostrakon_kit::kv::{Request, Role};

use super::*;

/// Like `Chassis::pair`, once the leader has confirmed its standby. No fence works from then on.
fn ready_pair() -> (Rc<Chassis>, usize, usize) {
    let (chassis, active, standby) = Chassis::pair();
    wait_until_ready(&chassis, active);
    chassis.fence_works.set(false);
    (chassis, active, standby)
}

fn wait_until_ready(chassis: &Chassis, active: usize) {
    while !chassis.node(active).pair_state().is_standby_ready {
        chassis.step(STEP);
    }
}

/// Runs both nodes, and `each_step`, until the call that `caller` has begun is finished.
fn outcome(chassis: &Chassis, caller: usize, mut each_step: impl FnMut()) -> Result<bool, Error> {
    loop {
        chassis.step(STEP);
        each_step();
        if let Some(result) = chassis.node(caller).result(|_| ()) {
            return result;
        }
    }
}

/// Makes a call that must fail, and checks that the leader's work has not stopped even for a moment.
fn assert_refused(chassis: &Chassis, (active, caller): (usize, usize), request: Request<'_>, error: Error) {
    chassis.node(caller).begin(request).unwrap();
    let assert_leads = || assert!(chassis.node(active).board().leads);
    assert_eq!(outcome(chassis, caller, assert_leads), Err(error));

    for _ in 0..500 {
        chassis.step(STEP);
        assert_leads();
    }
    assert_eq!(chassis.node(caller).put(b"k", b""), Ok(()));
}

#[test]
fn switchover_returns_when_the_standby_leads() {
    let (chassis, active, standby) = ready_pair();
    assert_refused(&chassis, (active, standby), Request::SwitchOver, Error::NotActive);

    assert_eq!(chassis.node(active).switch_over(), Ok(()));
    assert_eq!(chassis.node(active).pair_state().role, Role::Standby);
    assert!(chassis.node(standby).board().leads && !chassis.node(active).board().leads);
}

#[test]
fn leader_stays_if_its_standby_has_just_lost_power() {
    for request in [Request::SwitchOver, Request::LeaveForUpdate] {
        let (chassis, active, standby) = ready_pair();
        chassis.nodes[standby].take();

        assert!(chassis.node(active).pair_state().is_standby_ready);
        assert_refused(&chassis, (active, active), request, Error::PeerNotReady);
        chassis.run(active, 10);
        assert_refused(&chassis, (active, active), request, Error::PeerNotReady);
    }
}

#[test]
fn standby_that_fails_during_the_handover_is_reported() {
    let (chassis, active, standby) = ready_pair();
    chassis.node(active).begin(Request::SwitchOver).unwrap();
    while chassis.node(active).board().leads {
        chassis.step(STEP);
    }

    chassis.nodes[standby].take();
    assert_eq!(outcome(&chassis, active, || ()), Err(Error::SwitchoverFailed));
}

/// After any other error, an update loop would reset the board.
#[test]
fn failed_handover_for_an_update_asks_for_a_retry() {
    for (timeout_ms, error) in [(60_000, Error::PeerNotReady), (300, Error::Unavailable)] {
        let chassis = Chassis::blank();
        let (active, standby) = (0, 1);
        let timeout = Duration::from_millis(timeout_ms);
        chassis
            .boot_with(active, options(active).with_timeout(timeout))
            .unwrap();
        chassis.run(active, 15);
        chassis.boot(standby);
        wait_until_ready(&chassis, active);

        chassis.node(active).begin(Request::LeaveForUpdate).unwrap();
        while chassis.node(active).board().leads {
            chassis.step(STEP);
        }
        chassis.nodes[standby].take();
        assert_eq!(outcome(&chassis, active, || ()), Err(error));

        // The delay holds even if the caller has not waited for the failure.
        chassis.run(active, 10);
        chassis.boot(standby);
        wait_until_ready(&chassis, active);
        assert_refused(
            &chassis,
            (active, active),
            Request::LeaveForUpdate,
            Error::PeerNotReady,
        );
    }
}

#[test]
fn leader_that_fails_after_its_permission_is_reported() {
    let (chassis, active, standby) = ready_pair();
    chassis.node(standby).begin(Request::LeaveForUpdate).unwrap();
    while !chassis.node(standby).board().events.contains(&Event::Unmounting) {
        chassis.step(STEP);
    }

    chassis.nodes[active].take();
    chassis.fence_works.set(true);
    assert_eq!(
        outcome(&chassis, standby, || ()),
        Err(Error::Stopped(Unmounted::Farewell))
    );
}

#[test]
fn either_controller_may_leave_and_then_the_other_may_not() {
    for leader_leaves in [false, true] {
        let (chassis, active, standby) = ready_pair();
        let (leaver, other) = if leader_leaves {
            (active, standby)
        } else {
            (standby, active)
        };

        assert_eq!(chassis.node(leaver).leave_for_update(), Ok(()));
        assert_eq!(
            chassis.node(leaver).poll(),
            Err(Error::Stopped(Unmounted::Farewell))
        );

        assert_eq!(chassis.node(other).leave_for_update(), Err(Error::PeerNotReady));
        assert_eq!(chassis.node(other).put(b"k", b""), Ok(()));
        assert!(chassis.node(other).board().leads);
    }
}

/// The leader tests its disk and pings its standby first.
fn steps_until_a_leaving_leader_resigns() -> i32 {
    let (chassis, active, _) = ready_pair();
    chassis.node(active).begin(Request::LeaveForUpdate).unwrap();

    let mut steps = 0;
    while chassis.node(active).board().leads {
        assert_eq!(chassis.node(active).result(|_| ()), None);
        chassis.step(STEP);
        steps += 1;
    }
    steps
}

#[test]
fn exactly_one_of_two_simultaneous_requests_succeeds() {
    let mut leavers = Vec::new();
    let resigns_at = steps_until_a_leaving_leader_resigns();
    // The steps by which the leader asks before the standby.
    for head_start in (-2..=1).chain(resigns_at - 6..=resigns_at + 2) {
        let (chassis, active, standby) = ready_pair();
        let mut results = [None; 2];
        for step in -2.. {
            for (slot, asks_at) in [(active, 0), (standby, head_start)] {
                if step == asks_at {
                    chassis.node(slot).begin(Request::LeaveForUpdate).unwrap();
                } else if step > asks_at && results[slot].is_none() {
                    results[slot] = chassis.node(slot).result(|_| ());
                }
            }
            if !results.contains(&None) {
                break;
            }
            chassis.step(STEP);
        }

        let leaver = usize::from(results[1] == Some(Ok(true)));
        assert_eq!(results[leaver], Some(Ok(true)), "{head_start}");
        assert_eq!(
            results[1 - leaver],
            Some(Err(Error::PeerNotReady)),
            "{head_start}"
        );
        assert_eq!(chassis.node(1 - leaver).put(b"k", b""), Ok(()));
        leavers.push(leaver == active);
    }
    assert!(leavers.contains(&true) && leavers.contains(&false), "{leavers:?}");
}

#[test]
fn standby_stays_if_its_leader_cannot_work() {
    let (chassis, active, standby) = ready_pair();
    for slot in [standby, active] {
        chassis.node(slot).board().orders.push(Order::Reachable(false));
        chassis.run(active, 3);
    }
    assert_refused(
        &chassis,
        (active, standby),
        Request::LeaveForUpdate,
        Error::PeerNotReady,
    );
}

#[test]
fn retries_do_not_flood_the_link() {
    let (chassis, active, standby) = ready_pair();
    for slot in [standby, active] {
        chassis.node(slot).board().orders.push(Order::Reachable(false));
        chassis.run(active, 3);
    }

    for caller in [active, standby] {
        let frames = || chassis.node(caller).network().counters().good_frames;
        let frames_before = frames();
        let end = chassis.medium.time.now() + Duration::from_secs(1);
        while chassis.medium.time.now() < end {
            assert_eq!(chassis.node(caller).leave_for_update(), Err(Error::PeerNotReady));
            chassis.step(STEP);
        }
        assert!(frames() - frames_before < 20, "{}", frames() - frames_before);
    }
}

#[test]
fn permission_after_the_timeout_is_ignored() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.node(standby).unmount().unwrap();
    let impatient = options(standby).with_timeout(Duration::from_millis(300));
    chassis.boot_with(standby, impatient).unwrap();
    wait_until_ready(&chassis, active);

    chassis.is_frozen.set(true);
    assert_eq!(chassis.node(standby).leave_for_update(), Err(Error::Unavailable));
    chassis.is_frozen.set(false);
    chassis.run(active, 5);

    assert_eq!(chassis.node(standby).pair_state().role, Role::Standby);
    assert!(chassis.node(active).pair_state().is_standby_ready);
}

#[test]
fn leader_without_the_request_is_named() {
    let (chassis, active, standby) = Chassis::pair();
    for slot in [standby, active] {
        chassis.node(slot).unmount().unwrap();
    }

    let time = chassis.medium.time.clone();
    let link = chassis.ports[active].link(0);
    let mut kit = Kit::new(time, chassis.medium.disk(1), chassis.controller(active), link);
    let place = Box::leak(Box::new_uninit());
    let leader: &mut Mount<FixedMemory<8, 12>, _> = kit
        .start_mount(place, Some(options(active).server_addr()), |_| NoService)
        .unwrap();
    while !kit.board().leads {
        assert!(kit.poll_mount(leader).is_continue());
        chassis.step(STEP);
    }

    chassis.boot(standby);
    chassis.node(standby).begin(Request::LeaveForUpdate).unwrap();
    let run_leader = || assert!(kit.poll_mount(leader).is_continue());
    assert_eq!(outcome(&chassis, standby, run_leader), Err(Error::PeerTooOld));
    assert_eq!(chassis.node(standby).pair_state().role, Role::Standby);
}
