//! Time limits of a healthy world. They are in virtual time, so a busy machine does not matter.

use ostrakon_core::Duration;
use ostrakon_core::bounds::{EVICTED_FAREWELL_TIME, STEP_DOWN_LATE_MAX};

use super::clock::Time;
use super::host::{ProcId, STEP_DOWN_MS};
use super::host_fault::{HostFault, SLOWER};
use super::options::{Options, Silence};
use super::world::{SimEvent, World, stall};

/// Time for everything that does not depend on the options. For example, the pause between two
/// rings of the doorbell may have grown to a third of it.
const GRACE: Time = 60_000_000;

/// Total delay of a leaving process's timers.
const SCHEDULER_DELAY: Time = 200_000;

impl Options {
    /// Longest time to read the whole region once.
    pub(super) fn cycle(&self) -> Time {
        let requests = 3 + 64 / u64::from(self.transfer_blocks);
        self.disk.latency.1 * requests
    }

    /// The same on the slowest host.
    pub(super) fn slowest_cycle(&self) -> Time {
        let slow = self.degraded.is_some_and(|(_, what)| what == HostFault::SlowDisk);
        self.cycle() * if slow { SLOWER } else { 1 }
    }

    /// Longest wait for a leader with a lease.
    fn lease_ms(&self) -> u64 {
        match self.silence {
            Silence::Fence | Silence::Seats(_) => 0,
            Silence::Lease(ms) | Silence::Both(ms) => ms + self.write_time_max_ms,
        }
    }

    /// Time within which a live quorum must have a leader after faults have stopped. It is twice
    /// the longest time of 10,000 runs. The slowest of them have a slow disk with one block in a
    /// request, or fences that take as long as W.
    pub fn time_to_leader(&self) -> Time {
        let waits = 4 * self.write_time_max_ms + 3 * self.silence_max_ms + self.fence_time_max_ms;
        GRACE
            + (waits + 2 * self.lease_ms()) * 1_000
            + 25 * self.cycle()
            + 6 * self.fence.delay.1
            + self.agent_time()
    }

    /// Time within which a process must end after it was told to leave. `None` if it may wait forever. It
    /// includes the farewell, the end of its work, and the wait after it learns of its eviction. Clocks may
    /// be slow, and schedulers late.
    pub(super) fn time_to_leave(&self) -> Option<Time> {
        let once = self.unmount_time_max_ms? * 1_000;
        let platform = STEP_DOWN_MS * 1_000 + STEP_DOWN_LATE_MAX.0;
        let all = platform + 2 * once + EVICTED_FAREWELL_TIME.0;
        Some(all + all / 1_000 + SCHEDULER_DELAY)
    }

    /// Time within which all nodes must be connected to the leader. A leader with a bad address
    /// first yields to another one.
    pub fn time_to_connect(&self) -> Time {
        self.time_to_leader() + GRACE + 2 * self.recovery_ms * 1_000
    }
}

impl World {
    /// Virtual time after which any wait fails. The doorbell backoff may have grown to 20 s, an evicted
    /// voter's slot is freed only after two minutes, and each other timeout may expire a few times.
    pub fn time_limit(&self) -> Time {
        let options = &self.options;
        let waits = 8 * options.write_time_max_ms + 6 * options.silence_max_ms + 4 * options.recovery_ms;
        (200_000 + waits + 4 * options.fence_time_max_ms + 6 * options.lease_ms()) * 1_000
            + 400 * options.cycle()
            + 40 * options.slowest_cycle()
            + 10 * options.fence.delay.1
            + 2 * options.agent_time()
            + 5 * options.hosts() as u64 * options.net.delay.1
    }

    /// Notes the first leader, and the first time at which all are connected. Fails if that takes
    /// too long.
    pub(super) fn check_recovery_time(&mut self, connected: bool) {
        let after = self.now - self.stats.healed_at;
        if self.server().is_some() {
            self.stats.to_leader.get_or_insert(after);
        }
        if connected {
            self.stats.to_connect.get_or_insert(after);
        }
        // The 2019 rules have no such time limits. There is also none if a voter waits for the slot of an
        // evicted one, which must first be forgotten.
        if self.uses_2019_rules() || self.waits_for_slot() {
            return;
        }
        let server = self.options.time_to_leader();
        let all = self.options.time_to_connect();
        if self.stats.to_leader.unwrap_or(after) > server {
            self.too_late("no server", server);
        } else if self.stats.to_connect.unwrap_or(after) > all {
            self.too_late("not everybody is connected to the server", all);
        }
    }

    /// A process was told to leave. Starts its time limit.
    pub(super) fn expect_leaving_in_time(&mut self, proc: ProcId) {
        if let Some(time) = self.options.time_to_leave()
            && !self.uses_2019_rules()
        {
            self.after(time, SimEvent::UnmountDeadline(proc));
        }
    }

    /// Whether this process has waited for the whole time that it must wait. It may then end
    /// without finishing its work.
    pub(super) fn has_waited_enough(&self, proc: ProcId) -> bool {
        let Some(most) = self.options.unmount_time_max_ms else {
            return false;
        };
        let proc = &self.procs[proc];
        let now = self.hosts[proc.host].clock.local(self.now);
        let waited = proc
            .unmount_requested_at
            .map(|requested_at| now.since(requested_at));
        waited.is_some_and(|waited| waited >= Duration::from_millis(most))
    }

    /// Fails if a process has not ended within its time limit. Pauses do not count.
    pub(super) fn check_unmount_time(&mut self, proc: ProcId) {
        if self.procs[proc].dead {
            return;
        }
        let Some(time) = self.options.time_to_leave() else {
            return;
        };
        let due = self.procs[proc].runs_since + time;
        if !self.is_running(proc) {
            self.after(time, SimEvent::UnmountDeadline(proc));
        } else if self.now < due {
            self.at(due, SimEvent::UnmountDeadline(proc));
        } else {
            let name = self.procs[proc].name.clone();
            stall!(
                self,
                "{name} was told to leave, and has not ended {} ms later",
                time / 1_000
            );
        }
    }

    fn too_late(&mut self, what: &str, limit: Time) {
        let state = self.describe();
        stall!(
            self,
            "{what} within {} ms of the end of the faults: {state}",
            limit / 1_000
        );
    }

    /// Whether the leader may have no slot for a living node.
    fn waits_for_slot(&self) -> bool {
        if self.options.clients_max as usize == self.hosts.len() {
            return true;
        }
        let mut live = self.hosts.iter().filter_map(|host| host.process.as_ref());
        live.any(|process| self.procs[process.id].rejected)
    }
}
