//! Keeps a standalone leader's requests in a branch that a promotion can abandon exactly (C17).

use ostrakon_core::Instant;

use super::Leader;
use crate::history::BranchId;
use crate::node::Node;
use crate::rules::{Occasion, Rule};
use crate::witness::SLOW_AFTER;

/// Until when requests wait for the witness, after a branch has begun or its lease has expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct WitnessWait {
    branch: BranchId,
    has_expired: bool,
    until: Instant,
}

impl Leader {
    /// Whether tasks may run. If the lease of their branch has expired, this begins a new one.
    pub(super) fn poll_branch(&mut self, now: Instant, node: &mut Node) -> bool {
        let standalone = node.replica.history().filter(|history| history.rank.is_alone);
        let Some(branch) = standalone.map(|history| history.tip) else {
            return true;
        };
        let has_expired =
            node.witness.has_branch_expired(now, branch) && node.io.rules().hold(Rule::BranchLease);
        // Wait briefly for a working witness. It should receive a new branch, so that a promotion can
        // abandon it. It also shows a leader that was paused whether a promotion has done so.
        self.witness_wait
            .take_if(|wait| (wait.branch, wait.has_expired) != (branch, has_expired));
        let wait = self.witness_wait.get_or_insert(WitnessWait {
            branch,
            has_expired,
            until: now + SLOW_AFTER,
        });
        let has_waited = now >= wait.until || !node.witness.is_usable(now);
        if has_expired
            && has_waited
            && !self.tasks.is_empty()
            && let Some(header) = node.replica.settled_header()
        {
            node.replica.begin_branch(&mut node.io, header, Occasion::Other);
        }
        !has_expired && (has_waited || node.witness.shows_open_branch(node.io.settings.seat, branch))
    }
}
