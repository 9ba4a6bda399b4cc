//! The kit, and the rules that electors and mounts share.

use ostrakon_core::platform::checksum;
#[cfg(feature = "client")]
use ostrakon_core::platform::debounce::LinkDebouncer;
use ostrakon_core::{
    Ballot, Config, DiskRequest, Duration, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership,
    Remains, Rid, Unmounted,
};

use crate::{Board, Clock, Disk, Error};

/// The random bytes of one start: a rid, and then a seed.
pub(crate) type Random = [[u8; 8]; 5];

/// A controller, made of its parts. It is an [`ElectorPlatform`](ostrakon_core::ElectorPlatform).
/// With a network it is also the `Platform` of a mount.
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub struct Kit<C, D, B, N = ()> {
    /// The ballot under which the board may still do work as leader.
    leads: Option<Ballot>,
    /// The last other leader that was seen alive.
    pub(crate) heard: Option<Rid>,
    /// The last [`Order::Reachable`](crate::Order::Reachable).
    #[cfg(feature = "client")]
    pub(crate) is_reachable: bool,
    #[cfg(feature = "client")]
    pub(crate) debouncer: LinkDebouncer,
    /// The last state of the link that the board was told.
    #[cfg(feature = "client")]
    pub(crate) link: Option<crate::LinkState>,
    /// The mount was told to leave, so no other must follow it.
    #[cfg(feature = "kv")]
    pub(crate) is_leaving: bool,
    pub(crate) clock: C,
    pub(crate) disk: D,
    pub(crate) board: B,
    pub(crate) network: N,
}

impl<C: Clock, D: Disk, B: Board, N> Kit<C, D, B, N> {
    /// Joins the parts. The network of an elector is `()`.
    pub const fn new(clock: C, disk: D, board: B, network: N) -> Self {
        Self {
            leads: None,
            heard: None,
            #[cfg(feature = "client")]
            is_reachable: true,
            #[cfg(feature = "client")]
            debouncer: LinkDebouncer::new(),
            #[cfg(feature = "client")]
            link: None,
            #[cfg(feature = "kv")]
            is_leaving: false,
            clock,
            disk,
            board,
            network,
        }
    }

    /// The board.
    pub const fn board(&mut self) -> &mut B {
        &mut self.board
    }

    /// The network.
    pub const fn network(&mut self) -> &mut N {
        &mut self.network
    }

    /// The time of the kit's clock.
    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Fills `random`, and returns the rid at its start.
    pub(crate) fn draw(&mut self, random: &mut Random) -> Result<Rid, Error> {
        let works = self.board.random(random.as_flattened_mut());
        // A source that is off or stuck repeats one word. Both controllers would get the same rid.
        let rid = Rid::new(u64::from_le_bytes(random[0])).filter(|_| works && random[0] != random[1]);
        rid.ok_or(Error::Entropy)
    }

    /// Sets what follows from the parts.
    pub(crate) fn fit(&self, config: &mut Config) {
        config.transfer_blocks = self.disk.transfer_blocks();
        config.checksum = checksum::compact;
    }

    /// Checks a configuration against the parts, and prepares the disk.
    pub(crate) fn begin(&mut self, config: &Config) -> Result<(), Error> {
        config.check().map_err(Error::Config)?;
        // The clock is not read during a write, or in a freeze that the watchdog tolerates.
        let mut unread = config.write_time_max;
        if let Some(voter) = &config.voter {
            if voter.fence_param != self.board.fence_param() {
                return Err(Error::FenceParam);
            }
            if let Some(lease) = voter.lease {
                unread = unread + lease + voter.linger;
            }
        }
        if config.transfer_blocks > self.disk.transfer_blocks() {
            return Err(Error::Buffer);
        }
        // A new mount would confirm the fence of the old one, whose work still runs.
        if self.leads.is_some() {
            return Err(Error::StillLeads);
        }
        match self.clock.span() {
            Duration::ZERO => return Err(Error::ClockLost),
            span if span < unread => return Err(Error::ClockWrapsTooSoon),
            _ => {}
        }
        self.disk.restart(config.write_time_max);
        Ok(())
    }

    /// Sleeps until `deadline`, or until the disk or the clock needs a look.
    pub(crate) fn sleep(&mut self, deadline: Option<Instant>, network: Option<Instant>) {
        let time_max = self.time_to_sleep(deadline, network);
        self.board.sleep(time_max);
    }

    pub(crate) fn time_to_sleep(&self, deadline: Option<Instant>, network: Option<Instant>) -> Duration {
        let now = self.clock.now();
        // Half of the span is left for a sleep that ends late.
        let reading = now + Duration(self.clock.span().0 / 2);
        let due = [deadline, network, self.disk.next_deadline(), Some(reading)];
        let due = ostrakon_core::platform::time::earliest(&due);
        due.unwrap_or(now).since(now)
    }

    /// How the run ends after a turn that returned `how`. `None` if it goes on.
    pub(crate) fn outcome(&self, how: Option<Unmounted>) -> Option<Result<Unmounted, Error>> {
        match how {
            _ if self.clock.has_failed() => Some(Err(Error::ClockLost)),
            Some(how) => Some(Ok(how)),
            None => self.disk.is_lost(&self.clock).then_some(Err(Error::DiskLost)),
        }
    }

    // Core notices a failed clock only at the start of its next turn. Until then each limit seems
    // far away, so the next three methods check the clock themselves.

    pub(crate) fn submit(&mut self, request: DiskRequest) {
        let now = self.clock.now();
        if !self.clock.has_failed() {
            self.disk.submit(now, request);
        }
    }

    pub(crate) fn set_watchdog(&mut self, until: Option<Instant>) {
        let now = self.clock.now();
        if until.is_none() || !self.clock.has_failed() {
            self.board.guard(now, until);
        }
    }

    pub(crate) fn lead_or_step_down(&mut self, mut leadership: Leadership) -> Option<Remains> {
        let now = self.clock.now();
        if let Leadership::Lead { ballot, .. } | Leadership::StepDown { ballot, .. } = leadership
            && self.clock.has_failed()
        {
            let (by, until) = (now, now);
            leadership = Leadership::StepDown { ballot, by, until };
        }
        let remains = self.board.follow(now, leadership);
        match (leadership, remains) {
            (Leadership::Lead { ballot, .. }, _) => self.leads = Some(ballot),
            (Leadership::StepDown { .. }, Some(Remains::Nothing)) => self.leads = None,
            _ => {}
        }
        remains
    }

    /// Tells a leading board once to step down, because no turn will follow.
    pub(crate) fn end(&mut self) {
        if let Some(ballot) = self.leads {
            let now = self.clock.now();
            let (by, until) = (now, now);
            self.lead_or_step_down(Leadership::StepDown { ballot, by, until });
        }
    }

    pub(crate) fn fence_victim(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        let (victim, own) = (&request.victim, self.board.fence_param());
        if victim.fence_param != own || is_empty(&own) {
            return self.board.fence(self.clock.now(), request);
        }
        // The victim is an earlier start of this controller, whose last write may still land. But
        // if this controller has seen it alive, two controllers have the same parameter.
        if self.heard != Some(victim.ballot.rid) {
            return Some(FenceOutcome::Done);
        }
        self.board.warn(Error::Twin);
        Some(FenceOutcome::Failed)
    }
}

pub(crate) fn is_empty(param: &FenceParam) -> bool {
    param.0.iter().all(|&byte| byte == 0)
}
