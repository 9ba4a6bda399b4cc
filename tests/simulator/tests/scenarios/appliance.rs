//! Two boards with the kit reset and repair their own store, and outlive their stale client records.

use std::collections::BTreeSet;

use ostrakon_core::Duration;
use ostrakon_kit::kv::Error;
use ostrakon_simulator::appliance::{Appliance, Bytes, Call, CallId, Chassis, End, WRITE_TIME, search};
use ostrakon_simulator::trace::TraceMode;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const SECRET: &[u8] = b"the old owner's password";

pub(crate) fn pair(seed: u64) -> Appliance {
    println!("seed {seed}");
    let mut rig = Appliance::new(seed);
    rig.chassis().power_cycle();
    rig.until(Chassis::is_pair);
    rig
}

#[track_caller]
pub(crate) fn put(rig: &mut Appliance, board: usize, key: &[u8], value: &[u8]) {
    assert_eq!(
        rig.call(board, Call::Put(key.into(), value.into())).end,
        Some(End::Ok(true))
    );
}

#[track_caller]
pub(crate) fn keys(rig: &mut Appliance, board: usize) -> Vec<Bytes> {
    let listing = rig.call(board, Call::List(Vec::new()));
    assert_eq!(listing.end, Some(End::Ok(true)));
    listing.entries.into_iter().map(|(key, _)| key).collect()
}

fn key(number: usize) -> Vec<u8> {
    format!("cfg/{number:05}").into_bytes()
}

fn fill(rig: &mut Appliance, count: usize) {
    for number in 0..count {
        put(rig, number % 2, &key(number), &SECRET.repeat(4));
    }
}

/// Cuts the power of both boards, or resets or freezes the one that writes.
pub(crate) fn strike(chassis: &mut Chassis) {
    let board = chassis.writer().unwrap_or(0);
    let time = Duration(chassis.dice.below(20 * SECOND.0));
    match chassis.dice.below(4) {
        0 => chassis.power_cycle(),
        1 => chassis.reset(board, Some(Duration::ZERO)),
        2 => chassis.reset(board, Some(time)),
        _ => chassis.freeze(board, time),
    }
}

#[test]
fn random_kit_runs_pass_and_meet_coverage_goals() {
    let mut conditions: BTreeSet<&str> = BTreeSet::new();
    for seed in 1..=60 {
        let outcome = search::random_run(seed, TraceMode::Off);
        assert_eq!(outcome.verdict.failure(), None, "{}", search::replay_line(seed));
        conditions.extend(outcome.conditions);
    }
    assert_eq!(conditions.len(), 36, "{conditions:?}");
}

/// The victim reboots beside its leader, as the leader, or together with its peer.
#[test]
fn repeated_random_source_ends_node_and_loses_no_put() {
    for seed in 0..12 {
        let mut rig = Appliance::new(seed);
        for board in &mut rig.chassis().boards {
            board.setup.is_async = seed % 2 == 1;
        }
        rig.chassis().boards[1].setup.repeats_random = true;
        let first = usize::from(seed % 3 == 1);
        for board in [first, 1 - first] {
            rig.chassis().reset(board, Some(Duration::ZERO));
            rig.until(|chassis| chassis.leader().is_some());
        }
        rig.until(Chassis::is_pair);
        put(&mut rig, 1, b"fan", b"first boot");

        if seed % 3 == 2 {
            rig.chassis().reset(0, Some(Duration::ZERO));
            rig.chassis().reset(1, Some(SECOND.times(6)));
        } else {
            rig.chassis().reset(1, Some(Duration::ZERO));
        }
        let end = rig.call(1, Call::Put(b"fan".into(), b"second boot".into())).end;

        let entropy = End::Failed(ostrakon_kit::Error::Entropy.into());
        assert!(
            end == Some(entropy) || end == Some(End::Abandoned),
            "{seed}: {end:?}"
        );
        rig.until(|chassis| chassis.boards[1].entropy_errors > 0);

        rig.chassis().boards[1].setup.repeats_random = false;
        rig.chassis().reset(1, Some(Duration::ZERO));
        rig.until(Chassis::is_pair);
        let found = rig.call(1, Call::Get(b"fan".into())).entries;
        assert_eq!(found, [(b"fan".into(), b"first boot".into())], "{seed}");
    }
}

#[test]
fn kit_runs_are_deterministic() {
    for seed in 1..=4 {
        assert_eq!(
            search::random_run(seed, TraceMode::Off),
            search::random_run(seed, TraceMode::Off)
        );
    }
}

#[test]
fn factory_reset_from_either_board_keeps_leader() {
    for (seed, askers) in (0..12).zip([&[0][..], &[1], &[0, 1]].into_iter().cycle()) {
        let mut rig = pair(seed);
        let leader = rig.chassis().leader();
        fill(&mut rig, 20);
        let resets: Vec<CallId> = askers
            .iter()
            .map(|&board| rig.chassis().begin(board, Call::FactoryReset))
            .collect();
        assert!(resets.into_iter().all(|id| rig.finish(id).succeeded()));
        assert_eq!(rig.chassis().disk.blocks_with(SECRET), []);
        assert!(keys(&mut rig, 0).is_empty() && keys(&mut rig, 1).is_empty());
        fill(&mut rig, 2);
        let end = rig.chassis().now + SECOND.times(20);
        rig.until(|chassis| chassis.leader() != leader || chassis.now >= end);
        let chassis = rig.chassis();
        assert_eq!(
            (chassis.leader(), chassis.is_pair(), chassis.fences),
            (leader, true, 0)
        );
    }
}

#[test]
fn either_board_repairs_bit_flip_and_rewrites_lost_key() {
    for board in 0..2 {
        let mut rig = pair(1);
        fill(&mut rig, 200);
        rig.run(SECOND.times(20));
        rig.chassis().power_cycle();
        let blocks = rig.chassis().disk.blocks_with(&key(100));
        for at in blocks {
            rig.chassis().disk.block(at)[2000] ^= 1;
        }
        rig.until(Chassis::is_pair);
        let refused = rig.call(board, Call::Put(key(100), b"default".into()));
        assert_eq!(refused.end, Some(End::Failed(Error::Damaged)));
        assert_eq!(rig.call(board, Call::Verify).end, Some(End::Ok(false)));
        let repair = rig.call(board, Call::Repair);
        let [(from, Some(below))] = &repair.lost[..] else {
            panic!("{repair:?}")
        };
        let others: Vec<_> = (0..200)
            .map(key)
            .filter(|key| key < from || key >= below)
            .collect();
        assert!(repair.succeeded() && others.len() > 160);
        assert_eq!(keys(&mut rig, 1 - board), others);
        put(&mut rig, board, &key(100), b"default");
        assert!(rig.call(1 - board, Call::Verify).succeeded());
    }
}

#[test]
fn factory_reset_recreates_missing_store() {
    let mut rig = pair(1);
    rig.run(SECOND);
    rig.chassis().power_cycle();
    rig.chassis().disk.bytes[131 * 4096..].fill(0);
    rig.until(Chassis::is_pair);
    assert_eq!(
        rig.call(0, Call::Get(b"a".into())).end,
        Some(End::Failed(Error::VolumeMismatch))
    );
    assert!(rig.call(1, Call::FactoryReset).succeeded());
    fill(&mut rig, 2);
}

/// A record is stale when its client has missed the recovery time of 10 s.
#[test]
fn stale_client_records_do_not_lock_out_voters() {
    for (resets_both, period, resets) in [
        (false, 15, 8),
        (false, 3, 8),
        (false, 1, 12),
        (true, 5, 8),
        (true, 10, 8),
    ] {
        for seed in 0..4 {
            let mut rig = pair(seed);
            let standby = 1 - rig.chassis().leader().unwrap();
            for _ in 0..resets {
                if resets_both {
                    rig.chassis().power_cycle();
                } else {
                    rig.chassis().reset(standby, Some(Duration::ZERO));
                }
                rig.run(SECOND.times(period));
            }
            rig.chassis().power_cycle();
            rig.until(|chassis| chassis.leader().is_some());
            let wait = rig.until(Chassis::is_pair);
            println!("{resets} resets, {period} s apart: {wait:?}");
            assert!(wait < SECOND.times(10) + WRITE_TIME);
            fill(&mut rig, 2);
        }
    }
}

#[test]
fn acknowledged_puts_survive_faults_with_the_smallest_cache() {
    for seed in 0..4 {
        let mut rig = pair(seed);
        let mut acknowledged = Vec::new();
        for round in 0..15 {
            for key in (0..30).map(|number| key(number * 15 + round)) {
                put(&mut rig, round % 2, &key, &[1; 100]);
                acknowledged.push(key);
            }
            let writes = rig.chassis().dice.below(3);
            let next = rig.chassis().disk.writes + writes;
            let is_writing = |chassis: &Chassis| chassis.disk.writes >= next && chassis.writer().is_some();
            // The idle checkpoint begins after two minutes, which is also the limit of one wait.
            let halfway = rig.chassis().now + SECOND.times(60);
            rig.until(|chassis| is_writing(chassis) || chassis.now >= halfway);
            rig.until(is_writing);
            strike(&mut rig.chassis());
            rig.run(SECOND.times(30));
            rig.until(Chassis::is_pair);
        }
        acknowledged.sort();
        assert_eq!(keys(&mut rig, 0), acknowledged);
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn factory_reset_is_atomic_under_faults() {
        let mut resumed = 0;
        for seed in 0..120 {
            let mut rig = pair(seed);
            let asker = seed as usize % 2;
            fill(&mut rig, 20);
            let reset = rig.chassis().begin(asker, Call::FactoryReset);
            let mut writes = seed / 3;
            for _ in 0..=seed % 3 {
                let next = rig.chassis().disk.writes + writes;
                let end = rig.chassis().now + SECOND.times(20);
                rig.until(|chassis| {
                    chassis.disk.writes >= next && chassis.writer().is_some() || chassis.now > end
                });
                strike(&mut rig.chassis());
                writes = rig.chassis().dice.between(30, 120);
            }
            rig.run(SECOND.times(30));
            rig.until(Chassis::is_pair);
            let was_acknowledged = rig.finish(reset).succeeded();
            match keys(&mut rig, 0).len() {
                0 => resumed += u32::from(!was_acknowledged),
                count => assert!(count == 20 && !was_acknowledged),
            }
            let is_empty = keys(&mut rig, 1).is_empty();
            assert_eq!(is_empty, rig.chassis().disk.blocks_with(SECRET).is_empty());
            put(&mut rig, 1, b"a", b"");
            rig.chassis().power_cycle();
            rig.until(Chassis::is_pair);
            assert_eq!(keys(&mut rig, 0)[0], b"a");
        }
        assert!(resumed > 30, "{resumed}");
    }
}
