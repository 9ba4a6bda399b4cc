//! A seeded search of rolling updates in each kind of pair. Both boards learn of each update at about the same
//! moment, and keep asking to leave, while their power is cut. Some images cannot write, or hang as leader.

use std::ops::Range;
use std::rc::Rc;

use ostrakon_kit::kv::Slot;
use ostrakon_kit::{Duration, Instant};
use ostrakon_testkit::{Pair, Setup, peer};

use crate::firmware::{Controllers, Kind, Style};
use crate::image::Image;
use crate::{FAILED_HANDOVER_TIME_MAX, HANDOVER_TIME_MAX, KINDS, working};

const SEEDS: Range<u64> = 0..12;
const UPDATES_PER_RUN: u32 = 3;
const SLOTS: [Slot; 2] = [Slot::First, Slot::Second];

/// A cut explains an outage for this long after the power has returned. The other board may first have to
/// finish its installation.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(30);

/// A board that has left was confirmed by its peer at most this long before.
const DEPARTURE_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Default, Debug)]
struct Totals {
    /// Installations that began while the other board was asking too.
    contested_departures: u32,
    cuts_while_asking: u32,
    cuts_beside_installation: u32,
    /// Bad images that one board has installed, and the other has not.
    images_that_cannot_write: u32,
    images_that_hang: u32,
}

/// Checks the pair whenever a board waits.
struct Observer<'a> {
    controllers: Rc<Controllers>,
    totals: &'a mut Totals,
    worked_at: Instant,
    /// For each slot, when it last worked.
    slot_worked_at: [Instant; 2],
    /// The last time at which a board was off, or the start of the run.
    power_fault_at: Instant,
    is_power_cut: bool,
    was_installing: [bool; 2],
}

impl Observer<'_> {
    fn check(&mut self, pair: &Pair) {
        let now = pair.now();
        if self.is_power_cut {
            self.power_fault_at = now;
        }
        if let Some(slot) = working(pair, &self.controllers) {
            self.worked_at = now;
            self.slot_worked_at[usize::from(slot == Slot::Second)] = now;
        }

        let images = SLOTS.map(|slot| self.controllers.of(slot).image.get());
        assert!(
            images.contains(&Image::Good),
            "both boards have installed a bad image"
        );
        let pause_max = if images == [Image::Good; 2] {
            HANDOVER_TIME_MAX
        } else {
            FAILED_HANDOVER_TIME_MAX
        };
        assert!(
            now.since(self.worked_at) <= pause_max || now.since(self.power_fault_at) <= RECOVERY_TIME_MAX,
            "no board works, and no power cut explains it"
        );

        for (index, slot) in SLOTS.into_iter().enumerate() {
            let is_installing = self.controllers.of(slot).is_installing.get();
            let other = self.controllers.of(peer(slot));
            assert!(
                !is_installing || pair.is_running(slot),
                "{slot:?} was fenced during its update"
            );

            if is_installing && !self.was_installing[index] {
                assert!(!other.is_installing.get(), "both boards have left");
                assert!(
                    now.since(self.slot_worked_at[1 - index]) <= DEPARTURE_TIME_MAX,
                    "{slot:?} has left, although its peer did not work"
                );
                self.totals.contested_departures += u32::from(other.is_update_staged());
            }
            self.was_installing[index] = is_installing;
        }
    }

    fn run_until(&mut self, pair: &mut Pair, is_done: impl Fn(&Pair) -> bool) {
        pair.run_until(|pair| {
            self.check(pair);
            is_done(pair)
        });
    }

    fn run(&mut self, pair: &mut Pair, time: Duration) {
        // Short steps, because `run_until` looks at the time only when a board waits.
        let end = pair.now() + time;
        while pair.now() < end {
            pair.run(end.since(pair.now()).min(Duration::from_millis(10)));
            self.check(pair);
        }
    }

    /// Cuts the power of these boards, and restores it after `time`.
    fn cut(&mut self, pair: &mut Pair, slots: &[Slot], time: Duration) {
        for &slot in slots {
            let victim = self.controllers.of(slot);
            self.totals.cuts_while_asking +=
                u32::from(victim.is_update_staged() && !victim.is_installing.get());
            self.totals.cuts_beside_installation +=
                u32::from(self.controllers.of(peer(slot)).is_installing.get());
            victim.is_installing.set(false);
            pair.cut_power(slot);
        }

        self.is_power_cut = true;
        self.run(pair, time);
        self.is_power_cut = false;
        for &slot in slots {
            pair.power_on(slot);
        }
    }

    /// Stages an image on both boards, and cuts their power a few times.
    fn stage_and_cut(&mut self, pair: &mut Pair, image: Image, random: &mut fastrand::Rng) {
        let first = SLOTS[random.usize(..2)];
        self.controllers.of(first).staged.set(Some(image));
        let delay_max_us = [1, 3_000_000][random.usize(..2)];
        self.run(pair, Duration(random.u64(..delay_max_us)));
        self.controllers.of(peer(first)).staged.set(Some(image));

        for _ in 0..random.u32(..3) {
            // A request takes milliseconds, a handover seconds, and the whole update much longer.
            let delay_max_us = [200_000, 3_000_000, 25_000_000][random.usize(..3)];
            self.run(pair, Duration(random.u64(..delay_max_us)));

            let slots = [&SLOTS[..1], &SLOTS[1..], &SLOTS[..1], &SLOTS[1..], &SLOTS][random.usize(..5)];
            self.cut(pair, slots, Duration(random.u64(1..10_000_000)));
        }
    }

    /// Only one board may install a bad image, and the other must work on.
    fn roll_out_bad_image(&mut self, pair: &mut Pair, random: &mut fastrand::Rng) {
        let image = match random.u32(..4) {
            0 | 1 => Image::CannotWrite,
            2 => Image::HangsAfter(Duration::ZERO),
            _ => Image::HangsAfter(Duration(random.u64(..800_000))),
        };
        self.stage_and_cut(pair, image, random);

        let controllers = self.controllers.clone();
        self.run_until(pair, |_| {
            SLOTS
                .iter()
                .any(|&slot| controllers.of(slot).image.get() == image)
        });
        self.run(pair, Duration::from_secs(45));

        if image == Image::CannotWrite {
            self.totals.images_that_cannot_write += 1;
        } else {
            self.totals.images_that_hang += 1;
        }
    }
}

fn new_pair(seed: u64, kind: Kind, controllers: &Rc<Controllers>, random: &mut fastrand::Rng) -> Pair {
    let mut setup = Setup::default();
    setup.card_bytes = 2 << 20;
    // An update may have to wait out the delay after several failed handovers.
    setup.timeout = Duration::from_secs(600);
    let mut pair = Pair::with_setup(seed, setup, controllers.firmware(kind, Style::Blocking));

    #[allow(unsafe_code, reason = "a long search would run out of memory")]
    // SAFETY: the firmware shares only `Controllers` with the test, which holds no reference.
    unsafe {
        pair.free_memory_after_each_boot();
    }

    for slot in SLOTS {
        if random.bool() {
            pair.replace(slot, controllers.firmware(kind, Style::Async));
        }
    }
    pair
}

fn roll_updates(seed: u64, kind: Kind, totals: &mut Totals) {
    let mut random = fastrand::Rng::with_seed(seed);
    let controllers = Rc::new(Controllers::default());
    let mut pair = new_pair(seed, kind, &controllers, &mut random);

    let mut observer = Observer {
        controllers: controllers.clone(),
        totals,
        worked_at: pair.now(),
        slot_worked_at: [pair.now(); 2],
        power_fault_at: pair.now(),
        is_power_cut: false,
        was_installing: [false; 2],
    };
    for _ in 0..UPDATES_PER_RUN {
        // Long enough to forget the last cut, or so short that the standby is not ready yet.
        let pause = if random.bool() {
            RECOVERY_TIME_MAX
        } else {
            Duration::ZERO
        };
        observer.run(&mut pair, pause + Duration(random.u64(..2_000_000)));

        if random.bool() {
            observer.roll_out_bad_image(&mut pair, &mut random);
        }
        observer.stage_and_cut(&mut pair, Image::Good, &mut random);
        observer.run_until(&mut pair, |pair| {
            controllers.are_up_to_date() && working(pair, &controllers).is_some()
        });
    }
}

#[test]
fn rolling_updates_always_leave_a_board_that_can_work() {
    for kind in KINDS {
        let mut totals = Totals::default();
        for seed in ostrakon_seeds::seeds(SEEDS) {
            roll_updates(seed, kind, &mut totals);
        }

        println!("{kind:?}: {totals:?}");
        if ostrakon_seeds::covers(SEEDS) {
            let counts = [
                totals.contested_departures,
                totals.cuts_while_asking,
                totals.cuts_beside_installation,
                totals.images_that_cannot_write,
                totals.images_that_hang,
            ];
            assert!(
                counts.iter().all(|&count| count >= 4),
                "the search is too tame: {totals:?}"
            );
        }
    }
}
