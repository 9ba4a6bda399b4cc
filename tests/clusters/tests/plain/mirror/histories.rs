//! A resync overwrites a replica only if nothing is lost, or the operator gave it up.

use std::fs;

use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Device, Mirrored};

use super::{await_output, expect_output, has_town, kill_both, paired};

const PROMOTE: &str = "mirror promote WITNESS --copy COPY --accept-loss";
const PROMOTE_WITHOUT_WITNESS: &str = "mirror promote absent --copy COPY --accept-loss";

/// Waits until both hosts know of the split brain, and resolves it as `status` advises.
fn keep(hosts: &mut Mirrored, kept: usize) -> Result<()> {
    for host in 0..2 {
        for seat in 1..=2 {
            await_output(
                hosts,
                host,
                0,
                "status COPY",
                &format!("To keep replica {seat}, at revision"),
            )?;
        }
    }
    await_output(
        hosts,
        kept,
        0,
        "status WITNESS",
        "run on this host: `ostrakon mirror promote /",
    )?;
    kill_both(hosts)?;
    expect_output(hosts, kept, 0, PROMOTE, "will be overwritten")?;
    [kept, 1 - kept]
        .into_iter()
        .try_for_each(|host| hosts.boot(host))?;
    hosts.wait_until_in_sync().map(drop)
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn promoted_replica_does_not_overwrite_peer_with_later_writes() -> Result<()> {
        let (mut hosts, _) = paired()?;
        hosts.stop(1)?;
        expect_output(&hosts, 1, 3, PROMOTE, "still run")?;
        hosts.run(0, "kv put WITNESS town Delphi")?;
        hosts.kill(0)?;
        expect_output(
            &hosts,
            1,
            0,
            PROMOTE_WITHOUT_WITNESS,
            "could not check that the other voter has stopped",
        )?;
        hosts.boot(0)?;
        hosts.run(0, "kv put WITNESS town Sparta")?;
        hosts.start(1)?;
        keep(&mut hosts, 0)?;
        has_town(&hosts, 1, "Sparta")
    }

    #[test]
    #[ignore = "slow"]
    fn reattached_diverged_replica_does_not_stop_leader_and_can_be_deleted() -> Result<()> {
        let (mut hosts, _) = paired()?;
        hosts.stop(1)?;
        hosts.stop(0)?;
        let promoted = hosts.run(1, PROMOTE_WITHOUT_WITNESS)?;
        let revision = promoted
            .split("continues at ")
            .nth(1)
            .unwrap()
            .split('.')
            .next()
            .unwrap();
        let replica = hosts.path(1, Device::Copy);
        fs::rename(&replica, replica.with_extension("removed")).unwrap();
        (0..2).try_for_each(|host| hosts.boot(host))?;
        hosts.wait_until_in_sync()?;
        hosts.stop(1)?;
        hosts.run(0, "kv put WITNESS town Delphi")?;
        fs::rename(replica.with_extension("removed"), &replica).unwrap();
        hosts.boot(1)?;
        await_output(
            &hosts,
            0,
            0,
            "status WITNESS",
            &format!("To keep replica 2, at revision {revision},"),
        )?;
        has_town(&hosts, 1, "Delphi")?;
        hosts.stop(1)?;
        hosts.delete(1, Device::Copy)?;
        hosts.boot(1)?;
        let leader = hosts.wait_until_in_sync()?;
        hosts.kill(leader)?;
        has_town(&hosts, 1 - leader, "Delphi")
    }
}

/// A stall of one second ends a pairing.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn restored_host_that_serves_first_does_not_overwrite_newer_replica() -> Result<()> {
        let (mut hosts, _) = paired()?;
        // With the witness restored too, nothing can reveal the rollback before the host serves.
        let devices = [Device::Copy, Device::Witness].map(|device| hosts.path(0, device));
        let snapshots = devices.each_ref().map(|path| fs::read(path).unwrap());
        for town in ["Delphi", "Sparta"] {
            hosts.run(0, &format!("kv put WITNESS town {town}"))?;
        }
        kill_both(&mut hosts)?;
        for (path, bytes) in devices.iter().zip(snapshots) {
            fs::write(path, bytes).unwrap();
        }
        hosts.boot(0)?;
        has_town(&hosts, 0, "Athens")?;
        hosts.start(1)?;
        keep(&mut hosts, 1)?;
        has_town(&hosts, 0, "Sparta")
    }
}
