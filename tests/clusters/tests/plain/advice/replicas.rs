//! Advice for two replicas and a witness.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::{Device, Mirrored};

use super::{Shell, advised};
use crate::mirror::paired;

const PROMOTE: &str = "mirror promote";
const WITNESS: &str = "mirror witness";

/// A host's shell, its `status` line with a configuration, and its `check` line with paths.
fn operator(hosts: &Mirrored, host: usize) -> (Shell, String, String) {
    let file = hosts.cluster.dir().join(format!("my db{host}.toml"));
    let [witness, replica] = [Device::Witness, Device::Copy].map(|device| hosts.path(host, device));
    fs::write(
        &file,
        format!("device = {witness:?}\ncopy = {replica:?}\nseat = {}", host + 1),
    )
    .unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let check: String = (hosts.command(host, "check WITNESS VOTER").get_args())
        .flat_map(|word| ["'", word.to_str().unwrap(), "' "])
        .collect();
    (Shell(hosts.command(host, "")), format!("status {file:?}"), check)
}

/// Replaces the lost host, and requires that it can take over with the data.
fn replace_and_fail_over(hosts: &mut Mirrored, lost: usize) -> Result<()> {
    hosts.boot(lost)?;
    hosts.wait_until_in_sync()?;
    hosts.kill(1 - lost)?;
    assert_eq!(hosts.run(lost, "kv get WITNESS town")?, "Athens");
    Ok(())
}

#[test]
fn suggests_promotion_after_losing_peer_and_witness() -> Result<()> {
    let (mut hosts, lost) = paired()?;
    let (shell, status, check) = operator(&hosts, 1 - lost);
    (0..2).try_for_each(|host| hosts.process(host).freeze())?;
    (0..2).try_for_each(|host| hosts.kill(host))?;
    hosts.delete(lost, Device::Witness)?;
    hosts.delete(lost, Device::Copy)?;
    fs::remove_dir_all(hosts.cluster.dir().join(format!("run{}", 1 - lost))).unwrap();
    let text = shell.attempt(&check).1;
    assert!(
        advised(&text, PROMOTE).is_some() && advised(&text, WITNESS).is_none(),
        "{text}"
    );
    shell.follow(&status, PROMOTE);
    hosts.boot(1 - lost)?;
    shell.follow(&check, WITNESS);
    replace_and_fail_over(&mut hosts, lost)
}

mod slow {
    use ostrakon_harness::cluster::log::Mark;

    use super::*;

    #[test]
    #[ignore = "slow"]
    fn suggests_promotion_even_after_witness_replacement() -> Result<()> {
        for survivor_leads in [true, false] {
            let (mut hosts, leader) = paired()?;
            let lost = if survivor_leads { 1 - leader } else { leader };
            let (shell, status, check) = operator(&hosts, 1 - lost);
            hosts.delete(lost, Device::Witness)?;
            let outdated = shell.advice(&status, WITNESS);
            hosts.wait_for(1 - lost, Mark::START, "impaired", |event| {
                event["part"] == "witness"
            })?;
            hosts.kill(lost)?;
            hosts.delete(lost, Device::Copy)?;
            shell.advice(&check, PROMOTE);
            shell.await_end(&check, WITNESS);
            shell.run(&outdated);
            shell.advice(&check, PROMOTE);
            let promote = shell.advice(&status, PROMOTE);
            hosts.kill(1 - lost)?;
            shell.run(&promote);
            shell.await_end(&status, PROMOTE);
            hosts.boot(1 - lost)?;
            replace_and_fail_over(&mut hosts, lost)?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn deleted_or_overwritten_witness_is_replaced() -> Result<()> {
        let (hosts, leader) = paired()?;
        let (shell, status, check) = operator(&hosts, leader);
        hosts.delete(leader, Device::Witness)?;
        shell.follow(&status, WITNESS);
        hosts.wait_until_in_sync()?;
        fs::write(hosts.path(leader, Device::Witness), vec![0xAA; 4 << 20]).unwrap();
        shell.advice(&check, WITNESS);
        let renew = shell.advice(&status, WITNESS);
        let (has_overwritten, refusal) = shell.attempt(&renew);
        assert!(
            !has_overwritten && refusal.contains("--force overwrites it"),
            "{refusal}"
        );
        shell.run(&format!("{renew} --force"));
        shell.await_end(&check, WITNESS);
        hosts.wait_until_in_sync().map(drop)
    }

    #[test]
    #[ignore = "slow"]
    fn suggests_promotion_after_losing_only_current_replica() -> Result<()> {
        let (mut hosts, lost) = paired()?;
        let (shell, status, _) = operator(&hosts, 1 - lost);
        hosts.stop(1 - lost)?;
        hosts.run(lost, "kv put WITNESS town Delphi")?;
        hosts.kill(lost)?;
        hosts.delete(lost, Device::Copy)?;
        let (other_shell, _, check) = operator(&hosts, lost);
        let text = other_shell.attempt(&check).1;
        assert!(text.contains("--copy REPLICA --accept-loss` there"), "{text}");
        shell.follow(&status, PROMOTE);
        hosts.boot(1 - lost)?;
        replace_and_fail_over(&mut hosts, lost)
    }

    #[test]
    #[ignore = "slow"]
    fn errors_suggest_remedy_for_taken_seat_and_refused_repair() -> Result<()> {
        let (mut hosts, _) = paired()?;
        let (shell, status, _) = operator(&hosts, 0);
        let third = format!(
            "check {:?} --copy {:?} --seat 1 --server-addr {}",
            hosts.path(2, Device::Witness),
            hosts.path(2, Device::Copy),
            hosts.cluster.free_addr()?
        );
        let text = Shell(hosts.command(2, "")).attempt(&third).1;
        assert!(
            text.contains("The other seat is in use too") && !text.contains("--seat 2"),
            "{text}"
        );
        // A stall of the machine may have begun a resync meanwhile.
        hosts.wait_until_in_sync()?;
        hosts.stop(1)?;
        hosts.run(0, "kv put WITNESS town Athens")?;
        hosts.stop(0)?;
        let repair = status.replacen("status", "kv repair --voters-are-stopped", 1);
        let convert = shell.advice(&repair, "mirror convert");
        shell.follow(&repair, "mirror undo");
        shell.run(&repair);
        shell.run(&status.replacen("status", "grow --size 24M --voters-are-stopped", 1));
        shell.run(&convert);
        hosts.delete(1, Device::Copy)?;
        hosts.boot(0)?;
        replace_and_fail_over(&mut hosts, 1)
    }
}
