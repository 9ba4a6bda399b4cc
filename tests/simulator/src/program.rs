//! The program that runs while a node leads. It writes to the shared device, takes time to stop, and
//! sometimes leaves something running.
//!
//! The program outlives the node's process. It ends when it is told to, when it is fenced, when
//! its host loses power, or, under a lease, when the lease ends.

use ostrakon_core::{Ballot, Duration, Instant, Leadership, Remains};

use super::clock::Time;
use super::dice::Dice;
use super::host::ProcId;
use super::options::Span;
use super::trace::note;
use super::world::{World, violate};

/// Behaviour of programs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProgramProfile {
    /// Time that a program takes to stop.
    pub stop: Span,
    /// Share of programs that keep running undetected, in parts per million.
    pub silent_ppm: u32,
    /// Share of programs that leave something behind, and their platform reports it.
    pub leftovers_ppm: u32,
}

impl ProgramProfile {
    /// Programs that stop at once.
    pub const PROMPT: Self = Self {
        stop: Span(0, 0),
        silent_ppm: 0,
        leftovers_ppm: 0,
    };

    /// Most programs stop in time, even for a deposed leader. Some are late, and some never stop.
    pub(super) fn draw(dice: &mut Dice) -> Self {
        Self {
            stop: Span(0, dice.scattered(1_000, 4_000_000)),
            silent_ppm: if dice.one_in(4) { 100_000 } else { 0 },
            leftovers_ppm: if dice.one_in(4) { 100_000 } else { 0 },
        }
    }
}

/// A program that runs because a node leads or led.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Process of the node.
    proc: ProcId,
    ballot: Ballot,
    /// When it ends by itself, by the clock of its host.
    until: Instant,
    stopping: Option<Stopping>,
}

/// How a program stops.
#[derive(Clone, Copy, Debug)]
enum Stopping {
    /// The program ends completely at this time.
    Done(Instant),
    /// The program keeps running undetected.
    Never,
    /// The program keeps running, and its platform knows.
    Remains,
}

impl World {
    /// In each turn, a platform starts or stops the program as its node says, and answers.
    pub(crate) fn follow_leadership(
        &mut self,
        host: usize,
        proc: ProcId,
        now: Instant,
        leadership: Leadership,
    ) -> Option<Remains> {
        if let Leadership::Lead { ballot, until } = leadership {
            self.run_program(host, proc, ballot, until);
            return None;
        }
        if let (Leadership::StepDown { until, .. }, Some(program)) =
            (leadership, &mut self.hosts[host].program)
            && program.proc == proc
        {
            program.until = until;
        }
        let own = self.hosts[host].program.filter(|program| program.proc == proc);
        let stopping = own.map(|program| self.stop_program(host, program, now));
        match stopping {
            Some(Stopping::Done(at)) if now < at => None,
            Some(Stopping::Done(_)) => {
                self.hosts[host].program = None;
                Some(Remains::Nothing)
            }
            Some(Stopping::Never) => None,
            Some(Stopping::Remains) => Some(Remains::Something),
            None => Some(Remains::Nothing),
        }
    }

    /// The program runs. No other program may be able to write, and no write of a fenced leader may be left.
    fn run_program(&mut self, host: usize, proc: ProcId, ballot: Ballot, until: Instant) {
        let before = self.hosts[host].program;
        self.hosts[host].program = Some(Program {
            proc,
            ballot,
            until,
            stopping: None,
        });
        if before.is_some_and(|before| before.proc == proc) || self.procs[proc].cut {
            return;
        }
        note!(self, &self.procs[proc].name, "begins to act under {ballot}");
        let late = self.in_flight.iter().find(|pending| {
            let writer = &self.procs[pending.proc];
            pending.may_land() && writer.fenced && pending.proc != proc
        });
        if let Some(late) = late {
            let name = &self.procs[proc].name;
            let theirs = &self.procs[late.proc].name;
            violate!(
                self,
                "{name} acts under {ballot}, and a write of {theirs}, who was fenced, may still land"
            );
            return;
        }
        let elsewhere = (0..self.hosts.len()).filter(|&other| other != host);
        let programs = elsewhere.map(|other| (other, self.hosts[other].program));
        let mut others = programs.chain([(host, before)]);
        let writes = |program: &Program, host: usize| {
            let now = self.hosts[host].clock.local(self.now);
            let ended = matches!(program.stopping, Some(Stopping::Done(at)) if at <= now);
            !ended && now < program.until && !self.procs[program.proc].cut
        };
        let other = others.find_map(|(host, program)| program.filter(|program| writes(program, host)));
        if let Some(other) = other {
            let name = &self.procs[proc].name;
            let theirs = &self.procs[other.proc].name;
            violate!(
                self,
                "{name} acts under {ballot}, and what {theirs} ran under {} still writes: two writers",
                other.ballot
            );
        }
    }

    /// Starts to stop the program, if that was not done yet.
    fn stop_program(&mut self, host: usize, program: Program, now: Instant) -> Stopping {
        let profile = self.options.program;
        let stopping = program.stopping.unwrap_or_else(|| {
            // Programs have their own random numbers, so that they do not change the rest of a run.
            let mut dice = Dice::new(program.ballot.rid.value() ^ program.ballot.term.0);
            if dice.chance(profile.silent_ppm) {
                Stopping::Never
            } else if dice.chance(profile.leftovers_ppm) {
                Stopping::Remains
            } else {
                Stopping::Done(now + Duration(profile.stop.draw(&mut dice)))
            }
        });
        self.hosts[host].program = Some(Program {
            stopping: Some(stopping),
            ..program
        });
        stopping
    }

    /// When the platform must report that the program has stopped.
    pub(crate) fn program_due(&self, host: usize, proc: ProcId) -> Option<Time> {
        let program = self.hosts[host].program.filter(|program| program.proc == proc)?;
        match program.stopping {
            Some(Stopping::Done(at)) => Some(self.hosts[host].clock.when(self.now, at)),
            _ => None,
        }
    }

    /// Whether the program of this process has left something behind, and its platform knows.
    pub(crate) fn has_leftovers(&self, proc: ProcId) -> bool {
        let program = self.hosts[self.procs[proc].host].program;
        program.is_some_and(|program| {
            program.proc == proc && matches!(program.stopping, Some(Stopping::Remains))
        })
    }

    /// Ends the program of this process, because it was fenced.
    pub(crate) fn end_program_of(&mut self, proc: ProcId) {
        let host = self.procs[proc].host;
        self.hosts[host].program.take_if(|program| program.proc == proc);
    }
}
