//! The return of a replica that a promotion gave up.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use ostrakon_core::store::tools::Origin;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::http;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::children;
use ostrakon_harness::wait::retry;
use rustix::process::{Signal, kill_process};

use super::{await_output, bare, expect_output, has_town};

const PROMOTE: &str = "mirror promote WITNESS --copy COPY --accept-loss";

/// Host 0 serves standalone, and has the key that host 1 has missed.
fn degraded() -> Result<Mirrored> {
    let mut hosts = bare()?;
    hosts.can_stall = true;
    hosts.create("16M")?;
    hosts.stop(1)?;
    hosts.run(0, "kv put WITNESS town Delphi")?;
    Ok(hosts)
}

/// The revision, a new lease's ID, and the term.
fn counters(hosts: &Mirrored, host: usize) -> Result<[u64; 3]> {
    let lease = hosts.run(host, "kv lease grant WITNESS 10s")?;
    let lines = hosts.run(host, "kv put WITNESS counter 1 --json")?;
    let outcome: serde_json::Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    Ok([
        outcome["revision"].as_u64().unwrap(),
        u64::from_str_radix(&lease, 16).unwrap(),
        hosts.status(host)?["server"]["term"].as_u64().unwrap(),
    ])
}

/// Starts host 0, and waits until it says that it lacks evidence.
fn start_unconfirmed(hosts: &mut Mirrored) -> Result<()> {
    let mark = hosts.cluster.log().mark();
    hosts.start(0)?;
    hosts.wait_for(0, mark, "copies", |copies| {
        copies["obstacle"]
            .as_str()
            .is_some_and(|why| why.contains("neither the witness nor"))
    })?;
    await_output(hosts, 0, 0, "status WITNESS", "--accept-loss")
}

/// Signals the child processes of host 0's voter, which include its gateway.
fn signal_gateway(hosts: &mut Mirrored, signal: Signal) {
    for child in children(hosts.process(0).pid()) {
        kill_process(child, signal).unwrap();
    }
}

/// The file that `status` names.
fn only_export(hosts: &Mirrored) -> Result<String> {
    retry("the export in the status", || {
        let status = hosts.status(1)?;
        let hosts = status["leader"]["hosts"].as_array().into_iter().flatten();
        let found: Vec<_> = hosts.filter_map(|host| host["exports"][0].as_str()).collect();
        ensure(found.len() == 1, || status.to_string()).map(|()| found[0].to_owned())
    })
}

const SPARTA: &str = "U3BhcnRh";

/// Calls a gateway for the key `town`.
fn town(hosts: &Mirrored, host: usize, call: &str, more: &str) -> Result<(u16, String)> {
    let body = format!(r#"{{"key":"dG93bg=="{more}}}"#);
    http::post(
        hosts.addr(host),
        &format!("/v3/kv/{call}"),
        &body,
        Duration::from_secs(3),
    )
}

fn put_sparta(hosts: &Mirrored, host: usize) -> Result<()> {
    retry("a put", || {
        let (status, body) = town(hosts, host, "put", &format!(r#","value":"{SPARTA}""#))?;
        ensure(status == 200, || body)
    })
}

/// The gateway may fail the request instead.
fn response_without_sparta(hosts: &Mirrored, host: usize) -> Option<String> {
    let (status, body) = town(hosts, host, "range", "").ok()?;
    (status == 200 && !body.contains(SPARTA)).then_some(body)
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn standalone_replica_waits_until_the_witness_or_the_operator_confirms_it() -> Result<()> {
        let mut hosts = degraded()?;
        hosts.kill(0)?;
        let witness = hosts.path(0, Device::Witness);
        fs::rename(&witness, witness.with_extension("away")).unwrap();
        hosts.run(0, PROMOTE)?;
        hosts.boot(0)?;
        hosts.kill(0)?;
        start_unconfirmed(&mut hosts)?;
        fs::rename(witness.with_extension("away"), &witness).unwrap();
        has_town(&hosts, 0, "Delphi")
    }

    #[test]
    #[ignore = "slow"]
    fn counters_rise_after_an_import_and_abandoned_keys_are_saved() -> Result<()> {
        let mut hosts = degraded()?;
        hosts.run(0, "kv export WITNESS --output backup")?;
        hosts.run(0, "kv import WITNESS backup --force")?;
        hosts.run(0, &format!("kv put WITNESS long {}", "Marathon".repeat(2_000)))?;
        let before = counters(&hosts, 0)?;
        hosts.stop(0)?;
        let replica = hosts.path(0, Device::Copy);
        let mut abandoned = fs::read(&replica).unwrap();
        let has = |block: &[u8], text: &[u8]| block.windows(text.len()).any(|bytes| bytes == text);
        for block in abandoned.chunks_mut(4_096) {
            if block[4..8] == *b"OSTR" && has(block, b"Marathon") && !has(block, b"town") {
                block[2_000] ^= 1;
            }
        }
        fs::write(&replica, &abandoned).unwrap();
        hosts.run(1, PROMOTE)?;
        hosts.boot(1)?;
        let after = counters(&hosts, 1)?;
        assert!(
            before.iter().zip(after).all(|(&old, new)| old < new),
            "{before:?} {after:?}"
        );

        hosts.boot(0)?;
        hosts.wait_until_in_sync()?;
        let export = only_export(&hosts)?;
        expect_output(&hosts, 1, 0, "status WITNESS", &export)?;
        let text = fs::read_to_string(&export).unwrap();
        assert!(
            text.contains("Delphi") && !text.contains(r#""lost_blocks":0"#),
            "{text}"
        );
        assert_eq!(fs::metadata(&export).unwrap().permissions().mode() & 0o777, 0o600);

        // The same disk returns again, and its export fails.
        hosts.stop(0)?;
        fs::write(&replica, &abandoned).unwrap();
        fs::remove_file(&export).unwrap();
        fs::create_dir(&export).unwrap();
        hosts.start(0)?;
        await_output(
            &hosts,
            1,
            0,
            "status WITNESS",
            &format!("cannot be saved to {export}"),
        )?;
        expect_output(&hosts, 0, 10, "kv export COPY --salvage", "Delphi")?;
        fs::remove_dir(&export).unwrap();
        hosts.wait_until_in_sync()?;
        assert_eq!(fs::read_to_string(&export).unwrap(), text);

        // It returns without any intact block of the store.
        hosts.stop(0)?;
        for block in abandoned
            .chunks_mut(4_096)
            .filter(|block| Origin::of(block[..].try_into().unwrap()).is_some())
        {
            // Another byte than above, or this would repair those blocks.
            block[2_001] ^= 1;
        }
        fs::write(&replica, &abandoned).unwrap();
        fs::remove_file(&export).unwrap();
        hosts.boot(0)?;
        hosts.wait_until_in_sync()?;
        assert!(
            fs::read_to_string(only_export(&hosts)?)
                .unwrap()
                .contains(r#""keys":0"#)
        );
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn gateway_of_a_paused_leader_does_not_move_to_the_promoted_history() -> Result<()> {
        let mut hosts = degraded()?;
        hosts.stall(0, Device::Witness)?;
        put_sparta(&hosts, 0)?;
        hosts.process(0).freeze()?;
        let paused = children(hosts.process(0).pid());
        signal_gateway(&mut hosts, Signal::STOP);
        hosts.run(1, PROMOTE)?;
        hosts.boot(1)?;
        hosts.run(1, "kv put WITNESS town Thebes")?;
        hosts.release(0, Device::Witness)?;
        hosts.process(0).thaw()?;
        await_output(&hosts, 1, 0, "status WITNESS", "To keep replica 1")?;
        signal_gateway(&mut hosts, Signal::CONT);

        // On a busy machine, the voter replaces its silent gateway. The new one has seen no other history.
        let response = response_without_sparta(&hosts, 0);
        let is_replaced = children(hosts.process(0).pid()) != paused;
        assert!(response.is_none() || is_replaced, "{response:?}");
        has_town(&hosts, 1, "Thebes")
    }

    #[test]
    #[ignore = "slow"]
    fn gateway_waits_if_its_leader_outlives_a_promotion_and_then_crashes() -> Result<()> {
        let mut hosts = degraded()?;
        hosts.boot(2)?;
        hosts.stall(0, Device::Witness)?;
        // On one machine, only a pause hides the leader from the command.
        hosts.process(0).freeze()?;
        hosts.run(1, PROMOTE)?;
        hosts.process(0).thaw()?;
        put_sparta(&hosts, 2)?;
        hosts.kill(0)?;
        hosts.boot(1)?;
        assert_eq!(response_without_sparta(&hosts, 2), None);
        hosts.release(0, Device::Witness)?;
        hosts.delete(0, Device::Copy)?;
        hosts.boot(0)?;
        put_sparta(&hosts, 2)
    }
}
