//! Fence agents on a power switch. Each script also runs without the rule that it is about, and must then fail.

use ostrakon_core::{Event, GaveUp, Unmounted};
use ostrakon_simulator::agent::AgentProfile;
use ostrakon_simulator::host_fault::HostFault;
use ostrakon_simulator::machine::{Machine, Rules};
use ostrakon_simulator::options::{FenceKind, Span};
use ostrakon_simulator::run::{Verdict, has_condition, random_world};
use ostrakon_simulator::scenario::Scenario;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::world::RunFailure;
use ostrakon_simulator::{Options, World, voters};

const TIMEOUT_MS: u64 = 20_000;

const PROMPT: AgentProfile = AgentProfile::reliable(Span(3_000_000, 3_000_000));

const SLOW: AgentProfile = AgentProfile::reliable(Span(15_000_000, 15_000_000));

const DELAYED: AgentProfile = AgentProfile {
    delay: 10_000_000,
    ..PROMPT
};

fn pair(agents: AgentProfile) -> Scenario {
    let pair = voters(2)
        .quorum(1)
        .fence(FenceKind::PowerOff)
        .no_autostart()
        .seeds(2);
    pair.with(|options| {
        options.agents = Some(agents);
        options.fence_time_max_ms = TIMEOUT_MS;
        options.write_time_max_ms = 3_000;
        options.unmount_time_max_ms = Some(5_000);
    })
}

const fn without_wait(mut agents: AgentProfile) -> AgentProfile {
    agents.awaits_attempts = false;
    agents
}

const fn without_status(mut agents: AgentProfile) -> AgentProfile {
    agents.follows_status = false;
    agents
}

/// Host 0 leads, and host 1 stands by.
fn start(world: &mut World) {
    world.restart(0);
    world.expect_leader();
    world.restart(1);
    world.expect_connected_all();
}

fn expect_event(world: &mut World, host: usize, fits: fn(&Event) -> bool) {
    world.expect("an event", |world| world.count_events(host, fits) > 0);
}

/// The leader's process crashes and restarts, while the standby's agent runs.
fn crash_leader(world: &mut World) {
    world.crash(0);
    world.expect("an agent", |world| world.runs_agent(1));
    world.restart(0);
}

fn leaves_all_off(failure: &RunFailure) -> bool {
    matches!(failure, RunFailure::Safety(what) if what.contains("every host off"))
}

fn assert_all_off(agents: AgentProfile, script: impl Fn(&mut World)) {
    let failure = pair(agents).find(script);
    assert!(failure.as_ref().is_some_and(leaves_all_off), "{failure:?}");
}

/// The number of fences that act. The script's own assertions are not reached.
fn fences_after(agents: AgentProfile, script: impl Fn(&mut World)) -> u64 {
    let fences = std::cell::Cell::new(0);
    pair(agents).run_seed(0, TraceMode::Off, |world| {
        script(world);
        world.run_for(TIMEOUT_MS);
        fences.set(world.check.counts.fences);
    });
    fences.get()
}

#[test]
fn hung_switch_does_not_make_hosts_power_each_other_off() {
    // The switch returns during the standby's second attempt, which ends after its candidacy is overdue.
    let script = |world: &mut World| {
        start(world);
        world.hang_switch(TIMEOUT_MS * 18 / 10);
        crash_leader(world);
        world.run_for(2 * TIMEOUT_MS);
        world.expect_leader();
    };
    pair(PROMPT).run(|world| {
        script(world);
        assert_eq!(world.server(), Some(1), "the attempt was not cut short");
    });
    assert_all_off(without_wait(without_status(PROMPT)), script);
}

#[test]
fn successor_waits_for_request_of_dead_or_frozen_candidate() {
    for fault in [World::crash, World::pause] {
        let script = |world: &mut World| {
            start(world);
            crash_leader(world);
            world.run_for(1_000);
            fault(world, 1);
            world.run_for(2 * TIMEOUT_MS);
        };
        pair(SLOW).run(|world| {
            script(world);
            assert!(world.hosts[1].power && !world.hosts[0].power);
        });
        assert_all_off(without_wait(SLOW), script);
    }
}

#[test]
fn successor_that_may_be_fenced_for_a_client_waits_one_timeout() {
    pair(PROMPT).run(|world| {
        start(world);
        let now = world.hosts[1].clock.local(world.now);
        let Machine::Ours(mount) = &mut world.hosts[1].process.as_mut().unwrap().mount else {
            unreachable!("the hosts run mounts");
        };
        mount.set_may_be_fenced(now, true);

        world.crash(0);
        world.run_for(TIMEOUT_MS * 9 / 10);
        assert!(world.hosts[0].power && !world.runs_agent(1));
        world.expect_leader();
        assert!(!world.hosts[0].power);
    });
}

#[test]
fn elector_waits_for_request_of_dead_candidate() {
    let script = |world: &mut World| {
        start(world);
        crash_leader(world);
        world.run_for(1_000);
        world.crash(1);
        world.run_for(2 * TIMEOUT_MS);
    };
    let electors = |agents| pair(agents).with(Options::for_electors);

    electors(SLOW).run(|world| {
        script(world);
        assert!(world.hosts[1].power && !world.hosts[0].power);
    });
    let failure = electors(without_wait(SLOW)).find(script);
    assert!(failure.as_ref().is_some_and(leaves_all_off), "{failure:?}");
}

#[test]
fn wait_for_dead_candidate_ends_after_one_fence_timeout() {
    pair(PROMPT).run(|world| {
        start(world);
        world.hang_switch(2_000);
        crash_leader(world);
        world.crash(1);
        world.expect_within(TIMEOUT_MS + 6_000, "a leader", |world| world.server() == Some(0));
    });
}

#[test]
fn failed_fence_holds_no_voter_back_once_another_has_led() {
    let trio = pair(PROMPT).quorum(2).seeds(6).with(|options| options.voters = 3);
    let has_given_up = std::cell::Cell::new(false);
    trio.run(|world| {
        world.restart(0);
        world.restart(1);
        let leader = world.expect_leader();
        let standby = 1 - leader;
        world.set_fault(2, Some(HostFault::PortTaken));
        world.restart(2);
        world.expect_connected_all();
        world.hang_switch(2 * TIMEOUT_MS + 3_000);
        world.crash(leader);
        world.expect_within(6 * TIMEOUT_MS, "a fence", |world| world.check.counts.fences > 0);
        let is_refusal = |event: &Event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::FenceRefused(_),
                    ..
                }
            )
        };
        has_given_up.set(has_given_up.get() || world.count_events(standby, is_refusal) > 0);
        world.expect_within(10_000, "the only host that can serve", |world| {
            world.server() == Some(standby)
        });
    });
    assert!(has_given_up.get() || ostrakon_seeds::Selection::from_env().is_some());
}

#[test]
fn withdrawing_candidate_cancels_agent_and_successor_waits_for_it() {
    let script = |world: &mut World| {
        start(world);
        world.hang_switch(TIMEOUT_MS / 2);
        crash_leader(world);
        world.pause(1);
        world.expect("a successor", |world| world.check.counts.sealed == 3);
        world.resume(1);
    };
    pair(PROMPT).run(|world| {
        script(world);
        world.run_for(TIMEOUT_MS / 2);
        assert_eq!(world.server(), None, "the cancelled attempt still counts");
        expect_event(world, 1, |event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::Higher(_),
                    ..
                }
            )
        });
        assert_eq!((world.expect_leader(), world.check.counts.fences), (0, 0));
    });
    assert_eq!(fences_after(without_status(PROMPT), script), 1);
}

/// The leader stalls until the standby's delay has begun.
fn stall_leader(world: &mut World) {
    start(world);
    world.pause(0);
    expect_event(world, 1, |event| matches!(event, Event::Fencing { .. }));
}

#[test]
fn leader_that_stops_during_delay_is_not_fenced() {
    let script = |world: &mut World| {
        stall_leader(world);
        world.resume(0);
    };
    pair(DELAYED).run(|world| {
        script(world);
        world.expect_leader_other_than(0);
        world.run_for(TIMEOUT_MS);
        assert_eq!(world.check.counts.fences, 0);
    });
    assert_eq!(fences_after(without_status(DELAYED), script), 1);
}

#[test]
fn leader_that_resumes_while_agent_runs_costs_no_fence_timeout() {
    let script = |world: &mut World| {
        stall_leader(world);
        // The leader responds on the network before it can read the higher ballot.
        world.lose_disk(0, true);
        world.resume(0);
        world.run_for(800);
        world.restore_disk(0);
    };
    pair(PROMPT).run(|world| {
        script(world);
        world.expect_within(TIMEOUT_MS / 2, "the standby as leader", |world| {
            world.server() == Some(1)
        });
        assert_eq!(
            world.count_events(1, |event| matches!(event, Event::FenceFailed { .. })),
            0
        );
    });
    pair(without_wait(PROMPT)).run(|world| {
        script(world);
        world.run_for(TIMEOUT_MS / 2);
        assert_ne!(world.server(), Some(1), "without the rule, the standby withdraws");
    });
}

#[test]
fn leaving_node_starts_no_fence() {
    let script = |world: &mut World| {
        stall_leader(world);
        world.run_for(8_000);
        world.unmount(1);
    };
    pair(DELAYED).run(|world| {
        script(world);
        assert_eq!(world.expect_left(1), Unmounted::LeftRecord);
        world.resume(0);
        world.run_for(2 * TIMEOUT_MS);
        assert_eq!((world.server(), world.check.counts.fences), (Some(0), 0));
    });
    assert_eq!(fences_after(without_status(DELAYED), script), 1);
}

#[test]
fn node_without_disk_starts_no_fence_after_delay() {
    let script = |world: &mut World| {
        stall_leader(world);
        world.lose_disk(1, false);
    };
    assert_eq!(
        [DELAYED, without_status(DELAYED)].map(|agents| fences_after(agents, script)),
        [0, 1]
    );
}

#[test]
fn single_failure_takes_no_longer_with_power_fence_rules() {
    for latency in [100, 10_000] {
        let failover_time = |agents| {
            let time = std::cell::Cell::new(None);
            pair(agents)
                .disk_latency(latency, latency)
                .run_seed(0, TraceMode::Off, |world| {
                    start(world);
                    let began = world.now;
                    world.power_off(0);
                    world.expect_leader_other_than(0);
                    time.set(Some(world.now - began));
                });
            time.get().expect("a failover")
        };
        assert_eq!(
            failover_time(PROMPT),
            failover_time(without_wait(without_status(PROMPT)))
        );
    }
}

/// Other tests, and `cargo xtask sim`, run such seeds with the rules.
#[test]
fn random_search_finds_all_hosts_off_without_power_fence_rules() {
    let seeds = ostrakon_seeds::seeds(0..1_000).filter(|&seed| has_condition(seed, "fence agents"));
    let fails = |&seed: &u64| {
        let mut world = random_world(Rules::Ours, seed, TraceMode::Off);
        world.options.agents = world.options.agents.map(without_wait).map(without_status);
        matches!(world.run_to_end().verdict, Verdict::Failed(failure) if leaves_all_off(&failure))
    };
    let failed: Vec<_> = seeds.filter(fails).collect();
    println!("every host is off in {} runs: {failed:?}", failed.len());
    assert!(!failed.is_empty() || !ostrakon_seeds::covers(0..1_000));
}
