//! Late writes, the write cache, bad blocks and read noise, as a bare driver sees them.

use std::cell::RefCell;
use std::rc::Rc;

use ostrakon_kit::kv::Slot;
use ostrakon_kit::{BlockNo, DiskError, Driver, Duration};
use ostrakon_testkit::hardware::{Card, sleep};
use ostrakon_testkit::{BadBlock, Hardware, Latency, MediumFault, Pair, Setup};

use crate::{assert_contains, failure_of};

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(10);
const BLOCK: usize = 4096;

/// Replaces a board with one that runs `program` once, and returns its result.
fn run_on<T: 'static>(pair: &mut Pair, slot: Slot, program: impl Fn(&mut Card) -> T + 'static) -> T {
    let result = Rc::new(RefCell::new(None));
    let shared = result.clone();
    pair.replace(slot, move |mut hw| {
        shared.replace(Some(program(&mut hw.card)));
        sleep(Duration::from_secs(3600));
    });
    pair.run_until(|_| result.borrow().is_some());

    pair.replace(slot, idle);
    result.take().unwrap()
}

fn idle(_: Hardware) {
    sleep(Duration::from_secs(3600));
}

/// Cuts the power during a write. Returns whether the card changes in the next second, and whether it then has the
/// whole write.
fn interrupt_write(seed: u64, late_write_max: Duration) -> (bool, bool) {
    let mut setup = Setup::default();
    setup.card_write = Latency::new(SECOND, Duration::ZERO);
    setup.late_write_max = late_write_max;
    let mut pair = Pair::with_setup(seed, setup, |mut hw| hw.card.write(0, &[1; BLOCK], LIMIT));
    pair.cut_power(Slot::Second);
    pair.run(SECOND);

    pair.cut_power(Slot::First);
    let at_cut = pair.card();
    // A further reset must not tear a write that has already left the board.
    pair.cut_power(Slot::First);
    pair.run(SECOND);
    let later = pair.card();
    (at_cut != later, later[..BLOCK] == [1; BLOCK])
}

#[test]
fn interrupted_write_lands_late_only_on_request() {
    let late: Vec<_> = (0..16).map(|seed| interrupt_write(seed, SECOND)).collect();
    assert!(late.contains(&(true, true)) && late.contains(&(false, false)));
    assert!(!late.contains(&(true, false)));

    assert!((0..16).all(|seed| !interrupt_write(seed, Duration::ZERO).0));
}

/// Whether a written block is intact after `steps` and a power cut of the chassis.
fn survives_power_cycle(has_write_cache: bool, steps: impl FnOnce(&mut Pair)) -> bool {
    let mut setup = Setup::default();
    setup.has_write_cache = has_write_cache;
    let mut pair = Pair::with_setup(1, setup, idle);
    run_on(&mut pair, Slot::First, |card| card.write(0, &[1; BLOCK], LIMIT)).unwrap();

    steps(&mut pair);
    pair.power_cycle();
    pair.card()[..BLOCK] == [1; BLOCK]
}

#[test]
fn cached_write_is_durable_after_a_flush_or_a_read_by_the_peer() {
    let read = |card: &mut Card| card.read(0, &mut [0; BLOCK], LIMIT).unwrap();
    let flush = |card: &mut Card| card.flush(LIMIT);

    assert!(survives_power_cycle(false, |_| {}));
    assert!(!survives_power_cycle(true, |_| {}));
    assert!(!survives_power_cycle(true, |pair| run_on(
        pair,
        Slot::First,
        read
    )));
    assert!(survives_power_cycle(true, |pair| run_on(
        pair,
        Slot::Second,
        read
    )));
    assert!(survives_power_cycle(true, |pair| run_on(
        pair,
        Slot::First,
        flush
    )
    .unwrap()));

    assert!(!survives_power_cycle(true, |pair| {
        pair.fail_medium(MediumFault::Fails);
        run_on(pair, Slot::First, flush).unwrap_err();
    }));
}

#[test]
fn write_cures_only_an_unreadable_block() {
    let read_write_read = |damage| {
        let mut pair = Pair::new(1, idle);
        pair.damage_block(BlockNo(1), damage);
        run_on(&mut pair, Slot::First, |card| {
            let mut bytes = [0; BLOCK];
            card.read(0, &mut bytes, LIMIT).unwrap();
            let before = card.read(8, &mut bytes, LIMIT);
            let write = card.write(8, &[1; BLOCK], LIMIT);
            card.read(8, &mut bytes, LIMIT).unwrap();
            (before, write, bytes[0])
        })
    };

    let error = Err(DiskError::Medium);
    assert_eq!(read_write_read(BadBlock::Unreadable), (error, Ok(()), 1));
    assert_eq!(read_write_read(BadBlock::Unwritable), (Ok(()), error, 0));
}

#[test]
fn block_beyond_the_card_is_refused() {
    let message = failure_of(|| Pair::new(1, idle).damage_block(BlockNo(1024), BadBlock::Unreadable));
    assert_contains(&message, &["no block 1024", "below 1024"]);
}

#[test]
fn noise_hits_its_share_of_the_reads() {
    let count_errors_and_flips = |fault| {
        let mut pair = Pair::new(1, idle);
        pair.fail_medium(fault);
        run_on(&mut pair, Slot::First, |card| {
            let (mut errors, mut flips) = (0, 0);
            for _ in 0..1000 {
                let mut bytes = [0; 512];
                card.write(0, &bytes, LIMIT).unwrap();
                errors += u32::from(card.read(0, &mut bytes, LIMIT).is_err());
                flips += bytes.iter().map(|byte| byte.count_ones()).sum::<u32>();
            }
            (errors, flips)
        })
    };

    let errors = count_errors_and_flips(MediumFault::ReadErrors { percent: 20 });
    assert!(matches!(errors, (150..250, 0)), "{errors:?}");
    let flips = count_errors_and_flips(MediumFault::BitFlips { percent: 20 });
    assert!(matches!(flips, (0, 150..250)), "{flips:?}");
}
