//! Serves the `Mount`'s I/O to the election blocks, so that elections survive a witness failure.
//!
//! These blocks live on the witness. Each host keeps a *shadow* copy in memory and in its replica, and
//! forwards its writes to the peer. While the witness is slow or failed for either host, both read their
//! shadows. A switch looks like delayed writes, which an election without fencing tolerates. The replicas'
//! content does not depend on this module, but the leader that clients find does: see [`Sharing`].
//!
//! [`WitnessState`] says whether requests use the witness or the shadow. [`Sharing`] says which blocks this
//! host exchanges; `mirror/divergence.rs` derives it from the histories. Beside these, `is_sent_to_peer` is
//! set while this host serves and the peer has its whole shadow.
//!
//! The witness is slow if its latency exceeds 250 ms once, or 20 ms on average. An idle leader connected to
//! its peer reads its shadow. It refreshes single blocks from the witness every 5 s, and the voting area
//! every 2 minutes. A voter exits without waiting for hung witness requests. They may land later, as after
//! a power cut.

mod witness_state;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Range;

use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{
    Ballot, BlockNo, DiskError, DiskOutcome, DiskRequest, Duration, Instant, IoId, NewVolume, SuperBlock,
};

use self::witness_state::WitnessState;
use crate::blocks::{blocks_in, election, nth_block, place};
use crate::io::{Device, Io, Settings};
use crate::link::Link;
use crate::message::{Body, ShadowWrite, Ticket};
use crate::replica::Replica;
use crate::rules::WitnessId;
use crate::witness::{SLOW_AFTER, Witness};

/// A leader with a responsive peer receives all its writes, so it rereads the witness only to find
/// delayed ones. These are the intervals for a single block, such as the superblock, and for the voting
/// area.
const BLOCK_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const AREA_REFRESH_INTERVAL: Duration = Duration::from_secs(120);

/// How far a host's election mixes with the other's. Hosts with diverged histories hold separate ones, so
/// that neither deposes the other, or takes over its clients (C20).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sharing {
    /// It exchanges all blocks, which is the normal state.
    Open,
    /// Its standalone replica has served. It checks the other's history before it believes a successor.
    Guarded,
    /// It leads in split brain. It publishes its own blocks, and ignores all others.
    Outbound,
    /// It exchanges none.
    Closed,
}

/// A `Mount` request that is in flight to the witness.
#[derive(Debug)]
struct WitnessRequest {
    request: DiskRequest,
    since: Instant,
    /// The shadow's write counter when the request was issued.
    write_count: u64,
}

#[derive(Debug)]
pub(crate) struct Shadow {
    bytes: Vec<u8>,
    /// Counts writes. `changed_at` holds its value at each block's last write.
    write_count: u64,
    changed_at: Vec<u64>,
    /// When each read last went to the witness, by its first block. Any write empties this.
    read_at: BTreeMap<u64, Instant>,
    witness_state: WitnessState,
    awaiting_witness: BTreeMap<IoId, WitnessRequest>,
    /// Writes that the peer has yet to acknowledge.
    awaiting_peer: BTreeMap<Ticket, IoId>,
    dirty_for_replica: BTreeSet<u64>,
    /// The backlog: blocks that the witness is known to lack.
    dirty_for_witness: BTreeSet<u64>,
    /// The write of a part of the backlog that is in flight.
    backlog_write: Option<IoId>,
    /// The witness as of the last poll.
    witness: Option<WitnessId>,
    /// This host serves the store, and has sent its entire shadow to the peer.
    pub(crate) is_sent_to_peer: bool,
    pub(crate) sharing: Sharing,
    /// The peer's blocks that `sharing` has kept out so far.
    withheld: BTreeMap<u64, Vec<u8>>,
    /// The last successor on the witness for which a check was started.
    checked_successor: Option<Ballot>,
}

fn blocks_of(request: &DiskRequest) -> Range<u64> {
    match *request {
        DiskRequest::Read { first, count, .. } | DiskRequest::Write { first, count, .. } => {
            first.0..first.0 + u64::from(count)
        }
        DiskRequest::Flush { .. } => 0..0,
    }
}

/// Removes the first run of consecutive blocks that one transfer can write.
fn take_run(set: &mut BTreeSet<u64>) -> Option<Range<u64>> {
    let first = set.pop_first()?;
    let mut end = first + 1;
    while end - first < TRANSFER_BLOCKS_MAX.into()
        && !SUPER_COPIES.contains(&BlockNo(first))
        && set.remove(&end)
    {
        end += 1;
    }
    Some(first..end)
}

impl Shadow {
    /// `first_blocks` is the readable start of the witness or replica. Missing or corrupt blocks get the
    /// content of a new volume.
    pub(crate) fn new(settings: &Settings, first_blocks: &[u8]) -> Self {
        let state = settings.state;
        let blocks = settings.state.geometry.reserved.0 as usize;
        let mut bytes = vec![0; blocks * BLOCK_BYTES];
        let Ok(()) =
            NewVolume { state }.lay_out(settings.codec.checksum, &mut [0; BLOCK_BYTES], |at, new| {
                let found = first_blocks.chunks(BLOCK_BYTES).nth(place(at).0 as usize);
                let block = found
                    .filter(|found| settings.is_intact(at.0, found))
                    .unwrap_or(new);
                bytes[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES].copy_from_slice(block);
                Ok::<(), core::convert::Infallible>(())
            });

        Self {
            bytes,
            write_count: 0,
            changed_at: vec![0; blocks],
            read_at: BTreeMap::new(),
            witness_state: WitnessState::CatchingUp,
            awaiting_witness: BTreeMap::new(),
            awaiting_peer: BTreeMap::new(),
            dirty_for_replica: BTreeSet::new(),
            dirty_for_witness: BTreeSet::new(),
            backlog_write: None,
            witness: None,
            is_sent_to_peer: false,
            sharing: Sharing::Open,
            withheld: BTreeMap::new(),
            checked_successor: None,
        }
    }

    fn all(io: &Io) -> BTreeSet<u64> {
        election(&io.settings.state.geometry)
            .map(|block| block.0)
            .collect()
    }

    /// Whether one transfer may cover these blocks. Superblocks go singly, because a label lies between them.
    fn is_valid_range(io: &Io, blocks: &Range<u64>) -> bool {
        let geometry = &io.settings.state.geometry;
        let is_superblock = SUPER_COPIES.contains(&BlockNo(blocks.start)) && blocks.end == blocks.start + 1;
        is_superblock || (geometry.doorbell.0 <= blocks.start && blocks.end <= geometry.reserved.0)
    }

    fn get(&self, blocks: &Range<u64>) -> Vec<u8> {
        self.bytes[blocks.start as usize * BLOCK_BYTES..blocks.end as usize * BLOCK_BYTES].to_vec()
    }

    fn set(&mut self, first: u64, bytes: &[u8]) {
        self.bytes[first as usize * BLOCK_BYTES..][..bytes.len()].copy_from_slice(bytes);
        self.write_count += 1;
        self.read_at.clear();
        for at in first..first + u64::from(blocks_in(bytes)) {
            self.changed_at[at as usize] = self.write_count;
            self.dirty_for_replica.insert(at);
            self.withheld.remove(&at);
        }
    }

    /// Whether blocks pass freely on the link. The peer's first status shows its release and its history.
    fn trusts_peer(&self, link: &Link) -> bool {
        match self.sharing {
            Sharing::Open | Sharing::Guarded => link.is_up(),
            Sharing::Outbound | Sharing::Closed => false,
        }
    }

    /// The leader that a superblock names, and how its ballot compares with the one in the shadow. `None`
    /// for other blocks, and unless `sharing` is `Guarded`.
    fn compare_leader(&self, io: &Io, at: u64, block: &[u8]) -> Option<(Option<Ballot>, Ordering)> {
        if self.sharing != Sharing::Guarded || !SUPER_COPIES.contains(&BlockNo(at)) {
            return None;
        }

        let leader = |bytes: &[u8]| {
            let state = SuperBlock::decode(bytes, BlockNo(at), None, io.settings.codec.checksum);
            Some(state.ok()?.server)
        };
        let theirs = leader(block)?;
        Some((theirs, theirs.cmp(&leader(nth_block(&self.bytes, at as usize))?)))
    }

    /// Takes a block that differs on the witness, if `sharing` allows that.
    fn adopt_from_witness(&mut self, now: Instant, io: &Io, witness: &mut Witness, at: u64, block: &[u8]) {
        if matches!(self.sharing, Sharing::Outbound | Sharing::Closed) || self.awaits_check(witness) {
            return;
        }
        match self.compare_leader(io, at, block) {
            // The witness names an earlier leader, such as one that a promotion has replaced. Overwrite that,
            // or clients would follow it (C20).
            Some((_, Ordering::Less)) => _ = self.dirty_for_witness.insert(at),
            // A new successor may come from a promotion, so check the witness before accepting it (C20).
            Some((successor, Ordering::Greater)) if successor != self.checked_successor => {
                self.checked_successor = successor;
                self.witness_state.leave();
                witness.suspect_promotion(now);
            }
            _ => self.set(at, block),
        }
    }

    const fn awaits_check(&self, witness: &Witness) -> bool {
        matches!(self.sharing, Sharing::Guarded) && witness.suspects_promotion()
    }

    fn adopt_from_peer(&mut self, io: &Io, at: u64, block: &[u8]) {
        if matches!(self.compare_leader(io, at, block), Some((_, Ordering::Less))) {
            // The peer and the witness get this host's superblock again.
            self.is_sent_to_peer = false;
            self.dirty_for_witness.insert(at);
        } else {
            self.set(at, block);
        }
    }

    /// Executes a request of the election: on the witness while that is in use, and otherwise on the
    /// shadow.
    pub(crate) fn submit(
        &mut self,
        now: Instant,
        io: &mut Io,
        link: &Link,
        request: DiskRequest,
        bytes: &[u8],
    ) {
        let blocks = blocks_of(&request);
        if !matches!(request, DiskRequest::Flush { .. }) && !Self::is_valid_range(io, &blocks) {
            return io.complete(request.id(), Err(DiskError::Failed));
        }

        let is_on_witness = self.witness_state.is_in_use() && self.sharing != Sharing::Closed;
        let transfer = match request {
            DiskRequest::Flush { .. } if is_on_witness => Some(io.flush(Device::Witness)),
            DiskRequest::Flush { .. } => None,
            DiskRequest::Read { first, count, .. } => {
                if is_on_witness && !self.may_skip_witness(now, link, first, count == 1) {
                    self.read_at.insert(first.0, now);
                    Some(io.read(Device::Witness, place(first), count))
                } else {
                    None
                }
            }
            DiskRequest::Write {
                id, first, durable, ..
            } => {
                self.set(first.0, bytes);
                if !is_on_witness {
                    self.dirty_for_witness.extend(blocks);
                }

                if self.trusts_peer(link) || (self.sharing == Sharing::Outbound && self.is_sent_to_peer) {
                    let ticket = if is_on_witness { None } else { Some(io.ticket()) };
                    io.send(Body::ShadowWrite(ShadowWrite {
                        ticket,
                        first: first.0,
                        bytes: bytes.to_vec(),
                        is_on_witness,
                    }));
                    // Wait for the peer, so that if both hosts write and then read, at least one sees the
                    // other's write.
                    if let Some(ticket) = ticket {
                        self.awaiting_peer.insert(ticket, id);
                        return;
                    }
                }

                if is_on_witness {
                    Some(io.write(Device::Witness, place(first), bytes.to_vec(), durable))
                } else {
                    None
                }
            }
        };

        let Some(transfer) = transfer else {
            return self.complete(io, &request);
        };
        let waiting = WitnessRequest {
            request,
            since: now,
            write_count: self.write_count,
        };
        self.awaiting_witness.insert(transfer, waiting);
    }

    /// Whether a leader has read these blocks recently, and has received all its peer's writes since.
    fn may_skip_witness(&self, now: Instant, link: &Link, first: BlockNo, is_single_block: bool) -> bool {
        let interval = if is_single_block {
            BLOCK_REFRESH_INTERVAL
        } else {
            AREA_REFRESH_INTERVAL
        };
        let is_fresh = self
            .read_at
            .get(&first.0)
            .is_some_and(|&at| now.since(at) < interval);
        is_fresh && self.is_sent_to_peer && link.is_responsive(now)
    }

    fn complete(&self, io: &mut Io, request: &DiskRequest) {
        let is_read = matches!(request, DiskRequest::Read { .. });
        io.complete(request.id(), Ok(is_read.then(|| self.get(&blocks_of(request)))));
    }

    /// Completes a request from the shadow, because the witness has failed or is too slow.
    fn fall_back(&mut self, now: Instant, io: &mut Io, witness: &mut Witness, waiting: &WitnessRequest) {
        witness.mark_slow(now);
        if matches!(waiting.request, DiskRequest::Write { .. }) {
            self.dirty_for_witness.extend(blocks_of(&waiting.request));
        }
        self.witness_state.leave();
        self.complete(io, &waiting.request);
    }

    pub(crate) fn handle(
        &mut self,
        now: Instant,
        io: &mut Io,
        witness: &mut Witness,
        id: IoId,
        outcome: DiskOutcome<'_>,
    ) {
        let has_failed = matches!(outcome, DiskOutcome::Failed(_));
        if self.backlog_write == Some(id) {
            self.backlog_write = None;
            if has_failed {
                self.witness_state.lose_track();
                witness.mark_slow(now);
            }
        }

        let Some(waiting) = self.awaiting_witness.remove(&id) else {
            return;
        };
        if has_failed {
            return self.fall_back(now, io, witness, &waiting);
        }

        witness.record_latency(now.since(waiting.since));
        if let DiskOutcome::Read(bytes) = outcome {
            for (at, block) in blocks_of(&waiting.request).zip(bytes.chunks(BLOCK_BYTES)) {
                // Keep the shadow's block if the witness's is corrupt, or predates a write to the shadow.
                let is_new = self.changed_at[at as usize] <= waiting.write_count
                    && nth_block(&self.bytes, at as usize) != block;
                if is_new && !self.dirty_for_witness.contains(&at) && io.settings.is_intact(at, block) {
                    self.adopt_from_witness(now, io, witness, at, block);
                }
            }
        }
        self.complete(io, &waiting.request);
    }

    /// Applies a write that the peer has forwarded. Returns `None` on a protocol violation.
    pub(crate) fn handle_peer_write(&mut self, io: &mut Io, link: &Link, write: &ShadowWrite) -> Option<()> {
        let blocks = write.first..write.first.checked_add(blocks_in(&write.bytes).into())?;
        if !Self::is_valid_range(io, &blocks) || !write.bytes.len().is_multiple_of(BLOCK_BYTES) {
            return None;
        }

        for (at, block) in blocks.zip(write.bytes.chunks(BLOCK_BYTES)) {
            if self.trusts_peer(link) {
                self.adopt_from_peer(io, at, block);
                if !write.is_on_witness {
                    self.dirty_for_witness.insert(at);
                }
            } else {
                self.withheld.insert(at, block.to_vec());
            }
        }

        if let Some(ticket) = write.ticket {
            io.send(Body::ShadowAck(ticket));
        }
        Some(())
    }

    pub(crate) fn handle_peer_ack(&mut self, io: &mut Io, ticket: Ticket) {
        if let Some(id) = self.awaiting_peer.remove(&ticket) {
            io.complete(id, Ok(None));
        }
    }

    pub(crate) fn link_ended(&mut self, io: &mut Io) {
        self.is_sent_to_peer = false;
        self.withheld.clear();
        // Without a link, no acknowledgement will come. The shadow already has these writes.
        for id in core::mem::take(&mut self.awaiting_peer).into_values() {
            io.complete(id, Ok(None));
        }
    }

    pub(crate) fn replica_opened(&mut self, io: &Io) {
        self.dirty_for_replica = Self::all(io);
    }

    /// Completes pending requests from the shadow, because I/O to the old device will never complete.
    pub(crate) fn witness_changed(&mut self, io: &mut Io) {
        for waiting in core::mem::take(&mut self.awaiting_witness).into_values() {
            self.complete(io, &waiting.request);
        }
        self.witness_state.leave();
        self.backlog_write = None;
    }

    /// Chooses between witness and shadow, and writes back dirty blocks. `is_serving` means that this host
    /// executes the store's requests, which makes its shadow authoritative.
    pub(crate) fn poll(
        &mut self,
        now: Instant,
        io: &mut Io,
        replica: &mut Replica,
        witness: &mut Witness,
        link: &Link,
        is_serving: bool,
    ) {
        // The election must not wait for a slow witness, so complete its overdue requests from the shadow.
        let is_overdue = |(_, waiting): &(IoId, WitnessRequest)| now.since(waiting.since) > SLOW_AFTER;
        let overdue: BTreeMap<_, _>;
        (overdue, self.awaiting_witness) = core::mem::take(&mut self.awaiting_witness)
            .into_iter()
            .partition(is_overdue);
        for waiting in overdue.into_values() {
            self.fall_back(now, io, witness, &waiting);
        }

        self.poll_peer(io, link, is_serving);
        if self.witness != witness.id() {
            self.witness_state.leave();
        }
        self.catch_up(io, witness, link, is_serving);

        // Both hosts must be able to use the witness, or they would not see each other's writes there.
        let is_usable = witness.is_usable(now)
            && link.peer().is_none_or(|peer| peer.can_use_witness)
            && self.sharing != Sharing::Closed
            && !self.awaits_check(witness);
        if is_usable {
            let has_backlog = !self.dirty_for_witness.is_empty() || self.backlog_write.is_some();
            self.witness_state.resume(has_backlog, is_serving);
        } else {
            self.witness_state.leave();
        }

        if replica.can_write_in_background()
            && let Some(blocks) = take_run(&mut self.dirty_for_replica)
        {
            replica.write_in_background(now, io, place(BlockNo(blocks.start)), self.get(&blocks));
        }
    }

    fn poll_peer(&mut self, io: &mut Io, link: &Link, is_serving: bool) {
        if self.trusts_peer(link) {
            for (at, block) in core::mem::take(&mut self.withheld) {
                self.adopt_from_peer(io, at, &block);
            }
        }

        let may_send = link.is_up() && self.sharing != Sharing::Closed;
        if is_serving && may_send && !self.is_sent_to_peer {
            self.send_to_peer(io);
        }
        self.is_sent_to_peer = is_serving && may_send;
    }

    /// Sends the entire shadow to the peer.
    fn send_to_peer(&self, io: &mut Io) {
        let mut blocks = Self::all(io);
        while let Some(run) = take_run(&mut blocks) {
            io.send(Body::ShadowWrite(ShadowWrite {
                ticket: None,
                first: run.start,
                bytes: self.get(&run),
                is_on_witness: true,
            }));
        }
    }

    /// Writes what the witness lacks, so that clients on other hosts find the leader there.
    fn catch_up(&mut self, io: &mut Io, witness: &Witness, link: &Link, is_serving: bool) {
        // The peer leads but cannot use the witness, so this host updates it instead.
        let updates_for_peer = link
            .peer()
            .is_some_and(|peer| peer.is_serving && peer.record.is_none());
        // Writes from an isolated host must not reach the witness: they would undo the peer's election.
        let is_isolated = !is_serving && !link.is_up() && !self.dirty_for_witness.is_empty();
        let was_replaced = self.witness.is_some() && self.witness != witness.id();
        self.witness = witness.id();
        if witness.id().is_none() || was_replaced || is_isolated || self.sharing == Sharing::Closed {
            self.dirty_for_witness.clear();
            self.witness_state.lose_track();
            return;
        }

        if self.witness_state.is_stale() && (is_serving || updates_for_peer) {
            self.dirty_for_witness = Self::all(io);
            self.witness_state.rewrite_all();
        }

        if self.backlog_write.is_none()
            && !self.awaits_check(witness)
            && let Some(blocks) = take_run(&mut self.dirty_for_witness)
        {
            let first = place(BlockNo(blocks.start));
            self.backlog_write = Some(io.write(Device::Witness, first, self.get(&blocks), true));
        }
    }
}
