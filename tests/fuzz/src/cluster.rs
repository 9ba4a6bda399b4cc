//! Fuzzes a few nodes on one device in memory. The target gives them any input at any time.
//!
//! [`run`] is this target. Other targets use a cluster whose platform works well.
//!
//! Completions may carry any bytes, blocks on the device may be forged, and peers may send anything. The
//! simulator checks the safety rules, because they hold only under the assumptions of the design. This target
//! checks that a node never panics, makes a bounded number of requests, never writes to the boot loader's
//! blocks, and ends when it is forced to.

use arbitrary::{Result, Unstructured};
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::wire::Command;
use ostrakon_core::testing::{Disk, Io, World, fencing, rid};
use ostrakon_core::{
    Ballot, Config, DiskError, DiskOutcome, DiskRequest, Duration, FenceOutcome, FixedMemory, Instant, Mount,
    NoService, VoterConfig,
};

use crate::messages::any_frame;
use crate::mutate::{checksum, damage, repair};
use crate::volume::{self, CLIENTS};

/// With this many connections, no further raw client connects.
const WIRES_MAX: usize = 32;

/// Nodes that share a device.
pub type Cluster = World<Mount<FixedMemory<{ CLIENTS as usize }, { CLIENTS as usize + 16 }>, NoService>>;

/// Starts mounts, of which the first ones are voters. A disk request has at most
/// `transfer_blocks` blocks. With a lease, no node can fence.
pub fn start(
    disk: Disk,
    voters: usize,
    hosts: usize,
    transfer_blocks: u32,
    lease: Option<Duration>,
) -> Cluster {
    let mut cluster = Cluster::on(disk, Duration(200));
    // Late enough after the nodes that have left something on the device.
    cluster.now = Instant(3_600_000_000);
    cluster.fence = Some(FenceOutcome::Done);
    for n in 0..hosts {
        let voter = VoterConfig {
            can_fence: lease.is_none(),
            lease,
            ..fencing(n)
        };
        let config = Config {
            voter: (n < voters).then_some(voter),
            transfer_blocks,
            checksum,
            ..Config::client(rid(0x1000 * hosts + n))
        };
        let seed = [(cluster.disk.bytes.len() ^ n) as u8; 32];
        let mount = Mount::new(cluster.now, config, seed, FixedMemory::default(), NoService);
        cluster.start(mount);
    }
    cluster
}

/// The ballot of the first node, if it serves.
pub fn server(cluster: &Cluster) -> Option<Ballot> {
    let ballot = cluster.nodes[0].acting_ballot(cluster.now)?;
    cluster.hosts[0].listening.then_some(ballot)
}

/// Completes a disk request wrongly: not at all, only in part, or with other bytes.
fn complete_with_fault(
    cluster: &mut Cluster,
    u: &mut Unstructured<'_>,
    n: usize,
    which: usize,
) -> Result<()> {
    let Io { request, bytes, .. } = cluster.hosts[n].ios.remove(which);
    let error = *u.choose(&[DiskError::Medium, DiskError::TimedOut, DiskError::Failed])?;
    let mut read = None;
    match request {
        DiskRequest::Read { first, count, .. } if u.arbitrary()? => {
            if let Some(blocks) = cluster.disk.blocks(first, count) {
                let at = u.int_in_range(0..=count as usize - 1)? * BLOCK_BYTES;
                let block = &mut read.insert(blocks.to_vec())[at..at + BLOCK_BYTES];
                damage(u, block)?;
                if u.ratio(3, 4)? {
                    repair(block);
                }
            }
        }
        DiskRequest::Write { first, count, .. } => {
            let length = u.int_in_range(0..=bytes.len() / SECTOR_BYTES)? * SECTOR_BYTES;
            if let Some(blocks) = cluster.disk.blocks(first, count) {
                blocks[..length].copy_from_slice(&bytes[..length]);
            }
        }
        DiskRequest::Read { .. } | DiskRequest::Flush { .. } => {}
    }
    let outcome = read
        .as_deref()
        .map_or(DiskOutcome::Failed(error), DiskOutcome::Read);
    cluster.nodes[n].handle_disk(cluster.now, request.id(), outcome);
    Ok(())
}

/// Does something random in the network: a raw client connects, bytes change in transit, or one
/// end of a connection closes.
fn inject_network_fault(cluster: &mut Cluster, u: &mut Unstructured<'_>, n: usize) -> Result<()> {
    cluster.wires.retain(|wire| !(wire.raw && wire.is_closed()));
    if cluster.wires.is_empty() || u.ratio(1, 4)? {
        if cluster.hosts[n].listening && cluster.wires.len() < WIRES_MAX {
            cluster.raw(n);
        }
        return Ok(());
    }
    let wire = u.choose_index(cluster.wires.len())?;
    let end = u.choose_index(2)?;
    let received = &mut cluster.wires[wire].ends[end].received;
    match u.int_in_range(0..=3)? {
        0 => received.extend(any_frame(u)?),
        1 => damage(u, received)?,
        2 => received.truncate(u.int_in_range(0..=received.len())?),
        _ => {
            cluster.wires[wire].raw = false;
            cluster.hang_up(wire, end);
        }
    }
    cluster.offer(wire, end);
    Ok(())
}

/// Does one random operation.
fn any_operation(cluster: &mut Cluster, u: &mut Unstructured<'_>) -> Result<()> {
    let n = u.choose_index(cluster.nodes.len())?;
    let now = cluster.now;
    let mount = &mut cluster.nodes[n];
    let host = &mut cluster.hosts[n];
    match u.int_in_range(0..=15)? {
        0 | 1 => {
            for host in &mut cluster.hosts {
                host.can_listen = true;
            }
            // This stops at the first round of the last instant, so requests may stay unanswered.
            let span = Duration::from_millis(u.int_in_range(1..=600)?);
            cluster.run_until(span, |cluster| cluster.now == now + span);
        }
        2 => cluster.now = mount.next_deadline().unwrap_or(now).max(now),
        3 => {
            let power = u.int_in_range(0..=36)?;
            cluster.now += Duration(u.int_in_range(0..=1 << power)?);
        }
        4..=6 if !host.ios.is_empty() => {
            let which = u.choose_index(host.ios.len())?;
            if u.arbitrary()? {
                cluster.complete(n, which);
            } else {
                complete_with_fault(cluster, u, n, which)?;
            }
        }
        7 => host.can_listen = u.arbitrary()?,
        8 => _ = cluster.answer_connect(n, u.arbitrary()?),
        9 if !host.fencing.is_empty() => {
            let which = u.choose_index(host.fencing.len())?;
            cluster.answer_fence(n, which, *u.choose(&[FenceOutcome::Done, FenceOutcome::Failed])?);
        }
        10 => inject_network_fault(cluster, u, n)?,
        11 => _ = cluster.carry(),
        12 => _ = volume::corrupt(&mut cluster.disk, u)?,
        13 => mount.unmount(now),
        14 => _ = mount.submit(Command::SERVICE, &[0; 16][..u.int_in_range(0..=16)?]),
        15 if u.ratio(1, 8)? => mount.force(),
        _ => {}
    }
    cluster.turn(n);
    Ok(())
}

/// Makes a random cluster and does random operations. In the end every node is forced to leave,
/// and must end.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    let device = match u.int_in_range(0..=2)? {
        0 => volume::after_leader_crash().0.clone(),
        quorum => volume::fresh(quorum),
    };
    let hosts = u.int_in_range(1..=3)?;
    let voters = u.int_in_range(0..=hosts)?;
    let transfer_blocks = *u.choose(&[64, 9, 1])?;
    let lease = u.ratio(1, 4)?.then_some(Duration::from_secs(2));
    let mut cluster = start(device, voters, hosts, transfer_blocks, lease);
    let left = (0..u.int_in_range(1..=80)?).try_for_each(|_| any_operation(&mut cluster, u));
    for host in 0..hosts {
        cluster.nodes[host].force();
        cluster.turn(host);
        assert!(
            cluster.nodes[host].has_ended(),
            "host {host} still runs after a forced unmount"
        );
    }
    left
}
