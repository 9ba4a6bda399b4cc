//! One piece of a leader's work on some blocks: a request of the store, or a comparison of the copies.

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Instant, IoId};

use crate::blocks::nth;
use crate::copy::OwnCopy;
use crate::io::Io;
use crate::message::{Blocks, Body, Found, Mask, Order, Ticket, Work};
use crate::rules::{Access, Condition, Confirmation, Mend};

#[derive(Debug)]
pub(super) enum Kind {
    /// The bytes leave when the task begins.
    Write(IoId, Vec<u8>, bool),
    Flush(IoId),
    Read(IoId),
    /// Compares the copies, and mends what differs.
    Compare,
    /// The same for a block that the store has found wrong, although it may be whole.
    Suspect,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Waiting,
    Reading,
    /// The peer's bytes are due, for these blocks.
    Fetching(Mask),
    /// The own bytes are read a second time (C9).
    Rereading(Mask),
    Ending,
}

/// A session that has been accepted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) session: Ticket,
    /// Of the hashes.
    pub(super) seed: u64,
    pub(super) is_swept: bool,
}

/// All that a task acts on.
pub(super) struct Means<'a> {
    pub(super) now: Instant,
    pub(super) io: &'a mut Io,
    pub(super) copy: &'a mut OwnCopy,
    pub(super) peer: Option<Peer>,
    pub(super) healed: &'a mut u64,
}

/// The sweep cannot go on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failed;

#[derive(Debug)]
pub(super) struct Task {
    ticket: Ticket,
    pub(super) blocks: Range<u64>,
    kind: Kind,
    stage: Stage,
    /// When it came, began its stage, or last heard from the own disk.
    pub(super) since: Instant,
    own_open: u32,
    peer_open: u32,
    confirmation: Confirmation,
    ours: Result<Blocks, DiskError>,
    theirs: Found,
}

fn indices(mask: Mask) -> impl Iterator<Item = usize> {
    (0..Mask::BITS as usize).filter(move |index| mask >> index & 1 == 1)
}

fn mask_of(indices: impl Iterator<Item = usize>) -> Mask {
    indices.map(|index| 1 << index).sum()
}

/// The runs of neighbours in a mask.
fn runs(mut mask: Mask) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = (mask != 0).then(|| mask.trailing_zeros())?;
        let end = first + (mask >> first).trailing_ones();
        mask &= Mask::MAX.checked_shl(end).unwrap_or(0);
        Some(first as usize..end as usize)
    })
}

impl Task {
    pub(super) fn new(now: Instant, ticket: Ticket, blocks: Range<u64>, kind: Kind) -> Self {
        Self {
            ticket,
            blocks,
            kind,
            stage: Stage::Waiting,
            since: now,
            own_open: 0,
            peer_open: 0,
            confirmation: Confirmation::Unasked,
            ours: Ok(Blocks::default()),
            theirs: Found::Nothing,
        }
    }

    /// The request of the store, if this is one.
    pub(super) const fn asker(&self) -> Option<IoId> {
        match self.kind {
            Kind::Write(id, ..) | Kind::Flush(id) | Kind::Read(id) => Some(id),
            Kind::Compare | Kind::Suspect => None,
        }
    }

    pub(super) const fn only_reads(&self) -> bool {
        matches!(self.kind, Kind::Read(_))
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.stage == Stage::Waiting
    }

    pub(super) const fn waits_only_for_peer(&self) -> bool {
        self.own_open == 0 && self.peer_open > 0
    }

    /// Whether this is a request that has begun without the peer.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.asker().is_some() && !self.is_waiting() && self.confirmation == Confirmation::Unasked
    }

    const fn count(&self) -> u32 {
        (self.blocks.end - self.blocks.start) as u32
    }

    fn order(&mut self, means: &mut Means<'_>, work: Work) {
        if let Some(peer) = means.peer {
            self.peer_open += 1;
            means
                .io
                .send(Body::Order(peer.session, Order::Work(self.ticket, work)));
        }
    }

    fn read(&mut self, means: &mut Means<'_>) {
        self.own_open += 1;
        means
            .copy
            .read(means.now, means.io, self.ticket, self.blocks.start, self.count());
    }

    fn write(&mut self, means: &mut Means<'_>, first: u64, bytes: Vec<u8>, durable: bool) {
        self.own_open += 1;
        means
            .copy
            .write(means.now, means.io, self.ticket, (first, bytes), durable);
    }

    pub(super) fn begin(&mut self, means: &mut Means<'_>) {
        let (first, count) = (self.blocks.start, self.count());
        let is_forwarded = means
            .peer
            .is_some_and(|peer| means.io.rules().forwards(peer.is_swept));
        (self.stage, self.since) = (Stage::Ending, means.now);
        let work = match &mut self.kind {
            &mut Kind::Write(_, ref mut bytes, durable) => {
                let bytes = std::mem::take(bytes);
                let theirs = if is_forwarded { bytes.clone() } else { Vec::new() };
                self.write(means, first, bytes, durable);
                Work::Write {
                    first,
                    bytes: theirs,
                    durable,
                }
            }
            Kind::Flush(_) => {
                self.own_open += 1;
                means.copy.flush(means.now, means.io, self.ticket);
                Work::Flush
            }
            Kind::Read(_) => {
                self.stage = Stage::Reading;
                self.read(means);
                Work::Confirm
            }
            Kind::Compare | Kind::Suspect => {
                let seed = means.peer.map_or(0, |peer| peer.seed);
                self.stage = Stage::Reading;
                self.read(means);
                return self.order(means, Work::Hash { first, count, seed });
            }
        };
        if is_forwarded {
            self.confirmation = Confirmation::Awaited;
            self.order(means, work);
        }
    }

    pub(super) fn own_finished(&mut self, now: Instant, result: Result<Blocks, DiskError>) {
        (self.own_open, self.since) = (self.own_open - 1, now);
        if !result.as_ref().is_ok_and(|blocks| blocks.bytes.is_empty()) {
            self.ours = result;
        }
    }

    /// `None` if the peer breaks the protocol.
    pub(super) fn peer_finished(&mut self, found: Found) -> Option<()> {
        let count = self.count() as usize;
        let fits = match (&found, self.stage) {
            (Found::Hashes(hashes), Stage::Reading) => self.asker().is_none() && hashes.len() == count,
            (Found::Blocks(blocks), Stage::Fetching(_)) => blocks.bytes.len() == count * BLOCK_BYTES,
            (Found::Nothing, Stage::Reading) => self.asker().is_some(),
            (found, stage) => matches!((found, stage), (Found::Nothing, Stage::Ending)),
        };
        self.peer_open = self.peer_open.checked_sub(1).filter(|_| fits)?;
        if self.confirmation == Confirmation::Awaited {
            self.confirmation = Confirmation::Given;
        }
        self.theirs = found;
        Some(())
    }

    /// Returns whether the task stays. A comparison keeps its blocks only for its own writes.
    pub(super) fn lose_peer(&mut self) -> bool {
        let stays = self.asker().is_some() || self.stage == Stage::Ending && self.own_open > 0;
        self.peer_open = 0;
        if self.confirmation == Confirmation::Awaited {
            self.confirmation = Confirmation::Unasked;
        }
        if matches!(self.stage, Stage::Fetching(_) | Stage::Rereading(_)) {
            self.stage = Stage::Ending;
        }
        stays
    }

    /// Goes on as far as it can. Returns whether the task has ended.
    pub(super) fn advance(&mut self, means: &mut Means<'_>) -> Result<bool, Failed> {
        while self.own_open == 0 && self.peer_open == 0 {
            match (self.stage, means.peer) {
                (Stage::Waiting, _) => break,
                (Stage::Ending, _) => return Ok(self.end(means)),
                (_, None) => self.stage = Stage::Ending,
                // A passing error must not make the blocks of an older copy count.
                (_, Some(peer)) if self.ours.is_err() && !peer.is_swept => {
                    self.asker().ok_or(Failed)?;
                    self.stage = Stage::Ending;
                }
                (Stage::Reading, Some(peer)) => self.compare(means, peer),
                (Stage::Fetching(wanted) | Stage::Rereading(wanted), Some(peer)) => {
                    self.mend(means, peer, wanted)
                }
            }
            self.since = means.now;
        }
        Ok(false)
    }

    fn condition(&self, io: &Io, blocks: Option<&Blocks>, index: usize) -> Condition {
        match blocks.and_then(|blocks| blocks.get(index)) {
            None => Condition::Unreadable,
            Some(block) if io.settings.is_whole(self.blocks.start + index as u64, block) => Condition::Whole,
            Some(_) => Condition::Invalid,
        }
    }

    fn own_condition(&self, io: &Io, index: usize) -> Condition {
        self.condition(io, self.ours.as_ref().ok(), index)
    }

    fn compare(&mut self, means: &mut Means<'_>, peer: Peer) {
        let (all, io) = (0..self.count() as usize, &*means.io);
        let wanted = match &self.theirs {
            Found::Hashes(theirs) => {
                let ours = self
                    .ours
                    .as_ref()
                    .map_or(vec![None; all.end], |ours| ours.hashes(peer.seed));
                mask_of(all.filter(|&index| ours[index] != theirs[index]))
            }
            _ => mask_of(all.filter(|&index| io.rules().heals_read(self.own_condition(io, index)))),
        };
        let is_whole = |index| self.own_condition(io, index) == Condition::Whole;
        // In a sweep, the peer gets a whole block whatever it has.
        if wanted == 0 || !peer.is_swept && indices(wanted).all(is_whole) {
            self.stage = Stage::Ending;
            return self.give(means, wanted, false);
        }
        let (first, count) = (self.blocks.start, self.count());
        self.stage = Stage::Fetching(wanted);
        self.order(means, Work::Fetch { first, count });
    }

    fn mend(&mut self, means: &mut Means<'_>, peer: Peer, wanted: Mask) {
        let Found::Blocks(theirs) = std::mem::replace(&mut self.theirs, Found::Nothing) else {
            return self.stage = Stage::Ending;
        };
        let (io, rules) = (&*means.io, means.io.rules());
        let (mut takes, mut gives, mut heals) = (0, 0, 0);
        for index in indices(wanted) {
            let (ours, other) = (
                self.own_condition(io, index),
                self.condition(io, Some(&theirs), index),
            );
            match rules.mend(ours, other, peer.is_swept) {
                Mend::Leave if matches!(self.kind, Kind::Suspect) && other == Condition::Whole => {
                    (takes, heals) = (takes | 1 << index, heals + 1);
                }
                Mend::Take => {
                    takes |= 1 << index;
                    // An unanswered write of the last leader may stand where this copy has never had any.
                    let own = self.ours.as_ref().ok().and_then(|blocks| blocks.get(index));
                    heals += u64::from(peer.is_swept || own != Some(&[0; BLOCK_BYTES]));
                }
                Mend::Give if self.asker().is_none() => {
                    gives |= 1 << index;
                    heals += u64::from(peer.is_swept && ours == Condition::Whole);
                }
                Mend::Give | Mend::Leave => {}
            }
        }
        if takes != 0 && rules.reads_again(peer.is_swept) && self.stage == Stage::Fetching(wanted) {
            (self.stage, self.theirs) = (Stage::Rereading(wanted), Found::Blocks(theirs));
            return self.read(means);
        }
        *means.healed += heals;
        self.stage = Stage::Ending;
        self.give(means, gives, peer.is_swept);
        self.take(means, takes, &theirs);
    }

    fn give(&mut self, means: &mut Means<'_>, mask: Mask, durable: bool) {
        for run in runs(mask) {
            let Ok(ours) = &self.ours else { return };
            let bytes = ours.bytes[run.start * BLOCK_BYTES..run.end * BLOCK_BYTES].to_vec();
            let first = self.blocks.start + run.start as u64;
            self.order(
                means,
                Work::Write {
                    first,
                    bytes,
                    durable,
                },
            );
        }
    }

    fn take(&mut self, means: &mut Means<'_>, mask: Mask, theirs: &Blocks) {
        if mask != 0 && self.ours.is_err() {
            self.ours = Ok(Blocks::unreadable(self.count()));
        }
        if let Ok(ours) = &mut self.ours {
            for index in indices(mask) {
                ours.bytes[index * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(nth(&theirs.bytes, index));
            }
            ours.unreadable &= !mask;
        }
        for run in runs(mask) {
            let bytes = theirs.bytes[run.start * BLOCK_BYTES..run.end * BLOCK_BYTES].to_vec();
            self.write(means, self.blocks.start + run.start as u64, bytes, true);
        }
    }

    /// Answers the store if C3 allows that. Returns whether the task has ended.
    fn end(&mut self, means: &mut Means<'_>) -> bool {
        let Some(id) = self.asker() else { return true };
        let access = if self.only_reads() {
            Access::Read
        } else {
            Access::Write
        };
        if !means
            .io
            .rules()
            .may_complete(access, self.confirmation, means.copy.is_alone())
        {
            return false;
        }
        let outcome = match &mut self.ours {
            _ if access == Access::Write => Ok(None),
            Ok(blocks) if blocks.unreadable != 0 => Err(DiskError::Medium),
            Ok(blocks) => Ok(Some(std::mem::take(&mut blocks.bytes))),
            Err(error) => Err(*error),
        };
        means.io.answer(id, outcome);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_cover_a_mask_up_to_its_last_bit() {
        assert_eq!(Vec::from_iter(runs(0b1_0110 | 1 << 127)), [1..3, 4..5, 127..128]);
        assert_eq!(Vec::from_iter(runs(Mask::MAX).map(|run| run.len())), [128]);
    }
}
