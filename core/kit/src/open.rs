//! Opens the volume of a pair of electors, and formats a blank disk, by running core's `Opener`.

use core::fmt;
use core::ops::ControlFlow;

use ostrakon_core::format::VolumeFormat;
use ostrakon_core::volume::{OpenError, Opened, Opener, Slot, Step, VolumePlan};
use ostrakon_core::{Config, Duration, FenceParam, VolumeId, VolumeKey};

use crate::kit::StartEntropy;
use crate::{Board, Clock, Disk, Error, Kit, Order};

/// The size of the smallest volume for electors.
pub(crate) const ELECTOR_VOLUME_BLOCKS: u64 = 130;

/// Why [`Kit::open_or_format`] failed. Trying again is safe.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid, or the hardware has failed.
    Kit(Error),
    /// The disk has no valid volume, and could not be formatted.
    Volume(OpenError),
    /// The board sent [`Order::Unmount`] or [`Order::Force`].
    Stopped,
}

impl From<Error> for StartError {
    fn from(error: Error) -> Self {
        Self::Kit(error)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kit(error) => error.fmt(f),
            Self::Volume(error) => error.fmt(f),
            Self::Stopped => f.write_str("the board requested a shutdown before the volume was open"),
        }
    }
}

impl core::error::Error for StartError {}

impl<C: Clock, D: Disk, B: Board> Kit<C, D, B> {
    /// Opens the volume. A blank disk is first formatted for electors, with a quorum of one.
    ///
    /// Call this on both boards at every boot, with different slots, and with the same `adjust` as for
    /// [`start_elector`](Self::start_elector). It is safe while the peer does the same, and after a power
    /// failure. A peer that hangs while it formats is fenced.
    ///
    /// # Errors
    /// If the disk holds foreign data or a corrupt volume, or fails. Also as for `start_elector`.
    pub fn open_or_format(
        &mut self,
        slot: Slot,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<Opened, StartError> {
        let mut opener = self.start_opener(slot, adjust)?;
        self.run_opener(&mut opener)
    }

    /// Like [`open_or_format`](Self::open_or_format), but also takes over a disk that has foreign data or a
    /// corrupt volume, such as a new card with a partition table. **That data is lost,** so call this only on an
    /// operator's order. A valid volume is opened as usual.
    ///
    /// `peer` is the other controller's fence parameter. It is fenced before the disk's first 520 KiB are erased.
    /// After a power failure, call this again.
    ///
    /// # Errors
    /// If the disk fails or is of a newer release, or the fence fails. Also as for `start_elector`.
    pub fn reformat(
        &mut self,
        slot: Slot,
        peer: FenceParam,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<Opened, StartError> {
        let mut opener = self.start_reformat(slot, peer, adjust)?;
        self.run_opener(&mut opener)
    }

    fn run_opener(&mut self, opener: &mut Opener) -> Result<Opened, StartError> {
        loop {
            match self.poll_opener(opener) {
                ControlFlow::Continue(time) => self.board.sleep(time),
                ControlFlow::Break(outcome) => return outcome,
            }
        }
    }

    /// Begins [`open_or_format`](Self::open_or_format), for your own loop around
    /// [`poll_opener`](Self::poll_opener).
    ///
    /// # Errors
    /// As for [`start_elector`](Self::start_elector).
    pub fn start_opener(&mut self, slot: Slot, adjust: impl FnOnce(&mut Config)) -> Result<Opener, Error> {
        // The volume spans the disk, so that the opener searches all of it for foreign data.
        let blocks = self.disk.capacity_blocks().unwrap_or(ELECTOR_VOLUME_BLOCKS);
        self.new_opener(slot, blocks, adjust)
    }

    /// Begins [`reformat`](Self::reformat), for your own loop around [`poll_opener`](Self::poll_opener).
    ///
    /// # Errors
    /// As for [`start_elector`](Self::start_elector).
    pub fn start_reformat(
        &mut self,
        slot: Slot,
        peer: FenceParam,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<Opener, Error> {
        // The kit confirms a fence of this board's own parameter without resetting anything.
        if peer == self.board.fence_param() {
            return Err(Error::FenceParam);
        }

        // Plan only the smallest volume. The opener erases all that it plans, which would take hours for the
        // whole of a large card.
        Ok(self
            .new_opener(slot, ELECTOR_VOLUME_BLOCKS, adjust)?
            .erasing(peer))
    }

    fn new_opener(
        &mut self,
        slot: Slot,
        blocks: u64,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<Opener, Error> {
        let mut random = StartEntropy::default();
        let mut config = Config::elector(self.generate_rid(&mut random)?, self.board.fence_param());
        self.apply_defaults(&mut config);
        adjust(&mut config);
        self.begin_elector_run(&config)?;

        // A volume for electors has 0 clients.
        let mut plan = VolumePlan::new(blocks, 0).map_err(|_| Error::SmallDisk)?;
        if self.board.is_one_of_two() {
            plan = plan.in_format(VolumeFormat::Pair);
        }

        let mut id = VolumeId([0; _]);
        let mut key = VolumeKey([0; _]);
        if !(self.board.random(&mut id.0) && self.board.random(&mut key.0)) {
            return Err(Error::Entropy);
        }
        Ok(Opener::new(plan, slot, &config, id, key))
    }

    /// Runs one step of the opener, without calling [`Board::sleep`]. `Continue` holds the maximum time
    /// until the next call, and `Break` the result of [`open_or_format`](Self::open_or_format).
    pub fn poll_opener(&mut self, opener: &mut Opener) -> ControlFlow<Result<Opened, StartError>, Duration> {
        let clock = &self.clock;
        self.disk
            .complete(clock, |id, outcome| opener.handle_disk(clock.now(), id, outcome));
        while let Some(command) = self.board.next_order(clock.now()) {
            match command {
                Order::Fenced(victim, outcome) => opener.handle_fence(clock.now(), victim, outcome),
                Order::Unmount | Order::Force => return ControlFlow::Break(Err(StartError::Stopped)),
                Order::Reachable(_) | Order::ConvertVolume => {}
            }
        }

        let now = clock.now();
        if let Some(Err(error)) = self.outcome(None) {
            return ControlFlow::Break(Err(error.into()));
        }

        match self
            .disk
            .buffer()
            .map_or(Step::Wait(None), |buffer| opener.poll(now, buffer))
        {
            Step::Disk(request) => self.submit(request),
            Step::Fence(request) => {
                if let Some(outcome) = self.fence_victim(&request) {
                    opener.handle_fence(self.clock.now(), request.victim.ballot, outcome);
                }
            }
            Step::Wait(until) => return ControlFlow::Continue(self.time_to_sleep(until, None)),
            Step::Done(result) => return ControlFlow::Break(result.map_err(StartError::Volume)),
            _ => {}
        }
        ControlFlow::Continue(Duration::ZERO)
    }
}
