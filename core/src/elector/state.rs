//! An elector's state.

use super::Lifecycle;
use super::heartbeat::Heartbeat;
use super::leadership::LeaderState;
use super::servicing::CallStage;
use crate::election::Election;
use crate::platform::request_ids::IoIds;
use crate::platform::standbys::StandbyCount;
use crate::platform::time::{Duration, Instant};
use crate::superblock::SuperStore;

/// A voter without a network: it takes part in the election, and has no server or client.
///
/// Its volume must be formatted for zero clients. Pass I/O completions to the `handle_*` methods, and
/// call [`turn`](Self::turn) after any input and at [`next_deadline`](Self::next_deadline).
/// [`run`](Self::run) does that in a loop, or you can write your own:
///
/// ```
/// use ostrakon_core::{Config, Elector, ElectorPlatform, FenceParam, Rid, Unmounted};
///
/// fn run(board: &mut impl ElectorPlatform, rid: Rid, seed: u64, healthy: fn() -> bool) -> Unmounted {
///     let config = Config::elector(rid, FenceParam::default());
///     let mut elector = Elector::new(board.now(), config, seed);
///     loop {
///         if !healthy() {
///             elector.resign(board.now()); // Let another host lead.
///         }
///         if let Some(outcome) = elector.turn(board) {
///             return outcome;
///         }
///         let deadline = elector.next_deadline();
///         board.wait(&mut elector, deadline);
///     }
/// }
/// ```
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Elector {
    /// [`Event::Started`] was emitted.
    pub(super) has_started: bool,
    /// The last read of the superblock has failed, and that was reported.
    pub(super) super_fails: bool,
    /// An input came during the turn, so the next turn is due at once.
    pub(super) has_input: bool,
    /// Every disk buffer is in use, or the election leaves the bus free. A request that is due waits for that to end.
    pub(super) lacks_buffer: bool,
    pub(super) ids: IoIds,
    pub(super) lifecycle: Lifecycle,
    pub(super) leading: Option<LeaderState>,
    /// When this elector's heartbeat stops, unless it has the right to act as leader by then.
    pub(super) beats_until: Option<Instant>,
    /// When this elector reads the superblock next, if the election does not read it.
    pub(super) reads_super_at: Option<Instant>,
    pub(super) step_down_time: Duration,
    pub(super) unmount_time_max: Option<Duration>,
    pub(super) polled_at: Instant,
    pub(super) standbys: StandbyCount,
    pub(super) call: CallStage,
    /// The call was advanced since the last turn.
    pub(super) is_call_attended: bool,
    pub(super) heartbeat: Heartbeat,
    pub(super) supers: SuperStore,
    pub(super) election: Election,
}
