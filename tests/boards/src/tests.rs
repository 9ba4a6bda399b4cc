//! A healthy pair runs undisturbed, and its writes are counted. All times are virtual, and fencing a board
//! that has power panics.

use ostrakon_core::{Duration, Event, GaveUp};
use ostrakon_kit::kv::Slot;

use crate::hardware::FenceState;
use crate::pair::BOOT_TIME;
use crate::{Medium, Pair, Role, Setup, Volume};

const SECOND: Duration = Duration::from_secs(1);
const ROLES: [Role; 2] = [Role::Electors, Role::Voters];

fn pair_on(role: Role, medium: Medium) -> Pair {
    Pair::settled(
        Setup {
            medium,
            ..Setup::new(role, None, 32)
        },
        1,
    )
}

fn count_events(pair: &Pair, slot: Slot, matches: fn(&Event) -> bool) -> usize {
    pair.chassis
        .board(slot)
        .events
        .borrow()
        .iter()
        .filter(|event| matches(event))
        .count()
}

fn time_until_active(pair: &mut Pair, slot: Slot) -> Duration {
    let began = pair.now();
    assert_eq!(pair.run_until_active(), slot);
    pair.now().since(began)
}

fn blocked_pair(role: Role, fence: FenceState) -> Pair {
    let mut pair = pair_on(role, Medium::Ideal);
    pair.chassis.fence.set(fence);
    pair.cut_power(Slot::First);
    pair.run(SECOND.times(60));
    pair
}

#[test]
fn last_leader_leads_again_if_both_boards_boot_within_4_s() {
    for role in ROLES {
        for medium in [Medium::Ideal, Medium::SpiBus] {
            let mut pair = pair_on(role, medium);
            for delays_ms in [[0, 0], [300, 0], [0, 2_000], [2_000, 0], [0, 4_000], [4_000, 0]] {
                println!("{role:?}, {medium:?}, {delays_ms:?}");
                pair.power_cycle(delays_ms.map(Duration::from_millis));
                assert_eq!(pair.active(), Some(Slot::First));
            }
        }
    }
}

#[test]
fn standby_waits_briefly_for_last_leader_only_after_boot() {
    for role in ROLES {
        assert!(pair_on(role, Medium::Ideal).fail_over().time < SECOND.times(3));
        let mut pair = pair_on(role, Medium::Ideal);
        pair.cut_power(Slot::First);
        pair.chassis.board(Slot::Second).forget();
        pair.boards.reset(Slot::Second);
        pair.run(BOOT_TIME);
        let time = time_until_active(&mut pair, Slot::Second);
        assert!(
            SECOND.times(5) < time && time < SECOND.times(8),
            "{role:?}: {time:?}"
        );
    }
}

#[test]
fn swap_guard_does_not_delay_a_failover_on_a_shared_card() {
    let setup = Setup {
        medium: Medium::SdCard,
        ..Setup::new(Role::Electors, None, 32)
    };

    // Without any check of the card, the slowest takes 873 ms. Unevenly spaced beats add up to 90 ms.
    for seed in 0..20 {
        let time = Pair::settled(setup, seed).fail_over().time;
        assert!(time < Duration::from_millis(900), "seed {seed}: {time:?}");
    }
}

#[test]
fn after_boot_with_dead_cable_one_board_stays_active_and_both_warn() {
    let mut pair = pair_on(Role::Voters, Medium::Ideal);
    pair.boards.pull_cable();
    pair.power_cycle([Duration::ZERO; 2]);
    pair.run(SECOND.times(90));
    for (slot, leaderships) in [(Slot::First, 1), (Slot::Second, 0)] {
        assert_eq!(
            count_events(&pair, slot, |event| matches!(event, Event::Serving { .. })),
            leaderships
        );
        assert_eq!(
            pair.chassis.board(slot).warning.get(),
            Some(ostrakon_kit::Error::LinkDown)
        );
    }
    assert_eq!(
        count_events(
            &pair,
            Slot::First,
            |event| matches!(event, Event::Spares(spares) if !spares.suffice())
        ),
        1
    );
    assert!(pair.fail_over().time < SECOND.times(6));
}

#[test]
fn failing_fence_retries_and_writes_once_per_second() {
    for role in ROLES {
        let mut pair = blocked_pair(role, FenceState::Fails);
        let blocks = pair.blocks_written_in(SECOND.times(100));
        assert!(blocks <= 100, "{role:?}: {blocks}");
        let is_timeout: fn(&Event) -> bool = |event| {
            matches!(
                event,
                Event::GaveUp {
                    why: GaveUp::FenceRefused(_),
                    ..
                }
            )
        };
        assert_eq!(count_events(&pair, Slot::Second, is_timeout), 1);
        pair.chassis.fence.set(FenceState::Works);
        assert!(time_until_active(&mut pair, Slot::Second) < SECOND.times(2));
    }
}

#[test]
fn hung_fence_writes_at_most_one_block_per_second() {
    for role in ROLES {
        assert!(blocked_pair(role, FenceState::Hangs).blocks_written_in(SECOND.times(30)) <= 30);
    }
}

#[test]
fn blocked_candidate_yields_to_rebooted_leader() {
    for role in ROLES {
        let mut pair = blocked_pair(role, FenceState::Fails);
        pair.boards.power_on(Slot::First);
        pair.run(BOOT_TIME);
        assert!(time_until_active(&mut pair, Slot::First) < SECOND.times(15));
        // Its own earlier boot is the only victim.
        assert_eq!(
            count_events(&pair, Slot::First, |event| matches!(event, Event::Fencing { .. })),
            1
        );
    }
}

#[test]
fn idle_voters_write_nothing_to_slow_disk_until_it_becomes_faster() {
    // The standby's timeouts depend on the published latency, so a lower one replaces it if that matters.
    for (silence_ms, refresh_blocks) in [(None, 0), (Some(300), 2)] {
        let mut pair = Pair::settled(
            Setup {
                medium: Medium::SpiBus,
                ..Setup::new(Role::Voters, silence_ms, 32)
            },
            1,
        );
        // A pair's region is small, so only a slow bus makes its cycle long.
        let slow = ostrakon_testkit::Latency::new(Duration(500), Duration(4_000));
        pair.boards.set_card_latency(slow, slow);
        pair.power_cycle([Duration::ZERO; 2]);

        pair.quiesce();
        assert_eq!(pair.blocks_written_in(SECOND.times(500)), 0);
        let (read, write) = Medium::Ideal.latencies();
        pair.boards.set_card_latency(read, write);
        assert_eq!(pair.blocks_written_in(SECOND.times(130)), refresh_blocks);
    }
}

#[test]
fn checkpoints_are_amortized_across_puts() {
    for (volume, bytes_max, hottest_max) in [(Volume::Small, 13_000, 15.0), (Volume::Medium, 11_000, 5.0)] {
        let mut pair = Pair::settled(
            Setup {
                volume,
                ..Setup::new(Role::Voters, None, 32)
            },
            1,
        );
        for (puts, pause) in [(500, Duration::ZERO), (176, SECOND.times(10))] {
            let wear = pair.put_many(puts, pause);
            assert!(
                wear.bytes <= bytes_max && wear.hottest_percent <= hottest_max,
                "{volume:?}: {wear:?}"
            );
        }
    }
}

#[test]
fn deferred_checkpoint_adds_little_failover_io() {
    let blocks_written = |puts: u64, idle_s: u64| -> u64 {
        let mut pair = Pair::settled(
            Setup {
                volume: Volume::Large,
                ..Setup::new(Role::Voters, None, 32)
            },
            1,
        );
        pair.quiesce();
        pair.put_many(puts, Duration::ZERO);
        pair.run(SECOND.times(idle_s));
        pair.fail_over().blocks_written
    };
    // Recovery writes two copies of each log block. A long log gets its checkpoint within 5 s.
    let [idle, short_log, long_log] = [
        blocks_written(15, 121),
        blocks_written(15, 6),
        blocks_written(50, 6),
    ];
    assert!(
        (idle + 20..idle + 40).contains(&short_log) && long_log < idle + 10,
        "{idle}, {short_log}, {long_log}"
    );
}
