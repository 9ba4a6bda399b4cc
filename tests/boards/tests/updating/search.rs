//! A seeded search of rolling updates. Both boards learn of each update at the same moment, and keep asking to
//! leave, while their power is cut.

use std::ops::Range;
use std::rc::Rc;

use ostrakon_kit::kv::Slot;
use ostrakon_kit::{Duration, Instant};
use ostrakon_testkit::{Pair, Setup, peer};

use crate::HANDOVER_TIME_MAX;
use crate::firmware::{Controllers, Style};

const SEEDS: Range<u64> = 0..16;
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
}

/// Checks the pair whenever a board waits.
struct Observer<'a> {
    controllers: Rc<Controllers>,
    totals: &'a mut Totals,
    worked_at: Instant,
    /// The last time at which a board was off, or the start of the run.
    power_fault_at: Instant,
    /// For each slot, when its power was cut, while it is off.
    cut_at: [Option<Instant>; 2],
    was_installing: [bool; 2],
}

impl Observer<'_> {
    fn check(&mut self, pair: &Pair) {
        let now = pair.now();
        if self.cut_at.iter().any(Option::is_some) {
            self.power_fault_at = now;
        }
        if pair.working().is_some() {
            self.worked_at = now;
        }
        assert!(
            now.since(self.worked_at) <= HANDOVER_TIME_MAX
                || now.since(self.power_fault_at) <= RECOVERY_TIME_MAX,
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
                let off_time = self.cut_at[1 - index].map_or(Duration::ZERO, |at| now.since(at));
                assert!(
                    off_time <= DEPARTURE_TIME_MAX,
                    "{slot:?} has left, although its peer was off"
                );
                self.totals.contested_departures += u32::from(other.is_asking.get());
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
            self.totals.cuts_while_asking += u32::from(victim.is_asking.take());
            self.totals.cuts_beside_installation +=
                u32::from(self.controllers.of(peer(slot)).is_installing.get());
            victim.is_installing.set(false);
            self.cut_at[usize::from(slot == Slot::Second)] = Some(pair.now());
            pair.cut_power(slot);
        }

        self.run(pair, time);
        self.cut_at = [None; 2];
        for &slot in slots {
            pair.power_on(slot);
        }
    }
}

fn roll_updates(seed: u64, totals: &mut Totals) {
    let mut random = fastrand::Rng::with_seed(seed);
    let controllers = Rc::new(Controllers::default());
    let mut setup = Setup::default();
    setup.card_bytes = 2 << 20;
    let mut pair = Pair::with_setup(seed, setup, controllers.firmware(Style::Blocking));
    for slot in SLOTS {
        if random.bool() {
            pair.replace(slot, controllers.firmware(Style::Async));
        }
    }

    let mut observer = Observer {
        controllers: controllers.clone(),
        totals,
        worked_at: pair.now(),
        power_fault_at: pair.now(),
        cut_at: [None; 2],
        was_installing: [false; 2],
    };
    for version in 1..=UPDATES_PER_RUN {
        // Long enough to forget the last cut, or so short that the standby is not ready yet.
        let pause = if random.bool() {
            RECOVERY_TIME_MAX
        } else {
            Duration::ZERO
        };
        observer.run(&mut pair, pause + Duration(random.u64(..2_000_000)));
        controllers.staged_version.set(version);

        for _ in 0..random.u32(..3) {
            // A request takes milliseconds, a handover a second, and the whole update much longer.
            let delay_max_us = [200_000, 1_500_000, 20_000_000][random.usize(..3)];
            observer.run(&mut pair, Duration(random.u64(..delay_max_us)));

            let slots = [&SLOTS[..1], &SLOTS[1..], &SLOTS[..1], &SLOTS[1..], &SLOTS][random.usize(..5)];
            observer.cut(&mut pair, slots, Duration(random.u64(1..10_000_000)));
        }
        observer.run_until(&mut pair, |pair| {
            controllers.are_up_to_date() && pair.working().is_some()
        });
    }
}

#[test]
fn rolling_updates_always_leave_a_board_that_can_work() {
    let mut totals = Totals::default();
    for seed in ostrakon_seeds::seeds(SEEDS) {
        roll_updates(seed, &mut totals);
    }

    println!("{totals:?}");
    if ostrakon_seeds::covers(SEEDS) {
        let counts = [
            totals.contested_departures,
            totals.cuts_while_asking,
            totals.cuts_beside_installation,
        ];
        assert!(
            counts.iter().all(|&count| count >= 5),
            "the search is too tame: {totals:?}"
        );
    }
}
