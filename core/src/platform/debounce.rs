//! Decides when a network link counts as lost, and as restored. Platforms pass the result to
//! `Mount::set_reachable`.
//!
//! A switch may drop the carrier for a moment, and a handover would take longer than that. Short
//! drops accumulate, so a flapping link counts as lost too.

use super::time::{Duration, Instant};

/// A lost link is restored once it has been up for this long.
const RESTORE_US: u32 = 1_000_000;

/// The same for a link that dropped again after it was lost.
const RESTORE_FLAPPING_US: u32 = 10_000_000;

/// A standby holds back for this much longer than a leader counts as lost. An outage that hits
/// both hosts therefore causes no failover.
const MARGIN_US: u32 = 1_000_000;

/// Drops are forgotten once the link has been up for this long.
const MEMORY_US: u32 = RESTORE_FLAPPING_US + MARGIN_US;

/// The debounced state of a link.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LinkHealth {
    /// Up, without a recent drop.
    Stable,
    /// Briefly down, or only just restored. A leader stays, but a standby does not offer to take over.
    Unstable,
    /// Down or flapping beyond the grace period. A leader hands over.
    Lost,
}

impl LinkHealth {
    /// The value for `Mount::set_reachable`.
    pub const fn is_reachable(self, leads: bool) -> bool {
        match self {
            Self::Stable => true,
            Self::Unstable => leads,
            Self::Lost => false,
        }
    }
}

/// Debounces a carrier, an address or a route.
// Times have 32 bits where that suffices, because it takes less code.
#[derive(Clone, Debug, Default)]
pub struct LinkDebouncer {
    /// The sum of the recent drops.
    downtime: Duration,
    /// Wraps after 71 minutes, so a longer gap between two samples counts as a shorter one.
    sampled_at_us: u32,
    /// The uptime that is still needed to forget the drops.
    memory_us: u32,
    is_down: bool,
    is_flapping: bool,
}

impl LinkDebouncer {
    /// A link that has always been up.
    pub const fn new() -> Self {
        Self {
            downtime: Duration::ZERO,
            sampled_at_us: 0,
            memory_us: 0,
            is_down: false,
            is_flapping: false,
        }
    }

    /// Records the link's state, which counts until the next sample. Call this on every change, and
    /// several times per second. The link is lost once its recent drops add up to `grace`.
    #[inline]
    pub fn sample(&mut self, now: Instant, is_up: bool, grace: Duration) -> LinkHealth {
        let step_us = (now.0 as u32).wrapping_sub(self.sampled_at_us);
        self.sampled_at_us = now.0 as u32;
        if self.is_down {
            self.downtime.0 = self.downtime.0.wrapping_add(step_us.into());
        } else if step_us < self.memory_us {
            self.memory_us -= step_us;
        } else {
            self.downtime = Duration::ZERO;
            self.memory_us = 0;
            self.is_flapping = false;
        }

        let was_lost = self.downtime.0 >= grace.0.max(1);
        if !is_up {
            self.is_flapping |= was_lost && !self.is_down;
            self.memory_us = MEMORY_US;
        }
        self.is_down = !is_up;

        let restore_us = match (was_lost, self.is_flapping) {
            (false, _) => 0,
            (true, false) => RESTORE_US,
            (true, true) => RESTORE_FLAPPING_US,
        };
        match MEMORY_US - self.memory_us {
            uptime_us if uptime_us < restore_us => LinkHealth::Lost,
            uptime_us if uptime_us < restore_us + MARGIN_US => LinkHealth::Unstable,
            _ => LinkHealth::Stable,
        }
    }
}

#[cfg(test)]
mod tests {
    extern crate std;
    use std::format;
    use std::string::String;

    use super::*;

    /// One sample per letter, 0.5 s apart, where `-` is down. In the result, `u` is unstable and `L`
    /// is lost. The low 32 bits of the clock wrap after the second sample.
    fn health(samples: &str, grace_s: u64) -> String {
        let mut link = LinkDebouncer::new();
        let mut now = Instant((1 << 32) - 1_200_000);
        let sample = |letter: char| {
            now += Duration::from_millis(500);
            match link.sample(now, letter != '-', Duration::from_secs(grace_s)) {
                LinkHealth::Stable => '.',
                LinkHealth::Unstable => 'u',
                LinkHealth::Lost => 'L',
            }
        };
        samples.chars().map(sample).collect()
    }

    #[test]
    fn link_is_lost_only_after_grace_period() {
        assert_eq!(health(".---....", 2), ".uuuuu..");
        assert_eq!(health(".------......", 2), ".uuuuLLLLuu..");
        assert_eq!(health(".-.....", 0), ".uLLuu.");
    }

    #[test]
    fn flapping_link_stays_lost_until_it_is_steady() {
        let found = health(&("-...".repeat(8) + &".".repeat(20)), 2);
        assert_eq!(found, format!("uuu.uuu.uuu.uLLu{}uu.", "L".repeat(33)));
    }

    #[test]
    fn old_link_drops_expire() {
        assert!(!health(&format!("---{}---.", ".".repeat(23)), 2).contains('L'));
    }
}
