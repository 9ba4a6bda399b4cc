//! Detects a client that keeps memory from others: it does not read its responses, or does not finish
//! sending a request. A client that is waiting for the gateway is never stalled.

use std::time::Duration;

use crate::limits::{Account, Direction};

/// A client is stalled if it transfers less than this over `CHECKS` checks. Counting checks instead of
/// time tolerates a pause of this host.
const MOVED_BYTES_MIN: usize = 64 << 10;
const CHECKS: u32 = 5;

/// Also limits how often shortage notifications wake each connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Resolves when memory is short, and this connection holds much of it without moving bytes in `direction`.
pub(super) async fn stalled(account: &Account, direction: Direction) {
    loop {
        account.shortage().await;
        let before = account.moved_bytes(direction);
        for check in 1.. {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let moved_bytes = account.moved_bytes(direction).wrapping_sub(before);
            if moved_bytes >= MOVED_BYTES_MIN || !account.holds_much(direction) {
                break;
            } else if check >= CHECKS {
                return;
            }
        }
    }
}
