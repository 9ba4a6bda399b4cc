//! A leader and a follower on two doorbells whose writes may take long.

use crate::bounds::BLOCK_BYTES;
use crate::elector::heartbeat::{Heartbeat, Role};
use crate::format::ids::Term;
use crate::platform::config::BaseConfig;
use crate::testing::{Disk, SECOND, VOLUME, rid};
use crate::{Ballot, Config, DiskError, DiskOutcome, DiskRequest, Duration, FenceParam, Instant, IoId};

const MS: Duration = Duration::from_millis(1);

/// Whether the follower wrongly declares the leader dead within 20 s. `write` says when a write to a doorbell
/// ends, and whether it fails. The follower starts `late`.
fn is_declared_dead(
    silence_ms: u64,
    late: Duration,
    write: impl Fn(Instant, usize) -> (Instant, bool),
) -> bool {
    let volume = Disk::format(VOLUME, 1, 0).super_block();
    let bell = |request: &DiskRequest| match *request {
        DiskRequest::Read { first, .. } | DiskRequest::Write { first, .. } => {
            (first.0 - volume.geometry.doorbell.0) as usize
        }
        DiskRequest::Flush { .. } => unreachable!("a beat is durable"),
    };
    let term = Term(1);
    let rid_of_leader = rid(0);
    let leader = Ballot {
        term,
        rid: rid_of_leader,
    };
    let mut bells = [[0; BLOCK_BYTES]; 2];
    let mut hosts = [(0, Role::Beats(leader)), (1, Role::Watches(leader))].map(|(n, role)| {
        let mut heartbeat = Heartbeat::new(Duration::from_millis(silence_ms));
        heartbeat.set_role(role);
        let config = BaseConfig::from(&Config::elector(rid(n), FenceParam::default()));
        (heartbeat, config, [0; BLOCK_BYTES], None)
    });
    (0..20_000).map(|ms| Instant(0) + MS.times(ms)).any(|now| {
        let started = if now.0 < late.0 { 1 } else { 2 };
        for (heartbeat, config, buffer, under_way) in &mut hosts[..started] {
            if let Some((request, (_, fails))) = under_way.take_if(|(_, (end, _))| now >= *end) {
                let outcome = match (request, fails) {
                    (_, true) => DiskOutcome::Failed(DiskError::TimedOut),
                    (DiskRequest::Read { .. }, _) => DiskOutcome::Read(&bells[bell(&request)]),
                    _ => {
                        bells[bell(&request)] = *buffer;
                        DiskOutcome::Done
                    }
                };
                heartbeat.handle_disk(now, IoId(0), outcome, config, &volume);
            }
            if let Some(request) = heartbeat.poll_disk(now, IoId(0), config, &volume, buffer) {
                let writes = matches!(request, DiskRequest::Write { .. });
                let end = if writes {
                    write(now, bell(&request))
                } else {
                    (now, false)
                };
                *under_way = Some((request, end));
            }
        }
        hosts[1].0.dead().is_some()
    })
}

/// Whether that happens with any of several timeouts and starts of the follower.
fn is_ever_declared_dead(write: impl Fn(Instant, usize) -> (Instant, bool)) -> bool {
    let mut cases = [600, 700]
        .into_iter()
        .flat_map(|ms| (0..6).map(move |late| (ms, MS.times(late * 37))));
    cases.any(|(silence_ms, late)| is_declared_dead(silence_ms, late, &write))
}

#[test]
fn hung_doorbell_write_does_not_trigger_failure_detection() {
    for bad in [0, 1] {
        let write = |now, bell| {
            if bell == bad {
                (now + SECOND.times(4), true)
            } else {
                (now, false)
            }
        };
        assert!(!is_ever_declared_dead(write), "doorbell {bad}");
    }
}

#[test]
fn shared_write_stall_does_not_trigger_failure_detection() {
    let stall = Instant(0) + SECOND..Instant(0) + SECOND.times(4);
    assert!(!is_ever_declared_dead(|now, _| (
        if stall.contains(&now) { stall.end } else { now },
        false
    )));
}

/// The follower's doorbell writes then land just after the leader's heartbeats, and erase them.
#[test]
fn slow_writes_after_stall_do_not_trigger_failure_detection() {
    for phase in 0..4 {
        let stall = Instant(0) + SECOND + MS.times(phase * 55)..Instant(0) + SECOND.times(4);
        let write = |now, _| {
            (
                if stall.contains(&now) {
                    stall.end
                } else {
                    now + MS.times(20)
                },
                false,
            )
        };
        assert!(!is_ever_declared_dead(write), "phase {phase}");
    }
}

#[test]
fn leader_only_write_stall_triggers_failure_detection() {
    let first = core::cell::Cell::new(true);
    let write = |now: Instant, _| (now + SECOND.times(first.replace(false).into()), false);
    assert!(is_declared_dead(600, Duration::ZERO, write));
}
