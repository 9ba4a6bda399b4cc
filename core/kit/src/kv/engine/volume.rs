//! The phases before a mount: opens or formats the volume, and checks that this pair can serve it.

mod activity;
mod examiner;
mod verdict;

pub(super) use activity::idle_tag;
use examiner::{Conclusion, Examiner, Reformat};
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::volume::{Opener, Step};
use ostrakon_core::{Ballot, Duration, FenceOutcome, FenceParam, Instant, SEED_BYTES, VolumeId, VolumeKey};
use verdict::Capacity;

use super::mounted::MountedVolume;
use super::{Engine, Phase, StoreMount, expect_mount};
use crate::kit::StartEntropy;
use crate::kv::Error;
use crate::kv::jobs::CALL;
use crate::kv::pool::Pool;
use crate::{Board, Clock, Disk, Kit, Network, Order};

/// Delay before retrying a volume that failed to open.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// A boot runs the opener and then the examiner. A reformat also runs the examiner first.
#[allow(clippy::large_enum_variant)]
enum Startup {
    Opener(Opener),
    Examiner(Examiner),
}

/// The wait for the next attempt to open the volume.
#[derive(Clone, Copy)]
pub(super) struct Closed {
    pub(super) until: Instant,
    /// Why this node cannot serve the volume's store, if that is known and lasting.
    pub(super) obstacle: Option<Error>,
    /// Set if the node has just unmounted for a reformat.
    pub(super) left: Option<LeftVolume>,
}

/// What a mount that ends for a reformat passes on to it.
#[derive(Clone, Copy)]
pub(super) struct LeftVolume {
    pub(super) id: VolumeId,
    /// See [`Reformat::unfenceable`].
    pub(super) unfenceable: Option<Ballot>,
}

impl Closed {
    pub(super) const AT_START: Self = Self {
        until: Instant(0),
        obstacle: None,
        left: None,
    };
}

/// An attempt to open the volume.
#[repr(C)]
pub(super) struct Attempt {
    is_reformatting: bool,
    startup: Startup,
}

impl Attempt {
    pub(super) fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        match &mut self.startup {
            Startup::Opener(opener) => opener.handle_fence(now, victim, outcome),
            Startup::Examiner(examiner) => examiner.handle_fence(now, victim, outcome),
        }
    }

    pub(super) const fn forbid_formatting(&mut self) {
        if let Startup::Opener(opener) = &mut self.startup {
            opener.forbid_formatting();
        }
    }
}

pub(super) fn pool(mount: &mut Option<StoreMount>) -> &mut Pool {
    expect_mount(mount).service().server.as_mut().memory()
}

// Not inlined, so that its stack frame does not add to that of a remount.
#[inline(never)]
fn poll_opener(opener: &mut Opener, now: Instant, buffer: &mut [u8]) -> Step {
    opener.poll(now, buffer)
}

impl Engine {
    /// Generates a new node ID (rid), and resets the disk and the network. Returns a new seed.
    #[inline(never)]
    pub(super) fn renew_identity(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<[u8; SEED_BYTES], crate::Error> {
        let mut random = StartEntropy::default();
        self.config.rid = kit.generate_rid(&mut random)?;
        kit.begin_mount(&self.config, &random)?;
        Ok(crate::mount::seed(&random))
    }

    /// Starts an attempt to open the volume, or to perform the pending reformat.
    #[inline(never)]
    fn begin_attempt(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        left: Option<LeftVolume>,
    ) -> Result<(), crate::Error> {
        let Some(peer) = self.pending_reformat() else {
            return self.begin_opening(kit, None);
        };

        // A call leaves a mounted volume only once, so no later attempt repeats this reformat.
        if left.is_some() {
            self.own_call.drop_reformat();
        }
        self.jobs().lanes[CALL].begin_erasure();
        self.renew_identity(kit)?;

        let reformat = Reformat {
            peer,
            slot: self.options.slot,
            unfenceable: left.and_then(|left| Some((left.id, left.unfenceable?))),
        };
        self.begin_examining(kit, Some(reformat));
        Ok(())
    }

    fn is_reformatting(&self) -> bool {
        matches!(&self.phase, Phase::Opening(attempt) if attempt.is_reformatting)
    }

    #[inline(never)]
    fn begin_examining(
        &mut self,
        kit: &Kit<impl Clock, impl Disk, impl Board, impl Network>,
        reformat: Option<Reformat>,
    ) {
        let declared = self.sizes.plan.geometry();
        let capacity = Capacity {
            declared_blocks: declared.total_blocks(),
            declared_store_blocks: declared.reserved_blocks,
            // The declared size was checked at the start. A driver may report less while its card is out.
            disk_blocks: kit
                .disk
                .capacity_blocks()
                .unwrap_or(u64::MAX)
                .max(declared.total_blocks()),
            is_networked: !kit.network.is_point_to_point(),
        };

        self.phase = Phase::Opening(Attempt {
            is_reformatting: reformat.is_some() || self.is_reformatting(),
            startup: Startup::Examiner(Examiner::new(&self.config, capacity, reformat)),
        });
    }

    /// Starts the opener, which erases only with a `peer`. The random ID and key are for a new volume.
    #[inline(never)]
    fn begin_opening(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        peer: Option<FenceParam>,
    ) -> Result<(), crate::Error> {
        let key = VolumeKey(self.renew_identity(kit)?);
        let mut id = VolumeId([0; _]);
        if !kit.board.random(&mut id.0) {
            return Err(crate::Error::Entropy);
        }

        let mut plan = self.sizes.plan;
        if kit.board.is_one_of_two() || kit.network.is_point_to_point() {
            plan = plan.in_format(VolumeFormat::Pair);
        }

        let mut opener = Opener::new(plan, self.options.slot, &self.config, id, key);
        if !self.options.formats_blank {
            opener.forbid_formatting();
        }
        self.phase = Phase::Opening(Attempt {
            is_reformatting: peer.is_some(),
            startup: Startup::Opener(match peer {
                Some(peer) => opener.erasing(peer),
                None => opener,
            }),
        });
        Ok(())
    }

    /// Runs one step of opening or formatting the volume, and mounts it on success.
    #[inline(never)]
    pub(super) fn turn_unmounted(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<Duration, crate::Error> {
        self.deliver_unmounted_input(kit);
        let now = kit.now();
        if kit.clock.has_failed() {
            return Err(crate::Error::ClockLost);
        }

        let step = match (&mut self.phase, kit.disk.buffer()) {
            (Phase::Closed(closed), _) => {
                if now >= closed.until {
                    let left = closed.left;
                    return self.begin_attempt(kit, left).map(|()| Duration::ZERO);
                }
                Step::Wait(Some(closed.until))
            }
            (Phase::Opening(attempt), Some(buffer)) => match &mut attempt.startup {
                Startup::Opener(opener) => poll_opener(opener, now, buffer),
                Startup::Examiner(examiner) => match examiner.conclusion() {
                    Some(conclusion) => return self.conclude(kit, conclusion).map(|()| Duration::ZERO),
                    None => examiner.poll(now, &self.config, buffer),
                },
            },
            _ => Step::Wait(None),
        };

        match &step {
            &Step::Disk(request) => kit.submit(request),
            Step::Fence(request) => {
                if let Some(outcome) = kit.fence_victim(request) {
                    self.handle_fence(kit.now(), request.victim.ballot, outcome);
                }
            }
            &Step::Wait(until) => {
                if kit.disk.buffer().is_none() && kit.disk.is_lost(&kit.clock) {
                    return Err(crate::Error::DiskLost);
                }
                let network = kit.network.flush(now);
                return Ok(kit.time_to_sleep(until, network));
            }
            Step::Done(Ok(_)) => self.begin_examining(kit, None),
            &Step::Done(Err(error)) => self.fail_attempt(kit, Error::Volume(error)),
            _ => {}
        }
        Ok(Duration::ZERO)
    }

    fn conclude(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        conclusion: Conclusion,
    ) -> Result<(), crate::Error> {
        match conclusion {
            Conclusion::Open(peer) => self.begin_opening(kit, Some(peer)),
            Conclusion::Mount(id, obstacle) => self.remount(kit, MountedVolume::to_lead(id, obstacle)),
            Conclusion::Follow(id, obstacle) => {
                kit.board.warn(crate::Error::StoreMismatch);
                self.remount(kit, MountedVolume::to_follow(id, obstacle))
            }
            Conclusion::Refuse(error) => {
                self.fail_attempt(kit, error);
                Ok(())
            }
        }
    }

    fn fail_attempt(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>, error: Error) {
        kit.board.warn(crate::Error::NoVolume);
        match error {
            Error::VolumeMismatch => kit.board.warn(crate::Error::StoreMismatch),
            Error::StoreFormat(format) => kit.board.warn(crate::Error::StoreFormat(format)),
            _ => {}
        }

        // A reformat that began during this attempt survives its failure, because the next one performs it.
        if self.is_reformatting() || !self.own_call.is_reformat() {
            self.abort_jobs(error);
        }

        self.phase = Phase::Closed(Closed {
            until: kit.now() + REOPEN_DELAY,
            // The other errors may be transient, so a later call waits for the next attempt.
            obstacle: Some(error).filter(|error| !matches!(error, Error::Volume(_))),
            left: None,
        });
    }

    #[inline(never)]
    pub(super) fn complete_disk(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>) {
        kit.complete_disk(|now, id, outcome| match &mut self.phase {
            Phase::Opening(attempt) => match &mut attempt.startup {
                Startup::Opener(opener) => opener.handle_disk(now, id, outcome),
                Startup::Examiner(examiner) => {
                    examiner.handle_disk(now, id, outcome, &self.config, pool(self.mount))
                }
            },
            Phase::Mounted(_) => expect_mount(self.mount).handle_disk(now, id, outcome),
            _ => {}
        });
    }

    fn deliver_unmounted_input(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>) {
        self.complete_disk(kit);
        self.deliver_commands(kit);
        // There is no connection yet, but unread input would prevent the board from sleeping.
        kit.network.receive(kit.now(), expect_mount(self.mount));
    }

    fn deliver_commands(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>) {
        while let Some(command) = kit.board.next_order(kit.now()) {
            match command {
                Order::Fenced(victim, outcome) => self.handle_fence(kit.now(), victim, outcome),
                Order::Unmount | Order::Force => self.unmount(),
                Order::Reachable(is_reachable) => kit.is_reachable = is_reachable,
                Order::ConvertVolume => self.convert_volume(),
            }
        }
    }
}
