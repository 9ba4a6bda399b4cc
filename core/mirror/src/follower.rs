//! The follower role: the standby's end of a replication session.
//!
//! `Mirror` creates a follower when it accepts a session from the leader: an *invitation* to a resync, or a
//! request for *consent* that the leader serves alone. The follower executes the leader's writes, flushes and
//! comparison reads on the local replica. After the resync it records *paired* (in sync as of this epoch) in
//! the replica header, `Head` (C8).
//!
//! The leader acts on each reply, so the follower sends none before the header that it rests on is durable.

use alloc::collections::BTreeMap;

use ostrakon_core::Instant;
use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};

use crate::blocks::blocks_in;
use crate::history::History;
use crate::io::Io;
use crate::message::{Blocks, Body, Operation, OperationResult, Reply, SessionRequest, Ticket};
use crate::regions::Regions;
use crate::replica::{Completion, ReadPolicy, Replica};
use crate::rules::{Invitation, Occasion, Rule, Standing, WitnessId};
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
    Digests { count: u32, seed: u64 },
    Blocks { count: u32 },
}

#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) session: Ticket,
    session_request: SessionRequest,
    stage: Stage,
    /// The history to record with the pairing.
    history: Option<History>,
    /// Maps the ticket of each local I/O to the leader's ticket and the reply that it expects.
    transfers: BTreeMap<Ticket, (Ticket, ReplyKind)>,
}

impl Follower {
    /// The caller must have started to write the replica's new header.
    pub(crate) const fn new(session: Ticket, session_request: SessionRequest) -> Self {
        Self {
            session,
            session_request,
            stage: Stage::Opening,
            history: None,
            transfers: BTreeMap::new(),
        }
    }

    pub(crate) const fn has_paired(&self) -> bool {
        matches!(self.stage, Stage::Paired(..))
    }

    /// Whether the resync must end, because it requires the undo file, and that has failed (C21).
    pub(crate) fn lacks_undo(&self, replica: &Replica) -> bool {
        !matches!(self.session_request, SessionRequest::RequestConsent { .. })
            && replica.settled_header().is_some()
            && replica.waits_for_undo()
    }

    fn reply(&self, io: &mut Io, reply: Reply) {
        io.send(Body::Reply(self.session, reply));
    }

    /// Handles the end of the resync. Returns `None` on a protocol violation.
    pub(crate) fn pair(&mut self, witness: Option<WitnessId>, history: History) -> Option<()> {
        let (SessionRequest::Invite(invitation), Stage::OutOfDate) = (self.session_request, self.stage)
        else {
            return None;
        };

        self.stage = Stage::Paired(invitation, witness);
        self.history = Some(history);
        Some(())
    }

    /// Starts one operation for the leader. Returns `None` on a protocol violation.
    pub(crate) fn execute(
        &mut self,
        now: Instant,
        io: &mut Io,
        replica: &mut Replica,
        leader_ticket: Ticket,
        operation: Operation,
    ) -> Option<()> {
        let local_ticket = io.ticket();
        let blocks = io.regions.store();
        let is_valid_range = |first: u64, count: u32| {
            (1..=TRANSFER_BLOCKS_MAX).contains(&count)
                && blocks.contains(&first)
                && first + u64::from(count) <= blocks.end
        };
        let mut read = |first: u64, count: u32| {
            let end = first + u64::from(count);
            replica.read(now, io, local_ticket, first..end, ReadPolicy::SkipKnownBad);
        };

        let reply_kind = match (self.session_request, self.stage, operation) {
            // C6: only an accepted invitation allows I/O. Before its header is durable, a crash would leave
            // overwritten blocks on a replica that may still lead.
            (SessionRequest::RequestConsent { .. }, ..) | (_, Stage::Opening, _) => return None,
            // The leader sends this for each read. The reply shows that this host still follows it (C3).
            (.., Operation::Confirm) => {
                self.reply(io, Reply::Done(leader_ticket, OperationResult::Nothing));
                return Some(());
            }
            (.., Operation::Flush) => {
                replica.flush(now, io, local_ticket);
                ReplyKind::Nothing
            }
            (
                ..,
                Operation::Write {
                    first,
                    bytes,
                    durable,
                },
            ) if is_valid_range(first, blocks_in(&bytes)) && bytes.len().is_multiple_of(BLOCK_BYTES) => {
                replica.write(
                    now,
                    io,
                    local_ticket,
                    first,
                    bytes,
                    io.rules().is_durable_at_peer(durable),
                );
                ReplyKind::Nothing
            }
            (.., Operation::Digest { first, count, seed }) if is_valid_range(first, count) => {
                read(first, count);
                ReplyKind::Digests { count, seed }
            }
            (.., Operation::SyncPoint(point)) => {
                replica.set_sync_point(now, io, local_ticket, point, Regions::new());
                ReplyKind::Nothing
            }
            (.., Operation::Fetch { first, count }) if is_valid_range(first, count) => {
                read(first, count);
                ReplyKind::Blocks { count }
            }
            _ => return None,
        };

        assert!(
            !replica.is_standalone() || !io.rules().hold(Rule::AloneRefuses),
            "C1: a standalone replica follows no leader"
        );
        self.transfers.insert(local_ticket, (leader_ticket, reply_kind));
        Some(())
    }

    /// Replies to the leader. A failed read is reported as unreadable blocks.
    pub(crate) fn handle_completion(&mut self, io: &mut Io, (ticket, result): Completion) {
        let Some((leader_ticket, reply_kind)) = self.transfers.remove(&ticket) else {
            return;
        };

        let blocks = |count| result.unwrap_or_else(|_| Blocks::unreadable(count));
        let reply_data = match reply_kind {
            // A failed write or flush never gets here: it closes the replica, which ends the session.
            ReplyKind::Nothing => OperationResult::Nothing,
            ReplyKind::Digests { count, seed } => {
                let blocks = blocks(count);
                OperationResult::Digests(
                    blocks.hashes(seed),
                    (0..blocks.count()).map(|index| blocks.version(index)).collect(),
                )
            }
            ReplyKind::Blocks { count } => OperationResult::Blocks(blocks(count)),
        };
        self.reply(io, Reply::Done(leader_ticket, reply_data));
    }

    /// Once the header is durable, gives the consent (C5), accepts the resync (C6), or records the pairing
    /// (C8).
    pub(crate) fn poll(&mut self, io: &mut Io, replica: &mut Replica, witness: &Witness) {
        let Some(header) = replica.settled_header() else {
            return;
        };

        match self.stage {
            // The out-of-date header is durable. If the reply came first, a crash could bring back a paired
            // header, and this replica could lead while the other is standalone.
            Stage::Opening => {
                self.stage = Stage::OutOfDate;
                let reply = match self.session_request {
                    SessionRequest::Invite(_) => Reply::Accepted(replica.intent.summary()),
                    SessionRequest::RequestConsent { .. } => Reply::MarkedOutOfDate,
                    SessionRequest::Reserved(reserved) => match reserved {},
                };
                self.reply(io, reply);
            }
            Stage::OutOfDate => {}
            Stage::Paired(invitation, leader_witness) => {
                let is_paired = header.standing == Standing::Paired && header.pair == Some(invitation.pair);
                // Record the witness only if the leader's status record was seen there. Otherwise each
                // host could win a claim on its own clone of the witness.
                let is_proven = match witness.is_shared {
                    Some(is_shared) if witness.id() == leader_witness => is_shared,
                    // While the witness is unreachable for either host, the last proof stands.
                    _ if is_paired => header.witness == leader_witness,
                    _ => witness.inherited.witness() == leader_witness,
                };
                let paired = invitation.paired(io.rules().witness_of_peer(leader_witness, is_proven));

                if !is_paired {
                    // `Occasion::Pair` flushes first. Otherwise a power failure could leave a paired
                    // replica without the blocks that the resync copied (C8).
                    replica.write_header_and_history(io, paired, self.history.take(), Occasion::Pair);
                } else if paired != header {
                    // The pairing is already recorded, and only its witness has changed.
                    replica.write_header(io, paired, Occasion::Other);
                } else {
                    replica.note_durable_end();
                }
            }
        }
    }
}
