//! Adjusts what the log says about fences: it explains a wait for a predecessor's request, and omits the
//! repeated failures of a node that is leaving.

use std::time::SystemTime;

use ostrakon_core::{Ballot, Duration, Event, FenceStatus, Instant, Memory, Mount, Service};
use ostrakon_fence::Fencer;
use ostrakon_linux_shim::clock;

use super::{HostEvent, Notice};

/// How long a wait must last to be reported. An earlier candidate that is alive gives up sooner.
pub const CANDIDATE_REPORT_DELAY: Duration = Duration::from_secs(2);

/// A predecessor's fence request that may still act.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum AwaitedRequest {
    /// An earlier candidate's, for one of its own predecessors.
    OfCandidate,
    /// The former leader's, for a lost client on this host.
    ForClient,
}

impl AwaitedRequest {
    /// Its name in a `waiting` event.
    #[doc(hidden)]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OfCandidate => "candidate",
            Self::ForClient => "client_fence",
        }
    }

    fn describe(self, predecessor: Ballot, time_left: Duration) -> String {
        let reason = match self {
            Self::OfCandidate => format!(
                "The earlier candidate {predecessor} may have sent a fence request that can still act, or make a \
                 running host seem \"already off\""
            ),
            Self::ForClient => format!(
                "This host has a quarantined client, so the former leader {predecessor} may be powering it off. A \
                 fence now could leave both hosts off"
            ),
        };
        let end = humantime::format_rfc3339_seconds(SystemTime::now() + clock::std_duration(time_left));
        format!("this host is elected, but waits until {end} (one fence-timeout) before it fences. {reason}")
    }
}

#[derive(Default)]
pub(super) struct FenceLog {
    wait: CandidateWait,
    has_failed_while_leaving: bool,
}

#[derive(Clone, Copy, Default)]
enum CandidateWait {
    #[default]
    None,
    Since(Instant),
    Reported,
}

impl FenceLog {
    /// Runs after each turn of the mount, whose events are in `events`.
    pub(super) fn update<M: Memory, S: Service>(
        &mut self,
        mount: &Mount<M, S>,
        fencer: &Fencer,
        events: &mut Vec<HostEvent>,
    ) {
        let now = clock::now();
        if fencer.has_power_fence() {
            let leader = mount.super_view().and_then(|view| view.state.server);
            self.report_wait(now, mount.awaited_fence_attempt(now), leader, fencer, events);
        }
        self.omit_repeats(events, |victim| {
            mount.fence_status(victim, now) == FenceStatus::Leaving
        });
    }

    /// Whether this node waits for an earlier candidate, so that no other cause applies.
    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.wait, CandidateWait::Reported)
    }

    fn report_wait(
        &mut self,
        now: Instant,
        awaited: Option<(Ballot, Instant)>,
        leader: Option<Ballot>,
        fencer: &Fencer,
        events: &mut Vec<HostEvent>,
    ) {
        self.wait = match (self.wait, awaited) {
            (CandidateWait::None, Some(_)) => CandidateWait::Since(now),
            (CandidateWait::Since(since), Some((predecessor, until)))
                if now.since(since) >= CANDIDATE_REPORT_DELAY =>
            {
                // A predecessor that the superblock names has led, so its request can only be for a client.
                let request = if leader == Some(predecessor) {
                    AwaitedRequest::ForClient
                } else {
                    AwaitedRequest::OfCandidate
                };
                let text = request.describe(predecessor, until.since(now));
                fencer.note_wait(Some(&text));
                events.push(HostEvent::Notice(Notice::AwaitsRequest(
                    predecessor,
                    request,
                    text,
                )));
                CandidateWait::Reported
            }
            (wait, Some(_)) => wait,
            (CandidateWait::Reported, None) => {
                fencer.note_wait(None);
                CandidateWait::None
            }
            (_, None) => CandidateWait::None,
        };
    }

    /// A leaving node starts no agent. It retries only because an operator may confirm the fence, or a local victim
    /// may die.
    fn omit_repeats(&mut self, events: &mut Vec<HostEvent>, is_leaving: impl Fn(Ballot) -> bool) {
        let is_repeat = self.has_failed_while_leaving;
        events.retain(|event| match event {
            HostEvent::Mount(Event::Fencing { victim, .. }) => !(is_repeat && is_leaving(*victim)),
            HostEvent::Mount(Event::FenceFailed { victim, .. }) if is_leaving(*victim) => {
                self.has_failed_while_leaving = true;
                !is_repeat
            }
            HostEvent::Notice(Notice::Fence(report)) if report.how.is_none() => {
                !(is_repeat && is_leaving(report.victim))
            }
            _ => true,
        });
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::{Rid, Silenced, Term};
    use ostrakon_fence::{FenceReport, How};

    use super::*;

    #[test]
    fn leaving_node_logs_one_failure_and_any_success() {
        let victim = Ballot {
            term: Term(3),
            rid: Rid::new(7).unwrap(),
        };
        let report = |how| {
            let failures = Vec::new();
            HostEvent::Notice(Notice::Fence(FenceReport {
                victim,
                how,
                failures,
                was_skipped: false,
                covers_address: false,
            }))
        };
        let failure = [
            HostEvent::Mount(Event::Fencing { victim, attempt: 1 }),
            report(None),
            HostEvent::Mount(Event::FenceFailed { victim, attempt: 1 }),
        ];
        let how = Silenced::Fenced;
        let success = [
            report(Some(How::Operator)),
            HostEvent::Mount(Event::Silenced { victim, how }),
        ];
        let mut log = FenceLog::default();
        let mut logged = |events: &[HostEvent], is_leaving| {
            let mut events = events.to_vec();
            log.omit_repeats(&mut events, |_| is_leaving);
            events.len()
        };
        assert_eq!(
            [false, false, true, true].map(|is_leaving| logged(&failure, is_leaving)),
            [3, 3, 3, 0]
        );
        assert_eq!(logged(&success, true), 2);
    }
}
