//! The control line: a line-based text protocol on a serial port. `Controller` sends events and fence
//! requests on it, and receives fence results and commands.
//!
//! In an appliance, the other end is a service processor. Here it is a simulated power switch.

use core::fmt::{self, Write};

use ostrakon_kit::{Ballot, Duration, Event, FenceOutcome, FenceRequest, Instant, Order, Rid, Term};

use crate::board::CONTROL;

/// Longest incoming line.
const LINE_BYTES: usize = 80;

/// Maximum number of pending fence requests. Further ones fail, and core retries them.
const FENCES: usize = 4;

/// The control line's input buffer and pending fence requests.
pub struct ControlLine {
    bytes: [u8; LINE_BYTES],
    /// Length of the incoming line so far. It can exceed the buffer if the line is too long.
    length: usize,
    /// The latest application command, and its length.
    command: Option<([u8; LINE_BYTES], usize)>,
    /// The former leader and the deadline of each pending fence request.
    fences: [Option<(Ballot, Instant)>; FENCES],
    fence_time_max: Duration,
    /// When the line was last read.
    read_at: Instant,
}

struct Serial;

impl Write for Serial {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            CONTROL.send(byte);
        }
        Ok(())
    }
}

/// Writes a line.
pub fn write_line(message: fmt::Arguments<'_>) {
    // Writing to a serial port cannot fail.
    let _ = writeln!(Serial, "{message}");
}

impl ControlLine {
    /// Fence requests time out after `fence_time_max`.
    pub const fn new(fence_time_max: Duration) -> Self {
        Self {
            bytes: [0; LINE_BYTES],
            length: 0,
            command: None,
            fences: [None; FENCES],
            fence_time_max,
            read_at: Instant(0),
        }
    }

    /// Sends a fence request, with the victim's fence parameter as the power outlet's name. `false` if
    /// too many are pending.
    pub(crate) fn request_fence(&mut self, now: Instant, request: &FenceRequest) -> bool {
        let victim = request.victim.ballot;
        let addr = request.victim.addr;
        let same = self
            .fences
            .iter()
            .position(|fence| fence.is_some_and(|(other, _)| other == victim));
        let free = same.or_else(|| self.fences.iter().position(Option::is_none));
        let Some(slot) = free.map(|free| &mut self.fences[free]) else {
            return false;
        };
        *slot = Some((victim, now + self.fence_time_max));

        let term = victim.term;
        let rid = victim.rid;
        let attempt = request.attempt;
        let mut words = request
            .victim
            .fence_param
            .0
            .split(|byte| !byte.is_ascii_graphic());
        let plug = words
            .next()
            .and_then(|word| core::str::from_utf8(word).ok())
            .unwrap_or_default();
        write_line(format_args!("fence {term} {rid} {addr} {attempt} {plug}"));
        true
    }

    /// How long the board may sleep until the next fence times out.
    pub(crate) fn sleep_max(&self) -> Duration {
        let due = self.fences.iter().flatten().map(|&(_, deadline)| deadline).min();
        due.unwrap_or(Instant::NEVER).since(self.read_at)
    }

    /// The next command for the kit: one read from the line, or the failure of a timed-out fence.
    pub(crate) fn next_kit_command(&mut self, now: Instant) -> Option<Order> {
        self.read_at = now;
        while let Some(byte) = CONTROL.receive() {
            if byte != b'\n' {
                if let Some(slot) = self.bytes.get_mut(self.length) {
                    *slot = byte;
                }
                // One past the buffer marks the line as too long, so that it is ignored below.
                self.length = (self.length + 1).min(LINE_BYTES + 1);
                continue;
            }

            let bytes = self.bytes;
            let length = core::mem::take(&mut self.length);
            let line = bytes
                .get(..length)
                .and_then(|line| core::str::from_utf8(line).ok());
            if let Some(command) = line.and_then(|line| self.handle_line(line)) {
                return Some(command);
            }
        }

        let late = self
            .fences
            .iter_mut()
            .find(|fence| fence.is_some_and(|(_, deadline)| now >= deadline))?;
        let (victim, _) = late.take()?;
        Some(Order::Fenced(victim, FenceOutcome::Failed))
    }

    /// Reads the latest application command, for a program without a `Controller`. Drops kit commands.
    pub fn read_command<'a>(&mut self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        while self.next_kit_command(self.read_at).is_some() {}
        self.take_command(buffer)
    }

    pub(crate) fn take_command<'a>(&mut self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let (bytes, length) = self.command.take()?;
        let command = buffer.get_mut(..length)?;
        command.copy_from_slice(&bytes[..length]);
        Some(command)
    }

    /// Parses a kit command or a fence result. A line with any other verb is kept for `take_command`.
    fn handle_line(&mut self, line: &str) -> Option<Order> {
        let mut words = line.trim().split(' ');
        let outcome = match words.next()? {
            "unmount" => return Some(Order::Unmount),
            "force" => return Some(Order::Force),
            // The victim's QEMU has exited, so no write is in flight. With a real power switch the
            // storage may still hold one, and this must be `FenceOutcome::Done`.
            "done" => FenceOutcome::Drained,
            "failed" => FenceOutcome::Failed,
            _ => {
                self.command = Some((self.bytes, line.trim_end().len()));
                return None;
            }
        };

        let term = Term(words.next()?.parse().ok()?);
        let rid = Rid::new(u64::from_str_radix(words.next()?, 16).ok()?)?;
        let victim = Ballot { term, rid };

        // Ignore a result unless its fence is pending.
        let pending = self
            .fences
            .iter_mut()
            .find(|fence| fence.is_some_and(|(other, _)| other == victim))?;
        *pending = None;
        Some(Order::Fenced(victim, outcome))
    }
}

/// Reports an event: its name, then its fields.
pub fn report_event(event: &Event) {
    match event {
        Event::Connected {
            server,
            addr: Some(addr),
        } => {
            write_line(format_args!(
                "event connected {} {} {addr}",
                server.term, server.rid
            ));
        }
        Event::Connected { server, addr: None } => {
            write_line(format_args!(
                "event connected {} {} itself",
                server.term, server.rid
            ));
        }
        Event::Disconnected { server } => {
            write_line(format_args!("event disconnected {} {}", server.term, server.rid));
        }
        Event::Elected(ballot) => write_line(format_args!("event elected {}", ballot.term)),
        Event::Silenced { victim, how } => {
            write_line(format_args!(
                "event silenced {} {} {how:?}",
                victim.term, victim.rid
            ));
        }
        Event::Serving { ballot, addr } => {
            write_line(format_args!("event serving {} {addr}", ballot.term));
        }
        Event::StoppedServing { ballot, clean } => {
            write_line(format_args!("event stopped_serving {} {clean}", ballot.term));
        }
        Event::ClientEvicted(rid) => write_line(format_args!("event client_evicted {rid}")),
        Event::Unmounted(how) => write_line(format_args!("event unmounted {how:?}")),
        Event::Fault(fault) => write_line(format_args!("event error {fault:?}")),
        // The power switch does not need other events.
        _ => {}
    }
}
