//! Puts the keys of an import, in many transactions.

use ostrakon_core::store::{LIST_LENGTH_MAX, Layout};

use super::input::Content;
use super::room::request_bytes;
use crate::cli::kv::progress;
use crate::cli::kv::session::Stop;
use crate::kv::{Answer, Connection, Control, Error, Extension, Failure, LeaseId, Op, Part, Request};

/// A transaction of an import ends at this length, so that other clients get their turns.
const BATCH_BYTES: usize = 1 << 20;

/// A long transaction has one put for so many bytes of the quota, because each put needs two free pages.
const QUOTA_BYTES_PER_PUT: u64 = 64 << 10;

/// So many leases are granted at once. They share a write of the log.
const GRANTS_AT_ONCE: usize = 32;

type Pair = (Vec<u8>, Vec<u8>);

#[derive(Default)]
struct Batch {
    pairs: Vec<Pair>,
    lease: LeaseId,
    bytes: usize,
}

/// Keeps one transaction in flight while the next is prepared. With more, they would have no order.
struct Putter<'a> {
    store: &'a Connection,
    layout: Layout,
    may_use_reserve: bool,
    in_flight: Option<(Batch, Answer)>,
    /// Keys that were left out, because their lease had ended.
    ended: u64,
}

/// Puts all keys but the first ones, which are `done`. Returns the number of keys that were left
/// out, because their lease had ended.
pub(super) fn put_all(store: &Connection, content: Content, done: u64, layout: Layout) -> Result<u64, Stop> {
    let Content {
        mut slips,
        values,
        mut leases,
        may_use_reserve,
        ..
    } = content;
    let (count, mut progress) = (slips.count(), progress::of("keys imported"));
    let bytes_max: usize = layout.request_bytes().min(BATCH_BYTES);
    let puts_max: usize = ((layout.capacity_bytes() / QUOTA_BYTES_PER_PUT) as usize)
        .clamp(LIST_LENGTH_MAX, layout.list_length());
    let mut putter = Putter {
        store,
        layout,
        may_use_reserve: may_use_reserve && layout.is_large(),
        in_flight: None,
        ended: 0,
    };
    let (mut batch, mut value_of) = (Batch::default(), values.reader()?);
    for (slip, number) in slips.in_order_of_puts().zip(0..) {
        let slip = slip?;
        if number < done {
            continue;
        }
        let value = value_of(&slip)?;
        let length = request_bytes(&slip.key, &value);
        // Keys of different leases get different revisions, so that no two hold one lock.
        if batch.pairs.len() == puts_max || batch.bytes + length > bytes_max || slip.lease != batch.lease {
            putter.send(std::mem::take(&mut batch))?;
            batch.lease = slip.lease;
            progress(number, count);
            // A lease begins as late as it can, so that it does not end during the import.
            if let Some(time_ms) = leases.remove(&slip.lease) {
                putter.with_room(|| grant(store, &[(slip.lease, time_ms)]))?;
            }
        }
        batch.bytes += length;
        batch.pairs.push((slip.key, value));
    }
    putter.send(batch)?;
    putter.settle()?;
    for some in Vec::from_iter(leases).chunks(GRANTS_AT_ONCE) {
        putter.with_room(|| grant(store, some))?;
    }
    Ok(putter.ended)
}

impl Putter<'_> {
    fn send(&mut self, batch: Batch) -> Result<(), Error> {
        self.settle()?;
        let answer: Answer = put(self.store, &batch.pairs, batch.lease);
        self.in_flight = Some((batch, answer));
        Ok(())
    }

    /// Waits for the transaction in flight.
    fn settle(&mut self) -> Result<(), Error> {
        match self.in_flight.take() {
            Some((batch, answer)) => self.conclude(&batch.pairs, batch.lease, wait(answer)),
            None => Ok(()),
        }
    }

    fn conclude(&mut self, pairs: &[Pair], lease: LeaseId, result: Result<(), Error>) -> Result<(), Error> {
        let store: &Connection = self.store;
        match (result, pairs.split_at(pairs.len() / 2)) {
            (Err(Error::Store(Failure::NoSuchLease)), _) => {
                self.ended += pairs.len() as u64;
                Ok(())
            }
            // The store reserves room for the worst case of each put, so fewer puts may still fit.
            (Err(Error::Store(Failure::Full)), (first @ [_, ..], second)) => [first, second]
                .into_iter()
                .try_for_each(|half| self.conclude(half, lease, wait(put(store, half, lease)))),
            (Err(Error::Store(Failure::Full)), _) => self.with_room(|| wait(put(store, pairs, lease))),
            (result, _) => result,
        }
    }

    /// If the store is full, repeats a request without history, and then with the reserve.
    fn with_room(&mut self, request: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
        match request() {
            Err(Error::Store(Failure::Full)) => self.settle()?,
            result => return result,
        }
        if !self.layout.has_elastic_history() {
            let compact = Control::Compact(self.store.txn(&[], &[], &[])?.revision);
            wait(self.store.send(&Request::Control(compact)))?;
        }
        match request() {
            Err(Error::Store(Failure::Full)) if self.may_use_reserve => {
                self.store.use_reserve().and_then(|()| request())
            }
            result => result,
        }
    }
}

fn wait(mut answer: Answer) -> Result<(), Error> {
    answer.try_for_each(|part| part.map(drop))
}

/// A lease that exists is kept alive: an interrupted import may have granted it long ago.
fn grant(store: &Connection, leases: &[(LeaseId, u64)]) -> Result<(), Error> {
    let ask = |&(id, time_ms)| (id, store.send_extension(&Extension::Grant { id, time_ms }));
    for (id, answer) in Vec::from_iter(leases.iter().map(ask)) {
        let parts = answer.collect::<Result<Vec<_>, _>>()?;
        if !parts.iter().any(|part| matches!(part, Part::Lease(_))) {
            store.keep_alive(id)?;
        }
    }
    Ok(())
}

fn put(store: &Connection, pairs: &[Pair], lease: LeaseId) -> Answer {
    let previous = false;
    let puts = Vec::from_iter(pairs.iter().map(|(key, value)| Op::Put {
        key,
        value,
        lease,
        previous,
    }));
    store.send(&Request::of(&puts))
}
