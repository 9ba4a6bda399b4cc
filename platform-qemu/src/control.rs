//! The control line: a line-based text protocol on the second serial port, polled by `host`. It stands in
//! for an appliance's service processor and reset line.
//!
//! - Output: `hello RID NAME` (RID is the node ID), `event ...` and `fence TERM RID ADDRESS ATTEMPT`.
//! - Input: the fence results `done TERM RID` and `failed TERM RID`, `unmount` and `force`, and `panic`
//!   and `hang` for fault injection.
//! - Store input: `put KEY VALUE`, `get KEY`, `watch PREFIX`, `lock KEY` and `unlock KEY`.

use core::fmt::{self, Write};

use heapless::{Deque, String};
use ostrakon_core::{Ballot, Rid, Term};

use crate::log::{Debug, warning};
use crate::machine::port::Port;
use crate::store::Job;

const PORT: Port = Port(0x2f8);
const INTERRUPTS: Port = PORT.offset(1);
const FIFO: Port = PORT.offset(2);
const LINE: Port = PORT.offset(3);
const MODEM: Port = PORT.offset(4);
const STATUS: Port = PORT.offset(5);

const RECEIVED: u8 = 1;
const TX_READY: u8 = 1 << 5;
const RX_INTERRUPT: u8 = 1;
const TX_INTERRUPT: u8 = 1 << 1;

/// Size of the UART's transmit FIFO.
const FIFO_BYTES: usize = 16;

/// Size of the output queue. If the other end stops reading and it fills, entire lines are dropped.
const QUEUE_BYTES: usize = 4096;

/// Longest line in each direction.
const LINE_BYTES: usize = 160;

/// A command received on the control line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    /// The fence succeeded: the victim can never write again.
    Done(Ballot),
    /// The fence failed, or its result is unknown.
    Failed(Ballot),
    /// Shut down cleanly.
    Unmount,
    /// Stop immediately.
    Force,
    /// Panic.
    Panic,
    /// Hang forever, to simulate stuck firmware.
    Hang,
    /// Run a store operation.
    Store(Job),
}

/// The control line.
pub(crate) struct Control {
    incoming: String<LINE_BYTES>,
    /// Whether the incoming line is too long. The whole line is then ignored.
    overlong: bool,
    outgoing: Deque<u8, QUEUE_BYTES>,
    /// Number of output lines dropped.
    dropped: u32,
}

impl Control {
    /// Initialises the port.
    pub(crate) fn start() -> Self {
        INTERRUPTS.write8(0);
        // 115200 baud, 8 bits, no parity. Clear and enable the FIFOs, and enable the interrupt output.
        // While bit 7 of `LINE` is set, the first two registers hold the baud rate divisor, here 1.
        LINE.write8(0x80);
        PORT.write8(1);
        INTERRUPTS.write8(0);
        LINE.write8(0x03);
        FIFO.write8(0x07);
        MODEM.write8(0x0b);
        INTERRUPTS.write8(RX_INTERRUPT);

        Self {
            incoming: String::new(),
            overlong: false,
            outgoing: Deque::new(),
            dropped: 0,
        }
    }

    /// Queues a line. Drops it if it is too long, or if the queue is full.
    pub(crate) fn write_line(&mut self, message: fmt::Arguments<'_>) {
        let mut line = String::<LINE_BYTES>::new();
        let fits = write!(line, "{message}").is_ok() && line.len() < QUEUE_BYTES - self.outgoing.len();
        if !fits {
            self.dropped += 1;
            return;
        }

        for byte in line.bytes().chain(*b"\n") {
            let queued = self.outgoing.push_back(byte);
            assert!(queued.is_ok(), "there was room for the whole line");
        }
        self.transmit();
    }

    /// Sends as much as the port accepts.
    pub(crate) fn transmit(&mut self) {
        while !self.outgoing.is_empty() && STATUS.read8() & TX_READY != 0 {
            for _ in 0..FIFO_BYTES {
                let Some(byte) = self.outgoing.pop_front() else {
                    break;
                };
                PORT.write8(byte);
            }
        }

        let tx_interrupt = if self.outgoing.is_empty() { 0 } else { TX_INTERRUPT };
        INTERRUPTS.write8(RX_INTERRUPT | tx_interrupt);
    }

    /// Busy-waits until the output queue is empty, for at most `attempts` polls.
    pub(crate) fn drain(&mut self, attempts: u32) {
        for _ in 0..attempts {
            if self.outgoing.is_empty() {
                return;
            }
            self.transmit();
        }
    }

    /// The next valid command. Invalid lines are logged and skipped.
    pub(crate) fn next_command(&mut self) -> Option<Command> {
        // Reading this address (IIR) rearms the port's interrupt.
        FIFO.read8();

        while STATUS.read8() & RECEIVED != 0 {
            let byte = PORT.read8();
            if byte != b'\n' {
                self.overlong |= self.incoming.push(char::from(byte)).is_err();
                continue;
            }

            let line = core::mem::take(&mut self.incoming);
            if core::mem::replace(&mut self.overlong, false) {
                warning!("control: line longer than {} bytes", LINE_BYTES);
                continue;
            }
            match parse(line.trim()) {
                Some(command) => return Some(command),
                None => warning!("control: unknown command {}", Debug(&line)),
            }
        }
        None
    }
}

fn parse(line: &str) -> Option<Command> {
    let mut words = line.split(' ');
    let verb = words.next()?;
    let command = match verb {
        "unmount" => Command::Unmount,
        "force" => Command::Force,
        "panic" => Command::Panic,
        "hang" => Command::Hang,
        "done" | "failed" => {
            let term = Term(words.next()?.parse().ok()?);
            let rid = Rid::new(u64::from_str_radix(words.next()?, 16).ok()?)?;
            let victim = Ballot { term, rid };
            if verb == "done" {
                Command::Done(victim)
            } else {
                Command::Failed(victim)
            }
        }
        _ => Command::Store(Job::parse(verb, &mut words)?),
    };
    words.next().is_none().then_some(command)
}
