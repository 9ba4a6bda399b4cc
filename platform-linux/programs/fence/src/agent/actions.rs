//! The fence agent actions that ostrakon uses: power off, power on and status. The agent `Chain` builds
//! an `AgentCall` for each agent and host; this file handles the quirks of individual agents.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use ostrakon_core::{LogEntry, VolumeId};
use ostrakon_sys::child::Output;

use super::kind::AgentKind;
use super::parameters::delay_of;
use super::{AgentError, FenceAgent, Input};
use crate::attempt::Attempt;
use crate::keys;
use crate::params::{Pairs, add_plug, agent_input, pair_of, script_environment};
use crate::secrets::Secrets;

/// Exit code of the action `status` for a host that is off.
const OFF: i32 = 2;

/// A host's power status, as reported by an agent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Power {
    On,
    Off,
    /// The agent was not asked, because it may have no action `status`.
    NoStatus,
    Failed(String),
}

/// An agent, with its parameters for one host.
#[derive(Debug)]
pub(crate) struct AgentCall {
    pub(crate) agent: FenceAgent,
    pub(crate) volume: VolumeId,
    pub(crate) host: LogEntry,
    pub(crate) pairs: Pairs,
    /// See [`FenceReport::covers_address`](crate::FenceReport::covers_address).
    pub(crate) covers_address: bool,
    /// Those of the whole map, because a script may read the file itself.
    secrets: Secrets,
    /// Marks the agent as rebooting, until this call is dropped.
    reboot: Option<Arc<()>>,
}

impl FenceAgent {
    /// Whether a reboot has begun, and has neither failed nor powered its victim on.
    pub(crate) fn is_rebooting(&self) -> bool {
        // The cache holds one reference, and each call that is rebooting a host holds another.
        Arc::strong_count(&self.cache.reboots) > 1
    }

    /// While queries are not allowed, they fail without running the agent.
    pub(crate) fn allow_queries(&self, are_allowed: bool) {
        self.cache
            .are_queries_paused
            .store(!are_allowed, Ordering::Relaxed);
    }
}

impl AgentCall {
    pub(crate) const fn new(
        agent: FenceAgent,
        volume: VolumeId,
        host: LogEntry,
        pairs: Pairs,
        secrets: Secrets,
    ) -> Self {
        Self {
            agent,
            volume,
            host,
            pairs,
            covers_address: false,
            secrets,
            reboot: None,
        }
    }

    /// Waits for the delay, and switches the host off if that is still needed. `Ok` means that the agent
    /// confirmed it.
    pub(crate) fn fence(&mut self, limit: Duration, attempt: &Attempt) -> Result<(), String> {
        let agent = &self.agent;
        let begun = Instant::now();
        // Many devices allow only one login. If a status query has the lock, the fence goes ahead anyway.
        let _keeps_queries_away = agent.cache.device.try_read();
        let delay = agent.delay(&self.pairs);
        attempt
            .await_start(delay, limit)
            .map_err(|why| format!("{agent} was not run, because {why}"))?;

        attempt.set_rebooting(self.reboots());
        self.reboot = self.reboots().then(|| Arc::clone(&agent.cache.reboots));
        // An agent without metadata reboots in one call, which must outlive even a crash of this node.
        let is_independent = self.reboots() && agent.metadata().is_none();
        let result = self.switch_off(
            limit.saturating_sub(begun.elapsed()),
            (!is_independent).then_some(attempt),
        );

        let victim = self.host.addr.ip();
        let need = agent.time_needed(&self.pairs);
        if let Some(left) = agent.cache.interrupted.record(victim, begun, need, &result) {
            return Err(format!(
                "{agent} reports \"already off\" after an interrupted attempt, but the host may still be \
                 running. That result will be trusted in {} s. Give the agent more time, with \
                 --fence-timeout-ms or its own parameters",
                left.as_secs() + 1
            ));
        }

        // A survivor is an agent process that could not be killed. A cancelled agent that was killed is
        // reported as timed out, which the second branch handles.
        if result.as_ref().is_err_and(AgentError::has_survived) {
            attempt.note_survivor();
            if let Some(why) = attempt.cancellation() {
                return Err(format!(
                    "{agent} was cancelled, because {why}. This user cannot kill it, as behind sudo, so the host \
                     may still lose power"
                ));
            }
        } else if let (Err(AgentError::TimedOut { .. }), Some(why)) = (&result, attempt.cancellation()) {
            attempt.await_timeout(agent);
            return Err(format!(
                "{agent} was cancelled, because {why}. If the fence device had accepted the request, the host \
                 still loses power"
            ));
        }

        result.map(drop).map_err(|error| error.to_string())
    }

    fn switch_off(&self, limit: Duration, attempt: Option<&Attempt>) -> Result<Output, AgentError> {
        let agent = &self.agent;
        if agent.input == Input::Environment {
            let mut command = agent.command();
            command.envs(script_environment(self.volume, &self.host, &self.pairs));
            return agent.run_command(command, "", &self.secrets, limit, attempt);
        }

        match (agent.kind(), agent.metadata()) {
            (AgentKind::Sbd, _) => self.fence_by_sbd(limit, attempt),
            (_, Some(_)) => self.run(&[("action", "off")], limit, attempt),
            // Without metadata, the operator's action may be the only one that the agent supports.
            (_, None) => self.run(&[], limit, attempt),
        }
    }

    /// `fence_sbd` reports a host as off whenever its slot holds a message, even one from an interrupted
    /// or failed attempt. Only a message from this attempt proves a fence, so fall back to a power cycle,
    /// which always sends one.
    fn fence_by_sbd(&self, limit: Duration, attempt: Option<&Attempt>) -> Result<Output, AgentError> {
        let begun = Instant::now();
        // With its default, the agent would interrupt itself after 30 s.
        let seconds = (limit.as_secs() + 1).to_string();
        let power_timeout = (
            "power_timeout",
            keys::value(&self.pairs, "power_timeout").unwrap_or(&seconds),
        );

        if !self.reboots() && keys::value(&self.pairs, "quiet").is_none() {
            let output = self.run(&[power_timeout], limit, attempt)?;
            let says = |bytes, needle| String::from_utf8_lossy(bytes).contains(needle);
            if says(&output.stdout, "Powered OFF") && !says(&output.stderr, "ERROR") {
                return Ok(output);
            }
        }

        let cycle = [("action", "reboot"), ("method", "cycle"), power_timeout];
        self.run(&cycle, limit.saturating_sub(begun.elapsed()), attempt)
    }

    fn reboots(&self) -> bool {
        keys::value(&self.pairs, "action") == Some("reboot")
    }

    /// Whether a reboot is configured but [`fence`](Self::fence) only powers off, so the caller must
    /// power on.
    pub(crate) fn needs_power_on(&self) -> bool {
        self.reboots()
            && matches!(self.agent.kind(), AgentKind::Power | AgentKind::Dummy)
            && self
                .agent
                .metadata()
                .is_some_and(|metadata| metadata.supports("on") || metadata.supports("reboot"))
    }

    /// Starts a host that is off. Nothing cancels that.
    pub(crate) fn switch_on(&self, limit: Duration) -> Result<(), AgentError> {
        let can = self
            .agent
            .metadata()
            .is_some_and(|metadata| metadata.supports("on"));
        self.run(&[("action", if can { "on" } else { "reboot" })], limit, None)
            .map(drop)
    }

    /// The power status, and how long the agent took. The first response that is too slow may be an accident,
    /// so that query is repeated.
    pub(crate) fn status(
        &self,
        limit: Duration,
        is_too_slow: impl Fn(Duration) -> bool,
    ) -> (Power, Duration) {
        let lacks_it = self
            .agent
            .metadata()
            .is_some_and(|metadata| !metadata.supports("status"));
        if lacks_it || !self.agent.is_standard() {
            return (Power::NoStatus, Duration::ZERO);
        }

        let _alone = self
            .agent
            .cache
            .device
            .write()
            .unwrap_or_else(PoisonError::into_inner);

        let is_slow =
            |(power, took): &(Power, Duration)| matches!(power, Power::On | Power::Off) && is_too_slow(*took);
        let was_slow = &self.agent.cache.was_slow;
        let mut response = self.query(limit);
        if is_slow(&response) && !was_slow.load(Ordering::Relaxed) {
            response = self.query(limit);
        }
        was_slow.store(is_slow(&response), Ordering::Relaxed);
        response
    }

    fn query(&self, limit: Duration) -> (Power, Duration) {
        if self.agent.cache.are_queries_paused.load(Ordering::Relaxed) {
            let why = format!("{} was not run, because this host had no leader", self.agent);
            return (Power::Failed(why), Duration::ZERO);
        }

        let begun = Instant::now();
        let power = match self.run(&[("action", "status")], limit, None) {
            Ok(_) => Power::On,
            Err(AgentError::Refused { status, .. }) if status.code() == Some(OFF) => Power::Off,
            Err(error) => Power::Failed(error.to_string()),
        };
        (power, begun.elapsed())
    }

    /// Runs the agent. `overrides` replaces the operator's parameters of the same name.
    fn run(
        &self,
        overrides: &[(&str, &str)],
        limit: Duration,
        attempt: Option<&Attempt>,
    ) -> Result<Output, AgentError> {
        let mut pairs = self.pairs.clone();
        pairs.retain(|pair| overrides.iter().all(|(key, _)| *key != keys::canonical(&pair.0)));

        // The delay has passed. Without the parameter, an agent would add its own default.
        let has_delay = pairs.iter().any(|pair| delay_of(pair).is_some());
        pairs.retain(|pair| delay_of(pair).is_none());
        if has_delay && self.agent.reads("delay") {
            pairs.push(pair_of("delay", "0"));
        }
        pairs.splice(..0, overrides.iter().map(|(key, value)| pair_of(key, value)));

        // fence_kdump needs the address that will send the crash message. The plug is for another agent.
        let has_plug = keys::value(&pairs, "plug").is_some();
        if self.agent.kind() == AgentKind::Kdump && has_plug && keys::value(&pairs, "nodename").is_none() {
            pairs.push(pair_of("nodename", &self.host.addr.ip().to_string()));
        }

        self.agent.spell(&mut pairs);
        add_plug(&mut pairs, &self.host);

        // fence_virt refuses a plug that it gets under two names.
        // `add_plug` may have set both `plug` and its alias `port`.
        let has_both = self
            .agent
            .metadata()
            .is_some_and(|metadata| metadata.replacement("port") == Some("plug"));
        if has_both && pairs.iter().any(|(key, _)| key == "plug") {
            pairs.retain(|(key, _)| key != "port");
        }

        let input = agent_input(self.volume, &self.host, &pairs);
        self.agent
            .run_command(self.agent.command(), &input, &self.secrets, limit, attempt)
    }
}
