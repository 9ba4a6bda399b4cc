//! Two replicas with their bitmaps and undo files, and what must hold between them.

use ostrakon_mirror::rules::{Condition, Lineage, Newer, Repair, Rule, Rules};

use super::{Fault, Resync, Violation};

const BLOCKS_MAX: usize = 2;

/// Write *n* has the version 2 *n*, so that a block of another history fits between two of them.
type Version = u8;
type Blocks = [Version; BLOCKS_MAX];

const FOREIGN: Version = 1;

/// Another history has written this in a place that is blank in the kept one, until that writes there.
const FOREIGN_IN_BLANK: Version = 3;

/// One bit for each block.
type Marks = u8;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Write {
    pub(super) block: u8,
    version: Version,
    pub(super) is_saved: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Replica {
    pub(super) cached: Blocks,
    pub(super) durable: Blocks,
    pub(super) write: Option<Write>,
    /// The bitmap on the disk.
    points: [Option<u8>; 2],
    pub(super) marks: Marks,
    /// In memory: the marks since the newer point, and since the one that is not recorded yet.
    recent: Marks,
    pub(super) open_point: Option<Marks>,
    undo: Option<[Option<Version>; BLOCKS_MAX]>,
    /// For the checks: the last consistent state, while a resync mixes the blocks.
    before_resync: Option<Blocks>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Phase {
    #[default]
    InSync,
    /// The session has ended, and either host may go standalone.
    Undecided,
    Standalone,
    Resyncing,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(in crate::store) struct State {
    pub(super) replicas: [Replica; 2],
    leader: u8,
    pub(super) phase: Phase,
    pub(super) uncompared: Marks,
    shared_point: Option<u8>,
    shares_history: bool,
    /// The last write that both disks have acknowledged while in sync.
    acknowledged: Version,
    pub(super) writes: u8,
    pub(super) sync_points: u8,
    pub(super) resyncs: u8,
    pub(super) has_had_fault: bool,
    /// For the checks: the blocks that the leader's store expects, its last writes, and a dropped one
    /// with its host.
    expected: Blocks,
    submitted: Blocks,
    lost: Option<(u8, Write)>,
}

impl Replica {
    fn first() -> Self {
        Self {
            points: [None, Some(0)],
            ..Self::default()
        }
    }

    pub(super) const fn has_marked(&self, write: Write) -> bool {
        self.marks >> write.block & 1 == 1
    }

    fn open_write(&self) -> Marks {
        self.write.map_or(0, |write| 1 << write.block)
    }

    fn begin_write(&mut self, block: usize, version: Version) {
        self.write = Some(Write {
            block: block as u8,
            version,
            is_saved: self.undo.is_none(),
        });
        self.recent |= 1 << block;
        self.open_point = self.open_point.map(|marks| marks | 1 << block);
    }

    pub(super) fn save(&mut self, rules: Rules) {
        let (Some(write), Some(undo)) = (&mut self.write, &mut self.undo) else {
            return;
        };
        let block: usize = write.block.into();
        write.is_saved = true;
        if !rules.keeps_undo_entry(undo[block].is_some()) {
            undo[block] = Some(self.cached[block]);
        }
    }

    fn marks_since(&self, point: usize) -> Marks {
        [self.marks | self.recent, self.recent][point]
    }
}

impl State {
    pub(super) fn first() -> Self {
        Self {
            replicas: [Replica::first(); 2],
            shared_point: Some(0),
            ..Self::default()
        }
    }

    pub(super) fn leader(&self) -> usize {
        self.leader.into()
    }

    fn standby(&mut self) -> &mut Replica {
        &mut self.replicas[1 - self.leader()]
    }

    pub(super) const fn has_session(&self) -> bool {
        matches!(self.phase, Phase::InSync | Phase::Resyncing)
    }

    pub(super) fn submit(&mut self, block: usize) {
        self.writes += 1;
        let version = 2 * self.writes;
        self.submitted[block] = version;
        self.replicas[self.leader()].begin_write(block, version);
        if self.has_session() {
            self.standby().begin_write(block, version);
        }
    }

    pub(super) fn complete_write(&mut self, world: &Resync, host: usize, is_lost: bool) {
        let Some(write) = self.replicas[host].write.take() else {
            return;
        };
        let own = &mut self.replicas[host];
        let block = usize::from(write.block);
        if is_lost {
            (self.lost, self.has_had_fault) = (Some((host as u8, write)), true);
        } else {
            own.cached[block] = write.version;
            self.lost
                .take_if(|(at, lost)| (usize::from(*at), lost.block) == (host, write.block));
        }
        // In the other worlds, no write is flushed by the store, and so none counts as acknowledged.
        if matches!(world.fault, Fault::LostWrite | Fault::Fork) {
            own.durable = own.cached;
            if self.phase == Phase::InSync && self.replicas[1 - host].write.is_none() {
                self.acknowledged = self.acknowledged.max(write.version);
            }
        }
        if host == self.leader() {
            self.expected[block] = write.version;
        }
    }

    pub(super) fn compare(&mut self, rules: Rules, block: usize) {
        self.uncompared &= !(1 << block);
        let ours = self.replicas[self.leader()].cached[block];
        let theirs = self.standby().cached[block];
        let was_acknowledged = self.shares_history && theirs <= self.acknowledged;
        let newer = if ours > theirs {
            Newer::Ours
        } else {
            Newer::Theirs { was_acknowledged }
        };
        let is_in_sync = self.phase == Phase::InSync;
        let repair = match (ours, theirs) {
            (0, FOREIGN_IN_BLANK) => rules.repair(Condition::Invalid, Condition::Intact, is_in_sync),
            _ => rules.arbitrate(Some(newer), is_in_sync),
        };
        let lineage = if is_in_sync || self.shares_history {
            Lineage::Shared
        } else {
            Lineage::Unrelated
        };
        match rules.confine(repair, lineage, false) {
            _ if ours == theirs => {}
            Repair::Give => self.standby().begin_write(block, ours),
            Repair::Take => {
                let own = &mut self.replicas[self.leader()];
                (own.cached[block], own.durable[block]) = (theirs, theirs);
            }
            Repair::Leave => {}
        }
    }

    pub(super) fn open_point(&mut self, rules: Rules, of_leader: Marks) {
        self.sync_points += 1;
        for (host, replica) in (0..).zip(&mut self.replicas) {
            let open = if rules.hold(Rule::KeepOpenWrites) {
                replica.open_write()
            } else {
                0
            };
            replica.open_point = Some(open | if host == self.leader { of_leader } else { 0 });
        }
    }

    pub(super) fn record_point(&mut self, rules: Rules, host: usize) {
        let own = &mut self.replicas[host];
        let Some(marks) = own.open_point.take() else {
            return;
        };
        if rules.hold(Rule::FlushSyncPoint) {
            own.durable = own.cached;
        }
        let kept = own
            .points
            .iter()
            .position(|point| point.is_some() && *point == self.shared_point);
        own.marks = marks | kept.map_or(0, |point| own.marks_since(point));
        (own.points, own.recent) = ([kept.and(self.shared_point), Some(self.sync_points)], marks);
        if self.replicas[1 - host].open_point.is_none() {
            self.shared_point = Some(self.sync_points);
        }
    }

    pub(super) fn end_session(&mut self) {
        self.phase = match self.phase {
            Phase::InSync | Phase::Undecided => Phase::Undecided,
            Phase::Standalone | Phase::Resyncing => Phase::Standalone,
        };
        (self.uncompared, self.shared_point, self.shares_history) = (0, None, false);
        self.standby().write = None;
        for replica in &mut self.replicas {
            replica.open_point = None;
        }
        // A dropped write that the other disk never acknowledged is like one that was never issued.
        self.lost.take_if(|(_, lost)| lost.version > self.acknowledged);
    }

    /// The store of a new leadership builds on what its disk has acknowledged.
    fn recover(&mut self) {
        self.expected = self.replicas[self.leader()].cached;
        if let Some((_, lost)) = self.lost.filter(|&(host, _)| host == self.leader) {
            self.expected[usize::from(lost.block)] = lost.version;
        }
    }

    pub(super) fn crash(&mut self, host: usize) {
        self.end_session();
        let own = &mut self.replicas[host];
        (own.cached, own.recent, own.write) = (own.durable, own.marks, None);
        self.recover();
    }

    pub(super) fn take_over(&mut self, host: usize) {
        (self.leader, self.phase) = (host as u8, Phase::Standalone);
        self.standby().write = None;
        self.recover();
    }

    pub(super) fn invite(&mut self, world: &Resync) {
        let rules = world.rules;
        let ours = self.replicas[self.leader()];
        let theirs = self.standby();
        theirs.durable = theirs.cached;
        if rules.starts_undo(theirs.before_resync.is_none()) {
            theirs.undo = Some([None; BLOCKS_MAX]);
        }
        theirs.before_resync.get_or_insert(theirs.durable);
        let shared = rules.shared_point(ours.points, theirs.points);
        let is_due = |block: &usize| {
            let is_marked = |replica: &Replica, point: usize| replica.marks_since(point) >> block & 1 == 1;
            shared.is_none_or(|[own, other]| {
                rules.must_compare(is_marked(&ours, own), is_marked(theirs, other))
            })
        };
        self.uncompared = (0..world.blocks).filter(is_due).map(|block| 1 << block).sum();
        let was_in_sync = self
            .standby()
            .before_resync
            .is_some_and(|blocks| !blocks.contains(&FOREIGN));
        self.shares_history = rules.shares_history(shared.is_some() && was_in_sync);
        self.shared_point = shared.and_then(|[own, _]| ours.points[own]);
        (self.phase, self.resyncs) = (Phase::Resyncing, self.resyncs + 1);
    }

    pub(super) fn pair(&mut self) {
        let theirs = self.standby();
        (theirs.durable, theirs.undo, theirs.before_resync) = (theirs.cached, None, None);
        self.phase = Phase::InSync;
    }

    pub(super) fn inject_fault(&mut self, world: &Resync) {
        self.has_had_fault = true;
        let own = &mut self.replicas[self.leader()];
        match world.fault {
            Fault::Restore => *self.standby() = Replica::first(),
            Fault::Fork => {
                let blocks = [FOREIGN, if world.blocks > 1 { FOREIGN_IN_BLANK } else { 0 }];
                *self.standby() = Replica {
                    cached: blocks,
                    durable: blocks,
                    ..Replica::default()
                }
            }
            Fault::UnmarkedWrite => {
                (own.cached[0], own.durable[0], self.expected[0]) =
                    (Version::MAX, Version::MAX, Version::MAX);
                if !world.rules.trusts_bitmap(false) {
                    (own.points, own.marks, own.recent) = Default::default();
                }
            }
            Fault::None | Fault::LostWrite => {}
        }
    }

    pub(super) fn check(&mut self) -> Result<(), Violation> {
        let ours = self.replicas[self.leader()];
        let theirs = *self.standby();
        let is_idle = ours.write.is_none() && theirs.write.is_none();
        for block in 0..BLOCKS_MAX {
            // The leader's disk may be lost now, with or without a power failure of the standby.
            let saved = theirs.undo.and_then(|undo| undo[block]);
            let promoted = [theirs.cached, theirs.durable].map(|blocks| saved.unwrap_or(blocks[block]));
            if theirs
                .before_resync
                .is_some_and(|before| promoted != [before[block]; 2])
            {
                return Err(Violation::NotPromotable);
            }
            let lost = self
                .lost
                .map(|(_, lost)| lost)
                .filter(|lost| usize::from(lost.block) == block);
            // The store overwrites only a block that it no longer needs.
            let is_tolerated = lost.is_some_and(|lost| {
                theirs.cached[block] == lost.version || self.submitted[block] > lost.version
            });
            if is_idle
                && self.phase != Phase::Undecided
                && ours.cached[block] != self.expected[block]
                && !is_tolerated
            {
                return Err(Violation::Lost);
            }
            if is_idle
                && self.phase == Phase::InSync
                && lost.is_none()
                && ours.cached[block] != theirs.cached[block]
            {
                return Err(Violation::ReplicasDiffer);
            }
        }
        Ok(())
    }
}
