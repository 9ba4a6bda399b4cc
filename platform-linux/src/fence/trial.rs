//! Startup self-test of the fence agents: each is asked for the power status of this host.
//!
//! Other hosts use the same map. If an agent fails here, they cannot fence this host. If it says
//! that this host is off, they would switch off the wrong host.

use std::sync::{Arc, mpsc};

use super::{HostStatus, Means, Power};
use crate::stderr_log::log_error;

/// A fence agent self-test that runs in its own thread.
#[doc(alias = "self-test")]
pub struct Trial(mpsc::Receiver<String>);

impl Trial {
    /// Starts the test. Calls `wake` if it finds a problem.
    pub fn start(means: Means, wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        let (send, trial) = mpsc::channel();
        let body = move || {
            if let Some(why) = find_problem(&means)
                && send.send(why).is_ok()
            {
                wake();
            }
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if let Err(error) = thread.spawn(body) {
            log_error(format_args!(
                "the fence agents were not tested: cannot create a thread: {error}"
            ));
        }
        Self(trial)
    }

    /// Why other hosts could not fence this host. Returned once.
    pub fn trouble(&self) -> Option<String> {
        self.0.try_recv().ok()
    }
}

pub(super) fn find_problem(means: &Means) -> Option<String> {
    let problem_of = |HostStatus { agent, power, .. }| match power {
        Power::On | Power::NoStatus => None,
        Power::Off => Some(format!(
            "{agent} reports that this host is off, so its parameters belong to another host"
        )),
        Power::Failed(why) => Some(why),
    };
    // A missing map line is reported separately, by `Means::missing_line`.
    let answers = means.chain().status_of(means.volume, &means.own, means.time_max);
    let problems: Vec<_> = answers.into_iter().filter_map(problem_of).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}
