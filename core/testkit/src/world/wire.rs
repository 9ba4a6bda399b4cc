//! A serial line that delivers each write as one burst.

use std::collections::VecDeque;

use ostrakon_kit::{Duration, Instant};

/// One direction of the line.
#[derive(Default)]
pub struct Wire {
    /// The bytes of each write, and when the last of them arrives.
    bursts: VecDeque<(Instant, Vec<u8>)>,
}

impl Wire {
    /// Queues a write, at 10 bits per byte. Returns its bytes for fault injection, unless it is empty.
    pub fn send(&mut self, now: Instant, bytes: &[u8], bits_per_second: u32) -> Option<&mut Vec<u8>> {
        if bytes.is_empty() {
            return None;
        }

        let start = self.bursts.back().map_or(now, |burst| burst.0.max(now));
        let time = Duration(bytes.len() as u64 * 10_000_000 / u64::from(bits_per_second));
        self.bursts.push_back((start + time, bytes.into()));
        self.bursts.back_mut().map(|burst| &mut burst.1)
    }

    /// The number of bursts that have not been read completely.
    pub fn backlog(&self) -> usize {
        self.bursts.len()
    }

    /// When the oldest unread burst arrives, or `Instant::NEVER`.
    pub fn next_arrival(&self) -> Instant {
        self.bursts.front().map_or(Instant::NEVER, |burst| burst.0)
    }

    /// When the first unread burst after `time` arrives, or `Instant::NEVER`.
    pub(crate) fn first_arrival_after(&self, time: Instant) -> Instant {
        let position = self.bursts.partition_point(|burst| burst.0 <= time);
        self.bursts.get(position).map_or(Instant::NEVER, |burst| burst.0)
    }

    /// Loses the bursts that have not arrived yet.
    pub(crate) fn cut(&mut self, now: Instant) {
        self.bursts.retain(|burst| burst.0 <= now);
    }

    /// Reads from the oldest burst, if it has arrived. Returns the number of bytes.
    pub fn receive(&mut self, now: Instant, buffer: &mut [u8]) -> usize {
        let Some((_, burst)) = self.bursts.front_mut().filter(|burst| burst.0 <= now) else {
            return 0;
        };

        let length = burst.len().min(buffer.len());
        buffer[..length].copy_from_slice(&burst[..length]);
        burst.drain(..length);
        if burst.is_empty() {
            self.bursts.pop_front();
        }
        length
    }
}
