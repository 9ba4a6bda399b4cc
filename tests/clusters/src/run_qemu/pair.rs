//! The script of `run-qemu --pair`: two boards that have one disk and no network card.

use std::time::{Duration, Instant};

use ostrakon_harness::cluster::device::Ballot;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{MountId, PATIENCE};
use ostrakon_harness::failure::{Failure, Result, ensure};

use crate::story::{Fault, Lost, Story};

/// The default silence of 600 ms is too short for a host that is busy and must emulate the boards.
pub(super) const TIMES: &str = "silence-ms=2000";

/// How long the pair is watched while nothing fails. It is longer than the silence in [`TIMES`].
const CALM: Duration = Duration::from_secs(3);

pub(super) fn script(story: &mut Story, only_election: bool) -> Result<()> {
    story.act("Two boards without a network card are powered on");
    let (from, moment) = (story.cluster.log().mark(), Instant::now());
    story.switch_on(0)?;
    story.switch_on(1)?;
    let following = wait_for(story, "following", from)?;
    tell_since(story, from);
    story.took("until one leads and the other follows", following.seen - moment);
    verify_leader(story, None)?;
    stay_calm(story)?;
    for fault in [Fault::Kill, Fault::Pause, Fault::Freeze] {
        if !only_election {
            let lost = take_over(story, fault)?;
            if fault != Fault::Kill {
                story.thaw(&lost)?;
            }
            comes_back(story, &lost)?;
        }
    }
    hand_over(story)?;
    last_leaves(story)
}

/// While nothing fails, no board reports anything and the superblock stays as it is.
fn stay_calm(story: &mut Story) -> Result<()> {
    story.act("Without a failure, the leader does not change");
    let (before, from) = (story.cluster.status()?, story.cluster.log().mark());
    std::thread::sleep(CALM);
    let (after, events) = (story.cluster.status()?, story.cluster.log().since(from));
    ensure(events.is_empty() && before == after, || {
        format!("expected no change of {before:?}; found {after:?} and {events:?}")
    })?;
    story.verified(&format!("the superblock has not changed in {} s", CALM.as_secs()));
    Ok(())
}

/// Lets the leader fail, and waits until the other board leads.
fn take_over(story: &mut Story, fault: Fault) -> Result<Lost> {
    story.act(&format!("The leader {}", fault.words()[1]));
    let (host, ballot) = story.leader()?;
    let (from, moment) = (story.cluster.log().mark(), Instant::now());
    story.strike(host, fault)?;
    let mount = story.hosts[host].mount.take();
    let mount = mount.ok_or_else(|| Failure::new("the leader is off"))?;
    let leading = wait_for(story, "leading", from)?;
    tell_since(story, from);
    let failover: Duration = leading.seen - moment;
    println!("      failover time: {} ms, with {TIMES}", failover.as_millis());
    story.took(&format!("failover after {fault:?}"), failover);
    verify_leader(story, Some(&ballot))?;
    Ok(Lost { host, mount, ballot })
}

/// The lost board is switched on again. It must follow the leader.
fn comes_back(story: &mut Story, lost: &Lost) -> Result<()> {
    story.act(&format!("{} comes back", story.hosts[lost.host].name));
    let (from, (_, leader)) = (story.cluster.log().mark(), story.leader()?);
    story.switch_on(lost.host)?;
    wait_for(story, "following", from)?;
    tell_since(story, from);
    story.still_serves(&leader)
}

/// The leader leaves cleanly. The other board must lead without a fence.
fn hand_over(story: &mut Story) -> Result<()> {
    story.act("The leader leaves cleanly, and needs no fence");
    let (host, ballot) = story.leader()?;
    let (from, moment) = (story.cluster.log().mark(), Instant::now());
    story.unmount(host)?;
    let leading = wait_for(story, "leading", from)?;
    tell_since(story, from);
    story.gone(host)?;
    story.took("hand-over", leading.seen - moment);
    let events = story.cluster.log().since(from);
    let fence = events.iter().find(|record| is(record, "switched_off"));
    ensure(fence.is_none(), || {
        format!("a fence after a clean stop: {fence:?}")
    })?;
    verify_leader(story, Some(&ballot))
}

fn last_leaves(story: &mut Story) -> Result<()> {
    story.act("The last board leaves");
    let (host, _) = story.leader()?;
    story.unmount(host)?;
    story.gone(host)?;
    let status = story.cluster.status()?;
    ensure(status.server.is_none(), || {
        format!("expected no leader; the device shows {status:?}")
    })?;
    story.verified("there is no leader");
    Ok(())
}

/// Checks that the leader on the device has reported that it leads, and that it leads alone. Its
/// predecessor must be recorded as silent.
fn verify_leader(story: &Story, predecessor: Option<&Ballot>) -> Result<()> {
    let (host, ballot) = story.leader()?;
    let reported = |record: &Record| {
        let same = record.event.rid.as_ref() == Some(&ballot.rid) && record.event.term == Some(ballot.term);
        (same && is(record, "leading")).then_some(())
    };
    story
        .cluster
        .wait(Mark::START, PATIENCE, &format!("{ballot:?} to lead"), reported)?;
    let silent = story.cluster.status()?.silent_up_to;
    let in_order = silent < ballot && predecessor.is_none_or(|old| *old <= silent && old.term < ballot.term);
    ensure(in_order, || {
        format!("{ballot:?} leads after {predecessor:?}, silent up to {silent:?}")
    })?;
    let (name, term, silent) = (&story.hosts[host].name, ballot.term, silent.term);
    story.verified(&format!(
        "{name} is the leader of term {term}; leaders up to term {silent} can no longer write"
    ));
    one_leads_at_a_time(&story.cluster.log().since(Mark::START))?;
    println!("      verified in the event log: {name} led only when no other board could lead");
    Ok(())
}

/// Checks that no two boards led at once. A board leads until it steps down, or until the power
/// switch has fenced it. So a successor that does not wait for the fence fails this check.
fn one_leads_at_a_time(records: &[Record]) -> Result<()> {
    let mut leader: Option<MountId> = None;
    for record in records {
        if is(record, "leading") {
            let other = leader.replace(record.mount);
            ensure(other.is_none(), || format!("{other:?} still led at {record:?}"))?;
        } else if is(record, "stepped_down") || is(record, "switched_off") {
            leader.take_if(|leader| *leader == record.mount);
        }
    }
    Ok(())
}

fn is(record: &Record, name: &str) -> bool {
    record.event.text("event") == Some(name)
}

/// Waits for the first event of this name after `from`.
fn wait_for(story: &Story, name: &str, from: Mark) -> Result<Record> {
    let found = |record: &Record| is(record, name).then(|| record.clone());
    story
        .cluster
        .wait(from, PATIENCE, &format!("a board that is {name}"), found)
}

fn tell_since(story: &Story, from: Mark) {
    let records = story.cluster.log().since(from);
    for line in records.iter().filter_map(|record| story.tell(record)) {
        println!("{line}");
    }
}
