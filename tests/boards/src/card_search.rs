//! A seeded search of pairs with the real `Sdmmc` and `SdCard`, under resets, torn and late writes, and bad reads.
//!
//! The rig panics if two boards lead, a healthy one is fenced, or an acknowledged write leaves other bytes on the
//! card. At the end, boards that read all sectors must find each acknowledged put.

use std::collections::BTreeMap;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::platform::checksum;
use ostrakon_core::{Duration, SuperBlock};
use ostrakon_kit::Clock;
use ostrakon_kit::kv::Request;

use crate::{CardUse, Firmware, Loss, Medium, Pair, Role, Setup};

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

    fn put(&mut self, slot: usize) {
        let board = &mut self.pair.boards[slot];
        let (Firmware::Voter(node), true) = (&mut board.firmware, board.hardware.own().is_on.get()) else {
            self.open[slot] = None;
            return;
        };

        if let Some(result) = board.answer.take() {
            let put = self.open[slot].take();
            self.acknowledged.extend(put.filter(|_| result.is_ok()));
        }
        // Long keys and values make blocks of several lengths.
        let key = format!("{:0width$}", self.dice.u64(..), width = self.dice.usize(20..100));
        let value = vec![self.dice.u8(1..); self.dice.choice([16, 256]).unwrap()];
        if self.dice.u8(..16) == 0 && node.begin(Request::Put(key.as_bytes(), &value)).is_ok() {
            self.open[slot] = Some((key.into(), value));
            board.wake_at = self.pair.now;
        }
    }

    fn work(&mut self, time: Duration) {
        for _ in 0..time.0 / STEP.0 {
            self.put(0);
            self.put(1);
            self.pair.run(STEP);
        }
    }

    fn draw_doorbell(&mut self) -> u64 {
        let at = SUPER_COPIES[0];
        let block = &self.pair.chassis.disk.borrow()[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES];
        let geometry = SuperBlock::decode(block, at, None, checksum::portable)
            .unwrap()
            .geometry;
        geometry.doorbell.0 + self.dice.u64(..geometry.doorbells())
    }

    /// Faults after which no board may be fenced.
    fn glitch(&mut self) {
        if self.dice.bool() {
            self.pair.chassis.card().1.borrow_mut().corrupts_next_read = true;
        } else if !self.has_late_writes {
            let doorbell = self.draw_doorbell();
            self.pair.chassis.rotten_blocks.borrow_mut().push(doorbell);
            self.pair.chassis.disk.borrow_mut()[(doorbell as usize + 1) * BLOCK_BYTES - 1] = 1;
        }
        self.work(Duration::from_secs(5));
    }

    fn fault(&mut self) {
        let chassis = self.pair.chassis.clone();
        for board in &mut self.pair.boards {
            board.hardware.own().loss.set(Some(Loss::Reset));
            // As in a rolling update.
            let usages = [CardUse::OneOfSeveral, CardUse::WholeBlocks, CardUse::OnlyStorage];
            let usage = usages[self.dice.usize(..3 - usize::from(self.has_late_writes))];
            board.hardware.setup.medium = Medium::Sdmmc(usage);
        }

        let leader = &chassis.boards[self.pair.run_until_active()];
        match self.dice.u8(..5) {
            0 => chassis.card().1.borrow_mut().zero_reads = self.dice.usize(1..40),
            1 => {
                let board = &chassis.boards[self.dice.usize(..2)];
                board.card_bytes_left.set(Some(self.dice.usize(1..30_000)));
            }
            2 => leader.card_bytes_left.set(Some(self.dice.usize(1..30_000))),
            _ => {
                leader.reset(self.pair.now);
                if self.has_late_writes {
                    let offset = (self.draw_doorbell() as usize + 1) * BLOCK_BYTES - 1;
                    let at = self.pair.now + Duration(self.dice.u64(..12_000_000));
                    chassis.late_write.set(Some((at, offset)));
                }
            }
        }

        self.work(Duration::from_secs(15));
        for board in &chassis.boards {
            board.card_bytes_left.set(None);
        }
        self.pair.run(SETTLING_TIME);
        for board in &chassis.boards {
            assert!(board.is_on.get());
            board.loss.set(None);
        }
    }

    fn check_puts(&mut self) {
        for board in &mut self.pair.boards {
            board.hardware.setup.medium = Medium::Sdmmc(CardUse::WholeBlocks);
            board.hardware.own().loss.set(Some(Loss::Reset));
            board.hardware.own().reset(board.hardware.now());
        }
        self.pair.run(SETTLING_TIME);

        let slot = self.pair.run_until_active();
        if let Firmware::Voter(node) = &mut self.pair.boards[slot].firmware {
            assert!(self.acknowledged.len() > 10);
            for (key, value) in &self.acknowledged {
                assert_eq!(node.get(key, &mut [0; 256]), Ok(Some(&value[..])));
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
