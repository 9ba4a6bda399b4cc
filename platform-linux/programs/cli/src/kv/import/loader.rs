//! The last phase of `kv import`: grants the leases, and writes the keys in pipelined transactions.
//! Leased keys keep their creation order, because it decides who holds an etcd lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Sender};
use std::thread;

use ostrakon_core::store::{LIST_LENGTH_MAX, Layout};
use ostrakon_host::kv::{
    Answer, Compare, Connection, Control, Error, Extension, Failure, Field, Keys, LeaseId, Op, Part,
    Relation, Request,
};

use super::capacity::request_bytes;
use super::input::Content;
use super::renewal::{Granted, Renewals};
use crate::kv::progress;
use crate::kv::session::CommandError;

/// Size limit of a transaction, so that other clients are not starved.
const BATCH_BYTES: usize = 1 << 20;

/// A large transaction gets one put per this many bytes of quota, because each put needs two free pages.
const QUOTA_BYTES_PER_PUT: u64 = 64 << 10;

/// This many leases are granted concurrently, and then get their keys concurrently, to share log writes.
const GRANTS_AT_ONCE: usize = 32;

/// An upper bound for the encoding of a condition, without its key.
const CONDITION_BYTES: usize = 32;

type Pair = (Vec<u8>, Vec<u8>);

/// One transaction, whose keys all have the same lease. Keys of different leases need different
/// revisions, or two clients could both hold one lock.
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

/// The state of the store when the loader starts.
pub(super) struct Start {
    /// How many leading keys are stored already.
    pub(super) done: u64,
    /// The input's leases that the store has already.
    pub(super) leases: BTreeSet<LeaseId>,
    /// Whether leases need renewals. A mark stops their clock, but not at a leader of the previous release.
    pub(super) renews: bool,
}

/// Keeps one group in flight while the next is prepared.
struct Loader<'a> {
    store: &'a Connection,
    layout: Layout,
    may_use_reserve: bool,
    in_flight: Vec<(Batch, Answer)>,
    /// The leases not yet granted, with their TTLs in milliseconds.
    leases: BTreeMap<LeaseId, u64>,
    /// The leases that are known to be the input's. No key may join any other.
    own: BTreeSet<LeaseId>,
    /// Passes each granted lease on to [`Renewals`].
    granted: Option<Sender<Granted>>,
    leased_keys: LeasedKeys,
}

#[derive(Default)]
struct LeasedKeys {
    counts: BTreeMap<LeaseId, u64>,
    /// The leases that the input lacks, that a client has taken, or that a put has not found.
    missing: BTreeSet<LeaseId>,
}

/// Puts the remaining keys. Returns the number that the store lacks because their lease is missing.
pub(super) fn put_all(
    store: &Connection,
    content: Content,
    start: Start,
    layout: Layout,
) -> Result<u64, CommandError> {
    let (granted, to_renew) = mpsc::channel();
    thread::scope(|scope| {
        let renewing = thread::Builder::new()
            .spawn_scoped(scope, move || Renewals::run(store, &to_renew))
            .map_err(|error| CommandError::failed("cannot start the thread that renews leases", &error))?;
        let keys = load(store, content, start, layout, granted)?;

        let expired = renewing.join().expect("renewals do not panic")?.finish()?;
        Ok(expired
            .union(&keys.missing)
            .filter_map(|lease| keys.counts.get(lease))
            .sum())
    })
}

fn load(
    store: &Connection,
    content: Content,
    start: Start,
    layout: Layout,
    granted: Sender<Granted>,
) -> Result<LeasedKeys, CommandError> {
    let Content {
        mut index,
        values,
        leases,
        may_use_reserve,
        ..
    } = content;
    let count = index.count();
    let mut progress = progress::of("keys imported");
    let bytes_max = layout.request_bytes().min(BATCH_BYTES);
    let puts_max = ((layout.capacity_bytes() / QUOTA_BYTES_PER_PUT) as usize)
        .clamp(LIST_LENGTH_MAX, layout.list_length());

    let mut loader = Loader {
        store,
        layout,
        may_use_reserve,
        in_flight: Vec::new(),
        leases,
        own: start.leases,
        granted: start.renews.then_some(granted),
        leased_keys: LeasedKeys::default(),
    };

    let mut group = Group::default();
    let mut value_of = values.reader()?;
    for (spooled, number) in index.in_order_of_puts().zip(0..) {
        let spooled = spooled?;
        if number < start.done {
            continue;
        }

        let value = value_of(&spooled)?;
        let length = request_bytes(&spooled.key, &value);
        // A batch's condition names a key of the previous batch, whose length `group.bytes` already includes.
        if group.puts == puts_max
            || group.bytes + length + CONDITION_BYTES > bytes_max
            || group.batches.len() == GRANTS_AT_ONCE
        {
            loader.send(std::mem::take(&mut group))?;
            progress(number, count);
        }

        group.puts += 1;
        group.bytes += length;
        match group
            .batches
            .last_mut()
            .filter(|batch| batch.lease == spooled.lease)
        {
            Some(batch) => batch.pairs.push((spooled.key, value)),
            None => group.batches.push(Batch {
                pairs: vec![(spooled.key, value)],
                lease: spooled.lease,
            }),
        }
    }

    loader.send(group)?;
    loader.drain()?;

    // What remains are the leases that no imported key has.
    let leases: Vec<_> = std::mem::take(&mut loader.leases).into_iter().collect();
    for some in leases.chunks(GRANTS_AT_ONCE) {
        loader.grant(some)?;
    }
    Ok(loader.leased_keys)
}

impl Batch {
    /// A condition that holds once this batch is applied. `None` without a lease, where order does not
    /// matter.
    fn is_applied(&self) -> Option<Compare<'_>> {
        if self.lease == LeaseId::NONE {
            return None;
        }
        let (key, _) = self.pairs.last()?;
        Some(Compare {
            keys: Keys::One(key),
            relation: Relation::Equal,
            field: Field::Lease(self.lease),
        })
    }
}

impl Loader<'_> {
    /// Sends a group after the previous one completes. Concurrent requests can be reordered, so a batch
    /// that follows a leased batch is conditional on it.
    fn send(&mut self, Group { batches, .. }: Group) -> Result<(), Error> {
        // Grant each lease as late as possible, so that it needs few renewals.
        let due: Vec<(LeaseId, u64)> = batches
            .iter()
            .filter_map(|batch| self.leases.remove_entry(&batch.lease))
            .collect();
        let store = self.store;
        self.grant(&due)?;
        self.drain()?;

        for batch in batches {
            *self.leased_keys.counts.entry(batch.lease).or_default() += batch.pairs.len() as u64;
            if batch.lease != LeaseId::NONE && !self.own.contains(&batch.lease) {
                self.leased_keys.missing.insert(batch.lease);
                continue;
            }

            let before: Option<Compare<'_>> =
                self.in_flight.last().and_then(|(before, _)| before.is_applied());
            let answer = put(store, before.as_slice(), &batch.pairs, batch.lease);
            self.in_flight.push((batch, answer));
        }
        Ok(())
    }

    fn grant(&mut self, leases: &[Granted]) -> Result<(), Error> {
        self.retry_if_full(|loader| grant(loader.store, leases, &mut loader.own))?;

        if let Some(granted) = &self.granted {
            for &lease in leases.iter().filter(|(id, _)| self.own.contains(id)) {
                // If the renewals have failed, `put_all` reports why.
                let _ = granted.send(lease);
            }
        }
        Ok(())
    }

    /// Waits for the group in flight, and resends, in order, each batch that overtook its predecessor.
    fn drain(&mut self) -> Result<(), Error> {
        for (Batch { pairs, lease }, mut answer) in std::mem::take(&mut self.in_flight) {
            // A failed condition means that the batch arrived before its predecessor, and wrote nothing.
            // The predecessor has completed by now, so the second attempt needs no condition.
            let result = match answer.next() {
                Some(Ok(Part::Outcome { succeeded: false, .. })) => wait(put(self.store, &[], &pairs, lease)),
                first => first.transpose().and_then(|_| wait(answer)),
            };
            self.handle_result(&pairs, lease, result)?;
        }
        Ok(())
    }

    fn handle_result(
        &mut self,
        pairs: &[Pair],
        lease: LeaseId,
        result: Result<(), Error>,
    ) -> Result<(), Error> {
        let store = self.store;
        match (result, pairs.split_at(pairs.len() / 2)) {
            (Err(Error::Store(Failure::NoSuchLease)), _) => {
                self.leased_keys.missing.insert(lease);
                Ok(())
            }
            // The store reserves space for the worst case of each put, so half the batch may still fit.
            (Err(Error::Store(Failure::Full)), (first @ [_, ..], second)) => [first, second]
                .into_iter()
                .try_for_each(|half| self.handle_result(half, lease, wait(put(store, &[], half, lease)))),
            (Err(Error::Store(Failure::Full)), _) => {
                self.retry_if_full(|_| wait(put(store, &[], pairs, lease)))
            }
            (result, _) => result,
        }
    }

    /// Runs a request. If the store is full, retries after compacting a fixed-size history, and then with
    /// the store's reserved space if that is allowed.
    fn retry_if_full(&mut self, request: impl Fn(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        match request(self) {
            Err(Error::Store(Failure::Full)) => self.drain()?,
            result => return result,
        }

        if !self.layout.has_elastic_history() {
            // An empty transaction returns the current revision.
            let compact = Control::Compact(self.store.txn(&[], &[], &[])?.revision);
            wait(self.store.send(&Request::Control(compact)))?;
        }

        match request(self) {
            Err(Error::Store(Failure::Full)) if self.may_use_reserve => match self.store.use_reserve() {
                // Firmware and older formats have no reserve.
                Err(Error::Store(Failure::Malformed)) => Err(Error::Store(Failure::Full)),
                granted => granted.and_then(|()| request(self)),
            },
            result => result,
        }
    }
}

fn wait(mut answer: Answer) -> Result<(), Error> {
    answer.try_for_each(|part| part.map(drop))
}

/// Grants the leases, and adds them to `own`. Renews those of `own` that exist, because they may be old.
fn grant(store: &Connection, leases: &[Granted], own: &mut BTreeSet<LeaseId>) -> Result<(), Error> {
    let ask = |&(id, time_ms)| (id, store.send_extension(&Extension::Grant { id, time_ms }));
    let mut result = Ok(());

    // Collecting sends all grants before the first wait.
    for (id, answer) in leases.iter().map(ask).collect::<Vec<_>>() {
        match answer.collect::<Result<Vec<_>, _>>() {
            // Read the other responses too, so that a retry knows which leases are its own.
            Err(error) => result = Err(error),
            Ok(parts) if parts.iter().any(|part| matches!(part, Part::Lease(_))) => _ = own.insert(id),
            // The response to a grant has no lease if its ID was taken already.
            Ok(_) if own.contains(&id) => _ = store.keep_alive(id)?,
            Ok(_) => {}
        }
    }
    result
}

fn put(store: &Connection, compares: &[Compare<'_>], pairs: &[Pair], lease: LeaseId) -> Answer {
    let puts: Vec<_> = pairs
        .iter()
        .map(|(key, value)| Op::Put {
            key,
            value,
            lease,
            previous: false,
        })
        .collect();
    store.send(&Request::Txn {
        compares,
        then: &puts,
        otherwise: &[],
    })
}
