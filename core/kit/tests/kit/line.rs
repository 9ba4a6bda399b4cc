//! A seeded serial line that corrupts, drops, inserts and delays bytes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use embedded_io::{ErrorKind, ErrorType, Read, ReadReady, Write, WriteReady};
use ostrakon_core::{Duration, Instant};
use ostrakon_fakes::VirtualClock;
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Clock, Network};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

const DELAY_MAX: Duration = Duration::from_millis(200);
const PACKET_BYTES: usize = 64;

/// One direction.
pub(crate) struct Wire {
    /// Each byte with its arrival time. `None` is a port error.
    pub(crate) bytes: VecDeque<(Instant, Option<u8>)>,
    /// One in this many bytes has a fault.
    pub(crate) noise: Option<u32>,
    /// The receive buffer's capacity. Excess bytes are dropped.
    pub(crate) receive_capacity: usize,
    pub(crate) overflowed: usize,
    /// The capacity of the sender's transmit queue.
    pub(crate) queue_bytes: u64,
    /// If this is `Some`, the sender's port keeps up to [`PACKET_BYTES`] here until its flush.
    pub(crate) unflushed: Option<Vec<u8>>,
    /// This many flushes fail.
    pub(crate) flush_errors: u32,
    busy_until: Instant,
    random: Xoshiro256PlusPlus,
}

#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) incoming: Rc<RefCell<Wire>>,
    pub(crate) outgoing: Rc<RefCell<Wire>>,
    bits_per_second: u32,
    time: VirtualClock,
}

/// The two ends of a line.
pub(crate) fn line(time: &VirtualClock, bits_per_second: u32, noise: Option<u32>, seed: u64) -> [Port; 2] {
    let wires = [0, 1].map(|end| {
        Rc::new(RefCell::new(Wire {
            bytes: VecDeque::new(),
            noise,
            receive_capacity: usize::MAX,
            overflowed: 0,
            queue_bytes: 16,
            unflushed: None,
            flush_errors: 0,
            busy_until: Instant(0),
            random: Xoshiro256PlusPlus::seed_from_u64(2 * seed + end),
        }))
    });
    [0, 1].map(|end| Port {
        incoming: wires[end].clone(),
        outgoing: wires[1 - end].clone(),
        bits_per_second,
        time: time.clone(),
    })
}

impl Port {
    /// The link of a controller that has just been switched on.
    pub(crate) fn link(&self, seed: u64) -> Link<'static, Self> {
        self.incoming.borrow_mut().bytes.clear();
        let memory = Box::leak(Box::new(LinkMemory::EMPTY));
        let mut link = Link::new(self.clone(), self.bits_per_second, memory).unwrap();
        link.restart(seed);
        link
    }

    /// When the next byte arrives.
    pub(crate) fn arrival(&self) -> Option<Instant> {
        self.incoming.borrow().bytes.front().map(|&(at, _)| at)
    }

    fn byte_time(&self) -> Duration {
        Duration(10_000_000 / u64::from(self.bits_per_second))
    }
}

impl ErrorType for Port {
    type Error = ErrorKind;
}

impl ReadReady for Port {
    fn read_ready(&mut self) -> Result<bool, ErrorKind> {
        let wire = &mut *self.incoming.borrow_mut();
        let now = self.time.now();
        while wire
            .bytes
            .get(wire.receive_capacity)
            .is_some_and(|&(at, _)| at <= now)
        {
            wire.bytes.remove(wire.receive_capacity);
            wire.overflowed += 1;
        }
        Ok(wire.bytes.front().is_some_and(|&(at, _)| at <= now))
    }
}

impl Read for Port {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        assert!(self.read_ready()?, "this read would block");
        let (_, byte) = self.incoming.borrow_mut().bytes.pop_front().unwrap();
        bytes[0] = byte.ok_or(ErrorKind::Other)?;
        Ok(1)
    }
}

impl WriteReady for Port {
    fn write_ready(&mut self) -> Result<bool, ErrorKind> {
        let wire = self.outgoing.borrow();
        if let Some(unflushed) = &wire.unflushed {
            return Ok(unflushed.len() < PACKET_BYTES);
        }
        Ok(wire.busy_until < self.time.now() + self.byte_time().times(wire.queue_bytes))
    }
}

impl Write for Port {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        assert!(self.write_ready()?, "this write would block");
        if let Some(unflushed) = &mut self.outgoing.borrow_mut().unflushed {
            unflushed.push(bytes[0]);
            return Ok(1);
        }
        self.transmit(bytes[0]);
        Ok(1)
    }

    fn flush(&mut self) -> Result<(), ErrorKind> {
        let mut wire = self.outgoing.borrow_mut();
        if wire.flush_errors > 0 {
            wire.flush_errors -= 1;
            return Err(ErrorKind::Other);
        }
        let bytes = wire.unflushed.as_mut().map(std::mem::take);
        drop(wire);
        for byte in bytes.into_iter().flatten() {
            self.transmit(byte);
        }
        Ok(())
    }
}

impl Port {
    fn transmit(&self, byte: u8) {
        let wire = &mut *self.outgoing.borrow_mut();
        wire.busy_until = wire.busy_until.max(self.time.now()) + self.byte_time();
        let at = wire.busy_until;
        let random = wire.random.next_u32();
        let is_hit = wire
            .noise
            .is_some_and(|noise| wire.random.next_u32().is_multiple_of(noise));
        match is_hit.then_some(random % 5) {
            None => wire.bytes.push_back((at, Some(byte))),
            Some(0) => {}
            Some(1) => wire.bytes.push_back((at, Some(byte ^ 1 << (random >> 29)))),
            Some(2) => wire
                .bytes
                .extend([(at, Some((random >> 24) as u8)), (at, Some(byte))]),
            Some(3) => wire.bytes.push_back((at, None)),
            // The bytes behind this one wait too.
            Some(_) => wire.bytes.push_back((at + DELAY_MAX.drawn(random), Some(byte))),
        }
    }
}
