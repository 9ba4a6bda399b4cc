//! Implements the kit's `Board` trait for the RISC-V board, and assembles the `Kit` for the example
//! programs. Fence requests and events go to the serial control line.

use core::net::SocketAddr;

use ostrakon_devices::{Devices, Disk, Entropy, Exit};
use ostrakon_kit::virtio::RequestMemory;
use ostrakon_kit::{
    Ballot, Board, Clock, CounterClock, Duration, Error, Event, FenceOutcome, FenceParam, FenceRequest,
    Instant, Kit, Leadership, Order, Remains,
};
use static_cell::ConstStaticCell;

use crate::board;
use crate::line::{ControlLine, write_line};

/// A single one-block request, to save RAM.
static REQUESTS: ConstStaticCell<[RequestMemory<1>; 1]> = ConstStaticCell::new([RequestMemory::EMPTY]);

/// How this controller is identified for fencing.
pub enum Identity {
    /// By the name of its power switch outlet, which is its fence parameter.
    Plug(FenceParam),
    /// By the address at which it serves. A plain client has none.
    Address(Option<SocketAddr>),
}

/// The `Board`. It remembers the last reported leadership, so that it reports only changes.
pub struct Controller {
    entropy: Entropy,
    line: ControlLine,
    identity: Identity,
    leads: bool,
    /// The other leader whose disk heartbeat was last reported.
    follows: Option<Ballot>,
}

impl Controller {
    /// Creates the board. Fence requests time out after `fence_time_max`.
    pub const fn new(entropy: Entropy, identity: Identity, fence_time_max: Duration) -> Self {
        Self {
            entropy,
            line: ControlLine::new(fence_time_max),
            identity,
            leads: false,
            follows: None,
        }
    }

    /// The board's clock.
    ///
    /// # Errors
    /// As for `CounterClock::new`.
    pub fn clock() -> Result<impl Clock, Error> {
        CounterClock::new(board::counter, u32::BITS, board::COUNTER_HZ)
    }

    /// Builds the kit. Fence requests time out after `fence_time_max`.
    ///
    /// # Errors
    /// If the disk is missing or does not work.
    pub fn kit<N>(
        devices: Devices,
        entropy: Entropy,
        identity: Identity,
        fence_time_max: Duration,
        network: N,
    ) -> Result<Kit<impl Clock, Disk, Self, N>, Exit> {
        let clock = Self::clock().map_err(board::report)?;
        let disk = Disk::new(devices.disk.ok_or(Exit::NoDevice)?, REQUESTS.take()).map_err(board::report)?;
        let controller = Self::new(entropy, identity, fence_time_max);
        Ok(Kit::new(clock, disk, controller, network))
    }

    /// Takes the latest control line input that was not a kit command. It has up to 80 bytes.
    pub fn take_command<'a>(&mut self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        self.line.take_command(buffer)
    }
}

impl Board for Controller {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.entropy.fill(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        match self.identity {
            Identity::Plug(plug) => plug,
            Identity::Address(_) => FenceParam::default(),
        }
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        if matches!(self.identity, Identity::Address(Some(own)) if own == request.victim.addr) {
            // The victim is an earlier boot of this board. QEMU completes all disk requests before
            // a reset.
            return Some(FenceOutcome::Drained);
        }

        let asked = self.line.request_fence(now, request);
        (!asked).then_some(FenceOutcome::Failed)
    }

    /// An appliance starts and stops its work here, and returns `None` until all work has stopped and all
    /// writes are flushed. This example only reports the transitions.
    fn follow(&mut self, _now: Instant, leadership: Leadership) -> Option<Remains> {
        match leadership {
            Leadership::Lead { ballot, .. } if !self.leads => {
                write_line(format_args!("event leading {}", ballot.term))
            }
            Leadership::StepDown { .. } if self.leads => write_line(format_args!("event stepped_down")),
            _ => return Some(Remains::Nothing),
        }
        self.leads = !self.leads;
        Some(Remains::Nothing)
    }

    fn sleep(&mut self, time_max: Duration) {
        board::sleep(self.line.sleep_max().min(time_max));
    }

    fn next_order(&mut self, now: Instant) -> Option<Order> {
        self.line.next_kit_command(now)
    }

    /// QEMU's serial port never blocks. A real one needs a queue, or logging would delay the heartbeat.
    fn tell(&mut self, event: &Event) {
        crate::line::report_event(event);
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        if core::mem::replace(&mut self.follows, leader) == leader {
            return;
        }

        match leader {
            Some(Ballot { term, rid }) => write_line(format_args!("event following {term} {rid}")),
            None => write_line(format_args!("event no_heartbeat")),
        }
    }
}
