//! The local replica: all I/O that the leader or follower role does on it, and its health.
//!
//! The replica's *label* holds its replication state, the header (`Head`). A replica starts closed. Once the
//! platform has opened its device, it reads the label, scans the log, and writes the label again. Only then is it
//! *ready* for a role. A failed write closes it, because the disk's content is then unknown. So does a failed read of
//! the label or the log's end, or one for the undo file. A role's failed read affects only its own blocks.
//!
//! - `history`: what the replica contains (C10).
//! - `label`: verifies and updates the label.
//! - `reads`: reads, which isolate unreadable blocks.
//! - `scan`: reads the log's end, and detects lost writes (C10).
//! - `writes`: writes, which wait for `intent` (C11) and `undo` (C12).

mod history;
mod intent;
mod label;
mod reads;
mod scan;
mod undo;
mod writes;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, Duration, Instant, IoId};

pub(crate) use self::reads::ReadPolicy;
pub(crate) use self::undo::UNDO_RETRY_DELAY;

use self::intent::IntentBitmap;
use self::label::{LabelIo, Labels};
use self::reads::Read;
use self::undo::{Undo, UndoStep};
use self::writes::QueuedWrite;
use crate::blocks::CopyLabel;
use crate::history::{BranchId, History, LogEnd, LogTracker};
use crate::io::{Device, Io, Output};
use crate::message::{Blocks, Ticket, UndoPolicy};
use crate::rank;
use crate::report::{Fallback, ReplicaTrouble};
use crate::rules::{Head, Standing};
use crate::version::Version;

/// A transfer is slow if it takes longer. The replica is slow if that happens again a second later.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// The replica is no longer slow after this time without a slow transfer.
const SLOW_COOLDOWN: Duration = Duration::from_secs(10);

/// The limit on corrupt blocks that are kept for the report.
const CORRUPT_MAX: usize = 256;

/// The result of an I/O. Only a read carries blocks or an error.
pub(crate) type Completion = (Ticket, Result<Blocks, DiskError>);

/// What an in-flight I/O is for.
#[derive(Debug)]
enum IoPurpose {
    /// A write of these blocks, or a flush if the range is empty.
    Write(Ticket, Range<u64>),
    Read(Read),
    /// This and `LabelStep` belong to the label update in progress. The number is the block's position among
    /// those that it reads.
    LabelRead(usize),
    LabelStep,
    Bitmap,
    SyncPointFlush(Ticket),
    Undo(UndoStep),
    /// A write-back of election blocks, which nothing waits for.
    Background,
}

/// A replica passes through these in order. A failure closes it again.
#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    /// The device is open. The first reads of its label are due, or in flight.
    Opening(Option<LabelIo>),
    /// The label is known. The replica is ready once this process has written it.
    Open(Box<Labels>),
}

/// Only `kept` outlives a failure. Everything else describes the device that is open now.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub(crate) kept: Kept,
    state: State,
    /// In split brain, the other replica's history, for the next label.
    pub(crate) diverged_peer: Option<History>,
    /// Whether it may lead if it is standalone (C19).
    pub(crate) is_confirmed: bool,
    /// Whether this process has recorded a pairing, and so knows what the replica has acknowledged in it.
    pub(crate) has_paired: bool,
    log: LogState,
    transfers: Transfers,
    pub(crate) intent: IntentBitmap,
    undo: Undo,
    /// The undo policy of the latest session.
    pub(crate) undo_policy: UndoPolicy,
    pub(crate) newest: NewestVersions,
    pub(crate) file: FileState,
    pub(crate) damage: Damage,
}

/// What is still true after the device was closed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kept {
    /// The peer's address, for the next label.
    pub(crate) peer: Option<SocketAddr>,
    /// The times of the first and last slow transfer in the current slow period.
    slow: Option<(Instant, Instant)>,
    /// Why the replica was closed, until it is ready again.
    fault: Option<ReplicaTrouble>,
    /// The branch of a confirmed standalone replica that was closed. Another disk has another one.
    confirmed_tip: Option<BranchId>,
}

/// What is known about the store's log on this replica.
#[derive(Debug, Default)]
struct LogState {
    /// Follows the blocks that were sent to the disk.
    tracker: LogTracker,
    /// How far this process has seen the disk acknowledge the log.
    durable_end: LogEnd,
    /// The log has ended before that, or before a committed record, and no resync has ended since.
    has_lost_writes: bool,
}

#[derive(Debug, Default)]
struct Transfers {
    /// The writes that wait for their bitmap marks, or for the undo file.
    queue: BTreeMap<Ticket, QueuedWrite>,
    /// The I/O in flight, and when each began.
    in_flight: BTreeMap<IoId, (IoPurpose, Instant)>,
    /// The results that the role has yet to take.
    completions: VecDeque<Completion>,
}

/// The highest versions that the current leadership has read or written.
#[derive(Debug, Default)]
pub(crate) struct NewestVersions {
    /// The sequence number of a checkpoint record.
    pub(crate) checkpoint: u64,
    /// The [generation](ostrakon_core::store) in any block.
    generation: Option<u64>,
}

/// What the platform has reported about the open file.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// The size in blocks to which it has extended the file.
    pub(crate) allocated: u64,
    /// The path no longer names the file.
    pub(crate) is_removed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// Blocks whose reads fail slowly, and when that was found.
    slow_bad_blocks: BTreeMap<u64, Instant>,
    /// Blocks that the store of this host has found corrupt, and that nothing has replaced since.
    pub(crate) corrupt: BTreeSet<u64>,
    /// Blocks that differ from the peer's or cannot be compared, where neither is provably newer (C13).
    pub(crate) mismatched: BTreeSet<u64>,
}

/// The highest sequence number of an intact checkpoint record among these blocks.
fn newest_checkpoint_in(io: &Io, first: u64, bytes: &[u8]) -> Option<u64> {
    let seq = |(at, block): (u64, &[u8])| match Version::of(block)? {
        Version::CheckpointRecord { seq, .. } if io.settings.is_intact(at, block) => Some(seq),
        _ => None,
    };
    (first..).zip(bytes.chunks(BLOCK_BYTES)).filter_map(seq).max()
}

impl Transfers {
    fn track(&mut self, now: Instant, id: IoId, purpose: IoPurpose) {
        self.in_flight.insert(id, (purpose, now));
    }

    fn purposes(&self) -> impl Iterator<Item = &IoPurpose> {
        self.in_flight.values().map(|(purpose, _)| purpose)
    }
}

impl Replica {
    pub(crate) fn closed(fault: ReplicaTrouble) -> Self {
        let mut replica = Self::default();
        replica.kept.fault = Some(fault);
        replica
    }

    const fn labels(&self) -> Option<&Labels> {
        match &self.state {
            State::Open(labels) => Some(labels),
            State::Closed | State::Opening(_) => None,
        }
    }

    const fn labels_mut(&mut self) -> Option<&mut Labels> {
        match &mut self.state {
            State::Open(labels) => Some(labels),
            State::Closed | State::Opening(_) => None,
        }
    }

    /// The label on the device.
    fn label(&self) -> Option<CopyLabel> {
        Some(self.labels()?.stored)
    }

    fn note_generations(&mut self, io: &Io, first: u64, bytes: &[u8]) {
        for (at, block) in (first..).zip(bytes.chunks(BLOCK_BYTES)) {
            let generation = Version::of(block).and_then(Version::generation);
            if generation > self.newest.generation && io.settings.is_intact(at, block) {
                self.newest.generation = generation;
            }
        }
    }

    pub(crate) fn note_corrupt(&mut self, block: BlockNo) {
        if self.damage.corrupt.len() < CORRUPT_MAX {
            self.damage.corrupt.insert(block.0);
        }
    }

    /// Resets the highest versions seen: in earlier roles they may have come from an abandoned history.
    pub(crate) fn forget_versions(&mut self) {
        self.newest = NewestVersions::default();
    }

    /// Whether this version is so far ahead that the peer must have been promoted (C16).
    pub(crate) fn is_leap_ahead(&self, theirs: Option<Version>) -> bool {
        (theirs.and_then(Version::generation).zip(self.newest.generation))
            .is_some_and(|(theirs, ours)| rank::is_leap_ahead(theirs, ours))
    }

    /// The last header written. `None` while the replica is unusable.
    pub(crate) fn header(&self) -> Option<Head> {
        self.is_ready().then_some(self.label()?.head)
    }

    fn is_ready(&self) -> bool {
        self.labels().is_some_and(Labels::is_written)
    }

    /// The header, or `None` while an update or a scan is pending. Every state change waits for this, because a crash
    /// during the update may leave either header.
    pub(crate) fn settled_header(&self) -> Option<Head> {
        let labels = self.labels()?;
        if labels.next.is_some() || labels.scan.is_some() {
            return None;
        }
        self.header()
    }

    /// The size in blocks that the label records after online growth, or else 0.
    pub(crate) fn extent(&self) -> u64 {
        self.label().map_or(0, |label| label.extent)
    }

    pub(crate) fn state(&self) -> Option<Standing> {
        self.header().map(|header| header.standing)
    }

    /// False as soon as a pairing starts to be written, because from then on requests need the peer (C3).
    pub(crate) fn is_standalone(&self) -> bool {
        self.state() == Some(Standing::Alone)
            && self
                .labels()
                .is_some_and(|labels| labels.newest().head.standing == Standing::Alone)
    }

    /// Whether the label records split brain, or is about to (C14).
    pub(crate) fn has_diverged(&self) -> bool {
        self.labels().is_some_and(|labels| labels.newest().has_diverged)
    }

    /// Whether the label says that the replica is consistent, perhaps through its undo file.
    pub(crate) fn keeps_consistent_state(&self) -> bool {
        self.label()
            .is_some_and(|label| label.is_consistent || label.undo.is_some())
    }

    /// Whether this replica could be promoted if the peer were lost during a resync.
    pub(crate) fn fallback(&self) -> Fallback {
        let is_unusable = self.undo.is_suspect || self.undo.is_blocking;
        if self.keeps_consistent_state() && !is_unusable {
            Fallback::Promotable
        } else if self.undo.has_failed || is_unusable {
            Fallback::UndoFailed
        } else {
            Fallback::Incomplete
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.kept
            .slow
            .is_some_and(|(first, last)| last.since(first) >= SLOW_AFTER)
    }

    pub(crate) fn fault(&self) -> Option<ReplicaTrouble> {
        if self.kept.fault.is_some() {
            self.kept.fault
        } else if self.file.is_removed {
            Some(ReplicaTrouble::Vanished)
        } else if self.log.has_lost_writes {
            Some(ReplicaTrouble::LostWrites)
        } else {
            self.is_slow().then_some(ReplicaTrouble::Slow)
        }
    }

    pub(crate) fn opened(&mut self) {
        self.restart_in(State::Opening(None));
    }

    fn restart_in(&mut self, state: State) {
        *self = Self {
            kept: self.kept,
            state,
            ..Self::default()
        };
    }

    /// Closes the replica, and forgets all that was known about its content. Open I/O never completes, so a
    /// failed write is never acknowledged. The platform reopens it, and the label is then read again.
    pub(crate) fn fail(&mut self, io: &mut Io, fault: ReplicaTrouble) {
        // If the same disk returns, its tip shows that it needs no new confirmation to lead (C19).
        if let State::Open(labels) = &self.state
            && let Some(own) = &labels.histories.own
            && self.is_confirmed
            && labels.stored.head.standing == Standing::Alone
        {
            self.kept.confirmed_tip = Some(own.tip);
        }

        self.kept.fault = Some(fault);
        self.restart_in(State::Closed);
        io.outputs.push_back(Output::Reopen);
    }

    pub(crate) fn can_write_in_background(&self) -> bool {
        self.is_ready()
            && !self
                .transfers
                .purposes()
                .any(|purpose| matches!(purpose, IoPurpose::Background))
    }

    /// Only for blocks outside the store.
    pub(crate) fn write_in_background(&mut self, now: Instant, io: &mut Io, first: BlockNo, bytes: Vec<u8>) {
        self.transfers.track(
            now,
            io.write(Device::Copy, first, bytes, false),
            IoPurpose::Background,
        );
    }

    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        self.transfers.completions.pop_front()
    }

    /// Handles an I/O completion from the replica or its undo file.
    pub(crate) fn handle(&mut self, now: Instant, io: &mut Io, id: IoId, outcome: DiskOutcome<'_>) {
        let Some((purpose, begun)) = self.transfers.in_flight.remove(&id) else {
            return;
        };
        let bytes: Result<&[u8], DiskError> = match outcome {
            DiskOutcome::Read(bytes) => Ok(bytes),
            DiskOutcome::Done => Ok(&[]),
            DiskOutcome::Failed(error) => Err(error),
        };

        let is_slow = now.since(begun) > SLOW_AFTER;
        // Neither a bad block that a read expects nor the undo file says how fast the replica's disk is.
        let shows_disk_speed = match &purpose {
            IoPurpose::Read(read) => bytes.is_ok() || !read.tolerates_bad_blocks(),
            IoPurpose::Undo(_) => false,
            _ => true,
        };
        if is_slow && shows_disk_speed {
            self.kept.slow = Some((self.kept.slow.map_or(now, |(first, _)| first), now));
        }

        match (purpose, bytes) {
            (IoPurpose::Read(read), _) => self.continue_read(now, io, read, bytes, is_slow),
            (IoPurpose::Undo(step), _) => self.continue_undo(now, io, step, bytes),
            (IoPurpose::LabelRead(index), _) => self.label_read(io, index, bytes),
            (IoPurpose::Write(ticket, blocks), Ok(_)) => {
                self.forget_bad_blocks(&blocks);
                self.transfers
                    .completions
                    .push_back((ticket, Ok(Blocks::default())));
            }
            (IoPurpose::LabelStep, Ok(_)) => self.label_step_done(),
            (IoPurpose::Bitmap, Ok(_)) => {
                let point = self.intent.end_write();
                self.transfers
                    .completions
                    .extend(point.map(|ticket| (ticket, Ok(Blocks::default()))));
            }
            // The flush has completed, so the bitmap may now record the point (C11).
            (IoPurpose::SyncPointFlush(ticket), Ok(_)) => self.intent.commit_point(ticket),
            (IoPurpose::Background, Ok(_)) => {}
            (_, Err(_)) => self.fail(io, ReplicaTrouble::Fails),
        }
    }

    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io) {
        self.kept
            .slow
            .take_if(|(_, last)| now.since(*last) >= SLOW_COOLDOWN);
        self.poll_label(now, io);
        self.poll_scan(now, io);
        self.poll_writes(now, io);
    }
}
