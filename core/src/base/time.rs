//! Time as plain microsecond values, with saturating arithmetic. Core reads no clock: the platform passes
//! `now` in, and asks for the next deadline.

use core::ops::{Add, AddAssign, Sub};

/// A moment on the host's monotonic clock, in microseconds since any fixed start.
/// The clock must keep running while the machine is suspended (`CLOCK_BOOTTIME` on Linux).
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Instant(pub u64);

/// A length of time in microseconds.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Duration(pub u64);

impl Duration {
    /// No time at all.
    pub const ZERO: Self = Self(0);

    /// From milliseconds.
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000))
    }

    /// From seconds.
    pub const fn from_secs(s: u64) -> Self {
        Self(s.saturating_mul(1_000_000))
    }

    /// Whole milliseconds, rounded up, so that a published waiting time is never too short.
    pub const fn as_millis_ceil(self) -> u64 {
        Self(self.0.saturating_add(999)).divided(1_000).0
    }

    /// This many times as long; saturates.
    #[must_use]
    #[inline(never)]
    pub const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }

    /// A uniformly random fraction of this duration: `self * random / 2^32`.
    #[doc(alias = "jitter")]
    #[must_use]
    pub const fn drawn(self, random: u32) -> Self {
        // Multiply each 32-bit half separately, because the whole product would overflow 64 bits.
        let high = self.0 >> 32;
        let low = self.0 & 0xffff_ffff;
        Self(high * random as u64 + ((low * random as u64) >> 32))
    }

    /// One of `parts` equal parts, rounded down.
    #[must_use]
    #[inline(never)]
    pub const fn divided(self, parts: u16) -> Self {
        Self(if cfg!(target_pointer_width = "64") {
            self.0 / parts as u64
        } else {
            divided_by_digits(self.0, parts)
        })
    }

    /// Like [`Ord::clamp`], with less code.
    pub(crate) fn clamp(self, least: Self, most: Self) -> Self {
        debug_assert!(least <= most);
        self.max(least).min(most)
    }
}

/// Divides in 16-bit digits. A general 64-bit division takes a kilobyte of code on small targets.
const fn divided_by_digits(mut value: u64, parts: u16) -> u64 {
    // Each round shifts a digit of the dividend out of `value`, and a digit of the quotient in.
    let mut rest = 0;
    let mut digits = 4;
    while digits > 0 {
        digits -= 1;
        rest = (rest << 16) | (value >> 48) as u32;
        value = (value << 16) | (rest / parts as u32) as u64;
        rest %= parts as u32;
    }
    value
}

impl Instant {
    /// A moment that never comes.
    pub const NEVER: Self = Self(u64::MAX);

    /// This moment, or `None` for [`NEVER`](Self::NEVER).
    pub(crate) fn if_ever(self) -> Option<Self> {
        (self != Self::NEVER).then_some(self)
    }

    /// The time from which a voter keeps a disk request in flight, because a 32-bit microsecond or
    /// millisecond counter would be about to wrap. Such a clock never reaches a later deadline, so only
    /// an I/O completion can wake the event loop to detect the fault.
    pub(crate) const fn wrap_watch_start(self) -> Self {
        /// Two ticks of a clock with 100 Hz.
        const BEFORE_WRAP: u64 = 20_000;
        // A microsecond counter wraps at 2^32 microseconds (72 minutes), and a millisecond counter at
        // 1,000 times that (50 days). The upper half of the time says which of these comes next.
        match self.0 >> 32 {
            0 => Self((1 << 32) - BEFORE_WRAP),
            1..1_000 => Self((1_000 << 32) - BEFORE_WRAP),
            _ => Self::NEVER,
        }
    }

    /// Time since `earlier`; zero if `earlier` lies ahead.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration(self.0.saturating_sub(earlier.0))
    }

    /// The moment `span` earlier, but not before the start of the clock.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) const fn back(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(span.0))
    }
}

/// The earliest of these moments, if there is any.
#[cfg_attr(not(target_pointer_width = "64"), inline(never))]
pub fn earliest(moments: &[Option<Instant>]) -> Option<Instant> {
    let mut first = None;
    for &moment in moments {
        lower(&mut first, moment);
    }
    first
}

/// Sets `deadline` to `moment`, if that is earlier or if there is no deadline.
#[cfg_attr(not(target_pointer_width = "64"), inline(never))]
pub(crate) fn lower(deadline: &mut Option<Instant>, moment: Option<Instant>) {
    if moment.is_some_and(|moment| deadline.is_none_or(|deadline| moment < deadline)) {
        *deadline = moment;
    }
}

/// Shadows [`Ord::min`] and [`Ord::max`] within core. On 32-bit targets a call is shorter.
macro_rules! min_and_max {
    ($($name:ty),*) => {$(
        impl $name {
            #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
            pub(crate) fn min(self, other: Self) -> Self {
                Ord::min(self, other)
            }

            #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
            pub(crate) fn max(self, other: Self) -> Self {
                Ord::max(self, other)
            }
        }
    )*};
}

min_and_max!(Instant, Duration);

impl Add<Duration> for Instant {
    type Output = Self;
    // Not inlined on 32-bit targets, where a saturating 64-bit sum takes much code.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl Add for Duration {
    type Output = Self;
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }
}

impl Sub for Duration {
    type Output = Self;
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    fn sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divided_matches_integer_division() {
        for span in [0, 1, 999, 1_000, 123_456_789_012_345, u64::MAX - 1, u64::MAX] {
            for parts in [1, 2, 3, 1_000, u16::MAX] {
                assert_eq!(
                    Duration(span).divided(parts).0,
                    span / u64::from(parts),
                    "{span} / {parts}"
                );
                assert_eq!(
                    divided_by_digits(span, parts),
                    span / u64::from(parts),
                    "{span} / {parts}, where 64 bits cannot be divided at once"
                );
            }
        }
    }

    #[test]
    fn milliseconds_are_rounded_up() {
        for (us, ms) in [
            (0, 0),
            (1, 1),
            (1_000, 1),
            (1_001, 2),
            (u64::MAX, u64::MAX / 1_000),
        ] {
            assert_eq!(Duration(us).as_millis_ceil(), ms);
        }
    }

    #[test]
    fn random_duration_stays_below_upper_bound() {
        for span in [1, 5_000, 1 << 32, (1 << 40) + 12_345] {
            let drawn = |random| Duration(span).drawn(random).0;
            assert_eq!(drawn(0), 0);
            assert_eq!(drawn(1 << 31), span / 2);
            assert!(drawn(u32::MAX) < span && drawn(u32::MAX) >= span - 1 - span / (1 << 32));
        }
    }
}
