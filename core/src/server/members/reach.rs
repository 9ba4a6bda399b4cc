//! Counts the voters that can reach this leader over the network.
//!
//! The election compares leaders by these counts. They also show whether a standby could take over.

use crate::bounds::{RECONNECT_WAIT_MAX, VOTER_JOIN_TIME, VOTERS_MAX};
use crate::format::ClientRecord;
use crate::format::ids::Rid;
use crate::platform::event::Spares;
use crate::platform::time::Instant;
use crate::server::memory::{NONE, Role};
use crate::server::service::Service;
use crate::server::{Memory, Server};

/// The voters that found the client table full, each with the time by which it tries again.
#[derive(Clone, Debug)]
pub(crate) struct RefusedVoters([(Option<Rid>, Instant); VOTERS_MAX]);

impl RefusedVoters {
    pub(crate) const NONE: Self = Self([(None, Instant(0)); VOTERS_MAX]);

    /// Records a refusal, unless [`VOTERS_MAX`] other voters wait already.
    pub(super) fn note(&mut self, now: Instant, rid: Rid) {
        self.forget(rid);
        if let Some(free) = self.0.iter_mut().find(|(_, back_by)| *back_by <= now) {
            // Allow for two of the longest pauses between attempts, and for the time to join.
            *free = (Some(rid), now + RECONNECT_WAIT_MAX.times(2) + VOTER_JOIN_TIME);
        }
    }

    /// Lets this voter's entry expire at once.
    pub(super) fn forget(&mut self, rid: Rid) {
        for (voter, back_by) in &mut self.0 {
            if *voter == Some(rid) {
                *back_by = Instant(0);
            }
        }
    }

    fn waiting(&self, now: Instant) -> impl Iterator<Item = Rid> {
        self.0
            .iter()
            .filter_map(move |&(rid, back_by)| if now < back_by { rid } else { None })
    }
}

impl<M: Memory, S: Service> Server<M, S> {
    /// Counts the connected voters that were active at `since` or later, and `wrote` to the quorum
    /// region. A voter that cannot write cannot elect. This node counts whenever it is connected.
    pub(crate) fn voters_heard(&mut self, since: Instant, wrote: impl Fn(Rid) -> bool) -> u16 {
        let own = self.config.rid;
        let Some(parts) = self.parts() else { return 0 };
        let active = parts.run.voter_slots.iter().filter(|&&index| {
            let client = &parts.clients[index as usize];
            let votes = |record: ClientRecord| record.rid == own || wrote(record.rid);
            client.is_mounted()
                && parts.is_active_since(client.conn, since)
                && client.record.is_some_and(votes)
        });
        // `voter_slots` is short, so the count fits.
        active.count() as u16
    }

    /// Counts the other voters that were active at `since` or later, by the readiness that they last
    /// reported. Those without a voter slot count too, because they take part in the next election.
    pub(crate) fn count_standbys(&mut self, since: Instant, needed: u16) -> Spares {
        // One count for each `Readiness`, in the order of its variants.
        let mut counts = [0_u16; 5];

        // The last connection is the local one. Non-voters are always `Unfit`.
        if let Some((_, others)) = self.parts().and_then(|parts| parts.slots.split_last()) {
            for conn in others {
                if conn.role == Role::Client && conn.last_seen >= since {
                    let count = &mut counts[conn.readiness as usize];
                    *count = count.saturating_add(1);
                }
            }
        }

        let [_, voting, ready, unknown, serving] = counts;
        Spares {
            ready: ready.saturating_add(serving),
            voting,
            unknown,
            needed,
        }
    }

    /// Whether other nodes' voters have promised the first fence, if any has pinged since the last call.
    pub(crate) fn take_standby_ping(&mut self) -> Option<bool> {
        self.run.as_mut()?.standby_ping.take()
    }

    /// Whether a voter has said farewell since the last call.
    pub(crate) fn take_lost_standby(&mut self) -> bool {
        self.run
            .as_mut()
            .is_some_and(|run| core::mem::take(&mut run.has_lost_standby))
    }

    /// Whether a standby has reported a required backend since the last call, while this server runs none.
    pub(crate) fn take_backend_offer(&mut self) -> bool {
        let Some(run) = &mut self.run else { return false };
        #[cfg(feature = "store")]
        if !run.backend.is_off() {
            return false;
        }
        core::mem::take(&mut run.has_backend_offer)
    }

    /// Counts the connected voters, whether they wrote or not. Those without a voter slot count too,
    /// because they take part in the next election.
    ///
    /// Returns `u16::MAX` while voters find the table full. Their number is unknown, and another
    /// server could not admit more of them.
    pub(crate) fn voters_in_reach(&mut self, now: Instant) -> u16 {
        let Some(parts) = self.parts() else { return 0 };
        if parts.run.refused.waiting(now).next().is_some() {
            return u16::MAX;
        }

        let full = parts.run.voter_slots.len() >= parts.run.publisher.voters_max.into();
        let connected = parts.voters().filter(|client| client.conn != NONE);
        let turned_down = parts
            .clients
            .iter()
            .filter(|client| full && client.awaits_voter_slot());
        u16::try_from(connected.count() + turned_down.count()).unwrap_or(u16::MAX)
    }

    /// Counts the voters that found the client table full, and `wrote` to the quorum region. They can
    /// reach this server, and another server would refuse them too.
    #[inline(never)]
    pub(crate) fn voters_refused(&self, now: Instant, wrote: impl Fn(Rid) -> bool) -> u16 {
        let Some(run) = &self.run else { return 0 };
        let votes = |&rid: &Rid| rid == self.config.rid || wrote(rid);
        // At most VOTERS_MAX.
        run.refused.waiting(now).filter(votes).count() as u16
    }
}
