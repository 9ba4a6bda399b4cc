//! Lets the last leader go first after a power failure.
//!
//! That host knows that it has rebooted, and takes over without a fence. Any other winner would power it off, and
//! it would stay off. So a voter whose boot has seen no leader delays its candidacy. It still votes. Safety does
//! not depend on the delay.
//!
//! That leader may also be serving behind a broken network. So the voter first rings the doorbell, as a pre-candidate
//! that does not presume it dead. It then only follows, because pre-candidates compete for the support of the others.

use ostrakon_core::{Ballot, Duration, Instant, LogEntry, Memory, Mount, Service, SuperView, VolumeId};
use ostrakon_fence::FenceConfig;
use ostrakon_linux_shim::clock;
use ostrakon_offline::{Region, Volume};
use ostrakon_sys::runtime::RuntimeDir;

/// How much later than this host the last leader may reach the volume without being fenced.
const BOOT_SKEW_MAX: Duration = Duration::from_secs(120);

/// How long a voter rings the doorbell, from its start.
const RINGING_TIME: Duration = Duration::from_secs(10);

/// How often an operator's confirmation is looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The time from a voter's start until it sees a leader.
#[derive(Debug)]
pub struct BootWait {
    runtime: RuntimeDir,
    volume: VolumeId,
    /// `None` if this voter need not wait. It still records the first leader, for its later starts.
    awaited: Option<AwaitedLeader>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AwaitedLeader {
    pub(super) entry: LogEntry,
    pub(super) until: Instant,
    /// The live leader that the superblock named at the start. It changes with a claim or a clean stop.
    named: Option<Ballot>,
    rings_until: Instant,
}

/// The newest leader or candidate that a winner would have to fence.
pub fn last_leader(volume: &Volume) -> Option<LogEntry> {
    let entries = Region::read(volume).live_entries(volume.view().silent_up_to());
    entries.into_values().rfind(|entry| !entry.fence_confirmed)
}

impl BootWait {
    /// `None` for a voter without a power fence, and once this boot's wait is over.
    pub fn begin(config: &FenceConfig, volume: &Volume) -> Option<Self> {
        let now = clock::now();
        let noted_end = config.runtime.boot_wait_end(config.volume);
        if !config.has_power_fence() || noted_end.is_some_and(|end| end <= now) {
            return None;
        }

        let mut awaited = None;
        if let Some(entry) = last_leader(volume)
            && config.is_on_another_machine(&entry)
        {
            let until = noted_end.unwrap_or(now + BOOT_SKEW_MAX);
            config.runtime.note_boot_wait_end(config.volume, until);
            let named = volume.view().live_server();
            awaited = Some(AwaitedLeader {
                entry,
                until,
                named,
                rings_until: now + RINGING_TIME,
            });
        }

        Some(Self {
            runtime: config.runtime.clone(),
            volume: config.volume,
            awaited,
        })
    }

    pub(super) const fn awaited(&self) -> Option<AwaitedLeader> {
        self.awaited
    }

    /// Whether this boot never has to wait again.
    pub(super) fn is_over<M: Memory, S: Service>(&self, now: Instant, mount: &Mount<M, S>) -> bool {
        if mount.connected_to().is_some() || mount.sees_alive().is_some() {
            return true;
        }
        let Some(awaited) = &self.awaited else {
            return false;
        };

        // The network may be slower to return than the disk, which shows a new leader too.
        let named = mount.super_view().map(SuperView::live_server);
        now >= awaited.until
            || named.is_some_and(|named| named != awaited.named)
            || self.runtime.is_confirmed(self.volume, awaited.entry.ballot)
    }

    /// Keeps this voter from challenging the last leader.
    pub(super) fn hold<M: Memory, S: Service>(&self, mount: &mut Mount<M, S>) {
        if let Some(awaited) = &self.awaited {
            mount.presume_leader_alive(awaited.until);
        }
    }

    /// Whether this voter must not even be a pre-candidate, because it has no doorbell to ring.
    pub(super) fn only_follows(&self, now: Instant) -> bool {
        self.awaited
            .is_some_and(|awaited| awaited.named.is_none() || now >= awaited.rings_until)
    }

    pub(super) fn end<M: Memory, S: Service>(self, mount: &mut Mount<M, S>) {
        mount.presume_leader_alive(Instant(0));
        self.runtime.note_boot_wait_end(self.volume, Instant(0));
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.awaited.map(|_| now + POLL_INTERVAL)
    }
}
