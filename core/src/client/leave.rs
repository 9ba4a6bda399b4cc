//! The client's side of an unmount or an eviction.
//!
//! A node leaves cleanly when its record in the client table is deleted: on its own request (the
//! *farewell*), or when the leader raises the superblock's *unmount barrier*, which deletes all records.

use super::{Client, ConnPhase};
use crate::bounds::EVICTED_FAREWELL_TIME;
use crate::format::wire::{Command, RequestId};
use crate::platform::event::{Event, Unmounted};
use crate::platform::time::Instant;
use crate::superblock::{Copies, SuperView};

/// An unmount in progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Leaving {
    since: Instant,
    /// The farewell, once it was submitted.
    farewell: Option<RequestId>,
    /// This node was evicted, and only has to release its voter slot.
    evicted: bool,
}

impl Client {
    /// Leaves cleanly. [`ended`](Self::ended) says when that has happened, and how.
    pub(crate) fn unmount(&mut self, now: Instant) {
        if self.leaving.is_none() && self.ended.is_none() {
            self.leave(now, false);
        }
    }

    fn leave(&mut self, now: Instant, evicted: bool) {
        self.leaving = Some(Leaving {
            since: now,
            farewell: None,
            evicted,
        });
    }

    /// Leaves at once: closes the connection without a farewell.
    pub(crate) fn force(&mut self) {
        if self.ended.is_none() {
            self.end(Unmounted::Forced);
        }
    }

    /// Submits the farewell if it is due and not `held`. Call this after each [`poll`](Self::poll).
    ///
    /// A farewell frees the voter slot, so no write of this node may reach the quorum region after it
    /// (A5). It is the last request, and overwrites a stored response, so all responses must have been
    /// reported to the platform in an earlier event loop iteration.
    pub(crate) fn poll_farewell(&mut self, held: bool) {
        self.farewell_held = held;
        let due = !held && matches!(self.phase, ConnPhase::Connected { .. }) && self.requests.all_answered();
        if let Some(leaving) = self
            .leaving
            .as_mut()
            .filter(|leaving| due && leaving.farewell.is_none())
        {
            leaving.farewell = self.requests.submit(Command::FAREWELL, &[]);
        }
    }

    /// Whether the node is leaving.
    pub(crate) const fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Whether the farewell may have reached a server.
    fn has_said_farewell(&self) -> bool {
        self.leaving.is_some_and(|leaving| leaving.farewell.is_some())
    }

    fn end(&mut self, how: Unmounted) {
        self.request_close();
        self.reset_connection();
        self.ended = Some(how);
    }

    /// Completes an unmount. An eviction overrides the outcome `how`.
    pub(super) fn finish_unmount(&mut self, how: Unmounted) {
        self.end(self.unless_evicted(how));
    }

    /// An evicted node ends as `Evicted`, whatever `how` says, so that its host mounts again.
    pub(crate) fn unless_evicted(&self, how: Unmounted) -> Unmounted {
        let evicted = self.leaving.is_some_and(|leaving| leaving.evicted);
        if evicted { Unmounted::Evicted } else { how }
    }

    /// Whether this node is leaving, and the read shows that the barrier deleted its record.
    pub(super) fn released_by(&self, view: &SuperView) -> bool {
        // The welcome reported the barrier at the time of admission, so only a higher one counts.
        let barrier = self.admission.welcome.map(|welcome| welcome.barrier);
        // A successor may miss a barrier that is in only one copy so far.
        let half_written = matches!(view.copies, Copies::Newer(_)) && !view.state.alone;
        let raised = barrier.is_some_and(|barrier| view.state.unmount_barrier > barrier);
        self.leaving.is_some() && raised && !half_written
    }

    /// Handles the server's notice of eviction. The node then only releases its voter slot, if it has one.
    pub(super) fn handle_eviction(&mut self, now: Instant) {
        // The server may repeat the notice, which must not restart the time for leaving.
        if self.leaving.is_some_and(|leaving| leaving.evicted) {
            return;
        }

        self.emit(Event::Evicted);
        self.requests.abandon();
        self.leave(now, true);
        // The voter slot is released over a new connection.
        self.reconnect.retry_now(now);
    }

    /// Handles an eviction that was read from the disk. The server is unreachable, so no farewell is sent.
    pub(crate) fn end_evicted(&mut self) {
        self.emit(Event::Evicted);
        self.end(Unmounted::Evicted);
    }

    /// Ends a leaving node of which the server has no record. Either its farewell succeeded and the
    /// response was lost, or it was evicted, or its first greeting never created a record.
    pub(super) fn end_without_record(&mut self) {
        let asked = self.has_said_farewell();
        self.finish_unmount(match self.admission.welcome {
            Some(_) if !asked => Unmounted::Evicted,
            Some(_) => Unmounted::Farewell,
            None => Unmounted::NeverMounted,
        });
    }

    /// The server answered the farewell.
    pub(super) fn handle_farewell_response(&mut self, id: RequestId) {
        if self.leaving.is_some_and(|leaving| leaving.farewell == Some(id)) {
            self.finish_unmount(Unmounted::Farewell);
        }
    }

    /// Completes the unmount without the server: on timeout, or if no record is left to delete.
    pub(super) fn poll_leaving(&mut self, now: Instant, view: Option<&SuperView>) {
        if !self.is_leaving() {
            return;
        }
        if self
            .leaving_deadline(view)
            .is_some_and(|deadline| now >= deadline)
        {
            self.finish_unmount(Unmounted::LeftRecord);
        } else if !self.admission.may_have_record() {
            self.finish_unmount(Unmounted::NeverMounted);
        } else if view.is_some_and(|view| self.released_by(view)) {
            self.finish_unmount(Unmounted::Barrier);
        }
    }

    /// When the node stops waiting for a server to delete its record.
    pub(crate) fn leaving_deadline(&self, view: Option<&SuperView>) -> Option<Instant> {
        let leaving = self.leaving?;
        let time = if leaving.evicted {
            Some(EVICTED_FAREWELL_TIME)
        } else if self.admission.welcome.is_none() && view.is_some_and(|view| view.live_server().is_none()) {
            // This node was never admitted, and no server is running. If it has a record after all, the
            // next leader's recovery deletes it.
            let timeout = self.config.recovery_time;
            Some(
                self.config
                    .unmount_time_max
                    .map_or(timeout, |time| time.min(timeout)),
            )
        } else {
            self.config.unmount_time_max
        };
        Some(leaving.since + time?)
    }
}
