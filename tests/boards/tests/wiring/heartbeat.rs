//! Pairs with the heartbeat wire: its speed, its wear, and each of its faults.

use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Error};
use ostrakon_testkit::{Pair, WireFault, peer};

use crate::firmware::{KINDS, Kind, Rig, Wiring};
use crate::{NOTICE_TIME, SECOND};

const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];
const ELECTORS: [Kind; 3] = [Kind::Electors, Kind::AsyncElectors, Kind::Fram];

/// Below any detection through the disk or the link.
const AT_ONCE: Duration = Duration::from_millis(500);

/// The stall that the manual promises to tolerate.
const fn promised_stall(kind: Kind) -> Duration {
    Duration::from_millis(if matches!(kind, Kind::Store) { 1_575 } else { 300 })
}

impl Rig {
    /// The median time of five takeovers.
    fn takeover_time(&mut self, lose: impl Fn(&mut Pair, Slot)) -> Duration {
        let mut times = [0, 1, 2, 3, 4].map(|round| {
            self.pair.run(SECOND.times(4) + Duration::from_millis(23 * round));
            let leader = self.pair.run_until_working();
            lose(&mut self.pair, leader);
            let began = self.pair.now();
            self.pair.run_until(|pair| pair.working() == Some(peer(leader)));

            self.pair.restore_disk(leader);
            self.pair.power_on(leader);
            self.pair.now().since(began)
        });
        times.sort_unstable();
        times[2]
    }

    /// Fails if a board is reset, or the leader's work stops.
    #[track_caller]
    fn assert_undisturbed(&mut self, leader: Slot, time: Duration) {
        let boots = SLOTS.map(|slot| self.pair.boots(slot));
        let is_disturbed = |pair: &Pair| {
            pair.working() != Some(leader)
                || !pair.is_running(peer(leader))
                || SLOTS.map(|slot| pair.boots(slot)) != boots
        };
        assert!(!self.pair.run_for(time, is_disturbed), "{}", self.pair.timeline());
    }

    fn warnings(&self) -> [Vec<Error>; 2] {
        SLOTS.map(|slot| self.side(slot).warnings.take())
    }
}

#[test]
fn power_loss_starts_the_election_at_once_and_raises_no_warning() {
    for kind in KINDS {
        let (mut rig, _) = Rig::settled(kind, Wiring::Heartbeat, 1);
        let time = rig.takeover_time(Pair::cut_power);
        assert!(time < AT_ONCE, "{kind:?}: {time:?}");

        let mut warnings = rig.warnings().into_iter().flatten();
        assert_eq!(warnings.find(|&warning| warning != Error::LinkDown), None);
    }
}

#[test]
fn watchdog_reset_counts_only_if_it_drives_the_reset_line() {
    let (mut rig, _) = Rig::settled(Kind::Fram, Wiring::Heartbeat, 1);
    let through_line = rig.takeover_time(|pair, leader| {
        pair.hang(leader);
        pair.run(Duration::from_millis(200));
        pair.reset_through_line(leader, Duration::from_millis(20));
    });
    let internal = rig.takeover_time(Pair::reset);

    assert!(through_line < Duration::from_millis(150), "{through_line:?}");
    assert!(internal > AT_ONCE, "{internal:?}");
    assert_eq!(rig.warnings(), [[], []]);
}

#[test]
fn hang_and_lost_disk_path_are_found_as_fast_as_without_the_wire() {
    for kind in ELECTORS {
        for lose in [Pair::hang, Pair::fail_disk] {
            let [wired, plain] = [Wiring::Heartbeat, Wiring::Correct]
                .map(|wiring| Rig::settled(kind, wiring, 1).0.takeover_time(lose));
            // The phases of the loss and the heartbeat differ between the two pairs.
            assert!(
                wired < plain + Duration::from_millis(50),
                "{kind:?}: {wired:?}, {plain:?}"
            );
        }
    }
}

#[test]
fn idle_electors_write_less_than_one_block_per_second() {
    for kind in [Kind::Electors, Kind::AsyncElectors] {
        let (mut rig, leader) = Rig::settled(kind, Wiring::Heartbeat, 1);
        rig.pair.take_traffic();
        rig.assert_undisturbed(leader, SECOND.times(40));

        let blocks: u64 = rig.pair.take_traffic().writes.iter().sum();
        assert!(blocks < 40, "{kind:?}: {blocks}");
        assert!(rig.side(leader).has_ready_standby.get());
    }
}

#[test]
fn peer_without_the_wire_keeps_the_disk_heartbeat_in_either_role() {
    for kind in [Kind::Electors, Kind::Store] {
        let (mut rig, _) = Rig::settled(kind, Wiring::HeartbeatOnFirst, 1);
        for _ in SLOTS {
            let leader = rig.pair.run_until_working();
            rig.pair.stall(leader, promised_stall(kind));
            rig.assert_undisturbed(leader, NOTICE_TIME);

            rig.pair.hang(leader);
            let has_taken_over = |pair: &Pair| pair.working() == Some(peer(leader));
            assert!(rig.pair.run_for(SECOND.times(3), has_taken_over), "{kind:?}");
            rig.pair.run(NOTICE_TIME);
        }
        assert!(rig.side(Slot::First).count(Error::HeartbeatWire) > 0);
    }
}

#[test]
fn cut_reset_wire_is_noticed_within_a_second_although_the_disk_is_idle() {
    let (mut rig, leader) = Rig::settled(Kind::Electors, Wiring::Heartbeat, 1);
    rig.pair.cut_reset_wire(peer(leader));
    rig.assert_undisturbed(leader, SECOND);
    assert_eq!(rig.side(peer(leader)).count(Error::ResetLine), 1);

    // Both lines are then low, but they have not fallen together.
    rig.pair.break_heartbeat_wire(leader, WireFault::Cut);
    rig.assert_undisturbed(leader, SECOND.times(3));
}

/// The leader stalls for as long as it may, at the worst time: while its line is low for a pulse.
#[test]
fn reset_wire_that_breaks_during_a_stalled_pulse_is_no_stop() {
    let (mut rig, leader) = Rig::settled(Kind::Fram, Wiring::Heartbeat, 1);
    // These delays walk through one interval of the pulses.
    for step in 0..100 {
        let phase = rig.pair.now().0 % 100_000;
        rig.pair.run(Duration(300_000 - phase + step * 1_000));
        rig.pair.stall(leader, promised_stall(Kind::Fram));
        rig.pair.cut_reset_wire(peer(leader));
        rig.assert_undisturbed(leader, Duration::from_millis(400));
        rig.pair.connect_reset_wire(peer(leader));
    }
}

#[test]
fn second_wire_fault_beside_a_loose_contact_is_no_stop() {
    for seed in 0..4 {
        let (mut rig, leader) = Rig::settled(Kind::Electors, Wiring::Heartbeat, seed);
        rig.pair.break_heartbeat_wire(leader, WireFault::Loose);
        rig.assert_undisturbed(leader, SECOND.times(10));
        rig.pair.cut_reset_wire(peer(leader));
        rig.assert_undisturbed(leader, SECOND.times(3));

        let (mut rig, leader) = Rig::settled(Kind::Electors, Wiring::Heartbeat, seed);
        rig.pair.loosen_reset_wire(peer(leader));
        rig.assert_undisturbed(leader, SECOND.times(10));
        rig.pair.break_heartbeat_wire(leader, WireFault::Cut);
        rig.assert_undisturbed(leader, SECOND.times(3));
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Heartbeat(WireFault),
    CutReset,
    LooseReset,
}

const FAULTS: [Fault; 5] = [
    Fault::Heartbeat(WireFault::Cut),
    Fault::Heartbeat(WireFault::StuckHigh),
    Fault::Heartbeat(WireFault::Loose),
    Fault::CutReset,
    Fault::LooseReset,
];

impl Fault {
    fn inject(self, pair: &mut Pair, slot: Slot) {
        match self {
            Self::Heartbeat(fault) => pair.break_heartbeat_wire(slot, fault),
            Self::CutReset => pair.cut_reset_wire(slot),
            Self::LooseReset => pair.loosen_reset_wire(slot),
        }
    }
}

#[test]
fn each_fault_of_either_heartbeat_wire_raises_a_warning() {
    for kind in [Kind::Electors, Kind::Store] {
        for fault in [WireFault::Cut, WireFault::StuckHigh, WireFault::Loose] {
            for is_leaders in [false, true] {
                let (mut rig, leader) = Rig::settled(kind, Wiring::Heartbeat, 2);
                let slot = if is_leaders { leader } else { peer(leader) };
                rig.pair.break_heartbeat_wire(slot, fault);
                rig.assert_undisturbed(leader, SECOND.times(20));

                let count = rig.side(peer(leader)).count(Error::HeartbeatWire);
                assert_eq!(count, 1, "{kind:?}, {fault:?}, {is_leaders}");
            }
        }
    }
}

/// One wire is faulty while either board stalls. The leader is then lost, with or without a repair.
fn episode(rig: &mut Rig, kind: Kind, dice: &mut fastrand::Rng) {
    let leader = rig.pair.run_until_working();
    let slot = SLOTS[dice.usize(..2)];
    let fault = FAULTS[dice.usize(..FAULTS.len())];
    let stall = promised_stall(kind);

    fault.inject(&mut rig.pair, slot);
    for _ in 0..4 {
        rig.assert_undisturbed(leader, Duration(dice.u64(..400_000)));
        let stalled = if dice.u8(..4) == 0 { peer(leader) } else { leader };
        rig.pair.stall(stalled, stall);
        rig.assert_undisturbed(leader, stall.times(2) + Duration::from_millis(300));
    }

    // A fence needs its reset wire, which counts again after the next pulse.
    if matches!(fault, Fault::CutReset | Fault::LooseReset) {
        rig.pair.connect_reset_wire(slot);
        rig.assert_undisturbed(leader, SECOND.times(2));
    }
    if dice.bool() {
        rig.pair.connect_heartbeat_wire(slot);
    }
    rig.assert_undisturbed(leader, Duration(dice.u64(100_000..SECOND.0)));
    let losses: [fn(&mut Pair, Slot); 3] = [Pair::cut_power, Pair::hang, Pair::reset];
    losses[dice.usize(..losses.len())](&mut rig.pair, leader);
    // Stalls stretch a voter's timeout to 13 s, and a leader that succeeds its own earlier boot then waits for W.
    let has_leader = rig
        .pair
        .run_for(SECOND.times(20), |pair| pair.working().is_some());
    assert!(has_leader, "{fault:?}\n{}", rig.pair.timeline());

    rig.pair.connect_heartbeat_wire(slot);
    rig.pair.power_on(leader);
    rig.pair.run(SECOND.times(5));
}

#[test]
fn search_of_single_wire_faults_never_fences_a_healthy_leader() {
    for seed in ostrakon_seeds::seeds(0..12) {
        println!("seed {seed}");
        let mut dice = fastrand::Rng::with_seed(seed);
        let kind = KINDS[seed as usize % KINDS.len()];
        let (mut rig, _) = Rig::settled(kind, Wiring::Heartbeat, seed);
        for _ in 0..4 {
            episode(&mut rig, kind, &mut dice);
        }
    }
}
