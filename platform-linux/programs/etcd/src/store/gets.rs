//! Coalesces concurrent gets of the same key into one store request.
//!
//! A get joins (*follows*) only a request that has not been sent yet. The leader therefore reads the key
//! after all of them began, so all are linearizable. If the shared request fails, each follower sends its
//! own.
//!
//! Different keys use separate request slots, because the leader reads their pages in parallel, and one
//! slow block must not delay other keys.
//!
//! The gateway caches no values. A cache would need the change feed, which slows every put, and the leader
//! would still have to confirm each get.

use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use bytes::Bytes;
use ostrakon_host::kv::{Entry, Op, Request};
use tokio::sync::oneshot;

use super::bulk::LARGE_READ_BYTES;
use super::{HeldLane, MetadataStamp, Reply, Requester, Store, StoreRequest, encoded_bytes};
use crate::error::Result;
use crate::limits::Resource;

/// Limits the bytes that one request's followers copy. The rest send their own requests, so that their
/// responses do not all need memory at once.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// The key, and the metadata version that authorized the get. The store checks that, so it must match too.
type GetKey = (Bytes, Option<MetadataStamp>);

/// The revision of the store, and the key if it exists.
type Shared = Arc<(u64, Option<Entry>)>;

type Followers = Vec<oneshot::Sender<Shared>>;

/// The requests that are not sent yet.
#[derive(Debug, Default)]
pub(super) struct Gets(Mutex<HashMap<GetKey, Followers>>);

/// A request that other gets can still join. If it is dropped, they send their own.
///
/// The second field is its key in the map, and is `None` once the request is closed to followers.
struct Unsent<'a>(&'a Gets, Option<GetKey>);

enum Role<'a> {
    First(Unsent<'a>),
    Follower(oneshot::Receiver<Shared>),
}

impl Gets {
    fn unsent(&self) -> MutexGuard<'_, HashMap<GetKey, Followers>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn join(&self, get_key: GetKey) -> Role<'_> {
        match self.unsent().entry(get_key.clone()) {
            MapEntry::Vacant(entry) => {
                entry.insert(Vec::new());
                Role::First(Unsent(self, Some(get_key)))
            }
            MapEntry::Occupied(mut entry) => {
                let (sender, receiver) = oneshot::channel();
                let followers = entry.get_mut();
                // Prune cancelled followers, which could pile up while the first get waits.
                if followers.len() == followers.capacity() {
                    followers.retain(|follower| !follower.is_closed());
                    // Leave room for as many again, so that the cost of pruning stays constant per follower.
                    followers.reserve(followers.len());
                }
                followers.push(sender);
                Role::Follower(receiver)
            }
        }
    }
}

impl Unsent<'_> {
    fn close(&mut self) -> Followers {
        let followers = self.1.take().and_then(|get_key| self.0.unsent().remove(&get_key));
        followers.unwrap_or_default()
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        self.close();
    }
}

fn value_bytes(shared: &Shared) -> usize {
    shared.1.as_ref().map_or(0, |entry| entry.value.len())
}

fn share(shared: &Shared, followers: Followers) {
    let count = COPIED_BYTES_MAX / value_bytes(shared).max(1);
    for follower in followers.into_iter().take(count) {
        // Its client may have given up.
        let _ = follower.send(Arc::clone(shared));
    }
}

/// Yields to the tasks that are ready now. Unlike tokio's `yield_now`, it costs no system call.
async fn yield_once() {
    let mut has_waited = false;
    let wait = |context: &mut std::task::Context<'_>| {
        if std::mem::replace(&mut has_waited, true) {
            Poll::Ready(())
        } else {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    };
    std::future::poll_fn(wait).await;
}

impl Store {
    /// Reads the newest version of one key. Returns the revision of the store too.
    pub(crate) async fn get(&self, requester: Requester<'_>, key: &Bytes) -> Result<(u64, Option<Entry>)> {
        // Take the per-connection permit first, so that no follower waits on another client's backlog.
        let own_lane = requester.account.lanes.acquire().await.ok();
        let mut unsent = match self.gets.join((key.clone(), requester.stamp)) {
            Role::First(unsent) => {
                // Let the gets that have arrived together join this one.
                yield_once().await;
                Some(unsent)
            }
            Role::Follower(answer) => match answer.await {
                Ok(shared) => {
                    let _memory = requester
                        .account
                        .claim(Resource::ResponseBytes, value_bytes(&shared))?;
                    return Ok(Arc::unwrap_or_clone(shared));
                }
                // The shared request has failed, or had too many followers.
                Err(_) => None,
            },
        };

        // A request needs two permits: its connection's, and one of the request slots that all clients share.
        let lanes = [own_lane, self.ordinary.acquire().await.ok()];
        // Admit no followers from here on: the leader must read the key after each of them began.
        let followers = unsent.as_mut().map(Unsent::close).unwrap_or_default();

        let get = [Op::get(key)];
        let request = Request::of(&get);
        self.meters.traffic.sent_bytes.add(encoded_bytes(&request));
        let in_flight = self
            .send(
                requester,
                HeldLane::Narrow { _permits: lanes },
                StoreRequest::Request(&request),
            )
            .await?;

        let is_small = |bytes: usize| -> bool { bytes <= LARGE_READ_BYTES };
        let Reply {
            revision,
            mut results,
            ..
        } = match self
            .collect_while(requester.account, in_flight, |_| false, is_small, &mut None)
            .await?
        {
            Some(reply) => reply,
            // A large value queues with the other large reads.
            None => Box::pin(self.txn(requester, &[], [&get, &[]])).await?,
        };

        let found = (revision, results.pop().and_then(|mut found| found.entries.pop()));
        if followers.is_empty() {
            return Ok(found);
        }

        let shared = Arc::new(found);
        share(&shared, followers);
        Ok(Arc::unwrap_or_clone(shared))
    }
}

#[cfg(test)]
mod tests {
    use ostrakon_host::kv::LeaseId;

    use super::*;

    fn get_key(key: &'static str, version: u64) -> GetKey {
        let mount = LeaseId(1);
        let version = Some(version);
        (key.into(), Some(MetadataStamp { mount, version }))
    }

    #[test]
    fn get_coalesces_only_with_matching_unsent_get() {
        let gets = Gets::default();
        let follows = |get_key| matches!(gets.join(get_key), Role::Follower(_));
        let Role::First(mut first) = gets.join(get_key("a", 1)) else {
            panic!("nobody came before");
        };
        assert_eq!(
            [get_key("a", 1), get_key("b", 1), get_key("a", 2)].map(follows),
            [true, false, false]
        );
        assert_eq!(first.close().len(), 1);
        // The end of the sent one must not touch the next one.
        let next = gets.join(get_key("a", 1));
        drop(first);
        assert!(matches!(next, Role::First(_)) && follows(get_key("a", 1)));
    }

    #[test]
    fn large_value_sharing_is_bounded() {
        let entry = Entry {
            key: Vec::new(),
            value: vec![0; COPIED_BYTES_MAX / 3],
            created: 2,
            modified: 2,
            version: 1,
            lease: LeaseId::NONE,
        };
        let (followers, mut answers): (Followers, Vec<_>) = (0..5).map(|_| oneshot::channel()).unzip();
        share(&Arc::new((2, Some(entry))), followers);
        let served = answers.iter_mut().map(|answer| answer.try_recv().is_ok());
        assert_eq!(
            served.into_iter().collect::<Vec<_>>(),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn cancelled_gets_release_waiters_without_leaking() {
        let gets = Gets::default();
        let first = gets.join(get_key("a", 1));
        let Role::Follower(mut follower) = gets.join(get_key("a", 1)) else {
            panic!("the first is not sent");
        };
        for _ in 0..10_000 {
            drop(gets.join(get_key("a", 1)));
        }
        assert!(gets.unsent()[&get_key("a", 1)].len() < 10);
        drop(first);
        assert_eq!(follower.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert!(gets.unsent().is_empty());
    }
}
