//! A stub for the election in builds without the `voter` feature. The type is uninhabited, so `Mount`
//! compiles unchanged, and a plain client pays for neither the election's code nor its memory.

use crate::election::{Eagerness, LeaderFacts, Lost};
use crate::format::ids::{Ballot, Rid};
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{DiskTrouble, Event};
use crate::platform::fence::{FenceOutcome, FenceRequest, FenceStatus};
use crate::platform::time::{Duration, Instant};
use crate::superblock::{SuperError, SuperStore};

/// An empty type with the methods of [`crate::election::Election`] that `Mount` calls.
pub(super) enum Election {}

macro_rules! never {
    ($($call:ident(&mut self $(, $argument:ty)*) $(-> $result:ty)?;)*) => {$(
        pub(super) fn $call(&mut self $(, _: $argument)*) $(-> $result)? {
            match *self {}
        }
    )*};
    ($($call:ident(&self $(, $argument:ty)*) $(-> $result:ty)?;)*) => {$(
        pub(super) fn $call(&self $(, _: $argument)*) $(-> $result)? {
            match *self {}
        }
    )*};
}

impl Election {
    never! {
        set_wanted(&mut self, Instant, bool, Option<Lost>);
        set_admitted(&mut self, bool);
        set_eagerness(&mut self, Eagerness);
        end_holdoff(&mut self);
        presume_leader_alive(&mut self, Instant);
        set_others_write_time(&mut self, Duration);
        use_board_timing(&mut self, bool);
        note_named(&mut self, &crate::format::PackedEntry);
        reached_server(&mut self);
        server_is_silent(&mut self, Instant);
        set_facts(&mut self, Instant, LeaderFacts);
        set_server_off(&mut self, Instant, bool);
        leave(&mut self, Instant);
        resign(&mut self, Instant);
        leave_to_others(&mut self, Instant);
        note_eviction(&mut self);
        take_eviction(&mut self, Instant) -> bool;
        only_vote(&mut self);
        request_conversion(&mut self, &SuperStore) -> bool;
        emit(&mut self, Event);
        set_cut_off(&mut self, Instant, bool);
        set_peer_signal(&mut self, Instant, crate::PeerSignal) -> bool;
        set_disk_is_clone(&mut self, bool);
        set_cannot_serve(&mut self, bool);
        set_fence_faulty(&mut self, bool);
        set_pairing(&mut self, Instant, crate::election::Pairing);
        note_promise(&mut self, Instant, bool);
        take_promise(&mut self) -> Option<bool>;
        note_outcome(&mut self, Instant, DiskOutcome<'_>);
        outlasts_server_failure(&mut self, Instant) -> bool;
        take_sign_of_life(&mut self) -> bool;
        disk_begun(&mut self, Instant, &DiskRequest);
        disk_ended(&mut self, Instant, IoId, DiskOutcome<'_>);
        reading_failed(&mut self, Instant, &SuperError);
        watch_disk(&mut self, Instant) -> bool;
        handle_disk(&mut self, Instant, &mut SuperStore, IoId, DiskOutcome<'_>);
        handle_fence(&mut self, Instant, Ballot, FenceOutcome);
        await_fence_attempts(&mut self, Instant) -> bool;
        poll(&mut self, Instant);
        poll_disk(&mut self, Instant, &mut SuperStore, &mut [u8]) -> Option<DiskRequest>;
        poll_fence(&mut self, Instant) -> Option<FenceRequest>;
        poll_event(&mut self) -> Option<Event>;
    }
    never! {
        elected(&self) -> Option<Ballot>;
        fenced_predecessors(&self) -> core::iter::Empty<Rid>;
        fence_status(&self, Ballot, Instant) -> FenceStatus;
        awaited_attempt(&self, Instant) -> Option<(Ballot, Instant)>;
        own(&self) -> Option<Ballot>;
        wrote_since(&self, Rid, Instant) -> bool;
        sees_alive(&self) -> Option<Ballot>;
        is_namesake(&self, Ballot) -> bool;
        is_replaced(&self, Ballot) -> bool;
        is_disk_failing(&self) -> bool;
        bell_since(&self) -> Option<Instant>;
        right(&self, Instant) -> Option<Ballot>;
        is_rid_in_use(&self, &SuperStore) -> bool;
        has_lease(&self) -> bool;
        has_outage(&self) -> bool;
        promises(&self, &SuperStore) -> bool;
        leaves_bus_free(&self) -> bool;
        is_off(&self) -> bool;
        stands_by_alone(&self) -> bool;
        is_alarmed(&self, Instant, Instant) -> bool;
        has_successor(&self) -> bool;
        is_willing(&self, Instant) -> bool;
        is_holding_off(&self, Instant) -> bool;
        may_use_seat(&self) -> bool;
        disk_trouble(&self) -> Option<DiskTrouble>;
        disk_watch_due(&self) -> Instant;
        is_abandoned(&self) -> bool;
        is_stopping(&self) -> bool;
        gives_others_a_turn(&self, Instant) -> bool;
        right_until(&self) -> Instant;
        writes_until(&self, Instant) -> Option<(Ballot, Instant)>;
        settles_at(&self) -> Instant;
        votes_while_asking(&self) -> Option<(u16, u16)>;
        next_deadline(&self) -> Option<Instant>;
    }
}
