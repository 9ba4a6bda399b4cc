//! A random run through the life of a pair's card: firmware updates that change the declaration, foreign
//! cards, swaps under load and bad reads. After each episode, both boards must list the expected keys.

use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Duration};
use ostrakon_kit::kv::Error;

use super::cards::{CARD_BYTES, Declaration, ForeignCard};
use super::{
    Appliance, BadRead, Bytes, Call, Chassis, End, Frequency, Record, WRITE_TIME, glitch_search,
    partial_search, search,
};
use crate::dice::Dice;
use crate::run::{Outcome, Verdict, last_panic};
use crate::trace::TraceMode;

const SECOND: Duration = Duration::from_secs(1);

/// `sim --kit` adds this run to each seed that is a multiple of this.
pub const SEED_STEP: u64 = 8;

/// Without faults, a call succeeds within this many attempts.
const ATTEMPTS_MAX: usize = 8;

type Keys = BTreeMap<Bytes, Bytes>;

struct Run {
    rig: Appliance,
    dice: Dice,
    keys: Keys,
    /// The declaration with which the card was formatted.
    formatted_as: Declaration,
    /// The card that was pulled last.
    pulled: Option<(Vec<u8>, Keys, Declaration)>,
    conditions: BTreeSet<&'static str>,
}

/// The runs of [`search`], [`glitch_search`] and [`partial_search`], and for some seeds this module's.
pub fn combined_run(seed: u64, trace_mode: TraceMode) -> Outcome {
    let mut outcome = search::random_run(seed, trace_mode);
    let count = 2 + usize::from(seed.is_multiple_of(SEED_STEP));
    for run in &[glitch_search::random_run, partial_search::random_run, random_run][..count] {
        if outcome.verdict == Verdict::Passed {
            let (verdict, conditions) = run(seed, trace_mode);
            outcome.verdict = verdict;
            outcome.conditions.extend(conditions);
        }
    }
    outcome
}

/// Runs this seed. Also returns what has happened in the run.
pub fn random_run(seed: u64, trace_mode: TraceMode) -> (Verdict, BTreeSet<&'static str>) {
    let mut run = Run {
        rig: Appliance::new(seed),
        dice: Dice::new(!seed),
        keys: Keys::new(),
        formatted_as: Declaration::DEFAULT,
        pulled: None,
        conditions: BTreeSet::new(),
    };
    run.rig.chassis().is_verbose = trace_mode == TraceMode::Print;
    let verdict = catch_unwind(AssertUnwindSafe(|| run.execute()))
        .map_or_else(|_| Verdict::Panic(last_panic()), |()| Verdict::Passed);
    (verdict, run.conditions)
}

impl Run {
    fn execute(&mut self) {
        self.formatted_as = self.draw_declaration();
        self.declare_both(self.formatted_as);
        let mut chassis: RefMut<'_, Chassis> = self.rig.chassis();
        chassis.insert_card(&vec![0; CARD_BYTES]);
        chassis.disk.has_write_cache = self.dice.one_in(3);
        chassis.fence_time = Duration(self.dice.below(2) * self.dice.below(SECOND.0));
        for board in &mut chassis.boards {
            board.setup.watch_pause = self.dice.one_in(2).then_some(Duration::ZERO);
        }
        chassis.power_cycle();
        drop(chassis);
        self.check_pair();
        for _ in 0..3 {
            match self.dice.below(6) {
                0 | 1 => self.update(),
                2 => self.take_over_foreign_card(),
                3 | 4 => self.swap(),
                _ => self.inspect_through_bad_reads(),
            }
            self.check_pair();
        }
    }

    fn note(&mut self, condition: &'static str) {
        self.rig.chassis().trace(0, format_args!("EPISODE {condition}"));
        self.conditions.insert(condition);
    }

    fn draw_declaration(&mut self) -> Declaration {
        Declaration {
            volume_bytes: self.dice.between(2, 4) << 20,
            value_bytes: self.dice.pick(&[64, 368, 600, 2048, 4096]).unwrap_or_default(),
            watches: self.dice.between(1, 4) as usize,
        }
    }

    /// Takes effect at the next boot.
    fn declare_both(&mut self, declaration: Declaration) {
        for board in &mut self.rig.chassis().boards {
            board.setup.declaration = declaration;
        }
    }

    /// Repeats a call that a fence or a failover has interrupted.
    fn settle(&mut self, board: usize, call: &Call) -> Record {
        for _ in 1..ATTEMPTS_MAX {
            let record = self.rig.call(board, call.clone());
            if matches!(
                record.end,
                Some(End::Ok(_) | End::Failed(Error::VolumeMismatch | Error::Damaged))
            ) {
                return record;
            }
        }
        self.rig.call(board, call.clone())
    }

    fn check_board(&mut self, board: usize) {
        let listing = self.settle(board, &Call::List(b"cfg/".into()));
        assert_eq!(
            (listing.end, &listing.entries.into_iter().collect::<Keys>()),
            (Some(End::Ok(true)), &self.keys)
        );
        for _ in 0..self.dice.scattered(1, 40) {
            let key: Bytes = format!("cfg/{}", self.dice.below(100)).into();
            let value = self.dice.any().to_le_bytes().repeat(8);
            assert_eq!(
                self.settle(board, &Call::Put(key.clone(), value.clone())).end,
                Some(End::Ok(true))
            );
            self.keys.insert(key, value);
        }
    }

    fn check_pair(&mut self) {
        self.rig.until(Chassis::is_pair);
        for board in 0..2 {
            self.check_board(board);
        }
    }

    fn run_up_to(&mut self, time_max: Duration) {
        self.rig.run(Duration(self.dice.below(time_max.0)));
    }

    fn break_reads(&mut self, board: usize) {
        let frequency = Frequency::Percent(self.dice.scattered(1, 100));
        self.rig.chassis().boards[board].driver.fault = self.dice.pick(&BadRead::ALL).zip(Some(frequency));
    }

    fn end_faults(&mut self) {
        let mut chassis: RefMut<'_, Chassis> = self.rig.chassis();
        chassis.is_line_cut = false;
        for board in &mut chassis.boards {
            board.driver.fault = None;
        }
    }

    /// Boots a board with this declaration. Returns whether it serves.
    fn install(&mut self, board: usize, declaration: Declaration) -> bool {
        self.rig.chassis().boards[board].setup.declaration = declaration;
        self.rig.chassis().reset(board, Some(Duration::ZERO));
        let began = self.rig.chassis().now;
        let serves =
            self.settle(board, &Call::Get(b"none".into())).end != Some(End::Failed(Error::VolumeMismatch));
        assert!(
            serves || self.rig.chassis().now.since(began) < SECOND,
            "a mismatch is reported at once"
        );
        serves
    }

    /// A rolling update. If the new memory is too small, the operator reformats too early, and again later.
    fn update(&mut self) {
        let new = self.draw_declaration();
        let old = self.formatted_as;
        let first = self.dice.below(2) as usize;
        if self.install(first, new) {
            self.note("changed declaration");
            self.check_pair();
            return assert!(self.install(1 - first, new));
        }
        assert!(
            new.volume_bytes < old.volume_bytes || new.value_bytes < old.value_bytes,
            "{new:?} must serve {old:?}"
        );
        self.note("reformat beside a leader");
        let reformat = self.rig.chassis().begin(first, Call::Reformat);
        self.run_up_to(SECOND);
        match self.dice.below(5) {
            0 => self.rig.chassis().is_line_cut = true,
            1 => self.break_reads(first),
            2 => self.rig.chassis().reset(1 - first, Some(SECOND)),
            3 => self.rig.chassis().freeze(1 - first, SECOND.times(8)),
            _ => {}
        }
        assert!(!self.rig.finish(reformat).succeeded());
        self.end_faults();
        self.check_board(1 - first);
        assert!(!self.install(1 - first, new));
        self.rig.run(WRITE_TIME);
        self.reformat(new);
    }

    /// Reformats from one board or both, perhaps through a power cut or a freeze.
    fn reformat(&mut self, declaration: Declaration) {
        self.rig.chassis().allow_reformat();
        let board = self.dice.below(2) as usize;
        let mut calls = vec![self.rig.chassis().begin(board, Call::Reformat)];
        if self.dice.one_in(2) {
            calls.push(self.rig.chassis().begin(1 - board, Call::Reformat));
        }
        self.run_up_to(SECOND.times(30));
        match self.dice.below(3) {
            0 => self.rig.chassis().power_cycle(),
            1 => self
                .rig
                .chassis()
                .freeze(board, Duration(self.dice.below(40 * SECOND.0))),
            _ => {}
        }
        for call in calls {
            drop(self.rig.finish(call));
        }
        self.rig.run(WRITE_TIME);
        assert_eq!(self.settle(board, &Call::Reformat).end, Some(End::Ok(true)));
        (self.keys, self.formatted_as) = (Keys::new(), declaration);
    }

    fn take_over_foreign_card(&mut self) {
        let card = self.dice.pick(&ForeignCard::ALL).expect("there are cards").0;
        self.note("foreign card");
        self.rig.chassis().trace(0, format_args!("{card:?}"));
        let image = card.image();
        self.declare_both(Declaration::DEFAULT);
        self.rig.chassis().power_cycle();
        self.rig.chassis().insert_card(&image);
        if card.protection().is_some() {
            self.break_reads(0);
            for board in 0..2 {
                assert!(!self.rig.call(board, Call::Reformat).succeeded());
            }
            // A board that reads no volume may write its lock block, which lies before block 32.
            let from = card.protected_from().max(32 * BLOCK_BYTES);
            assert!(self.rig.chassis().disk.bytes[from..] == image[from..]);
            self.end_faults();
            self.rig.chassis().power_cycle();
            self.rig.chassis().insert_card(&ForeignCard::ManyClients.image());
        }
        self.reformat(Declaration::DEFAULT);
    }

    /// Swaps the card for a blank one or an earlier one, while the pair idles or writes.
    fn swap(&mut self) {
        self.note(if self.pulled.is_some() {
            "swap for a used card"
        } else {
            "swap for a blank card"
        });
        let blank: (Vec<u8>, Keys, Declaration) = (vec![0; CARD_BYTES], Keys::new(), self.draw_declaration());
        let (image, keys, declaration) = self.pulled.take().unwrap_or(blank);
        self.declare_both(declaration);
        let resets = self.rig.chassis().boards.each_ref().map(|board| board.resets);
        self.begin_puts();
        self.run_up_to(Duration::from_millis(30));
        self.rig.chassis().disk.outage = Some(DiskError::Failed);
        self.rig.run(Duration(self.dice.scattered(30_000, 3 * SECOND.0)));
        // The simulated driver decides a request's result when it begins.
        self.rig.until(|chassis| chassis.writer().is_none());
        let old = self.rig.chassis().disk.bytes.clone();
        let old_id = self.rig.chassis().disk.volume().expect("a volume").0;
        self.pulled = Some((old, std::mem::replace(&mut self.keys, keys), self.formatted_as));
        self.formatted_as = declaration;
        self.rig.chassis().insert_card(&image);
        self.rig.chassis().disk.outage = None;
        self.begin_puts();
        self.rig
            .until(|chassis| (0..2).all(|board| chassis.boards[board].resets > resets[board]));
        assert_eq!(
            self.rig.chassis().disk.blocks_with(&old_id),
            [],
            "blocks of the old volume"
        );
    }

    fn begin_puts(&mut self) {
        for _ in 0..self.dice.below(4) {
            self.rig
                .chassis()
                .begin(self.dice.below(2) as usize, Call::Put(b"load".into(), Vec::new()));
        }
    }

    fn inspect_through_bad_reads(&mut self) {
        self.note("20 % bad reads");
        let kind = self.dice.pick(&[BadRead::Unfilled, BadRead::FlipsBit]);
        for board in &mut self.rig.chassis().boards {
            board.driver.fault = kind.zip(Some(Frequency::Percent(20)));
        }
        for call in [Call::Verify, Call::List(Vec::new()), Call::Repair] {
            let id = self.rig.chassis().begin(self.dice.below(2) as usize, call);
            // Failing reads also make leaders step down, so a call need not end while they last.
            let until = self.rig.chassis().now + SECOND.times(30);
            self.rig
                .until(|chassis| chassis.calls[id].end.is_some() || chassis.now >= until);
            if self.rig.chassis().now >= until {
                self.end_faults();
            }
            let record = self.rig.finish(id);
            let is_corrupt = matches!(record.end, Some(End::Ok(false) | End::Failed(Error::Damaged)));
            assert!(!is_corrupt && record.lost.is_empty(), "{record:?}");
        }
        self.end_faults();
    }
}
