//! The gateway's access to the store: one connection that all etcd clients share.
//!
//! The connection has a fixed number of request slots, called *lanes*. This module divides them into
//! pools, sends requests, and collects responses within each client's memory quota. A request may carry a
//! *stamp*, the metadata version that authorized it, and fails if that is stale.
//!
//! Of the connection's 64 request slots, 1 serves the change feed, 8 lagging watches, and 7 keep-alives and
//! health checks. Other requests share the remaining 48, for which keep-alives also queue. A leader with *wide
//! lanes* has 191 more. Only short writes that return no keys use those, because any other response may hold
//! megabytes.

mod alarms;
mod bookmarks;
mod bulk;
mod driver;
mod gets;
pub(crate) mod lease_id;
mod link;
mod lists;
mod meters;
mod pages;
mod private;
mod reply;
mod span;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bookmarks::Bookmarks;
use bulk::{BulkQueues, ReadTurn};
use gets::Gets;
pub(crate) use link::Link;
use meters::{Meters, Proposal, Stopwatch};
use ostrakon_core::store::{LANES_MAX, WIDE_LANES_MAX};
use ostrakon_host::kv::{
    self, Answer, Connection, Control, Entry, Extension, Failure, Keys, Op, Part, Range, Request,
    StoreStatus, Usage,
};
use ostrakon_offline::store::limit::Limit;
pub(crate) use private::{MetadataStamp, PrivateValues, Slot};
pub(crate) use reply::{EntrySink, OpResult, Reply};
pub(crate) use span::{NO_END, Span, above_prefix};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::{Error, Result};
use crate::limits::{Account, ORDINARY_LANES};
use crate::proto::KeyValue;

/// The sizes of the reserved pools: see `Lanes`.
const URGENT_LANES: usize = 7;
const CATCH_UP_LANES: usize = 8;

/// The longest request for [`Lanes::ShortWrite`]. All of them together fit the leader's spare request memory.
const SHORT_WRITE_BYTES: usize = 8 << 10;

// One lane is reserved for the change feed.
const _: () = assert!(ORDINARY_LANES + URGENT_LANES + CATCH_UP_LANES + 1 == LANES_MAX);

/// The pool from which a request takes its lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lanes {
    Ordinary,
    /// Takes an ordinary lane, or else a wide one, so that more writes share a slow disk's log write.
    ShortWrite,
    /// For keep-alives and health checks, which must not wait behind a backlog.
    Urgent,
    /// For the history scans of lagging watches.
    CatchUp,
    /// For the change feed, the one store watch that all client watches share.
    Feed,
}

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) link: Link,
    pub(crate) meters: Meters,
    /// This and the next three semaphores count the free lanes of each pool.
    ordinary: Semaphore,
    wide: Semaphore,
    urgent: Semaphore,
    catch_up: Semaphore,
    bulk: BulkQueues,
    gets: Gets,
    bookmarks: Mutex<Bookmarks>,
    /// The highest revision seen in any response.
    revision: AtomicU64,
    /// Recent revisions that the leader has dropped for lack of space, as last reported.
    pub(crate) young_revisions_dropped: AtomicU64,
    usage: Mutex<Option<Usage>>,
    /// The last version of the private values that marked no unfinished import.
    without_import: Mutex<Option<MetadataStamp>>,
}

/// The client on whose behalf a request is sent.
#[derive(Clone, Copy)]
pub(crate) struct Requester<'a> {
    pub(crate) account: &'a Arc<Account>,
    /// The metadata version that authorized the request.
    pub(crate) stamp: Option<MetadataStamp>,
}

impl<'a> From<&'a Arc<Account>> for Requester<'a> {
    fn from(account: &'a Arc<Account>) -> Self {
        Self { account, stamp: None }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum StoreRequest<'a> {
    Request(&'a Request<'a>),
    /// A request that older store formats may reject, such as a status query or a metadata access.
    Extension(&'a Extension<'a>),
}

/// A request in flight. It holds its lane until it is dropped.
pub(crate) struct InFlight<'a> {
    answer: Answer,
    store: &'a Store,
    stopwatch: Stopwatch,
    lane: HeldLane<'a>,
}

/// The permits for a request's lane.
enum HeldLane<'a> {
    /// Only an ordinary lane has two.
    Narrow {
        _permits: [Option<SemaphorePermit<'a>>; 2],
    },
    Wide {
        _permit: Option<SemaphorePermit<'a>>,
    },
}

/// Whether the response to this operation has no keys.
const fn returns_no_keys(op: &Op<'_>) -> bool {
    matches!(
        op,
        Op::Put { previous: false, .. } | Op::Delete { previous: false, .. }
    )
}

pub(crate) fn key_value(entry: Entry) -> KeyValue {
    KeyValue {
        key: entry.key.into(),
        create_revision: entry.created as i64,
        mod_revision: entry.modified as i64,
        version: entry.version as i64,
        value: entry.value.into(),
        lease: lease_id::in_etcd(entry.lease),
    }
}

/// The length of a request in the store's encoding.
pub(crate) fn encoded_bytes(request: &Request<'_>) -> usize {
    // Encoding into an empty buffer fails, but its error is the length that is needed.
    let (Ok(bytes) | Err(bytes)) = request.encode(&mut []);
    bytes
}

impl InFlight<'_> {
    pub(crate) async fn next(&mut self) -> Option<Result<Part, kv::Error>> {
        // Yield to other tasks during a long response.
        tokio::task::consume_budget().await;
        let part = self.answer.next_part().await;
        match &part {
            Some(Ok(Part::Entry(_, entry))) => self
                .store
                .meters
                .traffic
                .received_bytes
                .add(entry.key.len() + entry.value.len()),
            Some(Ok(Part::Usage(_))) => self
                .stopwatch
                .stop(&self.store.link, &self.store.meters.round_trips),
            Some(Err(error @ kv::Error::Store(Failure::Damaged(_) | Failure::Stuck { .. }))) => {
                self.store.link.alarms.note_corruption(error);
            }
            // A leader without wide lanes has taken over. As after an eviction, the write may have been applied.
            Some(Err(kv::Error::Store(Failure::NoStore))) if matches!(self.lane, HeldLane::Wide { .. }) => {
                return Some(Err(kv::Error::Evicted));
            }
            _ => {}
        }
        part
    }
}

impl Store {
    pub(crate) fn new(link: Link) -> Self {
        Self {
            link,
            meters: Meters::default(),
            ordinary: Semaphore::new(ORDINARY_LANES),
            wide: Semaphore::new(WIDE_LANES_MAX - LANES_MAX),
            urgent: Semaphore::new(URGENT_LANES),
            catch_up: Semaphore::new(CATCH_UP_LANES),
            bulk: BulkQueues::new(),
            gets: Gets::default(),
            bookmarks: Mutex::default(),
            revision: AtomicU64::new(0),
            young_revisions_dropped: AtomicU64::new(0),
            usage: Mutex::new(None),
            without_import: Mutex::new(None),
        }
    }

    /// The highest revision seen in any response.
    pub(crate) fn known_revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    pub(crate) fn note_revision(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    /// The space usage that the leader last reported.
    pub(crate) fn known_usage(&self) -> Option<Usage> {
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a slot. An ordinary request needs a per-connection permit and a global one. An urgent
    /// one waits in both pools, so that many keep-alives are not confined to the few reserved slots.
    async fn take_lane<'a>(&'a self, account: &'a Account, lanes: Lanes) -> HeldLane<'a> {
        let ordinary = async {
            [
                account.lanes.acquire().await.ok(),
                self.ordinary.acquire().await.ok(),
            ]
        };
        let permits = match lanes {
            Lanes::ShortWrite if self.link.has_wide_lanes() => tokio::select! {
                biased;
                permits = ordinary => permits,
                wide = self.wide.acquire() => return HeldLane::Wide { _permit: wide.ok() },
            },
            Lanes::Ordinary | Lanes::ShortWrite => ordinary.await,
            Lanes::Urgent => tokio::select! {
                biased;
                permits = ordinary => permits,
                reserved = self.urgent.acquire() => [reserved.ok(), None],
            },
            Lanes::CatchUp => [self.catch_up.acquire().await.ok(), None],
            Lanes::Feed => [None, None],
        };
        HeldLane::Narrow { _permits: permits }
    }

    fn in_flight<'a>(&'a self, answer: Answer, lane: HeldLane<'a>) -> InFlight<'a> {
        InFlight {
            answer,
            store: self,
            stopwatch: Stopwatch::start(&self.link),
            lane,
        }
    }

    /// Waits for a lane, and sends a request without a stamp.
    pub(crate) async fn begin<'a>(
        &'a self,
        account: &'a Account,
        lanes: Lanes,
        send: impl FnOnce(&Connection) -> Answer,
    ) -> InFlight<'a> {
        let lane = self.take_lane(account, lanes).await;
        self.in_flight(send(&*self.link.connection().await), lane)
    }

    /// Waits for a lane, and sends a request with the requester's stamp.
    pub(crate) async fn begin_stamped<'a>(
        &'a self,
        requester: Requester<'a>,
        lanes: Lanes,
        request: StoreRequest<'_>,
    ) -> Result<InFlight<'a>> {
        let lane = self.take_lane(requester.account, lanes).await;
        self.send(requester, lane, request).await
    }

    async fn send<'a>(
        &'a self,
        requester: Requester<'a>,
        lane: HeldLane<'a>,
        request: StoreRequest<'_>,
    ) -> Result<InFlight<'a>> {
        let store = self.link.connection().await;
        // A stamp is valid only on the connection that it was read from.
        if requester
            .stamp
            .is_some_and(|stamp| stamp.mount != store.own_lease())
        {
            return Err(Error::Outdated);
        }

        let version = requester.stamp.and_then(|stamp| stamp.version);
        if let HeldLane::Wide { .. } = lane {
            let answer = store.send_wide(version, |bytes| match request {
                StoreRequest::Request(request) => request.encode(bytes),
                StoreRequest::Extension(request) => request.encode(bytes),
            });
            return Ok(self.in_flight(answer, lane));
        }

        let answer = match (request, version) {
            (StoreRequest::Request(request), None) => store.send(request),
            (StoreRequest::Request(request), Some(version)) => store.send_if(version, request),
            (StoreRequest::Extension(request), None) => store.send_extension(request),
            (StoreRequest::Extension(request), Some(version)) => store.send_extension_if(version, request),
        };
        Ok(self.in_flight(answer, lane))
    }

    /// Executes `lists[0]` if all compares hold, and otherwise `lists[1]`.
    pub(crate) fn txn(
        &self,
        requester: Requester<'_>,
        compares: &[kv::Compare<'_>],
        lists: [&[Op<'_>]; 2],
    ) -> impl Future<Output = Result<Reply>> {
        self.txn_into(requester, compares, lists, None)
    }

    /// Like `txn`. If there is a `sink`, it gets the entries, and the reply has none.
    pub(crate) async fn txn_into(
        &self,
        requester: Requester<'_>,
        compares: &[kv::Compare<'_>],
        lists: [&[Op<'_>]; 2],
        mut sink: Option<&mut dyn EntrySink>,
    ) -> Result<Reply> {
        let [then, otherwise] = lists;
        let request = Request::Txn {
            compares,
            then,
            otherwise,
        };

        let writes = |succeeded: bool| {
            lists[usize::from(!succeeded)]
                .iter()
                .any(|op| !matches!(op, Op::Range(_)))
        };
        // A transaction that may write is a *proposal* in etcd's metrics.
        let proposal = if writes(true) || writes(false) {
            Some(Proposal::begin(&self.meters))
        } else {
            None
        };
        let bytes = encoded_bytes(&request);
        let account = requester.account;
        let lanes = if bytes <= SHORT_WRITE_BYTES
            && proposal.is_some()
            && then.iter().chain(otherwise).all(returns_no_keys)
        {
            Lanes::ShortWrite
        } else {
            Lanes::Ordinary
        };

        // Only a few large reads may run at once, but a read's size is not known in advance. So a read that
        // becomes too large is cancelled, waits for its turn, and is sent again.
        let mut turn: ReadTurn<'_> = self.bulk.read_turn();
        let reply = loop {
            let copy_permit: Option<SemaphorePermit<'_>> = self.bulk.admit_request(bytes).await;
            let in_flight: InFlight<'_> = self
                .begin_stamped(requester, lanes, StoreRequest::Request(&request))
                .await?;
            self.meters.traffic.sent_bytes.add(bytes);

            // A write must not be sent twice.
            let may_grow = |collected: usize| -> bool { proposal.is_some() || turn.allows(collected) };
            if let Some(reply) = self
                .collect_while(account, in_flight, writes, may_grow, &mut sink)
                .await
                .transpose()
            {
                break reply;
            }

            // The read has become large. Hold no resources while it waits.
            drop(copy_permit);
            if let Some(sink) = &mut sink {
                sink.discard();
            }
            turn.wait().await;
        };

        // Dropping the proposal counts it, as failed unless the leader has responded.
        if let Some(mut proposal) = proposal {
            proposal.is_answered = !matches!(
                reply,
                Err(Error::ConnectionLost | Error::Stopped | Error::Unavailable(_))
            );
        }

        // A successful put may show that the store has space again.
        let has_put = |reply: &Reply| {
            lists[usize::from(!reply.succeeded)]
                .iter()
                .any(|op| matches!(op, Op::Put { .. }))
        };
        if reply.as_ref().is_ok_and(has_put) {
            self.link.alarms.note_put(bytes);
        }

        self.handle_rejection(account, reply, bytes).await
    }

    /// Logs an oversized request, and raises the NOSPACE alarm if the store is full.
    async fn handle_rejection(
        &self,
        account: &Arc<Account>,
        reply: Result<Reply>,
        request_bytes: usize,
    ) -> Result<Reply> {
        if let Err(Error::TooLongForStore(allowed)) = reply {
            return Err(Error::over_limit(
                Limit::Request,
                request_bytes,
                allowed,
                &self.link.layout(),
            ));
        }

        if matches!(reply, Err(Error::NoSpace))
            && let Ok((_, usage)) = Box::pin(self.usage(account)).await
        {
            self.link.alarms.note_refusal(request_bytes, usage);
        }
        reply
    }

    pub(crate) async fn control(
        &self,
        requester: Requester<'_>,
        lanes: Lanes,
        control: Control,
    ) -> Result<Reply> {
        let request: Request<'_> = Request::Control(control);
        let in_flight = self
            .begin_stamped(requester, lanes, StoreRequest::Request(&request))
            .await?;
        self.meters.traffic.sent_bytes.add(encoded_bytes(&request));
        self.collect(requester.account, in_flight).await
    }

    pub(crate) async fn extension(
        &self,
        requester: Requester<'_>,
        lanes: Lanes,
        extension: Extension<'_>,
    ) -> Result<Reply> {
        let in_flight = self
            .begin_stamped(requester, lanes, StoreRequest::Extension(&extension))
            .await?;
        let reply = self.collect(requester.account, in_flight).await;
        self.handle_rejection(requester.account, reply, 0).await
    }

    /// Queries the leader for its revision and space usage.
    pub(crate) async fn usage(&self, requester: impl Into<Requester<'_>>) -> Result<(u64, Usage)> {
        let reply = self
            .control(requester.into(), Lanes::Ordinary, Control::Usage)
            .await?;
        Ok((reply.revision, self.note_usage(&reply)?))
    }

    fn note_usage(&self, reply: &Reply) -> Result<Usage> {
        let usage = reply.usage.ok_or(kv::Error::BadAnswer)?;
        *self.usage.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
        self.link.alarms.note_usage(usage);
        Ok(usage)
    }

    /// Queries the leader, and updates the usage and alarms.
    async fn status(&self, requester: Requester<'_>) -> Result<StoreStatus> {
        let reply = self
            .extension(requester, Lanes::Urgent, Extension::Status)
            .await?;
        let entry = reply.pending_entries.first().ok_or(kv::Error::BadAnswer)?;
        let status = StoreStatus::decode(&entry.value).ok_or(kv::Error::BadAnswer)?;

        self.link.alarms.note_status(status);
        self.young_revisions_dropped
            .store(status.young_revisions_dropped, Ordering::Relaxed);
        self.note_usage(&reply).map(|_| status)
    }

    /// Refreshes the space usage and the alarms. Also reads a key, to detect a store whose reads all fail.
    pub(crate) async fn probe(&self, account: &Arc<Account>) -> Result<()> {
        let read = async {
            let one = [Op::Range(Range::of(Keys::One(b"\0health")))];
            let in_flight = self.begin(account, Lanes::Urgent, |store| store.send(&Request::of(&one)));
            self.collect(account, in_flight.await).await
        };
        tokio::try_join!(read, self.check_status(account)).map(drop)
    }
}
