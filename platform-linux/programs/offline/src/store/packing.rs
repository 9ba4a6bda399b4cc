//! Frees pages by merging sparse ones, when an offline log replay runs short of space. No row changes, so
//! the log stays valid for the packed B+tree.
//!
//! Unlike a leader, it merges leaves of different parents. It may also use all *allocation zones*, the
//! free pages that are reserved for individual leaders.

use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::{Link, Sheet};

use super::draft::{Checkpoint, TreeLevel, pack};
use super::replay::Target;
use super::{Draft, Result, Scope, Source, StoreError, Survey};

/// How many new leaves a run of old ones may become. Short runs come first: they free the most per page
/// written.
const RUN_LEAVES: [usize; 6] = [1, 2, 4, 8, 16, 32];

/// The limit on new pages in one checkpoint: 64 MiB.
const STEP_PAGES_MAX: usize = 1 << 14;

fn quota_pages(layout: &Layout) -> u32 {
    (layout.capacity_bytes() / BLOCK_BYTES as u64) as u32
}

/// Whether a tree of this size leaves too few pages for the allocation zones. The quota is 80 % of that
/// limit.
pub(super) fn is_overfull(layout: &Layout, used_pages: u32) -> bool {
    used_pages / 5 > quota_pages(layout) / 4
}

/// One way to free pages.
enum Merge {
    /// Replaces these leaves by fewer.
    Leaves(Range<usize>, TreeLevel),
    /// Joins two parents of leaves, which are named by their first children.
    Parents([Link; 2]),
}

/// Releases all zones, and packs the newest tree until a leader has space to work, or as far as it goes.
/// Returns whether the tree has fewer pages now.
pub(super) fn free_pages(source: &mut Source<'_>, target: &mut Target<'_>) -> Result<bool> {
    let codec = source.codec;
    // The overfull threshold is 20/16 of the quota, so this is 95 % of it, which is also a leader's limit
    // for puts.
    let used_max = quota_pages(codec.layout()) / 16 * 19;
    // A strategy that finds nothing has read the entire tree, so it is retried only after all others.
    let mut strategy: usize = 0;
    let mut has_gained = false;
    let mut failures: usize = 0;
    let mut survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {})?;

    // Stop if the survey has met corrupt pages, because a checkpoint would silently drop them.
    while survey.checkpoint.used > used_max && failures <= RUN_LEAVES.len() && !survey.loses_data() {
        // Strategy 0 merges parents. The others merge leaves, in the runs of `RUN_LEAVES`.
        let run_leaves = strategy.checked_sub(1).map(|index| RUN_LEAVES[index]);
        let Some(step) = next_step(source, &survey, run_leaves, matches!(target, Target::Memory))? else {
            strategy = (strategy + 1) % (RUN_LEAVES.len() + 1);
            failures += 1;
            continue;
        };

        source.write_overlay(step.blocks);
        target.handle_checkpoint(source, &step.record)?;
        has_gained = true;
        failures = 0;
        survey = Survey::scan(source, Scope::WithoutLeaves, &mut |_, _| {})?;
    }

    // A map of only the tree's pages releases the zones. They protect against the delayed writes of earlier
    // leaders (S1), and none can land during an offline rewrite.
    let mut map: Vec<u8> = vec![0; codec.layout().map_bytes()];
    source.write_overlay(codec.map(survey.checkpoint.name, survey.used_pages.into_iter(), &mut map));
    Ok(has_gained)
}

/// The next checkpoint, if one with fewer pages is found. It shrinks runs of leaves to `run_leaves`, or
/// with `None` merges their parents.
fn next_step(
    source: &Source<'_>,
    survey: &Survey,
    run_leaves: Option<usize>,
    may_overwrite: bool,
) -> Result<Option<Checkpoint>> {
    let budget = if may_overwrite {
        survey.checkpoint.used as usize / 4
    } else {
        survey.unused_pages(&source.codec).count()
    };
    let mut merges = match run_leaves {
        Some(leaves) => sparse_runs(source, survey, leaves, budget.min(STEP_PAGES_MAX) / leaves)?,
        None => sparse_parents(survey),
    };

    while !merges.is_empty() {
        match merged(source, survey, &merges, may_overwrite) {
            Ok(step) if step.record.used < survey.checkpoint.used => return Ok(Some(step)),
            Ok(_) | Err(StoreError::NoFreePages) => merges.truncate(merges.len() / 2),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Applies the merges. Only a tree that stays in memory `may_overwrite` the leaves that it replaces.
fn merged(source: &Source<'_>, survey: &Survey, merges: &[Merge], may_overwrite: bool) -> Result<Checkpoint> {
    let mut draft = Draft::from_survey(survey);
    let mut stored = survey.clone();
    // Backwards, so that replacing leaves does not shift the indices of the remaining merges.
    for merge in merges.iter().rev() {
        match merge {
            Merge::Parents(firsts) => {
                // A parent that the survey does not list cannot be kept, so the checkpoint packs its
                // children into a new page.
                for first in firsts {
                    stored.parents.remove(first);
                }
            }
            Merge::Leaves(old, new) => {
                draft.leaves.splice(old.clone(), new.clone());
                if may_overwrite {
                    for (_, link) in &survey.leaves[old.clone()] {
                        stored.used_pages.remove(&link.place);
                    }
                }
            }
        }
    }

    // The next sequence number selects the other checkpoint slot, so the current record survives a crash
    // (S4).
    draft.checkpoint.name.seq += 1;
    draft.build_checkpoint(source, &stored)
}

/// Adjacent pairs of leaf parents that fit into one page.
fn sparse_parents(survey: &Survey) -> Vec<Merge> {
    let has_parent = |&index: &usize| survey.parents.contains_key(&survey.leaves[index].1);
    // The index of each parent's first leaf. So a window of three bounds the leaves of two parents.
    let mut starts: Vec<usize> = (0..survey.leaves.len()).filter(has_parent).collect();
    starts.push(survey.leaves.len());

    let fits = |bounds: &&[usize]| fit_one_parent(&survey.leaves[bounds[0]..bounds[2]]);
    let merge = |bounds: &[usize]| Merge::Parents([0, 1].map(|side| survey.leaves[bounds[side]].1));
    starts.windows(3).filter(fits).map(merge).collect()
}

fn fit_one_parent(leaves: &[(Vec<u8>, Link)]) -> bool {
    let mut page = Sheet::new(1);
    leaves
        .iter()
        .all(|(from, link)| page.push(from, &link.to_bytes()))
}

/// Up to `runs_max` runs of leaves, each of which shrinks to at most `leaves_max`.
fn sparse_runs(
    source: &Source<'_>,
    survey: &Survey,
    leaves_max: usize,
    runs_max: usize,
) -> Result<Vec<Merge>> {
    let mut runs: Vec<Merge> = Vec::new();
    let mut start: usize = 0;
    while start < survey.leaves.len() && runs.len() < runs_max {
        // Count the pages that the rows would fill, and extend the run while these are few enough.
        let mut pages: Vec<Sheet> = Vec::new();
        let mut last = Sheet::new(0);
        let mut needed: usize = 1;
        for (_, link) in &survey.leaves[start..] {
            // A corrupt leaf ends the run, and is not moved.
            let Some(page) = source.page(*link)? else { break };
            for (key, value) in page.rows() {
                while !last.push(key, value) {
                    last = Sheet::new(0);
                    needed += 1;
                }
            }
            if needed > leaves_max {
                break;
            }
            pages.push(page);
        }

        let rows = pages.iter().flat_map(Sheet::rows);
        let mut new = pack(0, rows.map(|(key, value)| (key.to_vec(), value)));
        if new.len() >= pages.len() {
            start += (pages.len() / 2).max(1);
            continue;
        }

        // The first new leaf must cover the same lower bound as the first one that it replaces.
        if let Some((from, _)) = new.first_mut() {
            from.clone_from(&survey.leaves[start].0);
        }
        runs.push(Merge::Leaves(start..start + pages.len(), new));
        start += pages.len();
    }
    Ok(runs)
}
