mod read_errors;
mod slow;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_harness::released;
use ostrakon_images::{blocks_with, flip, image, killed, open_layouts};
use ostrakon_linux_shim::disk::Access;
use tempfile::NamedTempFile;

use super::rewrite::{GrowOptions, Unreadable, Voters, grow, rekey, repair};
use super::*;
use crate::Volume;
use crate::exclusive::{Write, write_durably};
use crate::interruption::{Fault, Interruption, interrupt, record};

/// Each key with its value and its numbers.
type Content = BTreeMap<Vec<u8>, (Vec<u8>, [u64; 4])>;

fn stored(name: &str) -> NamedTempFile {
    image(&released::stored(&format!("{name}.img")).unwrap())
}

fn upgrade(path: &Path, voters: Voters, write: &mut Write<'_>) -> Result<bool> {
    rewrite::upgrade(path, voters, crate::format::Leaders::Linux, write)
}

fn upgraded() -> NamedTempFile {
    let file = stored("c2783ba9/store");
    assert!(upgrade(file.path(), Voters::Unknown, &mut write_durably).unwrap());
    file
}

pub(super) fn read(path: &Path) -> (Content, Vec<Flaw>, Draft) {
    let volume = Volume::open(path, Access::Read).unwrap();
    let mut source = Source::open(&volume).unwrap();
    let survey = Survey::scan(&source, Scope::Everything, &mut |_, _| {}).unwrap();
    let draft = Draft::build(&mut source, &survey).unwrap();
    let mut content = Content::new();
    let keep = |item: &ostrakon_core::store::Item<'_>, value: &[u8]| -> Result<()> {
        content.insert(
            item.key.to_vec(),
            (
                value.to_vec(),
                [item.created, item.modified, item.version, item.lease.0],
            ),
        );
        Ok(())
    };
    draft.each_key(&source, keep).unwrap();
    (content, survey.flaws, draft)
}

fn run_repair(path: &Path, write: &mut Write<'_>) -> Result<bool> {
    repair(
        path,
        Voters::Unknown,
        Unreadable::Refuse,
        &mut |_, _| {},
        |_, _| Ok(()),
        write,
    )
    .map(|repaired| repaired.was_damaged)
}

#[test]
fn corrupt_chunk_loses_its_value_and_the_history() {
    let file = stored("c2783ba9/store");
    for at in blocks_with(file.path(), 10, b"\n2000\n") {
        flip(file.path(), at);
    }
    assert_eq!(
        read(file.path()).2.losses,
        [Loss::Value(b"long".to_vec()), Loss::History]
    );
}

#[test]
fn offline_repair_completes_interrupted_online_repair() {
    let file = stored("0.2.0/store");
    let content = read(file.path()).0;
    let volume = Volume::open(file.path(), Access::ReadWrite).unwrap();
    let source = Source::open(&volume).unwrap();
    let Survey {
        mut checkpoint,
        leaves,
        ..
    } = Survey::scan(&source, Scope::Everything, &mut |_, _| {}).unwrap();
    // Only the map has the other leaves.
    (checkpoint.tree, checkpoint.damaged) = (leaves[1].1, ostrakon_core::store::tools::Root::UNDER_REPAIR);
    for (at, block) in source.codec.root(&checkpoint) {
        write_durably(volume.device(), source.volume_block(at), &block).unwrap();
    }
    assert!(run_repair(file.path(), &mut write_durably).unwrap());
    let (found, flaws, draft) = read(file.path());
    assert!(found == content && flaws.is_empty() && draft.revision() > checkpoint.counters.revision);
}

#[test]
fn revisions_of_lost_log_are_not_reused() {
    let file = stored("c2783ba9/store");
    let revision = read(file.path()).2.revision();
    flip(file.path(), blocks_with(file.path(), 9, b"two")[0]);
    assert!(matches!(
        upgrade(file.path(), Voters::Unknown, &mut write_durably),
        Err(StoreError::NeedsRepair(_))
    ));
    assert_eq!(read(file.path()).2.losses[0], Loss::ChangesAfter(revision - 2));
    run_repair(file.path(), &mut write_durably).unwrap();
    let (content, flaws, draft) = read(file.path());
    assert!(content[&b"k/1/1"[..]].0 == b"one" && flaws.is_empty() && draft.revision() > revision);
}

#[test]
fn refuses_to_rewrite_store_with_live_leader() {
    assert!(matches!(
        run_repair(stored("c2783ba9/store-killed").path(), &mut write_durably),
        Err(StoreError::MayHaveCrashed)
    ));
    let killed = stored("0.2.0/store-killed");
    assert!(matches!(
        run_repair(killed.path(), &mut write_durably),
        Err(StoreError::Change(ChangeError::ServerLive(_)))
    ));
    let file = stored("c2783ba9/store");
    let mut beside_voter = |device: &_, at, block: &[u8]| {
        write_durably(device, BlockNo(64), block).and(write_durably(device, at, block))
    };
    assert!(matches!(
        upgrade(file.path(), Voters::Unknown, &mut beside_voter),
        Err(StoreError::Change(ChangeError::Changed))
    ));
    assert_eq!(open_layouts(file.path())[0].version(), 1);
}

/// Flips a bit in each written block of a store in turn. Returns what the flips have hit.
fn flip_each_block(before: &[u8]) -> Vec<FlawKind> {
    let file = image(before);
    let (content, _, intact) = read(file.path());
    let first = Volume::open(file.path(), Access::Read)
        .unwrap()
        .state()
        .geometry
        .reserved
        .0 as usize;
    let mut parts = Vec::new();
    for (at, _) in before
        .chunks(BLOCK_BYTES)
        .enumerate()
        .skip(first)
        .filter(|(_, block)| block[4] != 0)
    {
        let file = image(before);
        flip(file.path(), at);
        let mut flaws = Vec::new();
        let mut losses = Vec::new();
        let report = |found: &[Flaw], lost: &[Loss]| {
            (flaws, losses) = (found.to_vec(), lost.to_vec());
            Ok(())
        };
        repair(
            file.path(),
            Voters::Unknown,
            Unreadable::Refuse,
            &mut |_, _| {},
            report,
            &mut write_durably,
        )
        .unwrap();
        let (found, left, after) = read(file.path());
        assert!(
            left.is_empty() && flaws.iter().all(|flaw| flaw.block.0 == at as u64),
            "{at}: {flaws:?} {left:?}"
        );
        assert!(after.revision() >= intact.revision(), "{at}");
        let is_named = |key: &[u8]| {
            let mut ranges = flaws.iter().filter_map(|flaw| flaw.kind.keys());
            ranges.any(|(from, below)| key >= from && below.is_none_or(|below| key < below))
                || losses.contains(&Loss::Value(key.to_vec()))
        };
        assert!(
            found
                .iter()
                .all(|(key, (value, _))| content.get(key).is_some_and(|(old, _)| old == value)),
            "{at}"
        );
        let changed: Vec<_> = content
            .keys()
            .filter(|&key| found.get(key) != content.get(key))
            .collect();
        assert!(
            changed.len() < 80 && changed.iter().all(|key| is_named(key)),
            "{at}: {flaws:?}"
        );
        parts.extend(flaws.into_iter().map(|flaw| flaw.kind));
    }
    parts
}

#[test]
fn same_damage_to_both_copies_of_a_checkpoint_record_is_no_torn_write() {
    let file = upgraded();
    let volume = Volume::open(file.path(), Access::Read).unwrap();
    let mut bytes = fs::read(file.path()).unwrap();
    let head = StoreHead::read(&volume).unwrap();
    let newest = Ok(head.newest_root().map(ostrakon_core::store::HeadBlock::Root));
    for (at, _) in head.blocks.iter().filter(|(_, block)| *block == newest) {
        bytes[at.0 as usize * BLOCK_BYTES + 1536..][..4].fill(b'X');
    }
    let damaged = image(&bytes);
    let volume = Volume::open(damaged.path(), Access::Read).unwrap();
    assert!(StoreHead::read(&volume).unwrap().damaged().count() > 0);
}

#[test]
fn offline_scan_rejects_closed_store_with_unreplayed_log() {
    let file = stored("0.2.0/store-killed");
    let volume = Volume::open(file.path(), Access::ReadWrite).unwrap();
    let source = Source::open(&volume).unwrap();
    for (at, block) in [0, 1].map(|at| source.codec.label(at, true)) {
        write_durably(volume.device(), source.volume_block(at), &block).unwrap();
    }
    let survey = Survey::scan(&Source::open(&volume).unwrap(), Scope::Everything, &mut |_, _| {});
    assert!(matches!(survey, Err(StoreError::NoLabel)));
}

#[test]
fn growth_keeps_firmware_layout() {
    let file = stored("c2783ba9/clean");
    file.as_file().set_len(4 << 20).unwrap();
    let for_firmware = GrowOptions {
        adds_store: true,
        leaders: crate::format::Leaders::Firmware,
        ..GrowOptions::default()
    };
    grow(file.path(), for_firmware, &mut write_durably).unwrap();
    file.as_file().set_len(16 << 20).unwrap();
    let [old, new] = grow(file.path(), GrowOptions::default(), &mut write_durably)
        .unwrap()
        .map(Option::unwrap);
    assert!(
        new.is_for_small_caches()
            && new.request_bytes() == old.request_bytes()
            && new.blocks() > old.blocks()
    );
}

#[test]
fn store_of_format_2_grows_and_keeps_its_format() {
    let file = stored("0.2.0/store");
    let content = read(file.path()).0;
    file.as_file().set_len(16 << 20).unwrap();
    let [old, new] = grow(file.path(), GrowOptions::default(), &mut write_durably)
        .unwrap()
        .map(Option::unwrap);
    assert!(new.version() == 2 && new.blocks() > old.blocks() && read(file.path()).0 == content);
}

/// Zeroes these blocks, and repairs the store. Each key must be unchanged, or reported as lost. Returns the
/// number of keys that changed, and the losses.
fn cost_of(before: &[u8], (content, revision): (&Content, u64), blocks: &[usize]) -> (usize, Vec<Loss>) {
    let mut bytes = before.to_vec();
    for at in blocks {
        bytes[at * BLOCK_BYTES..][..BLOCK_BYTES].fill(0);
    }
    let file = image(&bytes);
    let mut flaws = Vec::new();
    let mut losses = Vec::new();
    let report = |found: &[Flaw], lost: &[Loss]| {
        (flaws, losses) = (found.to_vec(), lost.to_vec());
        Ok(())
    };
    let repaired = repair(
        file.path(),
        Voters::Stopped,
        Unreadable::Refuse,
        &mut |_, _| {},
        report,
        &mut write_durably,
    );
    repaired.unwrap_or_else(|error| panic!("{blocks:?}: {error}"));
    let (found, left, after) = read(file.path());
    assert!(
        left.is_empty() && after.revision() >= revision,
        "{blocks:?}: {flaws:?} {left:?}"
    );
    let is_named = |key: &[u8]| {
        let mut ranges = flaws.iter().filter_map(|flaw| flaw.kind.keys());
        let is_expected = |loss: &Loss| {
            matches!(loss, Loss::ChangesAfter(_) | Loss::SomeChangesAfter(_))
                || *loss == Loss::Value(key.to_vec())
        };
        ranges.any(|(from, below)| key >= from && below.is_none_or(|below| key < below))
            || losses.iter().any(is_expected)
    };
    let keys = content
        .keys()
        .chain(found.keys().filter(|&key| !content.contains_key(key)));
    let changed: Vec<_> = keys.filter(|&key| found.get(key) != content.get(key)).collect();
    assert!(
        changed.iter().all(|key| is_named(key)),
        "{blocks:?}: {flaws:?} {losses:?}"
    );
    (changed.len(), losses)
}

#[test]
fn losing_labels_and_checkpoint_records_loses_no_keys() {
    for release in ["c2783ba9", "0.2.0", "0.3.0"] {
        let (before, first) = killed(release);
        let (content, _, intact) = read(image(&before).path());
        for blocks in [0..2, 6..22, 0..34] {
            let blocks: Vec<_> = blocks
                .map(|at| first + at)
                .filter(|at| before[at * BLOCK_BYTES + 10] < 8)
                .collect();
            let (lost, losses) = cost_of(&before, (&content, intact.revision()), &blocks);
            let expected: &[Loss] = if blocks.len() == 2 { &[] } else { &[Loss::History] };
            assert_eq!((lost, &losses[..]), (0, expected), "{release}: {blocks:?}");
        }
    }
}

#[test]
fn losing_checkpoint_records_and_maps_loses_no_keys() {
    let (before, _) = killed("0.2.0");
    let (content, _, intact) = read(image(&before).path());
    for spares_format in [true, false] {
        let is_lost = |block: &[u8]| matches!(block[10], 7 | 8) && (block[64] > 0 || !spares_format);
        let blocks = before.chunks(BLOCK_BYTES).enumerate();
        let lost: Vec<_> = blocks
            .filter(|(_, block)| is_lost(block))
            .map(|(at, _)| at)
            .collect();
        assert_eq!(
            cost_of(&before, (&content, intact.revision()), &lost),
            (0, vec![Loss::History])
        );
    }
}

/// Release 0.6.0 has logged a transaction of 355 puts into this sparse store, and found no pages for it.
#[test]
fn each_tool_recovers_a_store_that_is_stuck_in_its_replay() {
    let growth = GrowOptions {
        device_blocks: Some(4096),
        voters: Voters::Stopped,
        ..GrowOptions::default()
    };
    type Tool<'a> = &'a dyn Fn(&Path) -> Result<()>;
    let tools: [Tool<'_>; 2] = [
        &|path| {
            repair(
                path,
                Voters::Stopped,
                Unreadable::Refuse,
                &mut |_, _| {},
                |_, _| Ok(()),
                &mut write_durably,
            )
            .map(drop)
        },
        &|path| grow(path, growth, &mut write_durably).map(drop),
    ];
    let (content, flaws, before) = read(stored("0.6.0/store-stuck").path());
    let is_of_transaction = |(_, [created, ..]): &&(Vec<u8>, [u64; 4])| *created == before.revision();
    assert_eq!(
        (content.values().filter(is_of_transaction).count(), flaws),
        (355, vec![])
    );
    for tool in tools {
        let file = stored("0.6.0/store-stuck");
        tool(file.path()).unwrap();
        let (found, flaws, after) = read(file.path());
        assert!(found == content && flaws.is_empty() && !after.lacked_pages);
    }
}

#[test]
fn failed_write_leaves_the_store_open_with_its_old_layout() {
    let upgrade = |path: &Path, write: &mut Write<'_>| upgrade(path, Voters::Stopped, write).map(drop);
    let growth = GrowOptions {
        device_blocks: Some(4096),
        ..GrowOptions::default()
    };
    let grow = |path: &Path, write: &mut Write<'_>| grow(path, growth, write).map(drop);
    type Command<'a> = &'a dyn Fn(&Path, &mut Write<'_>) -> Result<()>;
    let commands: [Command<'_>; 2] = [&upgrade, &grow];
    let before = released::stored("0.2.0/store.img").unwrap();
    let content = read(image(&before).path()).0;
    let layouts = open_layouts(image(&before).path());
    for command in commands {
        let (outcome, steps) = record(|| command(image(&before).path(), &mut write_durably));
        outcome.unwrap();
        // These close the labels, write the map and the checkpoint record, and open the labels.
        for failing in steps.len() - 10..steps.len() {
            let file = image(&before);
            let error = Interruption {
                step: failing,
                fault: Fault::ErrorAfterWrite,
                seed: 0,
            };
            let outcome = interrupt(error, || command(file.path(), &mut write_durably));
            assert!(matches!(outcome, Some(Err(StoreError::Change(_)))), "{failing}");
            let (found, flaws, _) = read(file.path());
            let is_closed = flaws.iter().any(|flaw| flaw.kind == FlawKind::ClosedLabel);
            assert!(
                found == content && !is_closed && open_layouts(file.path()) == layouts,
                "{failing}"
            );
        }
    }
}
