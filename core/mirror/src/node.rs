//! The state that outlives a role: this host's replica, witness and link to the peer.
//!
//! From it, `Mirror` derives whether the host may lead, and its health report. A *paired* replica was in
//! sync when it last recorded its state. To lead, it must first become standalone (`Alone`), either by the
//! peer's *consent* (C5) or by winning a *claim* on the witness (C4).

use core::net::SocketAddr;

use ostrakon_core::{Duration, Instant};

use crate::blocks::other;
use crate::export::{Export, Verifier};
use crate::history::{Peer, Relation};
use crate::io::{ExportName, Io};
use crate::link::Link;
use crate::message::{Reply, UndoPolicy};
use crate::rank;
use crate::replica::Replica;
use crate::report::{
    Degraded, Fallback, Obstacle, Redundancy, ReplicaTrouble, Report, Stall, WitnessTrouble,
};
use crate::rules::{Head, Rank, Rule, Standing};
use crate::stall::ResyncFailures;
use crate::verdict::Verdict;
use crate::witness::Witness;

/// A host that has lost its network lets the peer take over for this long. If it claimed the witness at
/// once, the only up-to-date replica would be unreachable for clients.
const TAKEOVER_GRACE_TIME: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) io: Io,
    pub(crate) replica: Replica,
    pub(crate) witness: Witness,
    pub(crate) link: Link,
    pub(crate) resync_failures: ResyncFailures,
    pub(crate) export: Export,
    pub(crate) verifier: Verifier,
    /// Since when [`is_given_up`](Self::is_given_up) has held. No request completes meanwhile.
    pub(crate) given_up_at: Option<Instant>,
    /// This process has served from its replica since that was last out of date.
    pub(crate) has_served: bool,
    /// This host is shutting down, and no longer waits for a resync.
    pub(crate) is_shutting_down: bool,
    /// The highest replica rank that this host has seen. An unmigrated replica yields to it (C18).
    pub(crate) highest_rank: Rank,
    /// The platform reports that this host has lost its network.
    pub(crate) is_network_down: bool,
    /// When the platform last opened the replica.
    pub(crate) opened_at: Instant,
    /// The number of blocks that this host has repaired as the leader.
    pub(crate) repaired_blocks: u64,
}

impl Node {
    pub(crate) fn is_peer_shutting_down(&self) -> bool {
        self.link.peer().is_some_and(|peer| peer.is_shutting_down)
    }

    /// The peer replica's size in blocks after online growth. 0 if it has not grown, or is unknown.
    pub(crate) fn peer_extent(&self) -> u64 {
        self.link.peer().map_or(0, |peer| peer.extent)
    }

    /// The peer's replica, if it is connected and usable.
    pub(crate) fn peer(&self) -> Option<Peer<'_>> {
        let status = self.link.peer()?;
        let header = self.peer_header()?;
        let has_store = status.fallback != Fallback::Incomplete;
        Some(Peer {
            head: header,
            history: if self.io.rules().hold(Rule::Ancestry) {
                self.link.peer_history()
            } else {
                None
            },
            newest: has_store.then_some(status.highest_rank),
        })
    }

    /// What the peer and the witness show about a replica with a history (C10).
    pub(crate) fn verdict(&self) -> Verdict<'_> {
        let (Some(header), Some(own)) = (self.replica.header(), self.replica.history()) else {
            return Verdict::default();
        };
        (self.witness.view).verdict(self.io.rules(), self.io.settings.seat, &header, own, self.peer())
    }

    /// Whether a resync of the peer loses nothing, as far as its last status shows. The peer checks too.
    pub(crate) fn covers_peer(&self, header: &Head) -> bool {
        match self.replica.history().zip(self.peer()) {
            Some((own, peer)) => peer.seen_from(self.io.rules(), header, own) == Relation::Covers,
            None => !self.is_split_brain() && !self.is_contested(header),
        }
    }

    /// Detects split brain (C14). It lasts until the operator chooses a replica.
    pub(crate) fn is_split_brain(&self) -> bool {
        let Some(header) = self.replica.header() else {
            return false;
        };

        let rules = self.io.rules();
        let was_split_brain = self.replica.has_diverged();
        if self.replica.history().is_none() {
            let record = self.witness.view.status_record(other(self.io.settings.seat));
            return rank::is_split_brain(rules, &header, was_split_brain, self.peer(), record);
        }
        // Recorded split brain stands while the peer is away. A connected peer is judged afresh.
        self.verdict()
            .is_split_after(was_split_brain && self.peer().is_none())
    }

    /// C17: whether this standalone replica knows that a promotion has replaced it, even if it has later
    /// writes.
    pub(crate) fn is_given_up(&self) -> bool {
        let (Some(Standing::Alone), Some(own)) = (self.replica.state(), self.replica.history()) else {
            return false;
        };
        let verdict = self.verdict();
        let rival = verdict.rival.or(self.replica.diverged_peer.as_ref());
        verdict.is_superseded
            || rank::is_abandoned(own, &self.witness.view, self.io.settings.seat)
            || (self.io.rules().hold(Rule::KeepLeader)
                && rival.is_some_and(|rival| own.is_given_up_by(rival)))
    }

    /// C19: whether the witness or the peer would have shown by now that this replica was replaced.
    pub(crate) fn has_evidence(&self, header: &Head) -> bool {
        let can_confirm = |id| self.witness.view.can_confirm(id, self.io.settings.seat, header);
        let is_informed = self.witness.id().is_some_and(can_confirm) || self.peer().is_some();
        is_informed && !self.is_given_up() && !self.is_split_brain() && !self.is_contested(header)
    }

    /// C21: the export that must precede a resync from the connected peer.
    pub(crate) fn needed_export(&self) -> Option<ExportName> {
        let header = self.replica.header()?;
        let source = self.peer()?;
        let own = self.replica.history();
        let is_needed = self.io.rules().hold(Rule::ExportFirst)
            && header.standing != Standing::Alone
            && source.head.standing != Standing::Behind
            && self.replica.keeps_consistent_state()
            && source.discards(&header, own)
            && source.may_overwrite(self.io.rules(), &header, own);
        is_needed.then(|| self.replica.export_name(&header))
    }

    /// C21: whether either host forbids a resync without its undo file.
    pub(crate) fn requires_undo(&self) -> bool {
        self.io.settings.undo_policy == UndoPolicy::Required
            || self.link.peer_undo_policy() == Some(UndoPolicy::Required)
    }

    /// C21: records that this host leaves a resync because of its undo file, and returns the reply that says so.
    pub(crate) fn give_up_resync(&mut self, now: Instant) -> Reply {
        self.resync_failures.add(now, Stall::Undo);
        Reply::UndoFailed(self.replica.intent.summary())
    }

    /// C18: this replica was promoted by an older release, and no later promotion is known to have
    /// abandoned it.
    pub(crate) fn is_protected(&self, header: &Head) -> bool {
        self.replica.history().is_none()
            && rank::is_protected(
                self.io.rules(),
                header,
                self.witness.view.status_record(self.io.settings.seat),
            )
    }

    /// C18: a protected replica knows of a higher rank, so it neither begins to lead nor invites.
    fn is_contested(&self, header: &Head) -> bool {
        self.is_protected(header) && header.rank() < Some(self.highest_rank)
    }

    /// Whether to report split brain: by C14, or because the witness does not order two promotions (C18).
    fn needs_operator_choice(&self) -> bool {
        let is_contested = self
            .replica
            .header()
            .is_some_and(|header| self.is_contested(&header));
        self.is_split_brain() || (is_contested && self.witness.id().is_some())
    }

    /// Whether the resync target, local or remote, could be promoted.
    fn fallback(&self) -> Option<Fallback> {
        let peer = self.link.peer().filter(|peer| peer.header.is_some());
        Some(match self.replica.state()? {
            Standing::Behind => self.replica.fallback(),
            Standing::Paired | Standing::Alone => peer?.fallback,
        })
    }

    pub(crate) fn peer_header(&self) -> Option<Head> {
        self.link.peer()?.header
    }

    /// Prefers the address that a connected peer reports. While disconnected, the witness comes first,
    /// because only it knows of a replacement host.
    pub(crate) fn peer_addr(&self) -> Option<SocketAddr> {
        let record = self.witness.view.status_record(other(self.io.settings.seat));
        // A promotion on a new witness leaves no address.
        let record = record.filter(|record| !self.link.is_up() && !record.addr.ip().is_unspecified());
        record
            .map(|record| record.addr)
            .or(self.link.addr)
            .or(self.replica.kept.peer)
    }

    pub(crate) fn update_highest_rank(&mut self) {
        let records = self
            .witness
            .view
            .status_records
            .iter()
            .flatten()
            .map(|record| record.newest);
        let own = self.replica.header();
        let peer = self.link.peer();
        let ranks = records
            .chain(own.and_then(|header| header.rank()))
            .chain(peer.map(|peer| peer.highest_rank));
        self.highest_rank = ranks.fold(self.highest_rank, Rank::max);
    }

    /// Whether the witness works, is the one that `header` names, and has shown no claim of this epoch by
    /// the peer.
    pub(crate) fn could_claim(&self, header: &Head) -> bool {
        let is_named = self
            .witness
            .id()
            .is_some_and(|id| self.io.rules().may_claim_at(header, id));
        is_named && self.witness.peer_claimed_epoch != Some(header.epoch)
    }

    /// Whether the peer, by its last status, could consent to this replica going standalone.
    pub(crate) fn could_consent(&self, header: &Head) -> bool {
        let consent = self.peer_header().zip(header.pair);
        consent.is_some_and(|(theirs, pair)| self.io.rules().consent(&theirs, pair).is_some())
    }

    /// Whether this host has lost its network, and still leaves the takeover to its peer: see
    /// [`TAKEOVER_GRACE_TIME`].
    pub(crate) fn defers_to_peer(&self, now: Instant) -> bool {
        // With a longer failure-detection time, the peer takes over later.
        let delay = self.io.settings.link_timeout_growth();
        self.is_network_down
            && !self.link.is_up()
            && now.since(self.link.lost_at) < TAKEOVER_GRACE_TIME + delay
    }

    /// Whether a reopened, paired replica leaves the lead to its peer for now. It cannot tell whether its disk
    /// has lost the last writes, but a peer with a longer log has them (C10).
    pub(crate) fn defers_to_longer_log(&self, now: Instant) -> bool {
        let (Some(Standing::Paired), Some(own)) = (self.replica.state(), self.replica.history()) else {
            return false;
        };
        if self.replica.has_paired || !self.io.rules().hold(Rule::LogEnd) {
            return false;
        }

        let Some(peer) = self.peer() else {
            // A peer that still runs reconnects once its old link has timed out.
            return now.since(self.opened_at) < self.io.settings.link_timeout().times(2);
        };
        let is_longer = peer
            .history
            .is_some_and(|theirs| theirs.tip == own.tip && theirs.position.logged > own.position.logged);
        is_longer && self.is_in_sync() && self.link.age(now).is_some_and(|age| age < TAKEOVER_GRACE_TIME)
    }

    pub(crate) fn is_in_sync(&self) -> bool {
        // The replicas are in sync if both are paired, under the same pair id.
        let pair = |header: Option<Head>| header.filter(|header| header.standing == Standing::Paired)?.pair;
        pair(self.replica.header()).is_some_and(|own| pair(self.peer_header()) == Some(own))
    }

    /// Whether the other replica is as current as this one, and faster.
    pub(crate) fn is_slower_than_peer(&self) -> bool {
        self.replica.is_slow() && self.is_in_sync() && self.link.peer().is_some_and(|peer| !peer.is_slow)
    }

    /// Why this host should not try to lead, or `None` if it may.
    pub(crate) fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        let Some(header) = self.replica.header() else {
            return Some(Obstacle::Copy);
        };
        if self.is_slower_than_peer() {
            return Some(Obstacle::Copy);
        }
        if self.needs_operator_choice() {
            return Some(Obstacle::Split);
        }
        if !self.io.rules().may_lead(&header) || self.given_up_at.is_some() {
            return Some(Obstacle::Behind);
        }
        if self.is_contested(&header) {
            return Some(Obstacle::Unconfirmed);
        }

        if header.standing == Standing::Alone {
            // C19: the other replica may have been promoted while this host was down.
            let is_confirmed = self.replica.is_confirmed || !self.io.rules().hold(Rule::ConfirmStart);
            return (!is_confirmed || !self.witness.was_checked(now)).then_some(Obstacle::Unconfirmed);
        }

        // The replica is paired, so it must first exclude its peer: by consent (C5), or else by a claim (C4).
        if self.could_consent(&header) {
            None
        } else if self.witness.peer_claimed_epoch == Some(header.epoch) {
            Some(Obstacle::Outclaimed)
        } else if header.witness.is_none() {
            Some(Obstacle::NeedsPeer)
        } else if !self.could_claim(&header) {
            Some(Obstacle::Unconfirmed)
        } else {
            self.defers_to_peer(now).then_some(Obstacle::CutOff)
        }
    }

    /// `resync_percent` is set if this host leads a resync.
    pub(crate) fn report(&self, now: Instant, resync_percent: Option<u8>) -> Report {
        let header = self.replica.header();
        let peer = self.link.peer();
        let stall = self.resync_failures.stall(now).map(Degraded::Stalled);
        let replicas = if self.is_in_sync() {
            Redundancy::Two
        } else if header.is_none() {
            Redundancy::One(Degraded::OwnReplica)
        } else if self.needs_operator_choice() {
            Redundancy::One(Degraded::Split)
        } else if let Some(peer) = peer {
            // Only a paired or standalone replica has a rank.
            let has_no_rank = |header: &Option<Head>| header.is_none_or(|header| header.rank().is_none());
            if self.is_peer_shutting_down() {
                Redundancy::One(Degraded::Peer)
            } else if let Some(percent) = resync_percent.or(peer.resync_percent) {
                stall.map_or(Redundancy::Resyncing(percent), Redundancy::One)
            } else if peer.header.is_none() || peer.is_slow || self.peer_extent() < self.replica.extent() {
                Redundancy::One(Degraded::PeerReplica)
            } else if self.replica.is_slow() || self.replica.extent() < self.peer_extent() {
                Redundancy::One(Degraded::OwnReplica)
            } else if has_no_rank(&header) && has_no_rank(&peer.header) {
                Redundancy::One(Degraded::Current)
            } else {
                Redundancy::One(stall.unwrap_or(Degraded::Resync))
            }
        } else if let Some(refusal) = self.link.refusal(now) {
            Redundancy::One(Degraded::Refused(refusal))
        } else {
            Redundancy::One(stall.unwrap_or(Degraded::Peer))
        };

        let is_unnamed = header
            .is_some_and(|header| header.standing == Standing::Paired && header.witness != self.witness.id());
        Report {
            standing: header.map(|header| header.standing),
            replicas,
            replica: (self.replica.fault()).or(self.export.has_failed().then_some(ReplicaTrouble::Unsaved)),
            witness: self
                .witness
                .fault(now)
                .or(is_unnamed.then_some(WitnessTrouble::Unnamed)),
            obstacle: self.obstacle(now),
            peer: self.peer_addr(),
            healed: self.repaired_blocks,
            corrupt: self.replica.damage.corrupt.first().copied(),
            mismatched: self.replica.damage.mismatched.first().copied(),
            fallback: self.fallback(),
        }
    }
}
