//! The tool side of the random test: runs repair, upgrade, growth and promotion on an image of the
//! simulated disk, and injects failed writes, torn writes and power failures.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use fastrand::Rng;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::{Link, Row};
use ostrakon_core::{BlockNo, NewVolume};
use ostrakon_images::{flip, image};
use ostrakon_linux_shim::disk::Access;
use ostrakon_store_tests::world::World;
use tempfile::NamedTempFile;

use super::{Map, pick};
use crate::exclusive::write_durably;
use crate::format::{Leaders, StoreOptions};
use crate::interruption::{Fault, Interruption, interrupt, record};
use crate::store::draft::{DraftPage, pack};
use crate::store::rewrite::{GrowOptions, Skip, Unreadable, Voters, advance_counters, grow, repair, upgrade};
use crate::store::tests::read;
use crate::store::{Draft, Flaw, Inspection, Loss, Result, Scope, Source, StoreError, Survey};
use crate::{Volume, checksum};

#[derive(Clone, Copy, Debug)]
enum Tool {
    Repair,
    Upgrade,
    Grow(GrowOptions),
    /// What a promotion does to the store.
    Promote,
}

/// What the repairs have reported.
#[derive(Default)]
struct Report {
    flaws: Vec<Flaw>,
    losses: Vec<Loss>,
}

impl Report {
    /// Whether a repair has reported that this key may be lost.
    fn names(&self, key: &[u8]) -> bool {
        let mut ranges = self.flaws.iter().filter_map(|flaw| flaw.kind.keys());
        ranges.any(|(from, below)| key >= from && below.is_none_or(|below| key < below))
            || self.losses.iter().any(|loss| match loss {
                Loss::Value(lost) => lost == key,
                Loss::LongKeys(prefix) => key.starts_with(prefix),
                _ => false,
            })
    }
}

impl Tool {
    fn run(self, path: &Path, report: &mut Report) -> Result<()> {
        let write = &mut write_durably;
        match self {
            Self::Repair => {
                let record = |flaws: &[Flaw], losses: &[Loss]| {
                    report.flaws.extend_from_slice(flaws);
                    report.losses.extend_from_slice(losses);
                    Ok(())
                };
                repair(
                    path,
                    Voters::Stopped,
                    Unreadable::Refuse,
                    &mut |_, _| {},
                    record,
                    write,
                )
                .map(drop)
            }
            Self::Upgrade => upgrade(path, Voters::Stopped, Leaders::Linux, write).map(drop),
            Self::Grow(growth) => match grow(path, growth, write) {
                Err(StoreError::GrownTooLittle(_)) => Ok(()),
                grown => grown.map(drop),
            },
            Self::Promote => {
                let skip = Skip {
                    revisions: 1 << 20,
                    generations: 1 << 20,
                    checkpoints: 1 << 20,
                };
                let volume = Volume::open(path, Access::ReadWrite)?;
                let inspection = Inspection::of(&mut Source::open(&volume)?, &mut |_, _| {})?;
                advance_counters(volume, inspection, |_| skip, write).map(drop)
            }
        }
    }
}

pub(super) struct Image {
    file: NamedTempFile,
    /// The first block of the store.
    first: u64,
}

impl Image {
    /// A volume without mounts, for the store of this world.
    pub(super) fn format(world: &World) -> Self {
        let file = image(&[]);
        let geometry = world.state.geometry;
        let bytes = geometry.total_blocks() * BLOCK_BYTES as u64;
        file.as_file().set_len(bytes).unwrap();
        let write = |at: BlockNo, block: &[u8]| file.as_file().write_all_at(block, at.0 * BLOCK_BYTES as u64);
        NewVolume { state: world.state }
            .lay_out(checksum, &mut [0; BLOCK_BYTES], write)
            .unwrap();
        let first = geometry.reserved.0;
        Self { file, first }
    }

    pub(super) fn save(&self, world: &World) {
        self.write(world.device.blocks.iter().map(|(at, block)| (*at, &block[..])));
    }

    pub(super) fn write<'a>(&self, blocks: impl Iterator<Item = (u64, &'a [u8])>) {
        for (at, block) in blocks {
            let offset = (self.first + at) * BLOCK_BYTES as u64;
            self.file.as_file().write_all_at(block, offset).unwrap();
        }
    }

    pub(super) fn load(&self, world: &mut World) {
        let bytes = fs::read(&self.file).unwrap();
        let blocks = bytes.chunks(BLOCK_BYTES).skip(self.first as usize);
        world.device.blocks = (0..world.layout.blocks()).zip(blocks.map(Vec::from)).collect();
    }

    pub(super) fn flip(&self, at: BlockNo) {
        flip(self.file.path(), at.0 as usize);
    }

    pub(super) fn with_source<T>(&self, inspect: impl FnOnce(&Source<'_>) -> T) -> T {
        inspect(&Source::open(&Volume::open(self.file.path(), Access::Read).unwrap()).unwrap())
    }

    pub(super) fn layout(&self) -> Layout {
        self.with_source(|source| *source.codec.layout())
    }

    /// The keys as `kv verify` and `kv export --salvage` find them.
    pub(super) fn salvage(&self) -> (Map, Draft) {
        let (content, _, draft) = read(self.file.path());
        let keys = content.into_iter().map(|(key, (value, _))| (key, value));
        (keys.collect(), draft)
    }

    /// The same, for a store that must have lost nothing.
    pub(super) fn export(&self) -> Map {
        let (keys, draft) = self.salvage();
        assert!(draft.losses.is_empty(), "{:?}", draft.losses);
        keys
    }

    /// Corrupts some leaves. The repair may lose only the keys that it names.
    pub(super) fn corrupt_and_repair(&self, rng: &mut Rng, keys: &mut Map) {
        // The history owns the chunks of old values, which lie in many leaves.
        let (count, hits_history) = pick(
            rng,
            &[(1, false), (4, false), (17, false), (400, true), (400, true)],
        );
        let leaves: Vec<u64> = self.with_source(|source| {
            let survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {}).unwrap();
            let is_history = |link: Link| {
                let page = source.page(link).unwrap().unwrap();
                page.rows()
                    .all(|(key, value)| matches!(Row::decode(key, value), Some(Row::Change(..))))
            };
            let links = survey.leaves.iter().map(|&(_, link)| link);
            let hit = links.filter(|&link| !hits_history || is_history(link));
            hit.map(|link| self.first + source.codec.page_block(link.place))
                .collect()
        });
        for at in rng.choose_multiple(leaves, count) {
            flip(self.file.path(), at as usize);
        }
        let mut report = Report::default();
        self.interrupt(rng, Tool::Repair, &mut report);
        Tool::Repair.run(self.file.path(), &mut report).unwrap();
        let found = self.export();
        assert!(found.iter().all(|(key, value)| keys.get(key) == Some(value)));
        assert!(
            keys.keys()
                .all(|key| found.contains_key(key) || report.names(key))
        );
        *keys = found;
    }

    /// Splits leaves until hardly a page is free, as releases up to 0.6.0 could. The log stays.
    pub(super) fn exhaust(&self, rng: &mut Rng) {
        let blocks = self.with_source(|source| {
            let survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {}).unwrap();
            let mut draft = Draft::from_survey(&survey);
            for (_, leaf) in &mut draft.leaves {
                *leaf = DraftPage::New(Box::new(leaf.read(source).unwrap()));
            }
            let used_max = source.codec.places().len() - rng.usize(16..40);
            loop {
                let checkpoint = draft.build_checkpoint(source, &Survey::default()).unwrap();
                let mut splits = used_max.saturating_sub(checkpoint.record.used as usize) / 2;
                let before = draft.leaves.len();
                for (from, leaf) in std::mem::take(&mut draft.leaves) {
                    let page = leaf.read(source).unwrap();
                    let rows = || page.rows().map(|(key, value)| (key.to_vec(), value));
                    match rows().count() / 2 {
                        half @ 1.. if splits > 0 => {
                            draft.leaves.extend(pack(0, rows().take(half)));
                            draft.leaves.extend(pack(0, rows().skip(half)));
                            splits -= 1;
                        }
                        _ => draft.leaves.push((from, leaf)),
                    }
                }
                if draft.leaves.len() == before {
                    return checkpoint.blocks;
                }
            }
        });
        self.write(blocks.iter().map(|(at, block)| (*at, &block[..])));
    }

    pub(super) fn repair(&self) {
        let report = &mut Report::default();
        Tool::Repair.run(self.file.path(), report).unwrap();
        assert_eq!(report.losses, []);
    }

    fn draw_tool(&self, rng: &mut Rng) -> Tool {
        let blocks = self.layout().blocks() + rng.u64(256..500);
        let growth = GrowOptions {
            ignores_declaration: true,
            device_blocks: Some(self.first + blocks),
            options: StoreOptions {
                bytes: Some(blocks * BLOCK_BYTES as u64),
                request_bytes: Some(self.layout().request_bytes() + pick(rng, &[0, 8192])),
                history_bytes: pick(rng, &[None, None, None, Some(100_000)]),
            },
            voters: Voters::Stopped,
            ..GrowOptions::default()
        };
        pick(
            rng,
            &[Tool::Repair, Tool::Upgrade, Tool::Grow(growth), Tool::Promote],
        )
    }

    /// Runs a random tool. After a fault, it reruns the tool only if a power failure has left the label
    /// closed, or for a promotion, whose replica cannot lead until it has finished.
    pub(super) fn run_tool(&self, rng: &mut Rng) {
        let tool = self.draw_tool(rng);
        let report = &mut Report::default();
        let fault = self.interrupt(rng, tool, report);
        let is_closed = self.with_source(|source| source.open_layout().is_err());
        assert!(!is_closed || fault != Some(Fault::Error), "{tool:?}");
        if fault.is_none() || is_closed || matches!(tool, Tool::Promote) {
            tool.run(self.file.path(), report)
                .unwrap_or_else(|error| panic!("{tool:?}: {error}"));
        }
        assert!(report.losses.is_empty(), "{tool:?}: {:?}", report.losses);
    }

    /// May run a tool up to a fault at one of its writes.
    fn interrupt(&self, rng: &mut Rng, tool: Tool, report: &mut Report) -> Option<Fault> {
        let faults = [Fault::Error, Fault::LostDevice, Fault::PowerCut];
        let fault = *faults.get(rng.usize(..5))?;
        let copy = image(&fs::read(&self.file).unwrap());
        let (outcome, steps) = record(|| tool.run(copy.path(), &mut Report::default()));
        outcome.unwrap_or_else(|error| panic!("{tool:?}: {error}"));
        let writes = steps.len();
        // The labels come last, and would seldom be hit otherwise.
        let tail = pick(rng, &[writes, writes, writes.min(16)]);
        let step = rng.choice(writes - tail..writes)?;
        let outcome = interrupt(Interruption { step, fault, seed: 0 }, || {
            tool.run(self.file.path(), report)
        });
        assert!(!matches!(outcome, Some(Ok(()))));
        Some(fault)
    }
}
