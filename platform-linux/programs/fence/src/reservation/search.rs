//! Randomized test that a host fenced by reservation stays unable to write. Three hosts with two paths
//! each register, fence and leave. Hosts are paused between commands, paths fail, and commands arrive
//! after their timeout.
//!
//! `OSTRAKON_SEED` and `OSTRAKON_SCALE` choose other seeds. A seed fixes the steps, but not which path
//! answers first. So a seed that has failed may need several tries.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fastrand::Rng;
use ostrakon_sys::runtime::RuntimeDir;
use tempfile::TempDir;

use super::fake::Disk;
use super::{Key, PendingRegistration, Unit, Volatile};

const HOSTS: usize = 3;
const PATHS: [[u8; 2]; HOSTS] = [[10, 11], [20, 21], [30, 31]];
const DEFAULT_RUNS: u64 = 100;
const STEPS_IN_RUN: usize = 30;
const STEPS_IN_PAUSE: usize = 5;
/// About as many commands as a node sends while it registers (`Cluster::mount`).
const COMMANDS_BEFORE_PAUSE_MAX: usize = 24;
/// About as many PERSISTENT RESERVE OUT commands as it sends on one path.
const CHANGES_BEFORE_STALL_MAX: usize = 8;

struct Cluster {
    seed: u64,
    disk: Disk,
    notes: TempDir,
    mounts: Mutex<Mounts>,
}

#[derive(Default)]
struct Mounts {
    /// The key and unit of each host's latest start, once it is registered.
    latest: [Option<(Key, Arc<Unit>)>; HOSTS],
    /// The victims of all confirmed fences.
    barred: BTreeSet<Key>,
}

impl Cluster {
    fn mounts(&self) -> MutexGuard<'_, Mounts> {
        self.mounts.lock().unwrap()
    }

    fn latest(&self, host: usize) -> Option<(Key, Arc<Unit>)> {
        self.mounts().latest[host].clone()
    }

    fn mount(&self, host: usize, rng: &mut Rng) {
        self.mounts().latest[host] = None;
        // Each host has two names, as before and after a new installation.
        let name = PATHS[host][0] + u8::from(rng.u8(..8) == 0);
        let key = Key(u64::from(name) << 32 | u64::from(rng.u32(..)));
        let note = PendingRegistration::of(&RuntimeDir::at(self.notes.path()), &host.to_string()).unwrap();
        let paths = self.disk.paths(&PATHS[host]);
        let limit = Duration::from_secs(60);
        let unit = Unit::take("data".to_owned(), paths, key, note, Volatile::Accepted, limit);
        self.mounts().latest[host] = unit.ok().map(|unit| (key, Arc::new(unit)));
    }

    fn fence(&self, host: usize, victim: usize) {
        if let Some(((_, unit), (key, _))) = self.latest(host).zip(self.latest(victim)) {
            let confirmed = unit.bar(key).and_then(|_| unit.bar_all_others()).map(|_| key);
            self.mounts().barred.extend(confirmed);
        }
    }

    fn act(&self, host: usize, rng: &mut Rng) {
        match rng.u8(..8) {
            _ if self.latest(host).is_none() => self.mount(host, rng),
            0..3 => self.mount(host, rng),
            3..7 => self.fence(host, other_than(host, rng)),
            _ => {
                if let Some((_, unit)) = &self.latest(host) {
                    unit.leave();
                }
            }
        }
    }

    fn change_path(&self, rng: &mut Rng) {
        let path = *rng.choice(PATHS.as_flattened()).unwrap();
        let mut disk = self.disk.state();
        match rng.u8(..12) {
            0 => drop(disk.down.insert(path)),
            1 | 2 => drop(
                disk.stalls_after
                    .insert(path, rng.usize(..CHANGES_BEFORE_STALL_MAX)),
            ),
            3 => disk.deliver_late(path),
            _ => {
                // A path that responds again has no earlier command in flight.
                disk.deliver_late(path);
                disk.down.remove(&path);
            }
        }
    }

    fn step(&self, host: usize, rng: &mut Rng) {
        self.change_path(rng);
        self.check();
        self.act(host, rng);
        self.check();
    }

    /// One step of a host, which may be paused in the middle while the others continue.
    fn step_with_pause(self: &Arc<Self>, rng: &mut Rng) {
        let host = rng.usize(..HOSTS);
        let commands = rng.usize(..COMMANDS_BEFORE_PAUSE_MAX);
        let cluster = Arc::clone(self);
        let mut forked = rng.fork();
        let meanwhile = move || {
            for _ in 0..STEPS_IN_PAUSE {
                cluster.step(other_than(host, &mut forked), &mut forked);
            }
        };
        self.disk.interrupt(commands, || self.step(host, rng), meanwhile);
    }

    /// Asserts that the reservation was never released, and that no fenced node can write.
    fn check(&self) {
        let mounts = self.mounts();
        let seed = self.seed;
        let releases = self.disk.state().releases;
        assert_eq!(releases, 0, "seed {seed}: the reservation has ended");
        for (latest, paths) in mounts.latest.iter().zip(PATHS) {
            if latest
                .as_ref()
                .is_some_and(|(key, _)| mounts.barred.contains(key))
            {
                let writers = self.disk.writers(&paths);
                assert!(
                    writers.is_empty(),
                    "seed {seed}: a barred host can write on {writers:?}"
                );
            }
        }
    }
}

fn other_than(host: usize, rng: &mut Rng) -> usize {
    (host + rng.usize(1..HOSTS)) % HOSTS
}

/// Runs one seed, and returns how many keys were fenced.
fn run(seed: u64) -> usize {
    let mut rng = Rng::with_seed(seed);
    let cluster = Arc::new(Cluster {
        seed,
        disk: Disk::new("data"),
        notes: tempfile::tempdir_in(ostrakon_harness::scratch::dir()).unwrap(),
        mounts: Mutex::default(),
    });
    cluster.disk.state().is_lio = rng.bool();
    for _ in 0..STEPS_IN_RUN {
        cluster.step_with_pause(&mut rng);
    }
    cluster.mounts().barred.len()
}

#[test]
fn fenced_host_cannot_write_until_it_rejoins() {
    let seeds = ostrakon_seeds::seeds(0..DEFAULT_RUNS);
    let runs = seeds.end - seeds.start;
    let barred: usize = seeds.map(run).sum();
    println!("{runs} runs barred {barred} mounts");
    if ostrakon_seeds::covers(0..DEFAULT_RUNS) {
        assert!(barred as u64 > runs, "too few fences to show anything");
    }
}
