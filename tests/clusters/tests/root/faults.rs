//! A sample of the partial-failure matrix. `cargo xtask faults` runs all rows, and checks their timing.

use ostrakon_clusters::faults::{Fault, Program, Row, Victim, try_row};
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::mirrored::Mirrored;
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;

/// The rows run at once, because they mostly wait.
#[test]
#[ignore = "needs root"]
fn partially_failed_host_hands_over_or_reports_and_recovers() {
    if let Err(why) = Lan::new(0) {
        return skipped::note("half-dead hosts", &format!("no network namespaces: {why}"));
    }
    let mut rows = vec![
        (Program::Etcd, Victim::Leader, Fault::LinkAndAddressGone),
        (Program::Etcd, Victim::Both, Fault::LinkAndAddressGone),
        (Program::Etcd, Victim::Standby, Fault::DiskHangs),
        (Program::Etcd, Victim::Leader, Fault::RoomGone),
        (Program::Run, Victim::Leader, Fault::LinkHangs),
        (Program::Run, Victim::Leader, Fault::SecondNetworkFlaps),
        (Program::Run, Victim::Standby, Fault::DiskWritesHangOfThreeHosts),
        (Program::Run, Victim::Standby, Fault::Maintenance),
        (Program::Replicas, Victim::Standby, Fault::GatewayGone),
        (Program::Mount, Victim::Both, Fault::LastQuorumStops),
    ];
    match ostrakon_harness::processes::run("nft", &["--version"]) {
        Ok(_) => rows.push((Program::Run, Victim::Standby, Fault::PortRejected)),
        Err(why) => skipped::note("blocked ports", &format!("no nftables: {why}")),
    }
    if ostrakon_harness::processes::is_installed("openssl") {
        rows.push((Program::Etcd, Victim::Standby, Fault::CertificateExpired));
    } else {
        skipped::note("etcd with TLS", "openssl is missing");
    }
    // Voters run at real-time priority, so all rows at once would stall each other and the other suites.
    const PARALLEL_ROWS: usize = 4;
    for batch in rows.chunks(PARALLEL_ROWS) {
        std::thread::scope(|scope| {
            for &(program, victim, fault) in batch {
                let row = Row {
                    program,
                    victim,
                    fault,
                };
                scope.spawn(move || try_row(binary_under_test(), row).unwrap());
            }
        });
    }
}

#[test]
#[ignore = "needs root"]
fn witness_on_replica_host_degrades_verdict_except_on_loopback() {
    let lan = match Lan::new(3) {
        Ok(lan) => lan,
        Err(why) => return skipped::note("a local witness", &format!("no network namespaces: {why}")),
    };
    for (lan, words) in [(Some(lan), "share a filesystem"), (None, ": healthy\n")] {
        let mut hosts = Mirrored::new(binary_under_test(), lan).unwrap();
        hosts.create("8M").unwrap();
        until(words, || {
            hosts
                .run(0, "status WITNESS")
                .is_ok_and(|text| text.contains(words))
        });
    }
}

#[test]
#[ignore = "needs root"]
fn partitioned_standby_sees_the_leader_on_the_witness() {
    let lan = match Lan::new(3) {
        Ok(lan) => lan,
        Err(why) => return skipped::note("a partitioned standby", &format!("no network namespaces: {why}")),
    };
    let mut hosts = Mirrored::new(binary_under_test(), Some(lan)).unwrap();
    hosts.create("8M").unwrap();
    hosts.stop(1).unwrap();
    hosts.lan.as_ref().unwrap().isolate(1).unwrap();
    hosts.run(0, "kv put WITNESS town Delphi").unwrap();
    until("a live leader", || {
        (hosts.run(1, "status WITNESS"))
            .is_ok_and(|text| text.contains("is alive") && !text.contains("promote"))
    });
    let refusal = (hosts.run(1, "mirror promote WITNESS --copy COPY --accept-loss"))
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("has just written to the witness"), "{refusal}");
}
