//! Rolling updates and replacements in each kind of pair, with the programs of `docs/firmware/updating.md`.

mod firmware;
mod guide;
mod image;
mod search;

use std::rc::Rc;

use firmware::{Controllers, Kind, Style};
use image::Image;
use ostrakon_kit::kv::Slot;
use ostrakon_kit::{Duration, Instant};
use ostrakon_testkit::{Pair, peer};

const KINDS: [Kind; 3] = [Kind::Store, Kind::Electors, Kind::Fram];

/// The longest pause of the work when the active controller hands over.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(2);

/// The longest pause if the standby does not start to work. Its fence and W take most of it.
const FAILED_HANDOVER_TIME_MAX: Duration = Duration::from_secs(15);

const BAD_IMAGES: [Image; 3] = [
    Image::CannotWrite,
    Image::HangsAfter(Duration::ZERO),
    Image::HangsAfter(Duration::from_millis(500)),
];

/// A pair that has had time to confirm its standby.
struct Rig {
    pair: Pair,
    controllers: Rc<Controllers>,
    active: Slot,
    standby: Slot,
}

/// A time in which no board has worked.
#[derive(Debug)]
struct Outage {
    start: Instant,
    length: Duration,
}

impl Rig {
    fn new(kind: Kind, style: Style, prepare: impl Fn(&firmware::Controller)) -> Self {
        println!("{kind:?}, {style:?}");
        let controllers = Rc::new(Controllers::default());
        prepare(controllers.of(Slot::First));
        prepare(controllers.of(Slot::Second));

        let mut pair = Pair::new(1, controllers.firmware(kind, style));
        let active = pair.run_until_working();
        pair.run(Duration::from_secs(20));
        Self {
            pair,
            controllers,
            active,
            standby: peer(active),
        }
    }

    fn of_each_kind() -> impl Iterator<Item = Self> {
        KINDS
            .into_iter()
            .map(|kind| Self::new(kind, Style::Blocking, |_| {}))
    }

    fn of_each_kind_and_style() -> impl Iterator<Item = Self> {
        let in_async = KINDS
            .into_iter()
            .map(|kind| Self::new(kind, Style::Async, |_| {}));
        Self::of_each_kind().chain(in_async)
    }

    /// Runs for this long. A board must work at the end.
    fn outages(&mut self, seconds: u64) -> Vec<Outage> {
        let mut outages = Vec::new();
        let mut idle_since = None;

        self.pair.run_for(Duration::from_secs(seconds), |pair| {
            if working(pair, &self.controllers).is_none() {
                idle_since.get_or_insert(pair.now());
            } else if let Some(start) = idle_since.take() {
                let length = pair.now().since(start);
                outages.push(Outage { start, length });
            }
            false
        });

        assert_eq!(idle_since, None, "no board works");
        outages
    }

    fn assert_one_handover(&mut self, seconds: u64) {
        let outages = self.outages(seconds);
        assert!(
            matches!(&outages[..], [outage] if outage.length < HANDOVER_TIME_MAX),
            "{outages:?}"
        );
    }

    fn install_on_standby(&mut self, image: Image) {
        self.controllers.of(self.standby).staged.set(Some(image));
        assert!(self.outages(35).is_empty());
        assert_eq!(self.controllers.of(self.standby).image.get(), image);
    }

    fn switch_over(&mut self, caller: Slot) -> String {
        let controller = self.controllers.of(caller);
        controller.wants_switchover.set(true);

        let mut result = None;
        self.pair.run_until(|_| {
            result = controller.switchover.take();
            result.is_some()
        });
        result.unwrap()
    }
}

/// An image that hangs leaves its output set.
fn working(pair: &Pair, controllers: &Controllers) -> Option<Slot> {
    pair.working().filter(|&slot| !controllers.of(slot).is_hung.get())
}

#[test]
fn guide_shows_the_tested_programs() {
    let page = include_str!("../../../../docs/firmware/updating.md");
    let blocks: Vec<&str> = page
        .split("```")
        .filter_map(|block| block.strip_prefix("rust\n"))
        .collect();

    assert_eq!(blocks.len(), 4);
    for block in blocks {
        assert!(
            include_str!("guide.rs").contains(block),
            "guide.rs lacks:\n{block}"
        );
    }
}

#[test]
fn update_that_begins_on_the_standby_takes_one_handover() {
    for mut rig in Rig::of_each_kind_and_style() {
        rig.controllers.of(rig.standby).staged.set(Some(Image::Good));
        rig.pair.run(Duration::from_millis(500));
        rig.controllers.stage(Image::Good);
        rig.assert_one_handover(50);
        assert!(rig.controllers.are_up_to_date());
    }
}

#[test]
fn slow_heartbeat_delays_no_handover() {
    let mut rig = Rig::new(Kind::Electors, Style::Blocking, |controller| {
        controller.has_slow_heartbeat.set(true);
    });
    rig.controllers.stage(Image::Good);
    rig.assert_one_handover(70);
    assert!(rig.controllers.are_up_to_date());
}

/// The standby asks at each moment of the leader's call, up to its handover and beyond.
#[test]
fn of_two_requests_one_succeeds_without_a_failed_handover() {
    for mut rig in Rig::of_each_kind() {
        for delay_ms in (0..3_000).step_by(130) {
            let active = rig.pair.run_until_working();
            let [leader, standby] = [active, peer(active)].map(|slot| rig.controllers.of(slot));
            leader.staged.set(Some(Image::Good));
            rig.pair.run(Duration::from_millis(delay_ms));
            standby.staged.set(Some(Image::Good));

            let mut worked_at = rig.pair.now();
            rig.pair.run_until(|pair| {
                assert!(!(leader.is_installing.get() && standby.is_installing.get()));
                assert!(pair.now().since(worked_at) < HANDOVER_TIME_MAX, "{delay_ms} ms");
                if pair.working().is_some() {
                    worked_at = pair.now();
                }
                rig.controllers.are_up_to_date()
            });
            rig.pair.run(Duration::from_secs(8));
        }
    }
}

#[test]
fn leader_keeps_its_image_beside_one_that_cannot_work() {
    for image in BAD_IMAGES {
        for mut rig in Rig::of_each_kind_and_style() {
            rig.install_on_standby(image);
            rig.controllers.of(rig.active).staged.set(Some(image));

            let outages = rig.outages(50);
            let total: u64 = outages.iter().map(|outage| outage.length.0).sum();
            assert!(
                Duration(total) < FAILED_HANDOVER_TIME_MAX,
                "{image:?}: {outages:?}"
            );
            assert_eq!(rig.pair.working(), Some(rig.active), "{image:?}");
            assert_eq!(rig.pair.boots(rig.active), 1, "{image:?}");

            rig.controllers.stage(Image::Good);
            rig.pair.run_until(|_| rig.controllers.are_up_to_date());
        }
    }
}

#[test]
fn leader_that_cannot_fence_does_not_hand_over() {
    for mut rig in Rig::of_each_kind() {
        rig.install_on_standby(Image::HangsAfter(Duration::ZERO));
        rig.pair.cut_reset_wire(rig.active);
        rig.pair.run(Duration::from_secs(12));

        rig.controllers.of(rig.active).staged.set(Some(Image::Good));
        assert!(rig.outages(40).is_empty());
    }
}

#[test]
fn abandoned_switchover_does_not_affect_the_next_one() {
    let mut rig = Rig::new(Kind::Fram, Style::Blocking, |_| {});
    rig.controllers.of(rig.active).abandons_switchover.set(true);
    rig.pair.run(Duration::from_secs(30));
    assert_eq!(rig.switch_over(rig.standby), "Ok(())");

    rig.pair.run(Duration::from_secs(30));
    assert_eq!(rig.switch_over(rig.active), "Ok(())");
}

#[test]
fn delay_after_a_failed_handover_begins_at_a_minute_and_doubles() {
    for mut rig in Rig::of_each_kind() {
        rig.install_on_standby(Image::HangsAfter(Duration::ZERO));
        rig.controllers.of(rig.active).staged.set(Some(Image::Good));

        let outages = rig.outages(540);
        assert_eq!(outages.len(), 4, "{outages:?}");
        for (pair, delay_s) in outages.windows(2).zip([60, 120, 240]) {
            let worked_s = pair[1].start.since(pair[0].start + pair[0].length).0 / 1_000_000;
            assert!((delay_s..delay_s + 6).contains(&worked_s), "{outages:?}");
        }
    }
}

#[test]
fn leader_keeps_working_if_its_standby_has_just_lost_power() {
    for mut rig in Rig::of_each_kind_and_style() {
        rig.pair.cut_power(rig.standby);
        rig.controllers.stage(Image::Good);
        assert!(rig.outages(30).is_empty());
        assert_eq!(rig.pair.boots(rig.active), 1);
    }
}

#[test]
fn standby_stays_if_its_leader_has_just_failed() {
    for fail in [Pair::hang, Pair::cut_power, Pair::fail_disk] {
        for mut rig in Rig::of_each_kind() {
            fail(&mut rig.pair, rig.active);
            rig.controllers.of(rig.standby).staged.set(Some(Image::Good));

            rig.pair.run_until(|pair| {
                assert!(!rig.controllers.of(rig.standby).is_installing.get());
                pair.working() == Some(rig.standby)
            });
        }
    }
}

#[test]
fn standby_stays_while_its_leader_stops_its_work() {
    for kind in KINDS {
        let mut rig = Rig::new(kind, Style::Blocking, |controller| {
            controller.image.set(Image::StopsSlowly(Duration::from_secs(9)));
        });
        rig.controllers.of(rig.active).staged.set(Some(Image::Good));
        rig.pair.run(Duration::from_secs(5));
        rig.controllers.of(rig.standby).staged.set(Some(Image::Good));

        rig.pair.run_until(|pair| {
            assert!(!rig.controllers.of(rig.standby).is_installing.get());
            pair.working() == Some(rig.standby)
        });
    }
}

#[test]
fn switchover_reports_whether_the_standby_works() {
    for mut rig in Rig::of_each_kind_and_style() {
        assert_eq!(rig.switch_over(rig.standby), "Err(NotActive)");
        assert_eq!(rig.switch_over(rig.active), "Ok(())");
        assert_eq!(rig.pair.working(), Some(rig.standby));
        assert_eq!(rig.switch_over(rig.standby), "Err(PeerNotReady)");
        assert!(rig.outages(15).is_empty());

        let (former, hung) = (rig.standby, rig.active);
        let image = Image::HangsAfter(Duration::from_millis(500));
        rig.controllers.of(hung).image.set(image);
        rig.pair.reset(hung);
        rig.pair.run(Duration::from_secs(25));

        // The delay after a failed handover does not apply to a switchover.
        for _ in 0..2 {
            assert_eq!(rig.switch_over(former), "Err(SwitchoverFailed)");
            assert_eq!(working(&rig.pair, &rig.controllers), Some(former));
            rig.pair.run(Duration::from_secs(15));
        }
    }
}

#[test]
fn spare_needs_no_preparation_and_lets_the_other_controller_leave() {
    for kind in KINDS {
        let mut rig = Rig::new(kind, Style::Blocking, |_| {});
        rig.pair.cut_power(rig.standby);
        rig.controllers.of(rig.active).staged.set(Some(Image::Good));
        assert!(rig.outages(30).is_empty(), "the only controller must stay");

        let firmware = rig.controllers.firmware(kind, Style::Blocking);
        rig.pair.replace(rig.standby, firmware);
        rig.assert_one_handover(30);
        assert!(rig.controllers.are_up_to_date());
        assert_eq!(rig.pair.working(), Some(rig.standby));
    }
}
