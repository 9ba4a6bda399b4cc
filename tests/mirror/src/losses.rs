//! The invariant of C10: a resync destroys no acknowledged write, unless a promotion abandoned it, and
//! it was exported (C21).
//!
//! It follows log blocks from disk to disk, and never looks at the mirror's own histories.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ostrakon_core::store::Block;
use ostrakon_core::store::tools::Origin;
use ostrakon_core::{BlockNo, IoId};
use ostrakon_mirror::Device;
use ostrakon_mirror::blocks::LABELS;
use ostrakon_mirror::rules::{PairId, Standing};

use crate::disk::PathState;
use crate::process::Input;
use crate::volume;
use crate::world::{Time, World};

/// The offsets of a log block's content, and of the field that all blocks of a group commit share.
const CONTENT_FROM: usize = 64;
const DURABLE_BLOCKS_FROM: usize = 88;

/// Identifies the group commit of a log block within its generation.
pub(crate) fn group_commit(block: &Block) -> u64 {
    u64::from_le_bytes(
        *block[DURABLE_BLOCKS_FROM..]
            .first_chunk()
            .expect("within a block"),
    )
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct LogWrite {
    generation: u64,
    group_commit: u64,
    checksum: u32,
}

/// A record counts for the commit in which it begins, as the bound for a half-written request allows.
fn begins_record(block: &Block) -> bool {
    const USED_BYTES: Range<usize> = 96..98;
    const CONTINUED_BYTES: Range<usize> = 98..100;
    block[USED_BYTES] != block[CONTINUED_BYTES]
}

fn log_writes(bytes: &[u8]) -> impl Iterator<Item = LogWrite> {
    bytes
        .as_chunks()
        .0
        .iter()
        .filter_map(|block: &Block| match Origin::of(block)? {
            Origin::Log(name) if begins_record(block) => Some(LogWrite {
                generation: name.generation.number,
                group_commit: group_commit(block),
                checksum: crc32c::crc32c(&block[CONTENT_FROM..]),
            }),
            _ => None,
        })
}

/// The writes in one disk's store. A snapshot copies them with its blocks.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    writes: BTreeSet<LogWrite>,
    /// What the promotions in its past were allowed to lose.
    abandoned: BTreeSet<LogWrite>,
    /// What the last export of this disk has saved.
    exported: BTreeSet<LogWrite>,
    /// Whether its last label was a standalone one.
    is_standalone: bool,
    /// When the operator last chose it. That overrides earlier promotions of the other replica.
    pub(crate) chosen_at: Time,
    /// The invitation of an unfinished resync, and its writes.
    resync: Option<(PairId, BTreeSet<LogWrite>)>,
}

impl Contents {
    pub(crate) fn has(&self, commit: (u64, u64)) -> bool {
        (self.writes.iter()).any(|write| (write.generation, write.group_commit) == commit)
    }

    /// Corruption has cost the writes for which `is_lost` holds, given their generation and group commit.
    pub(crate) fn lose(&mut self, is_lost: impl Fn(u64, u64) -> bool) {
        self.writes
            .retain(|write| !is_lost(write.generation, write.group_commit));
    }
}

/// The last group commit of a stopped replica, which its disk has lost.
#[derive(Clone, Copy)]
struct LostCommit {
    /// Its generation and group commit.
    commit: (u64, u64),
    peer: usize,
    /// The incarnation of the peer's process, if that was running.
    peer_process: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Losses {
    acknowledged: BTreeSet<LogWrite>,
    /// By host: the generation that serves clients, and its writes in flight.
    pub(crate) serving: [u64; 2],
    in_flight: [BTreeMap<IoId, Vec<LogWrite>>; 2],
    /// The source's contents at the end of each resync.
    pairings: BTreeMap<PairId, Contents>,
    /// A restored disk may cost one group commit.
    pub(crate) has_restored_disk: bool,
    lost_commits: Vec<LostCommit>,
    /// A replica was corrupted while its peer was down.
    pub(crate) has_corrupt_source: bool,
    /// The blocks that a store has reported as corrupt since then.
    pub(crate) corrupt_blocks: BTreeSet<BlockNo>,
}

impl Losses {
    pub(crate) fn is_acknowledged(&self, commit: (u64, u64)) -> bool {
        (self.acknowledged.iter()).any(|write| (write.generation, write.group_commit) == commit)
    }

    pub(crate) fn note_request(&mut self, host: usize, id: IoId, bytes: &[u8]) {
        let writes = log_writes(bytes).filter(|write| write.generation == self.serving[host]);
        self.in_flight[host].insert(id, writes.collect());
    }

    pub(crate) fn note_completion(&mut self, host: usize, id: IoId, is_ok: bool) {
        if let Some(writes) = self.in_flight[host].remove(&id)
            && is_ok
        {
            self.acknowledged.extend(writes);
        }
    }
}

impl World {
    /// This host is down, and its disk has lost the last group commit, but no other.
    pub(crate) fn note_lost_commit(&mut self, host: usize, commit: (u64, u64)) {
        let peer = &self.hosts[1 - host];
        self.losses.lost_commits.push(LostCommit {
            commit,
            peer: 1 - host,
            peer_process: peer.process.is_some().then_some(peer.incarnation),
        });
    }

    /// The commits whose loss no host can detect, because the other one has crashed too.
    fn undetectable_losses(&self) -> BTreeSet<(u64, u64)> {
        let has_peer_crashed =
            |lost: &&LostCommit| lost.peer_process != Some(self.hosts[lost.peer].incarnation);
        let lost_commits = self.losses.lost_commits.iter();
        lost_commits
            .filter(has_peer_crashed)
            .map(|lost| lost.commit)
            .collect()
    }

    /// A write has reached this host's replica.
    pub(crate) fn note_replica_write(&mut self, host: usize, first: BlockNo, bytes: &[u8]) {
        if LABELS.contains(&first) {
            return self.note_label(host);
        }
        let origin = bytes.first_chunk().and_then(Origin::of);
        self.hosts[host].log_writes += u64::from(matches!(origin, Some(Origin::Log(_))));

        let Contents { writes, resync, .. } = &mut self.hosts[host].replica.contents;
        resync
            .as_mut()
            .map_or(writes, |(_, incoming)| incoming)
            .extend(log_writes(bytes));
    }

    /// The *paired* label drops the undo file, and so destroys the replica's previous contents.
    pub(crate) fn note_label(&mut self, host: usize) {
        let Some(label) = volume::replica_label(&self.hosts[host].replica) else {
            return;
        };
        let undetectable = self.undetectable_losses();
        let contents = &mut self.hosts[host].replica.contents;
        let was_standalone = std::mem::replace(
            &mut contents.is_standalone,
            label.head.standing == Standing::Alone,
        );
        if was_standalone && label.head.standing == Standing::Behind {
            // Its clients may have read given-up writes until now. The resync's check covers later ones.
            self.clients.forget(host);
        }
        match (label.head.pair, contents.resync.take()) {
            (Some(pair), resync) if !label.is_consistent => {
                contents.resync = resync.filter(|it| it.0 == pair).or(Some((pair, BTreeSet::new())));
            }
            (Some(pair), Some((_, incoming))) if label.head.standing == Standing::Paired => {
                let mut next = self.losses.pairings.get(&pair).cloned().unwrap_or_default();
                // A write that a crash aborted can remain on the source's disk, although it does not count
                // among its writes. If the source's promotion gave it up, its copy needs no export either.
                next.writes.extend(incoming.difference(&next.abandoned));
                let is_abandoned = |write: &LogWrite| {
                    next.chosen_at >= contents.chosen_at
                        && next.abandoned.contains(write)
                        && contents.exported.contains(write)
                };
                let lost: BTreeSet<(u64, u64)> = (contents.writes.difference(&next.writes))
                    .filter(|write| self.losses.acknowledged.contains(write) && !is_abandoned(write))
                    .map(|write| (write.generation, write.group_commit))
                    .filter(|commit| !undetectable.contains(commit))
                    .collect();
                *contents = next;
                self.stats.commits_lost_to_restores += lost.len() as u64;
                if lost.len() > usize::from(self.losses.has_restored_disk) {
                    self.report_violation(format!(
                        "a resync destroys {} acknowledged commits of host {host}",
                        lost.len()
                    ));
                }
            }
            (Some(pair), None) if label.head.standing == Standing::Paired => {
                self.losses
                    .pairings
                    .entry(pair)
                    .or_insert_with(|| contents.clone());
            }
            _ => {}
        }
    }

    /// The export goes where the undo file does.
    pub(crate) fn export(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        let is_written = !matches!(
            machine.paths[Device::Undo as usize],
            PathState::Fails | PathState::Hangs
        );
        if is_written {
            machine.replica.contents.exported = machine.replica.contents.writes.clone();
            self.stats.exports += 1;
        }
        if self.stats.promotions == 0 && !self.losses.has_corrupt_source {
            self.report_violation(format!("host {host} exports its replica without any promotion"));
        }
        self.queue_input(host, Input::Exported(is_written));
    }

    /// The operator has accepted the loss of all writes that began earlier, and that this replica lacks.
    pub(crate) fn note_promotion(&mut self, host: usize) {
        let contents = &mut self.hosts[host].replica.contents;
        let in_flight = self.losses.in_flight.iter().flat_map(BTreeMap::values).flatten();
        let begun = self.losses.acknowledged.iter().chain(in_flight);
        contents.abandoned = begun
            .filter(|write| !contents.writes.contains(write))
            .copied()
            .collect();
        contents.chosen_at = self.now;
        self.stats.promotions += 1;
    }
}
