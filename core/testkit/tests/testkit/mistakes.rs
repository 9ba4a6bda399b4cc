//! Firmware with a mistake fails its test, with a message that explains it.

use std::cell::Cell;
use std::rc::Rc;

use ostrakon_kit::kv::{self, Node, Options, Step};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::pins::{PinBoard, ResetPeer};
use ostrakon_kit::{BlockingDisk, Board, Clock, Disk, Duration, Kit, Network};
use ostrakon_testkit::hardware::sleep;
use ostrakon_testkit::{Hardware, Pair, for_each_power_cut, peer};

use crate::{assert_contains, failure_of};

pub(crate) fn node<C: Clock, D: Disk, B: Board, N: Network>(
    hw: Hardware,
    kit: Kit<C, D, B, N>,
) -> Node<C, D, B, N> {
    let memory: &mut kv::memory!(volume_bytes: 2 << 20) = hw.memory(kv::Memory::EMPTY);
    Node::new(kit, memory, Options::serial(hw.slot)).unwrap()
}

fn board(hw: Hardware, reset: impl ResetPeer, on_leadership: impl FnMut(bool)) -> impl Board {
    PinBoard::new(
        hw.slot,
        reset,
        move |bytes: &mut [u8]| hw.random.fill(bytes),
        on_leadership,
    )
    .stopping_without_disk()
    .with_sleep(sleep)
}

pub(crate) fn idle(hw: Hardware, board: impl Board) -> Result<(), kv::Error> {
    let mut store = node(hw, hw.kit(board));
    loop {
        store.wait(Duration::from_secs(1))?;
    }
}

#[test]
fn fence_that_does_not_reset_the_peer() {
    let message = failure_of(|| {
        let mut pair = Pair::new(7, |hw| idle(hw, board(hw, || true, |leads| hw.output.set(leads))));
        let active = pair.run_until_working();
        pair.hang(active);
        pair.run_until_working();
    });

    let cause = "has taken over, but its fence did not reset";
    assert_contains(
        &message,
        &["both boards work at once", cause, "HANG", "Fencing", "Seed 7."],
    );
}

/// Only the main loop applies the flag that `follow` sets, which is too late.
fn stop_work_late(hw: Hardware, clock: impl Clock) -> Result<(), kv::Error> {
    let leads = Cell::new(false);
    let (mut buffer, mut link_memory) = ([0; 32 << 10], LinkMemory::EMPTY);
    let disk = BlockingDisk::new(hw.card, &mut buffer)?;
    let link = Link::new(hw.uart, 115_200, &mut link_memory)?;
    let board = board(hw, hw.reset, |is_leader| leads.set(is_leader));

    let mut store = node(hw, Kit::new(clock, disk, board, link));
    loop {
        store.wait(Duration::from_secs(1))?;
        hw.output.set(leads.get());
    }
}

#[test]
fn work_that_goes_on_after_follow_has_stopped_it() {
    let with_given_clock: fn(Hardware) -> _ = |hw| stop_work_late(hw, hw.clock);
    let with_own_clock: fn(Hardware) -> _ = |hw| stop_work_late(hw, || hw.clock.now());

    for firmware in [with_given_clock, with_own_clock] {
        let message = failure_of(|| {
            let mut pair = Pair::new(1, firmware);
            let active = pair.run_until_working();
            pair.cut_power(peer(active));
            pair.fail_disk(active);
            pair.run(Duration::from_secs(60));
        });
        assert_contains(
            &message,
            &[
                "still works after `follow`",
                "Remains::Nothing",
                "DISK FAILS",
                "Elected",
            ],
        );
    }
}

#[test]
fn work_without_leadership() {
    let firmware = |hw: Hardware| {
        let mut store = node(hw, hw.kit(hw.board()));
        store.put(b"key", b"value").unwrap();
        if store.pair_state().role == kv::Role::Standby {
            hw.output.set(true);
        }
        while store.wait(Duration::from_secs(1)).is_ok() {}
    };

    let message = failure_of(|| Pair::new(1, firmware).run(Duration::from_secs(30)));
    assert_contains(&message, &["starts work although it does not lead"]);
}

#[test]
fn work_without_a_kit_cannot_be_checked() {
    let firmware = |hw: Hardware| {
        hw.output.set(true);
        sleep(Duration::from_secs(60));
    };

    let message = failure_of(|| Pair::new(1, firmware).run(Duration::from_secs(1)));
    assert_contains(
        &message,
        &["no kit has reported anything", "cannot check", "same path"],
    );
}

/// The firmware reads its settings only at boot, so only a power cut shows whether they were saved together.
fn cut_power_while_saving(is_atomic: bool) {
    for_each_power_cut(|cut| {
        let state = Rc::new((Cell::new(false), Cell::new(0)));
        let shared = state.clone();
        let mut pair = Pair::new(1, move |hw| -> Result<(), kv::Error> {
            let (must_save, keys_at_boot) = &*shared;
            let mut store = node(hw, hw.kit(hw.board()));
            let mut keys = 0;
            store.list(b"fan/", |_, _| keys += 1)?;
            keys_at_boot.set(keys);

            loop {
                if must_save.take() {
                    if is_atomic {
                        store.transaction(&[Step::Put(b"fan/min", b"30"), Step::Put(b"fan/max", b"70")])?;
                    } else {
                        store.put(b"fan/min", b"30")?;
                        store.put(b"fan/max", b"70")?;
                    }
                }
                store.wait(Duration::from_millis(100))?;
            }
        });
        let shared = state.clone();
        pair.add_invariant("both limits exist, or none", move |_| shared.1.get() != 1);

        pair.run_until_working();
        pair.run(Duration::from_secs(1));
        state.0.set(true);
        pair.with_power_cut(cut, |pair| pair.run(Duration::from_secs(1)));
        pair.run(Duration::from_secs(15));
    });
}

#[test]
fn related_settings_that_are_put_one_by_one() {
    let message = failure_of(|| cut_power_while_saving(false));
    let invariant = "the invariant \"both limits exist, or none\" is violated";
    assert_contains(
        &message,
        &[invariant, "`transaction`", "tears its write", "OSTRAKON_CUT="],
    );

    cut_power_while_saving(true);
}

#[test]
fn firmware_that_cannot_start_shows_its_error() {
    let firmware = |hw: Hardware| {
        let memory: &mut kv::memory!(volume_bytes: 8 << 20) = hw.memory(kv::Memory::EMPTY);
        Node::new(hw.kit(hw.board()), memory, Options::serial(hw.slot)).map(drop)
    };

    let message = failure_of(|| _ = Pair::new(1, firmware).run_until_working());
    assert_contains(
        &message,
        &["no board works after 120.000 s", "returns Err(DiskTooSmall)"],
    );
    assert!(message.lines().count() < 110);
}

#[test]
fn device_outside_the_firmware_is_refused() {
    let stolen = Rc::new(Cell::new(None));
    let shared = stolen.clone();
    Pair::new(1, move |hw| shared.set(Some(hw))).run(Duration::from_secs(1));

    let message = failure_of(|| stolen.get().unwrap().output.set(true));
    assert_contains(&message, &["outside the firmware function"]);
}
