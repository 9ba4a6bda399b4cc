//! The heartbeat. The leader writes it to the two doorbells in turn, and the other electors read
//! them in turn.
//!
//! The heartbeat only decides when an election begins. Safety does not depend on it.

use crate::bounds::{BEAT_INTERVAL, BEATS_MISSED_MIN, BLOCK_BYTES};
use crate::format::ids::{Ballot, BlockNo};
use crate::format::{Doorbell, SuperBlock};
use crate::platform::config::Basics;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};

/// What an elector does with the doorbells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// Does nothing, because there is no leader or no volume yet.
    Idle,
    /// Shows that the own ballot lives.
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

/// What a follower has read of its leader's heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Watch {
    /// The number of the last beat in each doorbell.
    beats: [Option<u64>; 2],
    /// Readings in a row that showed no new beat. They are counted instead of time, so that a disk
    /// that stalls for all hosts makes no leader seem dead.
    missed: u32,
    verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Verdict {
    /// No doorbell has shown two different beats yet.
    #[default]
    Unknown,
    Lives,
    /// The follower writes a doorbell before it judges. If neither can be written and read, the
    /// leader is not to blame, and each successor would be fenced for the same reason.
    RingDue,
    /// The next reading of the same doorbell decides, if it is valid.
    Rang,
    Dead,
}

#[derive(Clone, Debug)]
pub(super) struct Heartbeat {
    role: Role,
    step: Step,
    /// The doorbell of the next request: 0 or 1.
    bell: u8,
    watch: Watch,
    /// Writes of this elector so far.
    written: u64,
    /// A leader is dead after this many readings without a new beat.
    missed_max: u32,
    /// For each doorbell: its last request has failed, and that was reported.
    is_failing: [bool; 2],
    /// The super block may name another leader, or none.
    doubts_leader: bool,
}

impl Heartbeat {
    pub(super) fn new(silence_max: Duration) -> Self {
        let intervals = u32::try_from(silence_max.0 / BEAT_INTERVAL.0).unwrap_or(u32::MAX);
        Self {
            role: Role::Idle,
            step: Step::Pause(Instant(0)),
            bell: 0,
            watch: Watch::default(),
            written: 0,
            missed_max: intervals.max(BEATS_MISSED_MIN),
            is_failing: [false; 2],
            doubts_leader: false,
        }
    }

    pub(super) fn set_role(&mut self, role: Role) {
        if core::mem::replace(&mut self.role, role) != role {
            self.watch = Watch::default();
            if let Step::Pause(at) = &mut self.step {
                *at = Instant(0);
            }
        }
    }

    /// The watched leader, if it is taken for dead.
    pub(super) const fn dead(&self) -> Option<Ballot> {
        match self.role {
            Role::Watches(leader) if matches!(self.watch.verdict, Verdict::Dead) => Some(leader),
            _ => None,
        }
    }

    /// The watched leader, while its beats come in time.
    pub(super) const fn living(&self) -> Option<Ballot> {
        match self.role {
            Role::Watches(leader) if matches!(self.watch.verdict, Verdict::Lives) => Some(leader),
            _ => None,
        }
    }

    /// Whether a beat was missed since the last call.
    pub(super) const fn take_doubt(&mut self) -> bool {
        core::mem::replace(&mut self.doubts_leader, false)
    }

    pub(super) const fn is_writing(&self) -> bool {
        matches!(self.step, Step::Write(_))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.step {
            Step::Pause(at) if self.role != Role::Idle => Some(at),
            _ => None,
        }
    }

    fn block(&self, volume: &SuperBlock) -> BlockNo {
        BlockNo(volume.geometry.doorbell.0 + u64::from(self.bell))
    }

    /// The next disk request; a write is put into `buffer`.
    pub(super) fn poll_disk(
        &mut self,
        now: Instant,
        id: IoId,
        (config, volume): (&Basics, &SuperBlock),
        buffer: &mut [u8],
    ) -> Option<DiskRequest> {
        self.next_deadline().filter(|&at| at <= now)?;
        let (first, limit) = (self.block(volume), config.write_time_max);
        let term = match self.role {
            Role::Beats(own) => own.term,
            Role::Watches(leader) if self.watch.verdict == Verdict::RingDue => leader.term,
            Role::Watches(_) | Role::Idle => {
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
        self.written += 1;
        let bell = Doorbell {
            rid: Some(config.rid),
            ring: self.written,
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

    /// Takes the outcome of a disk request. Returns the first of several faults in a row.
    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        id: IoId,
        outcome: DiskOutcome<'_>,
        (config, volume): (&Basics, &SuperBlock),
    ) -> Option<Fault> {
        let (first, write) = (self.block(volume), self.step == Step::Write(id));
        if !write && self.step != Step::Read(id) {
            return None;
        }
        self.step = Step::Pause(now + BEAT_INTERVAL);
        let error = match outcome {
            _ if write => outcome.write_error(),
            DiskOutcome::Read(_) => None,
            DiskOutcome::Failed(error) => Some(error),
            DiskOutcome::Done => Some(DiskError::Failed),
        };
        match (self.role, outcome) {
            (Role::Watches(_), _) if write && self.watch.verdict != Verdict::RingDue => {}
            (Role::Watches(_), _) if write => {
                self.watch.verdict = error.map_or(Verdict::Rang, |_| Verdict::Unknown);
            }
            (Role::Watches(leader), DiskOutcome::Read(bytes)) => {
                let bell = Doorbell::decode(bytes, first, volume.volume, config.checksum);
                self.judge(now, leader, bell.ok());
            }
            (Role::Watches(leader), _) => self.judge(now, leader, None),
            (Role::Beats(_) | Role::Idle, _) => {}
        }
        let was_failing =
            core::mem::replace(&mut self.is_failing[usize::from(self.bell & 1)], error.is_some());
        if !matches!(self.watch.verdict, Verdict::RingDue | Verdict::Rang) {
            self.bell ^= 1;
        }
        let error = error.filter(|_| !was_failing)?;
        Some(Fault::Disk { first, write, error })
    }

    /// Takes a reading of the doorbell. `None` if the block was invalid or unreadable.
    fn judge(&mut self, now: Instant, leader: Ballot, bell: Option<Doorbell>) {
        let watch = &mut self.watch;
        let beat = bell.filter(|bell| (bell.rid, bell.term) == (Some(leader.rid), leader.term));
        let last = &mut watch.beats[usize::from(self.bell & 1)];
        if let Some(beat) = beat.filter(|beat| Some(beat.ring) != *last) {
            let lives = last.replace(beat.ring).is_some() || watch.verdict == Verdict::Lives;
            watch.verdict = if lives { Verdict::Lives } else { Verdict::Unknown };
            watch.missed = 0;
            return;
        }
        self.doubts_leader = true;
        watch.missed = watch.missed.saturating_add(1);
        match watch.verdict {
            Verdict::Rang => watch.verdict = bell.map_or(Verdict::Unknown, |_| Verdict::Dead),
            Verdict::Dead => {}
            _ if watch.missed >= self.missed_max - 1 => {
                watch.verdict = Verdict::RingDue;
                self.step = Step::Pause(now);
            }
            _ => {}
        }
    }
}
