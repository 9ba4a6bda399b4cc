//! Node shutdown. A clean unmount takes these steps:
//!
//! 1. [`Mount::unmount`] asks a leader's platform to step down, and waits for [`Mount::stepped_down`].
//! 2. The client waits for its outstanding responses, and sends its leave request, the *farewell*.
//! 3. The server releases the client, or makes it wait for other voters. The last voters are released
//!    together, by raising the superblock's *unmount barrier*.
//! 4. `advance_shutdown`, here: the server responds to the other released clients, and stops. The
//!    election then records a clean stop, or voids its ballot, so that this host is not fenced.
//! 5. [`Unmounted`] reports the outcome.
//!
//! [`Mount::force`] ends a node without these steps.

use super::{Lifecycle, Mount, Timer};
use crate::platform::event::Unmounted;
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;

/// A leaving node gives up its farewell when its own server has failed this often, and the other
/// voters have had a turn since. The next server evicts it.
const STARTS_BEFORE_LEAVING: u32 = 2;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Reports the missing votes when an unmount is blocked because no server can be elected.
    pub(super) fn watch_quorum(&mut self) {
        let votes = self
            .election
            .as_ref()
            .and_then(|election| election.votes_while_asking());
        let waits = votes.filter(|&(votes, needed)| self.client.is_leaving() && votes < needed);
        self.events.set_missing_quorum(waits);
    }

    /// Leaves at once. The node stops voting and closes every connection, and the platform drops
    /// the device. A leading ballot stays live, so the next leader fences it.
    pub fn force(&mut self) {
        // A node that was released and has stopped leading has already left.
        let how = match self.lifecycle {
            Lifecycle::Ended(how) => how,
            Lifecycle::ShuttingDown { how, .. } if self.served.is_none() && !self.has_live_ballot() => how,
            Lifecycle::Mounted | Lifecycle::ShuttingDown { .. } => Unmounted::Forced,
        };

        self.client.force();
        self.server.abort();
        self.lifecycle = Lifecycle::Ended(how);
    }

    /// Stops the server and the election after the client has ended, and then ends the node. After
    /// an unmount barrier, the server first answers the released clients.
    pub(super) fn advance_shutdown(&mut self, now: Instant) {
        if self.lifecycle == Lifecycle::Mounted {
            let abandoned = self
                .election
                .as_ref()
                .is_some_and(|election| election.is_abandoned());
            // No server will respond to the farewell: there is no other one, and the local one keeps failing.
            let no_server = self.client.is_leaving()
                && self.start_failures >= STARTS_BEFORE_LEAVING
                && !self
                    .election
                    .as_ref()
                    .is_some_and(|election| election.gives_others_a_turn(now));
            let how = self
                .client
                .ended()
                .or(abandoned.then_some(Unmounted::Superseded))
                .or(no_server.then_some(self.client.unless_evicted(Unmounted::LeftRecord)));
            let Some(how) = how else { return };

            let config = self.client.config();
            // A leader that has just fenced another one must wait for W before it can stop cleanly.
            let until = config
                .unmount_time_max
                .map(|time| now + time + config.write_time_max);
            self.lifecycle = Lifecycle::ShuttingDown { how, until };
            self.client.force();
        }

        let Lifecycle::ShuttingDown { how, .. } = self.lifecycle else {
            return;
        };
        if self.is_due(Timer::Shutdown) {
            self.server.abort();
            self.lifecycle = Lifecycle::Ended(self.final_outcome(how));
            return;
        }

        let drains = self.served.is_some() && self.server.has_released_all() && !self.server.is_drained();
        if drains && matches!(how, Unmounted::Farewell | Unmounted::Barrier) {
            return;
        }

        if let Some(election) = &mut self.election {
            election.leave(now);
        }
        self.poll_machines(now);

        let election_off = self.election.as_ref().is_none_or(|election| election.is_off());
        if election_off && self.served.is_none() && self.server.is_off() {
            self.lifecycle = Lifecycle::Ended(self.final_outcome(how));
        }
    }

    /// The outcome to report. If this node's ballot is still live, the next leader may fence it. That is
    /// not a clean unmount, even if the farewell was acknowledged.
    fn final_outcome(&self, how: Unmounted) -> Unmounted {
        if self.served.is_some_and(|served| served.steps_down_by().is_some()) {
            return Unmounted::NotSteppedDown;
        }
        match how {
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted if self.has_live_ballot() => {
                Unmounted::LeftRecord
            }
            how => how,
        }
    }

    /// Whether this node has a ballot that is neither void nor stopped cleanly. A clean stop that is
    /// in progress may still fail.
    fn has_live_ballot(&self) -> bool {
        let election = self.election.as_ref();
        election.is_some_and(|election| election.own().is_some())
    }
}
