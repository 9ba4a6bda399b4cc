//! The state of the controller pair, from the checks that core makes for its own failover.

use ostrakon_core::{Leadership, Spares};

use super::{Engine, Phase, expect_mount};

/// A controller's role in the pair.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Role {
    /// It has no leader: during startup or a failover, without a link, or after the node has ended.
    Disconnected,
    /// It is connected to the active controller.
    Standby,
    /// It leads.
    Active,
}

/// The pair as this controller saw it in its last event loop iteration. Use it for status and alarms.
/// Only [`Board::follow`](crate::Board::follow) may start the active controller's work.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PairState {
    /// This controller's role.
    pub role: Role,
    /// Whether the standby is connected, has seen the leader's writes on its disk, can still read that
    /// disk, and is willing to lead. A new leader needs about 10 s to confirm this. The fence is not tested.
    /// It is false on a volume without a store.
    ///
    /// If only a Linux host can serve the volume, the store must also have responded to this node since its
    /// boot. A standby can report itself ready while its peer is still taking over.
    pub is_standby_ready: bool,
}

impl Engine {
    /// See [`PairState`].
    pub fn pair_state(&mut self) -> PairState {
        let mount = expect_mount(self.mount);
        let Phase::Mounted(volume) = &self.phase else {
            return PairState {
                role: Role::Disconnected,
                is_standby_ready: false,
            };
        };

        let (role, is_standby_ready) = if let Leadership::Lead { .. } = mount.leadership(self.polled_at) {
            (Role::Active, mount.spares().as_ref().is_some_and(Spares::suffice))
        } else if let Some((_, Some(_))) = mount.connected_to() {
            (Role::Standby, mount.could_lead(self.polled_at))
        } else {
            (Role::Disconnected, false)
        };

        PairState {
            role,
            is_standby_ready: is_standby_ready && volume.has_store(mount),
        }
    }
}
