//! Pairs whose card or FRAM fails: the leader keeps working, unless that would be unsafe.

#![forbid(unsafe_code)]

mod firmware;
mod search;

use firmware::{Firmware, Kind, Rig, SECOND, SETTLE_TIME, SLOTS, Variant};
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Order};
use ostrakon_testkit::{MediumFault, Pair, peer};

const LASTING_FAULTS: [MediumFault; 3] = [MediumFault::Fails, MediumFault::TimesOut, MediumFault::ReadOnly];

impl Rig {
    fn settled(firmware: Firmware) -> (Self, Slot) {
        println!("{firmware:?}");
        let mut rig = Self::new(firmware, 1);
        let leader = rig.settle();
        (rig, leader)
    }

    /// Whether the leader still works some time after the medium has failed.
    fn outlasts_medium(&mut self, leader: Slot) -> bool {
        self.pair.fail_medium(MediumFault::Fails);
        !self
            .pair
            .run_for(SETTLE_TIME, |pair| pair.working() != Some(leader))
    }

    fn restart_as(&mut self, slot: Slot, variant: Variant) {
        self.side(slot).variant.set(variant);
        self.pair.reset(slot);
        self.pair.run(SETTLE_TIME);
    }
}

#[test]
fn search_never_has_two_working_boards_and_loses_no_acknowledged_write() {
    for seed in ostrakon_seeds::seeds(0..search::SEEDS) {
        search::run(seed);
    }
}

#[test]
fn work_outlasts_each_fault_with_one_alarm_and_the_pair_recovers() {
    for (firmware, fault) in
        Firmware::all().flat_map(|firmware| LASTING_FAULTS.map(|fault| (firmware, fault)))
    {
        let (mut rig, leader) = Rig::settled(firmware);
        let boots = rig.pair.boots(leader);
        rig.pair.fail_medium(fault);
        rig.pair.run(SECOND);
        let acknowledged = rig.ledger.acknowledged.get();

        // A leader renews its seal after ten minutes.
        let is_long = fault == MediumFault::ReadOnly && !firmware.is_async;
        rig.pair.run(SECOND.times(if is_long { 660 } else { 90 }));
        assert_eq!(
            (rig.pair.working(), rig.pair.output_drops(leader)),
            (Some(leader), 0)
        );
        assert_eq!(rig.ledger.acknowledged.get(), acknowledged);
        let error = match firmware.kind {
            Kind::Electors => "",
            Kind::Fram => "Bus(Failed)",
            Kind::Store => "DiskUnavailable",
        };
        assert_eq!(*rig.side(leader).last_error.borrow(), error);
        assert_eq!(rig.side(leader).returns.get(), 0);

        rig.pair.restore_medium();
        rig.pair.run(SECOND.times(30));
        rig.run_until_recovered();
        let side = rig.side(leader);
        assert_eq!((side.alarms.get(), side.returns.get()), (1, 1));
        assert_eq!(rig.pair.boots(leader), boots);
        assert_eq!(
            rig.pair.output_drops(leader),
            (firmware.kind == Kind::Store).into()
        );

        let leader = rig.settle();
        rig.pair.hang(leader);
        assert_eq!(rig.pair.run_until_working(), peer(leader));
    }
}

#[test]
fn electors_work_through_a_flapping_medium_with_one_alarm() {
    for firmware in Firmware::all().filter(|firmware| firmware.kind != Kind::Store) {
        let (mut rig, leader) = Rig::settled(firmware);
        rig.pair.fail_medium(MediumFault::Flaps {
            up: SECOND.times(2),
            down: SECOND.times(5),
        });
        rig.pair.run(SECOND.times(90));
        rig.pair.restore_medium();
        rig.pair.run(SETTLE_TIME);

        let side = rig.side(leader);
        assert_eq!(rig.pair.output_drops(leader), 0);
        assert_eq!((side.alarms.get(), side.returns.get()), (1, 1));
    }
}

/// The median time until the standby works, over several phases of the fault.
fn takeover_time(firmware: Firmware, fault: MediumFault, variant: Variant) -> Duration {
    let mut times = [1, 3, 5].map(|seed| {
        let mut rig = Rig::new(firmware, seed);
        for slot in SLOTS {
            rig.side(slot).variant.set(variant);
        }
        let leader = rig.settle();
        rig.pair.run(Duration::from_millis(170 * seed));

        rig.pair.fail_disk_with(leader, fault);
        let began = rig.pair.now();
        rig.pair.run_until(|pair| pair.working() == Some(peer(leader)));
        rig.pair.now().since(began)
    });
    times.sort_unstable();
    times[1]
}

#[test]
fn standby_takes_over_from_a_leader_without_a_path_as_soon_as_from_one_that_stops() {
    for firmware in Firmware::blocking() {
        for fault in LASTING_FAULTS {
            let keeping = takeover_time(firmware, fault, Variant::Usual);
            let stopping = takeover_time(firmware, fault, Variant::OptsOut);
            println!("{firmware:?}, {fault:?}: {keeping:?}, {stopping:?}");

            // A voter's doorbell timeout restarts if the leader takes the bus between two of its cycles. That
            // is a matter of chance in either variant, and costs one more timeout.
            let may_restart = (firmware.kind, fault) == (Kind::Store, MediumFault::TimesOut);
            let tolerance = Duration::from_millis(if may_restart { 5_500 } else { 100 });
            assert!(keeping <= stopping + tolerance);
        }
    }
}

#[test]
fn first_leader_of_a_blank_medium_resets_a_peer_that_cannot_notice_it() {
    for firmware in Firmware::all() {
        for blind in [Pair::hang, Pair::fail_disk] {
            let (mut rig, leader) = Rig::settled(firmware);
            assert!(rig.outlasts_medium(leader));

            blind(&mut rig.pair, leader);
            rig.fit_blank_medium();
            rig.pair.run_until(|pair| pair.working() == Some(peer(leader)));
        }
    }
}

#[test]
fn lone_leader_stops_for_a_blank_or_another_card_and_writes_nothing_to_it() {
    for firmware in Firmware::blocking().filter(|firmware| firmware.kind != Kind::Fram) {
        let mut other = Rig::new(firmware, 2);
        other.settle();

        for image in [vec![0; 1 << 20], other.pair.card()] {
            let (mut rig, leader) = Rig::settled(firmware);
            rig.pair.cut_power(peer(leader));
            assert!(rig.outlasts_medium(leader));

            rig.pair.fit_card(&image);
            assert!(rig.pair.run_for(SECOND.times(3), |pair| pair.working().is_none()));
            assert!(rig.pair.card().starts_with(&image));
        }
    }
}

#[test]
fn only_the_first_leader_of_a_volume_resets_its_peer() {
    for firmware in Firmware::blocking() {
        let (mut rig, leader) = Rig::settled(firmware);
        assert_eq!([leader, peer(leader)].map(|slot| rig.pair.boots(slot)), [1, 2]);

        rig.side(leader).wants_to_resign.set(true);
        rig.pair.run_until(|pair| pair.working() == Some(peer(leader)));
        assert_eq!([leader, peer(leader)].map(|slot| rig.pair.boots(slot)), [1, 2]);
    }
}

#[test]
fn successor_remembers_whether_its_dead_peer_has_promised() {
    for firmware in Firmware::blocking() {
        for variant in [Variant::OptsOut, Variant::NamesNoPeer] {
            let (mut rig, first) = Rig::settled(firmware);
            let second = peer(first);
            rig.restart_as(second, variant);
            rig.pair.cut_power(first);
            assert_eq!(rig.pair.run_until_working(), second);
            rig.pair.power_on(first);
            rig.pair.run(SETTLE_TIME);

            rig.pair.cut_power(second);
            assert_eq!(rig.settle(), first);
            assert_eq!(rig.outlasts_medium(first), variant == Variant::OptsOut);
        }
    }
}

#[test]
fn leader_stops_beside_a_standby_that_might_not_fence_it() {
    for firmware in Firmware::blocking() {
        for variant in [Variant::NamesNoPeer, Variant::Twin, Variant::Usual] {
            println!("{firmware:?}, {variant:?}");
            let mut rig = Rig::new(firmware, 1);
            rig.pair.cut_power(Slot::Second);
            rig.settle();

            rig.pair.power_on(Slot::Second);
            rig.restart_as(Slot::Second, variant);
            if variant == Variant::Usual {
                rig.pair.cut_reset_wire(Slot::Second);
                rig.pair.run(SETTLE_TIME);
            }
            assert!(!rig.outlasts_medium(Slot::First));
        }
    }
}

#[test]
fn store_standby_without_a_link_still_withholds_its_promise() {
    let (mut rig, leader) = Rig::settled(Firmware::numbered(2));
    rig.pair.pull_cable();
    rig.restart_as(peer(leader), Variant::NamesNoPeer);
    assert!(!rig.outlasts_medium(leader));
}

#[test]
fn leader_without_a_peer_keeps_working_only_after_it_has_waited_for_one() {
    for firmware in Firmware::blocking() {
        for (age, outlasts) in [(Duration::ZERO, false), (SETTLE_TIME, true)] {
            let mut rig = Rig::new(firmware, 1);
            rig.pair.cut_power(Slot::Second);
            let leader = rig.pair.run_until_working();
            rig.pair.run(age);
            assert_eq!(rig.outlasts_medium(leader), outlasts, "{firmware:?}");
        }
    }
}

#[test]
fn board_that_opts_out_stops_its_work() {
    for firmware in Firmware::blocking() {
        let mut rig = Rig::new(firmware, 1);
        for slot in SLOTS {
            rig.side(slot).variant.set(Variant::OptsOut);
        }
        let leader = rig.settle();
        assert!(!rig.outlasts_medium(leader), "{firmware:?}");
    }
}

#[test]
fn no_handover_begins_on_a_failing_medium() {
    for firmware in Firmware::blocking() {
        let (mut rig, leader) = Rig::settled(firmware);
        rig.pair.fail_medium(MediumFault::ReadOnly);
        rig.pair.run(SECOND.times(2));

        rig.side(leader).wants_handover.set(true);
        rig.pair.run(SETTLE_TIME);
        assert_eq!(rig.side(leader).handover_results.take(), ["Err(PeerNotReady)"; 2]);
        assert_eq!(rig.pair.output_drops(leader), 0);
    }
}

#[test]
fn idle_store_leader_tests_its_card_before_a_handover() {
    let (mut rig, leader) = Rig::settled(Firmware::numbered(2));
    rig.side(leader).is_idle.set(true);
    rig.pair.run(SETTLE_TIME);
    rig.pair.fail_medium(MediumFault::ReadOnly);

    rig.side(leader).wants_handover.set(true);
    rig.pair.run(SETTLE_TIME);
    assert_eq!(rig.side(leader).handover_results.take(), ["Err(PeerNotReady)"; 2]);
    assert_eq!(rig.pair.output_drops(leader), 0);
}

#[test]
fn resign_and_unmount_stop_the_work_and_end_the_run() {
    for firmware in Firmware::blocking() {
        for resigns in [false, true] {
            let (mut rig, leader) = Rig::settled(firmware);
            rig.pair.cut_power(peer(leader));
            rig.pair.fail_medium(MediumFault::ReadOnly);
            rig.pair.run(SETTLE_TIME);

            if resigns {
                rig.side(leader).wants_to_resign.set(true);
            } else {
                rig.side(leader).order.set(Some(Order::Unmount));
            }
            rig.pair.run_until(|pair| !pair.is_running(leader));
            let timeline = rig.pair.timeline();
            assert!(
                timeline.lines().last().unwrap().contains("DiskLost"),
                "{timeline}"
            );
        }
    }
}

#[test]
fn heartbeat_wire_keeps_a_board_with_a_cut_reset_line_from_claiming_a_blank_medium() {
    for firmware in Firmware::blocking() {
        let (mut rig, leader) = Rig::settled(Firmware {
            has_wire: true,
            ..firmware
        });
        assert!(rig.outlasts_medium(leader));

        rig.pair.fail_disk(leader);
        rig.pair.cut_reset_wire(peer(leader));
        rig.pair.reset(peer(leader));
        rig.fit_blank_medium();
        rig.pair.run(SETTLE_TIME);
        assert_eq!(rig.pair.working(), Some(leader));

        rig.pair.connect_reset_wire(peer(leader));
        rig.pair.run_until(|pair| pair.working() == Some(peer(leader)));
    }
}
