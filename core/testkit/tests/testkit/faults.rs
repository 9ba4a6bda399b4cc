//! Each fault has the effect that its documentation states.

use std::cell::Cell;
use std::rc::Rc;

use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::kv::Slot;
use ostrakon_kit::pins::ResetPeer;
use ostrakon_kit::{Clock, Driver, Duration};
use ostrakon_testkit::hardware::sleep;
use ostrakon_testkit::{FenceFault, Hardware, Pair, peer};

use crate::mistakes::{idle, node};
use crate::{assert_contains, failure_of};

const SECOND: Duration = Duration::from_secs(1);

fn store_pair(seed: u64) -> (Pair, Slot) {
    let mut pair = Pair::new(seed, |hw| idle(hw, hw.board()));
    let active = pair.run_until_working();
    pair.run(SECOND.times(15));
    (pair, active)
}

#[test]
fn same_seed_gives_the_same_run() {
    let run = |seed| {
        let (mut pair, active) = store_pair(seed);
        pair.reset(active);
        pair.run_until_working();
        (pair.timeline(), pair.card())
    };

    assert!(run(1) == run(1));
    assert!(run(1).0 != run(2).0);
}

#[test]
fn board_stays_off_until_its_power_returns() {
    let (mut pair, active) = store_pair(1);
    pair.cut_power(active);
    assert_eq!(pair.run_until_working(), peer(active));
    assert!(!pair.is_running(active), "the fence must not power it on");

    pair.power_on(active);
    pair.run(SECOND);
    // The volume's first leader has reset its peer too.
    assert_eq!((pair.boots(active), pair.boots(peer(active))), (2, 2));
}

#[test]
fn failed_disk_moves_the_work_until_it_is_restored() {
    let (mut pair, active) = store_pair(1);
    pair.fail_disk(active);
    pair.run_until(|pair| pair.working() == Some(peer(active)));

    pair.cut_power(peer(active));
    assert!(!pair.run_for(SECOND.times(30), |pair| pair.working().is_some()));
    pair.restore_disk(active);
    assert_eq!(pair.run_until_working(), active);
}

#[test]
fn pulled_cable_evicts_the_standby_until_it_is_connected() {
    let (mut pair, active) = store_pair(1);
    pair.pull_cable();
    pair.run(SECOND.times(30));
    assert_contains(&pair.timeline(), &["ClientEvicted"]);

    pair.connect_cable();
    pair.run(SECOND.times(30));
    assert_contains(
        pair.timeline().split("CABLE CONNECTED").last().unwrap(),
        &["Connected {"],
    );
    assert_eq!(pair.working(), Some(active));
}

#[test]
fn replacement_boots_its_own_firmware() {
    let (mut pair, active) = store_pair(1);
    pair.fail_disk(active);
    pair.replace(active, |hw| {
        let mut store = node(hw, hw.kit(hw.board()));
        hw.log(format!("version 2 puts: {:?}", store.put(b"key", b"value")));
        while store.wait(SECOND).is_ok() {}
    });

    pair.run(SECOND.times(30));
    assert_contains(&pair.timeline(), &["version 2 puts: Ok(())"]);
}

#[test]
fn loaded_card_keeps_its_keys_and_gets_new_node_ids() {
    let counter = |hw: Hardware| {
        let mut store = node(hw, hw.kit(hw.board()));
        hw.log(format!(
            "created: {:?}",
            store.compare_and_swap(b"key", None, Some(b"1"))
        ));
        while store.wait(SECOND).is_ok() {}
    };
    let mut factory = Pair::new(1, counter);
    factory.run(SECOND.times(15));
    assert_contains(&factory.timeline(), &["created: Ok(true)"]);

    let mut pair = Pair::new(1, counter);
    pair.load_card(&factory.card());
    pair.run(SECOND.times(15));
    assert_eq!(pair.timeline().matches("created: Ok(false)").count(), 2);
    assert_eq!((pair.boots(Slot::First), pair.boots(Slot::Second)), (1, 1));

    let message = failure_of(|| pair.load_card(&vec![0; 8 << 20]));
    assert_contains(&message, &["Setup::card_bytes"]);
}

/// Runs until the first board is writing ones to the card's first block.
fn pair_in_a_write(seed: u64) -> Pair {
    let mut pair = Pair::new(seed, |mut hw| {
        hw.card.write(0, &[1; 4096], SECOND).unwrap();
        sleep(SECOND.times(60));
    });
    pair.cut_power(Slot::Second);
    pair.run_until(|pair| pair.is_running(Slot::First));
    pair
}

#[test]
fn cut_tears_the_write_in_flight_and_a_hang_does_not() {
    let ones = |pair: &mut Pair| {
        pair.run(SECOND);
        pair.with_card(|card| card[..4096].iter().filter(|&&byte| byte == 1).count())
    };

    for seed in 0..5 {
        let mut pair = pair_in_a_write(seed);
        pair.cut_power(Slot::First);
        assert!((1..4096).contains(&ones(&mut pair)));

        let mut pair = pair_in_a_write(seed);
        pair.hang(Slot::First);
        assert_eq!(ones(&mut pair), 4096);
    }
}

#[test]
fn destructors_of_a_cut_boot_do_not_reach_the_hardware() {
    struct Farewell(Hardware, Rc<Cell<bool>>);

    impl Drop for Farewell {
        fn drop(&mut self) {
            let Self(hw, has_run) = self;
            let _ = hw.card.write(0, &[1; 512], SECOND);
            hw.reset.reset_peer();
            let deadline = hw.clock.now() + SECOND;
            while hw.clock.now() < deadline {}
            has_run.set(true);
        }
    }

    let has_run = Rc::new(Cell::new(false));
    let shared = has_run.clone();
    let mut pair = Pair::new(1, move |hw| {
        let _farewell = Farewell(hw, shared.clone());
        sleep(SECOND.times(60));
    });
    pair.run(SECOND);
    let before = pair.now();

    pair.cut_power(Slot::First);
    assert!(has_run.get());
    assert_eq!(pair.now(), before);
    pair.run(SECOND);
    assert_eq!((pair.card()[0], pair.boots(Slot::Second)), (0, 1));
}

#[test]
fn held_board_boots_when_its_holder_loses_power() {
    let mut pair = Pair::new(1, |mut hw| {
        if hw.slot == Slot::First {
            hw.delay.delay_ms(1_000);
            hw.reset.hold_peer_in_reset();
        }
        sleep(SECOND.times(60));
    });
    pair.run(SECOND.times(10));
    assert!(!pair.is_running(Slot::Second));

    pair.cut_power(Slot::First);
    pair.run(SECOND);
    assert_eq!(pair.boots(Slot::Second), 2);
}

#[test]
fn interrupt_ends_a_sleep_but_not_a_delay() {
    let mut pair = Pair::new(1, |mut hw| {
        hw.delay.delay_ms(2_000);
        hw.log("delayed");
        sleep(SECOND.times(60));
        hw.log("slept");
        sleep(SECOND.times(60));
        hw.log("slept again");
    });
    pair.run(SECOND);
    pair.interrupt(Slot::First);
    pair.run(SECOND);
    assert!(!pair.timeline().contains("delayed"));

    pair.run(SECOND);
    assert_eq!(pair.timeline().matches("slept").count(), 1);
}

#[test]
fn panic_of_the_firmware_fails_the_test() {
    let message = failure_of(|| Pair::new(1, |_| -> () { panic!("a bug") }).run(SECOND));
    assert_eq!(message, "a bug");
}

#[test]
fn standby_waits_for_a_fence_that_fails_or_is_late() {
    for fault in [FenceFault::Fails, FenceFault::Late(SECOND.times(25))] {
        let (mut pair, active) = store_pair(1);
        pair.fail_fence(peer(active), fault);
        pair.hang(active);
        assert!(!pair.run_for(SECOND.times(20), |pair| pair.output_drops(active) > 0));

        let is_reset = pair.run_for(SECOND.times(20), |pair| pair.output_drops(active) > 0);
        assert_eq!(is_reset, fault != FenceFault::Fails);
        pair.restore_fence(peer(active));
        pair.run_until_working();
    }
}
