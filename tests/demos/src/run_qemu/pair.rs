//! The script of `run-qemu --pair`: two boards that have one disk and no network card.

use std::time::{Duration, Instant};

use ostrakon_harness::cluster::device::Ballot;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{NodeId, TEST_TIMEOUT};
use ostrakon_harness::failure::{Failure, Result, ensure};

use crate::scenario::{Fault, Lost, Scenario};

/// The default silence of 600 ms is too short for a host that is busy and must emulate the boards.
pub(super) const TIMES: &str = "silence-ms=2000";

/// How long the pair is watched while nothing fails. It is longer than the silence in [`TIMES`].
const IDLE_TIME: Duration = Duration::from_secs(3);

pub(super) fn script(scenario: &mut Scenario, only_election: bool) -> Result<()> {
    scenario.step("Two boards without a network card are powered on");
    let from = scenario.cluster.log().mark();
    let moment = Instant::now();
    scenario.power_on(0)?;
    scenario.power_on(1)?;
    let following = wait_for(scenario, "following", from)?;
    print_since(scenario, from);
    scenario.took("until one leads and the other follows", following.seen - moment);
    verify_leader(scenario, None)?;
    stay_idle(scenario)?;
    for fault in [Fault::Kill, Fault::Pause, Fault::Freeze] {
        if !only_election {
            let lost = take_over(scenario, fault)?;
            if fault != Fault::Kill {
                scenario.thaw(&lost)?;
            }
            rejoin(scenario, &lost)?;
        }
    }
    hand_over(scenario)?;
    last_leaves(scenario)
}

/// While nothing fails, no board reports anything and the superblock stays as it is.
fn stay_idle(scenario: &mut Scenario) -> Result<()> {
    scenario.step("Without a failure, the leader does not change");
    let before = scenario.cluster.status()?;
    let from = scenario.cluster.log().mark();
    std::thread::sleep(IDLE_TIME);
    let after = scenario.cluster.status()?;
    let events = scenario.cluster.log().since(from);
    ensure(events.is_empty() && before == after, || {
        format!("expected no change of {before:?}; found {after:?} and {events:?}")
    })?;
    scenario.verified(&format!(
        "the superblock has not changed in {} s",
        IDLE_TIME.as_secs()
    ));
    Ok(())
}

/// Lets the leader fail, and waits until the other board leads.
fn take_over(scenario: &mut Scenario, fault: Fault) -> Result<Lost> {
    scenario.step(&format!("The leader {}", fault.describe()[1]));
    let (host, ballot) = scenario.leader()?;
    let from = scenario.cluster.log().mark();
    let moment = Instant::now();
    scenario.inject(host, fault)?;
    let node = scenario.hosts[host].node.take();
    let node = node.ok_or_else(|| Failure::new("the leader is off"))?;
    let leading = wait_for(scenario, "leading", from)?;
    print_since(scenario, from);
    let failover = leading.seen - moment;
    println!("      failover time: {} ms, with {TIMES}", failover.as_millis());
    scenario.took(
        &format!("failover when the leader {}", fault.describe()[1]),
        failover,
    );
    verify_leader(scenario, Some(&ballot))?;
    Ok(Lost { host, node, ballot })
}

/// The lost board is switched on again. It must follow the leader.
fn rejoin(scenario: &mut Scenario, lost: &Lost) -> Result<()> {
    scenario.step(&format!("{} rejoins", scenario.hosts[lost.host].name));
    let from = scenario.cluster.log().mark();
    let (_, leader) = scenario.leader()?;
    scenario.power_on(lost.host)?;
    wait_for(scenario, "following", from)?;
    print_since(scenario, from);
    scenario.still_serves(&leader)
}

/// The leader leaves cleanly. The other board must lead without a fence.
fn hand_over(scenario: &mut Scenario) -> Result<()> {
    scenario.step("The leader leaves cleanly, and needs no fence");
    let (host, ballot) = scenario.leader()?;
    let from = scenario.cluster.log().mark();
    let moment = Instant::now();
    scenario.unmount(host)?;
    let leading = wait_for(scenario, "leading", from)?;
    print_since(scenario, from);
    scenario.wait_exit(host)?;
    scenario.took("hand-over", leading.seen - moment);
    let events = scenario.cluster.log().since(from);
    let fence = events.iter().find(|record| is(record, "switched_off"));
    ensure(fence.is_none(), || {
        format!("a fence after a clean stop: {fence:?}")
    })?;
    verify_leader(scenario, Some(&ballot))
}

fn last_leaves(scenario: &mut Scenario) -> Result<()> {
    scenario.step("The last board leaves");
    let (host, _) = scenario.leader()?;
    scenario.unmount(host)?;
    scenario.wait_exit(host)?;
    let status = scenario.cluster.status()?;
    ensure(status.server.is_none(), || {
        format!("expected no leader; the device shows {status:?}")
    })?;
    scenario.verified("there is no leader");
    Ok(())
}

/// Checks that the leader on the device has reported that it leads, and that it leads alone. Its
/// predecessor must be recorded as silent.
fn verify_leader(scenario: &Scenario, predecessor: Option<&Ballot>) -> Result<()> {
    let (host, ballot) = scenario.leader()?;
    let reported = |record: &Record| {
        let same = record.event.rid.as_ref() == Some(&ballot.rid) && record.event.term == Some(ballot.term);
        (same && is(record, "leading")).then_some(())
    };
    scenario.cluster.wait(
        Mark::START,
        TEST_TIMEOUT,
        &format!("{ballot:?} to lead"),
        reported,
    )?;
    let silent = scenario.cluster.status()?.silent_up_to;
    let in_order = silent < ballot && predecessor.is_none_or(|old| *old <= silent && old.term < ballot.term);
    ensure(in_order, || {
        format!("{ballot:?} leads after {predecessor:?}, fenced up to {silent:?}")
    })?;
    let name = &scenario.hosts[host].name;
    let term = ballot.term;
    scenario.verified(&format!(
        "{name} is the leader of term {term}; no earlier leader can write"
    ));
    one_leads_at_a_time(&scenario.cluster.log().since(Mark::START))?;
    println!("      verified in the event log: {name} led only when no other board could lead");
    Ok(())
}

/// Checks that no two boards led at once. A board leads until it steps down, or until the power
/// switch has fenced it. So a successor that does not wait for the fence fails this check.
fn one_leads_at_a_time(records: &[Record]) -> Result<()> {
    let mut leader: Option<NodeId> = None;
    for record in records {
        if is(record, "leading") {
            let other = leader.replace(record.node);
            ensure(other.is_none(), || format!("{other:?} still led at {record:?}"))?;
        } else if is(record, "stepped_down") || is(record, "switched_off") {
            leader.take_if(|leader| *leader == record.node);
        }
    }
    Ok(())
}

fn is(record: &Record, name: &str) -> bool {
    record.event.text("event") == Some(name)
}

/// Waits for the first event of this name after `from`.
fn wait_for(scenario: &Scenario, name: &str, from: Mark) -> Result<Record> {
    let found = |record: &Record| is(record, name).then(|| record.clone());
    scenario
        .cluster
        .wait(from, TEST_TIMEOUT, &format!("a board to report {name}"), found)
}

fn print_since(scenario: &Scenario, from: Mark) {
    let records = scenario.cluster.log().since(from);
    for line in records.iter().filter_map(|record| scenario.format_event(record)) {
        println!("{line}");
    }
}
