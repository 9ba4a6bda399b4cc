//! Pairs with a wiring fault: a cut reset wire, equal slots, or a faulty heartbeat wire.
//! The test kit fails a run in which both boards work.

#![forbid(unsafe_code)]

mod firmware;
mod heartbeat;
mod progress;

use firmware::{KINDS, Kind, Rig, Wiring};
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{Duration, Error};
use ostrakon_testkit::peer;

const SECOND: Duration = Duration::from_secs(1);

/// Long enough for a board to notice a fault, and for its leader to learn of that.
const NOTICE_TIME: Duration = Duration::from_secs(12);

impl Rig {
    fn settled(kind: Kind, wiring: Wiring, seed: u64) -> (Self, Slot) {
        let mut rig = Self::new(kind, wiring, seed);
        rig.pair.run_until_working();
        rig.pair.run(NOTICE_TIME);
        let leader = rig.pair.run_until_working();
        (rig, leader)
    }

    #[track_caller]
    fn assert_no_takeover(&mut self, standby: Slot) {
        let works = self
            .pair
            .run_for(SECOND.times(15), |pair| pair.working() == Some(standby));
        assert!(!works, "{}", self.pair.timeline());
    }
}

#[test]
fn cut_reset_wire_is_reported_and_confirms_no_fence_until_it_is_repaired() {
    for kind in KINDS {
        let (mut rig, leader) = Rig::settled(kind, Wiring::Correct, 1);
        let standby = peer(leader);
        assert!(rig.side(leader).has_ready_standby.get(), "{kind:?}");

        rig.pair.cut_reset_wire(standby);
        rig.pair.run(NOTICE_TIME);
        assert_eq!(rig.side(standby).count(Error::ResetLine), 1, "{kind:?}");
        assert!(!rig.side(leader).has_ready_standby.get(), "{kind:?}");

        rig.pair.hang(leader);
        rig.assert_no_takeover(standby);
        rig.pair.connect_reset_wire(standby);
        assert_eq!(rig.pair.run_until_working(), standby);
    }
}

#[test]
fn loose_wire_that_makes_brief_contact_confirms_no_later_fence() {
    for kind in KINDS {
        let (mut rig, leader) = Rig::settled(kind, Wiring::Correct, 1);
        let standby = peer(leader);
        rig.pair.cut_reset_wire(standby);
        rig.pair.run(NOTICE_TIME);

        // The contact ends before the standby misses its leader.
        rig.pair.hang(leader);
        rig.pair.connect_reset_wire(standby);
        rig.pair.run(Duration::from_millis(400));
        rig.pair.cut_reset_wire(standby);
        rig.assert_no_takeover(standby);
    }
}

#[test]
fn repaired_wire_confirms_the_fence_of_a_leader_that_loses_power() {
    for kind in KINDS {
        let (mut rig, leader) = Rig::settled(kind, Wiring::Correct, 1);
        rig.pair.cut_reset_wire(peer(leader));
        rig.pair.run(NOTICE_TIME);
        rig.pair.connect_reset_wire(peer(leader));
        rig.pair.run(NOTICE_TIME);

        rig.pair.cut_power(leader);
        assert_eq!(rig.pair.run_until_working(), peer(leader));
    }
}

#[test]
fn leader_reports_its_own_cut_wire_and_keeps_working() {
    for kind in [Kind::Electors, Kind::Store] {
        let (mut rig, leader) = Rig::settled(kind, Wiring::Correct, 1);
        rig.pair.cut_reset_wire(leader);
        assert!(
            !rig.pair
                .run_for(NOTICE_TIME, |pair| pair.working() != Some(leader))
        );
        assert_eq!(rig.side(leader).count(Error::ResetLine), 1, "{kind:?}");
    }
}

#[test]
fn cut_wire_confirms_no_fence_through_a_wrapper_that_hides_the_check() {
    let (mut rig, leader) = Rig::settled(Kind::Electors, Wiring::Unchecked, 1);
    rig.pair.cut_reset_wire(peer(leader));
    rig.pair.run(SECOND);
    rig.pair.hang(leader);
    rig.assert_no_takeover(peer(leader));
}

#[test]
fn twin_without_a_link_warns_and_never_takes_over() {
    let mut rig = Rig::new(Kind::Store, Wiring::EqualSlots, 1);
    rig.pair.cut_power(Slot::Second);
    rig.pair.pull_cable();
    rig.pair.run_until_working();
    rig.pair.power_on(Slot::Second);
    rig.pair.run(NOTICE_TIME);
    assert_eq!(rig.side(Slot::Second).count(Error::Twin), 1);

    rig.pair.hang(Slot::First);
    rig.assert_no_takeover(Slot::Second);
}

/// One fault that a leader or its standby must survive. No board may be blamed unless its wire is cut.
fn episode(rig: &mut Rig, dice: &mut fastrand::Rng) {
    let leader = rig.pair.run_until_working();
    let standby = peer(leader);
    let is_cut = dice.u8(..3) == 0;
    if dice.u8(..3) == 0 {
        rig.pair.pull_cable();
    }
    if is_cut {
        rig.pair.cut_reset_wire(standby);
    }
    if dice.bool() {
        rig.pair.reset(standby);
    }
    rig.pair.run(NOTICE_TIME + Duration(dice.u64(..SECOND.0)));

    let leader_is_off = dice.bool();
    if leader_is_off {
        rig.pair.cut_power(leader);
    } else {
        rig.pair.hang(leader);
    }
    if is_cut {
        rig.assert_no_takeover(standby);
        rig.pair.connect_reset_wire(standby);
        rig.pair.power_on(leader);
    } else if leader_is_off && dice.bool() {
        // The standby then boots beside a line that is low.
        rig.pair.run(Duration(dice.u64(..SECOND.0)));
        rig.pair.reset(standby);
    }
    rig.pair.run_until_working();

    rig.pair.connect_cable();
    rig.pair.power_on(leader);
    rig.pair.run(SECOND.times(5));
    for slot in [leader, standby] {
        let expected = is_cut && slot == standby && rig.wiring == Wiring::Correct;
        let side = rig.side(slot);
        assert_eq!(
            side.count(Error::ResetLine),
            expected.into(),
            "{}",
            rig.pair.timeline()
        );
        assert_eq!(side.count(Error::Twin), 0, "{}", rig.pair.timeline());
        side.warnings.take();
    }
}

#[test]
fn search_of_cut_wires_never_has_two_working_boards_and_blames_no_healthy_one() {
    for seed in ostrakon_seeds::seeds(0..8) {
        println!("seed {seed}");
        let mut dice = fastrand::Rng::with_seed(seed);
        let wiring = if dice.u8(..4) == 0 {
            Wiring::Unchecked
        } else {
            Wiring::Correct
        };
        let (mut rig, _) = Rig::settled(KINDS[seed as usize % KINDS.len()], wiring, seed);
        for _ in 0..3 {
            episode(&mut rig, &mut dice);
        }
    }
}
