//! A round with pipelined requests on streams whose client reads late.
//!
//! etcd handles a stream's requests one at a time, so it is the reference for the gateway's batches.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ostrakon_harness::failure::{Failure, Result, ensure};

use super::random::{LEASES, Random, Request};
use super::response::call;
use super::{Stats, equal};
use crate::client::{Client, Error, Stream};
use crate::messages::{
    Cancel, Delete, Event, Filter, Grant, KeepAlive, LeaseResponse, Op, Put, Revoke, Watch, WatchOp,
    WatchRequest, WatchResponse,
};
use crate::requests::{UNBOUNDED, bytes, delete, get_all, put, put_together, watch};

/// A small window, so that a few responses stall a stream.
const WINDOW_BYTES: u32 = 4 << 10;

const WATCH_BATCHES: usize = 3;
const CHANGES_PER_BATCH: usize = 12;
const LARGE_VALUE_BYTES: usize = 20_000;

/// More responses than either server buffers for a client that does not read.
const STALLING_KEEP_ALIVES: usize = 6_000;
const STALL_TIME: Duration = Duration::from_millis(150);

/// Each pair has etcd first, and the gateway second.
struct Round<'a> {
    writers: [Client; 2],
    readers: [Client; 2],
    random: &'a mut Random,
    stats: &'a mut Stats,
}

/// The round begins and ends without keys and leases.
pub(super) fn play(addrs: [SocketAddr; 2], random: &mut Random, stats: &mut Stats) -> Result<()> {
    let mut round: Round<'_> = Round {
        writers: both(addrs.map(Client::connect))?,
        readers: both(addrs.map(|addr| Client::with_window(addr, WINDOW_BYTES)))?,
        random,
        stats,
    };
    round.watches()?;
    round.keep_alives()
}

fn both<T, E: Into<Failure>>([theirs, ours]: [std::result::Result<T, E>; 2]) -> Result<[T; 2]> {
    Ok([theirs.map_err(Into::into)?, ours.map_err(Into::into)?])
}

/// A watch stream, and the events of its open watches so far.
struct Watches {
    stream: Stream,
    events: BTreeMap<i64, Vec<Event>>,
    /// etcd may still send queued events after a cancellation.
    allows_late_events: bool,
}

impl Watches {
    /// Reads one response. Returns it, unless it has events.
    fn read(&mut self) -> Result<Option<WatchResponse>> {
        let response: Option<WatchResponse> = self.stream.receive()?;
        let response = response.ok_or_else(|| Failure::new("the watch stream has ended"))?;
        let id = response.watch_id;
        if response.canceled {
            self.events.remove(&id);
        } else if response.created {
            self.events.insert(id, Vec::new());
        } else if let Some(events) = self.events.get_mut(&id) {
            events.extend(response.events);
            return Ok(None);
        } else {
            return ensure(self.allows_late_events, || {
                format!("the closed watch {id} got events")
            })
            .map(|()| None);
        }
        Ok(Some(response))
    }

    fn response(&mut self) -> Result<WatchResponse> {
        loop {
            if let Some(response) = self.read()? {
                return Ok(response);
            }
        }
    }

    fn events_through(&mut self, id: i64, revision: i64) -> Result<Vec<Event>> {
        while self.events[&id]
            .last()
            .is_none_or(|event| event.kv.mod_revision < revision)
        {
            let response = self.read()?;
            ensure(response.is_none(), || {
                format!("expected events, found {response:?}")
            })?;
        }
        Ok(self.events[&id].clone())
    }
}

impl Round<'_> {
    fn send(&mut self, request: &Request) -> Result<()> {
        let responses = self.writers.each_ref().map(|client| call(client, request));
        equal(request, &responses)?;
        self.random.now = self.writers[0].call(&get_all())?.header.revision;
        self.stats.count(&responses[0])
    }

    fn open(&self, method: &str) -> Result<[Stream; 2]> {
        both(self.readers.each_ref().map(|client| client.open(method)))
    }

    /// Each batch meets a stream that has not read the events of the preceding changes.
    fn watches(&mut self) -> Result<()> {
        let [theirs, ours] = self.open("Watch/Watch")?;
        let mut streams = [(theirs, true), (ours, false)].map(|(stream, allows_late_events)| Watches {
            stream,
            events: BTreeMap::new(),
            allows_late_events,
        });
        let mut open: BTreeMap<i64, Watch> = BTreeMap::new();
        self.send(&Request::Op(Op::Put(put("a", ""))))?;
        let first = self.random.now;
        for _ in 0..WATCH_BATCHES {
            let batch = self.watch_batch(open.keys().copied().collect(), first);
            for Watches { stream, .. } in &mut streams {
                batch
                    .iter()
                    .try_for_each(|op| stream.send(&WatchRequest { op: Some(op.clone()) }, false))?;
            }
            for op in batch {
                let responses = both(streams.each_mut().map(Watches::response))?;
                equal(&op, &responses)?;
                let [response, _] = responses;
                match op {
                    WatchOp::Create(_) if response.canceled => {
                        *self.stats.refusals.entry(response.cancel_reason).or_default() += 1;
                    }
                    WatchOp::Create(watch) => drop(open.insert(response.watch_id, watch)),
                    _ => drop(open.remove(&response.watch_id)),
                }
            }
            (0..CHANGES_PER_BATCH).try_for_each(|_| self.change())?;
        }
        // Each watch gets an event of one of the last two changes, and so knows its end.
        let puts = self.random.last_keys().into_iter().map(|key| Put {
            key,
            ..Put::default()
        });
        self.send(&Request::Op(Op::Txn(put_together(puts))))?;
        self.send(&Request::Op(Op::Delete(Delete {
            range_end: bytes(UNBOUNDED),
            ..delete(UNBOUNDED)
        })))?;
        for (id, watch) in open {
            let last = self.random.now - i64::from(watch.filters.contains(&Filter::NoDelete.into()));
            let [theirs, ours] = both(streams.each_mut().map(|stream| stream.events_through(id, last)))?;
            for index in 0..theirs.len().max(ours.len()) {
                equal(&watch, &[theirs.get(index), ours.get(index)])?;
            }
            self.stats.events += theirs.len();
        }
        Ok(())
    }

    /// Creations, cancellations and refused creations. Each gets one response.
    fn watch_batch(&mut self, mut open: Vec<i64>, first_revision: i64) -> Vec<WatchOp> {
        let length: usize = self.random.pick(&[1, 10, 40]);
        let request = |_| -> WatchOp {
            let id = (!open.is_empty()).then(|| self.random.pick(&open));
            match (self.random.pick(&[0, 0, 1, 2, 3, 3, 3]), id) {
                (0, Some(watch_id)) => {
                    open.retain(|&other| other != watch_id);
                    WatchOp::Cancel(Cancel { watch_id })
                }
                (1, Some(watch_id)) => WatchOp::Create(Watch {
                    watch_id,
                    ..watch("a", 0)
                }),
                (2, _) => WatchOp::Create(Watch {
                    range_end: bytes("a"),
                    ..watch("b", 0)
                }),
                _ => WatchOp::Create(self.random.watch(first_revision)),
            }
        };
        (0..length).map(request).collect()
    }

    fn change(&mut self) -> Result<()> {
        let request = match self.random.pick(&[Some("a"), Some("b"), None, None]) {
            Some(key) => Request::Op(Op::Put(put(key, &"v".repeat(LARGE_VALUE_BYTES)))),
            None => self.random.request(false),
        };
        self.send(&request)
    }

    fn keep_alives(&mut self) -> Result<()> {
        for id in LEASES {
            self.send(&Request::Grant(Grant { id, ttl: 3_000 }))?;
        }
        let mut streams = self.open("Lease/LeaseKeepAlive")?;
        let revoked = self.random.pick(&LEASES);
        self.revoke_during_stall(&mut streams, revoked)?;
        let ids: Vec<i64> = (0..self.random.pick(&[1, 20, 700]))
            .map(|_| self.random.pick(&LEASES))
            .collect();
        for stream in &mut streams {
            ids.iter()
                .try_for_each(|&id| stream.send(&KeepAlive { id }, false))?;
            // Its first field has the wrong type, which ends the stream.
            stream.send(&put("malformed", ""), false)?;
            stream.send(&KeepAlive { id: revoked }, false)?;
        }
        for id in ids {
            equal(&KeepAlive { id }, &both(streams.each_mut().map(renewal))?)?;
            self.stats.responses += 1;
        }
        let codes = streams.each_mut().map(|stream| match renewal(stream) {
            Err(Error::Status(code, _)) => Some(code),
            _ => None,
        });
        equal(&"a malformed keep-alive", &codes)?;
        LEASES
            .into_iter()
            .try_for_each(|id| self.send(&Request::Revoke(Revoke { id })))
    }

    /// Servers buffer different amounts, so only the first and the last response are compared.
    fn revoke_during_stall(&mut self, streams: &mut [Stream; 2], id: i64) -> Result<()> {
        for stream in streams.iter_mut() {
            stream.send_repeated(&KeepAlive { id }, STALLING_KEEP_ALIVES, false)?;
        }
        let mut next = || both(streams.each_mut().map(renewal));
        equal(&"the first keep-alive of a backlog", &next()?)?;
        self.send(&Request::Revoke(Revoke { id }))?;
        std::thread::sleep(STALL_TIME);
        (2..STALLING_KEEP_ALIVES).try_for_each(|_| next().map(drop))?;
        equal(&"the last keep-alive of a backlog, after a revocation", &next()?)
    }
}

/// The TTL is reduced to whether the lease exists, because it depends on the clock.
fn renewal(stream: &mut Stream) -> std::result::Result<Option<LeaseResponse>, Error> {
    Ok(stream.receive()?.map(|response: LeaseResponse| LeaseResponse {
        ttl: response.ttl.signum(),
        ..response
    }))
}
