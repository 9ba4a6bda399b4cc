//! A small device in memory, either newly formatted or as a dead leader left it.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use arbitrary::{Result, Unstructured};
use ostrakon_core::bounds::REGION_BLOCKS;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::testing::{Disk, VOLUME};
use ostrakon_core::{Ballot, BlockNo, Duration, Geometry};

use crate::cluster::{server, start};
use crate::mutate::{damage, repair};

/// Largest number of clients.
pub const CLIENTS: u32 = 8;

/// Damage to a device, counted by the limits of the design.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Corruption {
    /// Number of region blocks that may be invalid.
    pub region: usize,
    /// Number of superblock copies that may be invalid.
    pub supers: usize,
    /// Whether the damage exceeds the limits: a checksum was corrected, the device was cut short,
    /// or the client table was damaged.
    pub exceeds_limits: bool,
}

/// A device as `ostrakon format` leaves it.
pub fn fresh(quorum_count: u16) -> Disk {
    Disk::format(VOLUME, quorum_count, CLIENTS)
}

/// A device whose leader served a client and then died. Also returns the leader's ballot.
///
/// # Panics
/// If no node comes to serve, which is a bug.
pub fn after_leader_crash() -> &'static (Disk, Ballot) {
    static LEFT: OnceLock<(Disk, Ballot)> = OnceLock::new();
    LEFT.get_or_init(|| {
        let mut cluster = start(fresh(1), 1, 2, 64, None);
        cluster.pass(Duration::from_secs(5));
        let ballot = server(&cluster).expect("a voter serves");
        (cluster.disk, ballot)
    })
}

/// Corrupts a few blocks, and sometimes cuts the device short.
pub fn corrupt(disk: &mut Disk, u: &mut Unstructured<'_>) -> Result<Corruption> {
    let geometry = Disk::geometry(CLIENTS);
    let mut region = BTreeSet::new();
    let mut supers = BTreeSet::new();
    let mut corruption = Corruption::default();
    let forges = u.ratio(1, 2)?;
    for _ in 0..u.int_in_range(0..=10)? {
        let at = any_used_block(&geometry, u)?;
        let Some(block) = disk.blocks(at, 1) else {
            continue;
        };
        match u.int_in_range(0..=3)? {
            0 => u.fill_buffer(block)?,
            1 => block.fill(u.arbitrary()?),
            2 => {
                let start = u.int_in_range(0..=7)? * 512;
                u.fill_buffer(&mut block[start..start + 512])?;
            }
            _ => damage(u, block)?,
        }
        if forges && u.ratio(3, 4)? {
            repair(block);
            corruption.exceeds_limits = true;
        }
        let first = geometry.region.0;
        if SUPER_COPIES.contains(&at) {
            supers.insert(at.0);
        } else if (first..first + REGION_BLOCKS as u64).contains(&at.0) {
            region.insert(at.0);
        } else if at != geometry.doorbell && at < geometry.reserved {
            // This may hit both copies of a table block, which torn writes cannot do.
            corruption.exceeds_limits = true;
        }
    }
    if u.ratio(1, 16)? {
        let length = u.int_in_range(0..=disk.bytes.len())?;
        disk.bytes.truncate(length);
        corruption.exceeds_limits = true;
    }
    (corruption.region, corruption.supers) = (region.len(), supers.len());
    Ok(corruption)
}

/// A random block among those that the volume uses.
fn any_used_block(geometry: &Geometry, u: &mut Unstructured<'_>) -> Result<BlockNo> {
    Ok(match u.int_in_range(0..=7)? {
        0 | 1 => *u.choose(&SUPER_COPIES)?,
        2 => geometry.doorbell,
        3 => BlockNo(geometry.clients.0 + u.int_in_range(0..=2 * u64::from(geometry.clients_blocks) - 1)?),
        _ => BlockNo(geometry.region.0 + u.int_in_range(0..=REGION_BLOCKS as u64 - 1)?),
    })
}
