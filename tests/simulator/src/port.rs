//! The platform of a simulated process. It executes what the node asks for in one turn.

use std::collections::BTreeMap;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::wire::{RequestId, Status};
use ostrakon_core::{
    Closed, ConnId, DiskRequest, Elector, ElectorPlatform, Event, Fault, FenceOutcome, FenceRequest, Instant,
    Leadership, Memory, Mount, NetRequest, Platform, ProofOfDeath, Remains, Service,
};

use super::disk::{Area, PendingIo};
use super::host::{ProcId, SPIN_MAX};
use super::net::ConnKey;
use super::world::World;

/// A process during one turn of its node. Virtual time stands still.
pub(super) struct Port<'a> {
    pub(super) world: &'a mut World,
    pub(super) host: usize,
    pub(super) proc: ProcId,
    pub(super) conns: &'a mut BTreeMap<ConnId, (ConnKey, usize)>,
    pub(super) now: Instant,
    /// Until when the node may write outside the region, as it has told its watchdog.
    pub(super) guard: Option<Instant>,
    pub(super) calls: usize,
    pub(super) end: TurnEnd,
}

/// What is left to do after a turn.
#[derive(Default)]
pub(super) struct TurnEnd {
    /// Answers of the service whose content must be checked.
    pub(super) answers: Vec<(RequestId, Status)>,
    /// The write before which the process has frozen.
    pub(super) held: Option<(DiskRequest, Vec<u8>)>,
    /// Whether the process crashes.
    pub(super) crashes: bool,
}

impl Port<'_> {
    fn check_busy_loop(&mut self) {
        self.calls += 1;
        let name = &self.world.hosts[self.host].name;
        assert!(
            self.calls < SPIN_MAX,
            "{name} asks for something without end in one turn"
        );
    }

    fn issue(&mut self, request: DiskRequest, buffer: &[u8]) {
        let DiskRequest::Write { first, count, .. } = request else {
            return self.world.submit(self.proc, request, buffer);
        };
        let bytes = &buffer[..count as usize * BLOCK_BYTES];
        let area = self.world.device.area(first.0, count);
        if matches!(area, Area::Super(_) | Area::Table { .. } | Area::Store) {
            let guarded = self.guard.is_some_and(|until| self.now < until);
            self.world.check_right_to_write(self.proc, guarded, area);
        }
        let freezes_winner = self.world.freezes_winner(first, bytes);
        let machine = &mut self.world.hosts[self.host];
        if std::mem::take(&mut machine.freeze_in_write) || freezes_winner {
            self.end.held = Some((request, bytes.to_vec()));
            return;
        }
        let trap = |copy: &mut _| matches!(area, Area::Super(at) if at == *copy);
        let trapped = machine.crash_in_super.take_if(trap).is_some();
        self.end.crashes = std::mem::take(&mut machine.crash_in_write) || trapped;
        self.world.submit(self.proc, request, bytes);
    }
}

impl Platform for Port<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, _mount: &mut Mount<M, S>, _deadline: Option<Instant>) {
        unreachable!("the world hands over what comes in, and then asks for one turn");
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.world
            .follow_leadership(self.host, self.proc, self.now, leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.guard = until;
    }

    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        self.check_busy_loop();
        assert!(
            !matches!(event, Event::Fault(Fault::ClockWentBack | Fault::RidInUse)),
            "{event:?}, but all clocks go forward and all rids differ"
        );
        if let Event::Answered { id, status, .. } = event {
            self.end.answers.push((id, status));
        }
        self.world.observe(self.proc, event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.check_busy_loop();
        self.world.net_request(self.proc, self.conns, request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.world.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        self.check_busy_loop();
        let &(key, end) = self.conns.get(&conn).ok_or(Closed)?;
        let message = std::mem::take(&mut self.world.message);
        self.world.transmit(key, end, &message[..length]);
        self.world.message = message;
        Ok(())
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.world.has_room(self.proc, conn)
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        if let Some(&(key, end)) = self.conns.get(&conn) {
            self.world.entrust(key, end, proof);
        }
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.check_busy_loop();
        self.world.fence_request(self.proc, request);
        None
    }

    fn has_power_fence(&self) -> bool {
        self.world
            .options
            .agents
            .is_some_and(|profile| profile.awaits_attempts)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        let stands_still = self.end.crashes || self.end.held.is_some() || self.world.supply.is_out();
        let holds_it = |pending: &PendingIo| pending.proc == self.proc && !pending.answered;
        let is_in_use = self.world.options.one_buffer && self.world.in_flight.iter().any(holds_it);
        (!stands_still && !is_in_use).then_some(&mut self.world.scratch)
    }

    fn disk(&mut self, request: DiskRequest) {
        self.check_busy_loop();
        let buffer = std::mem::take(&mut self.world.scratch);
        self.issue(request, &buffer);
        self.world.scratch = buffer;
    }
}

impl ElectorPlatform for Port<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait(&mut self, _elector: &mut Elector, _deadline: Option<Instant>) {
        unreachable!("the world hands over what comes in, and then asks for one turn");
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        Platform::follow(self, leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        Platform::guard(self, until);
    }

    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        Platform::tell(self, event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        Platform::fence(self, request)
    }

    fn has_power_fence(&self) -> bool {
        Platform::has_power_fence(self)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Platform::disk_buffer(self)
    }

    fn disk(&mut self, request: DiskRequest) {
        Platform::disk(self, request);
    }
}
