//! The local replica: all I/O that the leader or follower role does on it, and its health.
//!
//! The replica's *label* holds its replication state, the header (`Head`). A failed write closes the
//! replica, because the disk's content is then unknown. A failed read affects only its own blocks.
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

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, Duration, Instant, IoId};

pub(crate) use self::reads::ReadPolicy;
pub(crate) use self::undo::UNDO_RETRY_DELAY;

use self::intent::IntentBitmap;
use self::label::LabelUpdate;
use self::reads::Read;
use self::scan::Scan;
use self::undo::{Undo, UndoStep};
use self::writes::QueuedWrite;
use crate::blocks::{CopyLabel, ReplicaHistories};
use crate::history::{BranchId, History, LogEnd, LogTracker};
use crate::io::{Device, Io, Output};
use crate::message::{Blocks, Ticket, UndoPolicy};
use crate::rank;
use crate::report::{Fallback, ReplicaTrouble};
use crate::rules::{Head, Occasion, Standing};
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
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum DeviceState {
    #[default]
    Closed,
    Open,
    /// This process has written the label. An earlier one may have updated only one of its two copies.
    Ready,
}

#[derive(Debug, Default)]
pub(crate) struct Replica {
    device: DeviceState,
    /// The label on the device. `None` until it was read.
    label: Option<CopyLabel>,
    /// The label that is being written, or waits to be.
    pending_label: Option<(CopyLabel, Occasion)>,
    /// The histories of those two labels.
    histories: ReplicaHistories,
    pending_histories: ReplicaHistories,
    /// In split brain, the other replica's history, for the next label.
    pub(crate) diverged_peer: Option<History>,
    /// Whether it may lead if it is standalone (C19).
    pub(crate) is_confirmed: bool,
    /// The branch of a confirmed standalone replica that was closed. Another disk has another one.
    confirmed_tip: Option<BranchId>,
    log: LogTracker,
    /// How far this process has seen the disk acknowledge the log.
    durable_end: LogEnd,
    /// The log has ended before that, or before a committed record, and no resync has ended since.
    has_lost_writes: bool,
    /// Whether this process has recorded a pairing, and so knows what the replica has acknowledged in it.
    pub(crate) has_paired: bool,
    scan: Option<Scan>,
    update: Option<LabelUpdate>,
    /// When the label was last probed, and last written.
    probed_at: Option<Instant>,
    written_at: Option<Instant>,
    /// The I/O in flight, and when each began.
    transfers: BTreeMap<IoId, (IoPurpose, Instant)>,
    /// The writes that wait for their bitmap marks, or for the undo file.
    queue: BTreeMap<Ticket, QueuedWrite>,
    completions: VecDeque<Completion>,
    pub(crate) intent: IntentBitmap,
    undo: Undo,
    /// The undo policy of the latest session.
    pub(crate) undo_policy: UndoPolicy,
    /// Blocks whose reads fail slowly, and when that was found.
    slow_bad_blocks: BTreeMap<u64, Instant>,
    /// The highest sequence number of a checkpoint record that the current leadership has read or written.
    pub(crate) newest_checkpoint: u64,
    /// Likewise, the highest [generation](ostrakon_core::store) in any block.
    newest_generation: Option<u64>,
    /// The peer's address, for the next label.
    pub(crate) peer: Option<SocketAddr>,
    /// The times of the first and last slow transfer in the current slow period.
    slow: Option<(Instant, Instant)>,
    fault: Option<ReplicaTrouble>,
    /// The size in blocks to which the platform has extended the replica since opening it.
    pub(crate) allocated: u64,
    /// The path no longer names the open file.
    pub(crate) is_file_removed: bool,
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

impl Replica {
    pub(crate) fn closed(fault: ReplicaTrouble) -> Self {
        Self {
            fault: Some(fault),
            ..Self::default()
        }
    }

    fn note_generations(&mut self, io: &Io, first: u64, bytes: &[u8]) {
        for (at, block) in (first..).zip(bytes.chunks(BLOCK_BYTES)) {
            let generation = Version::of(block).and_then(Version::generation);
            if generation > self.newest_generation && io.settings.is_intact(at, block) {
                self.newest_generation = generation;
            }
        }
    }

    pub(crate) fn note_corrupt(&mut self, block: BlockNo) {
        if self.corrupt.len() < CORRUPT_MAX {
            self.corrupt.insert(block.0);
        }
    }

    /// Resets the highest versions seen: in earlier roles they may have come from an abandoned history.
    pub(crate) const fn forget_versions(&mut self) {
        self.newest_checkpoint = 0;
        self.newest_generation = None;
    }

    /// Whether this version is so far ahead that the peer must have been promoted (C16).
    pub(crate) fn is_leap_ahead(&self, theirs: Option<Version>) -> bool {
        (theirs.and_then(Version::generation).zip(self.newest_generation))
            .is_some_and(|(theirs, ours)| rank::is_leap_ahead(theirs, ours))
    }

    /// The last header written. `None` while the replica is unusable.
    pub(crate) fn header(&self) -> Option<Head> {
        self.is_ready().then_some(self.label?.head)
    }

    fn is_ready(&self) -> bool {
        self.device == DeviceState::Ready
    }

    /// The header, or `None` while an update or a scan is pending. Every state change waits for this, because a crash
    /// during the update may leave either header.
    pub(crate) fn settled_header(&self) -> Option<Head> {
        if self.pending_label.is_some() || self.scan.is_some() {
            return None;
        }
        self.header()
    }

    /// The size in blocks that the label records after online growth, or else 0.
    pub(crate) fn extent(&self) -> u64 {
        self.label.map_or(0, |label| label.extent)
    }

    pub(crate) fn state(&self) -> Option<Standing> {
        self.header().map(|header| header.standing)
    }

    /// False as soon as a pairing starts to be written, because from then on requests need the peer (C3).
    pub(crate) fn is_standalone(&self) -> bool {
        self.state() == Some(Standing::Alone)
            && self
                .pending_label
                .is_none_or(|(next, _)| next.head.standing == Standing::Alone)
    }

    /// Whether the label records split brain, or is about to (C14).
    pub(crate) fn has_diverged(&self) -> bool {
        self.pending_label
            .map(|(next, _)| next)
            .or(self.label)
            .is_some_and(|label| label.has_diverged)
    }

    /// Whether the label says that the replica is consistent, perhaps through its undo file.
    pub(crate) fn keeps_consistent_state(&self) -> bool {
        self.label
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
        self.slow
            .is_some_and(|(first, last)| last.since(first) >= SLOW_AFTER)
    }

    pub(crate) fn fault(&self) -> Option<ReplicaTrouble> {
        let vanished = self.is_file_removed.then_some(ReplicaTrouble::Vanished);
        self.fault
            .or(vanished)
            .or(self.has_lost_writes.then_some(ReplicaTrouble::LostWrites))
            .or(self.is_slow().then_some(ReplicaTrouble::Slow))
    }

    pub(crate) fn opened(&mut self) {
        *self = Self {
            device: DeviceState::Open,
            peer: self.peer,
            slow: self.slow,
            fault: self.fault,
            confirmed_tip: self.confirmed_tip,
            ..Self::default()
        };
    }

    /// Closes the replica, and forgets all that was known about its content. Open I/O never completes, so a
    /// failed write is never acknowledged. The platform reopens it, and the label is then read again.
    pub(crate) fn fail(&mut self, io: &mut Io, fault: ReplicaTrouble) {
        // If the same disk returns, its tip shows that it needs no new confirmation to lead (C19).
        let confirmed_tip = match (self.label, &self.histories.own) {
            (Some(label), Some(own)) if self.is_confirmed && label.head.standing == Standing::Alone => {
                Some(own.tip)
            }
            _ => self.confirmed_tip,
        };
        *self = Self {
            confirmed_tip,
            peer: self.peer,
            slow: self.slow,
            ..Self::closed(fault)
        };
        io.outputs.push_back(Output::Reopen);
    }

    fn track(&mut self, now: Instant, id: IoId, purpose: IoPurpose) {
        self.transfers.insert(id, (purpose, now));
    }

    fn purposes(&self) -> impl Iterator<Item = &IoPurpose> {
        self.transfers.values().map(|(purpose, _)| purpose)
    }

    pub(crate) fn can_write_in_background(&self) -> bool {
        self.is_ready()
            && !self
                .purposes()
                .any(|purpose| matches!(purpose, IoPurpose::Background))
    }

    /// Only for blocks outside the store.
    pub(crate) fn write_in_background(&mut self, now: Instant, io: &mut Io, first: BlockNo, bytes: Vec<u8>) {
        self.track(
            now,
            io.write(Device::Copy, first, bytes, false),
            IoPurpose::Background,
        );
    }

    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// Handles an I/O completion from the replica or its undo file.
    pub(crate) fn handle(&mut self, now: Instant, io: &mut Io, id: IoId, outcome: DiskOutcome<'_>) {
        let Some((purpose, begun)) = self.transfers.remove(&id) else {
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
            self.slow = Some((self.slow.map_or(now, |(first, _)| first), now));
        }

        // The order matters: the arms above `(_, Err(_))` handle their own errors, and those below it
        // see only successes.
        match (purpose, bytes) {
            (IoPurpose::Read(read), _) => self.continue_read(now, io, read, bytes, is_slow),
            // On a timeout, reopen the replica and keep the undo file: it holds the only consistent state.
            (
                IoPurpose::Undo(UndoStep::Create | UndoStep::Lookup(..) | UndoStep::Save(_)),
                Err(DiskError::TimedOut),
            ) => self.fail(io, ReplicaTrouble::Fails),
            (IoPurpose::Undo(step), _) => self.continue_undo(now, io, step, bytes.ok()),
            // A bad label block reads as empty, because the label has a second copy.
            (IoPurpose::LabelRead(index), Ok(_) | Err(DiskError::Medium)) => {
                self.label_read(index, bytes.unwrap_or_default());
            }
            (_, Err(_)) => self.fail(io, ReplicaTrouble::Fails),
            (IoPurpose::Write(ticket, blocks), _) => {
                self.forget_bad_blocks(&blocks);
                self.completions.push_back((ticket, Ok(Blocks::default())));
            }
            (IoPurpose::LabelStep, _) => self.label_step_done(),
            (IoPurpose::Bitmap, _) => {
                let point = self.intent.end_write();
                self.completions
                    .extend(point.map(|ticket| (ticket, Ok(Blocks::default()))));
            }
            // The flush has completed, so the bitmap may now record the point (C11).
            (IoPurpose::SyncPointFlush(ticket), _) => self.intent.commit_point(ticket),
            (IoPurpose::Background, _) => {}
        }
    }

    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io) {
        self.slow.take_if(|(_, last)| now.since(*last) >= SLOW_COOLDOWN);
        self.poll_label(now, io);
        self.poll_scan(now, io);
        self.poll_writes(now, io);
    }
}
