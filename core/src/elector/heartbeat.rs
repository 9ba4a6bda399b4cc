//! The electors' disk heartbeat. It only decides when an election begins, and does not affect safety.
//!
//! The leader writes a counter (a *beat*) to the two doorbell blocks alternately, and followers read them
//! alternately. A follower also *rings* (writes) a doorbell, to report its presence, and to test that
//! writes work before it declares the leader dead. One I/O is in flight at a time.
//!
//! Reports go to the second doorbell, so the leader reads that one before it writes there. While a hardware
//! *peer signal* shows each board that the other runs, the leader may use a *slow* heartbeat, and skip most
//! writes. If a follower's signal falls, that is an *alarm*, which shortens its wait.
//!
//! A *farewell* is a report that says that the follower leaves. W is the longest time that a write may take.
//!
//! # Rules
//!
//! - **The leader writes heartbeats** from its claim to its clean stop, at a configurable interval. It
//!   alternates between two doorbells, so one bad block is harmless. Without the right to act, it continues
//!   only for twice W, so a leader that cannot renew its lease, or finish its claim or stop, is replaced.
//!   After a failed heartbeat write it checks for a successor.
//! - **A follower counts reads, not time.** After six reads without a new heartbeat it presumes the leader
//!   dead, as after a crash notice. Neither a frozen follower nor a stall of the whole disk therefore
//!   causes a fence.
//! - **A follower tests writes before it decides.** It writes both doorbells and rereads them, so a write
//!   stall on all hosts delays it as long as the leader. If both doorbells are bad, each successor would be
//!   fenced in turn, so there is no takeover until a block works again or the leader stops cleanly.
//! - **A follower reports to the leader** every 1 to 3 s by ringing the second doorbell. The leader reads
//!   that block before each heartbeat there, and counts the follower for 20 s as a *standby*: a voter that
//!   could vote or lead if the leader died. Followers report only while heartbeats arrive in the first
//!   doorbell, so reports cannot make the leader appear dead.
//! - **A leaving follower says so** in two reports, and ends when the leader has overwritten both. The
//!   leader has then stopped counting it. A disk error, a dead leader or 16 reads end that wait.
//! - **After a missed heartbeat,** a follower reads the superblock, and so detects a clean stop
//!   immediately.
//! - **A candidate withdraws if the heartbeat resumes.** A fence already requested still happens.
//! - **A sealed candidate gets the same timeout as a leader.** It may be waiting for a lease to expire, and
//!   its replacement would have to wait again.
//!
//! After an alarm, a follower overwrites both doorbells and starts an election. After the seal, it waits
//! until half the usual number of reads have shown no heartbeat, or the full number if the leader announced
//! a longer setting or none. Any heartbeat ends the candidacy.
//!
//! With a slow heartbeat, the leader reads each doorbell when a heartbeat would be due. It writes only if
//! its own heartbeat was overwritten, and to the first doorbell every 5 s, so it refutes a false alarm as
//! fast as any leader. Followers allow 120 reads without a heartbeat (12 until they have seen it alive),
//! and report every 4 to 10 s.
//!
//! Pulses on the kit's heartbeat wire slow the heartbeat too. A follower that has seen them allows only the usual
//! number of reads, and counts them from the end of the pulses. After a *stop*, it waits for no read at all.

use core::num::NonZeroU64;

use super::followers::{self, Farewell, Followers};
use crate::bounds::{ALARM_INTERVAL, BEAT_INTERVAL, BEATS_MISSED_MIN, BLOCK_BYTES};
use crate::election::PROMISE;
use crate::format::ids::{Ballot, BlockNo, Rid};
use crate::format::{Doorbell, SuperBlock};
use crate::platform::config::BaseConfig;
use crate::platform::detection::{Detection, PeerSignal};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Fault, Spares};
use crate::platform::time::{Duration, Instant};

/// This bit of a beat's number announces a slow heartbeat.
const SLOW: u64 = 1 << 63;

/// This bit says that the leader does not work: it is starting or stopping, or its disk has trouble.
const NOT_WORKING: u64 = 1 << 62;

/// The time between two slow beats.
const SLOW_INTERVAL: Duration = Duration::from_secs(5);

/// A leader with a slow heartbeat is dead after this many reads without a beat: 12 s.
const SLOW_MISSED_MAX: u32 = 120;

/// A follower of such a leader reports this many times less often.
const SLOW_REPORT_FACTOR: u8 = 4;

/// A stopped leader can leave an unread beat in each doorbell, and a late one. The next beat refutes the stop.
const BEATS_TO_REFUTE_STOP: u8 = 4;

/// Indices into `Heartbeat::is_failing`.
const WRITES: usize = 1;
const SECOND_BELL: usize = 1;

/// The pause between two beats or reads, in microseconds.
fn interval_us(detection: Detection) -> u32 {
    (detection.micros() / BEATS_MISSED_MIN).min(BEAT_INTERVAL.0 as u32)
}

/// How an elector uses the doorbells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Does nothing, because there is no leader or no volume yet.
    Idle,
    /// Writes the heartbeat of its own ballot.
    Beats(Ballot),
    /// Watches this leader.
    Watches(Ballot),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The next request is due at this time.
    Pause(Instant),
    Read(IoId),
    Write(IoId),
}

/// A follower's knowledge of its leader's heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Watch {
    /// The number of the last beat in each doorbell.
    beats: [Option<NonZeroU64>; 2],
    /// Reads in a row that showed no new beat. They are counted instead of time, so that a disk
    /// that stalls for all hosts makes no leader seem dead.
    missed: u32,
    /// The number of rings to write before the next read.
    rings_due: u8,
    /// The failure-detection time in the newest beat.
    announced: Detection,
    /// That beat has announced a slow heartbeat.
    is_slow: bool,
    /// The peer signal says that the leader is down, and the disk has not decided yet.
    is_alarmed: bool,
    /// The peer signal says that the leader has stopped, until this many more new beats are read.
    stopped_for_beats: u8,
    /// The leader has pulsed its heartbeat wire.
    has_pulsed: bool,
    /// The reads since the last beat that a pulse has excused.
    excused: u8,
    /// New beats in the first doorbell until the next report to the leader. A report overwrites a beat in
    /// the second one, which other followers can tolerate only while the first one works.
    report_after: u8,
    /// The doorbells that this follower has written successfully since the last beat.
    rung: [bool; 2],
    verdict: Verdict,
    farewell: Farewell,
    /// When the first was read of the current run of beats that say that the leader works.
    works_since: Option<Instant>,
    /// When the newest beat was read. On a leader, the newest report of a follower that would lead.
    peer_seen_at: Instant,
}

/// What a follower concludes about its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Verdict {
    /// No doorbell has shown two different beats yet, or neither doorbell works.
    #[default]
    Unknown,
    /// The heartbeat has changed once.
    Alive,
    /// The heartbeat has changed once more, so the first change was no late write.
    Confirmed,
    Dead,
}

#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    role: Role,
    step: Step,
    /// When the last request began.
    began: Instant,
    /// How long the leader's last read took. The pause before the next one is that much shorter.
    read_took: Duration,
    /// A write has waited for the platform, which reads a block to check its disk. The pause before the next
    /// check is shorter too. Evenly spaced beats keep a follower on a shared bus right behind them, so it
    /// sees a failure sooner.
    pub(super) has_awaited_check: bool,
    /// The leader has read a doorbell, and writes it next.
    has_read_bell: bool,
    followers: Followers,
    /// A follower has said farewell since the standbys were last counted.
    pub(super) has_lost_standby: bool,
    /// A read has shown a new beat or report since the kit last asked.
    pub(super) has_sign_of_life: bool,
    /// Whether a new beat or report has made the promise, until the elector takes that.
    pub(super) new_promise: Option<bool>,
    /// This elector's beats and reports make the promise.
    pub(super) promises: bool,
    /// Whether this follower would lead. `None` if its disk has trouble, so that it does not report.
    pub(super) would_lead: Option<bool>,
    /// This leader's platform does its work.
    pub(super) is_working: bool,
    /// This follower has reported since its last farewell, so its leader may count on it.
    has_reported: bool,
    /// Whether the next request is for the second doorbell.
    is_second_bell: bool,
    watch: Watch,
    /// Writes of this elector so far.
    written: u64,
    detection: Detection,
    /// The platform allows a slow heartbeat. It is used only while the peer signal says `Alive`.
    pub(super) may_slow_down: bool,
    peer_signal: PeerSignal,
    /// The heartbeat stays fast until this time, because a follower has suspected a failure.
    fast_until: Instant,
    /// When the next slow beat is due.
    slow_beat_at: Instant,
    /// Microseconds of beat intervals since the follower table was last aged.
    round_us: u32,
    /// The last request has failed, and that was reported. The first index is 0 for reads and 1 for writes,
    /// and the second is the doorbell.
    is_failing: [[bool; 2]; 2],
    /// A beat was missed, so the superblock may name another leader, or none.
    missed_beat: bool,
}

impl Heartbeat {
    pub(super) fn new(silence_max: Duration) -> Self {
        Self {
            role: Role::Idle,
            step: Step::Pause(Instant(0)),
            began: Instant(0),
            read_took: Duration::ZERO,
            has_awaited_check: false,
            has_read_bell: false,
            followers: Followers::default(),
            has_lost_standby: false,
            has_sign_of_life: false,
            new_promise: None,
            promises: false,
            would_lead: Some(true),
            is_working: true,
            has_reported: false,
            is_second_bell: false,
            watch: Watch::default(),
            written: 0,
            detection: Detection::of(silence_max),
            may_slow_down: false,
            peer_signal: PeerSignal::Unknown,
            fast_until: Instant(0),
            slow_beat_at: Instant(0),
            round_us: 0,
            is_failing: [[false; 2]; 2],
            missed_beat: false,
        }
    }

    /// Changes the role. All that was learned in the previous one is forgotten.
    pub(super) fn set_role(&mut self, role: Role) {
        if core::mem::replace(&mut self.role, role) != role {
            (self.watch, self.followers, self.has_read_bell) = Default::default();
            self.wake();
        }
    }

    const fn wake(&mut self) {
        if let Step::Pause(at) = &mut self.step {
            *at = Instant(0);
        }
    }

    /// The peer signal says that the leader is down. Two rings erase its last beats, so that any beat
    /// after them refutes the signal.
    pub(super) const fn raise_alarm(&mut self) {
        if self.live_leader().is_some() {
            let watch = &mut self.watch;
            watch.is_alarmed = true;
            watch.is_slow = false;
            watch.missed = 0;
            watch.rings_due = 2;
            self.wake();
        }
    }

    pub(super) const fn set_peer_signal(&mut self, signal: PeerSignal) {
        let was_pulsing = matches!(
            core::mem::replace(&mut self.peer_signal, signal),
            PeerSignal::Pulsing
        );
        if matches!(signal, PeerSignal::Pulsing) {
            self.watch.has_pulsed = true;
        } else if was_pulsing && self.watch.is_slow {
            // The count of missed beats begins now, not at the next read.
            self.wake();
        }
    }

    /// The peer signal says that the leader has stopped.
    pub(super) const fn note_stop(&mut self) {
        if self.live_leader().is_some() {
            self.watch.stopped_for_beats = BEATS_TO_REFUTE_STOP;
            self.watch.is_alarmed = false;
        }
    }

    pub(super) const fn is_beating(&self) -> bool {
        matches!(self.role, Role::Beats(_))
    }

    /// Makes a follower tell its leader that it leaves. The leader would otherwise count it for 20 s.
    pub(super) const fn begin_farewell(&mut self) {
        if core::mem::replace(&mut self.has_reported, false) {
            self.watch.farewell = Farewell::BEGUN;
        }
    }

    /// Whether this follower is still telling a live leader that it leaves.
    pub(super) const fn is_saying_farewell(&self) -> bool {
        self.watch.farewell.is_running() && self.live_leader().is_some()
    }

    /// Whether only the peer signal says that the leader is dead. That allows an election, but no fence.
    pub(super) const fn is_alarmed(&self) -> bool {
        self.watch.is_alarmed
    }

    /// The watched leader, if it is presumed dead or reported down.
    pub(super) const fn dead(&self) -> Option<Ballot> {
        match self.role {
            Role::Watches(leader) if self.watch.stopped_for_beats > 0 => Some(leader),
            Role::Watches(leader) if self.is_alarmed() || matches!(self.watch.verdict, Verdict::Dead) => {
                Some(leader)
            }
            _ => None,
        }
    }

    /// The watched leader, while its beats come in time.
    pub(super) const fn live_leader(&self) -> Option<Ballot> {
        match self.role {
            Role::Watches(leader) if matches!(self.watch.verdict, Verdict::Alive | Verdict::Confirmed) => {
                Some(leader)
            }
            _ => None,
        }
    }

    /// Whether the heartbeat of the live leader has changed more than once.
    pub(super) const fn is_confirmed_alive(&self) -> bool {
        matches!(self.watch.verdict, Verdict::Confirmed)
    }

    /// For how long the live leader's beats have said that it works, without interruption.
    pub(super) fn leader_work_time(&self) -> Duration {
        match (self.watch.works_since, self.live_leader(), self.dead()) {
            (Some(since), Some(_), None) => self.watch.peer_seen_at.since(since),
            _ => Duration::ZERO,
        }
    }

    /// When a follower last read a new beat, or a leader a report of a follower that would lead.
    pub(super) const fn peer_seen_at(&self) -> Instant {
        self.watch.peer_seen_at
    }

    /// The followers that have recently reported to this leader.
    pub(super) fn standbys(&self, needed: u16) -> Spares {
        self.followers.standbys(needed)
    }

    /// Whether a beat was missed since the last call.
    pub(super) const fn take_missed_beat(&mut self) -> bool {
        core::mem::replace(&mut self.missed_beat, false)
    }

    pub(super) const fn is_writing(&self) -> bool {
        matches!(self.step, Step::Write(_))
    }

    /// Whether the last write to each doorbell has failed.
    pub(super) fn cannot_write(&self) -> bool {
        self.is_failing[WRITES] == [true; 2]
    }

    /// Whether this request is for a doorbell that keeps failing while the other works.
    pub(super) fn is_for_bad_doorbell(&self, id: IoId) -> bool {
        let is_write = self.step == Step::Write(id);
        let is_failing = self.is_failing[usize::from(is_write)];
        (is_write || self.step == Step::Read(id)) && is_failing == [!self.is_second_bell, self.is_second_bell]
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.step {
            Step::Pause(at) if self.role != Role::Idle => Some(at),
            _ => None,
        }
    }

    fn block(&self, volume: &SuperBlock) -> BlockNo {
        BlockNo(volume.geometry.doorbell.0 + u64::from(self.is_second_bell))
    }

    /// Whether a leader reads the next doorbell for reports before it overwrites it. It does not while
    /// writes to the second doorbell fail, because a stale report would stay there.
    fn reads_before_beat(&self, now: Instant) -> bool {
        (self.is_second_bell || self.is_slow(now))
            && !self.has_read_bell
            && !self.is_failing[WRITES][SECOND_BELL]
    }

    /// Whether a leader skips the beats that would only replace its own.
    fn is_slow(&self, now: Instant) -> bool {
        let is_allowed = match self.peer_signal {
            PeerSignal::Alive => self.may_slow_down,
            // Pulses are too rare for a shorter failure-detection time than the default.
            PeerSignal::Pulsing => interval_us(self.detection) == BEAT_INTERVAL.0 as u32,
            _ => false,
        };
        is_allowed && self.is_working && now >= self.fast_until && self.is_failing == [[false; 2]; 2]
    }

    /// The pause between two requests. A follower does not read faster than its leader writes.
    fn interval(&self) -> Duration {
        match self.role {
            Role::Watches(_) if self.watch.is_slow => BEAT_INTERVAL,
            Role::Watches(_) => Duration(interval_us(self.detection.for_leader(self.watch.announced)).into()),
            Role::Beats(_) | Role::Idle => Duration(interval_us(self.detection).into()),
        }
    }

    /// The watched leader is dead after this many reads without a new beat.
    fn missed_max(&self) -> u32 {
        let detection = self.detection.for_leader(self.watch.announced);
        let usual = detection.micros() / interval_us(detection);
        match (self.watch.is_alarmed, self.watch.is_slow) {
            // An alarm halves the wait, unless the leader has announced a longer setting, or none. That
            // leaves at least three reads, and a healthy leader rewrites both doorbells in the time of two.
            (true, _) if detection == self.detection && self.watch.announced != Detection::default() => {
                usual / 2
            }
            (false, true) if self.watch.has_pulsed => usual,
            (false, true) if self.live_leader().is_some() => SLOW_MISSED_MAX + usual - BEATS_MISSED_MIN,
            // After a cold start the beats may be old. A live leader answers the first report at once.
            (false, true) => usual + BEATS_MISSED_MIN,
            _ => usual,
        }
    }

    /// Whether `poll_disk` would return a write.
    pub(super) fn is_write_due(&self, now: Instant) -> bool {
        let writes = match self.role {
            Role::Beats(_) => !self.reads_before_beat(now),
            Role::Watches(_) | Role::Idle => self.watch.rings_due > 0,
        };
        writes && self.next_deadline().is_some_and(|at| at <= now)
    }

    /// The next disk request; a write is put into `buffer`.
    pub(super) fn poll_disk(
        &mut self,
        now: Instant,
        id: IoId,
        config: &BaseConfig,
        volume: &SuperBlock,
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        if self.next_deadline().is_none_or(|at| at > now) {
            return None;
        }

        let first = self.block(volume);
        let limit = config.write_time_max;
        self.began = now;
        let written = self.written + 1;
        let promise = if self.promises { PROMISE } else { 0 };
        // A leader writes a beat, and a follower a farewell or a report. If none is due, the doorbell is
        // read.
        let (term, ring) = match self.role {
            Role::Beats(own) if !self.reads_before_beat(now) => {
                let slow = if self.is_slow(now) { SLOW } else { 0 };
                let not_working = if self.is_working { 0 } else { NOT_WORKING };
                (
                    own.term,
                    written | self.detection.announcement() | slow | not_working | promise,
                )
            }
            Role::Watches(leader) if self.watch.rings_due > 0 && self.is_saying_farewell() => {
                (leader.term, followers::FAREWELL)
            }
            Role::Watches(leader) if self.watch.rings_due > 0 => {
                self.has_reported = true;
                (
                    leader.term,
                    followers::ring_number(written, self.would_lead == Some(true)) | promise,
                )
            }
            _ => {
                self.step = Step::Read(id);
                let count = 1;
                return Some(DiskRequest::Read {
                    id,
                    first,
                    count,
                    limit,
                });
            }
        };

        self.written = written;
        let bell = Doorbell {
            rid: Some(config.rid),
            ring,
            term,
        };
        bell.encode(first, volume.volume, config.checksum, &mut buffer[..BLOCK_BYTES]);
        self.step = Step::Write(id);
        Some(DiskRequest::Write {
            id,
            first,
            count: 1,
            durable: true,
            limit,
        })
    }

    /// Handles a disk completion, and schedules the next request. Of consecutive faults, returns only the
    /// first.
    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        id: IoId,
        outcome: DiskOutcome<'_>,
        config: &BaseConfig,
        volume: &SuperBlock,
    ) -> Option<Fault> {
        let first = self.block(volume);
        let write = self.step == Step::Write(id);
        if !write && self.step != Step::Read(id) {
            return None;
        }

        let bell = usize::from(self.is_second_bell);
        let error = if write {
            outcome.write_error()
        } else {
            match outcome {
                DiskOutcome::Read(_) => None,
                DiskOutcome::Failed(error) => Some(error),
                DiskOutcome::Done => Some(DiskError::Failed),
            }
        };
        let took = now.since(self.began);
        let found = match outcome {
            DiskOutcome::Read(bytes) => Doorbell::decode(bytes, first, volume.volume, config.checksum).ok(),
            _ => None,
        };

        // Each role handles the result, and may move the time from which the next pause counts.
        self.has_read_bell = false;
        let mut pause_from = now;
        match self.role {
            Role::Watches(_) if write => {
                self.watch.rung[bell] = self.watch.rings_due > 0 && error.is_none();
                self.watch.rings_due = self.watch.rings_due.saturating_sub(1);
                if error.is_none() {
                    // The ring may have erased a beat. The next one takes as long as the ring took.
                    pause_from += took.times(2).min(config.write_time_max);
                }
            }
            // A read that began before an alarm may show the last beat of a dead leader.
            Role::Watches(leader) if self.watch.rings_due == 0 => {
                self.handle_follower_read(now, leader, found, config.rid);
            }
            Role::Beats(own) if !write => {
                self.has_read_bell = self.handle_leader_read(now, own, found);
                self.read_took = took;
            }
            Role::Beats(_) => {
                if !self.is_second_bell {
                    self.slow_beat_at = now + SLOW_INTERVAL;
                }
                // The next beat follows a read. Shorten the pause by its time, to keep the beats evenly
                // spaced.
                if !self.is_second_bell || core::mem::take(&mut self.has_awaited_check) {
                    pause_from = now.back(self.read_took.min(self.interval()));
                }
            }
            Role::Watches(_) | Role::Idle => {}
        }

        // A write that is due follows without a pause. After a read, it goes to the same doorbell.
        let was_failing = core::mem::replace(&mut self.is_failing[usize::from(write)][bell], error.is_some());
        let writes_next = self.watch.rings_due > 0 || self.has_read_bell;
        self.step = Step::Pause(if writes_next {
            now
        } else {
            pause_from + self.interval()
        });
        if write || !writes_next {
            self.next_bell();
        }

        let error = error?;
        // Each further request could take W.
        self.watch.farewell = Farewell::default();
        (!was_failing).then_some(Fault::Disk { first, write, error })
    }

    /// Switches to the other doorbell, and ages the follower table when that is due.
    fn next_bell(&mut self) {
        const ROUND_US: u32 = 2 * BEAT_INTERVAL.0 as u32;
        self.is_second_bell = !self.is_second_bell;
        // Followers with a longer detection time report at the default rate, so age the table at that rate.
        self.round_us += interval_us(self.detection);
        if self.round_us >= ROUND_US {
            self.round_us -= ROUND_US;
            self.followers.age();
        }
    }

    /// Handles the leader's read of a doorbell. Returns whether a beat is due there.
    fn handle_leader_read(&mut self, now: Instant, own: Ballot, found: Option<Doorbell>) -> bool {
        // Overwrite a block that is invalid, or that belongs to another term.
        let Some(Doorbell {
            rid: Some(rid), ring, ..
        }) = found.filter(|found| found.term == own.term)
        else {
            return true;
        };
        // A slow leader replaces its own beat only to announce that it is slow, or when the next slow beat
        // is due.
        if rid == own.rid {
            return !self.is_slow(now)
                || ring & SLOW == 0
                || (!self.is_second_bell && now >= self.slow_beat_at);
        }

        if self.is_second_bell {
            self.followers.note(rid, ring);
            self.has_sign_of_life = true;
            if ring == followers::FAREWELL {
                self.has_lost_standby = true;
            } else {
                self.new_promise = Some(ring & PROMISE != 0);
            }
            if followers::would_lead(ring) {
                self.watch.peer_seen_at = now;
            }
        } else {
            // Only a follower that suspects a failure rings the first doorbell. It then ignores its peer
            // signal for a while.
            self.fast_until = now + ALARM_INTERVAL.times(2);
        }
        true
    }

    /// Handles a follower's read of a doorbell. `found` is `None` if the block was invalid or unreadable.
    ///
    /// Before its last two reads, the follower rings both doorbells. If writes stall for the leader, they
    /// stall for the follower too, which gives the leader time. If neither doorbell works, the leader is
    /// never presumed dead, because every successor would be fenced as well.
    fn handle_follower_read(&mut self, now: Instant, leader: Ballot, found: Option<Doorbell>, own: Rid) {
        let missed_max = self.missed_max();
        let watch = &mut self.watch;
        let bell = usize::from(self.is_second_bell);
        let beat = found.filter(|found| (found.rid, found.term) == (Some(leader.rid), leader.term));
        // A leader counts its writes from 1.
        let ring = beat.and_then(|beat| NonZeroU64::new(beat.ring));
        let new_beat = ring.filter(|&ring| Some(ring) != watch.beats[bell]);

        if let Some(ring) = new_beat {
            // The first beat that is found in a doorbell may be old. Only a change shows that the leader
            // writes.
            let has_changed = watch.beats[bell].replace(ring).is_some();
            if has_changed {
                self.has_sign_of_life = true;
                self.new_promise = Some(ring.get() & PROMISE != 0);
            }
            watch.verdict = match (watch.verdict, has_changed) {
                (Verdict::Alive | Verdict::Confirmed, true) => Verdict::Confirmed,
                (Verdict::Unknown | Verdict::Dead, true) => Verdict::Alive,
                (Verdict::Dead, false) => Verdict::Unknown,
                (verdict, false) => verdict,
            };

            let works = has_changed && ring.get() & NOT_WORKING == 0;
            watch.works_since = works.then_some(watch.works_since.unwrap_or(now));
            watch.peer_seen_at = now;

            watch.missed = 0;
            watch.excused = 0;
            watch.rung = [false; 2];
            watch.is_alarmed = false;
            watch.stopped_for_beats = watch.stopped_for_beats.saturating_sub(1);
            watch.announced = Detection::announced_in(ring.get());
            watch.is_slow = ring.get() & SLOW != 0;
        }

        // Decide whether a report follows this read. It always goes to the second doorbell.
        if watch.farewell.is_running() {
            watch.rings_due = watch
                .farewell
                .note_read(self.is_second_bell && ring.is_some())
                .into();
        } else if new_beat.is_some() || (watch.is_slow && ring.is_some()) {
            // A slow leader answers each report with a beat, so a new follower reports until it has seen two.
            let is_known = watch.verdict == Verdict::Confirmed;
            if !self.is_second_bell {
                watch.report_after = watch.report_after.saturating_sub(1);
            } else if watch.report_after == 0 && (is_known || watch.is_slow) && self.would_lead.is_some() {
                // The factor is 0 until a slow leader is confirmed, so that the next report is due at once.
                let factor = if watch.is_slow {
                    SLOW_REPORT_FACTOR * u8::from(is_known)
                } else {
                    1
                };
                watch.rings_due = 1;
                watch.report_after = factor * followers::rounds_to_report(own, self.written);
            }
        }

        if new_beat.is_some() {
            return;
        }
        // The leader may have stopped cleanly, which only the superblock shows.
        self.missed_beat = true;
        if watch.verdict == Verdict::Dead {
            return;
        }

        // A pulse replaces a beat, but not for ever, because a loose wire can fake pulses.
        let is_pulsing = self.peer_signal == PeerSignal::Pulsing;
        if is_pulsing && watch.is_slow && u32::from(watch.excused) < SLOW_MISSED_MAX {
            watch.excused += 1;
            watch.missed = 0;
            return;
        }

        watch.missed += 1;
        // The match is on the reads that are left. One more is allowed, because the last one may be of a bad
        // doorbell.
        match (missed_max + 1).saturating_sub(watch.missed) {
            // This doorbell has taken a ring and is readable, so a live leader could have written it too.
            0 | 1 if found.is_some() && watch.rung[bell] => {
                watch.verdict = Verdict::Dead;
                watch.is_alarmed = false;
            }
            // Neither doorbell works, so the missing beats prove nothing. Count again.
            0 => {
                watch.missed = 0;
                watch.verdict = Verdict::Unknown;
                watch.is_alarmed = false;
            }
            // Ring each doorbell before its last read. An alarm has already rung both.
            3 | 4 if !watch.is_alarmed => watch.rings_due = 1,
            _ => {}
        }
    }
}
