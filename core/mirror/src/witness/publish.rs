//! The writes of a check of the witness: this host's [histories](crate::history), and then its status
//! record.
//!
//! The status record declares the histories valid. If it came first, a crash between the two could revive
//! outdated histories, from before an older release used this host's place (its *seat*) on the witness.
//!
//! The write of the histories is also a heartbeat, which makes `mirror promote` refuse. Without heartbeats,
//! such a *promotion* of the other replica may give up all writes in this replica's newest published branch.
//! So a standalone leader may extend that *open* branch only for a *lease*, which each timely heartbeat
//! renews (C17).

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, Instant};

use super::{Next, Step, Witness};
use crate::blocks::{SeatHistories, StatusRecord, other, seat_history_block, status_record_block};
use crate::history::{BRANCH_LEASE, BranchId, History};
use crate::io::{Device, Io};
use crate::rank;
use crate::rules::{Head, Rank, Rule, WitnessId};

/// An unchanged status record is rewritten this often, to detect a witness that rejects writes.
const STATUS_RECORD_INTERVAL: Duration = Duration::from_secs(10);

/// What this host does with its replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Activity {
    #[default]
    Idle,
    /// It leads or follows a pairing.
    Replicating,
    LeadingStandalone,
}

/// An open branch that the witness may show.
#[derive(Clone, Copy, Debug)]
pub(super) struct BranchLease {
    branch: BranchId,
    until: Instant,
    /// The branch's last log record at the last heartbeat that is known to precede any promotion.
    logged: u64,
}

impl Witness {
    /// Whether a promotion may have abandoned this branch, so that nothing may be added to it.
    pub(crate) fn has_branch_expired(&self, now: Instant, branch: BranchId) -> bool {
        self.lease
            .is_some_and(|lease| lease.branch == branch && now >= lease.until)
    }

    /// Whether this process has extended the branch since its last heartbeat that landed. Unlike the lease,
    /// this holds even if the clock stood still.
    pub(crate) fn has_missed_writes(&self, own: &History) -> bool {
        self.lease
            .is_some_and(|lease| lease.branch == own.tip && own.position.logged > lease.logged)
    }

    /// Whether a promotion of the other replica would find this branch, and a revision recent enough that the
    /// promoted store starts above all that this one has issued.
    pub(crate) fn shows_open_branch(&self, seat: SeatNumber, branch: BranchId, coarse_revision: u64) -> bool {
        (self.view.latest(seat)).is_some_and(|history| {
            history.tip == branch && history.is_open && history.position.coarse_revision() == coarse_revision
        })
    }

    pub(super) fn publish(&mut self, now: Instant, io: &mut Io, witness: WitnessId) -> Next {
        let seat = io.settings.seat;
        let header = self.input.header;
        if rank::must_keep_status_record(header, self.history.as_ref(), &self.view, seat) {
            return Next::Done(Ok(witness));
        }

        // A promotion may have rewritten this seat's status record, as *proof* that it abandoned the
        // published history (C18). A newer history beside that record would look abandoned too. So this check
        // replaces only the record, and a later one writes the histories.
        let has_proof = rank::has_proof(&self.view, seat);
        let histories = match self.due_histories(seat) {
            Some(histories) if io.rules().hold(Rule::Ancestry) && !has_proof => histories,
            _ => return self.write_status_record(now, io, witness),
        };

        // A write that fails may still land, so the lease starts with the attempt.
        if let Some(branch) = self.input.open_branch()
            && self.lease.is_none_or(|lease| lease.branch != branch)
        {
            self.lease = Some(BranchLease {
                branch,
                until: now + BRANCH_LEASE,
                logged: self.history.as_ref().map_or(0, |own| own.position.logged),
            });
        }

        let block = io.settings.codec.seat_histories(seat, &histories).to_vec();
        self.publishing = Some(histories);
        Next::Step(
            Step::Histories(witness),
            io.write(Device::Witness, seat_history_block(seat), block, true),
        )
    }

    /// A replica that could serve without its peer writes in each check, for `promote` and `status` to see.
    fn due_histories(&self, seat: SeatNumber) -> Option<SeatHistories> {
        let found = self.view.of(seat);
        let mut next = found.cloned().unwrap_or_default();
        if self.input.header.is_some() {
            let is_open = self.input.open_branch().is_some();
            next.present = self.history.clone().map(|own| History { is_open, ..own });
            next.has_diverged = self.input.has_diverged;
            if self.input.activity != Activity::Idle {
                next.served.clone_from(&next.present);
            }
        }

        let could_serve = self.input.header.is_some_and(|header| header.rank().is_some());
        ((could_serve && !self.input.is_in_sync) || found != Some(&next)).then(|| SeatHistories {
            stamp: next.stamp.wrapping_add(1),
            ..next
        })
    }

    /// Handles the completion of a write that began at `since`. An expired lease is never renewed: a
    /// promotion may have watched during the gap.
    pub(super) fn histories_written(&mut self, now: Instant, since: Instant, io: &Io) {
        let seat = io.settings.seat;
        // The check took this position before it read the witness. If that read showed no history that covers
        // this one, the records up to the position were logged before any promotion was published.
        if let Some((lease, own)) = self.lease.as_mut().zip(self.history.as_ref())
            && lease.branch == own.tip
            && !(self.view.latest(other(seat))).is_some_and(|theirs| theirs.covers(io.rules(), own))
        {
            lease.logged = own.position.logged;
        }

        self.view.histories[seat.index() as usize] = self.publishing.take();
        if let Some(lease) = self.lease.as_mut().filter(|lease| now < lease.until) {
            // The lease counts from the start of the write, the earliest time at which a promotion could
            // see it.
            lease.until = since + BRANCH_LEASE;
        }
    }

    pub(super) fn write_status_record(&mut self, now: Instant, io: &mut Io, witness: WitnessId) -> Next {
        let seat = io.settings.seat;
        let ranks = self
            .view
            .status_records
            .iter()
            .flatten()
            .map(|record| record.newest);
        let mut record = StatusRecord {
            stamp: self.stamp,
            addr: io.settings.addr,
            own: self.input.header.as_ref().and_then(Head::rank),
            newest: ranks.fold(self.input.highest_rank, Rank::max),
            names_histories: io.rules().hold(Rule::Ancestry)
                && (self.view.of(seat).is_some() || !rank::has_proof(&self.view, seat)),
        };

        let is_fresh = self
            .written
            .is_some_and(|(_, at)| now.since(at) < STATUS_RECORD_INTERVAL);
        if is_fresh && self.view.status_record(seat) == Some(record) {
            return Next::Done(Ok(witness));
        }

        self.stamp = self.stamp.wrapping_add(1);
        record.stamp = self.stamp;
        let block = io.settings.codec.status_record(seat, &record).to_vec();
        Next::Step(
            Step::StatusRecord(witness, record),
            io.write(Device::Witness, status_record_block(seat), block, true),
        )
    }
}
