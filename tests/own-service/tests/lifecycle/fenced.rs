//! Fenced clients that need no fence, and the survivor of two hosts.

use super::*;

/// With this recovery time, only a report can free a client's lock.
pub(super) fn patient_voter(fixture: &Fixture, role: &str) -> Process {
    let map = write_file(fixture, "map", "client 127.0.0.2,127.0.0.1\n");
    let options = [&PATIENT[..], &QUICK[4..], &["--fence-map", &map]].concat();
    Process::start(trial(fixture, role, FENCED, &options))
}

#[test]
fn restore_frees_closed_and_dropped_clients_without_a_fence() {
    let fixture = Fixture::formatted("1");
    let mut leader = patient_voter(&fixture, "voter");
    let [mut closed, mut dropped] = [(); 2].map(|()| client(&fixture, FENCED));
    assert_eq!([closed.call("0"), dropped.call("1")], ["granted"; 2]);
    let export = write_file(&fixture, "export", "");
    fixture.expect(0, &["state", "export", "IMAGE", "--output", &export]);
    dropped.send("drop");
    dropped.wait_exit();
    assert_eq!(once(&fixture, FENCED, "2"), "granted");
    closed.close();
    leader.expect_clean_stop();
    // Their entries are still there.
    fixture.expect(0, &["state", "import", "IMAGE", &export, "--force"]);

    fixture.expect(0, &["format", "IMAGE", "--quorum-count", "1", "--force"]);
    fixture.expect(0, &["state", "import", "IMAGE", &export]);
    let listed = || {
        fixture.status()["application"]["fenced_clients"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(listed(), 2);
    let _leader = patient_voter(&fixture, "voter");
    wait::until("the voter's report", || listed() == 0);
    let mut next = client(&fixture, FENCED);
    assert_eq!([next.call("0"), next.call("1")], ["granted"; 2]);
}

#[test]
fn failed_close_is_reported_by_the_same_process() {
    let fixture = Fixture::formatted("1");
    let [mut leader, standby] = [(); 2].map(|()| {
        let mut voter = patient_voter(&fixture, "voter");
        voter.wait("connected");
        voter
    });
    let mut next = client(&fixture, FENCED);
    assert_eq!(next.call("1"), "granted");
    let mut writer = client(&fixture, &[FENCED[0], ("TIMEOUT_MS", "8000")]);
    assert_eq!(writer.call("0"), "granted");
    standby.freeze();
    leader.signal(Signal::KILL);
    leader.wait_exit();
    assert_eq!(writer.call("reopen"), "Err(TimedOut(None))");
    standby.signal(Signal::CONT);
    wait::until("the closed client's lock", || next.call("0") == "granted");
}

#[test]
fn writing_voter_closes_after_its_stop() {
    let fixture = Fixture::formatted("1");
    let mut leader = patient_voter(&fixture, "voter");
    leader.wait("connected");
    let mut standby = patient_voter(&fixture, "writer");
    assert_eq!(standby.result(), "open");
    await_status(
        &fixture,
        &[
            "Application: locks version 1",
            "needs an operator or a third voter",
        ],
    );
    standby.signal(Signal::TERM);
    assert_eq!(standby.result(), "Ok(())");
    assert_eq!(standby.wait_exit().code(), Some(0));
}

#[test]
fn survivor_fences_only_the_clients_that_it_lost_with_their_hosts_voter() {
    let fixture = Fixture::formatted("1");
    let map = write_file(&fixture, "map", "client 127.0.0.2,127.0.0.1\n");
    let options = [&QUICK[..], &KILL, &["--fence-map", &map]].concat();
    let mut leader = Process::start(trial(&fixture, "voter", FENCED, &options));
    let address = leader.wait("serving")["server_addr"].as_str().unwrap().to_owned();
    let (host, _) = address.split_once(':').unwrap();
    write_file(&fixture, "map", &format!("client 127.0.0.2\n{host}\n"));
    let mut survivor = voter(&fixture, FENCED, &options);
    let [mut lost, mut healthy] = [(); 2].map(|()| client(&fixture, FENCED));
    assert_eq!([lost.call("0"), healthy.call("1")], ["granted"; 2]);
    let rid = lost.call("rid");
    leader.freeze();
    lost.freeze();
    assert_eq!(survivor.wait("client_fenced")["client"], *rid);
    wait::until("the lost client's lock", || healthy.call("0") == "granted");

    // This loss may be the survivor's own isolation.
    healthy.freeze();
    await_status(&fixture, &["only while it hears another voter"]);
}
