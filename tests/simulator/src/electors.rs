//! Runs in which every host is an [`Elector`](ostrakon_core::Elector). They have the worlds and the
//! checks of other runs, except for what needs a network or a client table.

use ostrakon_core::Rid;
use ostrakon_core::bounds::BEAT_INTERVAL;

use super::dice::Dice;
use super::disk::{Area, PendingIo};
use super::host::Process;
use super::host_fault::{HostFault, SLOWER};
use super::machine::{Machine, Rules};
use super::options::{FaultKind, Options};
use super::world::World;

/// Faults that cannot affect an elector.
const NETWORK_FAULTS: [FaultKind; 9] = [
    FaultKind::Isolate,
    FaultKind::IsolateLeader,
    FaultKind::CutLink,
    FaultKind::Heal,
    FaultKind::ResetConnection,
    FaultKind::Stranger,
    FaultKind::Flood,
    FaultKind::Request,
    FaultKind::Impostor,
];

impl Options {
    /// Makes every voter an elector, on a volume for no clients.
    pub fn for_electors(&mut self) {
        self.rules = Rules::Electors;
        (self.clients, self.clients_max, self.unreachable) = (0, 0, None);
        self.partitioned.clear();
        self.degraded
            .take_if(|(_, what)| matches!(what, HostFault::PortTaken | HostFault::SmallMemory));
        for fault_kind in NETWORK_FAULTS {
            self.chaos.weights[fault_kind as usize] = 0;
        }
    }

    /// The same for a random run. Half of these runs have the default timeout. Those with an odd seed have
    /// one disk buffer.
    pub(super) fn draw_for_electors(&mut self, seed: u64, dice: &mut Dice) {
        self.for_electors();
        self.one_buffer = seed % 2 == 1;
        if dice.one_in(2) {
            self.silence_max_ms = 600;
        }
        if let Some((_, HostFault::SlowDisk)) = self.degraded {
            // As the guide says. A follower's doorbell write may overwrite one heartbeat.
            let beat = self.disk.latency.1 * SLOWER + BEAT_INTERVAL.0;
            self.silence_max_ms = self.silence_max_ms.max(3 * beat / 1_000);
        }
    }
}

impl World {
    pub(crate) fn uses_electors(&self) -> bool {
        self.options.rules == Rules::Electors
    }

    /// Whether this node has a record in the client table, or needs none. With seats, a late write
    /// may have erased it.
    pub(super) fn is_admitted(&self, rid: Rid) -> bool {
        self.options.rules != Rules::Ours || self.options.has_seats() || self.check.record(rid).is_some()
    }

    /// Whether this write is a heartbeat, which does no harm if it lands late.
    pub(super) fn is_heartbeat(&self, pending: &PendingIo) -> bool {
        self.uses_electors() && self.device.area(pending.first, pending.count) == Area::Doorbell
    }

    /// An elector has no events for these two facts. It counts as serving from its first right to
    /// act, and as connected while it hears the heartbeat.
    pub(super) fn observe_elector(&mut self, process: &Process) {
        let (Machine::Elector(elector), id) = (&process.mount, process.id) else {
            return;
        };
        let now = self.hosts[self.procs[id].host].clock.local(self.now);
        let own = process.mount.right(now);
        self.procs[id].connected = own.or(elector.follows());
        let Some(ballot) = own else { return };
        if let Some(leader) = self.check.leaders.get_mut(&ballot)
            && !leader.had_right
        {
            leader.serving = true;
            self.check.counts.served += 1;
            self.stats.served_in_chaos += u64::from(self.chaos);
            self.check_term_is_unused(ballot);
        }
    }
}
