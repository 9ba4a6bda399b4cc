//! When a platform is told to lead or to step down, and the effect of its response.

use super::world::{World, connected, elected, leased, led, serving, stopped};
use crate::bounds::{DEPOSED_TIME, STEP_DOWN_LATE_MAX};
use crate::format::ids::{Ballot, BootId, HostId, Mark, Rid};
use crate::format::{FenceParam, LogEntry, QuorumHead, encode_quorum};
use crate::mount::{Leadership, Remains};
use crate::platform::checksum::portable;
use crate::platform::event::{Event, Unmounted};
use crate::platform::fence::FenceOutcome;
use crate::platform::time::{Duration, Instant};
use crate::testing::{SECOND, VOLUME, addr};

/// A lone voter whose platform acts as leader.
fn leads() -> (World, Ballot) {
    let mut world = World::alone(1, |_| {});
    world.until(0, SECOND.times(3), connected);
    let ballot = world.begins_to_lead();
    world.hosts[0].busy = true;
    (world, ballot)
}

/// Whether a successor may treat this ballot as stopped without fencing it.
fn is_stopped(world: &World, ballot: Ballot) -> bool {
    world.disk.super_block().silent_up_to.covers(ballot)
}

fn not_stepped_down(event: &Event) -> bool {
    *event == Event::Unmounted(Unmounted::NotSteppedDown)
}

/// Covers safety rule R9.
#[test]
fn clean_stop_waits_for_platform_step_down() {
    let (mut world, ballot) = leads();
    let until = Instant::NEVER;
    assert_eq!(
        world.nodes[0].leadership(world.now),
        Leadership::Lead { ballot, until }
    );
    let by = world.now + SECOND.times(10);
    world.nodes[0].resign(world.now);
    for _ in 0..9 {
        assert_eq!(
            world.nodes[0].leadership(world.now),
            Leadership::StepDown { ballot, by, until }
        );
        assert!(!is_stopped(&world, ballot), "nobody may take it for silent");
        assert_eq!(world.disk.super_block().server, Some(ballot));
        world.pass(SECOND);
    }
    world.hosts[0].busy = false;
    world.until(0, SECOND, stopped);
    assert!(is_stopped(&world, ballot));
}

#[test]
fn unconfirmed_step_down_times_out_without_recording_clean_stop() {
    for unmount in [false, true] {
        let (mut world, ballot) = leads();
        let began = world.now;
        if unmount {
            world.nodes[0].unmount(world.now);
            world.nodes[0].unmount(world.now);
        } else {
            world.nodes[0].resign(world.now);
        }
        let ended = world.until(0, SECOND.times(60), not_stepped_down);
        let took = ended.since(began);
        let most = SECOND.times(10) + STEP_DOWN_LATE_MAX;
        assert!(
            took >= most && took < most + Duration::from_millis(10),
            "{took:?}"
        );
        assert!(world.nodes[0].has_ended());
        assert_eq!(world.nodes[0].leadership(world.now), Leadership::None);
        assert!(!is_stopped(&world, ballot));
        let told = world.count(0, |event| *event == Event::Unmounting);
        assert_eq!(told, usize::from(unmount));
    }
}

#[test]
fn failed_step_down_stops_node_without_recording_clean_stop() {
    let (mut world, ballot) = leads();
    world.nodes[0].unmount(world.now);
    world.pass(SECOND);
    world.nodes[0].stepped_down(world.now, ballot, Remains::Something);
    world.until(0, Duration(1), not_stepped_down);
    assert!(!is_stopped(&world, ballot));
}

#[test]
fn ignores_unsolicited_or_mismatched_step_down() {
    let (mut world, ballot) = leads();
    world.nodes[0].stepped_down(world.now, ballot, Remains::Something);
    world.nodes[0].stepped_down(world.now, ballot, Remains::Nothing);
    assert_eq!(world.leads(0), Some(ballot));
    world.nodes[0].resign(world.now);
    let other = Ballot {
        term: ballot.term.next(),
        ..ballot
    };
    world.nodes[0].stepped_down(world.now, other, Remains::Nothing);
    world.pass(SECOND);
    assert!(!is_stopped(&world, ballot));
}

#[test]
fn unmount_waits_for_platform_step_down_unless_forced() {
    for force in [false, true] {
        let (mut world, _) = leads();
        world.nodes[0].unmount(world.now);
        world.pass(SECOND.times(3));
        assert!(!world.nodes[0].has_ended());
        if force {
            world.nodes[0].force();
            world.round();
            let last = world.hosts[0].events.last();
            assert_eq!(last, Some(&Event::Unmounted(Unmounted::Forced)));
        } else {
            world.hosts[0].busy = false;
            world.until(0, SECOND, |event| *event == Event::Unmounted(Unmounted::Farewell));
        }
        assert!(world.nodes[0].has_ended());
        assert_eq!(world.nodes[0].leadership(world.now), Leadership::None);
        assert_eq!(world.nodes[0].writes_until(world.now), None);
    }
}

#[test]
fn successor_waits_for_leader_cache_drain() {
    for unmount in [false, true] {
        let mut world = World::with_voters(1, 2);
        let leader = world.leader();
        let next = world.followers()[0];
        world.hosts[leader].busy = true;
        if unmount {
            world.nodes[leader].unmount(world.now);
        } else {
            world.nodes[leader].resign(world.now);
        }
        // This is longer than a successor would wait before it fences.
        world.pass(SECOND.times(5));
        assert_eq!(world.count(next, serving), 0);
        assert!(world.nodes[next].connected_to().is_some(), "it serves meanwhile");
        world.hosts[leader].busy = false;
        world.until(next, SECOND, serving);
        assert!(!world.hosts[next].asked_to_fence());
    }
}

/// Another host writes to the region that the fence of this ballot was confirmed.
fn confirm_fence(world: &mut World, ballot: Ballot) {
    let entry = LogEntry {
        ballot,
        host: HostId(9),
        boot: BootId([9; 16]),
        addr: addr(9),
        quiet_ms: 500,
        fence_confirmed: true,
        fence_param: FenceParam::default(),
    };
    let at = world.disk.super_block().geometry.region;
    let head = QuorumHead::first_of(Rid::new(77).unwrap());
    encode_quorum(&head, &[entry], at, VOLUME, portable, world.disk.block(at));
}

#[test]
fn deposed_leader_gets_shorter_step_down_deadline() {
    for answers in [true, false] {
        let mut world = World::alone(1, leased);
        world.until(0, SECOND.times(3), serving);
        let ballot = world.begins_to_lead();
        world.hosts[0].busy = true;
        confirm_fence(&mut world, ballot);
        assert!(world.run_until(SECOND.times(9), |world| world.leads(0).is_none()));
        let asked = world.now;
        let Leadership::StepDown { by, .. } = world.nodes[0].leadership(asked) else {
            panic!("it is to stop what it runs");
        };
        let time = DEPOSED_TIME + world.nodes[0].client.config().write_time_max;
        assert!(by > asked && by <= asked + time);
        world.pass(time + SECOND);
        assert!(!world.nodes[0].has_ended(), "it is late, and may still answer");
        world.hosts[0].busy = !answers;
        let how = if answers {
            Unmounted::Superseded
        } else {
            Unmounted::NotSteppedDown
        };
        world.until(0, SECOND.times(2), |event| *event == Event::Unmounted(how));
    }
}

#[test]
fn node_never_leads_if_its_port_is_in_use() {
    let mut world = World::alone(1, |_| {});
    world.hosts[0].can_listen = false;
    let end = world.now + SECOND.times(60);
    while world.now < end {
        world.pass(Duration::from_millis(5));
        assert_eq!(world.nodes[0].leadership(world.now), Leadership::None);
    }
    assert!(world.count(0, elected) > 3);
}

#[test]
fn leadership_checks_extend_lease() {
    let mut world = World::alone(1, leased);
    world.until(0, SECOND.times(3), serving);
    world.begins_to_lead();
    let until = |world: &World| led(world.nodes[0].leadership(world.now)).expect("it leads").1;
    let mut before = until(&world);
    for _ in 0..10 {
        world.pass(Duration::from_millis(400));
        assert!(until(&world) > before && until(&world) <= world.now + SECOND);
        before = until(&world);
    }
    // Without a renewal, the lease expires.
    let ballot = world.leads(0).expect("it leads");
    world.disk.hung = true;
    world.now = before;
    assert_eq!(
        world.nodes[0].leadership(before),
        Leadership::StepDown {
            ballot,
            by: before,
            until: before
        }
    );
    assert_eq!(world.nodes[0].writes_until(before), None);
    world.disk.hung = false;
    world.nodes[0].stepped_down(before, ballot, Remains::Nothing);
    assert_eq!(world.nodes[0].leadership(before), Leadership::None);
    world.pass(SECOND);
    assert_eq!(world.leads(0), Some(ballot), "nobody else did meanwhile");
}

#[test]
fn repeated_resign_does_not_extend_holdoff() {
    let (mut world, _) = leads();
    world.nodes[0].resign(world.now);
    for _ in 0..5 {
        world.pass(Duration::from_millis(100));
        world.nodes[0].resign(world.now);
    }
    world.hosts[0].busy = false;
    let left = world.until(0, SECOND, stopped);
    let again = world.until(0, SECOND.times(9), serving);
    assert!(again.since(left) < SECOND.times(2));
}

/// Another host silences this leader, serves and leaves. Returns that host's ballot.
fn replace(world: &mut World, leader: Ballot) -> Ballot {
    let by = Ballot {
        term: leader.term.next(),
        rid: Rid::new(77).unwrap(),
    };
    world.disk.change_super(|state| {
        (state.server, state.server_addr) = (Some(by), None);
        state.silent_up_to = Mark::at(by);
    });
    by
}

#[test]
fn replaced_leader_must_stop_writing_immediately() {
    let (mut world, ballot) = leads();
    replace(&mut world, ballot);
    assert!(world.run_until(SECOND.times(900), |world| world.leads(0).is_none()));
    let by = world.now;
    let until = world.now;
    assert_eq!(
        world.nodes[0].leadership(world.now),
        Leadership::StepDown { ballot, by, until }
    );
}

#[test]
fn reelection_waits_for_previous_step_down() {
    let mut world = World::alone(1, leased);
    world.until(0, SECOND.times(3), serving);
    let first = world.begins_to_lead();
    world.hosts[0].busy = true;
    // Another host waited for the end of the lease, served, and left.
    let by = replace(&mut world, first);
    let superseded = |event: &Event| matches!(event, Event::Superseded { .. });
    world.until(0, SECOND, superseded);
    let until = world.now + SECOND.times(4);
    while world.now < until {
        assert_eq!(world.nodes[0].writes_until(world.now), None, "a watchdog is fed");
        world.pass(Duration::from_millis(10));
    }
    assert_eq!(world.count(0, elected), 1);
    assert_eq!(world.disk.super_block().server, Some(by));
    world.hosts[0].busy = false;
    world.pass(SECOND.times(2));
    assert_eq!(world.count(0, serving), 2);
    assert!(world.begins_to_lead().term > by.term);
}

#[test]
fn no_leadership_if_lease_expires_before_watchdog_is_armed() {
    let mut world = World::alone(1, leased);
    world.until(0, SECOND.times(3), serving);
    world.begins_to_lead();
    world.hosts[0].stall_before_guard = SECOND;
    world.nodes[0].turn(&mut world.hosts[0]);
    assert_eq!(world.nodes[0].leadership(world.now + SECOND), Leadership::None);
}

#[test]
fn node_stops_if_leader_work_still_runs_after_lease_expiry() {
    let mut world = World::alone(1, leased);
    world.until(0, SECOND.times(3), serving);
    let ballot = world.begins_to_lead();
    (world.hosts[0].busy, world.disk.hung) = (true, true);
    world.now += SECOND;
    world.nodes[0].stepped_down(world.now, ballot, Remains::Something);
    world.round();
    assert!(world.saw(0, not_stepped_down));
}

/// The server finds that its own mount was evicted. The mount then leaves, so the platform must not
/// begin to lead.
#[test]
fn evicted_node_is_never_told_to_lead() {
    let mut world = World::with_voters(1, 2);
    let leader = world.leader();
    let other = world.followers()[0];
    world.hosts[other].frozen = true;
    world.cut(other);
    world.pass(SECOND.times(60));
    world.nodes[leader].unmount(world.now);
    world.pass(SECOND.times(5));
    world.hosts[other].frozen = false;
    for _ in 0..5000 {
        assert_eq!(world.leads(other), None);
        world.pass(Duration::from_millis(2));
    }
    assert_eq!(world.count(other, serving), 1);
    let evicted = |event: &Event| *event == Event::Unmounted(Unmounted::Evicted);
    assert_eq!(world.count(other, evicted), 1);
}

/// The last write of a fenced leader may still land, and overwrite data of the next leader.
#[test]
fn leadership_waits_for_late_writes_of_fenced_leader() {
    for (outcome, waits) in [(FenceOutcome::Done, true), (FenceOutcome::Drained, false)] {
        let mut world = World::with_voters(1, 2);
        let leader = world.leader();
        let next = world.followers()[0];
        world.fence = Some(outcome);
        world.kill(leader);
        world.until(next, SECOND.times(9), serving);
        let write_time_max = world.nodes[next].client.config().write_time_max;
        world.pass(write_time_max - Duration::from_millis(200));
        assert_eq!(world.leads(next).is_none(), waits, "{outcome:?}");
        world.pass(Duration::from_millis(300));
        assert!(world.leads(next).is_some());
    }
}
