//! The state machine that examines an existing volume before a mount or a reformat. It erases only what the
//! pair cannot serve (V6), spares a volume in use (V7), and checks again after the fence (V8). These rules
//! are in docs/internals/maintenance.md.
//!
//! Before a mount, it reads the superblock and the store's labels, and gives a `Verdict`. For a reformat
//! of a volume that this pair cannot serve, it continues:
//!
//! 1. Scan the volume, ring the leader's doorbell, and pause. Repeat this for several rounds.
//! 2. Fence the peer, and wait for its last write.
//! 3. Scan once more. Any round that shows the volume in use ends the reformat.
//! 4. Erase both superblocks. `Opener::erasing` then takes the disk for a corrupt volume.
//!
//! A *round* is one pass through the superblock, the labels and the scan. A *control read* rereads the
//! superblock in between, to prove that reads work.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::{BlockError, Doorbell, SUPER_COPIES, VERSION, intact_header};
use ostrakon_core::store::HeadBlock;
use ostrakon_core::store::tools::Codec;
use ostrakon_core::volume::{ControlRate, OpenError, Slot, Step};
use ostrakon_core::{
    Ballot, BlockNo, BootId, Config, DiskError, DiskOutcome, DiskRequest, Duration, FenceOutcome, FenceParam,
    FenceRequest, Geometry, HostId, Instant, IoId, LogEntry, SuperBlock, Term, VolumeId,
};

use super::activity::{Activity, User, idle_tag};
use super::verdict::{Capacity, Labels, Verdict};
use crate::kv::Error;
use crate::kv::pool::Pool;

/// A superblock or a label counts as missing after each copy was read this often.
const PASSES: usize = 8;

/// A replica or a witness has labels of this version in place of the superblocks, which follow them.
const REPLICA_VERSION: u16 = 2;

/// Where to look for a superblock: both copies, and then both copies of a replica.
const SUPER_PLACES: usize = 2 * SUPER_COPIES.len();

/// The copies of the label, and an epoch record, which tells a store without labels from no store.
const LABEL_PLACES: [u64; 4] = [
    Codec::LABELS[0],
    Codec::LABELS[1],
    Codec::LABELS[2],
    Codec::MARKERS.start,
];

/// The doorbell is rung this often. The second slot rings once more, so that two boards that start
/// together do not fence each other at once.
const RINGS: u8 = 3;

/// The least time that a leader gets to answer each ring.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// A write is not issued if the request before it began longer ago, because this board was frozen.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(2);

/// An operator's request to erase the volume, unless it can be served.
#[derive(Clone, Copy)]
pub(super) struct Reformat {
    pub(super) peer: FenceParam,
    pub(super) slot: Slot,
    /// A former leader of this volume that is not of this pair, and whose fence keeps failing.
    pub(super) unfenceable: Option<(VolumeId, Ballot)>,
}

#[derive(Clone, Copy)]
pub(super) enum Conclusion {
    /// Mount this volume. See [`Verdict::NoStore`] for the error.
    Mount(VolumeId, Option<Error>),
    /// Mount this volume, but never lead it, for this reason.
    Follow(VolumeId, Error),
    /// The reformat with this peer continues with an opener, which erases only a disk without a volume.
    Open(FenceParam),
    Refuse(Error),
}

/// The reading stages and `Erase` count their completed requests.
#[derive(Clone, Copy)]
enum Stage {
    /// Searches for a superblock, cycling through `SUPER_PLACES`.
    Supers(usize),
    /// Reads the store's labels, cycling through `LABEL_PLACES`.
    Labels(usize),
    /// Reads the blocks that a user of the volume would write.
    Scan(usize),
    Ring,
    Fence,
    AwaitFence {
        until: Instant,
    },
    /// Zeroes the copies of the superblock.
    Erase(usize),
    Done(Conclusion),
}

pub(in crate::kv::engine) struct Examiner {
    stage: Stage,
    /// The block of the request in flight, and whether it is a control read.
    issued: Option<(BlockNo, bool)>,
    /// When the last request began.
    issued_at: Instant,
    /// Counts the requests, and so is the ID of the last one.
    requests: u32,
    paused_until: Instant,
    capacity: Capacity,
    reformat: Option<Reformat>,
    /// The ballot that identifies the fence request.
    ballot: Ballot,
    write_time_max: Duration,
    /// The scans that have found the volume unused.
    rings: u8,
    is_peer_fenced: bool,
    /// The results of the first round, which each later one must repeat.
    first_round: Option<(VolumeId, Verdict, Activity)>,
    round: Round,
}

/// What the current round has read.
struct Round {
    /// An intact block that this release cannot decode, in place of a superblock.
    other_version: Option<(u16, VolumeId)>,
    /// The superblock, with its index among `SUPER_PLACES`.
    found: Option<(usize, SuperBlock)>,
    labels: Labels,
    /// The first failed read of a label. It matters only if no label is found.
    label_error: Option<OpenError>,
    activity: Activity,
}

impl Round {
    fn new() -> Self {
        Self {
            other_version: None,
            found: None,
            labels: Labels::Absent,
            label_error: None,
            activity: Activity::NONE,
        }
    }
}

const fn is_of_replica(place: usize) -> bool {
    place >= SUPER_COPIES.len()
}

const fn super_block(place: usize) -> BlockNo {
    // A replica's label takes each superblock's usual place, and the superblock is the next block.
    BlockNo(SUPER_COPIES[place % SUPER_COPIES.len()].0 + is_of_replica(place) as u64)
}

const fn refuse(error: Error) -> Stage {
    Stage::Done(Conclusion::Refuse(error))
}

const fn fail(error: OpenError) -> Stage {
    refuse(Error::Volume(error))
}

impl Examiner {
    pub(super) fn new(config: &Config, capacity: Capacity, reformat: Option<Reformat>) -> Self {
        Self {
            stage: Stage::Supers(0),
            issued: None,
            issued_at: Instant(0),
            requests: 0,
            paused_until: Instant(0),
            capacity,
            reformat,
            ballot: Ballot {
                term: Term(1),
                rid: config.rid,
            },
            write_time_max: config.write_time_max,
            rings: 0,
            is_peer_fenced: false,
            first_round: None,
            round: Round::new(),
        }
    }

    pub(super) const fn conclusion(&self) -> Option<Conclusion> {
        match self.stage {
            Stage::Done(conclusion) => Some(conclusion),
            _ => None,
        }
    }

    /// The next step, which is never `Done`: see [`conclusion`](Self::conclusion).
    pub(super) fn poll(&mut self, now: Instant, config: &Config, buffer: &mut [u8]) -> Step {
        let block = &mut buffer[..BLOCK_BYTES];
        if self.issued.is_some() {
            return Step::Wait(None);
        }
        if now < self.paused_until {
            return Step::Wait(Some(self.paused_until));
        }

        // The block to transfer next. A write's content goes into `block`.
        let first = match (self.stage, &self.round.found) {
            (Stage::Supers(step), _) => Some(super_block(step % SUPER_PLACES)),
            // What is missing or unchanged proves something only if reads work, so control reads are mixed
            // in at random (V5). They begin once each of the three labels was read.
            (Stage::Labels(3..) | Stage::Scan(_), &Some((place, _)))
                if ControlRate::Dense.selects(config.rid, self.requests) =>
            {
                return self.issue(now, super_block(place), true);
            }
            (Stage::Labels(step), Some((_, state))) => Some(BlockNo(
                state.geometry.reserved.0 + LABEL_PLACES[step % LABEL_PLACES.len()],
            )),
            (Stage::Scan(step), Some((_, state))) => self.scanned_block(step, &state.geometry),
            // This board was frozen, so what it has read no longer justifies a write.
            (Stage::Ring | Stage::Erase(_), _) if now.since(self.issued_at) > EVIDENCE_AGE_MAX => {
                self.stage = fail(OpenError::Unwritable(SUPER_COPIES[0], DiskError::TimedOut));
                None
            }
            (Stage::Ring, Some((_, state))) => {
                let bell = Doorbell {
                    rid: Some(config.rid),
                    ring: self.rings.into(),
                    term: Term(0),
                };
                bell.encode(state.geometry.doorbell, state.volume, config.checksum, block);
                Some(state.geometry.doorbell)
            }
            (Stage::Erase(copy), _) => {
                block.fill(0);
                Some(SUPER_COPIES[copy])
            }
            (Stage::Fence, _) => return self.request_fence(now, config),
            (Stage::AwaitFence { until }, _) if now < until => return Step::Wait(Some(until)),
            (Stage::AwaitFence { .. }, _) => {
                self.stage = fail(OpenError::FenceFailed);
                None
            }
            _ => None,
        };
        first.map_or(Step::Wait(Some(now)), |first| self.issue(now, first, false))
    }

    fn issue(&mut self, now: Instant, first: BlockNo, is_control: bool) -> Step {
        self.issued = Some((first, is_control));
        self.issued_at = now;
        self.requests += 1;

        let id = IoId(self.requests);
        let count: u32 = 1;
        let limit = self.write_time_max;
        Step::Disk(match self.stage {
            Stage::Ring | Stage::Erase(_) => DiskRequest::Write {
                id,
                first,
                count,
                durable: true,
                limit,
            },
            _ => DiskRequest::Read {
                id,
                first,
                count,
                limit,
            },
        })
    }

    fn request_fence(&mut self, now: Instant, config: &Config) -> Step {
        let (Some(voter), Some(reformat)) = (
            config.voter.as_ref().filter(|voter| voter.can_fence),
            &self.reformat,
        ) else {
            self.stage = fail(OpenError::FenceFailed);
            return Step::Wait(Some(now));
        };

        self.stage = Stage::AwaitFence {
            until: now + voter.fence_time_max,
        };
        // Only the fence parameter identifies the peer. The ballot serves to match the outcome.
        let victim = LogEntry {
            ballot: self.ballot,
            host: HostId(0),
            boot: BootId([0; _]),
            addr: ([0; 4], 0).into(),
            quiet_ms: 0,
            fence_confirmed: false,
            fence_param: reformat.peer,
        };
        Step::Fence(FenceRequest { victim, attempt: 1 })
    }

    pub(super) fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        if matches!(self.stage, Stage::AwaitFence { .. }) && victim == self.ballot {
            self.is_peer_fenced = outcome != FenceOutcome::Failed;
            self.stage = if self.is_peer_fenced {
                self.await_answer(now)
            } else {
                fail(OpenError::FenceFailed)
            };
        }
    }

    pub(super) fn handle_disk(
        &mut self,
        now: Instant,
        id: IoId,
        outcome: DiskOutcome<'_>,
        config: &Config,
        pool: &Pool,
    ) {
        if id != IoId(self.requests) {
            return;
        }
        let Some((at, is_control)) = self.issued.take() else {
            return;
        };

        let (bytes, error): (&[u8], Option<DiskError>) = match outcome {
            DiskOutcome::Read(bytes) => (bytes, None),
            DiskOutcome::Done => (&[], None),
            DiskOutcome::Failed(error) => (&[], Some(error)),
        };
        // A bad block counts as an invalid one. After any other error, its content is unknown.
        let unreadable = error
            .filter(|&error| error != DiskError::Medium)
            .map(|error| OpenError::Unreadable(at, error));

        self.stage = match (self.stage, self.round.found, unreadable) {
            (Stage::Ring | Stage::Erase(_), ..) => error.map_or_else(
                || self.after_write(now),
                |error| fail(OpenError::Unwritable(at, error)),
            ),
            // A good control read leaves the stage where it was.
            (stage, Some((place, state)), _) if is_control => {
                let copy = SUPER_COPIES[place % SUPER_COPIES.len()];
                if intact_header(bytes, copy, config.checksum)
                    == Some((state.geometry.format.version(), state.volume))
                {
                    stage
                } else {
                    fail(OpenError::Unreadable(at, error.unwrap_or(DiskError::Failed)))
                }
            }
            // A label has several copies, so one failed read is only remembered.
            (Stage::Labels(step), Some((_, state)), _) => {
                let labels = Labels::of(bytes, at, &state, config.checksum, pool);
                self.round.labels = self.round.labels.max(labels);
                self.round.label_error = self.round.label_error.or(unreadable);
                self.after_labels(step + 1, &state)
            }
            (_, _, Some(error)) => fail(error),
            (Stage::Supers(step), ..) => self.add_super(step, bytes, config),
            (Stage::Scan(step), Some((place, state)), _) => {
                let tags = [
                    config.voter.as_ref().map(|voter| voter.fence_param),
                    self.reformat.map(|reformat| reformat.peer),
                ]
                .map(|param| idle_tag(&param.unwrap_or_default(), config.checksum));
                self.round.activity.add(at, bytes, &state, &tags, config.checksum);
                match self.scanned_block(step + 1, &state.geometry) {
                    Some(_) => Stage::Scan(step + 1),
                    None => self.after_scan(now, place, &state),
                }
            }
            (stage, ..) => stage,
        };
    }

    fn add_super(&mut self, step: usize, bytes: &[u8], config: &Config) -> Stage {
        let place = step % SUPER_PLACES;
        let round = &mut self.round;
        let copy = SUPER_COPIES[place % SUPER_COPIES.len()];
        // A superblock in a replica's place counts only behind that volume's replica label. Any other intact
        // block is remembered with the highest version.
        let decoded = SuperBlock::decode(bytes, copy, None, config.checksum);
        if let Ok(state) = decoded {
            if !is_of_replica(place) || round.other_version == Some((REPLICA_VERSION, state.volume)) {
                round.found = Some((place, state));
            }
        } else if let Some((version, volume)) = intact_header(bytes, copy, config.checksum)
            && !is_of_replica(place)
            // A release can also add flags and fields within a version.
            && (version > VERSION || matches!(decoded, Err(BlockError::Field { .. })))
            && round.other_version.is_none_or(|(newest, _)| version > newest)
        {
            round.other_version = Some((version, volume));
        }

        // The order of the arms matters. A reformat first reads both copies, and checks their versions.
        match (round.found, round.other_version, &self.reformat) {
            // Even if the first copy is valid, the second may have been written by a newer release.
            (_, _, Some(_)) if step == 0 => Stage::Supers(1),
            // A reformat never erases a volume of which a newer release has written even one copy.
            (Some((place, _)), Some((version, _)), Some(_)) if !is_of_replica(place) => {
                fail(OpenError::Version(version))
            }
            (Some((_, state)), ..) => self.after_labels(0, &state),
            _ if step + 1 < PASSES * SUPER_PLACES => Stage::Supers(step + 1),
            (None, Some((version, _)), _) => fail(OpenError::Version(version)),
            (None, None, _) => self.continue_with_opener(),
        }
    }

    /// Without a reformat, the opener has just found a superblock, so a read must have been wrong.
    fn continue_with_opener(&self) -> Stage {
        match &self.reformat {
            Some(reformat) => Stage::Done(Conclusion::Open(reformat.peer)),
            None => fail(OpenError::Unreadable(SUPER_COPIES[0], DiskError::Failed)),
        }
    }

    /// The length of the store's head, which holds its labels. 0 if it lies beyond the volume or the disk.
    fn head_blocks(&self, geometry: &Geometry) -> u64 {
        let fits =
            geometry.reserved.0 + HeadBlock::COUNT <= geometry.total_blocks().min(self.capacity.disk_blocks);
        if fits { HeadBlock::COUNT } else { 0 }
    }

    fn scanned_block(&self, step: usize, geometry: &Geometry) -> Option<BlockNo> {
        Activity::block(step, geometry, self.head_blocks(geometry))
    }

    fn verdict(&self, state: &SuperBlock) -> Verdict {
        self.round.labels.verdict(state, &self.capacity)
    }

    /// The stage after this many reads of `LABEL_PLACES`.
    fn after_labels(&self, reads: usize, state: &SuperBlock) -> Stage {
        let are_found = self.round.labels.are_found();
        let reads_wanted = if are_found {
            Codec::LABELS.len()
        } else {
            PASSES * LABEL_PLACES.len()
        };
        if reads < reads_wanted && self.head_blocks(&state.geometry) > 0 {
            return Stage::Labels(reads);
        } else if let Some(error) = self.round.label_error
            && !are_found
        {
            return fail(error);
        }

        // A servable volume is erased only if a former leader that cannot be fenced keeps it from electing
        // one.
        let is_blocked = |(volume, leader): (VolumeId, Ballot)| {
            volume == state.volume && !state.silent_up_to.covers(leader)
        };
        // A guest joins a larger cluster's volume over the network, even if it cannot serve it.
        let is_guest = self.capacity.joins_as_guest(&state.geometry);
        match (self.verdict(state), &self.reformat) {
            (Verdict::Newer(error), None) if is_guest => Stage::Done(Conclusion::Follow(state.volume, error)),
            (Verdict::Newer(error), _) => refuse(error),
            // The Linux tool can still complete the interrupted layout change.
            (_, Some(_)) if self.round.labels == Labels::Closed => refuse(Error::Damaged),
            (Verdict::Servable, Some(reformat)) if !reformat.unfenceable.is_some_and(is_blocked) => {
                self.continue_with_opener()
            }
            // The pair cannot serve the volume. Before it is erased, find out whether others use it.
            (_, Some(_)) => Stage::Scan(0),
            (Verdict::Servable, None) => Stage::Done(Conclusion::Mount(state.volume, None)),
            (Verdict::NoStore(error), None) => Stage::Done(Conclusion::Mount(state.volume, Some(error))),
            (Verdict::Mismatch, None) if is_guest => Stage::Done(match self.round.labels {
                Labels::TooLarge => Conclusion::Follow(state.volume, Error::VolumeMismatch),
                _ => Conclusion::Mount(state.volume, Some(Error::VolumeMismatch)),
            }),
            (Verdict::Mismatch, None) => refuse(Error::VolumeMismatch),
        }
    }

    /// Ends a round: refuses the reformat if the volume is in use or has changed, and otherwise takes the
    /// next step.
    fn after_scan(&mut self, now: Instant, place: usize, state: &SuperBlock) -> Stage {
        let verdict = self.verdict(state);
        let activity = self.round.activity;
        let (first_volume, first_verdict, baseline) =
            &*self.first_round.get_or_insert((state.volume, verdict, activity));

        let is_in_use = activity.shows(User::StoreLeader, baseline)
            || match verdict {
                Verdict::Servable => false,
                // A peer with this declaration would not mount the volume, so any voter there may serve it.
                Verdict::Mismatch if !self.capacity.joins_as_guest(&state.geometry) => {
                    activity.shows(User::AnyVoter, baseline)
                }
                // By the last ring, a leader has evicted the clients that are gone.
                _ => {
                    activity.shows(User::ForeignVoter, baseline)
                        || (self.rings == RINGS && activity.shows(User::ForeignClient, baseline))
                }
            };
        if is_in_use || (*first_volume, *first_verdict) != (state.volume, verdict) {
            return refuse(Error::VolumeMismatch);
        }

        self.rings += 1;
        let is_second = self.reformat.is_some_and(|reformat| reformat.slot != Slot::First);
        if self.is_peer_fenced {
            Stage::Erase(0)
        } else if self.rings > RINGS + u8::from(is_second) {
            Stage::Fence
        } else if state.geometry.is_for_electors() || is_of_replica(place) {
            // Electors and replicas keep writing without being asked.
            self.await_answer(now)
        } else {
            Stage::Ring
        }
    }

    fn after_write(&mut self, now: Instant) -> Stage {
        match self.stage {
            Stage::Erase(copy) if copy + 1 < SUPER_COPIES.len() => Stage::Erase(copy + 1),
            Stage::Erase(_) => self.continue_with_opener(),
            _ => self.await_answer(now),
        }
    }

    /// Pauses before the next round. After the fence, that also outlasts the peer's last write.
    fn await_answer(&mut self, now: Instant) -> Stage {
        self.paused_until = now + ANSWER_TIME.max(self.write_time_max);
        self.round = Round::new();
        Stage::Supers(0)
    }
}
