//! Finds the fenced clients whose writes have ended on this host, so that the leader need not fence it.
//!
//! Only proof counts: a record of the close, a later boot, or the death of a client whose writes end with its
//! process. docs/internals/design.md#when-a-fence-is-skipped has the reasons.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ostrakon_core::durable::{FenceStage, FencedClient};
use ostrakon_core::{Rid, VolumeId};

use crate::disk::Access;
use crate::fence::{is_address_of_this_host, kill};
use crate::machine;
use crate::offline::Volume;
use crate::offline::state::read_state;
use crate::runtime::{Found, RuntimeDir};
use crate::sys::root::Root;

/// A client may die before its registration is committed. So the state is read again this long after its death.
const SECOND_READ_DELAY: Duration = Duration::from_secs(5);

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

/// When the state must be read for a local client that no longer runs.
#[derive(Clone, Copy, Debug)]
enum NextRead {
    First,
    Second(Instant),
    None,
}

/// Repeats [`ended_clients`], but reads the shared disk only if something has changed on this host.
#[derive(Debug)]
pub(super) struct EndWatch {
    device: PathBuf,
    volume: VolumeId,
    stopped: BTreeMap<Rid, NextRead>,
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
            stopped: BTreeMap::new(),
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
        for next in self.stopped.values_mut() {
            *next = match *next {
                NextRead::First => NextRead::Second(now + SECOND_READ_DELAY),
                NextRead::Second(at) if now < at => NextRead::Second(at),
                NextRead::Second(_) | NextRead::None => NextRead::None,
            };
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
            if let Some(&next) = known.get(&rid) {
                self.stopped.insert(rid, next);
            } else if matches!(kill::look(&dirs, Some(self.volume), rid), Found::Dead) {
                self.stopped.insert(rid, NextRead::First);
            }
        }
    }

    fn is_read_due(&self, now: Instant) -> bool {
        let is_due = |next: &NextRead| match *next {
            NextRead::First => true,
            NextRead::Second(at) => now >= at,
            NextRead::None => false,
        };
        self.must_read
            || self.stopped.values().any(is_due)
            || (self.of_other_boots.iter()).any(|client| is_address_of_this_host(client.address))
    }
}
