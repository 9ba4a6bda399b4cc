//! Checks of the election: the region, seals and fences.

use ostrakon_core::bounds::{LEFT_OUT_MAX, LOG_ENTRIES_MAX, Limits, VOTERS_MAX};
use ostrakon_core::format::{QuorumHead, RegionBlock};
use ostrakon_core::{Ballot, BlockNo, Rid, Term};

use super::Leader;
use crate::checksum::{checksum, padded};
use crate::disk::{Area, Path};
use crate::host::ProcId;
use crate::trace::note;
use crate::world::{World, violate};

/// The content of a region block.
#[derive(Clone, Debug, Default)]
pub struct RegionView {
    /// Whether it can be read and decoded.
    pub valid: bool,
    /// Rid of the writer. `None` if the block is empty or invalid.
    pub writer: Option<Rid>,
    /// The writer's ballots up to this term are void.
    pub void_term: Term,
    /// The head of the block.
    pub head: Option<QuorumHead>,
    /// Ballots in its log.
    pub carries: Vec<Ballot>,
    /// Ballots in its log whose fence was confirmed.
    pub fence_confirmed: Vec<Ballot>,
}

impl World {
    pub(super) fn region_landed(&mut self, proc: ProcId, index: usize, damaged: bool) {
        self.decode_region(index);
        let writer = self.check.region[index].writer;
        if !damaged && writer != Some(self.procs[proc].rid) {
            violate!(
                self,
                "{} wrote region block {index}, which now says {writer:?}",
                self.procs[proc].name
            );
        }
        if !damaged && let Some(head) = self.check.region[index].head {
            self.check_vote_write(&head);
        }
        self.check_confirmed_fences(index);
        self.check_carriers();
    }

    /// An entry may say that a fence was confirmed only if that is true (R7), because nobody fences it
    /// again.
    fn check_confirmed_fences(&mut self, index: usize) {
        let fenced = |ballot: &Ballot| {
            self.by_rid
                .get(&ballot.rid)
                .is_some_and(|&proc| self.procs[proc].fenced)
        };
        let confirmed = &self.check.region[index].fence_confirmed;
        if let Some(&unfenced) = confirmed.iter().find(|ballot| !fenced(ballot)) {
            violate!(
                self,
                "region block {index} says that {unfenced} is fenced, which it is not (R7)"
            );
        } else if !confirmed.is_empty() {
            self.check.fence_confirmed.extend(confirmed);
        }
    }

    /// Notes which leaders are void, and since when.
    fn note_voids(&mut self) {
        let region = &self.check.region;
        for (ballot, leader) in &mut self.check.leaders {
            let says = |view: &RegionView| view.writer == Some(ballot.rid) && view.void_term >= ballot.term;
            let void = leader.gave_up && region.iter().any(says);
            leader.void_since = void.then_some(leader.void_since.unwrap_or(self.now));
        }
    }

    /// Decodes a region block.
    pub(super) fn decode_region(&mut self, index: usize) {
        let at = BlockNo(self.device.geometry().region.0 + index as u64);
        let readable = !self.device.is_bad(at.0, 1);
        let known = self.device.use_checksum_cache();
        let decoded = RegionBlock::decode_after(
            self.device.blocks(at.0, 1),
            at,
            self.volume,
            checksum,
            padded,
            None,
        );
        let view = match decoded {
            Ok(RegionBlock::Written(head, log)) if readable => {
                let mut view = RegionView {
                    valid: true,
                    writer: Some(head.writer),
                    void_term: head.void_term,
                    head: Some(head),
                    ..RegionView::default()
                };
                for entry in log {
                    view.carries.push(entry.ballot);
                    if entry.fence_confirmed {
                        view.fence_confirmed.push(entry.ballot);
                    }
                }
                view
            }
            Ok(RegionBlock::Empty) if readable => RegionView {
                valid: true,
                ..RegionView::default()
            },
            _ => RegionView::default(),
        };
        drop(known);
        let before = std::mem::replace(&mut self.check.region[index], view);
        for ballot in before.carries {
            let carriers = self
                .check
                .carriers
                .get_mut(&ballot)
                .expect("it was counted when it came");
            *carriers -= 1;
        }
        for ballot in &self.check.region[index].carries {
            *self.check.carriers.entry(*ballot).or_insert(0) += 1;
        }
        if self.check.region[index].carries.len() > LOG_ENTRIES_MAX {
            violate!(self, "region block {index} holds more entries than fit");
        }
        self.note_voids();
    }

    /// The theorem of the design: every collect shows a sealed ballot until it is silent, is void,
    /// or its fence was confirmed. This must hold even if the collect leaves out K blocks.
    fn check_carriers(&mut self) {
        let silent_up_to = self.check.silent_up_to;
        let confirmed = &self.check.fence_confirmed;
        let lost = self.check.leaders.iter().find(|(ballot, leader)| {
            let gone = leader.gave_up || silent_up_to.covers(**ballot) || confirmed.contains(ballot);
            // The late claim of a fenced candidate covers the leaders that it has silenced.
            let mut copies = self.check.supers.iter().flatten();
            let gone =
                gone || (self.is_silent(leader) && copies.any(|copy| copy.silent_up_to.covers(**ballot)));
            let live = leader.sealed && !leader.forgotten && !gone;
            live && self
                .check
                .carriers
                .get(ballot)
                .is_none_or(|&carriers| carriers <= LEFT_OUT_MAX)
        });
        if let Some((&ballot, _)) = lost {
            let carriers = self.check.carriers.get(&ballot).copied().unwrap_or(0);
            violate!(
                self,
                "the sealed ballot {ballot} stands in {carriers} blocks only: forgotten"
            );
        }
    }

    /// Whether a new reseal period may begin. N blocks must carry every live ballot of any log, and
    /// all damaged blocks must have been written again.
    pub(crate) fn is_resealed(&self) -> bool {
        let whole = self.check.region.iter().all(|view| view.valid);
        let late = self
            .in_flight
            .iter()
            .any(|pending| pending.late && pending.may_land());
        let carried = self.check.carriers.iter().all(|(&ballot, &carriers)| {
            carriers == 0
                || carriers >= self.options.format.seal_blocks()
                || self.check.silent_up_to.covers(ballot)
                || self.check.fence_confirmed.contains(&ballot)
                || self.is_void(ballot)
        });
        whole && !late && carried
    }

    /// Whether the log has room for a few more leaders that die before they serve. If it has none,
    /// only fences or `ostrakon clear-log` make room.
    pub(crate) fn log_has_room(&self) -> bool {
        // A ballot with a confirmed fence needs its entry in the log until a leader serves.
        let stands = |ballot: Ballot, carriers: usize| {
            carriers > 0 && !self.check.silent_up_to.covers(ballot) && !self.is_void(ballot)
        };
        let all = self.check.carriers.iter();
        let left = all
            .filter(|(ballot, carriers)| stands(**ballot, **carriers))
            .count();
        if self.uses_electors() {
            let electors = self.options.voters.max(VOTERS_MAX / 2);
            return left + electors < Limits::ELECTOR.log_entries - VOTERS_MAX / 4;
        }
        left + VOTERS_MAX < LOG_ENTRIES_MAX - VOTERS_MAX / 2
    }

    /// Whether a block with the ballot's own rid declares it void.
    pub(crate) fn is_void(&self, ballot: Ballot) -> bool {
        let says = |view: &RegionView| view.writer == Some(ballot.rid) && view.void_term >= ballot.term;
        self.check.region.iter().any(says)
    }

    pub(crate) fn elected(&mut self, proc: ProcId, ballot: Ballot) {
        self.check.counts.elected += 1;
        self.note_winner(self.procs[proc].host);
        self.check_elections_are_bounded();
        if ballot.rid != self.procs[proc].rid {
            violate!(
                self,
                "{} was elected under {ballot}, not its own",
                self.procs[proc].name
            );
        }
        let leader = Leader {
            elected_at: self.now,
            ..Leader::new(proc)
        };
        if self.check.leaders.insert(ballot, leader).is_some() {
            violate!(self, "ballot {ballot} was used twice (R3)");
        }
    }

    pub(crate) fn sealed(&mut self, proc: ProcId, ballot: Ballot) {
        self.check.counts.sealed += 1;
        match self.check.leaders.get_mut(&ballot) {
            Some(leader) => leader.sealed = true,
            None => {
                violate!(
                    self,
                    "{} sealed {ballot} without being elected",
                    self.procs[proc].name
                );
            }
        }
        self.check_carriers();
    }

    pub(crate) fn gave_up(&mut self, ballot: Ballot) {
        let Some(leader) = self.check.leaders.get_mut(&ballot) else {
            return;
        };
        leader.gave_up = true;
        let proc = leader.proc;
        let issued = leader.issued;
        let named = self
            .check
            .supers
            .iter()
            .flatten()
            .any(|copy| copy.server == Some(ballot));
        if issued && (named || self.writes_super(proc)) {
            violate!(
                self,
                "{ballot} was given up, but its first superblock write stands or may still land (R3)"
            );
        }
    }

    /// Whether a write of this process to the superblock, the table or the store may still land.
    fn writes_super(&self, proc: ProcId) -> bool {
        self.in_flight.iter().any(|pending| {
            let area = self.device.area(pending.first, pending.count);
            let counts = matches!(area, Area::Super(_) | Area::Table { .. } | Area::Store);
            pending.proc == proc && pending.may_land() && counts && !self.is_refused_super(pending)
        })
    }

    /// Whether an elected leader may still claim the superblock, which does not name it yet.
    pub(crate) fn has_candidate(&self) -> bool {
        let named = self.check.settled_super().and_then(|state| state.server);
        self.check.leaders.iter().any(|(&ballot, leader)| {
            let proc = &self.procs[leader.proc];
            let over = leader.gave_up || proc.dead || proc.fenced || self.check.silent_up_to.covers(ballot);
            named != Some(ballot) && (!over || self.writes_super(leader.proc))
        })
    }

    pub(super) fn stopped_serving(&mut self, ballot: Ballot) {
        if let Some(leader) = self.check.leaders.get_mut(&ballot) {
            leader.serving = false;
        }
    }

    /// Programs use the term as a fencing token, so no two leaders may act in the same term.
    pub(crate) fn check_term_is_unused(&mut self, ballot: Ballot) {
        let earlier = self.check.leaders.range(..ballot);
        let mut acted = earlier.filter(|(_, leader)| leader.had_right);
        if let Some((&other, _)) = acted.find(|(other, _)| other.term == ballot.term) {
            violate!(self, "{ballot} serves in the same term as {other} before it");
        }
    }

    /// A candidate must not fence a leader that stopped cleanly, or declared its ballot void,
    /// before the candidate was elected.
    pub(crate) fn check_victim(&mut self, by: ProcId, victim: Ballot) {
        self.check_fence_is_needed(victim);
        let elected = self.check.leaders.values().filter(|leader| leader.proc == by);
        let elected_at = elected.map(|leader| leader.elected_at).max().unwrap_or(0);
        // A clean stop counts only if the candidate could read it in both copies (R7).
        let readable =
            self.check.supers.iter().all(Option::is_some) && self.check.super_invalid_at <= elected_at;
        let its = self.check.leaders.get(&victim);
        let stopped_at = its.and_then(|leader| leader.stopped_at);
        let void_since = its.and_then(|leader| leader.void_since);
        if readable && stopped_at.is_some_and(|stopped_at| stopped_at < elected_at) {
            violate!(
                self,
                "{} fences {victim}, who had stopped cleanly before",
                self.procs[by].name
            );
        }
        if void_since.is_some_and(|void_since| void_since < elected_at) {
            violate!(
                self,
                "{} fences {victim}, who had withdrawn before",
                self.procs[by].name
            );
        }
    }

    /// Counts a fence, and whether its victim was fenced needlessly.
    pub(crate) fn count_fence(&mut self, victim: ProcId, ballot: Ballot) {
        let proc = &self.procs[victim];
        let host = &self.hosts[proc.host];
        let outside = self.net.outside();
        let connected = (0..outside).all(|other| !self.net.is_out_of_reach(other, proc.host));
        let healthy = self.is_running(victim) && !proc.fenced && host.path == Path::Fine && connected;
        self.check.fenced_at = self.now;
        self.check.counts.fences += 1;
        self.check.counts.healthy_fenced += u64::from(healthy);
        self.stats.healthy_fenced_after += u64::from(healthy && !self.chaos);
        let stopped = self
            .check
            .leaders
            .get(&ballot)
            .is_some_and(|leader| leader.stopped_at.is_some());
        let void = self.is_void(ballot);
        self.check.counts.void_fenced += u64::from(void);
        self.check.counts.stopped_fenced += u64::from(stopped);
        if healthy || void || stopped {
            self.check.counts.needless_fences += 1;
            note!(
                self,
                &self.procs[victim].name,
                "is fenced needlessly under {ballot}"
            );
        }
    }

    /// Whether an earlier leader can do no more harm, by the rules (R7).
    pub(super) fn is_silent(&self, leader: &Leader) -> bool {
        let proc = &self.procs[leader.proc];
        let under_way = self.writes_super(leader.proc);
        let machine = &self.hosts[proc.host];
        let process = machine
            .process
            .as_ref()
            .filter(|process| process.id == leader.proc);
        let has_right =
            process.is_some_and(|process| process.mount.right(machine.clock.local(self.now)).is_some());
        let lease_over = self.options.silence.has_lease() && !has_right;
        // A leader that gave up after its claim has no trace of the claim left, which was checked when it
        // gave up. It writes no other superblock, which is checked at each write. So it only must not act any
        // more.
        let withdrew = leader.gave_up && !has_right;
        proc.fenced || (!under_way && (leader.stopped_at.is_some() || lease_over || withdrew))
    }
}
