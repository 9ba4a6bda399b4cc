//! Monitors the witness, the shared device that breaks ties between the two hosts.
//!
//! `Mirror` runs a periodic *check*. It reads the witness's label, both hosts' status records and
//! histories, and, while the replica is paired, the peer's claim slot. It then rewrites this host's histories
//! and status record if needed, but never a claim slot. This shows whether the witness is healthy and really
//! shared, and whether the peer has claimed the right to run standalone.
//!
//! A *promotion* is an operator's forced failover, which a host may learn of only from the witness.

mod claim;
mod proof;
mod publish;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, DiskOutcome, Duration, Instant, IoId};

pub(crate) use claim::{Claim, ClaimOutcome};
pub(crate) use publish::Activity;

use self::proof::InheritedProof;
use self::publish::BranchLease;
use crate::blocks::{
    LABELS, Label, SeatHistories, StatusRecord, WitnessView, nth_block, other, seat_history_block,
};
use crate::history::{BranchId, History};
use crate::io::{Device, Io};
use crate::report::WitnessTrouble;
use crate::rules::{Head, Rank, Reading, Standing, WitnessId};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// In-sync hosts are connected, and need the witness only after a failure.
const IN_SYNC_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The election stops using a witness that takes longer than this, for at least `SLOW_COOLDOWN`.
pub(crate) const SLOW_AFTER: Duration = Duration::from_millis(250);
const SLOW_COOLDOWN: Duration = Duration::from_secs(3);

/// An election takes about 50 transfers. Above this mean latency, it uses each host's local copy of the
/// election blocks (its *shadow*) instead.
const MEAN_LATENCY_MAX: Duration = Duration::from_millis(20);

/// Even a replica that is confirmed to start (C19) waits up to this long for the first check, which could
/// show that it is out of date.
const FIRST_CHECK_TIME: Duration = Duration::from_secs(1);

/// Each process counts its stamps up from a random number. So a status record whose stamp is up to this
/// much higher was written later by the same process.
const STAMPS_MAX: u64 = 1 << 32;

/// The id of a witness, and the stamp of a status record on it.
type RecordStamp = (WitnessId, u64);

/// A check's I/O, in order: the metadata, the peer's claim slot if the replica is paired, and then the writes
/// that are due.
#[derive(Clone, Copy, Debug)]
enum Step {
    Metadata,
    Slot(WitnessId, Head),
    Histories(WitnessId),
    StatusRecord(WitnessId, StatusRecord),
}

#[derive(Debug)]
struct Check {
    step: Step,
    transfer: IoId,
    since: Instant,
    /// The status record that the peer reported having written before the check began.
    expected: Option<RecordStamp>,
    began_at: Instant,
}

/// What a check does next.
enum Next {
    Step(Step, IoId),
    Done(Result<WitnessId, WitnessTrouble>),
}

/// The host state that a check depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CheckInput {
    pub(crate) header: Option<Head>,
    pub(crate) highest_rank: Rank,
    pub(crate) peer_record: Option<RecordStamp>,
    pub(crate) is_in_sync: bool,
    pub(crate) tip: Option<BranchId>,
    pub(crate) coarse_revision: u64,
    pub(crate) activity: Activity,
    pub(crate) has_diverged: bool,
}

impl CheckInput {
    fn open_branch(&self) -> Option<BranchId> {
        match self.activity {
            Activity::LeadingStandalone => self.tip,
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Witness {
    is_open: bool,
    /// The result of the last check.
    state: Result<WitnessId, WitnessTrouble>,
    check: Option<Check>,
    check_at: Instant,
    /// The input of the last check. A change triggers the next one.
    input: CheckInput,
    /// The replica's history when the last check began.
    history: Option<History>,
    pub(crate) view: WitnessView,
    /// The content of a [`Step::Histories`].
    publishing: Option<SeatHistories>,
    lease: Option<BranchLease>,
    /// The local status record, and when it was written.
    written: Option<(StatusRecord, Instant)>,
    stamp: u64,
    /// Whether the last check has found the status record that the peer reported having written, which
    /// proves that both hosts use the same device (C8). `None` if the peer had reported none.
    pub(crate) is_shared: Option<bool>,
    pub(crate) inherited: InheritedProof,
    /// An epoch that the peer has claimed.
    pub(crate) peer_claimed_epoch: Option<u64>,
    /// The witness counts as slow until then.
    slow_until: Instant,
    /// An exponential moving average.
    mean_latency: Duration,
    /// The end of the wait for the first check. Zero once a check has finished.
    checked_by: Instant,
    /// When there were last signs of a promotion that `view` may not show. The next check to start clears
    /// this when it ends.
    suspected_at: Option<Instant>,
}

impl Witness {
    pub(crate) fn new(now: Instant, stamp: u64) -> Self {
        Self {
            is_open: false,
            state: Err(WitnessTrouble::Fails),
            check: None,
            check_at: now,
            input: CheckInput::default(),
            history: None,
            view: WitnessView::default(),
            publishing: None,
            lease: None,
            written: None,
            stamp,
            is_shared: None,
            inherited: InheritedProof::default(),
            peer_claimed_epoch: None,
            slow_until: now,
            mean_latency: Duration::ZERO,
            checked_by: now + FIRST_CHECK_TIME,
            suspected_at: None,
        }
    }

    pub(crate) fn set_open(&mut self, now: Instant, is_open: bool) {
        *self = Self {
            is_open,
            checked_by: self.checked_by,
            lease: self.lease,
            inherited: core::mem::take(&mut self.inherited),
            ..Self::new(now, self.stamp)
        };
    }

    /// `None` unless the last check has succeeded.
    pub(crate) fn id(&self) -> Option<WitnessId> {
        self.state.ok()
    }

    pub(crate) fn own_record(&self) -> Option<RecordStamp> {
        Some((self.id()?, self.written?.0.stamp))
    }

    /// Whether the first check has finished, or the wait for it has timed out.
    pub(crate) fn was_checked(&self, now: Instant) -> bool {
        now >= self.checked_by
    }

    /// Checks at once, because there are signs of a promotion.
    pub(crate) const fn suspect_promotion(&mut self, now: Instant) {
        if self.is_open {
            self.suspected_at = Some(now);
        }
    }

    pub(crate) const fn suspects_promotion(&self) -> bool {
        self.suspected_at.is_some()
    }

    pub(crate) fn fault(&self, now: Instant) -> Option<WitnessTrouble> {
        let hangs = self
            .check
            .as_ref()
            .is_some_and(|check| now.since(check.since) > SLOW_AFTER);
        let not_shared = (self.is_shared == Some(false)).then_some(WitnessTrouble::NotShared);
        let slow = (hangs || now < self.slow_until).then_some(WitnessTrouble::Slow);
        self.state.err().or(not_shared).or(slow)
    }

    /// Whether the election should use the witness, as far as this host can tell.
    pub(crate) fn is_usable(&self, now: Instant) -> bool {
        self.fault(now).is_none() && self.mean_latency <= MEAN_LATENCY_MAX
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        // A new sample has a weight of one quarter. The cap limits the effect of a single stall.
        self.mean_latency = Duration((3 * self.mean_latency.0 + latency.min(SLOW_AFTER).0) / 4);
    }

    /// A request of the election has failed, or takes too long.
    pub(crate) fn mark_slow(&mut self, now: Instant) {
        self.slow_until = now + SLOW_COOLDOWN;
        self.check_at = now;
    }

    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io, input: CheckInput, history: Option<&History>) {
        let has_changed = self.state.is_ok() && input != self.input;
        if self.is_open
            && self.check.is_none()
            && (now >= self.check_at || has_changed || self.suspects_promotion())
        {
            // One read covers the first label, both status records and both seats' histories.
            let count = seat_history_block(SeatNumber::Two).0 + 1 - LABELS[0].0;
            self.input = input;
            self.history = history.cloned();
            self.check = Some(Check {
                step: Step::Metadata,
                transfer: io.read(Device::Witness, LABELS[0], count as u32),
                since: now,
                expected: input.peer_record,
                began_at: now,
            });
        }
    }

    pub(crate) fn handle(&mut self, now: Instant, io: &mut Io, id: IoId, outcome: DiskOutcome<'_>) {
        let Some(check) = self.check.take_if(|check| check.transfer == id) else {
            return;
        };

        self.record_latency(now.since(check.since));
        if now.since(check.since) > SLOW_AFTER {
            self.slow_until = now + SLOW_COOLDOWN;
        }

        let next = match (check.step, outcome) {
            (Step::Metadata, DiskOutcome::Read(bytes)) => self.read_metadata(now, io, bytes, check.expected),
            (Step::Slot(witness, header), DiskOutcome::Read(bytes)) => {
                self.check_peer_slot(now, io, bytes, witness, &header)
            }
            (Step::Histories(witness), DiskOutcome::Done) => {
                self.histories_written(now, check.since, io);
                self.write_status_record(now, io, witness)
            }
            (Step::StatusRecord(witness, record), DiskOutcome::Done) => {
                self.view.status_records[io.settings.seat.index() as usize] = Some(record);
                self.written = Some((record, now));
                Next::Done(Ok(witness))
            }
            _ => Next::Done(Err(WitnessTrouble::Fails)),
        };

        match next {
            Next::Step(step, transfer) => {
                let since = now;
                self.check = Some(Check {
                    step,
                    transfer,
                    since,
                    ..check
                });
            }
            Next::Done(state) => {
                // A check that began before the suspicion may have read the witness before the promotion wrote
                // to it.
                self.suspected_at.take_if(|at| *at <= check.began_at);
                if state.is_err() {
                    self.written = None;
                }

                let interval = match state {
                    Ok(_) if self.input.is_in_sync && self.is_usable(now) => IN_SYNC_CHECK_INTERVAL,
                    _ => CHECK_INTERVAL,
                };
                self.state = state;
                self.check_at = now + interval;
                self.checked_by = Instant(0);
            }
        }
    }

    fn read_metadata(
        &mut self,
        now: Instant,
        io: &mut Io,
        bytes: &[u8],
        expected: Option<RecordStamp>,
    ) -> Next {
        let codec = io.settings.codec;
        let Some(Label::Witness(Some(witness))) = codec.read_label(LABELS[0], nth_block(bytes, 0)) else {
            return Next::Done(Err(WitnessTrouble::Invalid));
        };
        self.view = codec.read_witness(|at: BlockNo| nth_block(bytes, (at.0 - LABELS[0].0) as usize));

        let theirs = self.view.status_record(other(io.settings.seat));
        // C8: a clone has the same id, but lacks the record that the peer has written since it was made.
        // The peer reported its stamp before this read began, so a shared witness has that record or a
        // later one.
        self.is_shared = expected.map(|(id, stamp)| {
            id == witness && theirs.is_some_and(|record| record.stamp.wrapping_sub(stamp) < STAMPS_MAX)
        });
        self.inherited.note_check(self.is_shared);
        if self.state != Ok(witness) {
            self.peer_claimed_epoch = None;
        }

        match self
            .input
            .header
            .filter(|header| header.standing == Standing::Paired)
        {
            Some(header) => {
                let read = io.read(Device::Witness, claim::peer_slot(io, &header), 1);
                Next::Step(Step::Slot(witness, header), read)
            }
            None => self.publish(now, io, witness),
        }
    }

    fn check_peer_slot(
        &mut self,
        now: Instant,
        io: &mut Io,
        bytes: &[u8],
        witness: WitnessId,
        header: &Head,
    ) -> Next {
        let found = io.settings.codec.read_slot(claim::peer_slot(io, header), bytes);
        let Some(found) = found.filter(|found| found.witness == witness) else {
            return Next::Done(Err(WitnessTrouble::Invalid));
        };

        let rules = io.rules();
        // This only keeps the host from attempting a claim that it would lose. Safety does not depend on
        // it, because a claim reads the slot itself.
        if rules.may_claim_at(header, witness) && !rules.passes(Reading::Before, header, found) {
            self.peer_claimed_epoch = Some(header.epoch);
        }
        self.publish(now, io, witness)
    }
}
