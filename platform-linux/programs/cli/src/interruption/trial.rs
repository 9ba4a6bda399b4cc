//! Interrupts the command of one row at each chosen step, repeats it, and compares the devices.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use clap::Parser;
use fastrand::Rng;
use ostrakon_harness::fixture::free_addr;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::interruption::{Fault, Interruption, Step, interrupt, record};
use ostrakon_offline::{Volume, writes};
use ostrakon_seeds::{SEED_VARIABLE, Scale, seeds};

use super::facts::{Facts, facts, has_one_open_layout};
use super::setup::{REPLICA, UNDO_FILE, VOLUME};
use super::table::Row;
use crate::{
    Cli, Command, Exit, clear_log, format, grow, kv, mirror, rekey, seat, set_quorum_count, state, upgrade,
};

/// Begins the last line of a row that has passed.
pub(super) const PASSED: &str = "passed";

const FILES: [&str; 3] = [VOLUME, REPLICA, UNDO_FILE];

/// A command of up to this many steps is interrupted at each.
const SHORT_STEPS: usize = 8;

/// A store's labels and checkpoint records are among a command's last steps, which a sample would seldom hit.
const TAIL_STEPS: usize = 12;

/// Runs command lines in this process. It parses each only once, because that takes longer than most commands.
#[derive(Default)]
pub(super) struct Shell {
    parsed: HashMap<String, Cli>,
}

impl Shell {
    pub(super) fn succeeds(&mut self, line: &str) -> bool {
        let cli = self
            .parsed
            .entry(line.to_owned())
            .or_insert_with(|| Cli::try_parse_from(format!("ostrakon {line}").split(' ')).unwrap());
        // Forget the devices that a crashed command has changed.
        writes::take();

        let exit = match &cli.command {
            Command::Format(args) => format::run(args),
            Command::Mirror(command) => mirror::run(command),
            Command::Upgrade(args) => upgrade::run(args),
            Command::Grow(args) => grow::run(args).unwrap_or_else(|exit| exit),
            Command::Rekey(args) => rekey::run(args).unwrap_or_else(|exit| exit),
            Command::Kv(command) => kv::run(command),
            Command::SetQuorumCount(args) => set_quorum_count::run(args),
            Command::ClearLog(args) => clear_log::run(args),
            Command::Seat(args) => seat::run(args).unwrap_or_else(|exit| exit),
            Command::State(command) => state::run(command).unwrap_or_else(|exit| exit),
            other => panic!("add {other:?} here"),
        };
        matches!(exit.with_unfinished_writes(), Exit::Done | Exit::Salvaged)
    }
}

struct Trials<'a> {
    row: &'a Row,
    line: String,
    shell: Shell,
    images: [Option<Vec<u8>>; 3],
    before: [Facts; 3],
    expected: [Facts; 3],
}

pub(super) fn run(row: &Row, samples: u64) {
    let (mut trials, steps) = Trials::prepare(row);
    let mut count = 0;
    for seed in seeds(0..1) {
        let rng = &mut Rng::with_seed(seed);
        for first in interruptions(rng, &steps, samples) {
            // After a power cut, cut the repetition too, within its first steps. Those must not
            // overwrite a block that is the last valid copy.
            let second = Interruption {
                step: rng.usize(..4),
                ..first
            };
            let cuts = [first, second];
            let cuts = &cuts[..if first.fault == Fault::PowerCut { 2 } else { 1 }];
            eprintln!(
                "{SEED_VARIABLE}={seed}, {:?} of {} steps: {cuts:?}",
                steps[first.step],
                steps.len()
            );
            trials.run(cuts);
            count += 1;
        }
    }
    assert!(count > 0, "the command has made no write that the hook has seen");
    eprintln!("{PASSED} {count} interruptions in {} steps", steps.len());
}

/// A crash and an error at each chosen step. At a commit, the crash tears the write, and the error lets it land.
fn interruptions(rng: &mut Rng, steps: &[Step], samples: u64) -> Vec<Interruption> {
    let scale = Scale::from_env();
    let all = 0..steps.len();
    let chosen: BTreeSet<usize> = if scale == Scale::All || steps.len() <= SHORT_STEPS {
        all.collect()
    } else {
        let count = scale.size(samples) as usize;
        let anywhere = rng.choose_multiple(all.clone(), count);
        let in_tail = rng.choose_multiple(all.clone().rev().take(TAIL_STEPS), count / 2);
        let commits = all.filter(|&step| steps[step] == Step::Commit);
        commits.chain(anywhere).chain(in_tail).collect()
    };

    let mut interruptions = Vec::new();
    for step in chosen {
        let faults = if scale == Scale::All {
            [&Fault::CRASHES[..], &Fault::ERRORS].concat()
        } else if steps[step] == Step::Commit {
            vec![Fault::PowerCut, Fault::ErrorAfterWrite]
        } else {
            vec![
                rng.choice(Fault::CRASHES).unwrap(),
                rng.choice(Fault::ERRORS).unwrap(),
            ]
        };
        let seed = rng.u64(..);
        interruptions.extend(faults.into_iter().map(|fault| Interruption { step, fault, seed }));
    }
    interruptions
}

/// Writes only the chunks that differ, which is several times faster than a new file.
fn restore(path: &str, image: &[u8]) {
    const CHUNK_BYTES: usize = 64 << 10;
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .unwrap();
    file.set_len(image.len() as u64).unwrap();

    let mut buffer = vec![0; CHUNK_BYTES];
    for (offset, chunk) in (0..).step_by(CHUNK_BYTES).zip(image.chunks(CHUNK_BYTES)) {
        let found = &mut buffer[..chunk.len()];
        file.read_exact_at(found, offset).unwrap();
        if found != chunk {
            file.write_all_at(chunk, offset).unwrap();
        }
    }
}

/// Whether the next leader would fence the one that the superblock names.
fn needs_fence() -> bool {
    Volume::open(VOLUME.as_ref(), Access::Read)
        .is_ok_and(|volume| !volume.state().geometry.has_seats() && volume.view().live_server().is_some())
}

fn observe() -> [Facts; 3] {
    FILES.map(|path| facts(path.as_ref(), VOLUME.as_ref()))
}

impl<'a> Trials<'a> {
    /// Sets the devices up, and runs the command once without a fault.
    fn prepare(row: &'a Row) -> (Self, Vec<Step>) {
        let mut shell = Shell::default();
        for setup in row.setup.concat() {
            setup.apply(&mut shell);
        }
        let line = row.line.replace("ADDRESS", &free_addr());
        let images = FILES.map(|path| fs::read(path).ok());
        let before = observe();

        let (has_succeeded, steps) = record(|| shell.succeeds(&line));
        assert!(has_succeeded && !steps.is_empty());
        let trials = Self {
            row,
            line,
            shell,
            images,
            before,
            expected: observe(),
        };
        trials.check_single_run();
        (trials, steps)
    }

    fn check_single_run(&self) {
        let keys = |files: &[Facts; 3]| -> BTreeSet<String> {
            files
                .iter()
                .filter_map(|facts| facts.get("keys").cloned())
                .collect()
        };
        if self.row.keeps_keys {
            assert_eq!(keys(&self.expected), keys(&self.before));
        }

        for (path, facts) in FILES.iter().zip(&self.expected) {
            let has = |name: &str, value: &str| facts.get(name).is_some_and(|found| found == value);
            let is_erased = facts.is_empty() || has("blocks that are not zero", "0");
            assert!(is_erased || !self.row.erases.contains(path), "{path}: {facts:?}");
            assert!(
                !facts.contains_key("flaws") || has("flaws", "[]"),
                "{path}: {facts:?}"
            );
        }
    }

    /// The command line that the help advises after an interruption.
    fn repetition(&self) -> String {
        if !self.row.needs_force {
            return self.line.clone();
        }
        let created = if self.line.contains(REPLICA) {
            REPLICA
        } else {
            VOLUME
        };
        let line = match self.line.split_once(" --size") {
            Some((without_size, _)) if Path::new(created).exists() => without_size,
            _ => self.line.trim_end_matches(" --force"),
        };
        format!("{line} --force")
    }

    fn run(&mut self, cuts: &[Interruption]) {
        for (path, image) in FILES.iter().zip(&self.images) {
            match image {
                Some(bytes) => restore(path, bytes),
                None if Path::new(path).exists() => fs::remove_file(path).unwrap(),
                None => {}
            }
        }

        let had_stopped =
            !self.row.needs_force && Volume::open(VOLUME.as_ref(), Access::Read).is_ok() && !needs_fence();
        let mut line = self.line.clone();
        for &cut in cuts {
            // A command that succeeds despite the fault needs no repetition.
            if interrupt(cut, || self.shell.succeeds(&line)) == Some(true) {
                return self.compare();
            }
            assert!(
                self.row.needs_force
                    || [VOLUME, REPLICA]
                        .iter()
                        .all(|path| has_one_open_layout(path.as_ref()))
            );
            // A destroyed copy may have been the one without the stop. `grow --store` has a copy mark its progress.
            if cut.fault != Fault::PowerCut && !self.line.contains("--store") {
                assert!(
                    !had_stopped || !needs_fence(),
                    "the last leader's clean stop is lost"
                );
            }
            line = self.repetition();
        }

        // A command may refuse to redo work that is complete.
        let was_complete = self.row.command() == "mirror witness" && observe() == self.expected;
        assert!(
            self.shell.succeeds(&line) || was_complete,
            "the repetition has failed"
        );
        self.compare();
    }

    fn compare(&self) {
        for (index, mut found) in observe().into_iter().enumerate() {
            let (before, expected) = (&self.before[index], &self.expected[index]);
            // A varying fact, such as a new key, differs in each run. It only has to have changed.
            for &name in self.row.varying {
                if let Some(value) = expected.get(name)
                    && found.get(name) != before.get(name)
                    && Some(value) != before.get(name)
                {
                    found.insert(name, value.clone());
                }
            }

            let names: BTreeSet<_> = found.keys().chain(expected.keys()).collect();
            let differences: Vec<String> = names
                .into_iter()
                .filter(|&name| found.get(name) != expected.get(name))
                .map(|name| format!("{name}: {:?}, expected {:?}", found.get(name), expected.get(name)))
                .collect();
            assert!(
                differences.is_empty(),
                "{}: {}",
                FILES[index],
                differences.join("\n")
            );
        }
    }
}
