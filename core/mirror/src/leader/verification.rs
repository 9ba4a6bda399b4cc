//! Has the platform verify the leader's store, before its peer gives up the older data (C21).
//!
//! A page that the leader has written without its peer has no second copy. If it is corrupt, the older version
//! of its keys survives only in the peer's undo file, which the pairing drops. The leader then records the loss
//! in its history and starts over, so that the peer exports its keys first.
//!
//! A peer whose undo file fails would lose that version during the resync. It leaves the session instead, and
//! gets one without an undo file only after a verification.

use ostrakon_core::{Duration, Instant};

use crate::export::Verifier;
use crate::history::BranchId;
use crate::io::{Output, Verification};
use crate::message::{Ticket, UndoPolicy};
use crate::node::Node;
use crate::report::Stall;
use crate::rules::{Head, Occasion, Rule};

/// How long a corrupt store waits before it tries the peer's undo file again.
const UNDO_RETRY_DELAY: Duration = Duration::from_secs(3);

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
    /// It has failed in this session.
    Failed(Scope),
    /// It has failed, and the local store is not intact.
    RetryAt(Instant),
}

/// The peer's branch, unless it has no keys, or exports them before it accepts a session.
fn unsaved_branch(node: &Node) -> Option<BranchId> {
    let (own, peer) = node.replica.history().zip(node.peer())?;
    let theirs = peer.history?;
    (peer.newest.is_some() && !own.discards(theirs) && node.io.rules().hold(Rule::VerifySource))
        .then_some(theirs.tip)
}

/// Starts a verification, or returns its result.
fn poll(node: &mut Node, scope: Scope) -> Option<Verification> {
    match node.verifier {
        Verifier::Ended(session, verification) if session == scope.session => {
            if let Verification::Corrupt(block) = verification {
                node.replica.note_corrupt(block);
            }
            return Some(verification);
        }
        Verifier::Running(_) => {}
        Verifier::Idle | Verifier::Ended(..) => {
            // The peer has the older pages, and repairs them (C9, C13).
            let first_checkpoint = match node.replica.intent.shared_checkpoint() {
                Some(shared) if scope.shares_history => shared + 1,
                _ => 0,
            };
            node.io.outputs.push_back(Output::Verify { first_checkpoint });
            node.verifier = Verifier::Running(scope.session);
        }
    }
    None
}

impl PeerUndo {
    /// The policy of the next invitation, or `None` while that must wait.
    pub(super) fn policy(&mut self, now: Instant, node: &mut Node) -> Option<UndoPolicy> {
        if unsaved_branch(node).is_none() {
            return Some(UndoPolicy::Optional);
        }
        match *self {
            Self::Untried => Some(UndoPolicy::Required),
            Self::RetryAt(at) => (now >= at).then_some(UndoPolicy::Required),
            Self::Failed(scope) if poll(node, scope)? == Verification::Intact => Some(UndoPolicy::Optional),
            // The resync may still repair the page, so it is too early for an export.
            Self::Failed(_) => {
                node.resync_failures.add(now, Stall::OwnDisk);
                *self = Self::RetryAt(now + UNDO_RETRY_DELAY);
                None
            }
        }
    }
}

pub(super) fn after_resync(node: &mut Node, scope: Scope, header: Head) -> NextStep {
    let Some(branch) = unsaved_branch(node) else {
        return NextStep::Pair;
    };
    match poll(node, scope) {
        None => NextStep::Wait,
        Some(Verification::Intact) => NextStep::Pair,
        Some(Verification::Corrupt(_) | Verification::Failed) => {
            // The peer is sent the whole history only when its tip changes.
            node.replica.begin_branch(&mut node.io, header, Occasion::Other);
            node.replica.note_loss_of(branch);
            NextStep::Close
        }
    }
}
