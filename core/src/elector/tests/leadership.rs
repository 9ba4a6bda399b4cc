//! An elector's commands to its platform, and its shutdown.

use super::*;
use crate::Unmounted;
use crate::bounds::{BEAT_INTERVAL, DEPOSED_TIME, STEP_DOWN_LATE_MAX};
use crate::format::ids::Mark;
use crate::testing::{FAILS, Io, Trouble};

const MS: Duration = Duration::from_millis(1);

/// A lone elector that leads.
fn leader(adjust: impl Fn(&mut Config)) -> World {
    let mut world = World::electors(1, 1, adjust);
    world.expect_lead(SECOND.times(3));
    world.pass(SECOND);
    world
}

fn with_lease(config: &mut Config) {
    config.voter.as_mut().expect("it votes").lease = Some(SECOND);
}

fn is_heartbeat(io: &Io) -> bool {
    let doorbell = Disk::geometry(0).doorbell;
    io.writes(doorbell) || io.writes(BlockNo(doorbell.0 + 1))
}

impl World {
    fn order(&self) -> Leadership {
        self.nodes[0].orders.leadership
    }

    #[track_caller]
    fn expect_step_down(&mut self) {
        let asked = |world: &Self| matches!(world.order(), Leadership::StepDown { .. });
        assert!(self.run_until(SECOND.times(2), asked));
    }

    /// Runs until the elector has ended in this way. Returns how long that took.
    #[track_caller]
    fn expect_end(&mut self, how: Unmounted) -> Duration {
        let began = self.now;
        let ended = self.until(0, SECOND.times(30), |event| matches!(event, Event::Unmounted(_)));
        assert_eq!(self.hosts[0].events.last(), Some(&Event::Unmounted(how)));
        ended.since(began)
    }

    fn has_stopped_cleanly(&self) -> bool {
        self.disk.super_block().live_server().is_none()
    }

    /// Writes the claim of a successor, as if it had silenced the leader.
    fn replace_leader(&mut self) {
        let term = Term(9);
        let rid = rid(9);
        let successor = Ballot { term, rid };
        self.disk.change_super(|state| {
            (state.server, state.silent_up_to) = (Some(successor), Mark::below(successor));
        });
    }

    /// Makes the election end the leadership, while the platform does not step down.
    fn fail_disk_under_busy_platform(&mut self) {
        (self.hosts[0].busy, self.fault) = (true, FAILS.always());
        self.expect_step_down();
        self.fault = None;
    }
}

#[test]
fn leadership_and_watchdog_end_with_lease() {
    let mut world = leader(with_lease);
    world.disk.hung = true;
    let Leadership::Lead { until, .. } = world.order() else {
        panic!("it leads");
    };
    assert!(until <= world.now + SECOND);
    assert_eq!(world.nodes[0].orders.guard, Some(until));
    world.pass(SECOND);
    assert!(!matches!(world.order(), Leadership::Lead { .. }));
    assert_eq!(world.nodes[0].orders.guard, None);
    world.disk.mend();
    world.expect_lead(SECOND);
}

#[test]
fn steps_down_if_lease_expires_before_watchdog_is_armed() {
    let mut world = leader(with_lease);
    world.hosts[0].stall_before_guard = SECOND;
    crate::testing::Node::turn(&mut world.nodes[0], &mut world.hosts[0]);
    assert!(matches!(
        world.nodes[0].orders.leadership,
        Leadership::StepDown { .. }
    ));
}

#[test]
fn replaced_leader_must_step_down_before_next_candidacy() {
    let mut world = leader(with_lease);
    world.hosts[0].busy = true;
    world.replace_leader();
    world.expect_step_down();
    let is_due = |by, until| by <= world.now && until <= world.now;
    assert!(matches!(world.order(), Leadership::StepDown { by, until, .. } if is_due(by, until)));
    world.expect_end(Unmounted::NotSteppedDown);
    assert_eq!(
        world.count(0, |event| matches!(event, Event::Elected(_))),
        1,
        "R3"
    );
}

/// The old leader's heartbeats would erase those of the successor, which would then be fenced.
#[test]
fn replaced_leader_stops_heartbeats() {
    let mut world = leader(|_| {});
    world.fail_disk_under_busy_platform();
    let beats = |world: &World| world.hosts[0].ios.iter().any(is_heartbeat);
    assert!(world.run_until(SECOND, beats));
    world.replace_leader();
    world.pass(MS.times(300));
    let since = world.now;
    world.pass(SECOND.times(3));
    let doorbell = Disk::geometry(0).doorbell;
    let rings = world.hosts[0].asked.iter().filter(|&&(at, request)| {
        at >= since && matches!(request, DiskRequest::Write { first, .. } if first >= doorbell)
    });
    assert!(rings.count() <= 2, "as a follower it rings each doorbell once");
}

#[test]
fn unconfirmed_step_down_times_out_without_clean_stop() {
    let config = Config::elector(rid(0), FenceParam::default());
    type Cause = fn(&mut World);
    let causes: [(Cause, Duration); 3] = [
        (
            |world| world.nodes[0].elector.resign(world.now),
            config.step_down_time,
        ),
        (
            |world| world.nodes[0].elector.unmount(world.now),
            config.step_down_time,
        ),
        (
            World::fail_disk_under_busy_platform,
            DEPOSED_TIME + config.write_time_max,
        ),
    ];
    for (cause, time) in causes {
        let mut world = leader(|config| config.unmount_time_max = Some(MS));
        world.hosts[0].busy = true;
        cause(&mut world);
        world.expect_step_down();
        assert_eq!(
            world.expect_end(Unmounted::NotSteppedDown),
            time + STEP_DOWN_LATE_MAX
        );
        assert!(!world.has_stopped_cleanly(), "R9");
    }
}

/// The wait for the device is over first here. `LeftRecord` would say that nothing runs any more.
#[test]
fn unmount_waits_for_step_down_deadline() {
    let mut world = leader(|config| (config.unmount_time_max, config.write_time_max) = (Some(MS), SECOND));
    world.hosts[0].busy = true;
    world.nodes[0].elector.unmount(world.now);
    world.expect_end(Unmounted::NotSteppedDown);
}

#[test]
fn replaced_leader_waits_for_step_down_before_exit() {
    let mut world = leader(with_lease);
    world.hosts[0].busy = true;
    world.nodes[0].elector.set_eagerness(crate::Eagerness::Unwilling);
    world.replace_leader();
    world.expect_step_down();
    world.nodes[0].elector.unmount(world.now);
    world.expect_end(Unmounted::NotSteppedDown);
}

#[test]
fn stopped_elector_neither_leads_nor_issues_io() {
    let mut world = leader(|_| {});
    world.run_until(SECOND, |world| world.hosts[0].ios.is_empty());
    let asked = world.hosts[0].asked.len();
    world.nodes[0].elector.force();
    // A heartbeat is due by then.
    world.pass(SECOND);
    world.turn(0);
    assert!(world.told(0, &Event::Unmounted(Unmounted::Forced)));
    assert_eq!(
        (world.order(), world.nodes[0].orders.guard),
        (Leadership::None, None)
    );
    assert_eq!(world.hosts[0].asked.len(), asked);
    assert!(!world.has_stopped_cleanly());
}

#[test]
fn failed_clean_stop_reports_leftover_record() {
    let mut world = leader(|config| config.unmount_time_max = Some(SECOND));
    world.fault = Trouble::Hangs.always();
    world.nodes[0].elector.unmount(world.now);
    world.expect_end(Unmounted::LeftRecord);
}

#[test]
fn fenced_leader_exits_without_clean_stop() {
    let mut world = leader(with_lease);
    let own = world.disk.super_block().server.expect("it leads");
    let entry = LogEntry {
        fence_confirmed: true,
        ..fencing(0).entry(&BaseConfig::from(&Config::client(own.rid)), own)
    };
    let head = QuorumHead::first_of(rid(9));
    let at = Disk::geometry(0).region;
    encode_quorum(&head, &[entry], at, VOLUME, portable, world.disk.block(at));
    world.expect_end(Unmounted::Superseded);
    assert!(!world.has_stopped_cleanly());
}

#[test]
fn immediate_fence_failure_blocks_leadership() {
    let mut world = World::electors(1, 1, |_| {});
    world.write_region(0, 1, &leftovers(1));
    world.nodes[0].orders.fence_outcome = Some(FenceOutcome::Failed);
    world.until(0, SECOND.times(3), |event| {
        matches!(event, Event::FenceFailed { .. })
    });
    assert_eq!(world.disk.super_block().server, None, "R7");
    world.nodes[0].orders.fence_outcome = Some(FenceOutcome::Drained);
    world.expect_lead(SECOND.times(3));
}

/// After the end, a platform may reuse the buffer of that write.
#[test]
fn elector_exit_waits_for_doorbell_write() {
    let mut world = World::electors(1, 1, |_| {});
    world.replace_leader();
    assert!(world.run_until(SECOND, |world| world.hosts[0].ios.iter().any(is_heartbeat)));
    world.disk.hung = true;
    world.nodes[0].elector.unmount(world.now);
    world.pass(SECOND);
    assert!(!world.nodes[0].elector.has_ended());
    world.disk.mend();
    world.expect_end(Unmounted::Farewell);
}

/// A check takes 68 requests here, so the election always wants the only buffer.
#[test]
fn heartbeat_waits_for_at_most_one_election_request() {
    let mut world = leader(with_lease);
    world.latency = MS.times(6);
    for _ in 0..20 {
        let beats = |world: &World| world.hosts[0].ios.iter().any(is_heartbeat);
        // The leader also reads the second doorbell before it writes there.
        assert!(world.run_until(BEAT_INTERVAL + world.latency.times(2), beats));
        world.run_until(SECOND, |world| !beats(world));
    }
}
