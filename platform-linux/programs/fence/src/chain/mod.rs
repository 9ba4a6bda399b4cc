//! A host's ordered list of fence agents, each with its section of the fence map. The `Fencer` tries them
//! in turn until one confirms that the former leader (the *victim*) is off. An agent is skipped if its
//! parameters are ambiguous, or would power off this host.

mod status;
#[cfg(test)]
mod tests;
mod validate;

use std::time::Duration;

use ostrakon_core::{LogEntry, VolumeId};
use ostrakon_sys::problem::Problem;

use super::agent::AgentCall;
use super::attempt::Attempt;
use super::clients::is_client;
use super::local_victim::is_local_address;
use super::map::{HostParams, Sections, line_to_add};
use super::params::{Pairs, PublishedPlug, published};
use super::{FenceAgent, FenceMap};

pub use status::host_at;
pub use status::{HostStatus, Slowness};

/// Default total fence timeout, and the minimum estimate for one agent.
pub const TIME_DEFAULT: Duration = Duration::from_secs(30);

/// Agents and their map. The map is not cached: each operation reads the file again.
#[derive(Clone, Copy, Debug)]
pub struct Chain<'a> {
    agents: &'a [FenceAgent],
    map: Option<&'a FenceMap>,
}

/// Who fences whom.
#[derive(Clone, Copy)]
pub(super) struct Parties<'a> {
    pub(super) own: &'a LogEntry,
    pub(super) victim: &'a LogEntry,
    /// Whether the victim is known to be a process of this host.
    pub(super) share_host: bool,
}

impl<'a> Chain<'a> {
    pub const fn new(agents: &'a [FenceAgent], map: Option<&'a FenceMap>) -> Self {
        Self { agents, map }
    }

    /// Checks that at least one agent is configured to fence `victim`. Contacts no fence device.
    ///
    /// # Errors
    /// Why each agent would not, and what to do.
    pub fn can_fence(&self, own: &LogEntry, victim: &LogEntry) -> Result<(), String> {
        let sections = self.sections()?;
        let parties = Parties {
            own,
            victim,
            share_host: false,
        };

        let mut failures = Vec::new();
        for agent in self.agents {
            match agent
                .check()
                .map_err(String::from)
                .and_then(|()| self.resolve_params(&sections, agent, parties))
            {
                Ok(_) => return Ok(()),
                Err(why) => failures.push(why),
            }
        }

        failures.dedup();
        if failures.is_empty() {
            return Err("this host has no fence agent".to_owned());
        }
        Err(failures.join("; "))
    }

    /// The line that the map needs so that each agent can fence `host`.
    /// `sections` is `None` if the map cannot be read.
    fn line_missing_from(&self, sections: Option<&Sections>, host: &LogEntry) -> Option<String> {
        let map = self.map?;
        let Some(sections) = sections else {
            return Some(line_to_add(Some(map), None, host.addr.ip()));
        };
        let mut used = self.agents.iter().map(|agent| sections.of(agent));
        let lacking = used.find(|section| section.find(host).is_none())?;
        Some(line_to_add(Some(map), lacking.name(), host.addr.ip()))
    }

    /// Runs the agents in order, and returns the first call that succeeds. Each gets a share of what
    /// remains of the attempt's time in proportion to its estimated duration, so a hung agent cannot starve the
    /// later ones.
    pub(super) fn fence(
        &self,
        volume: VolumeId,
        parties: Parties<'_>,
        attempt: &Attempt,
        failures: &mut Vec<String>,
    ) -> Option<AgentCall> {
        let sections = self.sections().map_err(|why| failures.push(why.into())).ok()?;
        let host = *parties.victim;
        // A plug is a host's outlet or machine name. The victim has published its own in its log entry.
        let claim = PublishedPlug::of(published(&host.fence_param));
        failures.extend(claim.refused.iter().map(|part| {
            format!("ignored {part:?}, which the fence target published: a host may publish only its plug")
        }));

        // Resolve all parameters first, so that only usable agents get a share of the time.
        let mut calls = Vec::new();
        for agent in self.agents.iter().cloned() {
            match self.resolve_params(&sections, &agent, parties) {
                Ok(pairs) => calls.push(AgentCall::new(agent, volume, host, pairs, sections.secrets())),
                Err(why) => failures.push(why),
            }
        }
        failures.dedup();

        let need = |call: &AgentCall| Self::estimated_time(&call.agent, &call.pairs);
        let mut needs: Duration = calls.iter().map(need).sum();
        let mut remedy = None;
        for mut call in calls {
            let limit = attempt.time_left().mul_f64(need(&call).div_duration_f64(needs));
            match call.fence(limit, attempt) {
                Ok(()) => {
                    // The result also holds for other clients at this address, but only if the whole machine
                    // went off, and the map has no line that could select a single node.
                    call.covers_address = is_client(&host)
                        && !sections.of(&call.agent).has_line_for_a_node()
                        && call.agent.powers_off_machine();
                    return Some(call);
                }
                Err(why) => failures.push(why),
            }
            if attempt.is_obsolete() {
                return None;
            }

            needs -= need(&call);
            let section = sections.of(&call.agent);
            // If neither the map nor the victim names a plug, that is the likely cause of the failure.
            let has_line = section.find(&host).is_some_and(|params| !params.line.is_empty());
            if !has_line && claim.text.is_empty() && !is_local_address(host.addr.ip(), parties.own.addr.ip())
            {
                remedy = Some(line_to_add(self.map, section.name(), host.addr.ip()));
            }
        }

        failures.extend(remedy.map(|remedy| format!("the fence target's plug is unknown: {remedy}")));
        None
    }

    fn sections(&self) -> Result<Sections, Problem> {
        self.map
            .map_or_else(|| Ok(Sections::without_map()), FenceMap::read)
    }

    /// The estimated duration of one agent. Never zero, because `fence` divides by the sum.
    fn estimated_time(agent: &FenceAgent, pairs: &Pairs) -> Duration {
        agent.time_needed(pairs).unwrap_or_default().max(TIME_DEFAULT)
    }

    /// The parameters with which `agent` fences the victim, or why it must not be asked.
    fn resolve_params(
        &self,
        sections: &Sections,
        agent: &FenceAgent,
        parties: Parties<'_>,
    ) -> Result<Pairs, String> {
        agent.check_kind()?;
        let section = sections.of(agent);
        let params = self.map_params(sections, agent, parties.victim)?;
        if !agent.is_kill() && parties.would_fence_self(section.find(parties.own), &params) {
            return Err(format!(
                "{agent} was not run, because the fence target has this host's address or plug, so this host \
                 would be powered off. If the target ran here and did not stop cleanly, reboot this host. If \
                 it runs elsewhere, {}",
                line_to_add(self.map, section.name(), parties.victim.ballot.rid)
            ));
        }

        self.check_targets(section, agent)?;
        Ok(self.pairs(sections, agent, &params)?)
    }

    fn map_params(
        &self,
        sections: &Sections,
        agent: &FenceAgent,
        host: &LogEntry,
    ) -> Result<HostParams, String> {
        let section = sections.of(agent);
        section.find(host).ok_or_else(|| {
            let role = if is_client(host) { "client " } else { "" };
            let remedy = line_to_add(self.map, section.name(), format_args!("{role}{}", host.addr.ip()));
            format!(
                "the fence map has no line for the host at {}: {remedy}",
                host.addr
            )
        })
    }

    /// An agent's merged parameters. Fails if its command line contradicts a map section that it shares
    /// with another agent: it is then unclear whose device the section names, and a guess could power off
    /// the wrong machine.
    fn pairs(&self, sections: &Sections, agent: &FenceAgent, params: &HostParams) -> Result<Pairs, Problem> {
        let shares =
            |other: &&FenceAgent| *other != agent && sections.of(other).name() == sections.of(agent).name();
        for key in agent.overridden(params) {
            if let Some(other) = self.agents.iter().filter(shares).find(|other| other.reads(key)) {
                let remedy = match agent.section() {
                    name if name == other.section() => {
                        "Add ,section=NAME to the agent, and [NAME]".to_owned()
                    }
                    name => format!("Add [{name}]"),
                };
                return Err(Problem::new(
                    format!(
                        "{agent} has its own {key}=, but the fence map section shared with {other} sets a \
                         different value; expected a section for each fence device"
                    ),
                    format!("{remedy} to the end of the map, followed by the lines for this agent"),
                ));
            }
        }
        agent.pairs(params)
    }
}

impl Parties<'_> {
    /// Whether an agent with these parameters for the victim would switch off this host.
    fn would_fence_self(&self, own: Option<HostParams>, victim: &HostParams) -> bool {
        if self.share_host {
            return true;
        }

        let is_here = || is_local_address(self.victim.addr.ip(), self.own.addr.ip());
        // Compare by the most specific evidence: the map's line, the published plug, or else the address.
        if let Some(target) = victim.target() {
            let own = own.and_then(|own| own.target());
            // The same machine keys with different other parameters count only if the address is local too.
            return own.is_some_and(|own| {
                own.overlaps(&target) || (own.has_same_machine_keys(&target) && is_here())
            });
        }

        let claim = PublishedPlug::of(published(&self.victim.fence_param));
        if claim.text.is_empty() {
            return is_here();
        }
        claim == PublishedPlug::of(published(&self.own.fence_param))
    }
}
