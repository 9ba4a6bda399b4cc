//! Acts on what the link and the witness show of the other replica: marks this one out of date (C10), or
//! records split brain (C14).

use ostrakon_core::Instant;

use super::Mirror;
use crate::history::History;
use crate::legacy;
use crate::node::Node;
use crate::rules::{Head, Occasion, Standing};
use crate::verdict::Verdict;

impl Mirror {
    pub(super) fn demote_stale_replica(&mut self, now: Instant) {
        self.node.update_highest_rank();
        let Some(header) = self.node.replica.settled_header() else {
            return;
        };
        let Some(history) = self.node.replica.history() else {
            return self.demote_by_rank(now, header);
        };
        let has_old_proof =
            legacy::is_abandoned(history, &self.node.witness.view, self.node.io.settings.seat);
        if header.standing == Standing::Behind || !has_old_proof && !self.node.verdict().is_superseded {
            return;
        }
        let is_serving = header.standing == Standing::Alone
            && self.leader().is_some_and(|leader| leader.is_serving)
            && !self.node.witness.has_branch_expired(now, history.tip);
        if is_serving {
            // The branch lease is still valid, so the promotion has missed this leader's heartbeats, as
            // with a cloned witness or a paused clock. A new branch is not covered by the promotion, so the
            // hosts report split brain instead of overwriting acknowledged writes (C17).
            self.node
                .replica
                .begin_branch(&mut self.node.io, header, Occasion::Other);
        } else if has_old_proof {
            self.end_role(now);
            let Node { io, replica, .. } = &mut self.node;
            replica.write_header_and_history(io, header.out_of_date(), None, Occasion::Other);
        } else {
            self.mark_out_of_date(now, header.out_of_date());
        }
    }

    /// C18: for a replica without a history.
    fn demote_by_rank(&mut self, now: Instant, header: Head) {
        if self.node.is_protected(&header) {
            let peer = self.node.peer_header().and_then(|peer| peer.rank());
            if let Some(next) = legacy::next_protected_header(header, peer, self.node.witness.id().is_some())
            {
                self.node.replica.set_diverged(&mut self.node.io, next, true);
            }
        } else if let Some(out_of_date) = self.node.io.rules().outranked(&header, self.node.highest_rank) {
            self.mark_out_of_date(now, out_of_date);
        }
    }

    fn mark_out_of_date(&mut self, now: Instant, out_of_date: Head) {
        self.end_role(now);
        self.node
            .replica
            .write_header(&mut self.node.io, out_of_date, Occasion::Other);
    }

    /// Records split brain in the label, because the evidence may be gone after a restart.
    pub(super) fn record_split_brain(&mut self) {
        let node = &mut self.node;
        if node.replica.header().is_none() {
            return;
        }
        let is_split_brain = node.is_split_brain();
        if !is_split_brain {
            node.replica.diverged_peer = None;
        } else if let Verdict {
            rival: Some(diverged_peer),
            ..
        } = node.verdict()
            && (node.link.is_up() || node.replica.diverged_peer.is_none())
        {
            // Nothing here ends the other leader's branch, so only the position seen may be abandoned.
            node.replica.diverged_peer = Some(History {
                is_open: false,
                ..diverged_peer.clone()
            });
        }
        // The position of a running leader changes with each write. The periodic label write covers that.
        let is_peer_history_due = node.replica.has_unrecorded_diverged_peer()
            && !node.link.peer().is_some_and(|peer| peer.is_serving);
        if let Some(header) = node.replica.settled_header()
            && (is_split_brain != node.replica.has_diverged() || is_peer_history_due)
        {
            node.replica.set_diverged(&mut node.io, header, is_split_brain);
        }
    }
}
