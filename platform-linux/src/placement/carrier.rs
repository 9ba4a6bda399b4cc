//! Decides when a link counts as lost. A switch may drop the carrier for a moment, and a move of the
//! service would take longer than that.

use std::time::{Duration, Instant};

use crate::program::service::Address;

/// The link of one address.
#[derive(Debug)]
pub(super) struct Carrier {
    pub(super) nic: String,
    delay: Duration,
    /// From when the link counts as lost. `None` while it has a carrier.
    lost_at: Option<Instant>,
}

impl Carrier {
    /// A link that was never seen with a carrier gets no delay.
    pub(super) fn new(address: &Address, now: Instant) -> Self {
        Self {
            nic: address.nic.clone(),
            delay: address.carrier_delay,
            lost_at: Some(now),
        }
    }

    pub(super) fn see(&mut self, has_carrier: bool, now: Instant) {
        self.lost_at = (!has_carrier).then(|| self.lost_at.unwrap_or(now + self.delay));
    }

    pub(super) fn is_lost(&self, now: Instant) -> bool {
        self.lost_at.is_some_and(|at| now >= at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_lost_after_two_seconds_without_a_carrier_or_if_it_never_had_one() {
        let start = Instant::now();
        let mut carrier = Carrier::new(&"10.0.0.9/24@eth0".parse().unwrap(), start);
        for (ms, has_carrier, is_lost) in [
            (0, false, true),
            (1, true, false),
            (1_000, false, false),
            (2_900, true, false),
            (3_000, false, false),
            (4_999, false, false),
            (5_000, false, true),
            (5_001, true, false),
        ] {
            let now = start + Duration::from_millis(ms);
            carrier.see(has_carrier, now);
            assert_eq!(carrier.is_lost(now), is_lost, "{ms}");
        }
    }
}
