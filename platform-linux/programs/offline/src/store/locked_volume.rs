//! The write path of the commands in `rewrite`: locks an idle volume, and commits a [`Draft`] or a new
//! layout in an order that survives a power cut at any write.
//!
//! The *label* holds the store's layout, and is *closed* to leaders while that changes. A *survey* is the
//! scan that lists the corrupt blocks (*flaws*). Rules such as S4 are in `docs/internals/store.md`.

use std::path::Path;
use std::time::Duration;

use ostrakon_core::store::tools::{Codec, Placed};
use ostrakon_core::{Copies, Geometry, SuperBlock};

use super::disk_replay::{Applied, CorruptionPolicy, apply_log};
use super::draft::rescan;
use super::row_repair::{clear_private, remove};
use super::{Draft, Flaw, FlawKind, Result, Scope, Source, StoreError, Survey};
use crate::allocation::{allocate, extend_image};
use crate::change::{self, ChangeError};
use crate::exclusive::{Write, await_crashed_voters, check_idle, superblock_update, write_all};
use crate::seats::Seats;
use crate::{Region, Table, Volume, checksum};

/// Whether the operator has confirmed that all voters are stopped. Without fencing, nothing kills a
/// paused leader, and the disk does not reveal it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Voters {
    #[default]
    Unknown,
    Stopped,
    /// They may also have crashed. Their last writes land within this time.
    StoppedOrCrashed(Duration),
}

impl Voters {
    /// Fails if a voter that the device does not show may still write.
    pub fn check(self, volume: &Volume) -> Result<()> {
        if self == Self::Unknown && volume.state().geometry.has_seats() {
            Err(StoreError::MayBePaused)
        } else {
            Ok(())
        }
    }
}

/// Whether the store has format 1, which no voter serves, or its conversion may have been interrupted.
fn awaits_conversion(volume: &Volume) -> bool {
    let is_unserved = |source: Source<'_>| {
        source.codec.layout().version() == 1 || source.is_closed || source.is_half_closed
    };
    !volume.state().geometry.has_seats() && Source::open(volume).is_ok_and(is_unserved)
}

/// Pages reserved for a command's own edits to a draft: eight leaves, and their paths.
const EDIT_PAGES: usize = 64;

/// The quorum region is checked again after this many writes.
const WRITES_PER_CHECK: usize = 16;

/// A locked volume on which no former leader's write can land, so the pages reserved for leaders are
/// free. The proof is a clean stop (R9), plus the operator's confirmation if there is no fence. Where no
/// voter can start after a crash, it is that confirmation alone. For a replica, it is the caller's lock.
pub(super) struct LockedVolume {
    pub(super) volume: Volume,
    /// The voters' election blocks when the command began.
    pub(super) region: Region,
}

impl LockedVolume {
    pub(super) fn open(path: &Path, voters: Voters) -> Result<Self> {
        Self::open_with(path, voters, awaits_conversion)
    }

    /// Like [`open`](Self::open), but the operator's confirmation replaces a clean stop on any volume. A card
    /// that was pulled from its appliance has no voter that could recover it.
    pub(super) fn open_after_any_stop(path: &Path, voters: Voters) -> Result<Self> {
        Self::open_with(path, voters, |_| true)
    }

    fn open_with(path: &Path, voters: Voters, accepts_crash: fn(&Volume) -> bool) -> Result<Self> {
        let volume = Volume::on(change::open_locked(path)?)?;
        voters.check(&volume)?;
        let region = Region::read(&volume);

        match (check_idle(&volume, &region, &Table::read(&volume)), voters) {
            // With corrupt seat records no voter can start, so none could stop cleanly.
            (Err(unclean), Voters::StoppedOrCrashed(write_time)) if volume.state().geometry.has_seats() => {
                await_crashed_voters(&volume, &region, write_time, unclean)?;
            }
            (Err(unclean), _) if accepts_crash(&volume) => match voters {
                Voters::StoppedOrCrashed(write_time) => {
                    await_crashed_voters(&volume, &region, write_time, unclean)?;
                }
                Voters::Stopped => return Err(unclean.into()),
                Voters::Unknown => return Err(StoreError::MayHaveCrashed),
            },
            (outcome, _) => outcome?,
        }

        Ok(Self { volume, region })
    }

    /// Writes blocks durably and in order. A voter writes to the quorum region long before it touches the
    /// store, so checking that region before each batch detects a host that has started meanwhile.
    fn write(
        &self,
        source: &Source<'_>,
        blocks: impl IntoIterator<Item = Placed>,
        write: &mut Write<'_>,
    ) -> Result<()> {
        for batch in blocks.into_iter().collect::<Vec<_>>().chunks(WRITES_PER_CHECK) {
            self.check_no_voter()?;
            write_all(
                &self.volume,
                batch.iter().map(|(at, block)| (source.volume_block(*at), block)),
                write,
            )?;
        }
        Ok(())
    }

    /// Like [`write`](Self::write), but adjacent pages share a request. No checkpoint refers to them yet, so a
    /// crash may tear them all.
    fn write_new_pages(&self, source: &Source<'_>, pages: &[Placed], write: &mut Write<'_>) -> Result<()> {
        const RUN_PAGES_MAX: usize = 256;
        let adjacent = pages.chunk_by(|(one, _), (next, _)| one + 1 == *next);
        let runs: Vec<&[Placed]> = adjacent.flat_map(|run| run.chunks(RUN_PAGES_MAX)).collect();

        for batch in runs.chunks(WRITES_PER_CHECK) {
            self.check_no_voter()?;
            let joined = batch.iter().map(|run| {
                let blocks: Vec<&[u8]> = run.iter().map(|(_, block)| &block[..]).collect();
                (source.volume_block(run[0].0), blocks.concat())
            });
            write_all(&self.volume, joined, write)?;
        }
        Ok(())
    }

    fn check_no_voter(&self) -> Result<()> {
        if Region::read(&self.volume).blocks == self.region.blocks {
            Ok(())
        } else {
            Err(ChangeError::Changed.into())
        }
    }

    /// If the draft does not fit into the free pages, applies the log on disk in several checkpoints. It
    /// first tries to keep corrupt pages, and then drops them. Returns the updated survey and draft.
    pub(super) fn ensure_space(
        &self,
        source: &mut Source<'_>,
        scope: Scope,
        mut survey: Survey,
        mut draft: Draft,
        write: &mut Write<'_>,
    ) -> Result<(Survey, Draft)> {
        for policy in [CorruptionPolicy::Keep, CorruptionPolicy::Drop] {
            if !draft.lacked_pages && draft.fits(source, &survey, EDIT_PAGES)? {
                break;
            }

            let mut write_step = |source: &Source<'_>, blocks: Vec<Placed>| self.write(source, blocks, write);
            let applied = apply_log(source, &survey, policy, &mut write_step)?;
            if applied == Applied::Nothing {
                continue;
            }

            let mut next = rescan(source, scope, &survey)?;
            if next.is_under_repair() {
                // The new survey sees only the mark of an unfinished repair, and reports it as a flaw of
                // the root page. This run knows which rows were dropped, so it keeps those flaws instead.
                let root_page = source.volume_block(source.codec.page_block(next.checkpoint.tree.place));
                next.flaws.retain(|flaw| flaw.block != root_page);
                next.flaws
                    .extend(survey.flaws.into_iter().filter(|flaw| flaw.kind.loses_data()));
            }

            let expected = draft.checkpoint.counters;
            draft = Draft::build(source, &next)?;
            survey = next;
            // The on-disk replay loses no record, unless the device has returned different data this time.
            if (draft.checkpoint.counters.applied, draft.revision()) != (expected.applied, expected.revision)
            {
                return Err(ChangeError::Changed.into());
            }
            if applied == Applied::All {
                break;
            }
        }
        Ok((survey, draft))
    }

    /// Commits a draft, and removes its garbage in as many generations as the free pages demand.
    pub(super) fn commit_without_garbage(
        &self,
        source: &mut Source<'_>,
        mut survey: Survey,
        mut draft: Draft,
        write: &mut Write<'_>,
    ) -> Result<()> {
        let garbage = std::mem::take(&mut draft.garbage);
        let mut is_committed = false;
        let mut rest: &[Vec<u8>] = &garbage;
        loop {
            // Halve the number of rows to remove until the draft fits into the free pages.
            let mut count = rest.len();
            while count > 0 {
                let mut smaller = draft.clone();
                remove(source, &mut smaller, &rest[..count])?;
                if smaller.fits(source, &survey, 0)? {
                    draft = smaller;
                    break;
                }
                count /= 2;
            }

            // The repair itself is committed even if no removal fits. That may free pages for the next round.
            if count > 0 || !is_committed {
                self.commit(source, &survey, &draft, write)?;
            }

            rest = &rest[count..];
            // Garbage only wastes space, so it stays if a later round cannot remove any.
            if rest.is_empty() || (count == 0 && is_committed) {
                return Ok(());
            }

            *source = Source::open(source.volume)?;
            is_committed = true;
            survey = survey_for_rewrite(source)?;
            draft = Draft::build(source, &survey)?;
        }
    }

    /// Writes the draft as a new [generation](ostrakon_core::store). A crash before the checkpoint record
    /// leaves the old checkpoint and its log in force, because the new pages go only to free blocks.
    pub(super) fn commit(
        &self,
        source: &Source<'_>,
        survey: &Survey,
        draft: &Draft,
        write: &mut Write<'_>,
    ) -> Result<()> {
        debug_assert_eq!(
            draft.checkpoint.log_from, draft.checkpoint.log_until,
            "a commit writes no log blocks, so the draft must have applied them all"
        );

        let codec = source.codec;
        // Built in memory first, so that a lack of free pages fails before any write.
        let checkpoint = draft.build_checkpoint(source, survey)?;
        let (pages, map_and_record) = checkpoint.blocks.split_at(checkpoint.new_pages);

        let corrupt_headers = survey
            .flaws
            .iter()
            .filter(|flaw| {
                matches!(
                    flaw.kind,
                    FlawKind::Header | FlawKind::FirstCheckpoint | FlawKind::Checkpoint
                )
            })
            .map(|flaw| flaw.block.0 - source.volume_block(0).0);
        // Corrupt checkpoint slots are erased, or every later survey would report them again. From format 3
        // on, the fixed area (`ROOTS`) has unused blocks, and the second copies lie outside it.
        let mut slots_to_erase: Vec<_> = corrupt_headers
            .filter(|at| Codec::ROOTS.contains(at) || codec.root_blocks().any(|slot| slot == *at))
            .collect();
        for at in codec.root_blocks() {
            let bytes = source.read(at)?;
            // An interrupted upgrade may have left its label in a checkpoint record's slot. An unreadable
            // slot, which reads as empty, could make recovery suspect a lost checkpoint (S9).
            let is_label = Codec::of_label(source.volume.state(), checksum, &bytes, at).is_some();
            if is_label || bytes.is_empty() {
                slots_to_erase.push(at);
            }
        }

        // Never erase the new checkpoint record, or the label copy that shares the fixed area.
        slots_to_erase.retain(|&at| {
            checkpoint.blocks.iter().all(|&(written, _)| written != at)
                && codec.label_blocks().all(|label| label != at)
        });
        let erased: Vec<_> = slots_to_erase.into_iter().map(|at| (at, [0; _])).collect();

        if codec.layout().online_growths() > 0 {
            // The new checkpoint record carries no layout, so the labels must hold the current one first
            // (G3).
            self.write(source, source.labels(), write)?;
        }

        let epoch_records =
            Codec::MARKERS.map(|at| codec.marker(at, draft.checkpoint.name.generation.number));
        let seat_records = if codec.layout().has_seats() {
            Seats::read(source)?.repaired(draft.checkpoint.name.generation.number)?
        } else {
            Vec::new()
        };

        // Each write is durable before the next:
        // 1. The epoch records reserve the generation number. After a crash the next leader takes a higher
        //    one, so it cannot mistake this attempt's blocks for its own (S1).
        // 2. The pages and the allocation map, then the checkpoint record that points to them. That record
        //    is the commit point (S4).
        // 3. The corrupt slots. Until the commit, they may be the only sign of a lost checkpoint (S9).
        // 4. The labels, which reopen a store that an interrupted layout change has closed.
        self.write(source, epoch_records.chain(seat_records), write)?;
        self.write_new_pages(source, pages, write)?;
        let rest = map_and_record
            .iter()
            .copied()
            .chain(erased)
            .chain(source.labels());
        self.write(source, rest, write)
    }

    /// Changes the store's layout.
    ///
    /// 1. Commit a checkpoint in the old layout, with an empty log and only pages that both layouts have.
    /// 2. Close all labels, so that no leader sees a mix of both layouts.
    /// 3. Write the map and the checkpoint record's other copy at their new locations, and open the labels.
    ///
    /// If a write fails in step 2 or 3, it tries to restore the old layout.
    pub(super) fn convert(&self, source: &mut Source<'_>, new: Codec, write: &mut Write<'_>) -> Result<()> {
        let survey = survey_for_rewrite(source)?;
        // A full filesystem must fail the command now, and not while the store is closed.
        allocate(
            self.volume.device().path(),
            source.volume_block(new.layout().blocks()).0,
        )
        .map_err(StoreError::Allocation)?;

        let draft = Draft::build(source, &survey)?;
        let (mut survey, mut draft) =
            self.ensure_space(source, Scope::WithoutLeaves, survey, draft, write)?;

        // The new layout may use the first pages for other blocks. So move the tree out of them, and mark
        // them as used, which keeps the new checkpoint from allocating them.
        draft.relocate_leaves(source, &new)?;
        survey
            .parents
            .retain(|_, page| new.places().contains(&page.place));
        survey
            .used_pages
            .extend(source.codec.places().start..new.places().start);
        self.commit(source, &survey, &draft, write)?;

        if new.layout() == source.codec.layout() {
            return Ok(());
        }

        survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {})?;
        // The commit has made all copies of the old label valid, so a write that tears one leaves another.
        // The closed labels hold the new layout, from which a rerun continues after a crash.
        let closed = || new.label_blocks().map(|at| new.label(at, true));
        let Err(cause) = self.write(source, closed().chain(reopen_writes(&new, &survey)), write) else {
            return Ok(());
        };

        let old = source.codec;
        let added = new
            .label_blocks()
            .filter(|&at| old.label_blocks().all(|label| label != at));
        // Write a free page first, so that a device that still tears writes does not destroy another label.
        let probe = survey
            .unused_pages(&old)
            .filter(|page_no| new.places().contains(page_no))
            .take(1);
        // The rollback closes all labels again, erases the copies that only the new layout has, and reopens
        // the store with the old layout.
        let rollback = probe
            .map(|page_no| (old.page_block(page_no), [0; _]))
            .chain(closed())
            .chain(added.map(|at| (at, [0; _])))
            .chain(reopen_writes(&old, &survey));
        Err(match self.write(source, rollback, write) {
            Ok(()) => cause,
            Err(_) => StoreError::LeftClosed(Box::new(cause)),
        })
    }

    /// Removes the token signing key. A gateway generates a new one at the next login.
    pub(super) fn revoke_tokens(&self, tokens_slot: u8, write: &mut Write<'_>) -> Result<()> {
        let mut source: Source<'_> = match Source::open(&self.volume) {
            Ok(source) if source.codec.layout().has_private_values() => source,
            Ok(_) | Err(StoreError::NoStore) => return Ok(()),
            Err(error) => return Err(error),
        };

        let survey = survey_for_rewrite(&source)?;
        let draft = Draft::build(&mut source, &survey)?;
        let (survey, mut draft) =
            self.ensure_space(&mut source, Scope::WithoutLeaves, survey, draft, write)?;

        // An interrupted run may have left the new checkpoint record without its second copy.
        if clear_private(&source, &mut draft, tokens_slot)?
            || !survey.flaws.is_empty()
            || survey.has_unfinished_write
        {
            self.commit(&source, &survey, &draft, write)?;
        }
        Ok(())
    }

    /// Extends an image file if needed, and records the new size in the superblock.
    pub(super) fn extend(&mut self, geometry: Geometry, write: &mut Write<'_>) -> Result<()> {
        let old = *self.volume.state();
        // The file comes first. Otherwise a crash would leave a superblock that claims more blocks than
        // exist, and the volume would be refused as truncated.
        extend_image(self.volume.device(), geometry.total_blocks()).map_err(StoreError::Allocation)?;

        // An interrupted run may have updated one copy.
        if geometry != old.geometry || self.volume.view().copies != Copies::Equal {
            let state = SuperBlock {
                seq: old.seq + 1,
                alone: false,
                geometry,
                ..old
            };
            let written = write_all(&self.volume, superblock_update(&self.volume, &state), write);
            // If one copy stands alone, the other may be unwritable.
            if geometry != old.geometry || !old.alone {
                written?;
            }
            self.volume.reread()?;
        }
        Ok(())
    }
}

/// The writes that reopen a closed store with this layout. The checkpoint record's first copy already exists.
fn reopen_writes(codec: &Codec, survey: &Survey) -> Vec<Placed> {
    let mut bits: Vec<u8> = vec![0; codec.layout().map_bytes()];
    let map = codec.map(
        survey.checkpoint.name,
        survey.used_pages.iter().copied(),
        &mut bits,
    );
    let labels = codec.label_blocks().map(|at| codec.label(at, false));
    map.chain(codec.root(&survey.checkpoint).skip(1))
        .chain(labels)
        .collect()
}

/// Surveys all but the leaves. Fails if a rewrite would lose data, which only a repair may do.
pub(super) fn survey_for_rewrite(source: &Source<'_>) -> Result<Survey> {
    let survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {})?;
    let needs_repair =
        |flaw: &&Flaw| flaw.kind.loses_data() || matches!(flaw.kind, FlawKind::Reported | FlawKind::Label);
    match survey.flaws.iter().find(needs_repair) {
        Some(flaw) => Err(StoreError::NeedsRepair(flaw.block)),
        None => Ok(survey),
    }
}
