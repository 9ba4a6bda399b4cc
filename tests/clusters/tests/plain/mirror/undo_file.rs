//! A resync waits for its undo file, and `--undo-dir` moves that file.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::wait::retry;

use super::resync::overwrite_with_undo;
use super::signals::await_gauge;
use super::{await_output, bare, expect_output, has_town, paired};

const WAITING: &str = "it needs the standby's undo file";
const OPT_OUT: &str = "--require-undo=false";

/// Puts an unrelated file at the path of a host's undo file.
fn block_undo_file(hosts: &Mirrored, host: usize) -> PathBuf {
    let path = hosts.path(host, Device::Copy).with_extension("undo");
    fs::write(&path, "notes").unwrap();
    path
}

fn start_with(hosts: &mut Mirrored, host: usize, options: &str) -> Result<()> {
    let usual = hosts.options.clone();
    hosts.options = format!("{usual} {options}");
    let started = hosts.start(host);
    hosts.options = usual;
    started
}

/// Host 0 leads with these options, and has a key that the stopped host 1 has missed.
fn degraded(options: &str) -> Result<Mirrored> {
    let mut hosts = bare()?;
    hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
    start_with(&mut hosts, 0, options)?;
    retry("a leader", || hosts.run(0, "kv put WITNESS town Athens"))?;
    hosts.boot(1)?;
    hosts.wait_until_in_sync()?;

    hosts.stop(1)?;
    retry("a standalone leader", || {
        hosts.run(0, "kv put WITNESS town Salamis")
    })?;
    Ok(hosts)
}

fn has_missed_key(hosts: &Mirrored) -> bool {
    let replica = fs::read(hosts.path(1, Device::Copy)).unwrap();
    replica.windows(7).any(|bytes| bytes == b"Salamis")
}

#[test]
fn resync_runs_without_its_undo_file_if_both_hosts_opt_out() -> Result<()> {
    let mut hosts = degraded(OPT_OUT)?;
    let foreign = block_undo_file(&hosts, 1);
    start_with(&mut hosts, 1, OPT_OUT)?;
    hosts.wait_until_in_sync()?;
    assert_eq!(fs::read(&foreign).unwrap(), b"notes");
    expect_output(&hosts, 1, 1, "check WITNESS VOTER", "the undo file")?;

    block_undo_file(&hosts, 0);
    hosts.run(0, "move WITNESS").map(drop)
}

#[test]
fn blank_replica_needs_no_undo_file() -> Result<()> {
    let mut hosts = degraded("")?;
    block_undo_file(&hosts, 1);
    hosts.delete(1, Device::Copy)?;
    hosts.boot(1)?;
    hosts.wait_until_in_sync().map(drop)
}

#[test]
fn move_and_drill_refuse_a_host_that_could_not_be_resynced() -> Result<()> {
    let (hosts, leader) = paired()?;
    for (blocked, lines) in [
        (leader, &["move WITNESS", "drill WITNESS"][..]),
        (1 - leader, &["drill WITNESS"]),
    ] {
        let mark = hosts.cluster.log().mark();
        let foreign = block_undo_file(&hosts, blocked);
        hosts.wait_for(blocked, mark, "copies", |copies| {
            copies["undo_obstacle"].is_string()
        })?;
        // A report that was sent later shows that the leader has this one.
        await_output(&hosts, leader, 0, "status WITNESS", "cannot be created")?;

        for line in lines {
            expect_output(&hosts, leader, 3, line, "could not be resynced: the undo file")?;
        }
        assert_eq!(hosts.wait_until_in_sync()?, leader);
        fs::remove_file(foreign).unwrap();
    }
    await_output(&hosts, leader, 0, "move WITNESS", "replicas in sync")
}

#[test]
fn offline_tools_find_the_undo_file_in_the_named_directory() -> Result<()> {
    let (mut hosts, _) = paired()?;
    (0..2).try_for_each(|host| hosts.stop(host))?;
    let volume = hosts.status(0)?["volume"].as_str().unwrap().to_owned();
    let directory = hosts.cluster.dir().join("vault");
    let moved = directory.join(format!("{volume}-seat1.undo"));
    fs::create_dir(&directory).unwrap();
    fs::rename(overwrite_with_undo(&hosts, 0), &moved).unwrap();
    let configuration = format!(
        "device = {:?}\ncopy = {:?}\nundo-dir = {directory:?}\n",
        hosts.path(0, Device::Witness),
        hosts.path(0, Device::Copy)
    );
    let file = hosts.cluster.dir().join("pair.toml");
    fs::write(&file, configuration).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();

    expect_output(
        &hosts,
        0,
        1,
        "kv verify COPY",
        "name its directory with --undo-dir",
    )?;
    hosts.run(0, "kv verify --undo-dir vault COPY")?;
    hosts.run(0, "kv verify pair.toml")?;
    expect_output(
        &hosts,
        0,
        10,
        "kv export COPY --salvage --undo-dir vault",
        "Athens",
    )?;

    hosts.run(0, "mirror promote pair.toml --accept-loss")?;
    assert!(!moved.exists());
    hosts.boot(0)?;
    has_town(&hosts, 0, "Athens")
}

/// A resync counts as waiting after three attempts, which are seconds apart.
mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn resync_waits_for_its_undo_file_unless_both_hosts_opt_out() -> Result<()> {
        for [leader, standby] in [["", ""], ["", OPT_OUT], [OPT_OUT, ""]] {
            let mut hosts = degraded(&format!("{leader} --metrics-file metrics"))?;
            let foreign = block_undo_file(&hosts, 1);
            start_with(&mut hosts, 1, standby)?;
            await_output(&hosts, 0, 0, "status WITNESS", WAITING)?;
            assert!(!has_missed_key(&hosts));

            // The alert for one replica needs both values.
            await_gauge(&hosts, "ostrakon_copies", 1)?;
            await_gauge(&hosts, "ostrakon_swept_percent", 0)?;
            // Each would otherwise wait for a day.
            for command in ["move", "drill"] {
                let line = format!("{command} WITNESS --wait-ms 86400000");
                await_output(&hosts, 0, 3, &line, "undo file")?;
            }

            fs::remove_file(foreign).unwrap();
            hosts.wait_until_in_sync()?;
            assert!(has_missed_key(&hosts));
        }
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn status_names_the_remedy_for_a_deleted_undo_file() -> Result<()> {
        let mut hosts = degraded("")?;
        fs::remove_file(overwrite_with_undo(&hosts, 1)).unwrap();
        hosts.start(1)?;
        retry("the remedy", || {
            let status = hosts.run(0, "status WITNESS")?;
            let texts = [WAITING, "its undo file is missing", "`rm REPLICA`"];
            ensure(texts.iter().all(|text| status.contains(text)), || status)
        })?;

        hosts.run(0, "kv verify COPY")?;
        hosts.stop(1)?;
        hosts.delete(1, Device::Copy)?;
        hosts.boot(1)?;
        hosts.wait_until_in_sync()?;
        assert!(has_missed_key(&hosts));
        Ok(())
    }
}
