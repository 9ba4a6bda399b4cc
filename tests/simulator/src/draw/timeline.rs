//! Converts recorded events to what is drawn: the bands of each host, and the marks on them.

use ostrakon_core::{Ballot, Event};

use crate::clock::Time;
use crate::host::ProcId;
use crate::recording::RecordedEvent;
use crate::world::World;

/// State of a process during a band.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// The process runs without a server.
    Alone,
    /// The process is connected to the server with this ballot.
    Client(Ballot),
    /// The process was elected with this ballot.
    Elected(Ballot),
    /// The process has sealed this ballot.
    Sealed(Ballot),
    /// The process serves with this ballot.
    Serves(Ballot),
}

/// A band on the line of a host.
#[derive(Clone, Debug)]
pub(super) struct Band {
    pub(super) proc: ProcId,
    pub(super) role: Role,
    pub(super) from: Time,
    pub(super) to: Time,
}

/// Meaning of a mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MarkKind {
    Start,
    Crash,
    PowerOff,
    End,
    Vote(ProcId),
    Elected,
    Sealed,
    GaveUp,
    Stopped,
    /// The process that wanted the fence, and when. The mark is at the last place of the victim.
    Fenced {
        by: ProcId,
        acted: Time,
    },
    DiskLost,
    DiskRestored,
    Cut(usize),
    Healed,
}

/// A mark on the line of a host.
#[derive(Clone, Debug)]
pub(super) struct Mark {
    pub(super) host: usize,
    pub(super) at: Time,
    pub(super) sign: MarkKind,
    pub(super) description: String,
}

/// All bands and marks.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline {
    pub(super) bands: Vec<Band>,
    pub(super) marks: Vec<Mark>,
    /// Pauses of processes, with beginning and end.
    pub(super) pauses: Vec<(ProcId, Time, Time)>,
    open: std::collections::BTreeMap<ProcId, (Role, Time)>,
    paused: std::collections::BTreeMap<ProcId, Time>,
    gone: std::collections::BTreeMap<ProcId, Time>,
}

impl Timeline {
    /// Collects the events of this world.
    pub(super) fn of(world: &World) -> Self {
        let mut timeline = Self::default();
        let recorded_events = world
            .recording
            .iter()
            .flat_map(|recording| &recording.recorded_events);
        let mut recorded_events = recorded_events.peekable();
        for (at, proc, event) in &world.history {
            while let Some((time, recorded_event)) = recorded_events.next_if(|(time, _)| time < at) {
                timeline.recorded_event(world, *time, recorded_event);
            }
            timeline.count_events(world, *at, *proc, event);
        }
        for (time, recorded_event) in recorded_events {
            timeline.recorded_event(world, *time, recorded_event);
        }
        for proc in 0..world.procs.len() {
            timeline.set(proc, None, world.now);
            timeline.resumes(proc, world.now);
        }
        timeline
    }

    /// All moments with events.
    pub(super) fn moments(&self) -> Vec<Time> {
        let bands = self.bands.iter().flat_map(|band| [band.from, band.to]);
        let marks = self.marks.iter().map(|mark| mark.at);
        bands.chain(marks).collect()
    }

    fn set(&mut self, proc: ProcId, role: Option<Role>, at: Time) {
        if self.open.get(&proc).map(|&(role, _)| role) == role {
            return;
        }
        if let Some((role, from)) = self.open.remove(&proc) {
            self.bands.push(Band {
                proc,
                role,
                from,
                to: at,
            });
        }
        if let Some(role) = role {
            self.open.insert(proc, (role, at));
        }
    }

    fn resumes(&mut self, proc: ProcId, at: Time) {
        if let Some(from) = self.paused.remove(&proc) {
            self.pauses.push((proc, from, at));
        }
    }

    fn mark(&mut self, world: &World, proc: ProcId, at: Time, sign: MarkKind, description: String) {
        let description = format!(
            "{:.3} s  {} {description}",
            at as f64 / 1e6,
            world.procs[proc].name
        );
        let host = world.procs[proc].host;
        self.marks.push(Mark {
            host,
            at,
            sign,
            description,
        });
    }

    fn on_host(&mut self, host: usize, at: Time, sign: MarkKind, description: String) {
        let description = format!("{:.3} s  {description}", at as f64 / 1e6);
        self.marks.push(Mark {
            host,
            at,
            sign,
            description,
        });
    }

    fn count_events(&mut self, world: &World, at: Time, proc: ProcId, event: &Event) {
        let leads = matches!(
            self.open.get(&proc),
            Some((Role::Elected(_) | Role::Sealed(_) | Role::Serves(_), _))
        );
        match event {
            Event::Connected { server, .. } if !leads => self.set(proc, Some(Role::Client(*server)), at),
            Event::Disconnected { .. } if !leads => self.set(proc, Some(Role::Alone), at),
            Event::Elected(ballot) => {
                self.set(proc, Some(Role::Elected(*ballot)), at);
                self.mark(
                    world,
                    proc,
                    at,
                    MarkKind::Elected,
                    format!("is elected in term {}", ballot.term.0),
                );
            }
            Event::Sealed(ballot) => {
                self.set(proc, Some(Role::Sealed(*ballot)), at);
                self.mark(
                    world,
                    proc,
                    at,
                    MarkKind::Sealed,
                    format!("has sealed term {}", ballot.term.0),
                );
            }
            Event::Serving { ballot, .. } => self.set(proc, Some(Role::Serves(*ballot)), at),
            Event::GaveUp { ballot, why } => {
                self.set(proc, Some(Role::Alone), at);
                self.mark(
                    world,
                    proc,
                    at,
                    MarkKind::GaveUp,
                    format!("gives term {} up: {why:?}", ballot.term.0),
                );
            }
            Event::StoppedServing { ballot, clean } => {
                self.set(proc, Some(Role::Alone), at);
                let how = if *clean { "cleanly" } else { "not cleanly" };
                self.mark(
                    world,
                    proc,
                    at,
                    MarkKind::Stopped,
                    format!("stops term {} {how}", ballot.term.0),
                );
            }
            _ => {}
        }
    }

    fn recorded_event(&mut self, world: &World, at: Time, recorded_event: &RecordedEvent) {
        match recorded_event {
            RecordedEvent::Starts(proc) => {
                self.set(*proc, Some(Role::Alone), at);
                self.mark(world, *proc, at, MarkKind::Start, "starts".to_owned());
            }
            RecordedEvent::Dies(proc, silent) => {
                self.gone(*proc, at);
                let (sign, description) = if *silent {
                    (MarkKind::PowerOff, "loses power")
                } else {
                    (MarkKind::Crash, "crashes")
                };
                self.mark(world, *proc, at, sign, description.to_owned());
            }
            RecordedEvent::Ends(proc) => {
                self.gone(*proc, at);
                let how = world.procs[*proc].ended;
                let description = how.map_or(String::from("ends"), |how| format!("ends: {how:?}"));
                self.mark(world, *proc, at, MarkKind::End, description);
            }
            RecordedEvent::Pauses(proc) => {
                self.paused.entry(*proc).or_insert(at);
            }
            RecordedEvent::Resumes(proc) => self.resumes(*proc, at),
            RecordedEvent::Fenced { by, victim } => {
                let acted = at;
                let last = self.last_seen(world, *victim, at);
                let description = format!(
                    "{:.3} s  {} is fenced by {}",
                    at as f64 / 1e6,
                    world.procs[*victim].name,
                    world.procs[*by].name
                );
                self.marks.push(Mark {
                    host: world.procs[*victim].host,
                    at: last,
                    sign: MarkKind::Fenced { by: *by, acted },
                    description,
                });
            }
            RecordedEvent::Votes {
                voter,
                term,
                candidate,
            } => {
                let description = format!("votes for {} in term {}", world.procs[*candidate].name, term.0);
                self.mark(world, *voter, at, MarkKind::Vote(*candidate), description);
            }
            RecordedEvent::Link(from, to, cut) => {
                let (a, b) = (&world.hosts[*from].name, &world.hosts[*to].name);
                let (sign, description) = if *cut {
                    (MarkKind::Cut(*to), format!("nothing gets from {a} to {b}"))
                } else {
                    (MarkKind::Healed, format!("{a} reaches {b} again"))
                };
                self.on_host(*from, at, sign, description);
            }
            RecordedEvent::Path(host, fine) => {
                let name = &world.hosts[*host].name;
                let (sign, description) = if *fine {
                    (MarkKind::DiskRestored, format!("{name} has its disk again"))
                } else {
                    (MarkKind::DiskLost, format!("{name} loses its way to the disk"))
                };
                self.on_host(*host, at, sign, description);
            }
            RecordedEvent::Super(_) | RecordedEvent::FaultsStop => {}
        }
    }

    /// Position of a process on the line of its host: now, or when it ended if another process has
    /// started there since.
    fn last_seen(&self, world: &World, proc: ProcId, now: Time) -> Time {
        let host = world.procs[proc].host;
        let later = (proc + 1..world.procs.len()).filter(|&other| world.procs[other].host == host);
        let started = |other: ProcId| self.open.contains_key(&other) || self.gone.contains_key(&other);
        match self.gone.get(&proc) {
            Some(&gone) if later.into_iter().any(started) => gone,
            _ => now,
        }
    }

    fn gone(&mut self, proc: ProcId, at: Time) {
        self.gone.insert(proc, at);
        self.resumes(proc, at);
        self.set(proc, None, at);
    }
}
