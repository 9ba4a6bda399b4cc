//! The serial line between the two boards.

use std::collections::VecDeque;

use ostrakon_core::{Duration, Instant};

use crate::sim::dice::Dice;

/// A receiver that has this many bursts waiting drops further ones.
const BURSTS_MAX: usize = 32;

/// One direction of the line.
#[derive(Default)]
pub(super) struct Wire {
    /// The bytes of each write, and when the last of them arrives.
    bursts: VecDeque<(Instant, Vec<u8>)>,
    busy_until: Instant,
}

impl Wire {
    /// `error_percent` of the writes lose their end, or have a flipped bit.
    pub(super) fn send(
        &mut self,
        now: Instant,
        bytes: &[u8],
        speed: u32,
        error_percent: u64,
        dice: &mut Dice,
    ) {
        if self.bursts.len() >= BURSTS_MAX || bytes.is_empty() {
            return;
        }
        self.busy_until =
            self.busy_until.max(now) + Duration(bytes.len() as u64 * 10_000_000 / u64::from(speed));
        let mut burst: Vec<u8> = bytes.into();
        if error_percent > 0 && dice.below(100) < error_percent {
            let at: usize = dice.below(burst.len() as u64) as usize;
            match dice.one_in(2) {
                true => burst.truncate(at + 1),
                false => burst[at] ^= 1 << dice.below(8),
            }
        }
        self.bursts.push_back((self.busy_until, burst));
    }

    pub(super) fn next_arrival(&self) -> Instant {
        self.bursts.front().map_or(Instant::NEVER, |burst| burst.0)
    }

    /// Returns how many bytes it has put into `buffer`.
    pub(super) fn receive(&mut self, now: Instant, buffer: &mut [u8]) -> usize {
        let Some((_, burst)) = self.bursts.front_mut().filter(|burst| burst.0 <= now) else {
            return 0;
        };
        let length: usize = burst.len().min(buffer.len());
        buffer[..length].copy_from_slice(&burst[..length]);
        burst.drain(..length);
        if burst.is_empty() {
            self.bursts.pop_front();
        }
        length
    }
}
