//! Lost, stale and corrupt devices.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::wait::retry;
use serde_json::Value;

use super::{await_output, expect_output, has_town, kill_both, paired};

const BLOCK_BYTES: usize = 4096;

fn revision(hosts: &Mirrored, host: usize) -> Result<u64> {
    let lines = hosts.run(host, "kv get WITNESS town --json")?;
    let outcome: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    Ok(outcome["revision"].as_u64().unwrap())
}

/// Starts a host whose replica is out of date, and checks that it says so and does not serve.
fn start_stale_replica(hosts: &mut Mirrored, host: usize) -> Result<()> {
    let mark = hosts.cluster.log().mark();
    hosts.start(host)?;
    let waits = |copies: &Value| {
        copies["obstacle"]
            .as_str()
            .is_some_and(|why| why.contains("Wait for that host"))
    };
    hosts.wait_for(host, mark, "copies", waits)?;
    let served = hosts.cluster.log().find(mark, |record| {
        (record.event.kind == Kind::Other("store_ready".into())).then_some(())
    });
    assert_eq!(served, None);
    Ok(())
}

#[test]
fn restored_replica_waits_for_current_replica() -> Result<()> {
    let (mut hosts, restored) = paired()?;
    let current = 1 - restored;
    let path = hosts.path(restored, Device::Copy);
    hosts.stop(current)?;
    hosts.stop(restored)?;
    let snapshot = fs::read(&path).unwrap();
    [restored, current]
        .into_iter()
        .try_for_each(|host| hosts.boot(host))?;
    hosts.wait_until_in_sync()?;
    hosts.run(current, "kv put WITNESS town Delphi")?;
    [restored, current]
        .into_iter()
        .try_for_each(|host| hosts.stop(host))?;
    fs::write(&path, snapshot).unwrap();
    expect_output(&hosts, restored, 0, "status WITNESS", "is out of date")?;
    start_stale_replica(&mut hosts, restored)?;
    expect_output(
        &hosts,
        restored,
        3,
        "mirror convert WITNESS --copy COPY --voters-are-stopped",
        "is an out-of-date replica",
    )?;
    expect_output(
        &hosts,
        restored,
        10,
        "kv export COPY --salvage",
        "this replica is out of date",
    )?;
    hosts.boot(current)?;
    hosts.wait_until_in_sync()?;
    has_town(&hosts, restored, "Delphi")
}

#[test]
fn hosts_start_without_witness_and_adopt_replacement() -> Result<()> {
    let (mut hosts, _) = paired()?;
    hosts.delete(0, Device::Witness)?;
    kill_both(&mut hosts)?;
    hosts.start(0)?;
    hosts.boot(1)?;
    hosts.run(0, "kv put WITNESS town Delphi")?;
    expect_output(
        &hosts,
        1,
        2,
        "kv export WITNESS --salvage",
        "Specify this host's replica",
    )?;
    hosts.run(1, "mirror witness WITNESS --copy COPY")?;
    let leader = hosts.wait_until_in_sync()?;
    hosts.kill(leader)?;
    has_town(&hosts, 1 - leader, "Delphi")
}

#[test]
fn witness_that_is_mounted_after_start_allows_failover() -> Result<()> {
    let (mut hosts, _) = paired()?;
    kill_both(&mut hosts)?;
    let witness = hosts.path(0, Device::Witness);
    let unmounted = witness.with_extension("unmounted");
    fs::rename(&witness, &unmounted).unwrap();
    hosts.start(0)?;
    hosts.boot(1)?;
    hosts.run(0, "kv put WITNESS town Delphi")?;
    // The first status that shows both replicas as paired must already report the missing witness.
    let paired = retry("two paired replicas", || {
        let status = hosts.status(0)?;
        let mut paired = status["leader"]["hosts"].as_array().cloned().unwrap_or_default();
        paired.retain(|host| host["copy"] == "paired");
        ensure(paired.len() == 2, || status.to_string()).map(|()| paired)
    })?;
    assert!(
        paired.iter().any(|host| !host["impaired"]["witness"].is_null()),
        "{paired:?}"
    );
    fs::rename(&unmounted, &witness).unwrap();
    let leader = hosts.wait_until_in_sync()?;
    hosts.kill(leader)?;
    has_town(&hosts, 1 - leader, "Delphi")
}

/// The blocks of a replica that hold this text.
fn blocks_with(hosts: &Mirrored, host: usize, text: &str) -> Vec<usize> {
    let bytes = fs::read(hosts.path(host, Device::Copy)).unwrap();
    let has_text = |block: &[u8]| block.windows(text.len()).any(|bytes| bytes == text.as_bytes());
    let blocks = bytes.chunks(BLOCK_BYTES).enumerate();
    blocks
        .filter(|(_, block)| **block != [0; BLOCK_BYTES] && has_text(block))
        .map(|(at, _)| at)
        .collect()
}

#[test]
fn resync_repairs_corrupt_blocks_of_either_replica() -> Result<()> {
    let (mut hosts, _) = paired()?;
    for (corrupt, text) in [(0, "Olympia"), (1, "Corinth")] {
        hosts.run(0, &format!("kv put WITNESS town {text}"))?;
        kill_both(&mut hosts)?;
        let blocks = blocks_with(&hosts, corrupt, text);
        let mark = hosts.cluster.log().mark();
        let file = File::options()
            .write(true)
            .open(hosts.path(corrupt, Device::Copy))
            .unwrap();
        // One of the log's two blocks, so the store opens whichever host leads.
        file.write_all_at(&[0xAA; BLOCK_BYTES], (blocks[0] * BLOCK_BYTES) as u64)
            .unwrap();
        file.sync_all().unwrap();
        hosts.boot(0)?;
        hosts.boot(1)?;
        hosts.wait_for(0, mark, "copies", |copies| copies["count"] == 2)?;
        hosts.wait_until_in_sync()?;
        has_town(&hosts, 1, text)?;
        for host in 0..2 {
            let bytes = fs::read(hosts.path(host, Device::Copy)).unwrap();
            assert!(bytes[blocks[0] * BLOCK_BYTES..][..BLOCK_BYTES] != [0xAA; BLOCK_BYTES]);
        }
    }
    Ok(())
}

/// Two replicas with a long value, which is in pages, and not in the cache of their leader.
fn with_long_value() -> Result<(Mirrored, usize, String)> {
    let (hosts, _) = paired()?;
    let long = "Marathon".repeat(2_000);
    hosts.run(0, &format!("kv put WITNESS long {long}"))?;
    for _ in 0..2 {
        hosts.run(0, "move WITNESS")?;
        hosts.wait_until_in_sync()?;
    }
    let leader = hosts.wait_until_in_sync()?;
    Ok((hosts, leader, long))
}

fn corrupt_long_value(hosts: &Mirrored, host: usize) {
    let file = File::options()
        .write(true)
        .open(hosts.path(host, Device::Copy))
        .unwrap();
    for at in blocks_with(hosts, host, "Marathon") {
        file.write_all_at(b"rot", (at * BLOCK_BYTES + 2_000) as u64)
            .unwrap();
    }
    file.sync_all().unwrap();
}

/// The damage must be in place before the scrub, which reads a page every 10 s, has cached one.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn corrupt_leader_page_is_repaired_on_read() -> Result<()> {
        let (mut hosts, leader, long) = with_long_value()?;
        corrupt_long_value(&hosts, leader);
        assert!(hosts.run(leader, "kv get WITNESS long")? == long);
        hosts.wait_for(leader, Mark::START, "copies", |copies| {
            copies["healed_blocks"].as_u64() > Some(0)
        })?;
        hosts.stop(1 - leader)?;
        hosts.stop(leader)?;
        expect_output(&hosts, leader, 0, "kv verify COPY", "the store is whole")
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn stale_replica_serves_only_after_promotion_with_higher_revisions() -> Result<()> {
        let (mut hosts, current) = paired()?;
        let old = 1 - current;
        hosts.kill(old)?;
        hosts.run(current, "kv put WITNESS town Delphi")?;
        await_output(
            &hosts,
            current,
            0,
            "status WITNESS",
            "the only up-to-date replica",
        )?;
        let lost = revision(&hosts, current)?;
        hosts.kill(current)?;
        let mistyped = format!(
            "mount WITNESS --copy typo --seat {} --server-addr 127.0.0.1:1",
            current + 1
        );
        expect_output(
            &hosts,
            current,
            3,
            &mistyped,
            "has the only up-to-date replica, but typo is missing",
        )?;
        start_stale_replica(&mut hosts, old)?;
        expect_output(
            &hosts,
            old,
            0,
            "status WITNESS",
            &format!("Only seat {}", current + 1),
        )?;
        let promote = "mirror promote WITNESS --copy COPY";
        expect_output(
            &hosts,
            old,
            3,
            &format!("{promote} --accept-loss"),
            "in use on this host",
        )?;
        hosts.kill(old)?;
        expect_output(&hosts, old, 3, promote, "with --accept-loss")?;
        hosts.run(old, &format!("{promote} --accept-loss"))?;
        // The lost replica returns first, still marked as standalone.
        start_stale_replica(&mut hosts, current)?;
        hosts.kill(current)?;
        hosts.boot(old)?;
        has_town(&hosts, old, "Athens")?;
        hosts.run(old, "kv put WITNESS town Sparta")?;
        assert!(revision(&hosts, old)? > lost + 1_000_000);
        // The operator prefers the other replica after all.
        let given = revision(&hosts, old)?;
        hosts.kill(old)?;
        hosts.run(current, &format!("{promote} --accept-loss"))?;
        [current, old].into_iter().try_for_each(|host| hosts.boot(host))?;
        hosts.wait_until_in_sync()?;
        let healed = hosts.cluster.log().find(Mark::START, |record| {
            record.event.object["healed_blocks"]
                .as_u64()
                .filter(|&count| count > 0)
        });
        assert_eq!(healed, None, "no block was damaged");
        hosts.kill(current)?;
        assert!(revision(&hosts, old)? > given + 1_000_000);
        has_town(&hosts, old, "Delphi")
    }

    #[test]
    #[ignore = "slow"]
    fn corruption_is_reported_while_degraded_and_repaired_later() -> Result<()> {
        let (mut hosts, leader, long) = with_long_value()?;
        hosts.kill(1 - leader)?;
        corrupt_long_value(&hosts, leader);
        assert!(hosts.run(leader, "kv get WITNESS long").is_err());
        await_output(&hosts, leader, 0, "status WITNESS", "start it before any repair")?;
        expect_output(&hosts, leader, 1, "check WITNESS", "of the store is corrupt")?;
        expect_output(&hosts, leader, 1, "kv verify COPY", "Keep both hosts running")?;
        hosts.start(1 - leader)?;
        hosts.wait_until_in_sync()?;
        await_output(&hosts, leader, 0, "kv get WITNESS long", &long)
    }
}

#[test]
fn standalone_leader_resyncs_from_its_deleted_replica_without_an_export() -> Result<()> {
    let (mut hosts, leader) = paired()?;
    let standby = 1 - leader;
    hosts.stop(standby)?;
    hosts.run(leader, "kv put WITNESS town Delphi")?;

    hosts.delete(leader, Device::Copy)?;
    let mark = hosts.cluster.log().mark();
    hosts.boot(standby)?;
    // The leader gives up the deleted file once the other replica has everything.
    hosts.wait_for(standby, mark, "store_ready", |_| true)?;
    hosts.wait_until_in_sync()?;

    let status = hosts.run(standby, "status WITNESS")?;
    assert!(!status.contains(".abandoned-"), "{status}");
    has_town(&hosts, standby, "Delphi")
}
