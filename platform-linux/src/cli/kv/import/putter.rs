//! Puts the keys of an import, in many transactions.

use std::collections::BTreeMap;

use ostrakon_core::store::{LIST_LENGTH_MAX, Layout};

use super::input::Content;
use super::room::request_bytes;
use crate::cli::kv::progress;
use crate::cli::kv::session::Stop;
use crate::kv::{
    Answer, Compare, Connection, Control, Error, Extension, Failure, Field, Keys, LeaseId, Op, Part,
    Relation, Request,
};

/// A transaction of an import ends at this length, so that other clients get their turns.
const BATCH_BYTES: usize = 1 << 20;

/// A long transaction has one put for so many bytes of the quota, because each put needs two free pages.
const QUOTA_BYTES_PER_PUT: u64 = 64 << 10;

/// So many leases are granted at once, and then get their keys at once. They share a write of the log.
const GRANTS_AT_ONCE: usize = 32;

/// An upper bound for the encoding of a condition, without its key.
const CONDITION_BYTES: usize = 32;

type Pair = (Vec<u8>, Vec<u8>);

/// One transaction. Keys of different leases get different revisions, so that no two hold one lock.
struct Batch {
    pairs: Vec<Pair>,
    lease: LeaseId,
}

/// Batches that are sent together.
#[derive(Default)]
struct Group {
    batches: Vec<Batch>,
    puts: usize,
    bytes: usize,
}

/// Keeps one group in flight while the next is prepared.
struct Putter<'a> {
    store: &'a Connection,
    layout: Layout,
    may_use_reserve: bool,
    in_flight: Vec<(Batch, Answer)>,
    /// The leases that are yet to be granted, with their times.
    leases: BTreeMap<LeaseId, u64>,
    /// Keys that were left out, because their lease had ended.
    ended: u64,
}

/// Puts all keys but the first ones, which are `done`. Returns the number of keys that were left
/// out, because their lease had ended.
pub(super) fn put_all(store: &Connection, content: Content, done: u64, layout: Layout) -> Result<u64, Stop> {
    let Content {
        mut slips,
        values,
        leases,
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
        in_flight: Vec::new(),
        leases,
        ended: 0,
    };
    let (mut group, mut value_of) = (Group::default(), values.reader()?);
    for (slip, number) in slips.in_order_of_puts().zip(0..) {
        let slip = slip?;
        if number < done {
            continue;
        }
        let value = value_of(&slip)?;
        let length: usize = request_bytes(&slip.key, &value);
        // A batch's condition names a key of the batch before, so the group has counted that key.
        if group.puts == puts_max
            || group.bytes + length + CONDITION_BYTES > bytes_max
            || group.batches.len() == GRANTS_AT_ONCE
        {
            putter.send(std::mem::take(&mut group))?;
            progress(number, count);
        }
        (group.puts, group.bytes) = (group.puts + 1, group.bytes + length);
        match group.batches.last_mut().filter(|batch| batch.lease == slip.lease) {
            Some(batch) => batch.pairs.push((slip.key, value)),
            None => group.batches.push(Batch {
                pairs: vec![(slip.key, value)],
                lease: slip.lease,
            }),
        }
    }
    putter.send(group)?;
    putter.settle()?;
    for some in Vec::from_iter(std::mem::take(&mut putter.leases)).chunks(GRANTS_AT_ONCE) {
        putter.with_room(|| grant(store, some))?;
    }
    Ok(putter.ended)
}

impl Batch {
    /// `None` without a lease: the order of such keys decides nothing.
    fn is_applied(&self) -> Option<Compare<'_>> {
        let (key, _) = self.pairs.last().filter(|_| self.lease != LeaseId::NONE)?;
        Some(Compare {
            keys: Keys::One(key),
            relation: Relation::Equal,
            field: Field::Lease(self.lease),
        })
    }
}

impl Putter<'_> {
    /// Concurrent requests have no order, so each batch is conditional on the one before.
    fn send(&mut self, Group { batches, .. }: Group) -> Result<(), Error> {
        // A lease begins as late as it can, so that it does not end during the import.
        let due: Vec<(LeaseId, u64)> = batches
            .iter()
            .filter_map(|batch| self.leases.remove_entry(&batch.lease))
            .collect();
        let store: &Connection = self.store;
        self.with_room(|| grant(store, &due))?;
        self.settle()?;
        for batch in batches {
            let before: Option<Compare<'_>> =
                self.in_flight.last().and_then(|(before, _)| before.is_applied());
            let answer: Answer = put(store, before.as_slice(), &batch.pairs, batch.lease);
            self.in_flight.push((batch, answer));
        }
        Ok(())
    }

    /// Waits for the group in flight, and repeats each batch that came too early.
    fn settle(&mut self) -> Result<(), Error> {
        for (Batch { pairs, lease }, mut answer) in std::mem::take(&mut self.in_flight) {
            let result: Result<(), Error> = match answer.next() {
                Some(Ok(Part::Outcome { succeeded: false, .. })) => wait(put(self.store, &[], &pairs, lease)),
                first => first.transpose().and_then(|_| wait(answer)),
            };
            self.conclude(&pairs, lease, result)?;
        }
        Ok(())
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
                .try_for_each(|half| self.conclude(half, lease, wait(put(store, &[], half, lease)))),
            (Err(Error::Store(Failure::Full)), _) => self.with_room(|| wait(put(store, &[], pairs, lease))),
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

fn put(store: &Connection, compares: &[Compare<'_>], pairs: &[Pair], lease: LeaseId) -> Answer {
    let previous = false;
    let puts = Vec::from_iter(pairs.iter().map(|(key, value)| Op::Put {
        key,
        value,
        lease,
        previous,
    }));
    store.send(&Request::Txn {
        compares,
        then: &puts,
        otherwise: &[],
    })
}
