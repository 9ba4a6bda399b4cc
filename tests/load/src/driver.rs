//! The loop that serves all clients.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mio::{Events, Poll, Registry, Token};
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{
    Closed, Config, ConnId, DiskOutcome, DiskRequest, Event, FenceOutcome, FenceRequest, Instant, Leadership,
    Memory, Mount, NetRequest, NoService, Platform, Remains, Service, Unmounted,
};
use ostrakon_harness::failure::{During, Result};
use ostrakon_linux::{clock, entropy, machine};

use super::device::Device;
use super::unit::{Socket, Unit, scratch};
use super::{LoadOptions, Shared, open};

/// Socket events taken from the system at once.
const EVENTS_MAX: usize = 1024;

/// The longest wait for events. Commands are read after it.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// All clients of one thread.
pub(super) struct Driver {
    poll: Poll,
    units: Vec<Unit>,
    device: Device,
    /// Clients by the time at which they are due. A client may be listed more than once.
    due: BinaryHeap<Reverse<(Instant, usize)>>,
    /// For each client, its earliest time in `due`.
    planned: Vec<Instant>,
    /// Clients with something to do now.
    touched: Vec<usize>,
    is_touched: Vec<bool>,
    /// For the messages and disk requests of all clients. A non-voting client only reads the disk.
    buffer: [u8; BLOCK_BYTES],
    left: bool,
    shared: Arc<Shared>,
}

impl Driver {
    pub(super) fn new(options: &LoadOptions, shared: Arc<Shared>) -> Result<Self> {
        let now = clock::now();
        let host = machine::host_id();
        let boot = machine::boot_id();
        let units: Vec<Unit> = (0..options.clients)
            .map(|number| {
                let config = Config {
                    host,
                    boot,
                    checksum: ostrakon_offline::checksum,
                    transfer_blocks: 1,
                    ..Config::client(entropy::rid())
                };
                let source = options
                    .sources
                    .get(number % options.sources.len().max(1))
                    .copied();
                Unit::new(Mount::new(now, config, entropy::bytes(), (), NoService), source)
            })
            .collect();
        let count = units.len();
        Ok(Self {
            poll: Poll::new().during("creating an event queue")?,
            units,
            device: Device::new(open(&options.image)?),
            due: BinaryHeap::new(),
            planned: vec![Instant::NEVER; count],
            touched: (0..count).collect(),
            is_touched: vec![true; count],
            buffer: [0; BLOCK_BYTES],
            left: false,
            shared,
        })
    }

    pub(super) fn run(&mut self) -> Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut bytes = scratch();
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.take_events(&mut events, &mut bytes)?;
            self.touch_due();
            if !self.left && self.shared.leave.load(Ordering::Relaxed) {
                self.left = true;
                let now = clock::now();
                for index in 0..self.units.len() {
                    self.units[index].mount.unmount(now);
                    self.touch(index);
                }
            }
            self.drive_touched()?;
        }
        Ok(())
    }

    /// Takes in all events first, so that no client times out while its message waits.
    fn take_events(&mut self, events: &mut Events, bytes: &mut [u8]) -> Result<()> {
        let mut wait = self.next_wait();
        for _ in 0..=self.units.len() / EVENTS_MAX {
            match self.poll.poll(events, Some(wait)) {
                Err(error) if error.kind() != std::io::ErrorKind::Interrupted => {
                    return Err(error).during("waiting for events");
                }
                _ => {}
            }
            for event in &*events {
                let Token(index) = event.token();
                self.units[index].ready(event.is_read_closed() || event.is_error(), bytes);
                self.touch(index);
            }
            if events.iter().count() < EVENTS_MAX {
                break;
            }
            wait = Duration::ZERO;
        }
        Ok(())
    }

    fn next_wait(&self) -> Duration {
        if !self.touched.is_empty() {
            return Duration::ZERO;
        }
        let due = self.due.peek().map(|&Reverse((at, _))| at.since(clock::now()));
        due.map_or(WAIT_MAX, clock::std_duration).min(WAIT_MAX)
    }

    fn touch(&mut self, index: usize) {
        if !std::mem::replace(&mut self.is_touched[index], true) {
            self.touched.push(index);
        }
    }

    fn touch_due(&mut self) {
        let now = clock::now();
        while let Some(&Reverse((at, index))) = self.due.peek() {
            if at > now {
                return;
            }
            self.due.pop();
            if self.planned[index] == at {
                self.planned[index] = Instant::NEVER;
                self.touch(index);
            }
        }
    }

    /// Polls each client with something to do, and serves the reads that they ask for. Clients that got a
    /// response are polled again.
    fn drive_touched(&mut self) -> Result<()> {
        for index in std::mem::take(&mut self.touched) {
            self.is_touched[index] = false;
            self.drive(index)?;
        }
        let device = &mut self.device;
        let units = &mut self.units;
        let mut acknowledged = Vec::new();
        device.serve(|(unit, id, read)| {
            let outcome = read.map_or_else(DiskOutcome::Failed, DiskOutcome::Read);
            units[unit].mount.handle_disk(clock::now(), id, outcome);
            acknowledged.push(unit);
        });
        for index in acknowledged {
            self.touch(index);
        }
        Ok(())
    }

    fn drive(&mut self, index: usize) -> Result<()> {
        let unit = &mut self.units[index];
        let now = clock::now();
        unit.report_events(now);
        let mut port = Port {
            now,
            socket: &mut unit.socket,
            registry: self.poll.registry(),
            token: Token(index),
            shared: &self.shared,
            buffer: &mut self.buffer,
            requests: Vec::new(),
        };
        unit.mount.turn(&mut port);
        for request in port.requests {
            self.device.enqueue(index, request)?;
        }
        unit.socket.flush();
        let again = unit.has_events();
        let deadline = unit.mount.next_deadline();
        if again || deadline.is_some_and(|at| at <= now) {
            self.touch(index);
        } else if let Some(at) = deadline
            && at < self.planned[index]
        {
            self.planned[index] = at;
            self.due.push(Reverse((at, index)));
        }
        Ok(())
    }
}

/// The platform of one client during one turn.
struct Port<'a> {
    now: Instant,
    socket: &'a mut Socket,
    registry: &'a Registry,
    token: Token,
    shared: &'a Shared,
    buffer: &'a mut [u8],
    requests: Vec<DiskRequest>,
}

impl Platform for Port<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, _: &mut Mount<M, S>, _: Option<Instant>) {
        unreachable!("the driver waits for all clients at once");
    }

    fn follow(&mut self, _: Leadership) -> Option<Remains> {
        None
    }

    fn tell(&mut self, event: Event) {
        count_event(self.shared, &event);
    }

    fn net(&mut self, request: NetRequest) -> std::result::Result<(), Closed> {
        self.socket.request(request, self.registry, self.token)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.buffer
    }

    fn send(&mut self, _: ConnId, length: usize) -> std::result::Result<(), Closed> {
        self.socket.transmit(&self.buffer[..length]);
        Ok(())
    }

    fn fence(&mut self, _: &FenceRequest) -> Option<FenceOutcome> {
        unreachable!("a plain client fences nobody");
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(self.buffer)
    }

    fn disk(&mut self, request: DiskRequest) {
        self.requests.push(request);
    }
}

fn count_event(shared: &Shared, event: &Event) {
    match event {
        Event::Connected { server, .. } => {
            let term = server.term.0;
            shared.update(|counters| counters.welcomes.push((std::time::Instant::now(), term)));
        }
        Event::Disconnected { .. } => shared.update(|counters| counters.losses += 1),
        Event::Unmounted(how) => {
            let evicted = matches!(how, Unmounted::Evicted | Unmounted::Superseded);
            shared.update(|counters| {
                counters.ended += 1;
                counters.evicted += usize::from(evicted);
            });
        }
        _ => {}
    }
}
