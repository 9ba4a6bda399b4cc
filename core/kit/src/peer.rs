//! What a board knows about the other one of its pair, and whether its work may outlast the medium.
//! `docs/internals/design.md#working-without-the-medium` has the rule.

use ostrakon_core::election::Pairing;
use ostrakon_core::{FenceOutcome, FenceParam, FenceRequest, Rid};

use crate::kit::is_empty;
use crate::{Board, Clock, Disk, Error, Kit};

/// The other board of a pair. See [`Board::peer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    fence_param: FenceParam,
    keeps_working: bool,
}

impl Peer {
    /// The board with this [`Board::fence_param`].
    pub const fn new(fence_param: FenceParam) -> Self {
        Self {
            fence_param,
            keeps_working: true,
        }
    }

    /// Makes this board stop its work when it loses the disk. Its peer may still keep working.
    #[must_use]
    pub const fn stopping_without_disk(mut self) -> Self {
        self.keeps_working = false;
        self
    }
}

impl<C: Clock, D: Disk, B: Board, N> Kit<C, D, B, N> {
    pub(crate) fn check_peer(&self) -> Result<(), Error> {
        match self.board.peer() {
            Some(peer) if is_empty(&peer.fence_param) || peer.fence_param == self.board.fence_param() => {
                Err(Error::FenceParam)
            }
            _ => Ok(()),
        }
    }

    /// What core must know before a turn. `new_promise` is core's news of the peer since the last one.
    pub(crate) fn pairing(&mut self, new_promise: Option<bool>) -> Pairing {
        self.peer_promise = new_promise.or(self.peer_promise);
        let peer = self.board.peer();

        Pairing {
            has_peer: peer.is_some(),
            may_work_on: peer.is_some_and(|peer| peer.keeps_working)
                && self.peer_promise != Some(false)
                && !self.has_twin
                && self.can_work_without_disk(),
            has_seen_peer: self.peer_promise.is_some(),
            is_disk_lost: self.disk.is_lost(&self.clock),
        }
    }

    /// Whether there is work to keep, and a medium to wait for.
    pub(crate) fn can_work_without_disk(&self) -> bool {
        self.leading_ballot.is_some() && self.disk.may_return()
    }

    /// Executes a fence request of the node `own`. If that names the node itself, it is the first fence.
    pub(crate) fn fence_for(&mut self, own: Rid, request: &FenceRequest) -> Option<FenceOutcome> {
        let mut request = request.clone();
        if request.victim.ballot.rid == own {
            let Some(peer) = self.board.peer() else {
                return Some(FenceOutcome::Failed);
            };
            request.victim.fence_param = peer.fence_param;
        }
        self.fence_victim(&request)
    }
}
