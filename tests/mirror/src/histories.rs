//! What a promotion may lose, and what it must not (C16, C17).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

use ostrakon_core::store::Block;
use ostrakon_core::store::tools::Origin;
use ostrakon_mirror::rules::{Rank, Standing};
use ostrakon_simulator::store::ledger::Ledger;

use crate::world::World;

/// No history of a run comes close to this many revisions.
const REVISION_MARGIN: u64 = 1_000_000;

#[derive(Default)]
pub(crate) struct Histories {
    pub(crate) is_tracking: bool,
    /// The highest rank in the current history.
    rank: Rank,
    /// This host's replica is from a promotion that the last one has missed, so its rank does not count.
    pub(crate) diverged_host: Option<usize>,
    /// By host: what was acknowledged when its replica was last up to date. Its promotion must keep that.
    guaranteed: [Rc<Ledger>; 2],
    /// The same for the last pairing, with its epoch. The standby's label may land after its end.
    of_pairing: Option<(u64, Rc<Ledger>)>,
    /// The revisions of each earlier history that a device still knows of, and those of the current one.
    earlier: Vec<RangeInclusive<u64>>,
    first_revision: u64,
    pub(crate) last_revision: u64,
    /// The blocks that only the abandoned replica had at the last promotion.
    abandoned: BTreeMap<u64, Block>,
}

impl Histories {
    pub(crate) fn note_revision(&mut self, revision: u64) {
        self.last_revision = self.last_revision.max(revision);
    }

    /// Whether a promotion to this rank has known of all earlier ones.
    pub(crate) fn is_exceeded_by(&self, rank: Option<Rank>) -> bool {
        rank > Some(self.rank)
    }

    /// No device knows of the earlier histories anymore, so their revisions may repeat.
    pub(crate) fn forget_earlier(&mut self) {
        self.earlier.clear();
    }
}

impl World {
    /// Call this while the replicas are in sync.
    pub(crate) fn track_histories(&mut self) {
        self.histories.is_tracking = true;
        self.note_histories();
    }

    pub(crate) fn note_histories(&mut self) {
        if !self.histories.is_tracking {
            return;
        }
        let headers = [0, 1].map(|host| self.header(host));
        let histories = &mut self.histories;
        histories.rank = (0..2)
            .filter(|&host| histories.diverged_host != Some(host))
            .filter_map(|host| headers[host].rank())
            .fold(histories.rank, Rank::max);
        histories
            .diverged_host
            .take_if(|host| headers[*host].standing != Standing::Alone);
        let acknowledged = Rc::new(self.ledger.clone());
        for (host, header) in headers.into_iter().enumerate() {
            let is_paired = header.standing == Standing::Paired;
            if header.rank() == Some(histories.rank) && histories.diverged_host != Some(host) {
                histories.guaranteed[host] = Rc::clone(&acknowledged);
                if is_paired {
                    histories.of_pairing = Some((header.epoch, Rc::clone(&acknowledged)));
                }
            } else if let Some((epoch, ledger)) = &histories.of_pairing
                && is_paired
                && header.epoch == *epoch
            {
                histories.guaranteed[host] = Rc::clone(ledger);
            }
        }
    }

    /// This host's replica was promoted, and continues at `revision`.
    pub(crate) fn begin_history(&mut self, host: usize, revision: u64, had_witness: bool) {
        let rank = self.header(host).rank();
        let theirs = self.header(1 - host).rank();
        let [kept, other] = [host, 1 - host].map(|host| &self.hosts[host].replica);
        let abandoned = (self.store_blocks().map(|at| (at, *other.block(at))))
            .filter(|(at, block)| block != kept.block(*at) && Origin::of(block).is_some());
        self.histories.abandoned = abandoned.collect();

        let histories = &mut self.histories;
        let is_informed = histories.is_exceeded_by(rank);
        histories
            .earlier
            .push(histories.first_revision..=histories.last_revision);
        let collides = |used: &&RangeInclusive<u64>| {
            revision <= used.end() + REVISION_MARGIN
                && (is_informed || revision + REVISION_MARGIN >= *used.start())
        };
        let collision = histories.earlier.iter().find(collides).cloned();
        (histories.first_revision, histories.last_revision) = (revision, revision);
        (histories.rank, histories.diverged_host) =
            (rank.unwrap_or_default(), (theirs >= rank).then_some(1 - host));
        (histories.is_tracking, histories.of_pairing) = (true, None);
        self.ledger.rewind(&histories.guaranteed[host], revision);
        if let Some(used) = collision {
            self.report_violation(format!(
                "a promotion continues at revision {revision}, after {used:?}"
            ));
        } else if had_witness && !is_informed {
            self.report_violation(format!("a promotion with the witness gets only {rank:?}"));
        }
    }

    pub(crate) fn check_not_abandoned(&mut self, host: usize, first: u64, bytes: &[u8]) {
        let is_abandoned = |(at, block): &(u64, &Block)| self.histories.abandoned.get(at) == Some(block);
        if let Some((at, block)) = (first..).zip(bytes.as_chunks().0).find(is_abandoned) {
            self.report_violation(format!(
                "host {host} writes {:?} of the abandoned history to block {at}",
                Origin::of(block)
            ));
        }
    }
}
