//! Ping intervals and the timeouts derived from them, shared by client and server.
//!
//! `silence_max` is the configured failure detection time. A *plain* client is one that does not vote.

use crate::bounds::{
    DISCONNECT_MIN, PING_INTERVAL_MAX, PING_INTERVAL_PER_CLIENT, PINGS_PER_SILENCE, PONG_TIME,
    RETURN_TIME_PER_CLIENT, VOTER_PINGS_PER_SILENCE,
};
use crate::platform::detection::Detection;
use crate::platform::time::Duration;

/// The time between two pings of a plain client while there are few clients.
#[inline(never)]
const fn shortest(silence_max: Duration) -> Duration {
    silence_max.divided(PINGS_PER_SILENCE)
}

/// The ping interval that the server assigns to a client, in milliseconds, and never 0. Voters ping
/// often, to detect a dead leader quickly. Plain clients ping less often the more of them there are,
/// which limits the server's load.
#[inline(never)]
pub(crate) fn ping_ms(silence_max: Duration, clients: u32, is_voter: bool) -> u16 {
    let span = if is_voter {
        silence_max.divided(VOTER_PINGS_PER_SILENCE)
    } else {
        PING_INTERVAL_PER_CLIENT
            .times(clients.into())
            .max(shortest(silence_max))
    };
    let span = span.min(PING_INTERVAL_MAX);
    u16::try_from(span.as_millis_ceil()).unwrap_or(u16::MAX).max(1)
}

/// The suspicion timeout: after this much silence the peer may be dead, but the connection stays open.
#[inline(never)]
pub(crate) fn suspicion_timeout(silence_max: Duration, ping_ms: u16) -> Duration {
    let late = silence_max.divided(VOTER_PINGS_PER_SILENCE);
    let ping = Duration::from_millis(ping_ms.into());
    // A server with a longer setting asks for fewer pings, and gets more time for each.
    let round_trip = Detection::of(silence_max)
        .scale(PONG_TIME)
        .max(ping.min(PONG_TIME));
    ping + late.max(round_trip)
}

/// The idle timeout, after which either side disconnects. It grows somewhat faster than the ping
/// interval, because many clients also delay responses.
#[inline(never)]
pub(crate) fn idle_timeout(silence_max: Duration, ping_ms: u16) -> Duration {
    let silence_max = silence_max.max(DISCONNECT_MIN);
    // The difference is zero if `ping_ms` is below the shortest interval.
    let longer = Duration::from_millis(u64::from(ping_ms)) - shortest(silence_max);
    silence_max + longer + Duration(longer.0 / 4)
}

/// The reconnect timeout, after which the server evicts a client. It covers the time for the slowest
/// client to detect the loss of its server, and for all clients to be readmitted.
#[doc(alias = "reconnect timeout")]
#[inline(never)]
pub(crate) fn return_time(recovery_time: Duration, clients: u32) -> Duration {
    recovery_time + RETURN_TIME_PER_CLIENT.times(u64::from(clients))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounds::ROUND_TRIP_MAX;

    const SILENCE: Duration = Duration::from_secs(3);
    const RECOVERY: Duration = Duration::from_secs(10);

    #[test]
    fn small_cluster_uses_base_ping_interval() {
        for crowd in [0, 1, 16, 400] {
            assert_eq!(ping_ms(SILENCE, crowd, false), 1_000);
        }
        assert_eq!(idle_timeout(SILENCE, 1_000), SILENCE);
        assert_eq!(ping_ms(Duration(1), 0, false), 1);
    }

    #[test]
    fn peer_is_suspected_well_before_timeout() {
        for is_voter in [true, false] {
            let ping_ms = ping_ms(SILENCE, 3, is_voter);
            let ping = Duration::from_millis(ping_ms.into());
            let suspected = suspicion_timeout(SILENCE, ping_ms);
            assert!(
                suspected > ping + ROUND_TRIP_MAX && suspected < idle_timeout(SILENCE, ping_ms).divided(2)
            );
        }
    }

    #[test]
    fn timeout_grows_with_ping_interval() {
        let rarer = Duration::from_millis(1_000);
        assert_eq!(idle_timeout(SILENCE, 2_000), SILENCE + rarer + rarer.divided(4));
    }

    #[test]
    fn total_ping_rate_is_bounded() {
        for crowd in [1_000, 10_000, 20_000] {
            let each = u64::from(ping_ms(SILENCE, crowd, false));
            assert_eq!(u64::from(crowd) * 1_000 / each, 500, "pings a second");
        }
        assert_eq!(
            ping_ms(SILENCE, u32::MAX, false),
            PING_INTERVAL_MAX.as_millis_ceil() as u16
        );
        assert_eq!(
            ping_ms(SILENCE, 10_000, true),
            375,
            "those who elect are few, and in a hurry"
        );
    }

    #[test]
    fn timeout_is_never_shorter_than_ping_interval() {
        for silence in [Duration(1), SILENCE, Duration::from_secs(1_000)] {
            for crowd in [0, 700, 10_000, u32::MAX] {
                let ping = ping_ms(silence, crowd, false);
                let due = Duration::from_millis(u64::from(ping));
                assert!(
                    idle_timeout(silence, ping) >= due.max(silence),
                    "{silence:?} {crowd}"
                );
            }
        }
    }

    #[test]
    fn recovery_time_covers_slowest_reconnect() {
        // Clients are admitted at 500 per second or more.
        for crowd in [0, 1_000, 10_000, 30_000] {
            let notices = idle_timeout(SILENCE, ping_ms(SILENCE, crowd, false));
            let comes_in = Duration::from_millis(2).times(u64::from(crowd));
            let waits = return_time(RECOVERY, crowd);
            assert!(waits >= notices + comes_in, "{crowd}: {waits:?}");
        }
    }
}
