//! The protocol between a node and the *supervisor*, the parent process of its program: lines of text
//! over a socket pair. The *steward*, which starts a service's filesystems and addresses, sends its
//! reports over the same socket.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use ostrakon_core::{Duration, Instant};
use ostrakon_sys::devices::{Device, number};

use super::service::StampOutcome;

/// A message from the node to the supervisor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SupervisorCommand {
    /// Start the program.
    Start,
    /// Sets the fencing token of a lock's program, before its start.
    Token(u64),
    /// Sets the deadline, which the supervisor enforces without a further command.
    Deadline(RunDeadline),
    /// Ask the program to end with its stop signal, and kill it after this time.
    Stop(Duration),
    /// From this time on, kill the program as soon as its first process has ended.
    LimitRemainder(Instant),
    /// Pass this signal on to the program.
    Signal(i32),
}

/// When the leadership expires, and how long before that the program is signalled and killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RunDeadline {
    pub(super) until: Instant,
    /// How long before `until` the program gets its stop signal.
    pub(super) warn: Duration,
    /// How long before `until` the program is killed.
    pub(super) kill: Duration,
}

impl RunDeadline {
    /// No deadline: the program runs until it is stopped.
    pub(super) const ENDLESS: Self = Self {
        until: Instant::NEVER,
        warn: Duration::ZERO,
        kill: Duration::ZERO,
    };

    /// When the program is asked to end.
    pub(super) const fn warn_at(&self) -> Instant {
        Instant(self.until.0.saturating_sub(self.warn.0))
    }

    /// When the program is killed.
    pub(super) const fn kill_at(&self) -> Instant {
        Instant(self.until.0.saturating_sub(self.kill.0))
    }
}

/// A message from the supervisor or the steward to the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Report {
    /// The program could not be started, or has lost one of its filesystems.
    Failed(String),
    /// The first process of a service has ended, or the last one of a lock's program.
    Ended(Ending),
    /// Every process of a service has ended, or was sent SIGKILL.
    Over,
    /// A message for the operator about the processes that have outlived the first one.
    Notice(String),
    /// Block devices that the program has mounted.
    Mounted(BTreeSet<Device>),
    /// The filesystems were stamped, or one of them is refused.
    Stamp(StampOutcome),
    /// The filesystems are mounted, and the addresses were added.
    Prepared,
    /// The health of the service.
    Condition(Condition),
    /// The agent or systemd has confirmed the stop of the program, or it was never started.
    Stopped,
    /// The stop is not confirmed, so the program may still run. The text says why.
    NotStopped(String),
    /// The program of a lock is being killed at its deadline.
    Expired,
}

/// The health of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The start of an OCF agent or a systemd unit has succeeded. The service may not be ready yet.
    Launched,
    /// The service is ready, and its last check was good.
    Healthy,
    /// The last check has failed for this reason, but the next may succeed.
    Failing(String),
    /// The service has failed for this reason.
    Failed(String),
}

/// How a program ended.
#[doc(alias = "exit status")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// With this exit code.
    Code(i32),
    /// By this signal.
    Signal(i32),
}

impl Ending {
    /// The exit code that a shell would return.
    pub const fn exit_code(self) -> u8 {
        match self {
            Self::Code(code) => code as u8,
            Self::Signal(signal) => 128_u8.wrapping_add(signal as u8),
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

impl fmt::Display for SupervisorCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start"),
            Self::Token(token) => write!(f, "token {token}"),
            Self::Deadline(deadline) => {
                // The verb stands for the right to lead. All three numbers are in microseconds.
                write!(
                    f,
                    "right {} {} {}",
                    deadline.until.0, deadline.warn.0, deadline.kill.0
                )
            }
            Self::Stop(grace) => write!(f, "stop {}", grace.0),
            Self::LimitRemainder(until) => write!(f, "limit {}", until.0),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

impl FromStr for SupervisorCommand {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let unknown = || {
            format!(
                "invalid command {line:?}: expected start, token, right, stop, limit or signal with numbers"
            )
        };
        let mut words = line.split(' ');
        let verb = words.next().unwrap_or_default();
        let numbers: Result<Vec<u64>, _> = words.map(str::parse).collect();
        let numbers = numbers.map_err(|_| unknown())?;

        match (verb, numbers[..].as_ref()) {
            ("start", &[]) => Ok(Self::Start),
            ("token", &[token]) => Ok(Self::Token(token)),
            ("right", &[until, warn, kill]) => Ok(Self::Deadline(RunDeadline {
                until: Instant(until),
                warn: Duration(warn),
                kill: Duration(kill),
            })),
            ("stop", &[grace]) => Ok(Self::Stop(Duration(grace))),
            ("limit", &[until]) => Ok(Self::LimitRemainder(Instant(until))),
            ("signal", &[signal]) => i32::try_from(signal).map(Self::Signal).map_err(|_| unknown()),
            _ => Err(unknown()),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A message is one line, so a reason must not contain a line break.
        let mut with_reason = |verb, why: &str| write!(f, "{verb} {}", why.replace('\n', " "));
        match self {
            Self::Failed(why) => with_reason("failed", why),
            Self::NotStopped(why) => with_reason("left", why),
            Self::Condition(Condition::Failing(why)) => with_reason("failing", why),
            Self::Condition(Condition::Failed(why)) => with_reason("unhealthy", why),
            Self::Condition(Condition::Healthy) => f.write_str("healthy"),
            Self::Condition(Condition::Launched) => f.write_str("launched"),
            Self::Stamp(outcome) => {
                with_reason("stamp", &serde_json::to_string(outcome).map_err(|_| fmt::Error)?)
            }
            Self::Notice(text) => with_reason("notice", text),
            Self::Over => f.write_str("over"),
            Self::Stopped => f.write_str("stopped"),
            Self::Expired => f.write_str("expired"),
            Self::Prepared => f.write_str("prepared"),
            Self::Ended(Ending::Code(code)) => write!(f, "ended code {code}"),
            Self::Ended(Ending::Signal(signal)) => write!(f, "ended signal {signal}"),
            Self::Mounted(devices) => {
                f.write_str("mounted")?;
                devices
                    .iter()
                    .try_for_each(|(major, minor)| write!(f, " {major}:{minor}"))
            }
        }
    }
}

impl FromStr for Report {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let unknown = || format!("invalid report {line:?}: expected a status report from a helper process");
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match (verb, rest.split_once(' ')) {
            ("failed", _) => Ok(Self::Failed(rest.to_owned())),
            ("left", _) => Ok(Self::NotStopped(rest.to_owned())),
            ("failing", _) => Ok(Self::Condition(Condition::Failing(rest.to_owned()))),
            ("unhealthy", _) => Ok(Self::Condition(Condition::Failed(rest.to_owned()))),
            ("stamp", _) => serde_json::from_str(rest).map(Self::Stamp).map_err(|_| unknown()),
            ("healthy", None) => Ok(Self::Condition(Condition::Healthy)),
            ("launched", None) => Ok(Self::Condition(Condition::Launched)),
            ("notice", _) => Ok(Self::Notice(rest.to_owned())),
            ("over", None) => Ok(Self::Over),
            ("stopped", None) => Ok(Self::Stopped),
            ("expired", None) => Ok(Self::Expired),
            ("prepared", None) => Ok(Self::Prepared),
            ("ended", Some((how, number))) => {
                let number = number.parse().map_err(|_| unknown())?;
                match how {
                    "code" => Ok(Self::Ended(Ending::Code(number))),
                    "signal" => Ok(Self::Ended(Ending::Signal(number))),
                    _ => Err(unknown()),
                }
            }
            ("mounted", _) => {
                let devices: Option<_> = rest.split_whitespace().map(number).collect();
                devices.map(Self::Mounted).ok_or_else(unknown)
            }
            _ => Err(unknown()),
        }
    }
}

/// Splits input into complete lines.
#[derive(Default)]
pub(super) struct Lines(Vec<u8>);

impl Lines {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn next_line(&mut self) -> Option<String> {
        let end = self.0.iter().position(|&byte| byte == b'\n')?;
        let rest = self.0.split_off(end + 1);
        let mut line = std::mem::replace(&mut self.0, rest);
        line.pop();
        Some(String::from_utf8_lossy(&line).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_and_reports_round_trip() {
        let right = RunDeadline {
            until: Instant(1_000),
            warn: Duration(300),
            kill: Duration(10),
        };
        for order in [
            SupervisorCommand::Start,
            SupervisorCommand::Token(7),
            SupervisorCommand::Deadline(right),
            SupervisorCommand::Deadline(RunDeadline::ENDLESS),
            SupervisorCommand::Stop(Duration(5)),
            SupervisorCommand::LimitRemainder(Instant(9)),
            SupervisorCommand::Signal(1),
        ] {
            assert_eq!(order.to_string().parse(), Ok(order));
        }
        for report in [
            Report::Failed("no such file: x".to_owned()),
            Report::Failed(String::new()),
            Report::NotStopped("the stop failed".to_owned()),
            Report::Stamp(StampOutcome::Refused("/srv/a b is a clone".to_owned())),
            Report::Prepared,
            Report::Over,
            Report::Notice("waiting for gzip".to_owned()),
            Report::Stopped,
            Report::Condition(Condition::Healthy),
            Report::Condition(Condition::Failing("once".to_owned())),
            Report::Condition(Condition::Failed("for good".to_owned())),
            Report::Ended(Ending::Code(3)),
            Report::Ended(Ending::Signal(9)),
            Report::Mounted(BTreeSet::new()),
            Report::Mounted([(7, 0), (254, 11)].into()),
        ] {
            assert_eq!(report.to_string().parse(), Ok(report));
        }
        for line in [
            "",
            "start x",
            "right 1 2",
            "stop -1",
            "signal 99999999999",
            "dance 1",
        ] {
            assert!(
                line.parse::<SupervisorCommand>()
                    .unwrap_err()
                    .contains("expected"),
                "{line}"
            );
        }
        for line in ["", "gone", "ended 3", "ended code x", "ended by 3", "mounted 7"] {
            assert!(line.parse::<Report>().unwrap_err().contains("expected"), "{line}");
        }
    }

    #[test]
    fn warning_and_kill_times_are_derived_from_deadline() {
        let right = RunDeadline {
            until: Instant(1_000),
            warn: Duration(300),
            kill: Duration(2_000),
        };
        assert_eq!((right.warn_at(), right.kill_at()), (Instant(700), Instant(0)));
        assert_eq!(RunDeadline::ENDLESS.kill_at(), Instant::NEVER);
    }

    #[test]
    fn reassembles_fragmented_lines() {
        let mut lines = Lines::default();
        lines.add(b"one\ntw");
        assert_eq!(lines.next_line().as_deref(), Some("one"));
        assert_eq!(lines.next_line(), None);
        lines.add(b"o 2\n");
        assert_eq!(lines.next_line().as_deref(), Some("two 2"));
    }
}
