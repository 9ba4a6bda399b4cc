//! `ostrakon_read_status`: a read-only snapshot of a node's leadership, its leader and its volume.
//! Electors use the same structures.

use ostrakon_core::{Ballot, Instant, SuperView};

use crate::convert::write_out;
use crate::memory::enter;
use crate::{ostrakon_ballot, ostrakon_error, ostrakon_leadership, ostrakon_mount};

/// The most recently read superblock. All fields are 0 before the STARTED event.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ostrakon_volume {
    /// Identity of the volume.
    pub id: [u8; 16],
    /// The leader recorded on disk. It may have failed since.
    pub leader: ostrakon_ballot,
    /// Capacity of the client table.
    pub clients_max: u32,
    /// Votes needed to elect a leader.
    pub quorum_count: u32,
}

impl From<&SuperView> for ostrakon_volume {
    fn from(view: &SuperView) -> Self {
        Self {
            id: view.state.volume.0,
            leader: ballot_or_zero(view.live_server()),
            clients_max: view.state.geometry.clients_max,
            quorum_count: view.state.quorum_count.into(),
        }
    }
}

/// The state of a mount or an elector at one moment.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ostrakon_status {
    /// The value that `follow` would receive now.
    pub leadership: ostrakon_leadership,
    /// The value that `guard` would receive now.
    pub writes_until_us: u64,
    /// The leader that this mount is connected to, or whose heartbeat this elector sees. All 0 if none.
    pub follows: ostrakon_ballot,
    /// The volume.
    pub volume: ostrakon_volume,
    /// Number of mounted clients if this mount is the leader, and otherwise 0.
    pub clients_mounted: u32,
    /// 1 once the mount has ended.
    pub ended: u32,
}

pub(crate) fn ballot_or_zero(ballot: Option<Ballot>) -> ostrakon_ballot {
    ballot.map(Into::into).unwrap_or_default()
}

/// Fills `*status`. Has no side effects, so no turn is needed afterwards.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `status` is null or points to an
/// `ostrakon_status`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_read_status(
    mount: *mut ostrakon_mount,
    now_us: u64,
    status: *mut ostrakon_status,
) -> ostrakon_error {
    let now = Instant(now_us);
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let found = ostrakon_status {
                leadership: mount.leadership(now).into(),
                writes_until_us: mount.writes_until(now).map_or(0, |(_, until)| until.0),
                follows: ballot_or_zero(mount.connected_to().map(|(server, _)| server)),
                volume: mount.super_view().map(Into::into).unwrap_or_default(),
                clients_mounted: mount.clients_mounted(),
                ended: mount.has_ended().into(),
            };
            write_out(status, found)
        })
    }
}
