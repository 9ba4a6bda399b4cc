//! What `status`, `check`, `drill` and the metrics say.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::wait::retry;

use super::{GAUGES, await_output, bare, expect_output, has_town, paired};

pub(super) fn await_gauge(hosts: &Mirrored, name: &str, value: u8) -> Result<()> {
    retry(name, || {
        let text = fs::read_to_string(hosts.cluster.dir().join("metrics")).unwrap_or_default();
        let is_match =
            |line: &str| line.starts_with(&format!("{name}{{")) && line.ends_with(&format!("}} {value}"));
        ensure(text.lines().any(is_match), || text.clone())
    })
}

#[test]
fn all_monitoring_outputs_report_replica_count() -> Result<()> {
    // On a disk, because `check` fails for a replica in memory.
    let mut hosts = Mirrored::new(binary_under_test(), None)?;
    hosts.options = bare()?.options;
    hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
    let plain = hosts.options.clone();
    hosts.options += " --metrics-file metrics";
    hosts.boot(0)?;
    hosts.options = plain;
    await_output(&hosts, 0, 0, "status WITNESS", "DEGRADED")?;
    await_output(&hosts, 0, 1, "check WITNESS VOTER", "the store is degraded")?;
    expect_output(
        &hosts,
        0,
        3,
        "drill WITNESS --wait-ms 1000",
        "the store is degraded",
    )?;
    await_gauge(&hosts, "ostrakon_copies", 1)?;

    hosts.can_stall = true;
    hosts.boot(1)?;
    hosts.wait_until_in_sync()?;
    expect_output(&hosts, 1, 0, "status WITNESS", "replicas in sync")?;
    // On a busy machine, `check` can take the witness for hung.
    retry("a clean check", || {
        expect_output(&hosts, 1, 0, "check WITNESS VOTER", "both replicas are in sync")
    })?;
    expect_output(&hosts, 1, 0, "drill WITNESS", "Both replicas are in sync again")?;
    for (gauge, value) in GAUGES.into_iter().zip([2, 100, 0]) {
        await_gauge(&hosts, gauge, value)?;
    }

    hosts.stall(1, Device::Copy)?;
    await_output(&hosts, 0, 0, "status WITNESS", "DEGRADED")?;
    await_output(&hosts, 0, 1, "check WITNESS VOTER", "the replica")?;
    await_gauge(&hosts, "ostrakon_copies", 1)?;
    hosts.release(1, Device::Copy)?;
    hosts.wait_until_in_sync().map(drop)
}

#[test]
fn lost_witness_is_reported_with_remedy() -> Result<()> {
    let (hosts, leader) = paired()?;
    hosts.delete(leader, Device::Witness)?;
    await_output(&hosts, leader, 0, "status WITNESS", "no other host can take over")?;
    await_output(
        &hosts,
        leader,
        1,
        "check WITNESS VOTER",
        "ostrakon mirror witness",
    )?;
    // A bare name could also be that of a service.
    let witness = hosts.path(leader, Device::Witness);
    for command in ["check", "move"] {
        let mut command = hosts.command(leader, command);
        command
            .arg(witness.file_name().unwrap())
            .current_dir(witness.parent().unwrap());
        let printed = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(!printed.contains("image file or configuration"), "{printed}");
    }
    has_town(&hosts, leader, "Athens")
}

#[test]
fn detects_cloned_witness() -> Result<()> {
    let (mut hosts, _) = paired()?;
    hosts.stop(1)?;
    let witness = hosts.path(0, Device::Witness);
    let clone = hosts.cluster.dir().join("clone");
    fs::copy(witness, clone).unwrap();
    let mut command = hosts.command(1, "mount clone VOTER --json");
    command.stdout(std::process::Stdio::piped());
    let mount = hosts.cluster.start("clone", Default::default(), command)?;
    let is_reported = |record: &Record| {
        let why = record.event.object.to_string();
        (record.node == mount && why.contains("does not show the writes of the other host")).then_some(())
    };
    hosts
        .cluster
        .wait(Mark::START, TEST_TIMEOUT, "a warning", is_reported)?;
    await_output(&hosts, 0, 0, "status WITNESS", "no other host can take over")?;
    has_town(&hosts, 0, "Athens")
}

#[test]
fn status_finds_a_leader_that_a_stale_witness_does_not_show() -> Result<()> {
    let (mut hosts, leader) = paired()?;
    hosts.stop(1 - leader)?;
    hosts.stop(leader)?;
    hosts.can_stall = true;
    for host in 0..2 {
        hosts.stall_writes(host, Device::Witness)?;
        hosts.start(host)?;
    }
    await_output(&hosts, 0, 0, "kv put WITNESS town Delphi", "")?;
    let status = hosts.status(0)?;
    let is_offered = status["leader"].to_string().contains("promote");
    hosts.with_logs(ensure(status["verdict"] != "down" && !is_offered, || {
        status.to_string()
    }))
}
