//! Detects that this host's disk is an outdated clone, by finding a running leader (the *rival*) that the
//! disk does not show.
//!
//! Each election changes the volume key. A host with a clone from an earlier term therefore cannot
//! authenticate to the real leader, and would consider it dead.

use std::collections::BTreeSet;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ostrakon_core::VolumeId;
use ostrakon_core::format::Mark;
use ostrakon_core::format::hello::CHALLENGE_BYTES;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::seats::{SeatOwner, Seats};
use ostrakon_offline::{Region, Volume, witness};
use ostrakon_sys::runtime::RuntimeDir;

use super::{AdminClient, NoReplyReason};
use crate::StateDir;

const CONNECT_TIME: Duration = Duration::from_millis(300);
const CHALLENGE_TIME: Duration = Duration::from_millis(700);

/// Another volume's device may hang.
const OPEN_TIME: Duration = Duration::from_secs(2);

/// Within this time, a leader that shares our disk updates the superblock, or stops.
const SUPERBLOCK_UPDATE_TIME: Duration = Duration::from_millis(1_500);

/// Whether a handshake challenge arrives from `addr`. A standby or a frozen leader sends none.
pub fn sends_challenge(addr: SocketAddr) -> bool {
    let greeting = TcpStream::connect_timeout(&addr, CONNECT_TIME).and_then(|mut stream| {
        stream.set_read_timeout(Some(CHALLENGE_TIME))?;
        stream.read_exact(&mut [0; CHALLENGE_BYTES])
    });
    greeting.is_ok()
}

/// Whether any process accepts connections at `addr`, even a frozen one.
pub(crate) fn is_listening(addr: SocketAddr) -> bool {
    TcpStream::connect_timeout(&addr, CONNECT_TIME).is_ok()
}

/// The addresses of the hosts that may lead (the *seat* holders), or else that of the last leader.
fn possible_leaders(volume: &Volume) -> Vec<SocketAddr> {
    let Ok(Some(owners)) = Seats::owners(volume) else {
        let log = || Region::read(volume).live_entries(Mark::NONE);
        let last = || Some(log().get(&volume.state().server?)?.addr);
        return volume.state().server_addr.or_else(last).into_iter().collect();
    };

    let holders = owners.into_iter().filter_map(|owner| match owner {
        SeatOwner::Host(holder) => Some(holder.addr),
        _ => None,
    });
    holders.collect()
}

/// A leader that answers at a seat's address, although this witness or replica may not show it. A witness
/// that the hosts cannot write to stays readable, and so becomes stale unnoticed.
pub fn answering_leader(volume: &Volume) -> Option<SocketAddr> {
    let view = volume.witness_view()?;
    let replication_addrs = view.status_records.iter().flatten().map(|record| record.addr);
    // By default, a voter replicates on the port above its server's.
    let below = |addr: SocketAddr| Some(SocketAddr::new(addr.ip(), addr.port().checked_sub(1)?));
    let mut addrs: BTreeSet<SocketAddr> = replication_addrs.filter_map(below).collect();
    addrs.extend(possible_leaders(volume));

    (addrs.into_iter().filter(|addr| !addr.ip().is_unspecified()))
        .find(|&addr| sends_challenge(addr) && !serves_other_volume(volume.state().volume, addr))
}

/// Whether the leader at `addr` proves that it has the key of another volume. A leader reveals nothing to
/// strangers, so only a volume with a node on this host can be recognized.
pub fn serves_other_volume(own: VolumeId, addr: SocketAddr) -> bool {
    let leads = |device: &Path| -> Option<bool> {
        let other = witness::open(device, OPEN_TIME).ok()?;
        let is_named = other.state().volume != own && other.state().server_addr == Some(addr);
        Some(is_named && AdminClient::of(device).query().ok()??.server == other.state().server?)
    };
    (RuntimeDir::default_dir().other_devices(own).iter()).any(|device| leads(device) == Some(true))
}

/// The rival's address, if there is one. This is no proof, since anyone could send a challenge: seeing a
/// later write of that leader refutes it. Blocks for up to a few seconds.
pub fn rival(device: &Path, own: Option<SocketAddr>) -> Option<SocketAddr> {
    search_rival(device, own).flatten()
}

/// Like [`rival`], but the outer `None` means that the search has failed.
pub(crate) fn search_rival(device: &Path, own: Option<SocketAddr>) -> Option<Option<SocketAddr>> {
    let mut volume = Volume::open(device, Access::Read).ok()?;
    let seq = volume.state().seq;
    let named = volume.view().live_server().and(volume.state().server_addr);
    let id = volume.state().volume;
    if StateDir::is_trusted(id, seq) {
        return Some(None);
    }

    let Some(addr) = possible_leaders(&volume)
        .into_iter()
        .find(|&addr| Some(addr) != own && sends_challenge(addr) && !serves_other_volume(id, addr))
    else {
        return Some(None);
    };

    if Some(addr) == named {
        let client = AdminClient::of(device);
        let seen = client
            .await_roster(ostrakon_core::Duration::ZERO, |_| true)
            .ok()?;
        if seen.is_some() || client.no_reply.get() != NoReplyReason::Unproven {
            return Some(None);
        }
    } else {
        std::thread::sleep(SUPERBLOCK_UPDATE_TIME);
    }

    volume.reread().ok()?;
    Some((volume.state().seq == seq && sends_challenge(addr)).then_some(addr))
}
