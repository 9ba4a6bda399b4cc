//! A scripted scenario for each safety rule. A violation without the rule needs a sequence of rare
//! events, which random runs seldom have. With all rules the scenarios pass
//! (`tests/simulator/tests/scenarios/rules.rs`). Without its rule, each scenario finds a violation (`cargo xtask sim
//! --rules-off`, `tests/simulator/tests/rules_off.rs`). The latter file lists the rules without a scenario, and why
//! they have none.

use ostrakon_core::Event;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::safety::Rule;

use super::disk::{Area, WriteFault};
use super::options::{Options, Span};
use super::scenario::{Scenario, voters};
use super::world::World;

/// A scripted scenario, and the rule that it exercises.
#[derive(Clone)]
pub struct RuleScenario {
    /// The rule.
    pub rule: Rule,
    /// The cluster configuration.
    pub scenario: Scenario,
    /// Injects the faults, and checks the outcome.
    pub script: fn(&mut World),
}

/// All scenarios.
pub fn rule_scenarios() -> Vec<RuleScenario> {
    let case = |rule, scenario, script| RuleScenario {
        rule,
        scenario,
        script,
    };
    // W is long enough for an election during a write.
    let long_write_timeout = |options: &mut Options| options.write_time_max_ms = 8_000;
    vec![
        case(
            Rule::MergeAllTerms,
            voters(2)
                .quorum(1)
                .with(|options| options.disk.lost_ppm = 300_000)
                .seeds(24),
            leader_freezes,
        ),
        case(
            Rule::OneWrite,
            voters(2).with(|options| options.disk.error_ppm = 100_000),
            intermittent_write_errors,
        ),
        case(
            Rule::OneBallot,
            voters(1).quorum(1),
            leader_loses_disk_temporarily,
        ),
        case(Rule::NoVoidAfterClaim, voters(1).quorum(1), failed_claim_lands),
        case(Rule::Seal, voters(2), expect_election),
        case(
            Rule::Abort,
            voters(3).quorum(1).lease(1_500),
            lower_candidate_races_higher_one,
        ),
        case(
            Rule::CheckSilent,
            voters(5).quorum(2).lease(2_000),
            candidate_paused_for_whole_term,
        ),
        case(Rule::Silence, voters(3).quorum(2), leader_freezes),
        case(Rule::SilenceAll, voters(4).quorum(2), leader_and_successor_freeze),
        case(
            Rule::FenceConfirmed,
            voters(4).quorum(2),
            successor_freezes_while_fencing,
        ),
        case(
            Rule::StopInBoth,
            voters(3).quorum(2).with(long_write_timeout),
            second_clean_stop_write_is_slow,
        ),
        case(
            Rule::ReadAgain,
            voters(3).quorum(2).with(slow_collects).seeds(24),
            clean_stop_races_fence,
        ),
        case(
            Rule::CopyOrder,
            voters(3)
                .quorum(1)
                .with(|options| options.disk.corrupts_sectors = true),
            two_leaders_crash_during_updates,
        ),
        case(
            Rule::SilenceNamed,
            voters(3).quorum(2),
            region_lost_under_frozen_leader,
        ),
        case(
            Rule::BallotBeforeNumber,
            voters(3).quorum(2).with(writes_outlive_fences),
            stop_lands_after_fence,
        ),
        case(
            Rule::BallotBeforeNumber,
            voters(3).quorum(2).clients(1).with(writes_outlive_fences),
            eviction_lands_after_fence,
        ),
        case(
            Rule::OneCopyIsEnough,
            voters(3).quorum(2),
            superblock_copy_is_unwritable,
        ),
        case(
            Rule::StopReads,
            voters(1).with(|options| options.disk.corrupts_sectors = true),
            crash_during_stop_with_corrupt_copy,
        ),
        case(
            Rule::StopLast,
            voters(3).quorum(2).clients(1).with(long_write_timeout),
            leader_stops_during_table_write,
        ),
        case(
            Rule::StopAfterPlatform,
            voters(3)
                .quorum(2)
                .with(|options| options.program.stop = Span(700_000, 700_000)),
            leader_deposed_while_program_writes,
        ),
        case(
            Rule::LookEndsWithSuper,
            voters(5)
                .quorum(2)
                .lease(2_000)
                .disk_latency(60_000, 80_000)
                .seeds(80),
            leader_paused_during_lease_check,
        ),
        case(
            Rule::WithinRight,
            voters(3).quorum(2).lease(1_500),
            leader_paused_beyond_lease,
        ),
        case(
            Rule::StopWithinRight,
            voters(3)
                .quorum(2)
                .lease(1_500)
                .disk_latency(60_000, 80_000)
                .seeds(160),
            leader_paused_during_clean_stop,
        ),
    ]
}

/// A cycle consists almost only of its collect, so the superblock is read rarely.
fn slow_collects(options: &mut Options) {
    options.transfer_blocks = 1;
    options.disk.latency = Span(4_000, 6_000);
    options.fence.delay = Span(350_000, 650_000);
    options.fence.report = Span(0, 100);
}

/// Waits for such an event, and stops the world at that moment. Returns the host.
fn expect_event(world: &mut World, what: &str, fits: fn(&Event) -> bool) -> usize {
    world.expect(what, |world| world.count_all_events(fits) > 0);
    (0..world.hosts.len())
        .find(|&host| world.count_events(host, fits) > 0)
        .expect("it was there a moment ago")
}

const fn is_elected(event: &Event) -> bool {
    matches!(event, Event::Elected(_))
}

fn expect_election(world: &mut World) {
    world.expect_connected_all();
}

/// Half of the failed writes land later, when their writer may have begun the next one.
fn intermittent_write_errors(world: &mut World) {
    world.run_for(5_000);
    world.options.disk.error_ppm = 0;
    world.expect_connected_all();
}

/// The leader cannot record that it stopped. It is not fenced, because there is no other voter.
fn leader_loses_disk_temporarily(world: &mut World) {
    let leader = world.expect_leader();
    let ballot = world.serves(leader).expect("it serves");
    world.lose_disk(leader, false);
    world.run_for(3_000);
    world.restore_disk(leader);
    world.expect_leader_newer_than(ballot);
}

/// The first write of the claim is reported as failed, but lands half a second later. The other
/// copy accepts no writes.
fn failed_claim_lands(world: &mut World) {
    world.refuse_writes(SUPER_COPIES[1]);
    world.hosts[0].write_fault = Some(WriteFault {
        kind: |area| matches!(area, Area::Super(_)),
        lands_after: Some(500_000),
        rest_later: None,
        fails: true,
    });
    world.expect_connected_all();
}

/// On a disk that loses writes, the first vote of a candidate may be lost. Then no block of its own
/// term has what it read in the term before.
fn leader_freezes(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.pause(old);
    world.expect_leader_other_than(old);
    world.resume(old);
    world.run_for(3_000);
}

/// The successor has sealed its ballot, but has silenced nobody. So the next leader must silence
/// two.
fn leader_and_successor_freeze(world: &mut World) {
    let first = world.expect_leader();
    world.expect_connected_all();
    world.options.fence.refuse_ppm = 1_000_000;
    world.pause(first);
    let sealed = |event: &Event| matches!(event, Event::Sealed(_));
    let seals =
        move |world: &World| (0..4).find(|&host| host != first && world.count_events(host, sealed) > 0);
    world.expect("a successor that has sealed", move |world| seals(world).is_some());
    let second = seals(world).expect("it was there a moment ago");
    pause_and_expect_third_leader(world, first, second);
    world.run_for(3_000);
}

/// Freezes the successor too, lets fences succeed again, and waits for a third leader.
fn pause_and_expect_third_leader(world: &mut World, first: usize, second: usize) {
    world.pause(second);
    world.options.fence.refuse_ppm = 0;
    world.expect("a third leader", |world| {
        world
            .server()
            .is_some_and(|server| server != first && server != second)
    });
}

/// The successor has asked for the fence of the first leader, which never happens. Then it has gone
/// on writing to the region. The third leader knows of that fence only from these writes.
fn successor_freezes_while_fencing(world: &mut World) {
    let first = world.expect_leader();
    world.expect_connected_all();
    world.options.fence.refuse_ppm = 1_000_000;
    world.pause(first);
    let second = expect_event(world, "a fence under way", |event| {
        matches!(event, Event::Fencing { .. })
    });
    world.run_for(500);
    pause_and_expect_third_leader(world, first, second);
    world.resume(first);
    world.run_for(3_000);
}

/// The second write of the clean stop takes two seconds. Others elect a leader meanwhile.
fn second_clean_stop_write_is_slow(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.hosts[old].write_fault = Some(WriteFault {
        kind: |area| area == Area::Super(1),
        lands_after: Some(2_000_000),
        rest_later: None,
        fails: false,
    });
    world.unmount(old);
    world.expect_leader_other_than(old);
    world.run_for(3_000);
}

/// The first leader dies in the second write of its update, so only the first copy has the newest
/// state. The next leader dies while it writes that copy. The device is worse than A1 allows: both
/// writes leave garbage.
fn two_leaders_crash_during_updates(world: &mut World) {
    world.expect("three mounts", |world| {
        world.hosts.iter().all(|host| host.process.is_some())
    });
    for (copy, dead) in [(1, 1), (0, 2)] {
        for host in 0..3 {
            world.hosts[host].crash_in_super = Some(copy);
            world.tear_next_write(host);
        }
        world.expect("a leader that died", move |world| {
            world.hosts.iter().filter(|host| host.process.is_none()).count() == dead
        });
        for host in &mut world.hosts {
            (host.crash_in_super, host.tear_next_write) = (None, false);
        }
    }
    for host in 0..3 {
        world.restart(host);
    }
    world.expect_connected_all();
}

/// A copy is damaged after the leader's last check. Its stop must not begin with the only good copy.
fn crash_during_stop_with_corrupt_copy(world: &mut World) {
    let server = world.expect_leader();
    world.expect_connected_all();
    world.unmount(server);
    world.expect("the barrier", |world| {
        world.check.barrier > 1 && world.is_disk_quiet()
    });
    world.corrupt_superblock(false);
    world.hosts[server].crash_in_super = Some(0);
    world.tear_next_write(server);
    world.expect("its death", move |world| world.hosts[server].process.is_none());
    world.restart(server);
    world.expect_leader();
}

/// A client leaves, and the write that deletes its record takes six seconds. Meanwhile the leader
/// is cut off, and others elect a leader. The leader stops as soon as it sees that.
fn leader_stops_during_table_write(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    let client = 3;
    world.hosts[old].write_fault = Some(WriteFault {
        kind: |area| matches!(area, Area::Table { .. }),
        lands_after: Some(6_000_000),
        rest_later: None,
        fails: false,
    });
    world.unmount(client);
    world.expect("a table write under way", move |world| {
        world.hosts[old].write_fault.is_none()
    });
    world.isolate(old);
    world.expect_leader_other_than(old);
    world.heal();
    world.run_for(3_000);
}

/// The leader is cut off, and the others elect another one. The old leader stops for it, and its
/// program needs 700 ms to stop.
fn leader_deposed_while_program_writes(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.isolate(old);
    world.expect_leader_other_than(old);
    world.heal();
    world.run_for(3_000);
}

/// The leader leaves. Of the two voters left, one is elected and frozen. The other is elected too,
/// seals its ballot, and waits until the first one cannot act any more. Then the first one wakes
/// up, and does not learn that the other serves.
fn lower_candidate_races_higher_one(world: &mut World) {
    let server = world.expect_leader();
    world.expect_connected_all();
    world.unmount(server);
    let wins =
        move |world: &World| (0..3).find(|&host| host != server && world.count_events(host, is_elected) > 0);
    world.expect("somebody who has won", move |world| wins(world).is_some());
    let low = wins(world).expect("it was there a moment ago");
    world.pause(low);
    let sealed = |event: &Event| matches!(event, Event::Sealed(_));
    let others = move |&host: &usize| host != server && host != low;
    let seals = move |world: &World| {
        (0..3)
            .filter(others)
            .find(|&host| world.count_events(host, sealed) > 0)
    };
    world.expect("a higher ballot that is sealed", move |world| {
        seals(world).is_some()
    });
    let high = seals(world).expect("it was there a moment ago");
    world.isolate(high);
    world.resume(low);
    world.run_for(8_000);
    world.heal();
    world.expect_connected_all();
}

/// A candidate is elected, and freezes before it has sealed its ballot. Others wait for the end of its lease,
/// serve, stop cleanly and leave. The last voter writes to the region until no block lists them. When the
/// candidate wakes up, only the superblock shows that it was overtaken.
fn candidate_paused_for_whole_term(world: &mut World) {
    let sleeper = expect_event(world, "somebody who has won", is_elected);
    world.pause(sleeper);
    let next = world.expect_leader_other_than(sleeper);
    world.run_for(5_000);
    world.unmount(next);
    world.expect_left(next);
    let others = world.other_voters(sleeper);
    for &host in &others[1..] {
        world.crash(host);
    }
    world.run_for(120_000);
    let before = world.check.server;
    world.resume(sleeper);
    world.expect_leader();
    assert!(world.check.server > before, "it serves under a new ballot");
    let gave_up = |event: &Event| matches!(event, Event::GaveUp { .. });
    assert!(world.count_events(sleeper, gave_up) > 0, "it has found out");
}

/// A leader is paused. The others elect another one, which asks for its fence. At that moment the old leader
/// wakes up and is told to leave. It writes its clean stop just before the fence acts. The successor's last
/// reading of the superblock is older than that.
fn clean_stop_races_fence(world: &mut World) {
    let old = world.expect_leader();
    let ballot = world.serves(old).expect("it serves");
    world.expect_connected_all();
    world.pause(old);
    expect_event(world, "a fence under way", |event| {
        matches!(event, Event::Fencing { .. })
    });
    world.resume(old);
    world.unmount(old);
    world.expect_leader_newer_than(ballot);
    for host in 0..3 {
        world.restart(host);
    }
    world.expect_connected_all();
}

/// A leader is paused during a lease check. Its successor serves, stops cleanly and leaves. The last voter
/// writes to the region until no block lists that successor.
fn leader_paused_during_lease_check(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    let later = world.dice.between(0, 2_000);
    world.run_for(later);
    world.pause(old);
    let new = world.expect_leader_other_than(old);
    world.run_for(5_000);
    world.unmount(new);
    world.expect_left(new);
    let others = world.other_voters(old);
    for &host in &others[1..] {
        world.crash(host);
    }
    world.run_for(120_000);
    world.resume(old);
    world.run_for(3_000);
    for host in 0..5 {
        world.restart(host);
    }
    world.expect_leader();
}

fn leader_paused_beyond_lease(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.pause(old);
    world.expect_leader_other_than(old);
    world.resume(old);
    world.run_for(3_000);
    world.expect_connected_all();
}

/// The leader has read that the superblock names it. It relies on that when it wakes up.
fn leader_paused_during_clean_stop(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.unmount(old);
    let later = world.dice.between(0, 1_500);
    world.run_for(later);
    if world.process_on(old).is_none() {
        return;
    }
    world.pause(old);
    world.expect_leader_other_than(old);
    world.resume(old);
    world.run_for(3_000);
}

/// A fence is confirmed while the storage array still holds a write of the victim.
const fn writes_outlive_fences(options: &mut Options) {
    options.write_time_max_ms = 9_000;
    options.fence.late_ppm = 1_000_000;
}

/// All 64 blocks with the leader's log entry are lost. The superblock still names the leader.
fn region_lost_under_frozen_leader(world: &mut World) {
    let old = world.expect_leader();
    world.expect_connected_all();
    world.pause(old);
    world.erase_region();
    world.expect_leader_other_than(old);
    world.resume(old);
    world.run_for(3_000);
}

/// The next write to this area lands after eight seconds. Its leader is fenced as soon as the write is in
/// flight.
fn lands_after_the_fence(world: &mut World, kind: fn(Area) -> bool, cause: impl Fn(&mut World, usize)) {
    let old = world.expect_leader();
    world.hosts[old].write_fault = Some(WriteFault {
        kind,
        lands_after: Some(8_000_000),
        rest_later: None,
        fails: false,
    });
    cause(world, old);
    world.expect("a write under way", move |world| {
        world.hosts[old].write_fault.is_none()
    });
    world.pause(old);
    let next = world.expect_leader_other_than(old);
    world.heal();
    // Waits until the write has landed, and the successor has repaired its effect.
    world.run_for(12_000);
    world.restart(old);
    world.expect_connected_all();
    world.crash(next);
    world.expect_leader_other_than(next);
    world.restart(next);
}

fn stop_lands_after_fence(world: &mut World) {
    world.expect_connected_all();
    let kinds: [fn(Area) -> bool; 2] = [|area| area == Area::Super(0), |area| area == Area::Super(1)];
    for kind in kinds {
        lands_after_the_fence(world, kind, |world, old| {
            world.unmount(old);
        });
        world.expect_connected_all();
    }
}

/// A client is evicted after a long absence, and returns to the next leader, which does not know of
/// the eviction.
fn eviction_lands_after_fence(world: &mut World) {
    world.expect_connected_all();
    let client = 3;
    lands_after_the_fence(
        world,
        |area| matches!(area, Area::Table { .. }),
        |world, _| {
            world.isolate(client);
        },
    );
    world.expect("the client is still mounted", |world| world.is_connected(client));
}

/// One copy refuses all writes, either before the first claim or later. A leader that stopped
/// cleanly must not be fenced.
fn superblock_copy_is_unwritable(world: &mut World) {
    if world.dice.one_in(2) {
        world.expect_connected_all();
    }
    let copy = world.dice.below(2) as usize;
    world.refuse_writes(SUPER_COPIES[copy]);
    let first = world.expect_leader();
    world.expect_connected_all();
    world.unmount(first);
    world.expect_left(first);
    let second = world.expect_leader_other_than(first);
    world.restart(first);
    world.expect_connected_all();
    assert_eq!(
        world.check.counts.fences, 0,
        "a clean stop in one copy is believed"
    );
    world.crash(second);
    world.expect_leader_other_than(second);
    world.restart(second);
    world.expect_connected_all();
    world.unmount_all();
}
