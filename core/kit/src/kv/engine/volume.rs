//! Opens or formats the volume, checks that this pair can serve it, and mounts it. For a reformat, it also
//! leaves a mounted volume that turns out to be unusable.

mod activity;
mod examiner;
mod verdict;

use core::mem::take;

use activity::idle_tag;
use examiner::{Conclusion, Examiner, Reformat};
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::volume::{Opener, Step};
use ostrakon_core::{
    Ballot, Duration, FenceOutcome, FenceParam, Instant, SEED_BYTES, Unmounted, VolumeId, VolumeKey,
};
use ostrakon_core::{Eagerness, LogEntry};
use verdict::Capacity;

use super::{Engine, Phase, StoreMount, expect_mount};
use crate::kit::StartEntropy;
use crate::kv::Error;
use crate::kv::jobs::CALL;
use crate::kv::pool::Pool;
use crate::{Board, Clock, Disk, Kit, Network, Order};

/// Delay before retrying a volume that failed to open.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// How long the calls of a node that cannot lead wait for its first leader.
const JOIN_TIME: Duration = Duration::from_secs(10);

/// A boot runs the opener and then the examiner. A reformat also runs the examiner first.
#[allow(clippy::large_enum_variant)]
pub(super) enum Startup {
    Opener(Opener),
    Examiner(Examiner),
}

impl Startup {
    pub(super) fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        match self {
            Self::Opener(opener) => opener.handle_fence(now, victim, outcome),
            Self::Examiner(examiner) => examiner.handle_fence(now, victim, outcome),
        }
    }

    pub(super) const fn forbid_formatting(&mut self) {
        if let Self::Opener(opener) = self {
            opener.forbid_formatting();
        }
    }
}

/// The results of the last attempt to open the volume, and the progress of a reformat.
#[derive(Default)]
pub(super) struct VolumeState {
    id: Option<VolumeId>,
    /// Why this node cannot serve the volume's store.
    obstacle: Option<Error>,
    /// Set if this node must not lead: from then on, calls fail until it has found a leader.
    follows_by: Option<Instant>,
    /// The current attempt is for a reformat.
    is_reformatting: bool,
    /// The node unmounts for a reformat, and does not end afterwards.
    pub(super) is_leaving: bool,
    /// See [`Reformat::unfenceable`].
    unfenceable: Option<Ballot>,
}

fn pool(mount: &mut Option<StoreMount>) -> &mut Pool {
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
    fn renew_identity(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<[u8; SEED_BYTES], crate::Error> {
        let mut random = StartEntropy::default();
        self.config.rid = kit.generate_rid(&mut random)?;
        kit.begin_mount(&self.config, &random)?;
        Ok(crate::mount::seed(&random))
    }

    /// Replaces the mount with one that has a new node ID, and moves the jobs and the store's memory to it.
    #[inline(never)]
    pub(super) fn remount(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<(), crate::Error> {
        let seed = self.renew_identity(kit)?;

        for job in &mut self.jobs().lanes {
            job.interrupt();
        }
        let jobs = take(self.jobs());
        let areas = take(pool(self.mount));

        if let Some(volume) = self.volume.id {
            kit.bind_volume(volume);
            // A leader that waits still answers pings, so the wait adds to the failover time.
            kit.disk
                .set_read_retry_time(self.config.silence_max.times(2).divided(3));
        }

        self.polled_at = kit.now();
        self.phase = Phase::Mounted;

        // Without a usable store, the idle tag replaces the boot ID. It tells the peer's reformat that this
        // voter keeps no data here. That is harmless without a host ID, as boot IDs are then never compared.
        let boot = self.config.boot;
        if self.volume.obstacle.is_some() && self.config.host.0 == 0 {
            self.config.boot = idle_tag(&kit.board.fence_param(), self.config.checksum);
        }
        self.build_mount(&seed, areas, jobs);
        self.config.boot = boot;
        if self.wants_conversion {
            self.convert_volume();
        }

        if let Some(deadline) = &mut self.volume.follows_by {
            *deadline = self.polled_at + JOIN_TIME;
            expect_mount(self.mount).set_eagerness(Eagerness::Unwilling);
        }
        Ok(())
    }

    /// Whether the volume had a usable store at the start, or has shown one since.
    pub(super) fn has_store(&mut self) -> bool {
        self.volume.obstacle.is_none() || expect_mount(self.mount).service().has_answered
    }

    /// The peer of the reformat call, unless that call has ended.
    fn pending_reformat(&mut self) -> Option<FenceParam> {
        let peer = self.reformat_peer?;
        (!self.jobs().lanes[CALL].has_progress()).then_some(peer)
    }

    /// Starts an attempt to open the volume, or to perform the pending reformat.
    #[inline(never)]
    fn begin_attempt(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<(), crate::Error> {
        let before = take(&mut self.volume);
        let peer = self.pending_reformat();
        let Some(peer) = peer else {
            return self.begin_opening(kit, None);
        };

        // A call leaves a mounted volume only once.
        if before.is_leaving {
            self.reformat_peer = None;
        }
        self.volume.is_reformatting = true;
        self.jobs().lanes[CALL].begin_erasure();
        self.renew_identity(kit)?;

        let reformat = Reformat {
            peer,
            slot: self.options.slot,
            unfenceable: before.id.zip(before.unfenceable),
        };
        self.begin_examining(kit, Some(reformat));
        Ok(())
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
        let examiner = Examiner::new(&self.config, capacity, reformat);
        self.phase = Phase::Opening(Startup::Examiner(examiner));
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
        self.phase = Phase::Opening(Startup::Opener(match peer {
            Some(peer) => opener.erasing(peer),
            None => opener,
        }));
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
            (Phase::Opening(Startup::Opener(opener)), Some(buffer)) => poll_opener(opener, now, buffer),
            (Phase::Opening(Startup::Examiner(examiner)), Some(buffer)) => match examiner.conclusion() {
                Some(conclusion) => return self.conclude(kit, conclusion).map(|()| Duration::ZERO),
                None => examiner.poll(now, &self.config, buffer),
            },
            (&mut Phase::Closed { until }, _) if now < until => Step::Wait(Some(until)),
            (Phase::Closed { .. }, _) => return self.begin_attempt(kit).map(|()| Duration::ZERO),
            _ => Step::Wait(None),
        };

        match &step {
            &Step::Disk(request) => kit.submit(request),
            Step::Fence(request) => {
                if let Some(outcome) = kit.fence_victim(request) {
                    self.handle_fence(kit.now(), request.victim.ballot, outcome);
                }
            }
            Step::Wait(_) if kit.disk.buffer().is_none() && kit.disk.is_lost(&kit.clock) => {
                return Err(crate::Error::DiskLost);
            }
            &Step::Wait(until) => {
                let network = kit.network.flush(now);
                return Ok(kit.time_to_sleep(until, network));
            }
            Step::Done(Ok(_)) => self.begin_examining(kit, None),
            &Step::Done(Err(error)) => self.conclude(kit, Conclusion::Refuse(Error::Volume(error)))?,
            _ => {}
        }
        Ok(Duration::ZERO)
    }

    fn conclude(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        conclusion: Conclusion,
    ) -> Result<(), crate::Error> {
        let error = match conclusion {
            Conclusion::Open(peer) => return self.begin_opening(kit, Some(peer)),
            Conclusion::Mount(id, obstacle) => {
                self.volume.id = Some(id);
                self.volume.obstacle = obstacle;
                return self.remount(kit);
            }
            Conclusion::Follow(id, obstacle) => {
                kit.board.warn(crate::Error::StoreMismatch);
                self.volume.id = Some(id);
                self.volume.obstacle = Some(obstacle);
                // `remount` replaces this placeholder with the real deadline.
                self.volume.follows_by = Some(Instant::NEVER);
                return self.remount(kit);
            }
            Conclusion::Refuse(error) => error,
        };

        kit.board.warn(crate::Error::NoVolume);
        match error {
            Error::VolumeMismatch => kit.board.warn(crate::Error::StoreMismatch),
            Error::StoreFormat(format) => kit.board.warn(crate::Error::StoreFormat(format)),
            _ => {}
        }

        // The other errors may be transient, so a later call waits for the next attempt.
        self.volume.obstacle = Some(error).filter(|error| !matches!(error, Error::Volume(_)));
        self.phase = Phase::Closed {
            until: kit.now() + REOPEN_DELAY,
        };

        // A reformat that began during this attempt survives its failure, because the next one performs it.
        if self.volume.is_reformatting || self.reformat_peer.is_none() {
            self.abort_jobs(error);
        }
        Ok(())
    }

    /// Fails calls at once if the store is known to be unusable, instead of letting them time out.
    pub(super) fn fail_unservable_jobs(&mut self) {
        let format = self.unsupported_format();
        let obstacle = self.volume.obstacle;
        // A refusal counts once, because the leader's store may start at any time. A reformat acts on it itself.
        let is_refused =
            self.reformat_peer.is_none() && take(&mut expect_mount(self.mount).service().is_refused);
        // A node that must not lead has waited in vain for a leader.
        let is_alone = self
            .volume
            .follows_by
            .is_some_and(|deadline| self.polled_at >= deadline)
            && expect_mount(self.mount).service().leader.is_none();

        let error = match self.phase {
            Phase::Closed { .. } => obstacle,
            Phase::Mounted if is_refused || is_alone => format.map(Error::StoreFormat).or(obstacle),
            Phase::Mounted => format.map(Error::StoreFormat),
            _ => None,
        };
        let Some(error) = error else { return };

        if is_refused {
            for watch in &mut self.jobs().lanes[CALL + 1..] {
                watch.abort(error);
            }
        }

        // A factory reset creates a missing store.
        let allows_maintenance =
            matches!(self.phase, Phase::Mounted) && !is_alone && !matches!(error, Error::StoreFormat(_));
        if self.reformat_peer.is_none() && !(allows_maintenance && self.jobs().lanes[CALL].is_maintenance()) {
            self.jobs().lanes[CALL].abort(error);
        }
    }

    /// Unmounts for a pending reformat, if the mount shows that it will not get a store. The examiner then
    /// decides whether the volume may be erased.
    pub(super) fn leave_for_reformat(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) {
        if self.volume.is_leaving {
            return self.jobs().lanes[CALL].wait_for_volume();
        }
        let Some(peer) = self.pending_reformat() else {
            return;
        };
        if kit.is_unmounting {
            return;
        }

        let mount = expect_mount(self.mount);
        // A stranger is a former leader that is neither of the pair's two controllers.
        let is_stranger = |leader: &LogEntry| ![peer, kit.board.fence_param()].contains(&leader.fence_param);
        self.volume.unfenceable = mount
            .unfenceable_predecessor()
            .filter(is_stranger)
            .map(|leader| leader.ballot);
        // Leave if the leader has no store. Without a leader, leave if the store is known to be unusable,
        // or if a stranger that cannot be fenced blocks the election.
        self.volume.is_leaving = match mount.connected_to() {
            Some(_) => mount.service().is_refused,
            None => self.volume.obstacle.is_some() || self.volume.unfenceable.is_some(),
        };

        if self.volume.is_leaving {
            mount.unmount(kit.now());
        }
    }

    /// Whether the node opens the volume again after its mount has ended in this way.
    pub(super) const fn reopens_after(&self, how: Unmounted) -> bool {
        self.volume.is_leaving && !matches!(how, Unmounted::Forced | Unmounted::NotSteppedDown)
    }

    #[inline(never)]
    pub(super) fn complete_disk(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>) {
        kit.complete_disk(|now, id, outcome| match &mut self.phase {
            Phase::Opening(Startup::Opener(opener)) => opener.handle_disk(now, id, outcome),
            Phase::Opening(Startup::Examiner(examiner)) => {
                examiner.handle_disk(now, id, outcome, &self.config, pool(self.mount));
            }
            Phase::Mounted => expect_mount(self.mount).handle_disk(now, id, outcome),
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
