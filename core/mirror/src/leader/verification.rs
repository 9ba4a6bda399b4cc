//! Has the platform verify the leader's store, before a pairing commits the resync (C21).
//!
//! A page that the leader has written without its peer has no second copy. If it is corrupt, the older version
//! of its keys survives only in the peer's undo file, which the pairing drops. The leader then records the loss
//! in its history and starts over, so that the peer exports its keys first.

use crate::export::Verifier;
use crate::io::{Output, Verification};
use crate::message::Ticket;
use crate::node::Node;
use crate::rules::{Head, Occasion, Rule};

/// What a session does once its resync is complete.
pub(super) enum NextStep {
    Wait,
    Pair,
    /// The peer exports its keys before it accepts the next session.
    Close,
}

pub(super) fn after_resync(node: &mut Node, session: Ticket, header: Head, shares_history: bool) -> NextStep {
    // Other peers have no keys, or have exported them already.
    let unsaved_branch = match (node.replica.history(), node.peer()) {
        (Some(own), Some(peer)) if peer.newest.is_some() && node.io.rules().hold(Rule::VerifySource) => {
            (peer.history.filter(|theirs| !own.discards(theirs))).map(|theirs| theirs.tip)
        }
        _ => None,
    };
    let Some(branch) = unsaved_branch else {
        return NextStep::Pair;
    };
    match node.verifier {
        Verifier::Ended(of, Verification::Intact) if of == session => NextStep::Pair,
        Verifier::Ended(of, verification) if of == session => {
            if let Verification::Corrupt(block) = verification {
                node.replica.note_corrupt(block);
            }
            // The peer is sent the whole history only when its tip changes.
            node.replica.begin_branch(&mut node.io, header, Occasion::Other);
            node.replica.note_loss_of(branch);
            NextStep::Close
        }
        Verifier::Running(_) => NextStep::Wait,
        Verifier::Idle | Verifier::Ended(..) => {
            // The peer has the older pages, and repairs them (C9, C13).
            let first_checkpoint = match node.replica.intent.shared_checkpoint() {
                Some(shared) if shares_history => shared + 1,
                _ => 0,
            };
            node.io.outputs.push_back(Output::Verify { first_checkpoint });
            node.verifier = Verifier::Running(session);
            NextStep::Wait
        }
    }
}
