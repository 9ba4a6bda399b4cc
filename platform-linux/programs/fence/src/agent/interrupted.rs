//! Guards against a false "already off" after an interrupted fence attempt.
//!
//! Some agents issue the power-off command and then wait for it to take effect. If that wait is cut
//! short, a retry sees the pending command and reports success while the host still runs.
//! `AgentCall::fence` rejects that answer until the first attempt would have finished.
//!
//! For an agent without metadata, that is assumed to take 180 s.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_sys::child::Output;

use super::AgentError;

/// Assumed duration of an agent whose metadata gives none. It is long, as the agent may wrap `fence_sbd`.
const DEFAULT_DURATION: Duration = Duration::from_secs(180);

/// Exit codes of `timeout`, and of a shell whose command got SIGKILL or SIGTERM.
const INTERRUPTED_EXIT_CODES: [i32; 3] = [124, 128 + 9, 128 + 15];

/// For each victim, when its last interrupted attempt would have finished.
#[derive(Default, Debug)]
pub(super) struct InterruptedAttempts(Mutex<BTreeMap<IpAddr, Instant>>);

impl InterruptedAttempts {
    /// Records the result of an attempt that may take up to `need`. If it is a premature "already off",
    /// returns the time until that answer can be trusted.
    pub(super) fn record(
        &self,
        victim: IpAddr,
        begun: Instant,
        need: Option<Duration>,
        result: &Result<Output, AgentError>,
    ) -> Option<Duration> {
        let mut ends = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ends.retain(|_, end| *end > begun);

        match result {
            Ok(output) if says_already_off(output) => return ends.get(&victim).map(|&end| end - begun),
            Ok(_) => ends.remove(&victim),
            Err(error) if is_interruption(error) => {
                ends.insert(victim, begun + need.unwrap_or(DEFAULT_DURATION))
            }
            Err(_) => None,
        };
        None
    }
}

fn says_already_off(output: &Output) -> bool {
    let says = |bytes| {
        String::from_utf8_lossy(bytes)
            .to_lowercase()
            .contains("already off")
    };
    says(&output.stdout) || says(&output.stderr)
}

fn is_interruption(error: &AgentError) -> bool {
    match error {
        AgentError::TimedOut { .. } => true,
        // The ClusterLabs library has its own timeout for the commands that it runs.
        AgentError::Refused {
            status,
            reports_timeout,
            ..
        } => {
            status
                .code()
                .is_none_or(|code| INTERRUPTED_EXIT_CODES.contains(&code))
                || *reports_timeout
        }
        AgentError::Start { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn already_off_reply_is_rejected_temporarily_after_interrupted_fence_of_same_host() {
        let tries = InterruptedAttempts::default();
        let start = Instant::now();
        let need = Duration::from_secs(90);
        let judge = |host, second, result| {
            let begun = start + Duration::from_secs(second);
            tries
                .record([10, 0, 0, host].into(), begun, Some(need), result)
                .map(|left| left.as_secs())
        };
        let killed = Err(AgentError::TimedOut {
            agent: String::new(),
            limit: need / 3,
            stderr: String::new(),
            has_survived: false,
        });
        let mut output = Output::default();
        output.stdout = b"Success: Already OFF\n".to_vec();
        let already: Result<Output, AgentError> = Ok(output);
        judge(1, 0, &killed);
        assert_eq!(judge(2, 31, &already), None);
        assert_eq!(
            [31, 89, 90].map(|second| judge(1, second, &already)),
            [Some(59), Some(1), None]
        );
    }
}
