//! Finds the fenced clients whose writes have ended on this host, so that the leader need not fence it.
//!
//! Only proof counts: a record of the close, a later boot, or the death of a client whose writes end with its
//! process. docs/internals/design.md#when-a-fence-is-skipped has the reasons.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ostrakon_core::durable::{FenceStage, FencedClient};
use ostrakon_core::{Rid, VolumeId};
use ostrakon_fence::{is_address_of_this_host, kill};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::machine;
use ostrakon_offline::Volume;
use ostrakon_offline::state::read_state;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::{Found, RuntimeDir};

/// A client may die while its registration waits for a stalled disk. So the state is read again at this interval after
/// its death, for a minute.
const REREAD_INTERVAL: Duration = Duration::from_secs(3);
const REREADS: u32 = 20;

/// The clients that the state lists as registered or quarantined. `None` if it cannot be read.
fn listed_clients(volume: &Volume) -> Option<Vec<FencedClient>> {
    let state = read_state(volume).ok()?;
    let clients = state.iter().flat_map(|state| state.fenced_clients());
    Some(
        clients
            .filter(|client| client.stage != FenceStage::Confirmed)
            .collect(),
    )
}

/// Whether the client has this machine's ID, and another boot's. It may still run on a clone of this machine.
fn is_of_other_boot(client: &FencedClient) -> bool {
    client.is_of_other_boot(client.address, machine::host_id(), machine::boot_id())
        && Root::default().boot_id_faker().is_none()
}

fn has_ended(dirs: &[RuntimeDir], client: &FencedClient) -> bool {
    let has_proof = |dir: &RuntimeDir| {
        dir.has_closed(client.rid)
            || (dir.is_free_lock_proof(client.rid) && matches!(dir.look_everywhere(client.rid), Found::Dead))
    };
    dirs.iter().any(has_proof) || (is_of_other_boot(client) && is_address_of_this_host(client.address))
}

fn select_ended(listed: &[FencedClient]) -> Vec<Rid> {
    let dirs = RuntimeDir::candidates();
    let ended = listed.iter().filter(|client| has_ended(&dirs, client));
    ended.map(|client| client.rid).collect()
}

/// The ended clients that the leader does not know of. Empty if the state cannot be read.
pub(super) fn ended_clients(volume: &Volume) -> Vec<Rid> {
    select_ended(&listed_clients(volume).unwrap_or_default())
}

/// Repeats [`ended_clients`], but reads the shared disk only if something has changed on this host.
#[derive(Debug)]
pub(super) struct EndWatch {
    device: PathBuf,
    volume: VolumeId,
    /// The local clients that no longer run.
    stopped: BTreeSet<Rid>,
    rereads_left: u32,
    reread_at: Instant,
    /// The listed clients of other boots. One has ended if this host gets its address, which may come up late.
    of_other_boots: Vec<FencedClient>,
    /// The last read has failed, or has found a client to report.
    must_read: bool,
}

impl EndWatch {
    pub(super) fn new(device: &Path, volume: VolumeId) -> Self {
        Self {
            device: device.to_owned(),
            volume,
            stopped: BTreeSet::new(),
            rereads_left: 0,
            reread_at: Instant::now(),
            of_other_boots: Vec::new(),
            must_read: true,
        }
    }

    /// The clients to report now. Blocks.
    pub(super) fn poll(&mut self) -> Vec<Rid> {
        let now = Instant::now();
        self.find_stopped();
        if !self.is_read_due(now) {
            return Vec::new();
        }

        self.must_read = true;
        let volume = Volume::open(&self.device, Access::Read).ok();
        let Some(mut listed) = volume.as_ref().and_then(listed_clients) else {
            return Vec::new();
        };
        if now >= self.reread_at {
            self.rereads_left = self.rereads_left.saturating_sub(1);
            self.reread_at = now + REREAD_INTERVAL;
        }

        let ended = select_ended(&listed);
        self.must_read = !ended.is_empty();
        listed.retain(is_of_other_boot);
        self.of_other_boots = listed;
        ended
    }

    fn find_stopped(&mut self) {
        let dirs = RuntimeDir::candidates();
        let known = std::mem::take(&mut self.stopped);

        for rid in dirs.iter().flat_map(|dir| dir.clients(self.volume)) {
            if known.contains(&rid) {
                self.stopped.insert(rid);
            } else if matches!(kill::look(&dirs, Some(self.volume), rid), Found::Dead) {
                self.stopped.insert(rid);
                self.must_read = true;
                self.rereads_left = REREADS;
            }
        }
    }

    fn is_read_due(&self, now: Instant) -> bool {
        self.must_read
            || (self.rereads_left > 0 && now >= self.reread_at)
            || (self.of_other_boots.iter()).any(|client| is_address_of_this_host(client.address))
    }
}
