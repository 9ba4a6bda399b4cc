//! The own copy: its transfers, its label, and whether it works.
//!
//! A failed write closes the copy, because nobody knows what it has left. A failed read concerns only
//! its blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{BlockNo, DiskError, DiskOutcome, Duration, Instant, IoId};

use crate::blocks::{self, CopyLabel, LABELS, Label, blocks_in};
use crate::io::{Device, Io, Output, Settings};
use crate::message::{Blocks, Ticket};
use crate::report::CopyTrouble;
use crate::rules::{Head, Occasion, Standing};

/// The labels are read this often, which finds a copy that was wiped. Less often, they are written too.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const REWRITE_INTERVAL: Duration = Duration::from_secs(10);

/// A transfer is slow if it takes longer. The copy is slow if that happens again a second later.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// The copy is no longer slow after this time without a slow transfer.
const CALM_TIME: Duration = Duration::from_secs(10);

/// The result of a transfer. Only a read has blocks, and only a read fails.
pub(crate) type Finished = (Ticket, Result<Blocks, DiskError>);

#[derive(Debug)]
enum Purpose {
    Write(Ticket),
    Read(Ticket, BlockNo, u32),
    /// After a bad block, the blocks of a read are read one by one.
    Single(Ticket, BlockNo, Blocks, usize),
    /// These belong to the check or the change that is under way.
    ReadLabel(usize),
    Step,
    /// Nobody waits for it.
    Background,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Reads the labels, and does no more.
    Probe,
    /// The three steps of a change.
    Flush,
    Check,
    Write,
}

/// A check of the labels, and perhaps a write of new ones.
#[derive(Debug)]
struct Visit {
    step: Step,
    open: usize,
    /// The bytes of both labels. An unreadable one has none.
    found: [Vec<u8>; 2],
}

#[derive(Debug)]
pub(crate) struct OwnCopy {
    is_open: bool,
    /// The label on the device. `None` until it was read.
    label: Option<CopyLabel>,
    /// Whether this process has written the label. An earlier one may have left only one of its blocks.
    is_ready: bool,
    change: Option<(CopyLabel, Occasion)>,
    visit: Option<Visit>,
    transfers: BTreeMap<IoId, (Purpose, Instant)>,
    finished: VecDeque<Finished>,
    /// The peer's address, for the next label.
    pub(crate) peer: Option<SocketAddr>,
    probe_at: Instant,
    rewrite_at: Instant,
    /// The first and the last slow transfer since the copy was calm.
    slow: Option<(Instant, Instant)>,
    trouble: Option<CopyTrouble>,
    /// The path no longer names the open file.
    pub(crate) has_vanished: bool,
    /// Blocks that the store of this host has found damaged, and that nothing has replaced since.
    pub(crate) damaged: BTreeSet<u64>,
}

impl OwnCopy {
    pub(crate) const fn new() -> Self {
        Self {
            is_open: false,
            label: None,
            is_ready: false,
            change: None,
            visit: None,
            transfers: BTreeMap::new(),
            finished: VecDeque::new(),
            peer: None,
            probe_at: Instant(0),
            rewrite_at: Instant(0),
            slow: None,
            trouble: Some(CopyTrouble::Fails),
            has_vanished: false,
            damaged: BTreeSet::new(),
        }
    }

    /// The last head that was written. `None` while the copy cannot be used.
    pub(crate) fn head(&self) -> Option<Head> {
        self.label.filter(|_| self.is_ready).map(|label| label.head)
    }

    /// The head, unless another one is being written. Each decision waits for this.
    pub(crate) fn settled(&self) -> Option<Head> {
        self.head().filter(|_| self.change.is_none())
    }

    /// C3 applies from the beginning of the write that pairs the copy.
    pub(crate) fn is_alone(&self) -> bool {
        let is_alone = |head: Head| head.standing == Standing::Alone;
        self.head().is_some_and(is_alone) && self.change.is_none_or(|(next, _)| is_alone(next.head))
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.slow
            .is_some_and(|(first, last)| last.since(first) >= SLOW_AFTER)
    }

    pub(crate) fn trouble(&self) -> Option<CopyTrouble> {
        let vanished = self.has_vanished.then_some(CopyTrouble::Vanished);
        self.trouble
            .or(vanished)
            .or(self.is_slow().then_some(CopyTrouble::Slow))
    }

    pub(crate) fn opened(&mut self) {
        *self = Self {
            is_open: true,
            peer: self.peer,
            slow: self.slow,
            trouble: self.trouble,
            ..Self::new()
        };
    }

    pub(crate) fn fail(&mut self, io: &mut Io, trouble: CopyTrouble) {
        *self = Self {
            peer: self.peer,
            slow: self.slow,
            trouble: Some(trouble),
            ..Self::new()
        };
        io.outputs.push_back(Output::Reopen);
    }

    /// Begins to write a head. The copy must be [settled](Self::settled).
    pub(crate) fn change(&mut self, io: &Io, head: Head, occasion: Occasion) {
        let Some(label) = self.label else { return };
        let is_invited = head.pair.is_some() && head.pair != label.head.pair;
        let next = CopyLabel {
            seq: label.seq + 1,
            head,
            is_consistent: head.standing != Standing::Behind || label.is_consistent && !is_invited,
            // The next check must find this very label.
            peer: blocks::stored(self.peer),
            seat: Some(io.settings.seat),
        };
        assert!(
            self.change.replace((next, occasion)).is_none(),
            "one head at a time"
        );
    }

    pub(crate) fn read(&mut self, now: Instant, io: &mut Io, ticket: Ticket, first: u64, count: u32) {
        let id = io.read(Device::Copy, BlockNo(first), count);
        self.transfers
            .insert(id, (Purpose::Read(ticket, BlockNo(first), count), now));
    }

    pub(crate) fn write(
        &mut self,
        now: Instant,
        io: &mut Io,
        ticket: Ticket,
        at: (u64, Vec<u8>),
        durable: bool,
    ) {
        let written = at.0..at.0 + u64::from(blocks_in(&at.1));
        self.damaged.retain(|block| !written.contains(block));
        let id = io.write(Device::Copy, BlockNo(at.0), at.1, durable);
        self.transfers.insert(id, (Purpose::Write(ticket), now));
    }

    pub(crate) fn flush(&mut self, now: Instant, io: &mut Io, ticket: Ticket) {
        self.transfers
            .insert(io.flush(Device::Copy), (Purpose::Write(ticket), now));
    }

    /// Whether the copy takes a write [in the background](Self::write_in_background).
    pub(crate) fn has_leisure(&self) -> bool {
        let is_background = |(purpose, _): &(Purpose, _)| matches!(purpose, Purpose::Background);
        self.is_ready && !self.transfers.values().any(is_background)
    }

    pub(crate) fn write_in_background(&mut self, now: Instant, io: &mut Io, first: BlockNo, bytes: Vec<u8>) {
        let id = io.write(Device::Copy, first, bytes, false);
        self.transfers.insert(id, (Purpose::Background, now));
    }

    pub(crate) fn next_finished(&mut self) -> Option<Finished> {
        self.finished.pop_front()
    }

    pub(crate) fn handle(&mut self, now: Instant, io: &mut Io, id: IoId, outcome: DiskOutcome<'_>) {
        let Some((purpose, begun)) = self.transfers.remove(&id) else {
            return;
        };
        if now.since(begun) > SLOW_AFTER {
            self.slow = Some((self.slow.map_or(now, |(first, _)| first), now));
        }
        let read = match outcome {
            DiskOutcome::Read(bytes) => Ok(bytes),
            DiskOutcome::Failed(error) => Err(error),
            DiskOutcome::Done => Err(DiskError::Failed),
        };
        match (purpose, read) {
            (Purpose::Read(ticket, first, count), Err(DiskError::Medium)) => {
                self.read_single(now, io, (ticket, first), Blocks::unreadable(count), 0);
            }
            (Purpose::Read(ticket, ..), _) => {
                let blocks = read.map(|bytes| Blocks {
                    bytes: bytes.to_vec(),
                    unreadable: 0,
                });
                self.finished.push_back((ticket, blocks));
            }
            (Purpose::Single(ticket, first, mut blocks, index), Ok(_) | Err(DiskError::Medium)) => {
                if let Ok(bytes) = read {
                    blocks.bytes[index * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(bytes);
                    blocks.unreadable &= !(1 << index);
                }
                self.read_single(now, io, (ticket, first), blocks, index + 1);
            }
            (Purpose::Single(ticket, ..), Err(error)) => self.finished.push_back((ticket, Err(error))),
            (Purpose::ReadLabel(index), Ok(_) | Err(DiskError::Medium)) => {
                if let Some(visit) = &mut self.visit {
                    (visit.found[index], visit.open) = (read.unwrap_or_default().to_vec(), visit.open - 1);
                }
            }
            _ if outcome != DiskOutcome::Done => self.fail(io, CopyTrouble::Fails),
            (Purpose::Write(ticket), _) => self.finished.push_back((ticket, Ok(Blocks::default()))),
            (Purpose::Step, _) => self.visit.iter_mut().for_each(|visit| visit.open -= 1),
            (Purpose::ReadLabel(_) | Purpose::Background, _) => {}
        }
    }

    fn read_single(
        &mut self,
        now: Instant,
        io: &mut Io,
        of: (Ticket, BlockNo),
        blocks: Blocks,
        index: usize,
    ) {
        let (ticket, first) = of;
        if index == blocks.count() {
            return self.finished.push_back((ticket, Ok(blocks)));
        }
        let id = io.read(Device::Copy, BlockNo(first.0 + index as u64), 1);
        self.transfers
            .insert(id, (Purpose::Single(ticket, first, blocks, index), now));
    }

    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io) {
        self.slow.take_if(|(_, last)| now.since(*last) >= CALM_TIME);
        if let Some(visit) = self.visit.take_if(|visit| visit.open == 0) {
            self.go_on(now, io, &visit);
        }
        if self.visit.is_some() || !self.is_open {
            return;
        }
        let mut purposes = self.transfers.values().map(|(purpose, _)| purpose);
        let has_open_writes = purposes.any(|purpose| matches!(purpose, Purpose::Write(_)));
        let step = match self.change {
            Some((_, Occasion::Role)) if !io.rules().may_take_role(has_open_writes) => return,
            Some((_, occasion)) if io.rules().flushes_for(occasion) => Step::Flush,
            Some(_) => Step::Check,
            None if now >= self.probe_at => Step::Probe,
            None => return,
        };
        self.begin(now, io, step);
    }

    fn begin(&mut self, now: Instant, io: &mut Io, step: Step) {
        let transfers = match (step, self.change) {
            (Step::Flush, _) => vec![(io.flush(Device::Copy), Purpose::Step)],
            (Step::Write, Some((label, _))) => Vec::from(LABELS.map(|at| {
                let block = io.settings.codec.label(at, &Label::Copy(label));
                (io.write(Device::Copy, at, block.to_vec(), true), Purpose::Step)
            })),
            _ => Vec::from(
                [0, 1].map(|index| (io.read(Device::Copy, LABELS[index], 1), Purpose::ReadLabel(index))),
            ),
        };
        self.visit = Some(Visit {
            step,
            open: transfers.len(),
            found: Default::default(),
        });
        self.transfers
            .extend(transfers.into_iter().map(|(id, purpose)| (id, (purpose, now))));
    }

    fn go_on(&mut self, now: Instant, io: &mut Io, visit: &Visit) {
        match (visit.step, self.label, judge(&io.settings, &visit.found)) {
            (Step::Flush, ..) => self.begin(now, io, Step::Check),
            (Step::Write, ..) => {
                self.label = self.change.take().map(|(label, _)| label);
                (self.is_ready, self.trouble) = (true, None);
                (self.probe_at, self.rewrite_at) = (now + PROBE_INTERVAL, now + REWRITE_INTERVAL);
            }
            (_, None, Some(found)) => {
                (self.label, self.peer) = (Some(found), self.peer.or(found.peer));
                self.change(io, found.head, Occasion::Role);
            }
            (_, None, None) => self.fail(io, CopyTrouble::Foreign),
            // A new label would hide that the copy was wiped or replaced.
            (_, known, found) if known != found => self.fail(io, CopyTrouble::Foreign),
            (Step::Check, ..) => self.begin(now, io, Step::Write),
            (Step::Probe, Some(label), _) => {
                self.probe_at = now + PROBE_INTERVAL;
                if now >= self.rewrite_at && self.change.is_none() {
                    self.change(io, label.head, Occasion::Other);
                }
            }
        }
    }
}

/// The label in these bytes, if this host may use it. Two blocks of zeros are a blank copy.
fn judge(settings: &Settings, found: &[Vec<u8>; 2]) -> Option<CopyLabel> {
    match blocks::identify([&found[0], &found[1]], settings.codec.checksum) {
        Some((identity, Label::Copy(label))) => {
            let is_own =
                identity == settings.codec.identity && label.seat.is_none_or(|seat| seat == settings.seat);
            is_own.then_some(label)
        }
        _ => found
            .iter()
            .all(|bytes| *bytes == [0; BLOCK_BYTES])
            .then(CopyLabel::default),
    }
}
