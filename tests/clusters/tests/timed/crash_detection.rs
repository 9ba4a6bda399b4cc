//! The other voters learn immediately that the leader's process has died, with no false positives.

use std::time::{Duration, Instant};

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::children;
use ostrakon_harness::wait;
use rustix::process::Signal;

/// A timeout takes at least 1.2 s to detect a dead leader.
const FAST_FAILOVER_LIMIT: Duration = Duration::from_secs(1);

/// Two voters. The first one leads.
fn two_voters(fixture: &Fixture) -> (Node, Node) {
    let mut leader = fixture.voter(&[]);
    leader.wait("connected");
    let mut voter = fixture.voter(&[]);
    voter.wait("connected");
    (leader, voter)
}

/// Waits until another node serves, and returns how long that took.
fn until_succeeded(voter: &mut Node) -> Duration {
    let started_at = Instant::now();
    voter.wait("disconnected");
    voter.wait("connected");
    started_at.elapsed()
}

#[test]
#[ignore = "needs an idle machine"]
fn killed_leader_is_replaced_immediately() {
    let fixture = Fixture::formatted("1");
    let (leader, mut voter) = two_voters(&fixture);
    leader.signal(Signal::KILL);
    let took = until_succeeded(&mut voter);
    assert!(took < FAST_FAILOVER_LIMIT, "{took:?}");
}

#[test]
#[ignore = "needs an idle machine"]
fn forced_leader_exit_fails_over_immediately() {
    let fixture = Fixture::formatted("1");
    // Both run the service: a voter without it first leaves the election to the others.
    let start = || -> Node {
        let addr = free_addr();
        let ignore_sigterm = "trap '' TERM; touch \"$0.deaf\"; while :; do sleep 0.1; done";
        let leads = ["run", "IMAGE", "--json", "--disk=none", "--server-addr", &addr];
        let fences = ["--fence", "agent:ostrakon fence-kill"];
        let program = ["--", "sh", "-c", ignore_sigterm, "IMAGE"];
        Node::start_run(fixture.command(&[&leads[..], &fences, &program].concat()))
    };
    let mut leader = start();
    let marker = fixture.image().with_extension("deaf");
    wait::until("the program ignores SIGTERM", || marker.exists());
    let mut voter = start();
    voter.wait("connected");
    leader.signal(Signal::TERM);
    leader.wait("unmounting");
    leader.signal(Signal::TERM);
    let took = until_succeeded(&mut voter);
    assert!(took < FAST_FAILOVER_LIMIT, "{took:?}");
}

#[test]
#[ignore = "needs an idle machine"]
fn briefly_paused_leader_is_not_declared_dead() {
    let fixture = Fixture::formatted("1");
    let (leader, mut voter) = two_voters(&fixture);
    leader.signal(Signal::STOP);
    std::thread::sleep(Duration::from_secs(1));
    leader.signal(Signal::CONT);
    std::thread::sleep(Duration::from_secs(1));
    let reported = voter.events_so_far();
    assert!(
        !reported.iter().any(|event| event["event"] == "disconnected"),
        "{reported:#?}"
    );
}

#[test]
#[ignore = "needs an idle machine"]
fn leader_survives_reporter_loss_and_still_fails_over() {
    let fixture = Fixture::formatted("1");
    let (leader, mut voter) = two_voters(&fixture);
    let reporters = children(leader.pid());
    assert_eq!(reporters.len(), 1, "one process for all voters");
    rustix::process::kill_process(reporters[0], Signal::KILL).unwrap();
    std::thread::sleep(Duration::from_secs(1));
    let reported = voter.events_so_far();
    assert!(
        !reported.iter().any(|event| event["event"] == "disconnected"),
        "{reported:#?}"
    );
    let killed = Instant::now();
    leader.signal(Signal::KILL);
    until_succeeded(&mut voter);
    let took = killed.elapsed();
    assert!(took > FAST_FAILOVER_LIMIT, "{took:?}");
}
