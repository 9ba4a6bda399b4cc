//! Two boards reset and repair their own store, and outlive their stale client records.

use ostrakon_core::Duration;
use ostrakon_core::store::{Failure, Keys, Maintenance, Op, Range, Request};
use ostrakon_tests::sim::appliance::{Appliance, Call, WRITE_TIME};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const SECRET: &[u8] = b"the old owner's password";

pub(crate) fn pair(seed: u64) -> Appliance {
    println!("seed {seed}");
    let mut rig = Appliance::new(seed);
    rig.power_cycle();
    rig.until(|rig| rig.is_pair());
    rig
}

fn ask(rig: &mut Appliance, board: usize, op: Op<'_>) -> Call {
    let mut bytes = [0; 256];
    let length = Request::of(&[op]).encode(&mut bytes).unwrap();
    rig.begin(board, &bytes[..length]);
    rig.finish(board)
}

#[track_caller]
pub(crate) fn carry_out(rig: &mut Appliance, board: usize, op: Op<'_>) -> Call {
    let call = ask(rig, board, op);
    assert_eq!(call.result, Some(Ok(())));
    call
}

#[track_caller]
pub(crate) fn keys(rig: &mut Appliance, board: usize) -> Vec<Vec<u8>> {
    carry_out(rig, board, Op::Range(Range::of(Keys::From(&[])))).keys
}

fn maintain(rig: &mut Appliance, board: usize, request: Maintenance) -> Call {
    rig.begin(board, &request.to_bytes());
    rig.finish(board)
}

fn key(number: usize) -> Vec<u8> {
    format!("cfg/{number:05}").into_bytes()
}

fn fill(rig: &mut Appliance, count: usize) {
    (0..count).for_each(|number| _ = carry_out(rig, number % 2, Op::put(&key(number), &SECRET.repeat(4))));
}

/// Cuts the power of both boards, or resets or freezes the one that writes.
pub(crate) fn strike(rig: &mut Appliance) {
    let (board, time) = (rig.writer().unwrap_or(0), Duration(rig.dice.below(20 * SECOND.0)));
    match rig.dice.below(4) {
        0 => rig.power_cycle(),
        1 => rig.reset(board, Some(Duration::ZERO)),
        2 => rig.reset(board, Some(time)),
        _ => rig.freeze(board, time),
    }
}

#[test]
fn either_board_or_both_reset_the_store_and_the_leader_stays() {
    for (seed, askers) in (0..12).zip([&[0][..], &[1], &[0, 1]].into_iter().cycle()) {
        let mut rig = pair(seed);
        let leader = rig.leader();
        fill(&mut rig, 20);
        askers
            .iter()
            .for_each(|&board| rig.begin(board, &Maintenance::FactoryReset.to_bytes()));
        assert!(askers.iter().all(|&board| rig.finish(board).succeeded));
        assert_eq!(rig.disk.blocks_with(SECRET), []);
        assert!(keys(&mut rig, 0).is_empty() && keys(&mut rig, 1).is_empty());
        fill(&mut rig, 2);
        let end = rig.now + SECOND.times(20);
        rig.until(|rig| rig.leader() != leader || rig.now >= end);
        assert_eq!((rig.leader(), rig.is_pair(), rig.fences), (leader, true, 0));
    }
}

#[test]
fn a_factory_reset_is_all_or_nothing_through_faults() {
    let mut resumed = 0;
    for seed in 0..120 {
        let (mut rig, asker) = (pair(seed), seed as usize % 2);
        fill(&mut rig, 20);
        rig.begin(asker, &Maintenance::FactoryReset.to_bytes());
        let mut writes = seed / 3;
        for _ in 0..=seed % 3 {
            let (next, end) = (rig.disk.writes + writes, rig.now + SECOND.times(20));
            rig.until(|rig| rig.disk.writes >= next && rig.writer().is_some() || rig.now > end);
            strike(&mut rig);
            writes = rig.dice.between(30, 120);
        }
        rig.run(SECOND.times(30));
        rig.until(|rig| rig.is_pair());
        let was_acknowledged = rig.finish(asker).succeeded;
        match keys(&mut rig, 0).len() {
            0 => resumed += u32::from(!was_acknowledged),
            count => assert!(count == 20 && !was_acknowledged),
        }
        assert_eq!(
            keys(&mut rig, 1).is_empty(),
            rig.disk.blocks_with(SECRET).is_empty()
        );
        carry_out(&mut rig, 1, Op::put(b"a", b""));
        rig.power_cycle();
        rig.until(|rig| rig.is_pair());
        assert_eq!(keys(&mut rig, 0)[0], b"a");
    }
    assert!(resumed > 30, "{resumed}");
}

#[test]
fn either_board_repairs_a_flipped_bit_and_writes_its_default_again() {
    for board in 0..2 {
        let mut rig = pair(1);
        fill(&mut rig, 200);
        rig.run(SECOND.times(20));
        rig.power_cycle();
        rig.disk
            .blocks_with(&key(100))
            .into_iter()
            .for_each(|at| rig.disk.block(at)[2000] ^= 1);
        rig.until(|rig| rig.is_pair());
        let put = Op::put(b"cfg/00100", b"default");
        assert!(matches!(
            ask(&mut rig, board, put).result,
            Some(Err(Failure::Damaged(_)))
        ));
        assert!(!maintain(&mut rig, board, Maintenance::Verify).succeeded);
        let repair = maintain(&mut rig, board, Maintenance::Repair);
        let [(from, Some(below))] = &repair.lost[..] else {
            panic!("{repair:?}")
        };
        let others = Vec::from_iter((0..200).map(key).filter(|key| key < from || key >= below));
        assert!(repair.succeeded && others.len() > 160);
        assert_eq!(keys(&mut rig, 1 - board), others);
        carry_out(&mut rig, board, put);
        assert!(maintain(&mut rig, 1 - board, Maintenance::Verify).succeeded);
    }
}

#[test]
fn a_volume_without_its_store_gets_one_by_a_factory_reset() {
    let mut rig = pair(1);
    rig.run(SECOND);
    rig.power_cycle();
    rig.disk.bytes[131 * 4096..].fill(0);
    rig.until(|rig| rig.is_pair());
    assert_eq!(
        ask(&mut rig, 0, Op::get(b"a")).result,
        Some(Err(Failure::NoStore))
    );
    assert!(maintain(&mut rig, 1, Maintenance::FactoryReset).succeeded);
    fill(&mut rig, 2);
}

/// A record is stale when its client has missed the recovery time of 10 s.
#[test]
fn stale_client_records_lock_no_voter_out() {
    for (resets_both, period, resets) in [
        (false, 15, 8),
        (false, 3, 8),
        (false, 1, 12),
        (true, 5, 8),
        (true, 10, 8),
    ] {
        for seed in 0..4 {
            let mut rig = pair(seed);
            let standby = 1 - rig.leader().unwrap();
            for _ in 0..resets {
                if resets_both {
                    rig.power_cycle()
                } else {
                    rig.reset(standby, Some(Duration::ZERO))
                }
                rig.run(SECOND.times(period));
            }
            rig.power_cycle();
            rig.until(|rig| rig.leader().is_some());
            let wait = rig.until(|rig| rig.is_pair());
            println!("{resets} resets, {period} s apart: {wait:?}");
            assert!(wait < SECOND.times(10) + WRITE_TIME);
            fill(&mut rig, 2);
        }
    }
}

#[test]
fn acknowledged_puts_survive_faults_with_the_smallest_cache() {
    for seed in 0..4 {
        let (mut rig, mut acknowledged) = (pair(seed), Vec::new());
        for round in 0..15 {
            for key in (0..30).map(|number| key(number * 15 + round)) {
                let result = ask(&mut rig, round % 2, Op::put(&key, &[1; 100])).result;
                assert_eq!(result, Some(Ok(())));
                acknowledged.push(key);
            }
            let next = rig.disk.writes + rig.dice.below(3);
            rig.until(|rig| rig.disk.writes >= next && rig.writer().is_some());
            strike(&mut rig);
            rig.run(SECOND.times(30));
            rig.until(|rig| rig.is_pair());
        }
        acknowledged.sort();
        assert_eq!(keys(&mut rig, 0), acknowledged);
    }
}
