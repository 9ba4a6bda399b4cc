//! Queries hosts' power status through the fence agents. Preflight checks and the self-tests use
//! this to verify addresses, passwords, plugs and timeouts without fencing anything.
//!
//! `check` estimates a fence as three status calls, plus `power_wait` and `delay`. If that exceeds the agent's
//! share of `fence-timeout`, it names the value to set. With an agent that does not use `ipmitool`, most of the
//! time may be a single login, so the finding is only a warning unless even one call does not fit.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use ostrakon_core::{Ballot, BootId, FenceParam, HostId, LogEntry, Rid, Term, VolumeId};

use super::Chain;
use crate::agent::AgentCall;
use crate::map::{HostParams, HostSelector, Line, Sections};
use crate::{FenceAgent, Power, fence_param};

/// An agent reads the power status, sends the command, and reads the status again.
const CALLS_PER_FENCE: u32 = 3;

/// After this many timeouts, an agent is skipped for the remaining hosts.
const TIMEOUTS_MAX: usize = 2;

/// What one agent says about one host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostStatus {
    /// The host, as the map names it.
    pub host: String,
    pub agent: String,
    pub power: Power,
    pub slowness: Option<Slowness>,
}

/// What one version of the map, and the agents that it configures, say about one host.
#[derive(Debug)]
pub struct HostCheck {
    /// The line that the map needs so that each agent can fence the host.
    pub missing_line: Option<String>,
    /// One status for each agent that has parameters for the host.
    pub statuses: Vec<HostStatus>,
}

/// An agent responded so slowly that a fence is in danger. The text has the times, and the timeout to set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Slowness {
    /// A fence cannot finish in time.
    Certain(String),
    /// A fence finishes in time only if most of the query was a login that the agent does not repeat.
    Possible(String),
}

/// The host that an agent is asked about.
struct QueriedHost {
    entry: LogEntry,
    /// What messages call the host.
    name: String,
}

/// The agent that is asked.
struct QueriedAgent<'a> {
    agent: &'a FenceAgent,
    /// The time that the other agents may need for a fence.
    others_time: Duration,
}

impl HostStatus {
    fn failed(host: String, agent: &FenceAgent, why: String) -> Self {
        Self {
            host,
            agent: agent.to_string(),
            power: Power::Failed(why),
            slowness: None,
        }
    }
}

/// A placeholder log entry for a host of which only the address and published plug are known.
pub fn host_at(addr: SocketAddr, fence_param: FenceParam) -> LogEntry {
    LogEntry {
        ballot: Ballot {
            term: Term(0),
            rid: Rid::new(u64::MAX).expect("not 0"),
        },
        host: HostId(0),
        boot: BootId([0; 16]),
        addr,
        quiet_ms: 0,
        fence_confirmed: false,
        fence_param,
    }
}

impl Chain<'_> {
    /// Queries each agent that has parameters for `host`. `limit` is the fence timeout, which also limits each call.
    pub fn check_host(&self, volume: VolumeId, host: &LogEntry, limit: Duration) -> HostCheck {
        // Read once: an edit between two reads could hide both a missing line and a failing agent.
        let sections = self.sections().ok();
        let ask = |agent: &FenceAgent| {
            let sections = sections.as_ref()?;
            let params = sections.of(agent).find(host)?;
            let name = host.addr.ip().to_string();
            let others_time = self.time_of_others(sections, agent);
            Some(self.query(
                sections,
                QueriedAgent { agent, others_time },
                &params,
                volume,
                QueriedHost { entry: *host, name },
                limit,
            ))
        };

        HostCheck {
            missing_line: self.line_missing_from(sections.as_ref(), host),
            statuses: self.agents.iter().filter_map(ask).collect(),
        }
    }

    /// Queries each agent about each host in the map, with `limit` per call. The calls are sequential,
    /// because many power switches allow only one login at a time.
    ///
    /// # Errors
    /// If the map cannot be read.
    pub fn status_of_all(&self, volume: VolumeId, limit: Duration) -> Result<Vec<HostStatus>, String> {
        let sections = self.sections()?;
        let used = self.agents.iter().map(|agent| sections.of(agent));
        let everywhere: Vec<_> = used.flat_map(|section| &section.lines).collect();

        let mut all = Vec::new();
        for agent in self.agents {
            let section = sections.of(agent);
            let mut lines: Vec<_> = section
                .lines
                .iter()
                .map(|line| (line, Ok(section.params(line))))
                .collect();
            for line in omitted_hosts(&section.lines, &everywhere) {
                lines.push((line, self.map_params(&sections, agent, &host_of(line))));
            }

            let others_time = self.time_of_others(&sections, agent);
            let mut timeouts = 0;
            for (line, params) in lines {
                let begun = Instant::now();
                let name = line.selector.to_string();
                all.push(match params {
                    Ok(_) if timeouts == TIMEOUTS_MAX => {
                        let why = format!("{agent}: skipped, because it timed out for other hosts");
                        HostStatus::failed(name, agent, why)
                    }
                    Ok(params) => {
                        let entry = host_of(line);
                        self.query(
                            &sections,
                            QueriedAgent { agent, others_time },
                            &params,
                            volume,
                            QueriedHost { entry, name },
                            limit,
                        )
                    }
                    Err(why) => HostStatus::failed(name, agent, why),
                });
                timeouts += usize::from(begun.elapsed() >= limit);
            }
        }
        Ok(all)
    }

    fn query(
        &self,
        sections: &Sections,
        QueriedAgent { agent, others_time }: QueriedAgent<'_>,
        params: &HostParams,
        volume: VolumeId,
        host: QueriedHost,
        limit: Duration,
    ) -> HostStatus {
        let QueriedHost { entry, name } = host;
        let call = match agent
            .check_kind()
            .and_then(|()| self.pairs(sections, agent, params))
        {
            Ok(pairs) => AgentCall::new(agent.clone(), volume, entry, pairs, sections.secrets()),
            Err(why) => return HostStatus::failed(name, agent, why.into()),
        };

        // The agent gets at least this fraction of the fence timeout, even if all others use up theirs.
        let own_time = Self::estimated_time(agent, &call.pairs);
        let share = own_time.div_duration_f64(own_time + others_time);
        // A status query is one call to the device, so its duration predicts that of a fence.
        let time_max = limit.mul_f64(share);
        let is_too_slow = |took| agent.fence_time(&call.pairs, took * CALLS_PER_FENCE) > time_max;
        let (power, took) = call.status(limit, is_too_slow);

        let has_responded = matches!(power, Power::On | Power::Off);
        let slowness = (has_responded && is_too_slow(took)).then(|| {
            // Whole seconds, so that the text rarely changes from one query to the next.
            let rounded = Duration::from_secs(took.as_secs() + 1);
            let needed = agent.fence_time(&call.pairs, rounded * CALLS_PER_FENCE);
            let text = format!(
                "{agent} took up to {} s for one call, so a fence of {name} may need {} s, but is killed after \
                 {} ms: raise fence-timeout to {} s",
                rounded.as_secs(),
                needed.as_secs(),
                time_max.as_millis(),
                // The advised timeout allows one spare call, and this agent gets only its share of it.
                (needed + rounded).div_f64(share).as_secs()
            );
            if agent.logs_in_per_call() || agent.fence_time(&call.pairs, took) > time_max {
                Slowness::Certain(text)
            } else {
                Slowness::Possible(text)
            }
        });

        HostStatus {
            host: name,
            agent: agent.to_string(),
            power,
            slowness,
        }
    }

    fn time_of_others(&self, sections: &Sections, agent: &FenceAgent) -> Duration {
        let others = self.agents.iter().filter(|other| *other != agent);
        others.map(|other| Self::longest_time(sections, other)).sum()
    }
}

/// One line from `everywhere` for each host that certainly has none in `listed`, so that the omission is reported.
/// Only addresses show that two hosts differ.
fn omitted_hosts<'a>(listed: &[Line], everywhere: &[&'a Line]) -> Vec<&'a Line> {
    let listed_ips: Option<Vec<_>> = listed.iter().map(|line| line.selector.ips()).collect();
    let Some(listed_ips) = listed_ips else {
        return Vec::new();
    };

    let mut known: BTreeSet<IpAddr> = listed_ips.into_iter().flatten().collect();
    let mut omitted = Vec::new();
    for &line in everywhere {
        match line.selector.ips() {
            Some(ips) if ips.is_disjoint(&known) => {
                known.extend(ips);
                omitted.push(line);
            }
            None if known.is_empty() => return vec![line],
            _ => {}
        }
    }
    omitted
}

/// A placeholder log entry that this map line matches.
fn host_of(line: &Line) -> LogEntry {
    let mut host = host_at((Ipv4Addr::UNSPECIFIED, 0).into(), FenceParam::default());
    match &line.selector {
        HostSelector::Addresses(addresses) => {
            host.addr = (addresses[0].0, addresses[0].1.unwrap_or(0)).into();
        }
        HostSelector::Param(text) => host.fence_param = fence_param(text).unwrap_or_default(),
        HostSelector::Rid(rid) => host.ballot.rid = *rid,
    }
    host
}
