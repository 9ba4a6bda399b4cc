//! The follower role: the standby's end of a replication session.
//!
//! `Mirror` creates a follower when it accepts a session from the leader. The follower executes the
//! leader's writes, flushes and comparison reads on the local replica. After the resync it records
//! *paired* (in sync as of this epoch) in the replica header, `Head` (C8).

use alloc::collections::BTreeMap;
use alloc::vec;

use ostrakon_core::Instant;
use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};

use crate::blocks::blocks_in;
use crate::history::History;
use crate::io::Io;
use crate::message::{Blocks, Body, Reply, SessionRequest, Ticket, Work, WorkResult};
use crate::regions::Regions;
use crate::replica::{Completion, ReadPolicy, Replica};
use crate::rules::{Head, Invitation, Occasion, Rule, Standing, WitnessId};
use crate::witness::Witness;

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The header that the session request requires is being written.
    Opening,
    /// The replica is durably marked out of date. After an invitation, the resync runs in this stage.
    OutOfDate,
    /// The leader has finished the resync and recorded the pairing, with this witness.
    Paired(Invitation, Option<WitnessId>),
}

/// What to send to the leader when a local I/O completes.
#[derive(Clone, Copy, Debug)]
enum ReplyKind {
    Nothing,
    Hashes { count: u32, seed: u64 },
    Digests { count: u32, seed: u64 },
    Blocks { count: u32 },
}

#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) session: Ticket,
    opening: SessionRequest,
    stage: Stage,
    /// The history to record with the pairing. An older release sends none.
    history: Option<History>,
    /// Maps the ticket of each local I/O to the leader's ticket and the reply that it expects.
    transfers: BTreeMap<Ticket, (Ticket, ReplyKind)>,
}

impl Follower {
    /// The caller must have started to write the replica's new header.
    pub(crate) const fn new(session: Ticket, opening: SessionRequest) -> Self {
        Self {
            session,
            opening,
            stage: Stage::Opening,
            history: None,
            transfers: BTreeMap::new(),
        }
    }

    pub(crate) const fn has_paired(&self) -> bool {
        matches!(self.stage, Stage::Paired(..))
    }

    fn reply(&self, io: &mut Io, reply: Reply) {
        io.send(Body::Reply(self.session, reply));
    }

    /// Handles the end of the resync. Returns `None` on a protocol violation.
    pub(crate) fn pair(&mut self, witness: Option<WitnessId>, history: Option<History>) -> Option<()> {
        let (
            SessionRequest::Invite(invitation) | SessionRequest::InviteIncremental(invitation),
            Stage::OutOfDate,
        ) = (self.opening, self.stage)
        else {
            return None;
        };
        (self.stage, self.history) = (Stage::Paired(invitation, witness), history);
        Some(())
    }

    /// Starts one operation for the leader. Returns `None` on a protocol violation.
    pub(crate) fn execute(
        &mut self,
        now: Instant,
        io: &mut Io,
        replica: &mut Replica,
        leader: Option<Head>,
        (theirs, work): (Ticket, Work),
    ) -> Option<()> {
        let (own, blocks) = (io.ticket(), io.regions.store());
        let fits = |first: u64, count: u32| {
            (1..=TRANSFER_BLOCKS_MAX).contains(&count)
                && blocks.contains(&first)
                && first + u64::from(count) <= blocks.end
        };
        let withholds: bool = leader.is_some_and(|head| io.rules().withholds_from(&head));
        let mut read = |first: u64, count: u32| {
            let end: u64 = first + u64::from(count);
            replica.read(now, io, own, first..end, ReadPolicy::SkipKnownBad);
        };
        let wanted = match (self.opening, self.stage, work) {
            (SessionRequest::AskConsent { .. }, ..) | (_, Stage::Opening, _) => return None,
            (.., Work::Confirm) => {
                self.reply(io, Reply::Done(theirs, WorkResult::Nothing));
                return Some(());
            }
            (.., Work::Flush) => {
                replica.flush(now, io, own);
                ReplyKind::Nothing
            }
            (
                ..,
                Work::Write {
                    first,
                    bytes,
                    durable,
                },
            ) if fits(first, blocks_in(&bytes)) && bytes.len().is_multiple_of(BLOCK_BYTES) => {
                replica.write(
                    now,
                    io,
                    own,
                    (first, bytes),
                    io.rules().is_durable_at_peer(durable),
                );
                ReplyKind::Nothing
            }
            (.., Work::Hash { first, count, seed }) if fits(first, count) => {
                read(first, count);
                ReplyKind::Hashes { count, seed }
            }
            (.., Work::Digest { first, count, seed }) if fits(first, count) => {
                read(first, count);
                ReplyKind::Digests { count, seed }
            }
            (.., Work::SyncPoint(point)) => {
                replica.set_sync_point(now, io, own, point, Regions::new());
                ReplyKind::Nothing
            }
            (_, Stage::OutOfDate, Work::Fetch { first, count }) if fits(first, count) && withholds => {
                let blank: Blocks = Blocks {
                    bytes: vec![0; count as usize * BLOCK_BYTES],
                    unreadable: 0,
                };
                self.reply(io, Reply::Done(theirs, WorkResult::Blocks(blank)));
                return Some(());
            }
            (.., Work::Fetch { first, count }) if fits(first, count) => {
                read(first, count);
                ReplyKind::Blocks { count }
            }
            _ => return None,
        };
        assert!(
            !replica.is_standalone() || !io.rules().hold(Rule::AloneRefuses),
            "C1: a standalone replica follows no leader"
        );
        self.transfers.insert(own, (theirs, wanted));
        Some(())
    }

    /// Replies to the leader. A failed read is reported as unreadable blocks.
    pub(crate) fn handle_completion(&mut self, io: &mut Io, (ticket, result): Completion) {
        let Some((theirs, wanted)) = self.transfers.remove(&ticket) else {
            return;
        };
        let blocks = |count| result.unwrap_or_else(|_| Blocks::unreadable(count));
        let found = match wanted {
            ReplyKind::Nothing => WorkResult::Nothing,
            ReplyKind::Hashes { count, seed } => WorkResult::Hashes(blocks(count).hashes(seed)),
            ReplyKind::Digests { count, seed } => {
                let blocks: Blocks = blocks(count);
                WorkResult::Digests(
                    blocks.hashes(seed),
                    (0..blocks.count()).map(|index| blocks.version(index)).collect(),
                )
            }
            ReplyKind::Blocks { count } => WorkResult::Blocks(blocks(count)),
        };
        self.reply(io, Reply::Done(theirs, found));
    }

    /// Once the header is durable, accepts the session (C5, C6) or records the pairing (C8).
    pub(crate) fn poll(&mut self, io: &mut Io, replica: &mut Replica, witness: &Witness) {
        let Some(head) = replica.settled_head() else {
            return;
        };
        match self.stage {
            Stage::Opening => {
                self.stage = Stage::OutOfDate;
                let reply: Reply = match self.opening {
                    SessionRequest::InviteIncremental(_) => Reply::Accepted(replica.intent.changes()),
                    SessionRequest::Invite(_) | SessionRequest::AskConsent { .. } => Reply::IsBehind,
                };
                self.reply(io, reply);
            }
            Stage::OutOfDate => {}
            Stage::Paired(invitation, named) => {
                let is_paired = head.standing == Standing::Paired && head.pair == Some(invitation.pair);
                // Record the witness only if the leader's status record was seen there. Otherwise each
                // host could win a claim on its own clone of the witness.
                let is_proven = match witness.is_shared.filter(|_| witness.id() == named) {
                    Some(is_shared) => is_shared,
                    // While the witness is unreachable for either host, the last proof stands.
                    None if is_paired => head.witness == named,
                    None => witness.inherited.witness() == named,
                };
                let paired = invitation.paired(io.rules().witness_of_peer(named, is_proven));
                if !is_paired {
                    replica.write_head_and_history(io, paired, self.history.take(), Occasion::Pair);
                } else if paired != head {
                    replica.write_head(io, paired, Occasion::Other);
                }
            }
        }
    }
}
