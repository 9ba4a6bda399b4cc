//! Several promotions in turn.

use std::fs;

use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::wait::retry;

use super::{await_output, expect_output, has_town, paired};

const PROMOTE: &str = "mirror promote WITNESS --copy COPY --accept-loss";

fn serve(hosts: &mut Mirrored, host: usize, town: &str) -> Result<()> {
    hosts.boot(host)?;
    hosts.run(host, &format!("kv put WITNESS town {town}"))?;
    hosts.stop(host)
}

/// The next promotion reads both ranks from the witness, so a report of one host is not enough.
fn wait_for_split_brain(hosts: &Mirrored) -> Result<()> {
    retry("split brain on the witness", || {
        let status = hosts.status(0)?;
        ensure(status["mirror"]["split_brain"] == true, || status.to_string())
    })?;
    await_output(hosts, 0, 0, "status WITNESS", "split brain")
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn conflicting_promotions_are_reported_and_last_one_survives() -> Result<()> {
        let (mut hosts, _) = paired()?;
        (0..2).try_for_each(|host| hosts.process(host).freeze())?;
        (0..2).try_for_each(|host| hosts.kill(host))?;
        for (host, town) in [(0, "Delphi"), (1, "Sparta")] {
            hosts.run(host, PROMOTE)?;
            serve(&mut hosts, host, town)?;
        }
        // Replica 0 still looks standalone, and the new witness knows nothing of replica 1.
        let witness = hosts.path(0, Device::Witness);
        fs::remove_file(witness).unwrap();
        hosts.run(0, "mirror witness WITNESS --copy COPY")?;
        expect_output(&hosts, 0, 0, PROMOTE, "was promoted earlier")?;
        expect_output(&hosts, 0, 0, PROMOTE, "already the only up-to-date replica")?;
        serve(&mut hosts, 0, "Thebes")?;
        (0..2).try_for_each(|host| hosts.start(host))?;
        wait_for_split_brain(&hosts)?;
        (0..2).try_for_each(|host| hosts.kill(host))?;

        hosts.run(0, PROMOTE)?;
        (0..2).try_for_each(|host| hosts.boot(host))?;
        let leader = hosts.wait_until_in_sync()?;
        hosts.kill(leader)?;
        has_town(&hosts, 1 - leader, "Thebes")
    }

    #[test]
    #[ignore = "slow"]
    fn promotions_after_witness_loss_do_not_override_later_promotion() -> Result<()> {
        let (mut hosts, _) = paired()?;
        (0..2).try_for_each(|host| hosts.process(host).freeze())?;
        (0..2).try_for_each(|host| hosts.kill(host))?;
        for (host, town) in [(0, "Delphi"), (0, "Sparta"), (1, "Thebes")] {
            hosts.delete(host, Device::Witness)?;
            hosts.run(host, PROMOTE)?;
            hosts.run(host, "mirror witness WITNESS --copy COPY")?;
            serve(&mut hosts, host, town)?;
        }
        hosts.boot(1)?;
        hosts.start(0)?;
        wait_for_split_brain(&hosts)?;
        (0..2).try_for_each(|host| hosts.kill(host))?;

        hosts.run(1, PROMOTE)?;
        (0..2).rev().try_for_each(|host| hosts.boot(host))?;
        let leader = hosts.wait_until_in_sync()?;
        hosts.kill(leader)?;
        has_town(&hosts, 1 - leader, "Thebes")
    }
}
