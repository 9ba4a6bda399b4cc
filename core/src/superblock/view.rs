//! The state of the super block, as read from its two copies.

use crate::format::SuperBlock;
use crate::format::ids::{Ballot, Mark};
use crate::safety::{self, Rule};

/// Which copies were valid in the pass that was believed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Copies {
    /// Both copies are valid and equal.
    Equal,
    /// Both copies are valid, and this one is newer: an update was between its two writes.
    Newer(usize),
    /// Only this copy was valid, in two passes in a row. The other one is damaged or being written.
    Only(usize),
}

/// A believed reading of the super block.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SuperView {
    /// The newest valid state.
    pub state: SuperBlock,
    /// The copies that hold it.
    pub copies: Copies,
}

impl SuperView {
    /// Whether the newest update is complete: both copies are equal, or the flag `alone` is set.
    pub fn is_complete(&self) -> bool {
        self.copies == Copies::Equal || self.state.alone
    }

    /// Every ballot up to here is silent, and has no write to the other copy left to make. While a
    /// clean stop stands in one copy only, this is less than `state.silent_up_to`.
    ///
    /// A clean stop counts only when it is complete (R7). Otherwise the leader's second write could
    /// overwrite a successor's update. All ballots below the named leader were silenced before its
    /// claim, so they always count.
    pub fn silent_up_to(&self) -> Mark {
        match self.state.server {
            Some(server) if !self.is_complete() && safety::holds(Rule::StopInBoth) => {
                self.state.silent_up_to.min(Mark::below(server))
            }
            _ => self.state.silent_up_to,
        }
    }

    /// The ballot named as server, unless it was fenced or has stopped cleanly.
    pub fn live_server(&self) -> Option<Ballot> {
        self.state.live_server()
    }

    /// Whether `ballot` is named as server.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn names(&self, ballot: Ballot) -> bool {
        self.state.server == Some(ballot)
    }

    /// The copy that an update goes to first: never the one that holds the newest valid state (rule
    /// R8).
    pub fn first_to_write(&self) -> usize {
        match self.copies {
            _ if safety::left_out(Rule::CopyOrder) => 0,
            Copies::Equal => 0,
            Copies::Newer(newest) | Copies::Only(newest) => 1 - newest,
        }
    }
}
