//! A seeded search of pairs with the real `Sdmmc` and `SdCard`, under resets, failed, torn and late writes, and bad
//! reads.
//!
//! The rig panics if two boards lead, a healthy one is fenced, or an acknowledged write leaves other bytes on the
//! card. At the end, boards that read all sectors must find each acknowledged put.

use std::collections::BTreeMap;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{Duration, SuperBlock};
use ostrakon_kit::kv::Slot;

use crate::hardware::Call;
use crate::pair::SLOTS;
use crate::{CardUse, Loss, Medium, Pair, Role, Setup};

const EPISODES: usize = 6;
const STEP: Duration = Duration::from_millis(50);

/// Longer than W and a takeover after it.
const SETTLING_TIME: Duration = Duration::from_secs(45);

struct Search {
    pair: Pair,
    dice: fastrand::Rng,
    /// Whether a write can outlast the fence. No board then declares its card to be the only storage.
    has_late_writes: bool,
    /// Each board's open put. A key is written only once.
    open: [Option<(Vec<u8>, Vec<u8>)>; 2],
    acknowledged: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Search {
    fn new(role: Role, seed: u64) -> Self {
        let mut dice = fastrand::Rng::with_seed(seed);
        let has_late_writes = dice.bool();
        let usage = if has_late_writes {
            CardUse::OneOfSeveral
        } else {
            CardUse::OnlyStorage
        };
        Self {
            pair: Pair::settled(Setup::on_card(role, None, usage), seed),
            dice,
            has_late_writes,
            open: [None, None],
            acknowledged: BTreeMap::new(),
        }
    }

    fn put(&mut self, slot: Slot) {
        let open = &mut self.open[slot as usize];
        if self.pair.role == Role::Electors || !self.pair.boards.is_running(slot) {
            *open = None;
            return;
        }

        let board = self.pair.chassis.board(slot);
        if let Some(result) = board.answer.take() {
            self.acknowledged.extend(open.take().filter(|_| result.is_ok()));
        }
        // Long keys and values make blocks of several lengths.
        let key = format!("{:0width$}", self.dice.u64(..), width = self.dice.usize(20..100));
        let value = vec![self.dice.u8(1..); self.dice.choice([16, 256]).unwrap()];
        if self.dice.u8(..16) == 0 && !board.is_calling.get() {
            *open = Some((key.clone().into(), value.clone()));
            self.pair.begin(slot, Call::PolledPut(key.into(), value));
        }
    }

    fn work(&mut self, time: Duration) {
        for _ in 0..time.0 / STEP.0 {
            self.put(Slot::First);
            self.put(Slot::Second);
            self.pair.run(STEP);
        }
    }

    fn draw_doorbell(&mut self) -> u64 {
        let at = SUPER_COPIES[0];
        let mut block =
            self.pair.chassis.disk.borrow()[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES].to_vec();
        ostrakon_core::format::expand_blocks(&mut block);
        let geometry = SuperBlock::decode(&block, at, None, checksum::portable)
            .unwrap()
            .geometry;
        geometry.doorbell.0 + self.dice.u64(..geometry.doorbells())
    }

    /// Faults after which no board may be fenced, and no leader may stop its work.
    fn glitch(&mut self) {
        let leader = self.pair.boards.run_until_working();
        self.pair.chassis.is_next_write_preempted.set(self.dice.bool());
        if self.dice.bool() {
            self.pair.chassis.card().1.borrow_mut().corrupts_next_read = true;
        } else if !self.has_late_writes {
            let doorbell = self.draw_doorbell();
            self.pair.chassis.disk.borrow_mut()[(doorbell as usize + 1) * BLOCK_BYTES - 1] = 1;
        }

        for _ in 0..100 {
            self.work(STEP);
            assert_eq!(self.pair.boards.working(), Some(leader));
        }
    }

    fn fault(&mut self) {
        let chassis = self.pair.chassis.clone();
        for board in &chassis.boards {
            board.loss.set(Some(Loss::Reset));
            // As in a rolling update.
            let usages = [CardUse::OneOfSeveral, CardUse::WholeBlocks, CardUse::OnlyStorage];
            let usage = usages[self.dice.usize(..3 - usize::from(self.has_late_writes))];
            board.setup.update(|setup| Setup {
                medium: Medium::Sdmmc(usage),
                ..setup
            });
        }

        let leader = self.pair.run_until_active();
        match self.dice.u8(..5) {
            0 => chassis.card().1.borrow_mut().zero_reads = self.dice.usize(1..40),
            1 => {
                let board = &chassis.boards[self.dice.usize(..2)];
                board.card_bytes_left.set(Some(self.dice.usize(1..30_000)));
            }
            2 => chassis
                .board(leader)
                .card_bytes_left
                .set(Some(self.dice.usize(1..30_000))),
            _ => {
                self.pair.boards.reset(leader);
                if self.has_late_writes {
                    let offset = (self.draw_doorbell() as usize + 1) * BLOCK_BYTES - 1;
                    let at = self.pair.now() + Duration(self.dice.u64(..12_000_000));
                    chassis.late_write.set(Some((at, offset)));
                }
            }
        }

        self.work(Duration::from_secs(15));
        for board in &chassis.boards {
            board.card_bytes_left.set(None);
        }
        self.pair.run(SETTLING_TIME);
        for slot in SLOTS {
            assert!(self.pair.boards.is_running(slot));
            chassis.board(slot).loss.set(None);
        }
    }

    fn check_puts(&mut self) {
        for slot in SLOTS {
            let board = self.pair.chassis.board(slot);
            board.setup.update(|setup| Setup {
                medium: Medium::Sdmmc(CardUse::WholeBlocks),
                ..setup
            });
            board.loss.set(Some(Loss::Reset));
            self.pair.boards.reset(slot);
        }
        self.pair.run(SETTLING_TIME);

        let slot = self.pair.run_until_active();
        if self.pair.role == Role::Voters {
            assert!(self.acknowledged.len() > 10);
            for (key, value) in &self.acknowledged {
                self.pair.call(slot, Call::Expect(key.clone(), value.clone()));
            }
        }
    }
}

fn search(role: Role, quick_runs: u64) {
    for seed in ostrakon_seeds::seeds(0..quick_runs) {
        println!("seed {seed}");
        let mut search = Search::new(role, seed);
        for _ in 0..EPISODES {
            search.glitch();
            search.fault();
        }
        search.check_puts();
    }
}

#[test]
fn electors_on_a_card_survive_faults() {
    search(Role::Electors, 3);
}

#[test]
fn store_on_a_card_keeps_each_acknowledged_put() {
    search(Role::Voters, 2);
}
