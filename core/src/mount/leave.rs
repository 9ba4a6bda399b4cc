//! How a mount ends. The steps of a clean end, in order:
//!
//! 1. [`Mount::unmount`] tells a leader's platform to step down. It is in `leadership`, and
//!    [`Mount::stepped_down`] takes the answer.
//! 2. `Client::unmount`: the client waits until its requests are answered, and then says farewell.
//! 3. `Parts::judge_farewells`, in the server: releases the client, or lets it wait for other
//!    voters. The last voters are released together, by the unmount barrier.
//! 4. `wind_up`, here: the client has ended. The server waits until the others that were released
//!    have their answers, and stops. The election writes the clean stop, or declares a ballot void.
//! 5. [`Unmounted`] says how the mount has ended.
//!
//! [`Mount::force`] ends a mount without these steps.

use super::{Life, Mount, Timer};
use crate::platform::event::Unmounted;
use crate::platform::time::Instant;
use crate::server::Memory;
use crate::server::service::Service;

/// A leaving mount gives up its farewell when its own server has failed this often, and the other
/// voters have had a turn since. The next server evicts it.
const STARTS_BEFORE_LEAVING: u32 = 2;

impl<M: Memory, S: Service> Mount<M, S> {
    /// Tells how many votes are missing when this mount cannot leave because there is no server.
    pub(super) fn watch_quorum(&mut self) {
        let votes = self
            .election
            .as_ref()
            .and_then(|election| election.votes_while_asking());
        let waits = votes.filter(|&(votes, needed)| self.client.is_leaving() && votes < needed);
        self.events.set_missing_quorum(waits);
    }

    /// Leaves at once. The mount stops voting and closes every connection, and the platform drops
    /// the device. A leading ballot stays live, so the next leader fences it.
    pub fn force(&mut self) {
        // A mount that was released and has stopped leading has already left.
        let how = match self.life {
            Life::Ended(how) => how,
            Life::WindingUp { how, .. } if self.served.is_none() && !self.ballot_counts() => how,
            Life::Mounted | Life::WindingUp { .. } => Unmounted::Forced,
        };
        self.client.force();
        self.server.abort();
        self.life = Life::Ended(how);
    }

    /// Stops the server and the election after the client has ended, and then ends the mount. After
    /// an unmount barrier, the server first answers the released clients.
    pub(super) fn wind_up(&mut self, now: Instant) {
        if self.life == Life::Mounted {
            let abandoned = self
                .election
                .as_ref()
                .is_some_and(|election| election.is_abandoned());
            // No server will answer the farewell: there is no other one, and the own one fails.
            let helpless = self.client.is_leaving()
                && self.start_failures >= STARTS_BEFORE_LEAVING
                && !self
                    .election
                    .as_ref()
                    .is_some_and(|election| election.gives_others_a_turn(now));
            let how = self
                .client
                .ended()
                .or(abandoned.then_some(Unmounted::Superseded))
                .or(helpless.then_some(self.client.unless_evicted(Unmounted::LeftRecord)));
            let Some(how) = how else { return };
            let config = self.client.config();
            // A leader that has just fenced another one must wait for W before it can stop cleanly.
            let until = config
                .unmount_time_max
                .map(|time| now + time + config.write_time_max);
            self.life = Life::WindingUp { how, until };
            self.client.force();
        }
        let Life::WindingUp { how, .. } = self.life else {
            return;
        };
        if self.is_due(Timer::WindUp) {
            self.server.abort();
            self.life = Life::Ended(self.end_of(how));
            return;
        }
        let drains = self.served.is_some() && self.server.has_released_all() && !self.server.is_drained();
        if drains && matches!(how, Unmounted::Farewell | Unmounted::Barrier) {
            return;
        }
        if let Some(election) = &mut self.election {
            election.leave(now);
        }
        self.wire(now);
        let election_off = self.election.as_ref().is_none_or(|election| election.is_off());
        if election_off && self.served.is_none() && self.server.is_off() {
            self.life = Life::Ended(self.end_of(how));
        }
    }

    /// How a mount ends. If its ballot still counts, the next leader silences that ballot, perhaps
    /// with a fence. The mount did not leave cleanly then, even if its farewell was answered.
    fn end_of(&self, how: Unmounted) -> Unmounted {
        if self.served.is_some_and(|served| served.steps_down_by().is_some()) {
            return Unmounted::NotSteppedDown;
        }
        match how {
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted if self.ballot_counts() => {
                Unmounted::LeftRecord
            }
            how => how,
        }
    }

    /// Whether this mount has a ballot that is neither void nor stopped cleanly. A clean stop that
    /// is under way may still fail.
    fn ballot_counts(&self) -> bool {
        let election = self.election.as_ref();
        election.is_some_and(|election| election.own().is_some())
    }
}
