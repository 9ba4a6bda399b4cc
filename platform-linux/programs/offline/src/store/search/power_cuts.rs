//! Cuts the power after each write of a leader. `verify` must then find no corruption, but it must find
//! damage to any block that the disk shows to have been durable.

use std::collections::BTreeMap;

use fastrand::Rng;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{LeaseId, Op, Request};
use ostrakon_seeds::{covers, seeds};
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use super::tools::Image;
use super::{draw_layout, pick};
use crate::StoreHead;
use crate::store::online::{Verified, verify};
use crate::store::{Flaw, Survey};

/// The number of writes of one run.
const WRITES: u64 = 120;

/// An image that follows the simulated disk.
struct Disk {
    image: Image,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Disk {
    fn set(&mut self, at: u64, block: &[u8]) {
        if self.blocks.get(&at).is_none_or(|known| known != block) {
            self.image.write([(at, block)].into_iter());
            self.blocks.insert(at, block.to_vec());
        }
    }

    /// Each write in flight is lost, complete or torn, and the cache loses some of those before.
    fn cut_power(&mut self, rng: &mut Rng, world: &mut World) {
        let mut device = world.device.clone();
        for io in world.in_flight().iter().filter(|io| io.is_write()) {
            device.tear(io, rng);
        }
        device.cut_power(rng);
        for (&at, block) in &device.blocks {
            self.set(at, block);
        }
    }

    fn verify(&self) -> Survey {
        self.image
            .with_source(|source| match verify(source, &mut |_, _| {}).unwrap() {
                Verified::Consistent(survey) => *survey,
                Verified::Changing { .. } => panic!("nothing writes to the image"),
            })
    }

    fn flaws_after(&mut self, at: u64, damage: impl FnOnce(&mut Vec<u8>)) -> Vec<Flaw> {
        let intact = self.blocks[&at].clone();
        let mut damaged = intact.clone();
        damage(&mut damaged);
        self.set(at, &damaged);
        let flaws = self.verify().flaws;
        self.set(at, &intact);
        flaws
    }

    /// Damages single copies in a store without an unfinished write. Returns how many.
    fn require_damage_is_found(&mut self, rng: &mut Rng, survey: &Survey) -> usize {
        let checkpoint = survey.checkpoint;
        let codec = self.image.with_source(|source| source.codec);
        let copies = |number| codec.log_blocks(checkpoint.name, number);
        let log = checkpoint.log_from..survey.log_end;
        let records: Vec<u64> = codec.root(&checkpoint).map(|(at, _)| at).collect();
        // A flipped bit is found even in the last write.
        let mut flipped: Vec<u64> = rng.choice(&records).into_iter().copied().collect();
        flipped.extend(
            log.clone()
                .next_back()
                .and_then(|last| rng.choice(copies(last).collect::<Vec<_>>())),
        );
        for &at in &flipped {
            let byte = pick(rng, &[0, 20, 70, 100, 600, 4000]);
            assert!(
                !self.flaws_after(at, |block| block[byte] ^= 4).is_empty(),
                "byte {byte} of block {at}"
            );
        }
        // This looks like a torn write over foreign data, but the first copy is durable before the second.
        if codec.layout().version() >= 3 {
            let flaws = self.flaws_after(records[0], |block| block[1536..1540].fill(b'X'));
            assert!(!flaws.is_empty(), "block {}", records[0]);
        }
        // A lost write is found once a later one has followed.
        let last = log
            .clone()
            .next_back()
            .map(|last| codec.log_block(checkpoint.name, last));
        let durable = last.map_or(0, |at| codec.read_log(&self.blocks[&at], at).unwrap().1);
        let erased = rng
            .choice((log.start..durable).collect::<Vec<_>>())
            .and_then(|number| copies(number).last());
        if let Some(at) = erased {
            assert!(
                !self.flaws_after(at, |block| block.fill(0)).is_empty(),
                "block {at}"
            );
        }
        flipped.len() + usize::from(erased.is_some())
    }
}

/// Returns how many cuts have left an unfinished write, and how many damaged blocks were found.
fn run(seed: u64) -> [usize; 2] {
    let rng = &mut Rng::with_seed(seed);
    let layout = draw_layout(rng);
    let mut world = World::new(
        rng.u64(..),
        layout,
        pick(rng, &[Machine::LARGE, Machine::SMALLEST]),
        1,
    );
    let mut disk = Disk {
        image: Image::format(&world),
        blocks: BTreeMap::new(),
    };
    if seed % 2 == 1 {
        // The disk has had another use.
        let foreign = || vec![0xa5; BLOCK_BYTES];
        for at in 0..layout.blocks() {
            world.device.blocks.entry(at).or_insert_with(foreign);
        }
    }
    let [mut unfinished, mut found] = [0, 0];
    let mut call = None;
    let mut seen = (0, 0);
    while world.writes < WRITES {
        if call.is_none_or(|call| world.call(0, call).result.is_some()) && rng.u8(..8) == 0 {
            let value = vec![rng.u8(..); pick(rng, &[1, 300, 3000, 12_000])];
            let put = Op::Put {
                key: &[rng.u8(1..12)],
                value: &value,
                lease: LeaseId::NONE,
                previous: false,
            };
            call = Some(world.begin(0, &Request::of(&[put])));
        }
        world.step();
        // A write was issued, or has completed.
        let now = (
            world.writes,
            world.in_flight().iter().filter(|io| io.is_write()).count(),
        );
        if std::mem::replace(&mut seen, now) == now {
            continue;
        }
        disk.cut_power(rng, &mut world);
        let survey = disk.verify();
        let place = format!("OSTRAKON_SEED={seed}, write {}", world.writes);
        assert_eq!(survey.flaws, [], "{place}");
        let damaged = disk
            .image
            .with_source(|source| StoreHead::read(source.volume).unwrap().damaged().count());
        assert_eq!(damaged, 0, "{place}");
        if survey.has_unfinished_write {
            unfinished += 1;
        } else if now.1 == 0 && rng.u8(..8) == 0 {
            found += disk.require_damage_is_found(rng, &survey);
        }
        if rng.u8(..60) == 0 {
            world.fail_over();
        }
    }
    [unfinished, found]
}

#[test]
fn verify_finds_no_corruption_after_a_power_cut_at_any_write() {
    let runs: Vec<[usize; 2]> = seeds(0..4).map(run).collect();
    let [unfinished, found] = [0, 1].map(|index| runs.iter().map(|run| run[index]).sum::<usize>());
    println!("{unfinished} unfinished writes, {found} damaged blocks");
    if covers(0..4) {
        assert!(unfinished >= 20 && found >= 10);
    }
}
