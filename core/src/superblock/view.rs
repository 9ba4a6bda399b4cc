//! The superblock's state as read from its two copies, and what a half-finished update means for readers
//! and for the next writer. A *clean stop* is the update by which a leader declares itself *silent*: it
//! will write no more, and needs no fence.

use crate::format::SuperBlock;
use crate::format::ids::{Ballot, Mark};
use crate::safety::{self, Rule};

/// Which copies of the superblock were valid when it was read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Copies {
    /// Both copies are valid and equal.
    Equal,
    /// Both copies are valid, and this one is newer: an update was between its two writes.
    Newer(usize),
    /// Only this copy was valid, twice in a row. The other one is corrupt or being written.
    Only(usize),
}

/// The validated result of reading both superblock copies.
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

    /// No ballot up to here will write again, not even to the other copy. While a clean stop is in only
    /// one copy, this is less than `state.silent_up_to`.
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

    /// The ballot named as server, unless it has stopped cleanly. It may have crashed or been fenced.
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
        if safety::left_out(Rule::CopyOrder) {
            return 0;
        }
        match self.copies {
            Copies::Equal => 0,
            Copies::Newer(newest) | Copies::Only(newest) => 1 - newest,
        }
    }
}
