//! Has the platform verify the leader's store, before its peer gives up the older data (C21).
//!
//! A page that the leader has written without its peer has no second copy. If it is corrupt, the older version
//! of its keys survives only in the peer's undo file, which the pairing drops. The leader then records the loss
//! in its history and starts over, so that the peer exports its keys first.
//!
//! A peer whose undo file fails would lose that version during the resync. It leaves the session instead, and
//! gets one without an undo file only if both hosts allow that, and only after a verification.

use ostrakon_core::Instant;

use super::sync::shares_history;
use crate::export::Verifier;
use crate::history::BranchId;
use crate::io::{Output, Verification};
use crate::message::{BitmapSummary, Ticket, UndoPolicy};
use crate::node::Node;
use crate::replica::UNDO_RETRY_DELAY;
use crate::report::Stall;
use crate::rules::{Head, Occasion, Rule};

/// The pages that a session's peer may lack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) session: Ticket,
    pub(super) shares_history: bool,
}

/// What a session does once its resync is complete.
pub(super) enum NextStep {
    Wait,
    Pair,
    /// The peer exports its keys before it accepts the next session.
    Close,
}

/// What is known about the undo file of a peer that awaits an invitation.
#[derive(Clone, Copy, Debug)]
pub(super) enum PeerUndo {
    Untried,
    /// It has failed, so the next invitation waits for a verification.
    Unreliable(Scope),
    /// It has failed, and the resync requires it.
    RetryAt(Instant),
}

/// The peer's branch, unless it has no keys, or exports them before it accepts a session.
fn unsaved_branch(node: &Node) -> Option<BranchId> {
    let (own, peer) = node.replica.history().zip(node.peer())?;
    let theirs = peer.history?;
    (peer.newest.is_some() && !own.discards(theirs) && node.io.rules().hold(Rule::VerifySource))
        .then_some(theirs.tip)
}

/// A verification that this leadership has requested.
#[derive(Clone, Copy, Debug)]
struct Request {
    id: Ticket,
    session: Ticket,
    peer_branch: BranchId,
    /// Together with the verifications that it continues, it covers the pages from this checkpoint on.
    first_checkpoint: u64,
    /// The newest checkpoint when it began. That one may not have been durable yet.
    newest_checkpoint: u64,
}

/// The verifications of one leadership. A link may break more often than a large one takes, so each continues
/// where the last one began.
#[derive(Debug, Default)]
pub(super) struct Verifications {
    latest: Option<Request>,
}

impl Verifications {
    /// Starts a verification, or returns its result.
    fn poll(&mut self, node: &mut Node, scope: Scope, peer_branch: BranchId) -> Option<Verification> {
        // The platform verifies only pages. The peer may have the missing records, and a resync would replace them.
        if node.replica.has_log_gap() && node.io.rules().hold(Rule::LogEnd) {
            return Some(Verification::Failed);
        }

        let ended = match node.verifier {
            Verifier::Running(_) => return None,
            Verifier::Ended(id, verification) => (self.latest)
                .filter(|latest| latest.id == id && latest.peer_branch == peer_branch)
                .map(|latest| (latest, verification)),
            Verifier::Idle => None,
        };
        // The peer has the older pages, and repairs them (C9, C13).
        let first_checkpoint = match node.replica.intent.shared_checkpoint() {
            Some(shared) if scope.shares_history => shared + 1,
            _ => 0,
        };

        let unverified_from = match ended {
            Some((latest, verification)) if latest.session == scope.session => {
                if let Verification::Corrupt(block) = verification {
                    node.replica.note_corrupt(block);
                }
                return Some(verification);
            }
            // An earlier session's verification still holds, but the store has continued without the peer
            // since. So only the pages from its newest checkpoint on remain to be verified.
            Some((latest, Verification::Intact))
                if latest.first_checkpoint <= first_checkpoint && node.replica.damage.corrupt.is_empty() =>
            {
                latest.newest_checkpoint.max(first_checkpoint)
            }
            _ => first_checkpoint,
        };

        let id = node.io.ticket();
        self.latest = Some(Request {
            id,
            session: scope.session,
            peer_branch,
            first_checkpoint,
            newest_checkpoint: node.replica.newest.checkpoint,
        });
        node.verifier = Verifier::Running(id);
        node.io.outputs.push_back(Output::Verify {
            first_checkpoint: unverified_from,
        });
        None
    }
}

/// Makes the peer, which is in `branch`, export its keys before it accepts another session.
fn require_export(node: &mut Node, header: Head, branch: BranchId) {
    // The peer is sent the whole history only when its tip changes.
    node.replica.begin_branch(&mut node.io, header, Occasion::Other);
    node.replica.note_loss_of(branch);
}

impl PeerUndo {
    /// The state after the peer has left a session because of its undo file.
    pub(super) fn after_failure(now: Instant, node: &mut Node, theirs: &BitmapSummary) -> Self {
        if node.requires_undo() {
            return Self::retry(now, node);
        }
        Self::Unreliable(Scope {
            session: node.io.ticket(),
            shares_history: shares_history(node.io.rules(), &node.replica.intent.summary(), theirs),
        })
    }

    fn retry(now: Instant, node: &mut Node) -> Self {
        node.resync_failures.add(now, Stall::Undo);
        Self::RetryAt(now + UNDO_RETRY_DELAY)
    }

    /// The policy of the next invitation, or `None` while that must wait.
    pub(super) fn policy(
        &mut self,
        now: Instant,
        node: &mut Node,
        verifications: &mut Verifications,
    ) -> Option<UndoPolicy> {
        if matches!(*self, Self::RetryAt(at) if now < at) {
            return None;
        }
        if node.io.settings.undo_policy == UndoPolicy::Required {
            return Some(UndoPolicy::Required);
        }
        // If the peer has no keys that the resync could destroy, it needs no undo file.
        let Some(branch) = unsaved_branch(node) else {
            return Some(UndoPolicy::Optional);
        };
        // Insist on the undo file until it has failed. Only then is a verification worth its cost.
        let Self::Unreliable(scope) = *self else {
            return Some(UndoPolicy::Required);
        };

        match verifications.poll(node, scope, branch)? {
            Verification::Intact => return Some(UndoPolicy::Optional),
            // The resync may still repair the page, so it is too early for an export.
            Verification::Corrupt(_) | Verification::Failed => *self = Self::retry(now, node),
        }
        None
    }
}

pub(super) fn after_resync(
    node: &mut Node,
    verifications: &mut Verifications,
    scope: Scope,
    header: Head,
) -> NextStep {
    let Some(branch) = unsaved_branch(node) else {
        return NextStep::Pair;
    };
    match verifications.poll(node, scope, branch) {
        None => NextStep::Wait,
        Some(Verification::Intact) => NextStep::Pair,
        Some(Verification::Corrupt(_) | Verification::Failed) => {
            require_export(node, header, branch);
            NextStep::Close
        }
    }
}
