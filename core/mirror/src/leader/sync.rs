//! Schedules a leader's block comparisons: first the resync, then a continuous scrub.
//!
//! During both it sets *sync points*: positions in the write stream that both replicas record, so that
//! they can clear older marks from their write-intent bitmaps (C11).
//!
//! - A resync runs four concurrent 256 KiB comparisons. After 2 s it runs only one while the store is busy.
//! - A comparison treats a block as unreadable after three failed reads, each followed by a successful
//!   control read. It skips the block for ten minutes, or until it is written. The peer's older block
//!   replaces it only once the store has rejected it.
//! - Sync points are 0.5 s apart. In-sync replicas with at most 16 marks set none, so a light load never
//!   waits for the bitmap.

use core::ops::Range;

use ostrakon_core::{Duration, Instant};

use super::task::TaskKind;
use super::tasks::Tasks;
use crate::io::Io;
use crate::message::{BitmapSummary, SyncPoint};
use crate::regions::{Region, RegionMap, Regions};
use crate::replica::Replica;
use crate::rules::{Rule, Rules, SyncPointId};

/// The blocks of one comparison.
const CHUNK_BLOCKS: u64 = 64;

/// Concurrent comparisons in a resync. After `BURST_TIME`, the lower limit applies while the store is busy.
const COMPARISONS_MAX: usize = 4;
const COMPARISONS_WHILE_BUSY: usize = 1;
const BURST_TIME: Duration = Duration::from_secs(2);

/// The scrub compares a chunk this often, or more often if a pass would not fit into half its period.
const SCRUB_INTERVAL: Duration = Duration::from_secs(1);

/// Written regions are scrubbed in delayed batches, so that most have left the disks' caches.
const SCRUB_BATCH_TIME: Duration = Duration::from_secs(30);

/// An interrupted resync repeats the work of at most two such intervals.
const POINT_INTERVAL: Duration = Duration::from_millis(500);

/// In-sync replicas keep up to this many marks, and up to an eighth of the regions. So a light load never
/// waits for the bitmap.
const IDLE_MARKS_MAX: usize = 16;

/// A mark is cleared by the second sync point after it.
const POINTS_TO_CLEAR: u8 = 2;

/// Splits a set of regions into chunks, wrapping around at the end of the store.
#[derive(Debug, Default)]
struct Scan {
    due: Regions,
    cursor: Region,
    /// The remaining blocks of the regions last removed from `due`.
    current: Range<u64>,
}

impl Scan {
    fn is_empty(&self) -> bool {
        self.due.is_empty() && self.current.is_empty()
    }

    fn next_chunk(&mut self, regions: RegionMap) -> Option<Range<u64>> {
        if self.current.is_empty() {
            self.cursor = *self.due.range(self.cursor..).next().or(self.due.first())?;
            let start = regions.blocks(self.cursor).start;
            self.current = start..start;
            // Regions may be smaller than a chunk, so join adjacent ones that are due.
            while self.current.end - start < CHUNK_BLOCKS && self.due.remove(&self.cursor) {
                self.current.end = regions.blocks(self.cursor).end;
                self.cursor += 1;
            }
        }

        let chunk = self.current.start..self.current.end.min(self.current.start + CHUNK_BLOCKS);
        self.current.start = chunk.end;
        Some(chunk)
    }
}

/// Whether the replicas with these bitmaps descend from one in-sync state.
pub(super) fn shares_history(rules: Rules, ours: &BitmapSummary, theirs: &BitmapSummary) -> bool {
    rules.shares_history(theirs.was_in_sync && rules.shared_point(ours.points, theirs.points).is_some())
}

#[derive(Debug)]
pub(super) struct Synchronizer {
    since: Instant,
    /// Whether both replicas descend from one in-sync state.
    pub(super) shares_history: bool,
    resync: Scan,
    scrub: Scan,
    /// Recently written regions. Their chunks alternate with those of the full pass.
    batch: Scan,
    is_batch_next: bool,
    /// When the scrub compares its next chunk, and when it starts its next full pass.
    scrub_at: Instant,
    pass_at: Instant,
    /// The regions of the next batch, and when the first was written.
    written: Option<(Regions, Instant)>,
    /// The newest sync point. Both replicas know it once its task has ended.
    point: Option<SyncPointId>,
    point_at: Instant,
    /// The sync points still needed after the resync to clear its marks.
    points_due: u8,
}

impl Synchronizer {
    /// Plans the resync: the regions that either replica has marked since a shared sync point, or all if
    /// there is none, plus known corrupt blocks. From now on, every request must be forwarded to the
    /// peer.
    pub(super) fn begin(now: Instant, io: &mut Io, replica: &Replica, theirs: &BitmapSummary) -> Self {
        let ours = replica.intent.summary();
        let rules = io.rules();
        let all = io.regions.all();
        let shared = rules.shared_point(ours.points, theirs.points);

        // C11: marks only tell what has changed since a sync point. Without a shared one, any region may
        // differ.
        let is_due = |region: &Region| {
            // Each bitmap knows two sync points. `own` and `other` are the shared one's index in each.
            shared.is_none_or(|[own, other]| {
                rules.must_compare(
                    ours.since[own].contains(region),
                    theirs.since[other].contains(region),
                )
            })
        };
        let corrupt = replica
            .damage
            .corrupt
            .iter()
            .flat_map(|&at| io.regions.covering(&(at..at + 1)));
        let due: Regions = all.clone().filter(is_due).chain(corrupt).collect();

        // With a fixed start, frequent elections would keep the scrub from the end of a large store.
        let cursor = (io.random_id().get() % u64::from(all.end.max(1))) as Region;
        Self {
            since: now,
            shares_history: shares_history(rules, &ours, theirs),
            resync: Scan {
                due,
                ..Scan::default()
            },
            scrub: Scan {
                cursor,
                ..Scan::default()
            },
            batch: Scan::default(),
            is_batch_next: false,
            scrub_at: now + SCRUB_INTERVAL,
            pass_at: now,
            written: None,
            point: shared.and_then(|[own, _]| ours.points[own]),
            point_at: now + POINT_INTERVAL,
            points_due: POINTS_TO_CLEAR,
        }
    }

    /// The regions whose comparison is in progress.
    fn in_progress(&self, regions: RegionMap, tasks: &Tasks) -> Regions {
        tasks
            .comparisons()
            .chain([&self.resync.current])
            .flat_map(|blocks| regions.covering(blocks))
            .collect()
    }

    pub(super) fn regions_left(&self, regions: RegionMap, tasks: &Tasks) -> usize {
        self.resync.due.len() + self.in_progress(regions, tasks).len()
    }

    pub(super) fn has_resynced(&self, tasks: &Tasks) -> bool {
        self.resync.is_empty() && tasks.comparisons().next().is_none()
    }

    pub(super) fn note_write(&mut self, now: Instant, regions: Range<Region>) {
        self.written
            .get_or_insert((Regions::new(), now))
            .0
            .extend(regions);
    }

    pub(super) fn poll_resync(&mut self, now: Instant, io: &mut Io, tasks: &mut Tasks, is_store_busy: bool) {
        let is_throttled = is_store_busy && now.since(self.since) > BURST_TIME;
        let limit = if is_throttled {
            COMPARISONS_WHILE_BUSY
        } else {
            COMPARISONS_MAX
        };
        while tasks.comparisons().count() < limit
            && let Some(chunk) = self.resync.next_chunk(io.regions)
        {
            tasks.add(now, io, chunk, TaskKind::Compare);
        }

        if now >= self.point_at && !tasks.has_sync_point() {
            // Regions not yet compared stay marked. Otherwise a resync that resumes from this point would
            // skip them, and pair two replicas that differ (C11).
            let pending = self
                .in_progress(io.regions, tasks)
                .into_iter()
                .chain(self.resync.due.iter().copied());
            let marks = if io.rules().hold(Rule::KeepUncompared) {
                pending.collect()
            } else {
                Regions::new()
            };
            self.set_point(now, io, tasks, marks);
        }
    }

    pub(super) fn poll_in_sync(&mut self, now: Instant, io: &mut Io, tasks: &mut Tasks, marks: usize) {
        let has_many_marks = marks > IDLE_MARKS_MAX.min(io.regions.all().len() / 8);
        if (self.points_due > 0 || (has_many_marks && now >= self.point_at)) && !tasks.has_sync_point() {
            self.points_due = self.points_due.saturating_sub(1);
            self.set_point(now, io, tasks, Regions::new());
        }

        if now >= self.scrub_at && tasks.comparisons().next().is_none() {
            self.continue_scrub(now, io, tasks);
        }
    }

    fn continue_scrub(&mut self, now: Instant, io: &mut Io, tasks: &mut Tasks) {
        let period = io.settings.scrub_period;
        let blocks = io.regions.store();
        let chunks = (blocks.end - blocks.start).div_ceil(CHUNK_BLOCKS).max(1);
        self.scrub_at = now + SCRUB_INTERVAL.min(Duration(period.0 / (2 * chunks)));

        if now >= self.pass_at {
            self.scrub.due = io.regions.all().collect();
            self.pass_at = now + period;
        }
        if let Some((mut batch, _)) = self.written.take_if(|(_, at)| now.since(*at) >= SCRUB_BATCH_TIME) {
            self.batch.due.append(&mut batch);
        }

        // Alternate, unless one of the two has nothing to compare.
        self.is_batch_next = !self.batch.is_empty() && (!self.is_batch_next || self.scrub.is_empty());
        let scan = if self.is_batch_next {
            &mut self.batch
        } else {
            &mut self.scrub
        };
        if let Some(chunk) = scan.next_chunk(io.regions) {
            tasks.add(now, io, chunk, TaskKind::Compare);
        }
    }

    /// Only one point may be in progress: each names its predecessor as the one that both replicas have recorded.
    fn set_point(&mut self, now: Instant, io: &mut Io, tasks: &mut Tasks, marks: Regions) {
        let id = io.random_id();
        let previous = self.point.replace(id);
        self.point_at = now + POINT_INTERVAL;
        tasks.add(
            now,
            io,
            0..0,
            TaskKind::SyncPoint(SyncPoint { id, previous }, marks),
        );
    }
}
