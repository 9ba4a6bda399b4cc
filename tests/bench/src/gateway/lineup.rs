//! The systems of a comparison, measured in rotating order.
//!
//! A machine's speed drifts by tens of percent within minutes, so a fixed order would favour one system.
//! All systems therefore run at the same time, and take turns under each load.

use std::time::Duration;

use ostrakon_harness::failure::{Failure, Result};

use super::Results;
use super::figure::{Column, Figure};
use super::go::{Client, Load, Times};
use super::loads::READ;
use super::system::{Setup, System};
use crate::report::{number, percentiles};
use crate::rotation::Rotation;

const SYSTEMS: usize = Setup::ALL.len();
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// A started system, and the host that gets the load.
pub(super) struct Running {
    pub(super) setup: Setup,
    pub(super) system: System,
    host: usize,
    peak_mib: f64,
}

impl Running {
    /// Runs a load, and samples the host's memory meanwhile.
    fn run(&mut self, client: &Client, load: Load, time: Duration) -> Result<Times> {
        let addr = self.system.addr(self.host);
        std::thread::scope(|scope| {
            let running = scope.spawn(move || client.run(addr, load, time));
            while !running.is_finished() {
                self.peak_mib = self.peak_mib.max(self.system.memory_mib(self.host));
                std::thread::sleep(MEMORY_INTERVAL);
            }
            running.join().expect("no load panics")
        })
    }
}

struct Entry {
    setup: Setup,
    running: Option<Running>,
    results: Results,
    /// A system that has failed takes no more turns.
    failure: Option<Failure>,
}

pub(super) struct Lineup<'a> {
    client: &'a Client,
    slice: Duration,
    rotation: Rotation,
    entries: [Entry; SYSTEMS],
}

impl<'a> Lineup<'a> {
    pub(super) fn new(client: &'a Client, slice: Duration) -> Self {
        Self {
            client,
            slice,
            rotation: Rotation::default(),
            entries: Setup::ALL.map(|setup| Entry {
                setup,
                running: None,
                results: Results::default(),
                failure: None,
            }),
        }
    }

    /// Replaces the running systems by new ones, whose leaders get the load.
    pub(super) fn start_empty(&mut self, start: impl Fn(Setup) -> Result<System>) {
        for entry in &mut self.entries {
            entry.running = None;
        }
        for entry in self.entries.iter_mut().filter(|entry| entry.failure.is_none()) {
            let started = start(entry.setup).and_then(|system| {
                Ok(Running {
                    setup: entry.setup,
                    host: system.leader()?,
                    system,
                    peak_mib: 0.0,
                })
            });
            match started {
                Ok(running) => entry.running = Some(running),
                Err(failure) => entry.failure = Some(failure),
            }
        }
    }

    /// The same, and puts the keys that the gets read.
    pub(super) fn start(&mut self, start: impl Fn(Setup) -> Result<System>) {
        let client = self.client;
        self.start_empty(start);
        self.in_turn(|running, _| client.fill(running.system.addr(running.host), READ));
    }

    /// Sends the next loads to a follower, and stops the systems that have none.
    pub(super) fn use_followers(&mut self) {
        for entry in &mut self.entries {
            entry.running.take_if(|running| running.system.hosts() == 1);
            if let Some(running) = &mut entry.running {
                running.host = (running.host + 1) % running.system.hosts();
            }
        }
    }

    /// Gives each running system one turn. Each call begins with another system.
    pub(super) fn in_turn(&mut self, mut measure: impl FnMut(&mut Running, &mut Results) -> Result<()>) {
        for index in self.rotation.next_order(SYSTEMS) {
            let entry = &mut self.entries[index];
            if let Some(running) = &mut entry.running
                && let Err(failure) = measure(running, &mut entry.results)
            {
                entry.running = None;
                entry.failure = Some(failure);
            }
        }
    }

    /// Adds a row of requests per second. Each system runs the load once in each position of the order.
    pub(super) fn rate(&mut self, name: &str, load: Load, column: fn(&mut Results) -> &mut Column) {
        eprintln!("{name}");
        let client = self.client;
        let slice = self.slice;
        let mut sums: [Times; SYSTEMS] = Default::default();
        for _ in 0..SYSTEMS {
            self.in_turn(|running, _| {
                let times = running.run(client, load, slice)?;
                let sum = &mut sums[running.setup as usize];
                sum.total += times.total;
                sum.each.extend(times.each);
                Ok(())
            });
        }
        self.in_turn(|running, results| {
            let Times { total, each } = &mut sums[running.setup as usize];
            let rate = each.len() as f64 / total.as_secs_f64();
            let text = format!("{} ({})", number(rate), percentiles(each, &[99]));
            column(results).push(Figure {
                speed: Some(rate),
                ..Figure::plain(name, text)
            });
            Ok(())
        });
    }

    /// Adds a row of large requests. These take long to prepare, so each system has only one turn.
    pub(super) fn latency(&mut self, name: &str, load: Load) {
        eprintln!("{name}");
        let client = self.client;
        let time = self.slice * SYSTEMS as u32;
        self.in_turn(|running, results| {
            client.fill(running.system.addr(running.host), load.keys)?;
            let times = running.run(client, load, time)?;
            results.large.push(Figure::latency(name, &times.each));
            Ok(())
        });
    }

    /// Adds a row with the highest memory use since the systems started.
    pub(super) fn peak_memory(&mut self, name: &str) {
        self.in_turn(|running, results| {
            results.memory.push(Figure::plain(name, number(running.peak_mib)));
            Ok(())
        });
    }

    /// Stops the systems. Returns their results in the order of [`Setup::ALL`], each with what ended it early.
    pub(super) fn finish(self) -> [(Setup, Results, Option<Failure>); SYSTEMS] {
        self.entries
            .map(|entry| (entry.setup, entry.results, entry.failure))
    }
}
