//! Setup, conversion, and what is refused.

use std::fs;

use ostrakon_harness::cluster::Options;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::Result;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;

use super::{bare, expect_output, has_town, paired};

const STOPPED: &str = "WITNESS --copy COPY --voters-are-stopped";

fn contents(hosts: &Mirrored) -> [Vec<u8>; 2] {
    [Device::Copy, Device::Witness].map(|device| fs::read(hosts.path(0, device)).unwrap())
}

fn has_text(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

/// Runs a line while an ordinary volume has a leader, and returns its output.
fn with_leader(hosts: &mut Mirrored, volume: &str, line: &str) -> Result<String> {
    let voter = format!(
        "mount {volume} --json --seat 1 --server-addr {}",
        hosts.cluster.free_addr()?
    );
    let mut command = hosts.command(0, &format!("{voter} --io-timeout-ms 500"));
    command.stdout(std::process::Stdio::piped());
    let mount = hosts.cluster.start("ordinary", Options::default(), command)?;
    hosts.cluster.wait_event(mount, Kind::Connected, Mark::START)?;
    let output = hosts.run(0, line)?;
    hosts.cluster.get_mut(mount).terminate()?;
    hosts.cluster.wait_clean_exit(mount).map(|()| output)
}

/// Starts both hosts, changes the key, and leaves host 0 with the only up-to-date replica.
fn use_both_replicas(hosts: &mut Mirrored) -> Result<()> {
    (0..2).try_for_each(|host| hosts.boot(host))?;
    hosts.wait_until_in_sync()?;
    has_town(hosts, 1, "Athens")?;
    expect_output(hosts, 0, 3, &format!("mirror undo {STOPPED}"), "is still running")?;
    hosts.stop(1)?;
    hosts.run(0, "kv put WITNESS town Delphi")?;
    hosts.stop(0)?;
    expect_output(
        hosts,
        1,
        3,
        &format!("mirror undo {STOPPED}"),
        "not known to be the only up-to-date replica",
    )
}

#[test]
fn converts_shared_volume_to_witness_and_back() -> Result<()> {
    let mut hosts = bare()?;
    hosts.run(0, "format WITNESS --size 16M --quorum-count 1 --store --no-fence")?;
    with_leader(&mut hosts, "WITNESS", "kv put WITNESS town Athens")?;
    expect_output(&hosts, 0, 2, "mount WITNESS VOTER", "ostrakon mirror convert")?;
    expect_output(
        &hosts,
        0,
        3,
        "mirror convert WITNESS --copy COPY",
        "--voters-are-stopped",
    )?;
    hosts.run(0, &format!("mirror convert {STOPPED}"))?;
    let [copy, witness] = contents(&hosts);
    assert!(has_text(&copy, "Athens") && !has_text(&witness, "Athens") && witness.len() <= 4 << 20);
    use_both_replicas(&mut hosts)?;
    hosts.run(0, &format!("mirror undo {STOPPED} --onto-witness"))?;
    assert_eq!(
        with_leader(&mut hosts, "WITNESS", "kv get WITNESS town")?,
        "Delphi"
    );
    Ok(())
}

#[test]
fn converts_volume_to_replica_grows_and_converts_back() -> Result<()> {
    let mut hosts = bare()?;
    hosts.run(0, "format COPY --size 16M --quorum-count 1 --store --no-fence")?;
    with_leader(&mut hosts, "COPY", "kv put COPY town Athens")?;
    hosts.run(0, &format!("mirror convert {STOPPED}"))?;
    use_both_replicas(&mut hosts)?;
    hosts.run(0, &format!("mirror undo {STOPPED}"))?;
    let copy = fs::File::options().write(true).open(hosts.path(0, Device::Copy));
    copy.and_then(|copy| copy.set_len(24 << 20)).unwrap();
    hosts.run(0, "grow COPY --voters-are-stopped")?;
    hosts.run(0, &format!("mirror convert {STOPPED}"))?;
    expect_output(
        &hosts,
        1,
        3,
        "mount WITNESS VOTER",
        "different runs of `mirror convert`",
    )?;
    expect_output(
        &hosts,
        1,
        3,
        "mirror witness WITNESS --copy COPY",
        "replica is from the older run",
    )?;
    hosts.delete(1, Device::Copy)?;
    (0..2).try_for_each(|host| hosts.boot(host))?;
    hosts.wait_until_in_sync()?;
    hosts.kill(0)?;
    has_town(&hosts, 1, "Delphi")
}

#[test]
fn refuses_commands_that_modify_only_one_mirror_device() -> Result<()> {
    let hosts = bare()?;
    hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
    let before = contents(&hosts);
    for device in ["WITNESS", "COPY"] {
        for line in [
            "grow DEVICE --voters-are-stopped",
            "kv repair DEVICE --voters-are-stopped",
            "rekey DEVICE",
            "set-quorum-count DEVICE 2 --voters-are-stopped",
        ] {
            expect_output(&hosts, 0, 3, &line.replace("DEVICE", device), "replicated volume")?;
        }
    }
    for (code, line, expected) in [
        (
            3,
            "mirror create WITNESS --copy other --size 16M",
            "--force overwrites it",
        ),
        (3, "mirror create other --copy COPY", "--force"),
        (3, "mirror create other --copy other --size 16M", "the same file"),
        (3, "mirror create other --copy missing", "Add --size"),
        (
            3,
            "mirror witness WITNESS --copy COPY",
            "already a witness of this replica",
        ),
        (
            3,
            "mirror witness COPY --copy WITNESS",
            "expected this host's replica",
        ),
        (
            3,
            "mirror promote WITNESS --copy COPY",
            "already the only up-to-date replica",
        ),
        (1, "kv export WITNESS --output COPY", "choose another file"),
        (
            2,
            "seat WITNESS 1 --server-addr 127.0.0.1:1 --old-host-is-off",
            "the seat follows the replica",
        ),
        (3, "format WITNESS --quorum-count 1", "would destroy this"),
        (3, "format COPY --quorum-count 1", "would destroy this"),
        (2, "mount COPY VOTER", "expected the witness"),
        (2, "mount WITNESS VOTER --copy-addr [fe80::1%1]:341", "link-local"),
        (
            2,
            "mount WITNESS --seat 1 --server-addr 127.0.0.1:1",
            "with --copy FILE",
        ),
    ] {
        expect_output(&hosts, 0, code, line, expected)?;
    }
    assert!(before == contents(&hosts) && !hosts.cluster.dir().join("other").exists());
    Ok(())
}

#[test]
fn rejects_foreign_file_and_replica_of_other_seat() -> Result<()> {
    let (mut hosts, _) = paired()?;
    (0..2).try_for_each(|host| hosts.stop(host))?;
    let [first, second] = [0, 1].map(|host| hosts.path(host, Device::Copy));
    fs::write(&second, "a letter").unwrap();
    expect_output(&hosts, 1, 3, "mount WITNESS VOTER", "not empty")?;
    assert_eq!(fs::read(&second).unwrap(), b"a letter");
    fs::copy(first, second).unwrap();
    expect_output(&hosts, 1, 3, "mount WITNESS VOTER", "is the replica of seat 1")
}

#[test]
fn rejects_witness_as_replica_without_advice_to_erase_it() -> Result<()> {
    let (mut hosts, _) = paired()?;
    (0..2).try_for_each(|host| hosts.stop(host))?;
    fs::copy(hosts.path(1, Device::Witness), hosts.path(1, Device::Copy)).unwrap();
    expect_output(
        &hosts,
        1,
        3,
        "mount WITNESS VOTER",
        "no file. Set --copy to a path",
    )
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn interrupted_conversion_completes_on_rerun() -> Result<()> {
        if !is_installed("strace") {
            skipped::note("system calls", "strace is missing");
            return Ok(());
        }
        let mut hosts = bare()?;
        hosts.run(
            0,
            "format first --size 8M --clients-max 40 --quorum-count 1 --store --no-fence",
        )?;
        with_leader(&mut hosts, "first", "kv put first town Athens")?;
        let [copy, witness] = [Device::Copy, Device::Witness].map(|device| hosts.path(0, device));
        let convert = format!("mirror convert {STOPPED}");
        for volume in [&witness, &copy] {
            for sync in 1.. {
                for path in [&copy, &witness].into_iter().filter(|path| path.exists()) {
                    fs::remove_file(path).unwrap();
                }
                fs::copy(hosts.cluster.dir().join("first"), volume).unwrap();
                let kill = format!("inject=fdatasync:signal=KILL:when={sync}");
                let strace = [
                    "strace",
                    "-f",
                    "-o",
                    "/dev/null",
                    "-e",
                    "trace=fdatasync",
                    "-e",
                    &kill,
                ];
                if within(&strace, &hosts.command(0, &convert))
                    .status()
                    .unwrap()
                    .success()
                {
                    assert!(sync > 6, "{sync}");
                    break;
                }
                hosts.run(0, &convert)?;
                expect_output(&hosts, 0, 0, "status WITNESS --offline", "this is a witness")?;
                expect_output(&hosts, 0, 0, "kv export COPY --salvage", "Athens")?;
            }
        }
        Ok(())
    }
}
