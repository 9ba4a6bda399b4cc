//! Explains to the operator why a node is stuck. The event loop feeds in core's events. When one cause
//! has lasted 10 s it is reported, and then repeated with exponential backoff.

use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;

use ostrakon_core::{Ballot, Duration, Event, Fault, GaveUp, Instant, SuperError, SuperView};

use super::Occasion;
use super::boot_wait::AwaitedLeader;

/// Delay of the first report. A normal failover takes less.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(10);

/// The longest pause between two reports.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// A reason why a node waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The device does not answer, or returns errors.
    Device(String),
    /// No copy of the superblock can be read.
    SuperBlock,
    /// This host would lead, but an earlier leader may be alive.
    Fence {
        /// The earlier leader.
        victim: Ballot,
        /// Number of tries. 0 if this host has no way to fence the leader.
        attempts: u32,
    },
    /// This host has just booted, and lets the last leader go first.
    LastLeader {
        /// That leader.
        ballot: Ballot,
        /// Its address.
        addr: SocketAddr,
        /// When the wait ends.
        until: Instant,
    },
    /// Too few voters can use the device.
    Votes {
        /// Voters that would vote for this node, including itself.
        votes: u16,
        /// Votes that elect a leader.
        needed: u16,
    },
    /// The superblock names a leader that does not respond.
    Server {
        /// The leader's ballot.
        server: Ballot,
        /// The leader's address.
        addr: SocketAddr,
    },
    /// There is no leader, and this node is a plain client, so it needs a voter to start.
    Voter,
    /// There is no leader, and this voter pauses because it has failed to serve.
    Holdoff,
    /// This node is leaving, and the last voters must leave together.
    Others,
    /// A hook runs, and everything else waits for it.
    Hook(Occasion),
}

/// A report about a wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waiting {
    /// The reason.
    pub wait: Wait,
    /// Whether this node is a voter.
    pub voter: bool,
    /// Whether this node is leaving.
    pub leaving: bool,
    /// How long it has waited.
    pub time: Duration,
}

/// The current state of the node, as the loop knows it.
pub(super) struct WaitContext<'a> {
    pub(super) connected: bool,
    pub(super) hook: Option<Occasion>,
    pub(super) voter: bool,
    pub(super) is_holding_off: bool,
    pub(super) leaving: bool,
    pub(super) disk_error: Option<&'a str>,
    pub(super) view: Option<&'a SuperView>,
    pub(super) last_leader: Option<AwaitedLeader>,
}

/// Remembers what a node waits for.
#[derive(Default)]
pub(super) struct WaitReporter {
    /// The votes available, and the votes needed.
    votes: Option<(u16, u16)>,
    /// The earlier leader that is not fenced yet, and the number of attempts.
    fence: Option<(Ballot, u32)>,
    /// Whether this node was elected, and has neither served nor given up since.
    is_elected: bool,
    /// Whether the superblock was invalid, and no later event has shown it to be readable.
    superblock_invalid: bool,
    /// A leader that has rejected this node is not reported as unresponsive.
    refusal: Refusal,
    schedule: Option<ReportSchedule>,
}

/// Which leader has refused this node. The event names none, so a refusal stays `New` until the superblock
/// shows a live leader, and is then attributed to that one.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Refusal {
    #[default]
    None,
    New,
    By(Ballot),
}

struct ReportSchedule {
    kind: Discriminant<Wait>,
    since: Instant,
    due: Instant,
}

impl WaitReporter {
    /// Updates the known causes from an event of core.
    pub(super) fn handle_event(&mut self, event: &Event) {
        match *event {
            Event::Asking { votes, needed } | Event::WaitingForQuorum { votes, needed } => {
                self.votes = Some((votes, needed));
                self.superblock_invalid = false;
            }
            Event::Elected(_) => {
                self.is_elected = true;
                self.superblock_invalid = false;
            }
            Event::Fault(Fault::Refused(_)) => self.refusal = Refusal::New,
            // After an I/O error nothing is known of the content.
            Event::Fault(Fault::Super(ref error)) => {
                self.superblock_invalid = !matches!(error, SuperError::Io(_));
            }
            Event::Fencing { victim, attempt } | Event::FenceFailed { victim, attempt } => {
                self.fence = Some((victim, attempt));
            }
            Event::GaveUp { why, .. } => {
                self.is_elected = false;
                if let GaveUp::CannotFence(victim) = why {
                    self.fence = Some((victim, 0));
                }
            }
            Event::Silenced { victim, .. } => {
                self.fence = self.fence.filter(|(fenced, _)| *fenced != victim);
            }
            Event::Connected { .. } | Event::Serving { .. } => *self = Self::default(),
            _ => {}
        }
    }

    /// The report that is due now, if there is one.
    pub(super) fn due(&mut self, now: Instant, situation: &WaitContext<'_>) -> Option<Waiting> {
        if let (Refusal::New, Some(leader)) = (self.refusal, situation.view.and_then(SuperView::live_server))
        {
            self.refusal = Refusal::By(leader);
        }

        let Some(wait) = self.current_cause(situation) else {
            self.schedule = None;
            return None;
        };

        let kind = discriminant(&wait);
        let schedule = match &mut self.schedule {
            Some(schedule) if schedule.kind == kind => schedule,
            // A new cause resets the backoff.
            schedule => schedule.insert(ReportSchedule {
                kind,
                since: now,
                due: now + FIRST_REPORT_DELAY,
            }),
        };
        if now < schedule.due {
            return None;
        }

        let time = now.since(schedule.since);
        // The next pause equals the wait so far, which gives reports after 10 s, 20 s, 40 s and so on.
        schedule.due = now + time.min(PAUSE_MAX);
        Some(Waiting {
            wait,
            voter: situation.voter,
            leaving: situation.leaving,
            time,
        })
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.schedule.as_ref().map(|schedule| schedule.due)
    }

    /// The cause to report. Several may apply at once, so the order of the tests is their priority.
    fn current_cause(&self, situation: &WaitContext<'_>) -> Option<Wait> {
        if let Some(hook) = situation.hook {
            return Some(Wait::Hook(hook));
        }
        if situation.connected {
            return situation.leaving.then_some(Wait::Others);
        }
        if let Some(error) = situation.disk_error {
            return Some(Wait::Device(error.to_owned()));
        }
        if let Some((victim, attempts)) = self.fence {
            return Some(Wait::Fence { victim, attempts });
        }
        if self.superblock_invalid {
            return Some(Wait::SuperBlock);
        }
        if let Some(awaited) = situation.last_leader {
            return Some(Wait::LastLeader {
                ballot: awaited.entry.ballot,
                addr: awaited.entry.addr,
                until: awaited.until,
            });
        }
        if self.is_elected {
            return None;
        }
        if let Some((votes, needed)) = self.votes.filter(|(votes, needed)| votes < needed) {
            return Some(Wait::Votes { votes, needed });
        }

        let view = situation.view?;
        match (view.live_server(), view.state.server_addr) {
            (Some(server), _) if self.refusal == Refusal::By(server) => None,
            (Some(server), Some(addr)) => Some(Wait::Server { server, addr }),
            _ if situation.is_holding_off => Some(Wait::Holdoff),
            _ => (!situation.voter).then_some(Wait::Voter),
        }
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_core::format::wire::Status;
    use ostrakon_core::{Copies, DiskError, Geometry, Rid, SuperBlock, Term};

    use super::*;

    const ALONE: WaitContext<'_> = WaitContext {
        connected: false,
        hook: None,
        voter: true,
        is_holding_off: false,
        leaving: false,
        disk_error: None,
        view: None,
        last_leader: None,
    };

    const VICTIM: Ballot = Ballot {
        term: Term(3),
        rid: Rid::new(7).unwrap(),
    };

    fn at(seconds: u64) -> Instant {
        Instant(1) + Duration::from_secs(seconds)
    }

    #[test]
    fn wait_reports_back_off_exponentially() {
        let mut waits = WaitReporter::default();
        waits.handle_event(&Event::Asking { votes: 1, needed: 2 });
        let told = |waits: &mut WaitReporter, seconds| waits.due(at(seconds), &ALONE);
        let times: Vec<u64> = (0..3000)
            .filter(|&second| told(&mut waits, second).is_some())
            .collect();
        assert_eq!(times, [10, 20, 40, 80, 160, 320, 640, 1240, 1840, 2440]);
        // The details of a reason may change. Only another kind of reason starts again.
        waits.handle_event(&Event::FenceFailed {
            victim: VICTIM,
            attempt: 1,
        });
        assert_eq!(told(&mut waits, 3000), None);
        let wait = told(&mut waits, 3010).unwrap();
        assert_eq!(wait.time, FIRST_REPORT_DELAY);
        assert_eq!(
            wait.wait,
            Wait::Fence {
                victim: VICTIM,
                attempts: 1
            }
        );
    }

    #[test]
    fn connected_node_reports_waits_only_when_leaving() {
        let mut waits = WaitReporter::default();
        let served = WaitContext {
            connected: true,
            ..ALONE
        };
        let leaving = WaitContext {
            leaving: true,
            ..served
        };
        waits.handle_event(&Event::Asking { votes: 1, needed: 2 });
        assert!(waits.due(at(0), &ALONE).is_none() && waits.next_deadline().is_some());
        assert!(waits.due(at(99), &served).is_none() && waits.next_deadline().is_none());
        assert!(waits.due(at(100), &leaving).is_none());
        assert_eq!(waits.due(at(110), &leaving).unwrap().wait, Wait::Others);
    }

    #[test]
    fn leader_that_has_rejected_this_node_is_not_called_unresponsive() {
        let geometry = Geometry::plan(4096, 64).unwrap();
        let state = SuperBlock {
            server: Some(VICTIM),
            server_addr: Some(([10, 0, 0, 1], 1).into()),
            ..SuperBlock::of_new_volume(
                ostrakon_linux_shim::entropy::volume_id(),
                ostrakon_linux_shim::entropy::volume_key(),
                1,
                geometry,
            )
        };
        let mut view = SuperView {
            state,
            copies: Copies::Equal,
        };
        let mut waits = WaitReporter::default();
        waits.handle_event(&Event::Fault(Fault::Refused(Status::Full)));
        waits.due(
            at(0),
            &WaitContext {
                view: Some(&view),
                ..ALONE
            },
        );
        assert_eq!(waits.next_deadline(), None);
        view.state.server = Some(Ballot {
            term: Term(4),
            ..VICTIM
        });
        waits.due(
            at(1),
            &WaitContext {
                view: Some(&view),
                ..ALONE
            },
        );
        assert!(waits.next_deadline().is_some());
    }

    #[test]
    fn voter_in_holdoff_reports_it_while_nobody_leads() {
        let geometry = Geometry::plan(4096, 64).unwrap();
        let (volume, key) = (
            ostrakon_linux_shim::entropy::volume_id(),
            ostrakon_linux_shim::entropy::volume_key(),
        );
        let view = SuperView {
            state: SuperBlock::of_new_volume(volume, key, 1, geometry),
            copies: Copies::Equal,
        };
        let pausing = WaitContext {
            is_holding_off: true,
            view: Some(&view),
            ..ALONE
        };

        let mut waits = WaitReporter::default();
        assert_eq!(waits.due(at(0), &pausing), None);
        assert_eq!(waits.due(at(10), &pausing).unwrap().wait, Wait::Holdoff);

        let following = WaitContext {
            connected: true,
            ..pausing
        };
        assert_eq!(waits.due(at(20), &following), None);
    }

    #[test]
    fn elected_candidate_reports_fence_wait() {
        let mut waits = WaitReporter::default();
        let wait = |waits: &WaitReporter| waits.current_cause(&ALONE);
        waits.handle_event(&Event::Asking { votes: 1, needed: 2 });
        waits.handle_event(&Event::Elected(VICTIM));
        assert_eq!(wait(&waits), None);
        waits.handle_event(&Event::Fencing {
            victim: VICTIM,
            attempt: 2,
        });
        assert_eq!(
            wait(&waits),
            Some(Wait::Fence {
                victim: VICTIM,
                attempts: 2
            })
        );
        waits.handle_event(&Event::Fault(Fault::Super(SuperError::Io(DiskError::TimedOut))));
        assert!(
            matches!(wait(&waits), Some(Wait::Fence { .. })),
            "to format the device would forget who must be fenced"
        );
        let gone = WaitContext {
            disk_error: Some("gone"),
            ..ALONE
        };
        assert_eq!(waits.current_cause(&gone), Some(Wait::Device("gone".to_owned())));
    }
}
