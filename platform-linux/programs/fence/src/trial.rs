//! Periodic self-test of the fence agents: each is asked for the power status of this host.
//!
//! Other hosts use the same map. If it lacks this host, they cannot fence it. If an agent says that this
//! host is off, they would switch off the wrong host. A query that fails proves nothing, because only the
//! other hosts need to reach the device.
//!
//! Such a failure therefore counts only while this host has no peer.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};

use ostrakon_core::Instant;
use ostrakon_linux_shim::stderr_log::log_error;

use super::{Confidence, FenceAgent, FenceConfig, HostStatus, Power, QuerySchedule, Slowness};

/// Whether other hosts could fence this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fenceability {
    /// The earlier problems are gone.
    Restored,
    /// The map lacks this line.
    NotInMap(String),
    /// An agent is too slow, or says that this host is off.
    Failing(String),
    /// Why an agent cannot query this host's device, or `None` once it can again.
    Unanswered(Option<String>),
}

/// What one test has found.
#[derive(PartialEq, Eq, Default)]
struct Problems {
    certain: Vec<Fenceability>,
    unanswered: Option<String>,
}

impl Problems {
    /// Queries the agents. This blocks.
    fn find(config: &FenceConfig) -> Self {
        let check = config
            .chain()
            .check_host(config.volume, &config.own, config.time_max);
        let (unanswered, answered) =
            (check.statuses.into_iter()).partition(|status| matches!(status.power, Power::Failed(_)));

        let missing_line = check.missing_line.map(Fenceability::NotInMap);
        let failing = problem_in(answered).map(Fenceability::Failing);
        Self {
            certain: missing_line.into_iter().chain(failing).collect(),
            unanswered: problem_in(unanswered),
        }
    }

    fn changes_since(&self, before: &Self) -> Vec<Fenceability> {
        let mut changes = if self.certain == before.certain {
            Vec::new()
        } else if self.certain.is_empty() {
            vec![Fenceability::Restored]
        } else {
            self.certain.clone()
        };
        if self.unanswered != before.unanswered {
            changes.push(Fenceability::Unanswered(self.unanswered.clone()));
        }
        changes
    }
}

/// A fence agent self-test that the event loop polls. Each test runs in its own thread.
#[doc(alias = "self-test")]
pub struct Trial {
    config: Arc<FenceConfig>,
    wake: Arc<dyn Fn() + Send + Sync>,
    schedule: QuerySchedule,
    running: Option<mpsc::Receiver<Problems>>,
    reported: Problems,
}

impl Trial {
    /// `wake` is called when a test has ended.
    pub fn new(config: FenceConfig, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        // The reservation and its open disks must not outlive the mount.
        let config = FenceConfig {
            reservation: None,
            ..config
        };
        Self {
            config: Arc::new(config),
            wake,
            schedule: QuerySchedule::default(),
            running: None,
            reported: Problems::default(),
        }
    }

    /// Starts a test if one is due, and returns what a finished test has changed.
    pub fn poll(&mut self, now: Instant, has_leader: bool) -> Vec<Fenceability> {
        // The other periodic queries use the same agents, and one may be waiting for its turn.
        for agent in &self.config.agents {
            agent.allow_queries(has_leader);
        }

        let mut changes = Vec::new();
        let is_due = self.schedule.is_due(now, has_leader);
        match self.running.as_ref().map(mpsc::Receiver::try_recv) {
            Some(Ok(found)) => {
                self.running = None;
                if self.schedule.record(now, found.unanswered.is_some()) == Confidence::Certain {
                    changes = found.changes_since(&self.reported);
                    self.reported = found;
                }
            }
            // The thread has ended without a result, or could not be created. That counts as a failed query.
            Some(Err(TryRecvError::Disconnected)) => {
                self.running = None;
                self.schedule.record(now, true);
            }
            None if is_due && self.can_find_problems() => self.begin(),
            // Either a test is still running, or none is needed now.
            Some(Err(TryRecvError::Empty)) | None => {}
        }
        changes
    }

    #[cfg(test)]
    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    fn can_find_problems(&self) -> bool {
        self.config.map.is_some() || !self.config.agents.iter().all(FenceAgent::is_kill)
    }

    fn begin(&mut self) {
        let (send, result) = mpsc::channel();
        self.running = Some(result);

        let config = Arc::clone(&self.config);
        let wake = Arc::clone(&self.wake);
        let body = move || {
            if send.send(Problems::find(&config)).is_ok() {
                wake();
            }
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if let Err(error) = thread.spawn(body) {
            log_error(format_args!(
                "the fence agents were not tested: cannot create a thread: {error}"
            ));
        }
    }
}

pub(super) fn problem_in(statuses: Vec<HostStatus>) -> Option<String> {
    let problems: Vec<_> = statuses.into_iter().filter_map(problem_of).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}

fn problem_of(status: HostStatus) -> Option<String> {
    match status.power {
        Power::On | Power::NoStatus => match status.slowness {
            Some(Slowness::Certain(why)) => Some(why),
            Some(Slowness::Possible(_)) | None => None,
        },
        Power::Off => Some(format!(
            "{} reports that this host is off, so its parameters belong to another host",
            status.agent
        )),
        Power::Failed(why) => Some(why),
    }
}
