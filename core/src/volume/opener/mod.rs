//! The state machine that opens a volume at boot, and formats the disk if needed:
//!
//! 1. Read the superblock. If it is valid, go to step 6.
//! 2. Scan the disk (the *survey*), and reread the superblock. Stop unless it is blank or half formatted.
//! 3. Take the format lock. From here on, *control reads* of the lock block prove that reads work.
//! 4. Repeat steps 1 and 2, because any time may have passed, and their reads had no such proof.
//! 5. Write the store, and then the volume, with the superblock last.
//! 6. Erase the lock blocks.

mod results;

use super::control_reads::{ControlRate, SURVEY_READ_BLOCKS_MAX};
use super::lock::Lock;
use super::survey::Survey;
use super::{OpenError, Slot, VolumePlan};
use crate::bounds::BLOCK_BYTES;
use crate::format::LogEntry;
use crate::format::ids::Term;
use crate::platform::checksum::Checksum;
use crate::platform::read_mark::ReadMark;
use crate::platform::time::earliest;
use crate::superblock::SuperReader;
use crate::{
    Ballot, BlockNo, Config, DiskRequest, Duration, FenceParam, FenceRequest, Instant, IoId, NewVolume,
    SuperBlock, VolumeId, VolumeKey,
};

/// A volume that is ready for a `Mount` or an `Elector`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Opened {
    /// Its superblock. The geometry of an existing volume may differ from the plan.
    pub state: SuperBlock,
    /// This opener formatted the disk. After a power cut, it may be that neither board reports this.
    pub was_formatted: bool,
}

/// What the platform does next for an [`Opener`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Step {
    /// Start this request, and pass its completion to [`Opener::handle_disk`].
    Disk(DiskRequest),
    /// Fence the other board, and pass the outcome to [`Opener::handle_fence`].
    Fence(FenceRequest),
    /// Poll again after the next input, or at this time.
    Wait(Option<Instant>),
    /// The opener has ended, and has no disk request in flight.
    Done(Result<Opened, OpenError>),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Reads the superblock, before the disk scan or after it.
    Supers {
        is_surveyed: bool,
    },
    Survey,
    /// Reads the other board's lock block.
    Watch,
    /// `until` is set when the platform has the request.
    Fence {
        victim: LogEntry,
        until: Option<Instant>,
    },
    /// Zeroes the blocks below this one, downwards, so that the old content's signatures go last.
    Erase {
        below: u64,
    },
    #[cfg(feature = "store")]
    FormatStore {
        step: u64,
    },
    FormatVolume {
        step: u64,
    },
    /// Reads a lock block, or erases it.
    Unlock {
        slot: Slot,
        erases: bool,
    },
    Done(Result<(), OpenError>),
}

/// Pending I/O on this board's lock block, which has priority over the stage's I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Renewal {
    None,
    /// The next renewal begins at this time.
    At(Instant),
    /// A control read must first show that the block still has this board's last write.
    Check,
    /// The block must be written, to request, renew or release the lock.
    Write,
}

/// What a read is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// The current stage needs its content.
    Stage,
    /// The read ends with this board's lock block, and must return what was last written there.
    Control,
}

/// Opens a volume, and formats the disk first if it is blank or its format is unfinished.
///
/// This is safe while the other board does the same, and with a power cut at any write. The opener
/// has one disk request in flight at a time. A formatted disk costs four reads. It formats only after
/// its reads have returned a block that it wrote, so a broken driver cannot make a volume look blank.
#[derive(Clone, Debug)]
pub struct Opener {
    stage: Stage,
    renewal: Renewal,
    issued: Option<DiskRequest>,
    /// What the issued read is for.
    purpose: Purpose,
    /// The number of requests so far, which is also the next one's id.
    requests: u32,
    /// The stage issues nothing before this time. Renewals continue.
    paused_until: Instant,
    transfer_blocks: u32,
    write_time_max: Duration,
    /// `None` if the board cannot fence.
    fence_time_max: Option<Duration>,
    checksum: Checksum,
    holds_lock: bool,
    /// A control read has mismatched once. A second mismatch is an error.
    has_lost_lock: bool,
    /// A survey has found a disk that is neither blank nor half formatted.
    must_erase: bool,
    /// Whether a blank disk is formatted even without `erasing`.
    formats_blank: bool,
    /// The board to fence before an erasure. `None` forbids the erasure.
    peer: Option<FenceParam>,
    /// `None` if the opener may not write.
    lock: Option<Lock>,
    survey: Survey,
    plan: VolumePlan,
    /// The new volume, until one is found on the disk.
    opened: Opened,
    supers: SuperReader,
}

impl Opener {
    /// An opener for the board in this slot. `volume`, `key` and the rid of `config` are fresh
    /// random bytes. Only a voter formats: without `config.voter`, this is [`inspect`](Self::inspect).
    pub fn new(plan: VolumePlan, slot: Slot, config: &Config, volume: VolumeId, key: VolumeKey) -> Self {
        let ballot = Ballot {
            term: Term(1),
            rid: config.rid,
        };
        let voter = config.voter.as_ref();
        let mut supers = SuperReader::new(None);
        supers.start();

        Self {
            stage: Stage::Supers { is_surveyed: false },
            renewal: Renewal::None,
            issued: None,
            purpose: Purpose::Stage,
            requests: 0,
            paused_until: Instant(0),
            transfer_blocks: config.transfer_blocks.max(1),
            write_time_max: config.write_time_max,
            fence_time_max: voter
                .filter(|voter| voter.can_fence)
                .map(|voter| voter.fence_time_max),
            checksum: config.checksum,
            holds_lock: false,
            has_lost_lock: false,
            must_erase: false,
            formats_blank: true,
            peer: None,
            lock: voter.map(|voter| Lock::new(slot, voter.entry(&config.into(), ballot))),
            survey: Survey::default(),
            plan,
            opened: Opened {
                state: plan.super_block(volume, key),
                was_formatted: false,
            },
            supers,
        }
    }

    /// An opener that only reads, and so reports a blank disk or an unfinished format.
    pub fn inspect(plan: VolumePlan, config: &Config) -> Self {
        let mut opener = Self::new(plan, Slot::First, config, VolumeId([0; 16]), VolumeKey([0; 32]));
        opener.lock = None;
        opener
    }

    /// Also formats a disk that is foreign, is corrupt or has bad blocks, and **destroys its data**.
    /// A valid volume is opened as usual. Use this only at an operator's request.
    ///
    /// The other board may still lead a corrupt volume, so it is fenced first, by its parameter
    /// `peer`. Then all blocks of the plan are overwritten, the first 64 KiB included.
    #[must_use]
    pub const fn erasing(mut self, peer: FenceParam) -> Self {
        self.peer = Some(peer);
        self
    }

    /// Reports a blank disk or an unfinished format instead of formatting it, unless the opener is
    /// [`erasing`](Self::erasing). A format that has begun to write continues.
    pub const fn forbid_formatting(&mut self) {
        self.formats_blank = false;
    }

    /// The next step. `buffer` takes the bytes of a write, and limits the length of a request. Before
    /// a read it gets a [`ReadMark`].
    ///
    /// # Panics
    /// If a request is due, and `buffer` is shorter than one block.
    pub fn poll(&mut self, now: Instant, buffer: &mut [u8]) -> Step {
        while self.issued.is_none() {
            if let Some(step) = self.next_step(now, buffer) {
                if let Step::Disk(request) = step {
                    self.issued = Some(request);
                    self.requests = self.requests.wrapping_add(1);
                }
                if let Step::Disk(DiskRequest::Read { count, .. }) = step {
                    self.mark().apply(&mut buffer[..count as usize * BLOCK_BYTES]);
                }
                return step;
            }
        }
        Step::Wait(None)
    }

    /// The mark of the issued request. The new volume's random id varies it between openers.
    fn mark(&self) -> ReadMark {
        let id: [u8; 8] = self
            .opened
            .state
            .volume
            .0
            .first_chunk()
            .copied()
            .unwrap_or_default();
        ReadMark::new(u64::from_le_bytes(id) ^ u64::from(self.requests))
    }

    /// `None` if only the stage has changed.
    fn next_step(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Step> {
        self.purpose = Purpose::Stage;
        // I/O on this board's lock block comes first. A *renewal* reads it back, and then rewrites it.
        let renews_at = match (self.stage, self.renewal, &mut self.lock) {
            (Stage::Done(result), Renewal::None, _) => return Some(Step::Done(result.map(|()| self.opened))),
            (_, Renewal::At(at), _) if now < at => Some(at),
            (_, Renewal::At(_) | Renewal::Check, Some(lock)) => {
                let at = lock.slot.block();
                self.renewal = Renewal::Check;
                self.purpose = Purpose::Control;
                return Some(self.read(at, 1));
            }
            (_, Renewal::Write, Some(lock)) => {
                lock.encode(self.plan.geometry(), self.checksum, &mut buffer[..BLOCK_BYTES]);
                let at = lock.slot.block();
                return Some(self.write(at, 1));
            }
            _ => None,
        };

        let until = match self.stage {
            Stage::Fence {
                until: Some(until), ..
            } => until,
            _ => self.paused_until,
        };
        if now < until {
            return Some(Step::Wait(earliest(&[renews_at, Some(until)])));
        }

        self.step_of_stage(now, buffer.as_chunks_mut().0)
    }

    fn step_of_stage(&mut self, now: Instant, blocks: &mut [[u8; BLOCK_BYTES]]) -> Option<Step> {
        assert!(!blocks.is_empty(), "a buffer of at least one block");
        let limit = blocks.len().min(self.transfer_blocks as usize) as u64;
        let state = self.opened.state;
        let scan_limit = limit.min(SURVEY_READ_BLOCKS_MAX);

        if let Some(control_read) = self.control_read(scan_limit) {
            return Some(control_read);
        }

        match self.stage {
            Stage::Supers { .. } => {
                return self
                    .supers
                    .poll_disk(IoId(self.requests), self.write_time_max)
                    .map(Step::Disk);
            }
            Stage::Survey => match self.survey.next_read(&self.plan) {
                Some((first, count)) => return Some(self.read(first, count.min(scan_limit))),
                None => self.read_supers(true),
            },
            Stage::Watch => {
                return self
                    .lock
                    .as_ref()
                    .map(|lock| self.read(lock.slot.other().block(), 1));
            }
            Stage::Fence { victim, until: None } if self.fence_time_max.is_some() => {
                let until = self.fence_time_max.map(|time| now + time);
                self.stage = Stage::Fence { victim, until };
                return Some(Step::Fence(FenceRequest { victim, attempt: 1 }));
            }
            // This board cannot fence, or the fence has timed out.
            Stage::Fence { .. } => self.fail(OpenError::FenceFailed),
            Stage::Erase { below: 0 } => self.begin_format(),
            // Skip the lock blocks, because the lock must stay in force.
            Stage::Erase { below } if Slot::owns(BlockNo(below - 1)) => {
                self.stage = Stage::Erase { below: below - 1 }
            }
            Stage::Erase { below } => {
                // A write from above the lock blocks stops short of them.
                let count = limit.min(below.checked_sub(Slot::Second.block().0 + 1).unwrap_or(below));
                blocks.as_flattened_mut().fill(0);
                self.stage = Stage::Erase { below: below - count };
                return Some(self.write(BlockNo(below - count), count));
            }
            #[cfg(feature = "store")]
            Stage::FormatStore { step } => {
                let store = self
                    .plan
                    .layout()
                    .map(|layout| crate::store::NewStore::new(&state, layout, self.checksum));
                // This stage follows if there is no store, or if it is complete: `?` returns then.
                self.stage = Stage::FormatVolume { step: 0 };
                let at = store?.write(step, &mut blocks[0])?;
                self.stage = Stage::FormatStore { step: step + 1 };
                return Some(self.write(at, 1));
            }
            Stage::FormatVolume { step } => {
                self.stage = Stage::FormatVolume { step: step + 1 };
                match (NewVolume { state }).write(step, self.checksum, &mut blocks[0]) {
                    Some(at) => return Some(self.write(at, 1)),
                    None => self.open(state),
                }
            }
            Stage::Unlock { slot, erases: false } => return Some(self.read(slot.block(), 1)),
            Stage::Unlock { slot, erases: true } => {
                blocks[0].fill(0);
                return Some(self.write(slot.block(), 1));
            }
            Stage::Done(_) => {}
        }
        None
    }

    /// A control read, if one takes the place of the stage's next read, to prove that reads work (V5).
    fn control_read(&mut self, scan_limit: u64) -> Option<Step> {
        let lock: &Lock = self.lock.as_ref().filter(|lock| lock.is_wanted)?;
        let (rate, count) = match self.stage {
            Stage::Supers { .. } | Stage::Watch => (ControlRate::Dense, 1),
            Stage::Survey => (
                ControlRate::Sparse,
                self.survey.next_read(&self.plan)?.1.min(scan_limit),
            ),
            _ => return None,
        };

        if !rate.selects(lock.own.ballot.rid, self.requests) {
            return None;
        }

        self.purpose = Purpose::Control;
        // A control read has the length of the read that it replaces, and ends with the lock block.
        let first = BlockNo(lock.slot.block().0 + 1 - count);
        Some(self.read(first, count))
    }

    const fn read(&self, first: BlockNo, count: u64) -> Step {
        let id = IoId(self.requests);
        let count = count as u32;
        let limit = self.write_time_max;
        Step::Disk(DiskRequest::Read {
            id,
            first,
            count,
            limit,
        })
    }

    const fn write(&self, first: BlockNo, count: u64) -> Step {
        let id = IoId(self.requests);
        let count = count as u32;
        let limit = self.write_time_max;
        Step::Disk(DiskRequest::Write {
            id,
            first,
            count,
            durable: true,
            limit,
        })
    }

    const fn begin_format(&mut self) {
        #[cfg(feature = "store")]
        let first = Stage::FormatStore { step: 0 };
        #[cfg(not(feature = "store"))]
        let first = Stage::FormatVolume { step: 0 };
        self.stage = first;
        self.renewal = Renewal::Check;
    }

    const fn read_supers(&mut self, is_surveyed: bool) {
        self.supers.start();
        self.stage = Stage::Supers { is_surveyed };
    }

    fn open(&mut self, state: SuperBlock) {
        // Until now, `opened` has held the random id that this opener would give a new volume.
        let was_formatted = self.lock.is_some() && state.volume == self.opened.state.volume;
        self.opened = Opened { state, was_formatted };
        self.renewal = Renewal::None;
        self.stage = match self.lock {
            Some(_) => Stage::Unlock {
                slot: Slot::First,
                erases: false,
            },
            None => Stage::Done(Ok(())),
        };
    }

    /// Releases the lock, and then ends. Otherwise the retries of a board with a broken driver would keep
    /// the other board from formatting.
    fn fail(&mut self, error: OpenError) {
        self.abandon(error);
        // A `seq` of 0 means that this board has never written its block, so there is nothing to release.
        if let Some(lock) = self.lock.as_mut().filter(|lock| lock.seq > 0) {
            lock.is_wanted = false;
            self.renewal = Renewal::Write;
        }
    }

    /// Ends and leaves the lock block as it is: a failed write may still land, or the block is not ours.
    const fn abandon(&mut self, error: OpenError) {
        self.stage = Stage::Done(Err(error));
        self.renewal = Renewal::None;
    }
}
