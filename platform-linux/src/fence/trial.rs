//! Periodic self-test of the fence agents: each is asked for the power status of this host.
//!
//! Other hosts use the same map. If an agent fails here, they cannot fence this host. If it says
//! that this host is off, they would switch off the wrong host.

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
    /// An agent fails for this reason.
    Failing(String),
}

/// A fence agent self-test that repeats in its own thread, until it is dropped.
#[doc(alias = "self-test")]
pub struct Trial {
    changes: mpsc::Receiver<Fenceability>,
    /// Its disconnection ends the thread.
    _alive: mpsc::Sender<()>,
}

impl Trial {
    /// Starts the test, which repeats about once a minute. Calls `wake` when its result changes.
    pub fn start(config: FenceConfig, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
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
            let mut before = Vec::new();
            let mut has_passed = false;
            loop {
                let check = config
                    .chain()
                    .check_host(config.volume, &config.own, config.time_max);
                let missing_line = check.missing_line.map(Fenceability::NotInMap);
                let failing = problem_in(check.statuses).map(Fenceability::Failing);
                let found: Vec<_> = missing_line.into_iter().chain(failing).collect();
                // One failure after a success may be a collision with another host's login.
                let is_in_doubt = std::mem::replace(&mut has_passed, found.is_empty()) && !found.is_empty();
                let pause = if is_in_doubt { interval / 16 } else { interval };
                if found != before && !is_in_doubt {
                    let restored = found.is_empty().then_some(Fenceability::Restored);
                    if found
                        .iter()
                        .cloned()
                        .chain(restored)
                        .all(|change| send.send(change).is_ok())
                    {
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

    /// Why other hosts could not fence this host. Each problem is returned once, and again if it recurs.
    pub fn trouble(&self) -> Option<String> {
        self.changes.try_iter().find_map(|change| match change {
            Fenceability::Failing(why) => Some(why),
            Fenceability::Restored | Fenceability::NotInMap(_) => None,
        })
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
