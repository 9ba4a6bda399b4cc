//! Preflight validation of the fence agents and the fence map, so that mistakes surface before the first
//! failover. It reads agent metadata, but contacts no fence device.

use std::collections::BTreeSet;
use std::time::Duration;

use ostrakon_sys::problem::Problem;

use super::{Chain, TIME_DEFAULT};
use crate::map::{Section, Sections};
use crate::{FenceAgent, FenceEffect, keys};

/// Something that may keep a fence from working.
pub struct FenceWarning {
    pub text: String,
    pub remedy: &'static str,
}

impl Chain<'_> {
    /// Checks that each map section is used by an agent, and that each agent's parameters are unambiguous.
    ///
    /// # Errors
    /// The first mistake, and what to do.
    pub fn check(&self) -> Result<(), Problem> {
        let sections = self.sections()?;
        for agent in self.agents {
            let section = sections.of(agent);
            // `of` falls back to the unnamed section if the map lacks the one that the agent names.
            if agent.names_section() && section.name().is_none() {
                return Err(format!(
                    "{agent} has section={0}; expected [{0}] in the fence map",
                    agent.section()
                )
                .into());
            }
            for (line, params) in section.all_params() {
                self.pairs(&sections, agent, &params)
                    .map_err(|why| self.at_line(line, why))?;
            }
            self.check_targets(section, agent)?;
        }

        // The unnamed section always exists. It has no `first_line` if it is empty, which is no mistake.
        let is_unread = |section: &&Section| self.readers(&sections, section).next().is_none();
        let unread = sections
            .iter()
            .filter(is_unread)
            .find(|section| section.first_line.is_some());
        let unread = match unread {
            Some(unread) if !self.agents.is_empty() => unread,
            _ => return Ok(()),
        };

        let lines = unread
            .name()
            .map_or("the lines that begin here".to_owned(), |name| {
                format!("the lines of the unknown section {name:?}")
            });
        let names: Vec<_> = self
            .agents
            .iter()
            .map(|agent| format!("[{}]", agent.section()))
            .collect();
        let why = Problem::new(
            format!(
                "no agent reads {lines}; expected them after {}",
                names.join(" or ")
            ),
            "Move or remove them",
        );
        Err(self.at_line(unread.first_line, why))
    }

    /// Refuses two hosts that differ only in parameters which this agent ignores.
    pub(super) fn check_targets(&self, section: &Section, agent: &FenceAgent) -> Result<(), Problem> {
        let Some((first, second)) = section.collision(|params| agent.target(&agent.pairs(params).ok()?))
        else {
            return Ok(());
        };
        let why = Problem::new(
            format!(
                "{agent} would power off the same machine as for line {first}, because it ignores the \
                 parameters that differ"
            ),
            "Give each host its own plug, or the ip= of its own BMC",
        );
        Err(self.at_line(Some(second), why))
    }

    /// The time that all agents together may need for the slowest host.
    pub fn time_needed(&self) -> Duration {
        let sections = self.sections().unwrap_or_else(|_| Sections::without_map());
        let sum: Duration = self
            .agents
            .iter()
            .map(|agent| Self::longest_time(&sections, agent))
            .sum();
        TIME_DEFAULT.max(Duration::from_secs(sum.as_secs()))
    }

    /// The time that one agent may need for the slowest host.
    pub(super) fn longest_time(sections: &Sections, agent: &FenceAgent) -> Duration {
        let pairs = sections
            .of(agent)
            .all_params()
            .flat_map(|(_, params)| agent.pairs(&params));
        let longest = pairs.map(|pairs| Self::estimated_time(agent, &pairs)).max();
        longest.unwrap_or_default()
    }

    /// The addresses or names of the fence devices.
    pub fn devices(&self) -> BTreeSet<String> {
        let sections = self.sections().unwrap_or_else(|_| Sections::without_map());
        let all = self.agents.iter().flat_map(|agent| {
            sections
                .of(agent)
                .all_params()
                .flat_map(|(_, params)| agent.pairs(&params))
        });
        all.filter_map(|pairs| keys::value(&pairs, "ip").map(str::to_owned))
            .collect()
    }

    /// What may keep a fence from working within `time_max`.
    pub fn warnings(&self, time_max: Duration) -> Vec<FenceWarning> {
        let mut warnings = Vec::new();
        let needed = self.time_needed();
        if needed > time_max.max(TIME_DEFAULT) {
            warnings.push(FenceWarning {
                text: format!(
                    "the fence agents may need {} s, but are killed after {} ms",
                    needed.as_secs(),
                    time_max.as_millis()
                ),
                remedy: "Omit --fence-timeout-ms, or raise it",
            });
        }

        for agent in self
            .agents
            .iter()
            .filter(|agent| agent.effect() == FenceEffect::Storage)
        {
            warnings.push(FenceWarning {
                text: format!("{agent} only disables a port, so programs on the fenced host keep running"),
                remedy: "Reboot a fenced host before you enable its port",
            });
        }

        if let Ok(sections) = self.sections() {
            warnings.extend(
                sections
                    .iter()
                    .flat_map(|section| self.unknown_keys(&sections, section)),
            );
            warnings.extend(
                sections
                    .iter()
                    .filter_map(|section| self.shared_device(&sections, section)),
            );
        }

        warnings.extend(self.risks(time_max));
        warnings
    }

    /// Those warnings by which a fence would fail.
    pub fn risks(&self, time_max: Duration) -> Vec<FenceWarning> {
        let mut warnings = Vec::new();
        if let [agent] = self.agents
            && agent.effect() == FenceEffect::Crashed
        {
            warnings.push(FenceWarning {
                text: format!("{agent} succeeds only after a kernel crash"),
                remedy: "Add a power fencing agent",
            });
        }

        if let Ok(sections) = self.sections() {
            warnings.extend(
                self.agents
                    .iter()
                    .filter_map(|agent| self.long_delay(&sections, agent, time_max)),
            );
        }
        warnings
    }

    fn long_delay(
        &self,
        sections: &Sections,
        agent: &FenceAgent,
        time_max: Duration,
    ) -> Option<FenceWarning> {
        sections.of(agent).all_params().find_map(|(line, params)| {
            let seconds: u64 = keys::value(&agent.pairs(&params).ok()?, "delay")?.parse().ok()?;
            let why = format!(
                "{agent} cannot fence: it starts after delay={seconds}, but the fence times out after {} ms",
                time_max.as_millis()
            );
            (Duration::from_secs(seconds) >= time_max && agent.reads("delay")).then(|| FenceWarning {
                text: self.at_line(line, why.into()).text,
                remedy: "Shorten the delay, or raise --fence-timeout-ms",
            })
        })
    }

    /// Warns if different agents get the same address or secret, since they rarely share a device.
    fn shared_device(&self, sections: &Sections, section: &Section) -> Option<FenceWarning> {
        section.all_params().find_map(|(line, params)| {
            let mut keys = params.pairs().map(|(key, _)| keys::canonical(key));
            let key = keys.find(|key| key == "ip" || keys::is_secret(key))?;
            let mut readers = self.readers(sections, section).filter(|agent| agent.reads(&key));
            let first = readers.next()?;
            let second = readers.find(|agent| agent.name() != first.name())?;
            let why = format!("{first} and {second} get the same {key}= from the fence map");
            Some(FenceWarning {
                text: self.at_line(line, why.into()).text,
                remedy: "If they use different devices, give each a section: see docs/fences.md#several-agents",
            })
        })
    }

    fn unknown_keys(&self, sections: &Sections, section: &Section) -> Vec<FenceWarning> {
        let readers = || self.readers(sections, section).filter(|agent| !agent.is_kill());
        let mut seen = BTreeSet::new();
        let mut warnings = Vec::new();
        for (line, params) in section.all_params() {
            for (key, _) in params.pairs().filter(|(key, _)| seen.insert(key.clone())) {
                let is_read = keys::names_machine(key) || readers().any(|agent| agent.reads(key));
                if let Some(agent) = readers().next()
                    && !is_read
                {
                    let why = format!("{agent} has no parameter {key}=, and ignores it");
                    warnings.push(FenceWarning {
                        text: self.at_line(line, why.into()).text,
                        remedy: "Correct or remove it",
                    });
                }
            }
        }
        warnings
    }

    /// The agents that take their parameters from this section.
    fn readers(&self, sections: &Sections, section: &Section) -> impl Iterator<Item = &FenceAgent> {
        (self.agents.iter()).filter(move |agent| sections.of(agent).name() == section.name())
    }

    fn at_line(&self, line: Option<usize>, why: Problem) -> Problem {
        match self.map.zip(line) {
            Some((map, line)) => map.named(why.after(format_args!("line {line}: "))),
            None => why,
        }
    }
}
