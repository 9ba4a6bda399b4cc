//! Tests with random bytes on the device, and with devices that are too short.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Output;

use ostrakon_core::bounds::{BLOCK_BYTES, REGION_BLOCKS, TORN_MAX};
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_seeds::Scale;

use crate::common::support::{Rng, leader, volume, voters, without};

/// Exit code of a Rust program that panicked.
const PANICKED: i32 = 101;

fn write_block(cluster: &Cluster, block: u64, bytes: &[u8]) -> Result<()> {
    let file = File::options()
        .write(true)
        .open(cluster.image())
        .during("opening the image")?;
    file.write_all_at(bytes, block * BLOCK_BYTES as u64)
        .during(format!("writing block {block}"))
}

fn read_block(cluster: &Cluster, block: u64) -> Result<Vec<u8>> {
    let mut bytes = vec![0; BLOCK_BYTES];
    let file = File::open(cluster.image()).during("opening the image")?;
    file.read_exact_at(&mut bytes, block * BLOCK_BYTES as u64)
        .during(format!("reading block {block}"))?;
    Ok(bytes)
}

/// A command may fail, but must print an error and not panic.
fn check_no_panic(what: &str, output: &Output) -> Result<()> {
    let printed = String::from_utf8_lossy(&output.stderr);
    let has_message = output.status.success() || !printed.trim().is_empty();
    let crashed = output.status.code() == Some(PANICKED) || output.status.signal().is_some();
    ensure(!crashed && has_message && !printed.contains("panicked"), || {
        format!("{what}: exited with {}, printed {printed:?}", output.status)
    })
}

fn status_and_dump_do_not_panic(cluster: &Cluster, what: &str) -> Result<()> {
    // Each query to a dead leader would take 1.5 s.
    for (verb, options) in [("status", &["--offline"][..]), ("dump", &[])] {
        for format in [&[][..], &["--json"]] {
            check_no_panic(
                &format!("{verb} with {what}"),
                &cluster.tool().run(verb, &[options, format].concat())?,
            )?;
        }
    }
    Ok(())
}

/// Numbers of the blocks in the quorum region, from the dump.
fn region(cluster: &Cluster) -> Result<Vec<u64>> {
    let blocks: Vec<u64> = cluster.dump()?.region().into_iter().collect();
    ensure(blocks.len() == REGION_BLOCKS, || {
        format!("expected {REGION_BLOCKS} blocks in the dump: {blocks:?}")
    })?;
    Ok(blocks)
}

#[test]
fn node_fails_with_both_superblocks_corrupt() -> Result<()> {
    let mut rng = Rng::new();
    let mut cluster = volume("no-super", 1)?;
    for block in SUPER_COPIES {
        write_block(&cluster, block.0, &rng.bytes(BLOCK_BYTES))?;
    }
    status_and_dump_do_not_panic(&cluster, "both superblocks overwritten")?;
    ensure(cluster.status().is_err(), || {
        "status believed random bytes".to_owned()
    })?;
    let voter = cluster.voter("voter")?;
    exits_with_error(&mut cluster, voter)
}

/// A node on a corrupt device must exit with an error.
fn exits_with_error(cluster: &mut Cluster, id: NodeId) -> Result<()> {
    let status = cluster.get_mut(id).wait_exit(TEST_TIMEOUT)?;
    let printed = cluster.get(id).stderr();
    ensure(
        status.code().is_some_and(|code| code != 0 && code != PANICKED) && !printed.contains("panicked"),
        || format!("expected an error message; it exited with {status} and printed {printed:?}"),
    )
}

#[test]
fn truncated_device_gives_clear_error() -> Result<()> {
    let blocks = [0, 1, 16, 17, 33, 40, 64, 100, 128, 129];
    let lengths = blocks
        .map(|block| block * BLOCK_BYTES as u64)
        .into_iter()
        .chain([1, 511, 4_097]);
    for length in lengths {
        let mut cluster = volume("truncated", 1)?;
        let file = File::options()
            .write(true)
            .open(cluster.image())
            .during("opening the image")?;
        file.set_len(length).during(format!("truncating to {length}"))?;
        status_and_dump_do_not_panic(&cluster, &format!("{length} bytes left"))?;
        let options = Options::voter(cluster.free_addr()?);
        let id = cluster.mount(&format!("left{length}"), options)?;
        exits_with_error(&mut cluster, id)?;
    }
    Ok(())
}

/// Corrupts as many blocks as the seal allows. The successor must still know its predecessor.
#[test]
fn leader_is_fenced_despite_tolerable_corruption() -> Result<()> {
    let mut rng = Rng::new();
    let (cluster, ids) = voters("hidden-leader", 3, 2)?;
    fences_frozen_leader(cluster, &ids, |cluster| {
        let mut region = region(cluster)?;
        (0..TORN_MAX).try_for_each(|_| {
            let victim = usize::try_from(rng.below(region.len() as u64)).unwrap_or(0);
            write_block(cluster, region.swap_remove(victim), &rng.bytes(BLOCK_BYTES))
        })
    })
}

/// The region is as large as a chunk of a RAID. The superblock still names the leader.
#[test]
fn frozen_leader_is_fenced_even_if_quorum_region_is_lost() -> Result<()> {
    let (cluster, ids) = voters("lost-region", 3, 2)?;
    fences_frozen_leader(cluster, &ids, |cluster| {
        let mut region = region(cluster)?.into_iter();
        region.try_for_each(|block| write_block(cluster, block, &[0; BLOCK_BYTES]))
    })
}

/// The disk returns old blocks (A1): the whole region is as it was under the leader before.
#[test]
fn frozen_leader_is_fenced_after_quorum_region_rollback() -> Result<()> {
    let (mut cluster, ids) = voters("old-region", 4, 2)?;
    let blocks = region(&cluster)?.into_iter();
    let old: Vec<_> = blocks.map(|block| (block, read_block(&cluster, block))).collect();
    let first = leader(&cluster)?;
    let from = cluster.log().mark();
    let ids = without(&ids, first);
    cluster.kill(first)?;
    cluster.wait_connected(&ids, from)?;
    fences_frozen_leader(cluster, &ids, |cluster| {
        let mut old = old.into_iter();
        old.try_for_each(|(block, bytes)| write_block(cluster, block, &bytes?))
    })
}

/// Two writes of an earlier leader land late, and erase the leader's address.
#[test]
fn new_voter_finds_leader_after_superblock_rollback() -> Result<()> {
    let (mut cluster, ids) = voters("gone-back", 3, 2)?;
    let old = leader(&cluster)?;
    let late = SUPER_COPIES.map(|copy| (copy.0, read_block(&cluster, copy.0)));
    let from = cluster.log().mark();
    cluster.kill(old)?;
    cluster.wait_connected(&without(&ids, old), from)?;
    let new = leader(&cluster)?;
    let from = cluster.log().mark();
    for (block, bytes) in late {
        write_block(&cluster, block, &bytes?)?;
    }
    let newcomer = cluster.voter("newcomer")?;
    cluster.wait_connected(&[newcomer], from)?;
    ensure(leader(&cluster)? == new, || "another voter leads".to_owned())
}

/// The disk loses a volatile cache that has all writes of an election (A2). The ledger in
/// `docs/internals/design.md` warns of the result: the next leader does not know the one before.
#[test]
fn leader_is_fenced_unless_disk_loses_all_election_writes() -> Result<()> {
    for is_lost in [false, true] {
        let mut cluster = volume("lost-cache", 1)?;
        let durable = std::fs::read(cluster.image()).during("reading the image")?;
        let from = cluster.log().mark();
        let first = cluster.voter("first")?;
        cluster.wait_connected(&[first], from)?;
        cluster.get_mut(first).freeze()?;
        if is_lost {
            write_block(&cluster, 0, &durable)?;
        }
        let second = cluster.voter("second")?;
        cluster.wait_event(second, Kind::Serving, from)?;
        let records = cluster.log().since(from);
        let has_fenced = records.iter().any(|record| record.event.kind == Kind::Fenced);
        ensure(has_fenced != is_lost, || {
            format!("lost: {is_lost}, fenced: {has_fenced}")
        })?;
    }
    Ok(())
}

/// Freezes the leader, and corrupts the device. The successor must fence the leader.
fn fences_frozen_leader(
    mut cluster: Cluster,
    ids: &[NodeId],
    damage: impl FnOnce(&Cluster) -> Result<()>,
) -> Result<()> {
    let old = leader(&cluster)?;
    let rid = cluster.rid(old)?;
    let from = cluster.log().mark();
    // The leader is frozen and not killed, so its port does not refuse connections.
    cluster.get_mut(old).freeze()?;
    damage(&cluster)?;
    cluster.wait_connected(&without(ids, old), from)?;
    let fenced = cluster.log().find(from, |record| {
        (record.event.kind == Kind::Fenced && record.event.text("victim_rid") == Some(&rid)).then_some(())
    });
    ensure(fenced.is_some(), || {
        cluster
            .failed("the successor forgot its frozen predecessor")
            .to_string()
    })?;
    ensure(!cluster.get(old).is_running(), || "fenced, and alive".to_owned())
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn status_survives_any_single_corrupt_block() -> Result<()> {
        let mut rng = Rng::new();
        let (mut cluster, ids) = voters("random-bytes", 2, 2)?;
        for &id in &ids {
            cluster.kill(id)?;
        }
        let region = region(&cluster)?;
        // The doorbell and the first records are after the region.
        let last = region.last().copied().unwrap_or_default() + 8;
        let supers = SUPER_COPIES.map(|block| block.0);
        // The blocks of the region are all alike, so a smaller scale samples only these.
        let sample = region.iter().copied().step_by(Scale::from_env().stride(1));
        let others = (region[0]..=last).filter(|block| !region.contains(block));
        for block in supers.into_iter().chain(sample).chain(others) {
            let before = read_block(&cluster, block)?;
            write_block(&cluster, block, &rng.bytes(BLOCK_BYTES))?;
            status_and_dump_do_not_panic(&cluster, &format!("block {block} overwritten"))?;
            // A single corrupt block must not make a volume unreadable, or hide its last leader.
            let status = cluster.status()?;
            ensure(status.quorum_count == 2, || {
                format!("with block {block} overwritten: {status:?}")
            })?;
            write_block(&cluster, block, &before)?;
        }
        Ok(())
    }
}
