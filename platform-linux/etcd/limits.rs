//! What clients may have open at once. Each connection has an account, and all accounts share one
//! ledger. A claim that passes a limit is refused at once. Only the output of a stream waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};

use crate::error::{Error, Result};

/// Further connections are closed at once.
pub(crate) const CONNECTIONS_MAX: usize = 10_000;

/// The lanes of the mount for ordinary requests. One connection lines up for no more than these, so
/// its backlog does not stand before other clients.
pub(crate) const ORDINARY_LANES: usize = 48;

const MIB: usize = 1 << 20;

/// The events of one revision may pass their limits, up to this size.
pub(crate) const REVISION_BYTES_MAX: usize = 512 * MIB;

/// How often a claim that waits looks for room. A bell would wake all such claims for each message.
const ROOM_LOOK_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resource {
    Requests,
    Streams,
    Watches,
    RequestBytes,
    /// Events of watches. They can wait, so a small budget is enough.
    EventBytes,
    AnswerBytes,
}

struct Limit {
    /// Each connection gets this much, even if others have used up `in_all`.
    granted: usize,
    each: usize,
    in_all: usize,
}

impl Resource {
    const COUNT: usize = Self::AnswerBytes as usize + 1;

    const fn limit(self) -> Limit {
        let (granted, each, in_all) = match self {
            Self::Requests => (4, 2_000, 10_000),
            Self::Streams => (2, 2_000, 10_000),
            Self::Watches => (8, 20_000, 100_000),
            Self::RequestBytes => (MIB / 16, 256 * MIB, 512 * MIB),
            Self::EventBytes => (MIB / 16, 64 * MIB, 128 * MIB),
            Self::AnswerBytes => (MIB / 16, 512 * MIB, 1024 * MIB),
        };
        Limit {
            granted,
            each,
            in_all,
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
    /// Rings when all connections together have used up their bytes.
    pub(crate) shortage: Notify,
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
    /// The bytes that were ever sent or given back.
    turnover: AtomicUsize,
    pub(crate) lanes: Semaphore,
}

impl Account {
    pub(crate) fn new(ledger: Arc<Ledger>) -> Arc<Self> {
        Arc::new(Self {
            ledger,
            used: Amounts::default(),
            turnover: AtomicUsize::new(0),
            lanes: Semaphore::new(ORDINARY_LANES),
        })
    }

    /// A claim of nothing yet.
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

    /// Waits for room. The claim may pass the limits if they are not reached yet, so that small
    /// claims cannot starve a large one.
    pub(crate) async fn reserve(self: &Arc<Self>, resource: Resource, amount: usize) -> Claim {
        let mut claim = self.open(resource);
        while claim.grow(amount).is_err() {
            let limit = resource.limit();
            if self.used.get(resource) < limit.each && self.ledger.used(resource) < limit.in_all {
                claim.overdraw(amount);
                break;
            }
            tokio::time::sleep(ROOM_LOOK_INTERVAL).await;
        }
        claim
    }

    pub(crate) fn held_bytes(&self) -> usize {
        [
            Resource::RequestBytes,
            Resource::EventBytes,
            Resource::AnswerBytes,
        ]
        .map(|resource| self.used.get(resource))
        .iter()
        .sum()
    }

    /// Whether this connection holds enough memory to keep others waiting.
    pub(crate) fn holds_much(&self) -> bool {
        self.held_bytes() >= MIB || self.used.get(Resource::EventBytes) > Resource::EventBytes.limit().granted
    }

    pub(crate) fn note_sent(&self, bytes: usize) {
        self.turnover.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn turnover_bytes(&self) -> usize {
        self.turnover.load(Ordering::Relaxed)
    }
}

/// An amount of a resource. It is given back when this value is dropped.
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
        let (limit, ledger) = (self.resource.limit(), &self.account.ledger);
        let own = self.account.used.get(self.resource) + more;
        if own > limit.each {
            return Err(Error::TooManyRequests);
        } else if own > limit.granted && ledger.used(self.resource) + more > limit.in_all {
            if self.is_of_bytes() {
                ledger.shortage.notify_waiters();
            }
            return Err(Error::TooManyRequests);
        }
        self.overdraw(more);
        Ok(())
    }

    /// Grows past the limits, for memory that is in use already.
    pub(crate) fn overdraw(&mut self, more: usize) {
        self.amount += more;
        for amounts in [&self.account.used, &self.account.ledger.used] {
            amounts.of(self.resource).fetch_add(more, Ordering::Relaxed);
        }
    }

    const fn is_of_bytes(&self) -> bool {
        matches!(
            self.resource,
            Resource::RequestBytes | Resource::EventBytes | Resource::AnswerBytes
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
        if self.is_of_bytes() {
            self.account.turnover.fetch_add(self.amount, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_connections_leave_each_other_one_its_share() {
        for resource in [
            Resource::Requests,
            Resource::Streams,
            Resource::Watches,
            Resource::RequestBytes,
            Resource::EventBytes,
            Resource::AnswerBytes,
        ] {
            let (ledger, limit) = (Arc::<Ledger>::default(), resource.limit());
            let connect = || Account::new(Arc::clone(&ledger));
            assert!(connect().claim(resource, limit.each + 1).is_err());
            let greedy = Vec::from_iter(
                (0..limit.in_all / limit.each).map(|_| connect().claim(resource, limit.each).unwrap()),
            );
            let mut modest = connect().claim(resource, limit.granted).unwrap();
            assert!(modest.grow(1).is_err());
            drop(greedy);
            assert!(modest.grow(1).is_ok());
            drop(modest);
            assert_eq!(ledger.used(resource), 0);
        }
    }
}
