//! Lets the `Fencer` confirm, without an agent, that a former leader (the *victim*) on this host is dead.
//!
//! Any node can claim in its log entry that it ran here, so only a lock file proves it. A victim from an
//! earlier boot must also be seen not to write, because a clone of this virtual machine may run
//! elsewhere. W is the longest time that a write can stay in flight.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use ostrakon_core::bounds::{DEAD_AFTER_MIN, LEFT_OUT_MAX};
use ostrakon_core::format::WriteNr;
use ostrakon_core::{HostId, LogEntry};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{self, Access};
use ostrakon_offline::{Damage, Region, RegionState, Volume};
use ostrakon_sys::leftovers::{self, DueHook, Footprint, HookOwner, Occasion};
use ostrakon_sys::runtime::Found;
use ostrakon_sys::{bounded, inspect};

use super::clients::{is_client, role_of};
use super::{FenceAgent, FenceConfig};

/// How often the device is checked for writes of the victim.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What this host can determine locally about a victim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum VictimState {
    /// A process of this boot. Its last thread and its last I/O are gone.
    Dead,
    /// A process of this boot that still lives.
    Alive,
    /// According to its log entry, the victim ran on this machine before the last reboot.
    EarlierBoot,
    /// The victim runs on another host, or its lock file is not visible to this process.
    Unknown,
}

pub(super) fn classify(config: &FenceConfig, victim: &LogEntry) -> VictimState {
    match config.runtime.look(config.volume, victim.ballot.rid) {
        Found::Dead => VictimState::Dead,
        Found::Alive(_) => VictimState::Alive,
        Found::Unknown if is_earlier_boot(&config.own, victim) => VictimState::EarlierBoot,
        Found::Unknown => VictimState::Unknown,
    }
}

fn is_earlier_boot(own: &LogEntry, victim: &LogEntry) -> bool {
    // 0 stands for every machine without an id.
    let same_machine = own.host == victim.host && own.host != HostId(0);
    // Cloned machines may share a machine id, but have different addresses.
    same_machine && own.boot.differs_from(&victim.boot) && is_local_address(victim.addr.ip(), own.addr.ip())
}

/// Whether this machine has this address.
pub(super) fn is_local_address(ip: IpAddr, own: IpAddr) -> bool {
    // Nothing is sent. For a destination on this machine, the system chooses the same address as the source. The
    // exception is a second IPv4 address of a subnet. There, only a local source can connect.
    let source = match ip {
        IpAddr::V4(_) if ip.is_loopback() => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V4(_) => ip,
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let from = UdpSocket::bind((source, 0)).and_then(|socket| {
        // The port is arbitrary. 9 is the discard service.
        socket.connect(SocketAddr::new(ip, 9))?;
        socket.local_addr()
    });
    ip == own || from.is_ok_and(|from| from.ip() == ip)
}

/// Verifies that a victim from an earlier boot no longer writes, by watching the quorum region for as
/// long as a live leader may take to answer the doorbell (an on-disk request for a sign of life), plus W.
/// This host already rang the doorbell when it asked for votes.
///
/// # Errors
/// If the region cannot be read. Also if the victim writes, or wrote during an earlier call. It
/// then runs elsewhere, and its filesystems may stay mounted there after its last write.
pub(super) fn await_quiesced(config: &FenceConfig, victim: &LogEntry) -> Result<(), String> {
    let rid = victim.ballot.rid;
    let role = role_of(victim);
    let runs_elsewhere = format!(
        "the {role} appears to be from an earlier boot of this host, but has written since this boot: a \
         clone of this machine is running elsewhere. Power the clone off, then confirm that with `ostrakon \
         fence DEVICE {rid} --confirmed`"
    );

    // This marker file records that an earlier call saw the victim write.
    let note = config.runtime.clone_note(config.volume, rid);
    let note = note.map_err(|error| error.to_string())?;
    if inspect::exists(&note) {
        return Err(runs_elsewhere);
    }

    let time = clock::std_duration(DEAD_AFTER_MIN) + config.write_time_max;
    let volume = Volume::open(&config.device, Access::Read).map_err(|error| error.to_string())?;
    let first = read_writes(&volume, victim)?;

    let begun = Instant::now();
    while begun.elapsed() < time {
        std::thread::sleep(POLL_INTERVAL.min(time));
        if has_written(&first, &read_writes(&volume, victim)?, role)? {
            return Err(match std::fs::write(&note, "") {
                Ok(()) => runs_elsewhere,
                Err(error) => format!("{runs_elsewhere}; cannot record this: {error}"),
            });
        }
    }
    Ok(())
}

/// Waits for the direct writes to the volume that a dead process of this host has left queued on NFS.
///
/// # Errors
/// If one may still be queued.
pub(super) fn await_queued_writes(config: &FenceConfig, victim: &LogEntry) -> Result<(), String> {
    // A client never writes to the volume.
    if is_client(victim) {
        return Ok(());
    }

    let waited = bounded::call(&config.device, config.time_max, disk::await_queued_writes);
    waited.and_then(|result| result).map_err(|error| {
        format!(
            "the former leader's process has ended, but its last write to {} may still be queued ({error}). \
             Repair the connection to the file server, or reboot this host",
            config.device.display()
        )
    })
}

/// Verifies that a victim that died on this host left nothing running or in flight. Runs its --on-deposed
/// command if that is still due. Waits the full W regardless of the agent timeout, as no agent is
/// involved.
///
/// # Errors
/// What is left, and what to do.
pub(super) fn prove_gone(config: &FenceConfig, victim: &LogEntry) -> Result<(), String> {
    await_queued_writes(config, victim)?;

    let rid = victim.ballot.rid;
    let hooked = config.runtime.hooked(config.volume, rid);
    let hook = DueHook {
        command: config.on_deposed.as_deref(),
        environment: vec![
            ("OSTRAKON_HOOK", "deposed".to_owned()),
            ("OSTRAKON_TERM", victim.ballot.term.0.to_string()),
            ("OSTRAKON_SERVER_RID", rid.to_string()),
            ("OSTRAKON_RID", rid.to_string()),
            ("OSTRAKON_SERVER_ADDR", victim.addr.to_string()),
            ("OSTRAKON_VOLUME", config.volume.to_string()),
        ],
        owner: HookOwner::DeadNode {
            hooked: &hooked,
            timeout: config.time_max,
        },
    };

    let footprint = Footprint {
        hook: Some(hook),
        is_alone_on_host: !config.agents.iter().any(FenceAgent::is_kill),
        ..Footprint::on(&config.device, &config.disks, config.write_time_max)
    };
    let footprint = footprint.with_notes_of(&config.runtime, config.volume, rid);
    leftovers::prove(&footprint, Occasion::DeadNode).map_err(|left| left.of_dead_node(rid))
}

/// The readable blocks of the quorum region by index, with the write number if the victim wrote the block.
type Writes = BTreeMap<usize, Option<WriteNr>>;

/// Whether the victim wrote between two reads. An error if that is not known.
fn has_written(first: &Writes, now: &Writes, role: &str) -> Result<bool, String> {
    // `None` sorts below every write number, so a block of another writer never counts as newer.
    let newest = first.values().copied().max().flatten();
    let newer = || now.iter().filter(|(_, write)| **write > newest);
    // A newer write in a block that the first read missed may have been there all along.
    let is_sure = newer().any(|(block, _)| first.contains_key(block));
    if !is_sure && newer().next().is_some() {
        return Err(format!(
            "the {role} may still be writing: its newest block was unreadable in the first check"
        ));
    }
    Ok(is_sure)
}

/// Reads the quorum region. Like the election, it tolerates up to `LEFT_OUT_MAX` unreadable blocks.
fn read_writes(volume: &Volume, victim: &LogEntry) -> Result<Writes, String> {
    let rid = victim.ballot.rid;
    let write = |(block, state): (usize, &RegionState)| match state {
        RegionState::Damaged(Damage::Unreadable(_)) => None,
        RegionState::Written(head, _) if head.writer == rid => Some((block, Some(head.write_nr))),
        _ => Some((block, None)),
    };
    let region = Region::read(volume);
    let mut unreadable = region
        .damaged()
        .filter(|(_, damage)| matches!(damage, Damage::Unreadable(_)));
    match unreadable.nth(LEFT_OUT_MAX) {
        Some((_, damage)) => Err(format!(
            "the {} may still be writing, because the quorum region is {damage}",
            role_of(victim)
        )),
        None => Ok(region.blocks.iter().enumerate().filter_map(write).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{config, release, victim};
    use ostrakon_core::{BootId, Rid};

    use super::*;

    #[test]
    fn write_in_previously_unreadable_block_is_inconclusive() {
        let first = Writes::from([(0, Some(WriteNr(5))), (1, None)]);
        let with = |writes: &[(usize, _)]| {
            let mut now = first.clone();
            now.extend(writes.iter().map(|&(block, nr)| (block, Some(WriteNr(nr)))));
            has_written(&first, &now, "former leader").ok()
        };
        assert_eq!(with(&[(2, 4)]), Some(false));
        assert_eq!(with(&[(2, 6)]), None);
        assert_eq!(with(&[(1, 6)]), Some(true));
        assert_eq!(with(&[(1, 6), (2, 7)]), Some(true));
    }

    #[test]
    fn victim_counts_as_earlier_boot_only_on_same_machine() {
        let own = LogEntry {
            boot: BootId([9; 16]),
            ..victim("10.0.0.1:7", "")
        };
        let seen = |host: u64, boot: u8, addr: &str| {
            let victim = LogEntry {
                host: HostId(host),
                boot: BootId([boot; 16]),
                ..victim(addr, "")
            };
            is_earlier_boot(&own, &victim)
        };
        let host = own.host.0;
        assert!(seen(host, 8, "10.0.0.1:7"));
        assert!(seen(host, 8, "127.0.0.1:7"), "another address of this machine");
        assert!(!seen(host + 1, 8, "10.0.0.1:7"), "another host");
        assert!(!seen(host, 8, "10.0.0.2:7"), "a clone of it");
        assert!(!seen(host, 0, "10.0.0.1:7"), "no boot id");
        assert!(!seen(host, 9, "10.0.0.1:7"), "this boot");
        let nameless = LogEntry {
            host: HostId(0),
            ..own
        };
        let older = LogEntry {
            boot: BootId([8; 16]),
            ..nameless
        };
        assert!(!is_earlier_boot(&nameless, &older), "machines without a name");
    }

    #[test]
    fn local_process_is_identified_by_lock_file() {
        let folder = tempfile::tempdir().unwrap();
        let config = config(&[], folder.path());
        let mut victim = victim("10.0.0.7:9", "");
        let lock = config.runtime.lock(config.volume, victim.ballot.rid).unwrap();
        assert_eq!(classify(&config, &victim), VictimState::Alive);
        release(lock);
        assert_eq!(classify(&config, &victim), VictimState::Dead);
        victim.ballot.rid = Rid::new(77).unwrap();
        (victim.host, victim.boot) = (config.own.host, config.own.boot);
        assert_eq!(
            classify(&config, &victim),
            VictimState::Unknown,
            "it only says that it is here"
        );
    }
}
