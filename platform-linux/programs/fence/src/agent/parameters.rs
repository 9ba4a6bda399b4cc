//! Merges one fence agent's parameters from the fence map and the command line. From the result, the
//! agent `Chain` learns which machine the agent would power off, and how long that may take.

use std::time::Duration;

use ostrakon_sys::problem::Problem;

use super::kind::{self, AgentKind};
use super::{FenceAgent, Input};
use crate::keys::{self, Target};
use crate::map::HostParams;
use crate::params::Pairs;

/// Seconds that `fence_sbd` waits with the usual multipath `msgwait`, which is not in its metadata.
const SBD_SECONDS: u64 = 120;

/// Seconds that `fence_ovh` always sleeps.
const OVH_SECONDS: u64 = 150;

/// Cap on the durations read from parameters, in seconds.
const SECONDS_MAX: u64 = 3600;

/// An agent treats a flag as set with any of these values, even the negative ones.
const FLAG_VALUES: [&str; 8] = ["1", "yes", "on", "true", "0", "no", "off", "false"];

/// The time in a `delay` parameter. A value that is no number of seconds is left to the agent, which rejects it.
pub(super) fn delay_of((key, value): &(String, String)) -> Option<Duration> {
    let seconds = value.trim().parse().ok()?;
    (keys::canonical(key) == "delay").then_some(Duration::from_secs(seconds))
}

impl FenceAgent {
    /// Merges the operator's parameters, resolving aliases. The victim's map line overrides the `*` line,
    /// which overrides the command line.
    ///
    /// # Errors
    /// If one of the three has two values for one parameter, or a parameter does not suit the agent.
    pub(crate) fn pairs(&self, params: &HostParams) -> Result<Pairs, Problem> {
        let mut pairs = Pairs::new();
        for source in [&params.line, &params.common, &self.parameters] {
            // The pairs before this index come from sources that take precedence over this one.
            let stronger = pairs.len();
            for (key, value) in source {
                if pairs[..stronger]
                    .iter()
                    .any(|(set, _)| self.same_setting(set, key))
                {
                    continue;
                }

                let is_other =
                    |pair: &&(String, String)| self.key(&pair.0) == self.key(key) && pair.1 != *value;
                if let Some((other, _)) = pairs.iter().find(is_other) {
                    return Err(Problem::new(
                        format!(
                            "{other}= and {key}= are the same parameter of {self}, but have different \
                             values"
                        ),
                        "Remove one",
                    ));
                }
                pairs.push((key.clone(), value.clone()));
            }
        }

        if self.kind() == AgentKind::Switch && keys::value(&pairs, "action") == Some("reboot") {
            return Err(Problem::new(
                format!("action=reboot: {self} would reconnect a fenced host that is still running"),
                "Omit action= for this agent",
            ));
        }

        let only_prints = |key: &&str| {
            keys::value(&pairs, key).is_some_and(|value| FLAG_VALUES.contains(&&*value.to_lowercase()))
                && self.metadata().is_some_and(|metadata| metadata.has(key))
        };
        if let Some(key) = ["help", "version"].into_iter().find(only_prints) {
            return Err(Problem::new(
                format!("{key}=: {self} would only print its {key}, and report success without fencing"),
                "Remove it, or write the parameter's full name, such as snmp_version=",
            ));
        }
        Ok(pairs)
    }

    /// The canonical name of a parameter. Scripts have no aliases.
    fn key(&self, key: &str) -> String {
        if self.input == Input::Environment {
            return keys::normalize(key);
        }
        match self.metadata() {
            // fence_virt has a third name for the plug.
            Some(metadata) if key == "domain" && metadata.has("use_uuid") => "plug".to_owned(),
            Some(metadata) => keys::canonical(metadata.replacement(key).unwrap_or(key)),
            None => keys::canonical(key),
        }
    }

    fn same_setting(&self, one: &str, other: &str) -> bool {
        match self.input {
            Input::Lines => keys::same_setting(&self.key(one), &self.key(other)),
            Input::Environment => self.key(one) == self.key(other),
        }
    }

    /// Rewrites keys to the agent's own spelling, and quotes values that it would alter. Needs metadata.
    pub(super) fn spell(&self, pairs: &mut Pairs) {
        let Some(metadata) = self.metadata() else { return };
        for (key, value) in pairs {
            if key == "domain" {
                *key = self.key(key);
            }
            *key = metadata.spell(key).unwrap_or(key).to_owned();

            // The agent removes outer blanks, and one pair of quotes.
            if value.trim() != value || (value.starts_with('"') && value.ends_with('"')) {
                *value = format!("\"{value}\"");
            }
        }
    }

    /// Whether the agent may use this parameter.
    pub(crate) fn reads(&self, key: &str) -> bool {
        !self.is_kill() && !self.metadata().is_some_and(|metadata| metadata.lacks(key))
    }

    /// The device and login keys whose command-line value the map overrides with a different one.
    pub(crate) fn overridden<'a>(&'a self, params: &'a HostParams) -> impl Iterator<Item = &'a str> {
        let differs = |(key, value): &&(String, String)| {
            let mapped = params.pairs().find(|pair| self.same_setting(&pair.0, key));
            !keys::is_tuning(&self.key(key)) && mapped.is_some_and(|pair| pair.1 != *value)
        };
        self.parameters
            .iter()
            .filter(differs)
            .map(|(key, _)| key.as_str())
    }

    /// The machine that the agent would power off. `None` without metadata, or if `pairs` lacks the plug
    /// (for a BMC, the address).
    pub(crate) fn target(&self, pairs: &Pairs) -> Option<Target> {
        // A BMC (baseboard management controller) powers only its own machine, so its address selects it.
        let is_bmc = kind::ignores_plug(self.metadata()?);
        let counts = |key: &str| self.reads(key) && !(is_bmc && self.key(key) == "plug");
        let name = if is_bmc { "ip" } else { "plug" };
        if keys::value(pairs, name).is_none() || !counts(name) {
            return None;
        }
        Some(Target::of(pairs.iter().filter(|(key, _)| counts(key))))
    }

    /// How long to wait before the agent starts. A script gives `delay` its own meaning.
    pub(super) fn delay(&self, pairs: &Pairs) -> Duration {
        match pairs.iter().find_map(delay_of) {
            Some(delay) if self.input == Input::Lines && self.reads("delay") => delay,
            _ => Duration::ZERO,
        }
    }

    /// Whether each call to the device repeats the login, so that it takes as long as a whole status query.
    pub(crate) fn logs_in_per_call(&self) -> bool {
        // This parameter identifies the agents that run `ipmitool` anew for each call.
        self.metadata()
            .is_some_and(|metadata| !metadata.lacks("ipmitool_path"))
    }

    /// How long a fence takes, if its calls to the device take this long together.
    pub(crate) fn fence_time(&self, pairs: &Pairs, calls: Duration) -> Duration {
        let default = || self.metadata()?.default_of("power_wait");
        let power_wait = keys::value(pairs, "power_wait").or_else(default);
        let seconds = power_wait.and_then(|text| text.parse().ok()).unwrap_or(0);
        let pauses = self.delay(pairs).saturating_add(Duration::from_secs(seconds));
        calls + pauses.min(Duration::from_secs(SECONDS_MAX))
    }

    /// How long the agent may take to power off a victim, if its metadata allows an estimate.
    pub(crate) fn time_needed(&self, pairs: &Pairs) -> Option<Duration> {
        let metadata = self.metadata()?;
        let parse = |text: &str| text.parse().ok().map(|seconds: u64| seconds.min(SECONDS_MAX));
        let given = |key| keys::value(pairs, key).and_then(parse);
        let default = |key| metadata.default_of(key).and_then(parse);
        let seconds = |key| given(key).or_else(|| default(key));

        // 0 means without a limit.
        let power = given("power_timeout").filter(|&seconds| seconds > 0);
        let wait = match self.kind() {
            AgentKind::Kdump => seconds("timeout")?,
            AgentKind::Sbd => power.unwrap_or(SBD_SECONDS),
            _ if metadata.name == "fence_ovh" => OVH_SECONDS,
            _ => power
                .or_else(|| default("power_timeout"))
                .or_else(|| seconds("timeout"))?,
        };

        let pauses: u64 = ["delay", "power_wait"].into_iter().filter_map(seconds).sum();
        // Add 50 %, because agents count only the sleeps between their requests towards the timeout.
        Some(Duration::from_secs(wait + wait.div_ceil(2) + pauses))
    }
}
