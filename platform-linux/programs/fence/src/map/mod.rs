//! The `--fence-map` file, in which the agent `Chain` finds the parameters for each host to be fenced
//! (the *victim*).
//!
//! Each line is a victim, followed by `key=value` pairs, separated by white space. A value may be in
//! quotes, and a word that begins with `#` starts a comment. The victim is a server address
//! (`10.0.0.7` or `10.0.0.7:7000`), a rid, or `param:` and the text that the victim published with
//! `--fence-param`. The addresses of one host are separated by commas. A rid line takes precedence;
//! otherwise the first match wins. Two hosts cannot have the same plug.
//!
//! The word `client` before a host's addresses lets that host be fenced as an application's client.
//!
//! A line such as `[fence_apc]` begins a *section*. That agent reads only its section. Agents
//! without a section read the lines before the first one.
//!
//! The pairs of `*` apply to every victim, unless its own line has the same key. A victim needs its
//! own line, unless it published its plug or the map has only `*`.
//!
//! The file contains passwords, and decides what runs as root. So it must belong to root or to this
//! user, and nobody else may read or write it.

mod syntax;
#[cfg(test)]
mod tests;

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ostrakon_core::LogEntry;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::text_file;

use super::FenceAgent;
use super::keys::{self, Target};
use super::params::{Pairs, PublishedPlug, published};
use super::secrets::Secrets;
use syntax::{HostKey, Parsed};

pub(super) use syntax::HostSelector;

/// Largest map, in bytes.
const MAP_BYTES_MAX: u64 = 1 << 20;

/// The most named sections in a map.
const SECTIONS_MAX: usize = 100;

/// Permission bits of the file's group and of all other users.
const OTHERS_ANY_ACCESS: u32 = 0o077;
const OTHERS_WRITE: u32 = 0o022;

/// The operator's parameters for a victim.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct HostParams {
    /// Pairs of the victim's own line. Empty if it has none.
    pub(super) line: Pairs,
    /// Pairs for every victim.
    pub(super) common: Pairs,
}

/// A fence map file. It is reread for each fence, so that the operator can correct it between attempts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FenceMap(PathBuf);

/// The content of a map. The first section has no name.
pub(super) struct Sections {
    all: Vec<Section>,
    /// Collected once, because each call of an agent needs those of the whole map.
    secrets: OnceCell<Secrets>,
}

#[derive(Default)]
pub(super) struct Section {
    name: Option<String>,
    /// The number of its first line, if it has one.
    pub(super) first_line: Option<usize>,
    /// The pairs of all `*` lines, if there are any.
    common: Option<Pairs>,
    /// The number of the first `*` line.
    common_line: Option<usize>,
    pub(super) lines: Vec<Line>,
    /// The index of the first line that names each host.
    first_lines: HashMap<HostKey, usize>,
    /// The addresses in its `client` lines.
    clients: Vec<IpAddr>,
}

/// The line of one victim.
pub(super) struct Line {
    number: usize,
    pub(super) selector: HostSelector,
    pairs: Pairs,
}

impl FenceMap {
    /// Opens a map, and checks that it can be read.
    ///
    /// # Errors
    /// The error and its line.
    pub fn open(path: &Path) -> Result<Self, Problem> {
        let map = Self(path.to_owned());
        // The first check is strict. Later a file that others can read does not prevent a fence,
        // but one that others can write does.
        map.parse(OTHERS_ANY_ACCESS).map(|_| map)
    }

    pub(super) fn read(&self) -> Result<Sections, Problem> {
        self.parse(OTHERS_WRITE)
    }

    /// The addresses of the hosts that may be fenced as clients.
    pub(crate) fn clients(&self) -> Result<Vec<IpAddr>, String> {
        Ok(self
            .read()?
            .all
            .into_iter()
            .flat_map(|section| section.clients)
            .collect())
    }

    /// Prefixes a message with the file name.
    pub(super) fn named(&self, what: impl Into<Problem>) -> Problem {
        what.into().after(format_args!("{}: ", self.0.display()))
    }

    /// Parses all lines. Refuses a file that gives others any of the permissions in `mode`.
    fn parse(&self, mode: u32) -> Result<Sections, Problem> {
        let named = |what: &dyn fmt::Display| self.named(what.to_string());
        let mut file = File::open(&self.0).map_err(|error| named(&error))?;
        let meta = file.metadata().map_err(|error| named(&error))?;

        let own = rustix::process::geteuid().as_raw();
        if ![0, own].contains(&meta.uid()) {
            let found = format!("belongs to user {}, expected root or user {own}", meta.uid());
            return Err(named(&format!("{found}: chown it")));
        }
        if meta.mode() & mode != 0 {
            let found = format!("others may read or write it (mode {:04o})", meta.mode() & 0o7777);
            return Err(named(&format!(
                "{found}, but it holds passwords: run chmod 600 on it"
            )));
        }
        let length = meta.len();
        if length > MAP_BYTES_MAX {
            return Err(named(&format_args!(
                "{length} bytes, expected at most {MAP_BYTES_MAX}"
            )));
        }

        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|error| named(&error))?;
        let text = text_file::decode(&bytes).map_err(|error| self.named(error))?;
        Sections::parse(&text).map_err(|(line, why)| self.named(why.after(format_args!("line {line}: "))))
    }
}

/// Describes which line to add to which file, if agents do not find a victim.
pub(super) fn line_to_add(map: Option<&FenceMap>, section: Option<&str>, who: impl fmt::Display) -> String {
    let file = match (map, section) {
        (Some(FenceMap(path)), Some(section)) => format!("[{section}] in {}", path.display()),
        (Some(FenceMap(path)), None) => path.display().to_string(),
        (None, _) => "a file with mode 600, and pass that file with --fence-map".to_owned(),
    };
    format!("add the line \"{who} plug=NAME\", or whatever your agent needs to identify that host, to {file}")
}

impl Sections {
    /// No parameters, for any victim.
    pub(super) fn without_map() -> Self {
        Self::starting_with(Section {
            common: Some(Pairs::new()),
            ..Section::default()
        })
    }

    fn starting_with(first: Section) -> Self {
        Self {
            all: vec![first],
            secrets: OnceCell::new(),
        }
    }

    fn parse(text: &str) -> Result<Self, (usize, Problem)> {
        let mut sections = Self::starting_with(Section::default());
        for (text, number) in text.lines().zip(1..) {
            sections.add(text, number).map_err(|why| (number, why))?;
        }

        let Some((first, second)) = sections
            .iter()
            .find_map(|section| section.collision(HostParams::target))
        else {
            return Ok(sections);
        };
        let why = Problem::new(
            format!(
                "the same ip= and plug as in line {first}, for another host: an agent would power off the \
                 wrong one"
            ),
            "Give each host its own. If both lines are for one host, write its addresses on one line, \
             separated by commas",
        );
        Err((second, why))
    }

    fn add(&mut self, text: &str, number: usize) -> Result<(), Problem> {
        // The unnamed first section does not count towards the limit.
        let is_full = self.all.len() > SECTIONS_MAX;
        let section = self.all.last_mut().expect("the first is always there");
        match syntax::parse(text)? {
            Parsed::Nothing => Ok(()),
            Parsed::AllHosts(pairs) => section.add_common(pairs, number),
            Parsed::Host(selector, pairs) => section.add_line(Line {
                number,
                selector,
                pairs,
            }),
            Parsed::Client(selector, pairs) => {
                if let HostSelector::Addresses(addresses) = &selector {
                    section.clients.extend(addresses.iter().map(|(ip, _)| ip));
                }
                section.add_line(Line {
                    number,
                    selector,
                    pairs,
                })
            }
            Parsed::Section(_) if is_full => Err(Problem::new(
                format!("found more than {SECTIONS_MAX} sections, expected one for each agent"),
                "Remove the unused ones",
            )),
            Parsed::Section(name) if self.named(&name).is_some() => Err(Problem::new(
                format!("duplicate section {name:?}"),
                "For a second device with the same agent, choose another name, and add ,section=NAME to that \
                 agent",
            )),
            Parsed::Section(name) => {
                self.all.push(Section {
                    name: Some(name),
                    first_line: Some(number),
                    ..Section::default()
                });
                Ok(())
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Section> {
        self.all.iter()
    }

    pub(super) fn secrets(&self) -> Secrets {
        let pairs = self.iter().flat_map(|section| {
            let lines = section.lines.iter().map(|line| &line.pairs);
            lines.chain(&section.common).flatten()
        });
        self.secrets.get_or_init(|| Secrets::among(pairs)).clone()
    }

    /// The section that an agent reads.
    pub(super) fn of(&self, agent: &FenceAgent) -> &Section {
        self.named(agent.section()).unwrap_or(&self.all[0])
    }

    fn named(&self, name: &str) -> Option<&Section> {
        self.iter().find(|section| section.name() == Some(name))
    }
}

impl Section {
    fn add_common(&mut self, pairs: Pairs, number: usize) -> Result<(), Problem> {
        self.first_line.get_or_insert(number);
        self.common_line.get_or_insert(number);
        let common = self.common.get_or_insert_default();
        for (key, value) in pairs {
            syntax::add(common, key, value)?;
        }
        Ok(())
    }

    fn add_line(&mut self, line: Line) -> Result<(), Problem> {
        // All lines of one host have the same pairs, so its first line stands for them.
        // The first match wins, so an earlier line for this host, or for its address with any port,
        // hides this one.
        let hiding = (line.selector.keys().into_iter())
            .flat_map(HostKey::with_wider)
            .filter_map(|key| self.first_lines.get(&key))
            .map(|&index| &self.lines[index])
            .filter(|earlier| earlier.pairs != line.pairs);
        if let Some(earlier) = hiding.min_by_key(|earlier| earlier.number) {
            return Err(Problem::new(
                format!(
                    "this line would be ignored, because line {} is for the same host",
                    earlier.number
                ),
                "Merge the two. If this line is for another agent, put an [AGENT] line before it",
            ));
        }

        for key in line.selector.keys() {
            self.first_lines.entry(key).or_insert(self.lines.len());
        }
        self.first_line.get_or_insert(line.number);
        self.lines.push(line);
        Ok(())
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// The parameters for this victim. `None` if it needs a line.
    pub(super) fn find(&self, victim: &LogEntry) -> Option<HostParams> {
        // With only the `*` parameters, an agent could power off another host, and confirm the client's fence.
        if super::clients::is_client(victim) && !self.clients.contains(&victim.addr.ip()) {
            return None;
        }

        let matching = self.lines.iter().filter(|line| line.selector.matches(victim));
        // `false` sorts first, so this picks a rid line if there is one, and otherwise the first match.
        if let Some(own) = matching.min_by_key(|line| !matches!(line.selector, HostSelector::Rid(_))) {
            return Some(self.params(own));
        }

        // If other hosts have lines, this host was probably forgotten. With only the `*` parameters, an
        // agent that needs no plug would power off the wrong host.
        let may_use_common =
            self.lines.is_empty() || !PublishedPlug::of(published(&victim.fence_param)).text.is_empty();
        (may_use_common && self.common.is_some()).then(|| self.common_params())
    }

    /// Whether any node has its own line, which may name something smaller than its host.
    pub(super) fn has_line_for_a_node(&self) -> bool {
        (self.lines.iter()).any(|line| matches!(line.selector, HostSelector::Rid(_)))
    }

    pub(super) fn params(&self, line: &Line) -> HostParams {
        HostParams {
            line: line.pairs.clone(),
            ..self.common_params()
        }
    }

    fn common_params(&self) -> HostParams {
        HostParams {
            line: Pairs::new(),
            common: self.common.clone().unwrap_or_default(),
        }
    }

    /// The `*` parameters, and then those of each host line, each with its line number.
    pub(super) fn all_params(&self) -> impl Iterator<Item = (Option<usize>, HostParams)> {
        let lines = self
            .lines
            .iter()
            .map(|line| (Some(line.number), self.params(line)));
        [(self.common_line, self.common_params())]
            .into_iter()
            .chain(lines)
    }

    /// The numbers of two lines that give different hosts the same target.
    pub(super) fn collision(
        &self,
        target_of: impl Fn(&HostParams) -> Option<Target>,
    ) -> Option<(usize, usize)> {
        // The lines for each outlet, by their IP addresses. Only addresses show that two hosts differ.
        let mut users: HashMap<Target, Vec<(BTreeSet<IpAddr>, usize)>> = HashMap::new();

        for line in &self.lines {
            let Some((ips, target)) = line.selector.ips().zip(target_of(&self.params(line))) else {
                continue;
            };
            for outlet in target.outlets() {
                let earlier = users.entry(outlet).or_default();
                if let Some((_, first)) = earlier.iter().find(|(other, _)| other.is_disjoint(&ips)) {
                    return Some((*first, line.number));
                }
                if earlier.iter().all(|(other, _)| *other != ips) {
                    earlier.push((ips.clone(), line.number));
                }
            }
        }

        None
    }
}

impl HostParams {
    /// The pairs of the victim's line, and then those for every victim.
    pub(super) fn pairs(&self) -> impl Iterator<Item = &(String, String)> {
        self.line.iter().chain(&self.common)
    }

    /// What is switched off, if the victim's line says so.
    pub(super) fn target(&self) -> Option<Target> {
        let names_it = self.line.iter().any(|(key, _)| keys::names_machine(key));
        names_it.then(|| Target::of(self.pairs()))
    }
}
