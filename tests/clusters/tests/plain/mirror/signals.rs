//! What `status`, `check`, `drill` and the metrics say.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::PATIENCE;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::wait::retry;

use super::{GAUGES, bare, has_town, paired, says, will_say};

fn will_have_gauge(hosts: &Mirrored, name: &str, value: u8) -> Result<()> {
    retry(name, || {
        let text = fs::read_to_string(hosts.cluster.folder().join("metrics")).unwrap_or_default();
        let is_it =
            |line: &str| line.starts_with(&format!("{name}{{")) && line.ends_with(&format!("}} {value}"));
        ensure(text.lines().any(is_it), || text.clone())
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
    will_say(&hosts, 0, 0, "status WITNESS", "DEGRADED")?;
    will_say(&hosts, 0, 1, "check WITNESS VOTER", "the store is degraded")?;
    says(
        &hosts,
        0,
        3,
        "drill WITNESS --wait-ms 1000",
        "the store is degraded",
    )?;
    will_have_gauge(&hosts, "ostrakon_copies", 1)?;

    hosts.can_stall = true;
    hosts.boot(1)?;
    hosts.wait_for_two_copies()?;
    says(&hosts, 1, 0, "status WITNESS", "replicas in sync")?;
    says(&hosts, 1, 0, "check WITNESS VOTER", "both replicas are in sync")?;
    says(&hosts, 1, 0, "drill WITNESS", "Both replicas are in sync again")?;
    for (gauge, value) in GAUGES.into_iter().zip([2, 100, 0]) {
        will_have_gauge(&hosts, gauge, value)?;
    }

    hosts.stall(1, Device::Copy)?;
    will_say(&hosts, 0, 0, "status WITNESS", "DEGRADED")?;
    will_say(&hosts, 0, 1, "check WITNESS VOTER", "the replica")?;
    will_have_gauge(&hosts, "ostrakon_copies", 1)?;
    hosts.release(1, Device::Copy)?;
    hosts.wait_for_two_copies().map(drop)
}

#[test]
fn lost_witness_is_reported_with_remedy() -> Result<()> {
    let (hosts, leader) = paired()?;
    hosts.delete(leader, Device::Witness)?;
    will_say(&hosts, leader, 0, "status WITNESS", "no other host can take over")?;
    will_say(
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
        let said = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(!said.contains("no such configuration file"), "{said}");
    }
    has_town(&hosts, leader, "Athens")
}

#[test]
fn detects_cloned_witness() -> Result<()> {
    let (mut hosts, _) = paired()?;
    hosts.stop(1)?;
    let (witness, clone) = (
        hosts.path(0, Device::Witness),
        hosts.cluster.folder().join("clone"),
    );
    fs::copy(witness, clone).unwrap();
    let mut command = hosts.command(1, "mount clone VOTER --json");
    command.stdout(std::process::Stdio::piped());
    let mount = hosts.cluster.start("clone", Default::default(), command)?;
    let is_told = |record: &Record| {
        let why = record.event.object.to_string();
        (record.mount == mount && why.contains("does not show the writes of the other host")).then_some(())
    };
    hosts.cluster.wait(Mark::START, PATIENCE, "a warning", is_told)?;
    will_say(&hosts, 0, 0, "status WITNESS", "no other host can take over")?;
    has_town(&hosts, 0, "Athens")
}
