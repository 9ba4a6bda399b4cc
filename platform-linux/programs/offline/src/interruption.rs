//! Interrupts an offline command at one of its writes or flushes, for tests. The devices must be image files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};

use fastrand::Rng;
use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::store::Block;
use ostrakon_linux_shim::disk::IoError;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The process dies before the step.
    Kill,
    /// The process dies, a block of the write is destroyed, and unflushed blocks are lost at random.
    PowerCut,
    /// The step fails, and the device works again.
    Error,
    /// Like `Error`, but the write lands.
    ErrorAfterWrite,
    /// The step and all later ones fail.
    LostDevice,
}

impl Fault {
    pub const CRASHES: [Self; 2] = [Self::Kill, Self::PowerCut];
    pub const ERRORS: [Self; 3] = [Self::Error, Self::ErrorAfterWrite, Self::LostDevice];
}

#[derive(Clone, Copy, Debug)]
pub struct Interruption {
    /// The index among the command's writes and flushes.
    pub step: usize,
    pub fault: Fault,
    /// Decides which blocks a power cut loses.
    pub seed: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// A write of a superblock or a mirror's label, which may change what the device is.
    Commit,
    Write,
    Flush,
}

/// A block that a power cut may reset to its old content.
struct Unflushed {
    device: PathBuf,
    at: u64,
    old: Box<Block>,
}

#[derive(Default)]
struct Run {
    interruption: Option<Interruption>,
    steps: Vec<Step>,
    unflushed: Vec<Unflushed>,
}

/// The payload with which a crash unwinds, so that the command's error handling does not run.
struct Crash;

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// Runs a command without a fault, and lists its steps.
///
/// # Panics
/// If the command returns before all its writes are durable.
pub fn record<T>(command: impl FnOnce() -> T) -> (T, Vec<Step>) {
    RUN.set(Some(Run::default()));
    let result = command();
    let run = RUN.take().unwrap();

    let unflushed: BTreeMap<_, _> = run
        .unflushed
        .iter()
        .map(|block| (&block.device, block.at))
        .collect();
    assert!(
        unflushed.is_empty(),
        "these writes are not durable: {unflushed:?}"
    );
    (result, run.steps)
}

/// Runs a command with a fault. Returns `None` if it has crashed.
pub fn interrupt<T>(interruption: Interruption, command: impl FnOnce() -> T) -> Option<T> {
    RUN.set(Some(Run {
        interruption: Some(interruption),
        ..Run::default()
    }));
    let result = catch_unwind(AssertUnwindSafe(command));
    RUN.set(None);

    match result {
        Ok(value) => Some(value),
        Err(payload) if payload.is::<Crash>() => None,
        Err(payload) => resume_unwind(payload),
    }
}

pub(super) fn before_write(
    device: &Path,
    first: BlockNo,
    bytes: &[u8],
    durable: bool,
) -> Result<(), IoError> {
    with_run(|run| {
        let is_commit = SUPER_COPIES.contains(&first) && bytes.len() == BLOCK_BYTES;
        run.step(
            if is_commit { Step::Commit } else { Step::Write },
            device,
            first,
            bytes,
        )?;

        let blocks = first.0..first.0 + (bytes.len() / BLOCK_BYTES) as u64;
        if durable {
            run.unflushed
                .retain(|block| block.device != device || !blocks.contains(&block.at));
            return Ok(());
        }
        // Save what this write replaces, so that a power cut before the next flush can restore it.
        let file = File::open(device).unwrap();
        for at in blocks {
            let mut old = Box::new([0; BLOCK_BYTES]);
            file.read_exact_at(&mut *old, at * BLOCK_BYTES as u64).unwrap();
            let device = device.to_owned();
            run.unflushed.push(Unflushed { device, at, old });
        }
        Ok(())
    })
}

pub(super) fn before_flush(device: &Path) -> Result<(), IoError> {
    with_run(|run| {
        run.step(Step::Flush, device, BlockNo(0), &[])?;
        run.unflushed.retain(|block| block.device != device);
        Ok(())
    })
}

fn with_run(act: impl FnOnce(&mut Run) -> Result<(), IoError>) -> Result<(), IoError> {
    RUN.with_borrow_mut(|run| run.as_mut().map_or(Ok(()), act))
}

impl Run {
    fn step(&mut self, step: Step, device: &Path, first: BlockNo, bytes: &[u8]) -> Result<(), IoError> {
        let index = self.steps.len();
        self.steps.push(step);
        let is_due =
            |due: &Interruption| due.step == index || (due.step < index && due.fault == Fault::LostDevice);
        let Some(Interruption { fault, seed, .. }) = self.interruption.filter(is_due) else {
            return Ok(());
        };

        match fault {
            Fault::Kill => resume_unwind(Box::new(Crash)),
            Fault::PowerCut => {
                self.cut_power(&mut Rng::with_seed(seed), device, first, bytes);
                resume_unwind(Box::new(Crash))
            }
            Fault::ErrorAfterWrite => overwrite(device, first.0, bytes),
            Fault::Error | Fault::LostDevice => {}
        }
        Err(IoError::Medium)
    }

    fn cut_power(&self, rng: &mut Rng, device: &Path, first: BlockNo, bytes: &[u8]) {
        // Newest first, so that a block with several lost writes ends with the oldest of those contents.
        for block in self.unflushed.iter().rev() {
            if rng.bool() {
                overwrite(&block.device, block.at, &*block.old);
            }
        }

        // Tear the interrupted write: its first blocks land, the next one is garbage, and the rest is lost.
        if let Some(torn) = rng.choice(0..bytes.len() / BLOCK_BYTES) {
            overwrite(device, first.0, &bytes[..torn * BLOCK_BYTES]);
            overwrite(device, first.0 + torn as u64, &[0x5a; BLOCK_BYTES]);
        }
    }
}

fn overwrite(device: &Path, first: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(device).unwrap();
    file.write_all_at(bytes, first * BLOCK_BYTES as u64).unwrap();
}
