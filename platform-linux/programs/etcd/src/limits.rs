//! Resource quotas, which keep one client from exhausting the gateway.
//!
//! Each connection has an `Account`, and the `Ledger` holds the totals. A `Claim` reserves an amount
//! until it is dropped. A claim over a limit fails immediately, except that streamed output waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Resource as ProcessResource, getrlimit};
use tokio::sync::{Notify, Semaphore};

use crate::error::{Error, Result};

/// Further connections are closed at once.
pub(crate) const CONNECTIONS_MAX: usize = 10_000;

/// The file descriptors that clients cannot take: for listeners, the device, the next leader, TLS files, and
/// the temporary files of snapshots.
pub(crate) const RESERVED_FILES: usize = 256;

/// The number of ordinary requests that can be in flight to the store. Each occupies a slot, called a *lane*.
///
/// One connection may queue for at most this many, so that its backlog does not delay other clients.
pub(crate) const ORDINARY_LANES: usize = 48;

const MIB: usize = 1 << 20;

/// A single revision's events may exceed the quota, up to this size.
pub(crate) const REVISION_BYTES_MAX: usize = 512 * MIB;

/// The quota for `Resource::StreamBytes`.
pub(crate) const STREAM_BYTES_PER_CONNECTION: usize = 64 * MIB;

/// How often a waiting claim retries. A notification would wake all waiters for every message sent.
const RESERVE_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The connection limit that this process's file limit allows. A tiny one is split in half.
pub(crate) fn connections_max() -> usize {
    let files = getrlimit(ProcessResource::Nofile).current;
    let files = files
        .and_then(|files| usize::try_from(files).ok())
        .unwrap_or(usize::MAX);
    CONNECTIONS_MAX.min(files - RESERVED_FILES.min(files / 2))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Requests,
    Streams,
    Watches,
    RequestBytes,
    /// Requests that wait in streams. They have their own budget, so that large puts cannot end keep-alives.
    StreamBytes,
    /// Watch events. They can wait, so a small budget is enough.
    EventBytes,
    ResponseBytes,
}

/// A direction of a client connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    FromClient,
    ToClient,
}

struct Limit {
    /// Each connection gets this much, even if others have used up `total`.
    guaranteed: usize,
    per_connection: usize,
    total: usize,
}

impl Resource {
    const COUNT: usize = Self::ResponseBytes as usize + 1;

    const fn limit(self) -> Limit {
        let (guaranteed, per_connection, total) = match self {
            Self::Requests => (4, 2_000, 10_000),
            Self::Streams => (2, 2_000, 10_000),
            Self::Watches => (8, 20_000, 100_000),
            Self::RequestBytes => (MIB / 16, 256 * MIB, 512 * MIB),
            Self::StreamBytes => (MIB / 16, STREAM_BYTES_PER_CONNECTION, 128 * MIB),
            Self::EventBytes => (MIB / 16, 64 * MIB, 128 * MIB),
            Self::ResponseBytes => (MIB / 16, 512 * MIB, 1024 * MIB),
        };
        Limit {
            guaranteed,
            per_connection,
            total,
        }
    }
}

#[derive(Debug, Default)]
struct Amounts([AtomicUsize; Resource::COUNT]);

impl Amounts {
    const fn of(&self, resource: Resource) -> &AtomicUsize {
        &self.0[resource as usize]
    }

    fn get(&self, resource: Resource) -> usize {
        self.of(resource).load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    used: Amounts,
    /// Notified when a claim fails on a global memory limit.
    shortage: Notify,
}

impl Ledger {
    pub(crate) fn used(&self, resource: Resource) -> usize {
        self.used.get(resource)
    }
}

#[derive(Debug)]
pub(crate) struct Account {
    ledger: Arc<Ledger>,
    used: Amounts,
    /// The part of the claims that waits only for the client to read it.
    unsent_bytes: AtomicUsize,
    /// Cumulative bytes on the socket, by `Direction`.
    moved_bytes: [AtomicUsize; 2],
    /// Limits how many store request slots this connection may hold or wait for.
    pub(crate) lanes: Semaphore,
}

impl Account {
    pub(crate) fn new(ledger: Arc<Ledger>) -> Arc<Self> {
        Arc::new(Self {
            ledger,
            used: Amounts::default(),
            unsent_bytes: AtomicUsize::new(0),
            moved_bytes: Default::default(),
            lanes: Semaphore::new(ORDINARY_LANES),
        })
    }

    /// An empty claim, which can grow later.
    pub(crate) fn open(self: &Arc<Self>, resource: Resource) -> Claim {
        Claim {
            account: Arc::clone(self),
            resource,
            amount: 0,
        }
    }

    pub(crate) fn claim(self: &Arc<Self>, resource: Resource, amount: usize) -> Result<Claim> {
        let mut claim = self.open(resource);
        claim.grow(amount).map(|()| claim)
    }

    /// Waits until the amount can be claimed. The claim may overshoot limits that are not yet reached, so
    /// that small claims cannot starve a large one.
    pub(crate) async fn reserve(self: &Arc<Self>, resource: Resource, amount: usize) -> Claim {
        let mut claim = self.open(resource);
        while claim.grow(amount).is_err() {
            let limit = resource.limit();
            if self.used.get(resource) < limit.per_connection && self.ledger.used(resource) < limit.total {
                claim.overdraw(amount);
                break;
            }
            tokio::time::sleep(RESERVE_POLL_INTERVAL).await;
        }
        claim
    }

    pub(crate) fn used(&self, resource: Resource) -> usize {
        self.used.get(resource)
    }

    /// Resolves when any connection's claim fails on a global memory limit.
    pub(crate) async fn shortage(&self) {
        self.ledger.shortage.notified().await;
    }

    /// Whether this connection holds much memory that is freed only if the client sends or reads more.
    ///
    /// Responses that the gateway is still collecting do not count.
    pub(crate) fn holds_much(&self, direction: Direction) -> bool {
        let exceeds_reserve =
            |resource: Resource| -> bool { self.used(resource) > resource.limit().guaranteed };
        match (direction, self.unsent_bytes.load(Ordering::Relaxed)) {
            (Direction::FromClient, _) => self.used(Resource::RequestBytes) >= MIB,
            // Nothing is ready for the client to read, so it is the client that waits for the gateway.
            (Direction::ToClient, 0) => false,
            (Direction::ToClient, unsent) => {
                unsent >= MIB
                    || exceeds_reserve(Resource::EventBytes)
                    || exceeds_reserve(Resource::StreamBytes)
            }
        }
    }

    pub(crate) fn note_moved(&self, direction: Direction, bytes: usize) {
        self.moved_bytes[direction as usize].fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn moved_bytes(&self, direction: Direction) -> usize {
        self.moved_bytes[direction as usize].load(Ordering::Relaxed)
    }
}

/// A reserved amount of a resource, released on drop.
#[derive(Debug)]
pub(crate) struct Claim {
    account: Arc<Account>,
    resource: Resource,
    amount: usize,
}

impl Claim {
    pub(crate) const fn amount(&self) -> usize {
        self.amount
    }

    pub(crate) fn grow(&mut self, more: usize) -> Result<()> {
        let limit = self.resource.limit();
        let ledger = &self.account.ledger;
        let own = self.account.used.get(self.resource) + more;
        if own > limit.per_connection {
            return Err(Error::TooManyRequests);
        } else if own > limit.guaranteed && ledger.used(self.resource) + more > limit.total {
            if self.is_memory() {
                // This starts the check that disconnects stalled clients, in `http/stall.rs`.
                ledger.shortage.notify_waiters();
            }
            return Err(Error::TooManyRequests);
        }

        self.overdraw(more);
        Ok(())
    }

    /// Grows regardless of the limits, for memory that is already allocated.
    pub(crate) fn overdraw(&mut self, more: usize) {
        self.amount += more;
        for amounts in [&self.account.used, &self.account.ledger.used] {
            amounts.of(self.resource).fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Marks the claim as that of a response which is ready for the client.
    pub(crate) fn into_unsent(self) -> Unsent {
        self.account
            .unsent_bytes
            .fetch_add(self.amount, Ordering::Relaxed);
        Unsent(self)
    }

    const fn is_memory(&self) -> bool {
        matches!(
            self.resource,
            Resource::RequestBytes | Resource::StreamBytes | Resource::EventBytes | Resource::ResponseBytes
        )
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for amounts in [&self.account.used, &self.account.ledger.used] {
            amounts
                .of(self.resource)
                .fetch_sub(self.amount, Ordering::Relaxed);
        }
    }
}

/// The claim of a response that the client has not read yet.
#[derive(Debug)]
pub(crate) struct Unsent(Claim);

impl Drop for Unsent {
    fn drop(&mut self) {
        self.0
            .account
            .unsent_bytes
            .fetch_sub(self.0.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_connections_cannot_starve_others() {
        for resource in [
            Resource::Requests,
            Resource::Streams,
            Resource::Watches,
            Resource::RequestBytes,
            Resource::StreamBytes,
            Resource::EventBytes,
            Resource::ResponseBytes,
        ] {
            let ledger = Arc::<Ledger>::default();
            let limit = resource.limit();
            let connect = || Account::new(Arc::clone(&ledger));
            assert!(connect().claim(resource, limit.per_connection + 1).is_err());
            let greedy: Vec<_> = (0..limit.total / limit.per_connection)
                .map(|_| connect().claim(resource, limit.per_connection).unwrap())
                .collect();
            let mut modest = connect().claim(resource, limit.guaranteed).unwrap();
            assert!(modest.grow(1).is_err());
            drop(greedy);
            assert!(modest.grow(1).is_ok());
            drop(modest);
            assert_eq!(ledger.used(resource), 0);
        }
    }

    #[test]
    fn only_unsent_responses_count_toward_slow_reader_limit() {
        let account = Account::new(Arc::default());
        let claims = [
            Resource::RequestBytes,
            Resource::EventBytes,
            Resource::ResponseBytes,
        ]
        .map(|resource| account.claim(resource, 40 * MIB).unwrap());
        assert!(!account.holds_much(Direction::ToClient));
        let [_, _, response] = claims;
        let unsent = response.into_unsent();
        assert!(account.holds_much(Direction::ToClient));
        drop(unsent);
        assert!(!account.holds_much(Direction::ToClient));
    }

    #[test]
    fn requests_queued_behind_unread_response_count_toward_slow_reader_limit() {
        let account = Account::new(Arc::default());
        let _queued: Claim = account.claim(Resource::StreamBytes, MIB).unwrap();
        assert!(!account.holds_much(Direction::ToClient));
        let _unsent: Unsent = account.claim(Resource::ResponseBytes, 1).unwrap().into_unsent();
        assert!(account.holds_much(Direction::ToClient));
    }
}
