//! Repairs, upgrades, rekeys and grows a store while no node is mounted.
//!
//! Each command builds a [`Draft`] of the tree in memory, and commits it copy-on-write as a new
//! [generation](ostrakon_core::store). A checkpoint takes effect only when its record is written, so a crash
//! leaves the previous one, and the command can be run again. A nearly full store may need several
//! checkpoints.
//!
//! A layout change also *closes* the label, the block that holds the layout. No leader uses a closed store,
//! and the next commit reopens it. `LockedVolume` has the write order.
//!
//! # Steps
//!
//! 1. A *survey* validates the checkpoint records and log with the recovery code (`checkpoint_scan.rs`,
//!    `log_scan.rs`), traverses the newest tree, and rebuilds the allocation map from it. Leaves below a
//!    corrupt inner page are found in the stored map, as allocated but unreachable pages.
//! 2. A *draft*, an in-memory version of the tree, drops corrupt leaves, and replays the log with the
//!    leader's code. After data loss, it runs the same row repair as firmware. If the log or a checkpoint
//!    record was lost, it raises the revision above every record in any ring, by more than a log can hold.
//!    If replay runs out of pages, the tool releases all zones, merges sparse leaves and inner pages
//!    (`packing.rs`), and continues. `verify` and `export --salvage` end here.
//! 3. If the free pages cannot hold the draft, replay runs again and writes each checkpoint to disk, as
//!    `disk_replay.rs` explains. An assertion protects the newest checkpoint's pages from being
//!    overwritten.
//! 4. The draft is committed copy-on-write as a new generation with an empty log: epoch records, changed
//!    pages, a map, and finally a checkpoint record. Removing the chunks orphaned by a lost leaf may take
//!    further generations. If that is interrupted, the next repair finishes it.
//! 5. A layout change marks all label copies *closed*, rewrites the map and checkpoint record, and reopens
//!    the labels. If a write fails, the tool restores the old layout the same way. A crash may leave a copy
//!    closed: no leader uses such a store, and each of the three commands reopens it.
//!
//! Step 3 keeps corrupt pages, unless a log record needs one. No leader could recover then either, so it
//! drops them, and from format 3 on marks its checkpoints as under repair. It is skipped if the log or a
//! checkpoint record was lost. A repair that still lacks pages fails, and recommends `export --salvage`.
//!
//! Growth leaves the pages in place, and puts the maps and rings after the new ones, in format 3 with a gap
//! of 17 blocks. An upgrade to format 3 relocates the leaves in pages 1 to 8.
//!
//! Format 4 reads format 3's pages, so that upgrade converts no rows. With replicas, `upgrade` first makes
//! its replica standalone by a claim on the witness (C4), and drops its write-intent bitmap. The witness
//! gets the new label last.

use std::path::Path;

use ostrakon_core::bounds::DEVICE_BLOCKS_LIMIT;
use ostrakon_core::store::rules::RootName;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{HeadBlock, Layout, NewStore};
use ostrakon_core::{Geometry, SuperBlock};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::entropy;

use super::creation;
use super::declaration::Declaration;
use super::growth::{Mode, plan_growth};
pub use super::locked_volume::Voters;
use super::locked_volume::{LockedVolume, survey_for_rewrite};
use super::packing::is_overfull;
use super::row_repair::repair_rows;
use super::survey::Progress;
use super::{Draft, Flaw, Inspection, Loss, Result, Scope, Source, StoreError, StoreHead};
use crate::allocation::allocate;
use crate::change::ChangeError;
use crate::exclusive::{Write, superblock_update, write_all};
use crate::format::{Leaders, StoreOptions, may_have_firmware_leader};
use crate::volume::size_blocks;
use crate::{Region, Volume, checksum};

/// The superblock that follows `old`, with a new cluster key.
pub(crate) fn with_new_key(old: &SuperBlock) -> SuperBlock {
    SuperBlock {
        // Randomized: if two hosts rekeyed at once with the same number, readers would trust neither copy.
        seq: old.seq + 1 + u64::from(u16::from_ne_bytes(entropy::bytes())),
        alone: false,
        key: entropy::volume_key(),
        ..*old
    }
}

/// Revokes all auth tokens, and then replaces the cluster key. The volume need not have a store.
pub fn rekey(path: &Path, voters: Voters, tokens_slot: u8, write: &mut Write<'_>) -> Result<()> {
    let mut locked = LockedVolume::open(path, voters)?;
    locked.revoke_tokens(tokens_slot, write)?;

    let state = with_new_key(locked.volume.state());
    // No lock excludes a voter on another host, but it writes its vote before it can lead. So the election
    // blocks are compared before the write, and again afterwards, when the new key is read back.
    let is_idle = |locked: &LockedVolume| Region::read(&locked.volume).blocks == locked.region.blocks;
    if is_idle(&locked) {
        write_all(&locked.volume, superblock_update(&locked.volume, &state), write)?;
    }

    locked.volume.reread()?;
    if *locked.volume.state() == state && is_idle(&locked) {
        Ok(())
    } else {
        Err(ChangeError::Changed.into())
    }
}

/// Revokes all auth tokens in a replica that the caller holds.
pub(crate) fn revoke_tokens(volume: Volume, tokens_slot: u8, write: &mut Write<'_>) -> Result<Volume> {
    let region = Region::read(&volume);
    let locked = LockedVolume { volume, region };
    locked.revoke_tokens(tokens_slot, write).map(|()| locked.volume)
}

/// Whether an earlier command has not written all copies of its label.
fn is_unfinished(source: &Source<'_>) -> Result<bool> {
    source
        .labels()
        .into_iter()
        .try_fold(false, |differs, (at, expected)| {
            Ok(differs || source.read(at)? != expected)
        })
}

/// What a repair that loses data does if some blocks have read errors, which may pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreadable {
    Refuse,
    Discard,
}

/// What a repair has found.
#[derive(Clone, Copy, Debug)]
pub struct Repaired {
    /// Whether the store was corrupt, or too full to recover.
    pub was_damaged: bool,
    pub has_unfinished_import: bool,
}

/// Repairs a store. `report` gets the corrupt blocks and the losses before the first write, so that a
/// power failure cannot hide them.
pub fn repair(
    path: &Path,
    voters: Voters,
    unreadable: Unreadable,
    progress: Progress<'_>,
    report: impl FnOnce(&[Flaw], &[Loss]) -> Reported,
    write: &mut Write<'_>,
) -> Result<Repaired> {
    let locked = LockedVolume::open(path, voters)?;
    let mut source = Source::open(&locked.volume)?;
    let Inspection { survey, draft } = Inspection::of(&mut source, progress)?;
    report(&survey.flaws, &draft.losses)?;
    if let Some(block) = source.first_unreadable()
        && survey.loses_data()
        && unreadable == Unreadable::Refuse
    {
        return Err(StoreError::Unreadable(block));
    }

    let has_unfinished_import = draft.has_unfinished_import(&source)?;
    let needs_repair = !survey.flaws.is_empty() || draft.lacked_pages;
    let mut garbage: Vec<Vec<u8>> = Vec::new();
    if !survey.loses_data() {
        // An interrupted repair may have left orphaned chunks.
        let mut repaired = draft.clone();
        repair_rows(&source, &[], &mut repaired)?;
        garbage = repaired.garbage;
    }

    // A tree that leaves the next leaders too few free pages is rewritten even if it is intact.
    let needs_packing = is_overfull(source.codec.layout(), survey.checkpoint.used);
    // A commit also clears a leader's note of a corrupt page that has turned out to be intact.
    if needs_repair
        || survey.has_unfinished_write
        || survey.checkpoint.damaged != 0
        || needs_packing
        || !garbage.is_empty()
    {
        let (survey, mut draft) =
            locked.ensure_space(&mut source, Scope::Everything, survey, draft, write)?;
        draft.garbage.extend(garbage);
        locked.commit_without_garbage(&mut source, survey, draft, write)?;
    }

    Ok(Repaired {
        was_damaged: needs_repair,
        has_unfinished_import,
    })
}

/// Whether the operator has been shown the losses. If not, nothing may be discarded.
pub type Reported = Result<()>;

/// The store's counters before [`advance_counters`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct StorePosition {
    pub(crate) revision: u64,
    /// The newest checkpoint.
    pub(crate) checkpoint: RootName,
    /// The generation of the new checkpoint. An interrupted promotion may have raised it, through the
    /// epoch records.
    pub(crate) next_generation: u64,
}

/// How much [`advance_counters`] adds to each counter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skip {
    pub(crate) revisions: u64,
    pub(crate) generations: u64,
    pub(crate) checkpoints: u64,
}

/// For a replica promotion: repairs the store as `inspection` has planned, and advances its counters as `plan`
/// decides. The caller has locked the volume, and has reported the losses. Returns the new revision.
pub(crate) fn advance_counters(
    volume: Volume,
    Inspection { survey, draft }: Inspection,
    plan: impl FnOnce(StorePosition) -> Skip,
    write: &mut Write<'_>,
) -> Result<(Volume, u64)> {
    let region = Region::read(&volume);
    let locked = LockedVolume { volume, region };
    let mut source = Source::open(&locked.volume)?;
    let (survey, mut draft) = locked.ensure_space(&mut source, Scope::Everything, survey, draft, write)?;

    let position = StorePosition {
        revision: draft.revision(),
        checkpoint: survey.checkpoint.name,
        next_generation: draft.checkpoint.name.generation.number,
    };
    draft.advance_counters(&source, plan(position))?;

    let new_revision = draft.revision();
    locked.commit_without_garbage(&mut source, survey, draft, write)?;
    drop(source);
    Ok((locked.volume, new_revision))
}

/// Fails as a rewrite of the store would, for a command that must change something else first.
pub(crate) fn check_rewritable(volume: &Volume) -> Result<()> {
    plan_rewrite(&mut Source::open(volume)?).map(drop)
}

fn plan_rewrite(source: &mut Source<'_>) -> Result<Draft> {
    let survey = survey_for_rewrite(source)?;
    Draft::build(source, &survey)
}

/// The store after an upgrade. `None` if there is nothing to do.
pub(crate) fn plan_upgrade(source: &Source<'_>, leaders: Leaders) -> Result<Option<Codec>> {
    let suits_firmware = may_have_firmware_leader(source.codec.layout(), &source.volume.state().geometry);
    let new = match leaders {
        Leaders::Firmware => source
            .codec
            .for_small_caches()
            .ok_or(StoreError::NotForFirmware)?
            .upgraded(),
        Leaders::Unspecified if suits_firmware => source.codec.upgraded_to_third_format(),
        Leaders::Unspecified | Leaders::Linux | Leaders::Seats => source.codec.upgraded(),
    };
    Ok((new.layout() != source.codec.layout() || is_unfinished(source)?).then_some(new))
}

fn upgrade_locked(locked: &LockedVolume, leaders: Leaders, write: &mut Write<'_>) -> Result<()> {
    let mut source = Source::open(&locked.volume)?;
    plan_upgrade(&source, leaders)?.map_or(Ok(()), |new| locked.convert(&mut source, new, write))
}

/// Converts the store in a replica that the caller holds.
pub(crate) fn upgrade_replica(volume: Volume, write: &mut Write<'_>) -> Result<Volume> {
    let region = Region::read(&volume);
    let locked = LockedVolume { volume, region };
    upgrade_locked(&locked, Leaders::Seats, write).map(|()| locked.volume)
}

/// Converts the store of a volume to the newest format that these leaders can serve. Returns whether
/// there was anything to do.
pub fn upgrade(path: &Path, voters: Voters, leaders: Leaders, write: &mut Write<'_>) -> Result<bool> {
    // A read-only check comes first, so that a store which needs no upgrade need not be idle.
    let is_current = match Source::open(&Volume::open(path, Access::Read)?) {
        Err(StoreError::NoStore) => true,
        source => plan_upgrade(&source?, leaders)?.is_none(),
    };
    if is_current {
        return Ok(false);
    }

    upgrade_locked(&LockedVolume::open(path, voters)?, leaders, write).map(|()| true)
}

/// The options of [`grow`].
#[derive(Clone, Copy, Debug, Default)]
pub struct GrowOptions {
    /// Whether a volume without a store gets one.
    pub adds_store: bool,
    /// Whether that store may overwrite other data.
    pub overwrites: bool,
    /// Whether the volume of a firmware pair may change its sizes.
    pub ignores_declaration: bool,
    /// The size to which an image file is extended.
    pub device_blocks: Option<u64>,
    pub options: StoreOptions,
    pub leaders: Leaders,
    pub voters: Voters,
}

/// Grows the volume to fill its enlarged device. Returns the store's layout before and after.
pub fn grow(path: &Path, growth: GrowOptions, write: &mut Write<'_>) -> Result<[Option<Layout>; 2]> {
    let mut locked = LockedVolume::open(path, growth.voters)?;
    let mut geometry = locked.volume.state().geometry;
    let found = size_blocks(locked.volume.device())?;
    // The volume never shrinks.
    let blocks = growth.device_blocks.unwrap_or(found).max(geometry.total_blocks());
    geometry.reserved_blocks = blocks.min(DEVICE_BLOCKS_LIMIT) - geometry.reserved.0;

    let old = match Source::open(&locked.volume) {
        Err(StoreError::NoStore) => None,
        Err(StoreError::NoLabel) if was_never_led(&locked.volume) => None,
        opened => Some(opened?.codec),
    };
    let Some(old) = old else {
        return Ok([None, add_store(locked, geometry, growth, write)?]);
    };

    let present = &locked.volume.state().geometry;
    let changes_sizes = geometry.total_blocks() > present.total_blocks()
        || (growth.options.request_bytes).is_some_and(|bytes| bytes != old.layout().request_bytes());
    if changes_sizes && !growth.ignores_declaration && Declaration::of(old.layout(), present).is_some() {
        return Err(StoreError::SizesAreDeclared);
    }

    let layout = plan_growth(
        old.layout(),
        &geometry,
        growth.options,
        growth.leaders,
        Mode::Offline,
    )?;
    let grown = SuperBlock {
        geometry,
        ..*locked.volume.state()
    };
    let new = Codec::of_layout(&grown, checksum, layout).ok_or(ChangeError::Changed)?;

    let mut source = Source::open(&locked.volume)?;
    // An interrupted run may have left the new layout in labels that are still closed.
    let converts = new.layout() != old.layout() || is_unfinished(&source)?;
    if converts {
        // Corruption must stop the command before it changes the volume.
        plan_rewrite(&mut source)?.relocate_leaves(&source, &new)?;
    }
    drop(source);

    // The volume grows before the store, whose layout must fit into it. A crash in between leaves the old
    // store in a larger volume, and a rerun continues from there.
    locked.extend(geometry, write)?;
    if converts {
        locked.convert(&mut Source::open(&locked.volume)?, new, write)?;
    }
    Ok([old, new].map(|codec| Some(*codec.layout())))
}

/// Whether the blocks of a store are only those of an interrupted `grow --store`.
fn was_never_led(volume: &Volume) -> bool {
    // Every leader takes a generation above 0, and records it in an epoch record (`Marker`).
    let is_initial = |block| {
        matches!(block, HeadBlock::Marker(0))
            || matches!(block, HeadBlock::Root(checkpoint) if checkpoint.generation == 0)
    };
    StoreHead::read(volume).is_some_and(|head| head.valid().all(is_initial))
}

fn add_store(
    mut locked: LockedVolume,
    geometry: Geometry,
    growth: GrowOptions,
    write: &mut Write<'_>,
) -> Result<Option<Layout>> {
    if !growth.adds_store {
        return locked.extend(geometry, write).map(|()| None);
    } else if geometry.is_for_electors() {
        return Err(StoreError::ForElectors);
    }

    let layout = growth
        .options
        .plan_new(&geometry, growth.leaders)
        .map_err(StoreError::Plan)?;
    let state = SuperBlock {
        geometry,
        ..*locked.volume.state()
    };
    let store = NewStore::new(&state, layout, checksum);

    if !growth.overwrites {
        creation::ensure_free(&locked.volume, &store, write)?;
    }

    allocate(
        locked.volume.device().path(),
        geometry.reserved.0 + layout.blocks(),
    )
    .map_err(StoreError::Allocation)?;
    locked.extend(geometry, write)?;
    creation::lay_out(&locked.volume, &store, write)?;
    Ok(Some(layout))
}
