//! Keeps a standalone leader's requests in a [branch](crate::history) that a promotion can abandon exactly
//! (C17).
//!
//! An operator may promote the other replica once this leader's heartbeats on the witness have stopped.
//! That gives up the branch which the witness shows, and allows a resync to overwrite it. So the leader
//! extends that branch only for a *lease* after its last heartbeat. Later writes go to a new branch, which
//! the promotion does not cover, so the hosts report split brain instead of overwriting them.
//!
//! A leader waits up to 250 ms for a working witness to show its new branch, so that a promotion can
//! abandon it. It does the same after a jump of the revision.

use ostrakon_core::Instant;

use super::Leader;
use crate::history::BranchId;
use crate::node::Node;
use crate::rules::{Occasion, Rule};
use crate::witness::SLOW_AFTER;

/// Until when requests wait for the witness, after a branch has begun, its lease has expired, or its
/// revision has jumped.
#[derive(Clone, Copy, Debug)]
pub(super) struct WitnessWait {
    branch: BranchId,
    has_expired: bool,
    coarse_revision: u64,
    until: Instant,
}

impl Leader {
    /// Whether tasks may run. If the lease of their branch has expired, a write begins a new one. A leader
    /// that has only read can still return without split brain.
    pub(super) fn poll_branch(&mut self, now: Instant, node: &mut Node) -> bool {
        // C20: a promotion has replaced this leader, so it must acknowledge nothing more.
        if node.given_up_at.is_some() {
            return false;
        }

        let standalone = node.replica.history().filter(|history| history.rank.is_alone);
        let Some((branch, coarse_revision)) =
            standalone.map(|history| (history.tip, history.position.coarse_revision()))
        else {
            return true;
        };
        let has_expired =
            node.witness.has_branch_expired(now, branch) && node.io.rules().hold(Rule::BranchLease);

        // Wait briefly for a working witness. It should receive a new branch, so that a promotion can
        // abandon it. It also shows a leader that was paused whether a promotion has done so.
        self.witness_wait.take_if(|wait| {
            (wait.branch, wait.has_expired, wait.coarse_revision) != (branch, has_expired, coarse_revision)
        });
        let wait = self.witness_wait.get_or_insert(WitnessWait {
            branch,
            has_expired,
            coarse_revision,
            until: now + SLOW_AFTER,
        });
        let has_waited = now >= wait.until || !node.witness.is_usable(now);

        let seat = node.io.settings.seat;
        if !has_expired {
            return has_waited || node.witness.shows_open_branch(seat, branch, coarse_revision);
        }

        let only_reads = self.tasks.only_read();
        if has_waited
            && !only_reads
            && let Some(header) = node.replica.settled_header()
        {
            node.replica.begin_branch(&mut node.io, header, Occasion::Other);
        }
        has_waited && only_reads
    }
}
