//! Runs a service through an Open Cluster Framework 1.1 resource agent, as Pacemaker does: builds the
//! agent's environment, reads its advised timeouts, and interprets its exit codes.

use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::str::FromStr;
use std::time::Duration;

use ostrakon_sys::child;
use ostrakon_sys::environment::inherited_environment;
use roxmltree::{Document, Node};
use serde::{Deserialize, Serialize};

use super::launch::{Action, helper_command, success};

/// The directory of OCF resource agents, unless `OCF_ROOT` names another.
const OCF_ROOT: &str = "/usr/lib/ocf";

/// The depth of a monitor. An operator gives it as a parameter.
const CHECK_LEVEL: &str = "OCF_CHECK_LEVEL";

/// How long an agent may take to print its meta-data.
const META_DATA_TIME: Duration = Duration::from_secs(30);

/// Cap on an advised timeout. The options have the same limit.
const ADVICE_MAX: Duration = Duration::from_secs(86_400);

/// The OCF exit codes that show an active resource, apart from 0. *Promoted* is the primary role of a
/// resource with two roles, and *degraded* means that it runs but is more likely to fail.
const PROMOTED: i32 = 8;
const FAILED_PROMOTED: i32 = 9;
const DEGRADED: i32 = 190;
const DEGRADED_PROMOTED: i32 = 191;

/// An OCF resource agent with its parameters.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ocf {
    provider: String,
    agent: String,
    /// Names and values.
    parameters: Vec<(String, String)>,
    /// Whether the resource ends with the namespaces of the service.
    pub(super) is_contained: bool,
    /// Per-action timeouts. For the agent, they override the service's general timeouts.
    #[serde(default)]
    pub timeouts: Timeouts,
}

/// Time limits of the actions of an agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timeouts {
    pub start: Option<Duration>,
    pub monitor: Option<Duration>,
    pub stop: Option<Duration>,
}

impl Ocf {
    fn root() -> PathBuf {
        std::env::var_os("OCF_ROOT").map_or(OCF_ROOT.into(), PathBuf::from)
    }

    /// The same agent with these settings.
    #[must_use]
    pub fn with(&self, parameters: Vec<(String, String)>, is_contained: bool) -> Self {
        Self {
            parameters,
            is_contained,
            ..self.clone()
        }
    }

    /// The file of the agent.
    pub fn path(&self) -> PathBuf {
        Self::root()
            .join("resource.d")
            .join(&self.provider)
            .join(&self.agent)
    }

    /// Asks the agent for the time limits that it advises. The error says why there is no advice.
    pub fn advised_timeouts(&self) -> Result<Timeouts, String> {
        let command = outside_service(&self.call("meta-data", META_DATA_TIME, "meta-data"));
        let output =
            child::run(command, "", META_DATA_TIME).map_err(|error| format!("cannot be run: {error}"))?;
        if output.status.is_none() {
            return Err(format!("took longer than {META_DATA_TIME:?}"));
        }

        let level = self.check_level().parse().unwrap_or(0);
        // Some agents end with an error after they have printed everything.
        Timeouts::parse(&String::from_utf8_lossy(&output.stdout), level)
            .map_err(|error| format!("is not valid XML: {error}"))
    }

    fn check_level(&self) -> String {
        let given = self.parameters.iter().rfind(|(name, _)| name == CHECK_LEVEL);
        let given = given.map(|(_, level)| level.clone());
        given
            .or(std::env::var(CHECK_LEVEL).ok())
            .unwrap_or("0".to_owned())
    }

    pub(super) fn command(&self, action: Action, time: Duration, volume: &str) -> Command {
        let mut command = self.call(action.verb(), time, volume);
        // As under Pacemaker, only a recurring monitor has an interval. Other actions get 0.
        let mut interval = Duration::ZERO;
        if let Action::Monitor(pause) = action {
            interval = pause;
            command.env(CHECK_LEVEL, self.check_level());
        }
        command.env("OCF_RESKEY_CRM_meta_interval", interval.as_millis().to_string());
        command
    }

    fn call(&self, verb: &str, time: Duration, volume: &str) -> Command {
        let mut command = helper_command(self.path());
        let parameters = self.parameters.iter();
        command
            .arg(verb)
            .env("OCF_ROOT", Self::root())
            .env("OCF_RA_VERSION_MAJOR", "1")
            .env("OCF_RA_VERSION_MINOR", "1")
            .env("OCF_RESOURCE_PROVIDER", &self.provider)
            .env("OCF_RESOURCE_TYPE", &self.agent)
            // Agents name their files after the instance, so each service needs its own.
            .env("OCF_RESOURCE_INSTANCE", format!("ostrakon-{volume}"))
            .env("OCF_RESKEY_CRM_meta_timeout", time.as_millis().to_string())
            .env("OCF_RESKEY_CRM_meta_name", verb)
            .envs(parameters.map(|(name, value)| (format!("OCF_RESKEY_{name}"), value)));
        command
    }
}

impl FromStr for Ocf {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split(':').collect::<Vec<_>>()[..] {
            ["ocf", provider, agent] | [provider, agent] if !text.contains('/') => Ok(Self {
                provider: provider.to_owned(),
                agent: agent.to_owned(),
                parameters: Vec::new(),
                is_contained: false,
                timeouts: Timeouts::default(),
            }),
            _ => Err("expected PROVIDER:AGENT, as in heartbeat:pgsql".to_owned()),
        }
    }
}

impl Timeouts {
    pub(super) const fn of(&self, action: Action) -> Option<Duration> {
        match action {
            Action::Start => self.start,
            Action::Monitor(_) => self.monitor,
            Action::Stop => self.stop,
        }
    }

    /// These limits, and the `advised` ones for the other actions.
    pub fn or(self, advised: Self) -> Self {
        Self {
            start: self.start.or(advised.start),
            monitor: self.monitor.or(advised.monitor),
            stop: self.stop.or(advised.stop),
        }
    }

    /// Reads the advice for a resource that is not promoted, and is monitored to this depth.
    fn parse(meta_data: &str, level: u32) -> Result<Self, roxmltree::Error> {
        // Some agents print a warning or an empty line first.
        let xml = &meta_data[meta_data.find("<resource-agent").unwrap_or(0)..];
        let document = Document::parse(xml)?;

        let longest = |verb| longest_timeout(&document, verb, level);
        Ok(Self {
            start: longest("start"),
            monitor: longest("monitor"),
            stop: longest("stop"),
        })
    }
}

/// The longest timeout that the meta-data advises for the action `verb`.
fn longest_timeout(meta_data: &Document<'_>, verb: &str, level: u32) -> Option<Duration> {
    meta_data
        .descendants()
        .filter(|action| applies(action, level) && action.attribute("name") == Some(verb))
        .filter_map(|action| parse_time(action.attribute("timeout")?))
        .max()
}

/// Whether this element is an action for an unpromoted resource, with a depth of at most `level`.
fn applies(action: &Node<'_, '_>, level: u32) -> bool {
    let depth: Option<u32> = action.attribute("depth").and_then(|depth| depth.parse().ok());
    action.has_tag_name("action")
        && depth.unwrap_or(0) <= level
        && !matches!(action.attribute("role"), Some("Promoted" | "Master"))
}

/// The same command for running from the node itself, whose variables the agent must not inherit.
pub(super) fn outside_service(command: &Command) -> Command {
    let mut outside = helper_command(command.get_program());
    let own = command
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    outside
        .args(command.get_args())
        .env_clear()
        .envs(inherited_environment())
        .envs(own);
    outside
}

/// A number without a unit means seconds.
fn parse_time(text: &str) -> Option<Duration> {
    let seconds = text.trim().parse().map(Duration::from_secs);
    let time = seconds
        .or_else(|_| humantime::parse_duration(&text.to_lowercase()))
        .ok()?;
    (!time.is_zero()).then_some(time.min(ADVICE_MAX))
}

/// Says why an action has failed. A degraded resource still serves.
pub(super) fn check_status(action: Action, status: ExitStatus) -> Result<(), String> {
    let meaning = match status.code() {
        Some(DEGRADED) if action != Action::Stop => return Ok(()),
        Some(2) => "a parameter is wrong for this host",
        Some(3) => "the agent does not implement this action",
        Some(4) => "insufficient privileges",
        Some(5) => "a required component is not installed",
        Some(6) => "a parameter is wrong or missing",
        Some(7) => "not running",
        Some(PROMOTED | FAILED_PROMOTED | DEGRADED_PROMOTED) => "promoted, which ostrakon does not support",
        _ => return success(status),
    };
    Err(format!("ended with {status} ({meaning})"))
}

/// Whether a monitor has found the resource active, in whichever role and health.
pub(super) fn is_active(status: ExitStatus) -> bool {
    matches!(
        status.code(),
        Some(0 | PROMOTED | FAILED_PROMOTED | DEGRADED | DEGRADED_PROMOTED)
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn parses_ocf_timeouts_by_unit_role_and_depth() {
        let meta_data = r#"a warning
            <?xml version="1.0"?><!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
            <resource-agent name="a"><actions>
            <action timeout='2M' name='start'/> <action name="stop" timeout="90"/>
            <!-- <action name="stop" timeout="1h"/> -->
            <action name="monitor" timeout="30s" depth="0"/> <action name="monitor" timeout="1min" depth="10"/>
            <action name="monitor" timeout="99s" role="Promoted"/> <action name="monitor" timeout="soon"/>
            </actions></resource-agent>"#;
        for (level, seconds) in [(0, [120, 30, 90]), (10, [120, 60, 90])] {
            let Timeouts { start, monitor, stop } = Timeouts::parse(meta_data, level).unwrap();
            assert_eq!(
                [start, monitor, stop].map(|time| time.unwrap().as_secs()),
                seconds
            );
        }
        assert!(Timeouts::parse("usage: a start|stop", 0).is_err());
    }

    #[test]
    fn interprets_ocf_exit_codes() {
        for code in 0..=255 {
            let status = ExitStatus::from_raw(code << 8);
            assert_eq!(
                check_status(Action::Monitor(Duration::MAX), status).is_ok(),
                [0, 190].contains(&code)
            );
            assert_eq!(check_status(Action::Stop, status).is_ok(), code == 0);
            assert_eq!(is_active(status), [0, 8, 9, 190, 191].contains(&code));
        }
    }
}
