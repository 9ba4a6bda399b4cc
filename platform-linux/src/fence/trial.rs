//! Periodic self-test of the fence agents: each is asked for the power status of this host.
//!
//! Other hosts use the same map. If it lacks this host, they cannot fence it. If an agent says that this
//! host is off, they would switch off the wrong host. A query that fails proves nothing, because only the
//! other hosts need to reach the device.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::{FenceAgent, FenceConfig, HostStatus, Power, Slowness};
use crate::entropy;
use crate::stderr_log::log_error;

/// The mean pause between two tests. Each logs in to the fence device, which allows few connections.
const INTERVAL: Duration = Duration::from_secs(60);

/// Whether other hosts could fence this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Fenceability {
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

/// A fence agent self-test that repeats in its own thread, until it is dropped.
#[doc(alias = "self-test")]
pub(crate) struct Trial {
    changes: mpsc::Receiver<Fenceability>,
    /// Its disconnection ends the thread.
    _alive: mpsc::Sender<()>,
}

impl Trial {
    /// Starts the test, which repeats about once a minute. Calls `wake` when its result changes.
    pub(crate) fn start(config: FenceConfig, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self::with_interval(config, wake, INTERVAL)
    }

    pub(super) fn with_interval(
        config: FenceConfig,
        wake: Arc<dyn Fn() + Send + Sync>,
        interval: Duration,
    ) -> Self {
        let (send, changes) = mpsc::channel();
        let (alive, dropped) = mpsc::channel();
        // The reservation and its open disks must not outlive the mount.
        let config = FenceConfig {
            reservation: None,
            ..config
        };
        let can_change = config.map.is_some() || !config.agents.iter().all(FenceAgent::is_kill);
        let body = move || {
            let mut before = Problems::default();
            let mut has_passed = false;
            loop {
                let check = config
                    .chain()
                    .check_host(config.volume, &config.own, config.time_max);
                let missing_line = check.missing_line.map(Fenceability::NotInMap);
                let (unanswered, answered) =
                    (check.statuses.into_iter()).partition(|status| matches!(status.power, Power::Failed(_)));
                let failing = problem_in(answered).map(Fenceability::Failing);
                let found = Problems {
                    certain: missing_line.into_iter().chain(failing).collect(),
                    unanswered: problem_in(unanswered),
                };
                let passes = found == Problems::default();
                // One failure after a success may be a collision with another host's login.
                let is_in_doubt = std::mem::replace(&mut has_passed, passes) && !passes;
                let pause = if is_in_doubt { interval / 16 } else { interval };
                if found != before && !is_in_doubt {
                    if (found.changes_since(&before).into_iter()).all(|change| send.send(change).is_ok()) {
                        wake();
                    }
                    before = found;
                }
                if !can_change || dropped.recv_timeout(jittered(pause)) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if let Err(error) = thread.spawn(body) {
            log_error(format_args!(
                "the fence agents were not tested: cannot create a thread: {error}"
            ));
        }
        Self {
            changes,
            _alive: alive,
        }
    }

    pub(crate) fn next_change(&self) -> Option<Fenceability> {
        self.changes.try_recv().ok()
    }
}

/// Varies a pause by up to an eighth. Hosts that have booted together would otherwise always log in at once.
fn jittered(pause: Duration) -> Duration {
    let [random] = entropy::bytes();
    pause * 7 / 8 + pause * u32::from(random) / 1024
}

pub(super) fn problem_in(statuses: Vec<HostStatus>) -> Option<String> {
    let problem_of = |status: HostStatus| match status.power {
        Power::On | Power::NoStatus => match status.slowness {
            Some(Slowness::Certain(why)) => Some(why),
            Some(Slowness::Possible(_)) | None => None,
        },
        Power::Off => Some(format!(
            "{} reports that this host is off, so its parameters belong to another host",
            status.agent
        )),
        Power::Failed(why) => Some(why),
    };
    let problems: Vec<_> = statuses.into_iter().filter_map(problem_of).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}
