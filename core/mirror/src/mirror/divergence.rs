//! Keeps a stale or diverged replica from serving, by what the link and the witness show of the other one.
//!
//! A replica's own header cannot tell that its disk was restored from a snapshot, or that an operator has
//! promoted the other replica. Comparing their [histories](crate::history) can. This module then:
//!
//! - marks the replica out of date, if the other history covers its own (C10);
//! - records split brain, if neither covers the other (C14);
//! - lets a standalone replica start, once there is evidence that it was not replaced (C19);
//! - keeps the elections of diverged hosts apart, so that a ballot does not choose which data survives
//!   (C20).

use ostrakon_core::{Duration, Instant};

use super::Mirror;
use crate::blocks::other;
use crate::history::History;
use crate::node::Node;
use crate::rank;
use crate::rules::{Head, Occasion, Rule, Standing};
use crate::shadow::Sharing;
use crate::verdict::Verdict;

/// A leader that was given up keeps its clients for at most this long, until the witness shows split brain.
const RESIGN_TIME_MAX: Duration = Duration::from_secs(2);

/// Whether a standalone replica has writes that a promotion has not knowingly given up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LateWrites {
    None,
    Possible,
    /// The next check decides.
    Unknown,
}

impl Mirror {
    /// Marks the replica out of date if another history covers it, unless that could lose writes which the
    /// operator has not given up.
    pub(super) fn demote_stale_replica(&mut self, now: Instant) {
        self.node.update_highest_rank();
        self.note_given_up(now);

        let Some(header) = self.node.replica.settled_header() else {
            return;
        };
        let Some(history) = self.node.replica.history() else {
            return self.demote_by_rank(now, header);
        };

        // A promotion that involves a release without histories shows only in the status records (C18).
        let has_old_proof = rank::is_abandoned(history, &self.node.witness.view, self.node.io.settings.seat);
        if header.standing == Standing::Behind || (!has_old_proof && !self.node.verdict().is_superseded) {
            return;
        }

        match self.late_writes(now, &header, history) {
            LateWrites::Unknown => {}
            // The promotion does not cover a new branch, so the hosts report split brain (C17).
            LateWrites::Possible => {
                let Node { io, replica, .. } = &mut self.node;
                replica.begin_branch(io, header, Occasion::Other);
            }
            LateWrites::None if has_old_proof => {
                self.end_role(now);
                let Node { io, replica, .. } = &mut self.node;
                replica.write_header_and_history(io, header.out_of_date(), None, Occasion::Other);
            }
            LateWrites::None => self.mark_out_of_date(now, header.out_of_date()),
        }
    }

    fn note_given_up(&mut self, now: Instant) {
        if !self.node.is_given_up() {
            self.node.given_up_at = None;
        } else if self.node.given_up_at.is_none() {
            self.node.given_up_at = Some(now);
            self.node.witness.suspect_promotion(now);
        }
    }

    fn late_writes(&self, now: Instant, header: &Head, own: &History) -> LateWrites {
        let Node { io, witness, .. } = &self.node;
        if header.standing != Standing::Alone {
            return LateWrites::None;
        } else if witness.has_missed_writes(own) && io.rules().hold(Rule::LateWrites) {
            return LateWrites::Possible;
        }

        // A promotion waits until the leader's lease on its branch has expired. So a lease that still holds
        // means that the promotion has watched another witness, such as a clone, and may have missed
        // writes. That does not apply if this witness shows the promotion too.
        let has_lease = self.leader().is_some_and(|leader| leader.is_serving())
            && !witness.has_branch_expired(now, own.tip);
        let on_witness = (witness.view).verdict(io.rules(), io.settings.seat, header, own, None);
        if !has_lease || on_witness.is_superseded {
            return LateWrites::None;
        }

        if witness.suspects_promotion() {
            return LateWrites::Unknown;
        }
        match witness.id() {
            Some(_) => LateWrites::Possible,
            None => LateWrites::None,
        }
    }

    /// C20: ends a leadership that was given up. Its clients then look for a successor, so they must be
    /// able to see the split brain first.
    pub(super) fn resign_given_up_leader(&mut self, now: Instant) {
        if let Some(since) = self.node.given_up_at
            && self.leader().is_some()
            && (self.node.witness.view.shows_split_brain() || now.since(since) >= RESIGN_TIME_MAX)
        {
            self.end_role(now);
        }
    }

    /// C19: a standalone replica may have been replaced while its host was down, so it leads only once the
    /// witness or the peer would have shown that. A demotion that the same evidence causes leaves the
    /// header unsettled.
    pub(super) fn confirm_start(&mut self) {
        let node = &mut self.node;
        if let Some(header) = node.replica.settled_header() {
            node.replica.is_confirmed = node.replica.is_confirmed || node.has_evidence(&header);
        }
    }

    /// C20: how far this host's election may mix with the other's.
    pub(super) fn sharing(&self) -> Sharing {
        let node = &self.node;
        if !node.has_served || !node.io.rules().hold(Rule::KeepLeader) {
            Sharing::Open
        } else if node.is_given_up() {
            Sharing::Closed
        } else if node.is_split_brain() {
            let ranks =
                (node.verdict().rival.zip(node.replica.history())).map(|(rival, own)| (rival.rank, own.rank));
            let is_outranked = ranks.is_some_and(|(theirs, own)| theirs > own)
                && node.witness.view.was_leading(other(node.io.settings.seat));
            if self.leader().is_some() && !is_outranked {
                Sharing::Outbound
            } else {
                Sharing::Closed
            }
        } else if node.replica.state() == Some(Standing::Alone) {
            Sharing::Guarded
        } else {
            Sharing::Open
        }
    }

    /// Demotes a replica that has no history, and so is ordered by rank alone (C18).
    fn demote_by_rank(&mut self, now: Instant, header: Head) {
        if self.node.is_protected(&header) {
            let peer = self.node.peer_header().and_then(|peer| peer.rank());
            if let Some(next) = rank::next_protected_header(header, peer, self.node.witness.id().is_some()) {
                self.node.replica.set_diverged(&mut self.node.io, next, true);
            }
        } else if let Some(out_of_date) = self.node.io.rules().outranked(&header, self.node.highest_rank) {
            self.mark_out_of_date(now, out_of_date);
        }
    }

    fn mark_out_of_date(&mut self, now: Instant, out_of_date: Head) {
        // The role ends first, so that no request completes on a replica that is known to be stale.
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
