//! Indexes every valid write-ahead log block on disk, whether or not a checkpoint refers to it.
//!
//! Each [generation](ostrakon_core::store) numbers its log blocks, and writes them to a ring. A leader's
//! recovery starts from the newest checkpoint record ([`Root`]). If that record or a part of its log is lost,
//! the other log blocks still show how far the store had come. Repair uses them to detect and reconstruct the
//! lost record, and to avoid reusing revisions that clients have seen.

use std::collections::{BTreeMap, HashMap};

use ostrakon_core::store::rules::Generation;
use ostrakon_core::store::tools::{Counters, LOG_RECORDS_MAX, RecordSummary, Root};

use super::{Result, Source};

/// The first and the last record that begin in a block.
type RecordBounds = Option<(RecordSummary, RecordSummary)>;

#[derive(Default)]
pub(super) struct Logs {
    blocks: HashMap<Generation, BTreeMap<u64, RecordBounds>>,
}

/// The last gap-free run of a generation's log blocks.
#[derive(Clone, Copy)]
pub(super) struct LogTail {
    /// The block in which the `first` record begins. `until` is one past the last block.
    pub(super) from: u64,
    pub(super) until: u64,
    pub(super) first: RecordSummary,
    pub(super) last: RecordSummary,
    /// The generation has no earlier block.
    pub(super) is_entire_log: bool,
}

impl Logs {
    pub(super) fn read(source: &Source<'_>) -> Result<Self> {
        let codec = &source.codec;
        let mut logs = Self::default();
        let mut read = source.read_ahead();
        for at in codec.ring_blocks() {
            let bytes = read(at)?;
            if let Some((name, _)) = codec.read_log(&bytes, at) {
                let records = || codec.read_records(&bytes, at);
                let blocks = logs.blocks.entry(name.generation).or_default();
                blocks.insert(name.number, records().next().zip(records().last()));
            }
        }
        Ok(logs)
    }

    /// The last record that begins in each block.
    fn records(&self) -> impl Iterator<Item = RecordSummary> {
        let ends = self.blocks.values().flat_map(BTreeMap::values).flatten();
        ends.map(|&(_, last)| last)
    }

    /// Advances the counters beyond anything that a lost part of the log can have issued. The records
    /// after that part count too, because one record can advance the store by any distance.
    pub(super) fn skip_lost(&self, counters: &mut Counters) {
        let highest =
            |number: fn(RecordSummary) -> u64, own: u64| self.records().map(number).fold(own, u64::max);
        counters.clock = highest(|record| record.clock, counters.clock);
        counters.skip_to(
            highest(|record| record.revision, counters.revision) + LOG_RECORDS_MAX,
            highest(|record| record.index, counters.applied) + LOG_RECORDS_MAX,
        );
    }

    /// One past a generation's last block number.
    pub(super) fn end(&self, generation: Generation) -> u64 {
        let last = self.blocks.get(&generation).and_then(BTreeMap::last_key_value);
        last.map_or(0, |(number, _)| number + 1)
    }

    pub(super) fn tail(&self, generation: Generation) -> Option<LogTail> {
        let blocks = self.blocks.get(&generation)?;
        let until = self.end(generation);
        let run: Vec<_> = (0..until)
            .rev()
            .map_while(|number| Some((number, blocks.get(&number)?)))
            .collect();

        let mut with_records = run.iter().filter_map(|&(number, ends)| Some((number, (*ends)?)));
        let (from, (first, _)) = with_records.clone().next_back()?;
        let (_, (_, last)) = with_records.next()?;
        Some(LogTail {
            from,
            until,
            first,
            last,
            is_entire_log: run.len() as u64 == until,
        })
    }

    pub(super) fn newest_generation(&self) -> Option<Generation> {
        self.blocks
            .keys()
            .copied()
            .max_by_key(|generation| generation.number)
    }

    /// The highest logged revision in the generations that `includes` selects.
    pub(super) fn highest_revision(&self, includes: impl Fn(Generation) -> bool) -> u64 {
        let blocks = self
            .blocks
            .iter()
            .filter(|(generation, _)| includes(**generation));
        let ends = blocks.flat_map(|(_, blocks)| blocks.values()).flatten();
        ends.map(|(_, last)| last.revision).max().unwrap_or(0)
    }

    /// A later generation that has logged revisions which this checkpoint and its log do not reach.
    pub(super) fn generation_beyond(&self, checkpoint: &Root) -> Option<Generation> {
        let own = checkpoint.name.generation;
        let reached = self
            .highest_revision(|generation| generation == own)
            .max(checkpoint.counters.revision);
        let mut later = self
            .blocks
            .keys()
            .copied()
            .filter(|later| later.number > own.number);
        later.find(|&later| self.highest_revision(|generation| generation == later) > reached)
    }
}
