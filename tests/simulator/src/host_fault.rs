//! Persistent faults of one host, while all others are healthy.

use std::fmt;

use super::clock::Time;
use super::dice::Dice;
use super::trace::note;
use super::world::World;

/// A persistent fault of one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostFault {
    /// Another program has the host's port, so no server of this host can listen.
    PortTaken,
    /// Every fence that the host asks for is refused, as after a wrong password.
    CannotFence,
    /// The host can read the disk, but its writes fail.
    ReadOnly,
    /// The host's disk requests take a hundred times longer.
    SlowDisk,
    /// Processes that start have memory for one client, and the volume has room for more.
    SmallMemory,
}

impl HostFault {
    /// All host faults.
    pub const ALL: [Self; 5] = [
        Self::PortTaken,
        Self::CannotFence,
        Self::ReadOnly,
        Self::SlowDisk,
        Self::SmallMemory,
    ];

    /// Draws a host fault.
    pub(super) fn draw(dice: &mut Dice) -> Self {
        dice.pick(&Self::ALL).unwrap_or(Self::PortTaken)
    }
}

impl fmt::Display for HostFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PortTaken => "without a port for its server",
            Self::CannotFence => "unable to fence",
            Self::ReadOnly => "unable to write to the disk",
            Self::SlowDisk => "a hundred times slower at the disk",
            Self::SmallMemory => "without memory for all clients",
        })
    }
}

/// How much slower a slow disk is.
pub(super) const SLOWER: Time = 100;

impl World {
    /// Gives a host this host fault, or removes it (`None`).
    pub fn set_fault(&mut self, host: usize, what: Option<HostFault>) {
        if self.hosts[host].host_fault != what {
            note!(self, &self.hosts[host].name, "handicap: {what:?}");
            self.hosts[host].host_fault = what;
        }
    }

    /// Repairs everything else of this host, and starts a process if there is none.
    pub(super) fn repair_except(&mut self, host: usize, what: HostFault) {
        self.repair_host(host);
        self.set_fault(host, Some(what));
        if what == HostFault::SmallMemory {
            self.crash(host);
        }
        self.restart(host);
    }

    /// Whether this host has this host fault.
    pub(crate) fn has_fault(&self, host: usize, what: HostFault) -> bool {
        self.hosts[host].host_fault == Some(what)
    }

    /// How long a disk request takes on this host, if it takes `latency` elsewhere.
    pub(crate) fn latency_on(&self, host: usize, latency: Time) -> Time {
        let latency = if self.has_fault(host, HostFault::SlowDisk) {
            latency * SLOWER
        } else {
            latency
        };
        let latency = latency + self.hosts[host].disk_lag;
        latency.max(self.hosts[host].stalled_until.saturating_sub(self.now))
    }

    /// Delays all new disk requests of this host until this time has passed.
    pub fn stall_disk(&mut self, host: usize, time: Time) {
        note!(self, &self.hosts[host].name, "the disk stalls for {time} us");
        self.hosts[host].stalled_until = self.now + time;
    }
}
