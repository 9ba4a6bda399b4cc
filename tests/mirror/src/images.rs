//! The disks of one host as files, on which the real offline tools run.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Block;
use ostrakon_mirror::Verification;
use ostrakon_mirror::blocks::{UNDO_HEADER, witness_blocks};
use ostrakon_offline::in_process::{self, Failure, WriteLimit};
use tempfile::TempDir;

use crate::disk::Disk;
use crate::faults::Fault;
use crate::run::RECOVERY_TIME;
use crate::volume;
use crate::world::{HOSTS, SimEvent, World};

const BLANK: Block = [0; BLOCK_BYTES];

/// The approximate number of writes that a command makes on the simulated store.
const WRITES_MAX: u64 = 40;

pub(crate) struct Images {
    pub(crate) witness: PathBuf,
    pub(crate) replica: PathBuf,
    pub(crate) undo: PathBuf,
    _directory: TempDir,
}

fn save(disk: &Disk, blocks: u64, path: &Path) {
    let file = File::create(path).expect("the scratch directory is writable");
    let written = (0..blocks)
        .filter(|&at| *disk.block(at) != BLANK)
        .try_for_each(|at| file.write_all_at(disk.block(at), at * BLOCK_BYTES as u64));
    (written.and_then(|()| file.set_len(blocks * BLOCK_BYTES as u64)))
        .expect("the scratch directory has space");
}

/// The tools flush, so all of it is durable.
fn load(path: &Path) -> Disk {
    let mut disk = volume::blank();
    let bytes = fs::read(path).expect("the image exists");
    for (at, block) in (0..)
        .zip(bytes.as_chunks().0)
        .filter(|(_, block)| **block != BLANK)
    {
        disk.write(at, block, true);
    }
    disk
}

impl World {
    /// Crashes all processes, keeps them stopped, and waits for their last transfers.
    pub(crate) fn stop_all(&mut self) {
        for host in 0..HOSTS {
            self.disable(host);
        }
        self.expect("the end of all transfers", RECOVERY_TIME, |world| {
            !world.has_faults() && world.pending_io.is_empty()
        });
        self.note_histories();
    }

    pub(crate) fn disable(&mut self, host: usize) {
        let loses_power = self.dice.one_in(2);
        self.hosts[host].is_disabled = true;
        self.inject(Fault::Crash { host, loses_power });
    }

    /// Starts a voter, and the plain client if the run has one.
    pub(crate) fn enable(&mut self, voter: usize) {
        for host in [voter].into_iter().chain(self.has_client.then_some(HOSTS - 1)) {
            self.hosts[host].is_disabled = false;
            self.schedule(0, SimEvent::Start(host));
        }
    }

    /// Runs `commands` on this host's replica and undo file, and on the witness if the host reaches it.
    pub(crate) fn with_images<T>(
        &mut self,
        host: usize,
        has_witness: bool,
        commands: impl FnOnce(&mut Self, &Images) -> T,
    ) -> T {
        let directory =
            TempDir::new_in(ostrakon_harness::scratch::dir()).expect("the scratch directory is writable");
        let [witness, replica, undo] =
            ["witness", "replica", "replica.undo"].map(|name| directory.path().join(name));
        let images = Images {
            witness,
            replica,
            undo,
            _directory: directory,
        };
        let blocks = self.store_blocks().end;
        save(&self.hosts[host].replica, blocks, &images.replica);
        if *self.hosts[host].undo.block(UNDO_HEADER.0) != BLANK {
            save(&self.hosts[host].undo, blocks, &images.undo);
        }
        if has_witness {
            save(
                &self.witness,
                witness_blocks(&self.state.geometry),
                &images.witness,
            );
        }
        let outcome = commands(self, &images);
        self.note_label(host);
        let before = std::mem::replace(&mut self.hosts[host].replica, load(&images.replica));
        self.hosts[host].replica.contents = before.contents;
        self.note_label(host);
        if !images.undo.exists() {
            self.hosts[host].undo = volume::blank();
        }
        if has_witness {
            self.witness = load(&images.witness);
        }
        outcome
    }

    /// The real scan, on a snapshot of a running host's replica. An unreadable block reads as zeros.
    pub(crate) fn verify_replica(&self, host: usize, first_checkpoint: u64) -> Verification {
        let directory =
            TempDir::new_in(ostrakon_harness::scratch::dir()).expect("the scratch directory is writable");
        let path = directory.path().join("replica");
        let mut replica = self.hosts[host].replica.clone();
        for &at in &self.hosts[host].replica.bad {
            replica.write(at, &BLANK, true);
        }
        save(&replica, self.store_blocks().end, &path);
        in_process::verify_replica(&path, first_checkpoint)
    }

    /// Interrupts one command in three.
    pub(crate) fn draw_write_limit(&mut self) -> WriteLimit {
        self.dice.one_in(3).then(|| self.dice.between(1, WRITES_MAX))
    }

    /// Repeats a command until it is not interrupted.
    pub(crate) fn complete<T>(
        &mut self,
        command: impl Fn(WriteLimit) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        loop {
            match command(self.draw_write_limit()) {
                Err(Failure::Interrupted) => self.stats.interrupted_commands += 1,
                outcome => return outcome,
            }
        }
    }
}
