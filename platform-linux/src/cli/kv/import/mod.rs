//! `ostrakon kv import`.
//!
//! - `objects`, `reader`: the JSON of the input, and the keys in it.
//! - `etcd`: a running etcd as input.
//! - `spool`: keeps and sorts the keys.

mod etcd;
mod objects;
mod reader;
mod spool;

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;

use ostrakon_core::store::tools::Packing;
use ostrakon_core::store::{LIST_LENGTH_MAX, Layout};
use serde_json::json;

use super::session::{Stop, Target, demand_newest_format};
use super::{limits, progress};
use crate::cli::Exit;
use crate::cli::etcd::Source;
use crate::cli::show::print_line;
use crate::complain::complain;
use crate::kv::{Connection, Control, Detail, Error, Failure, Keys, LeaseId, Op, Part, Range, Request};
use crate::untrusted::printable;
use reader::{Origin, Record};
use spool::{Pair, Spool, Tenancy};

/// A transaction of an import ends at this length, so that other clients get their turns.
const BATCH_BYTES: usize = 256 * 1024;

/// The original store has gone on after its export. The new one begins so many revisions later.
const REVISION_GAP: u64 = 1_000_000_000;

/// Repeated keys and keys with a lease need no room. Input of so many times the room is refused
/// all the same, because it may be endless.
const INPUT_PER_ROOM_MAX: u64 = 2;

const ALL_KEYS: Range<'static> = Range {
    detail: Detail::Keys,
    ..Range::of(Keys::Prefix(b""))
};

/// Put keys from a file, or from a running etcd, into an empty store.
///
/// The file is an export, lines such as {"key":"a","value":"b"}, or the output of `etcdctl get -w
/// json`. All of it is checked before the first change. Revisions, fencing tokens and the ids of
/// leases then go on above those of the original. Keys of a file that had a lease, such as locks, are
/// left out.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    target: Target,
    /// The file. Without it, or with -, standard input is read
    file: Option<PathBuf>,
    /// Import into a store that has keys. Equal keys are overwritten, and the others stay
    #[arg(long)]
    force: bool,
    /// Accept an export that you have changed, so that its checksum does not match
    #[arg(long)]
    edited: bool,
    #[command(flatten)]
    pub(in crate::cli) source: Source,
}

pub(super) fn run(args: &Args) -> Result<Exit, Stop> {
    args.source
        .check()
        .map_err(|why| Stop::Because(Exit::Usage, why))?;
    let layout = args
        .target
        .volume
        .layout()?
        .ok_or(Error::Store(Failure::NoStore))?;
    let (input, origin) = read(args, layout)?;
    let (spool, left_out) = (&input.spool, input.left_out);
    if origin.is_changed && !args.edited {
        let why = "the checksum does not match: the export was changed or damaged. If you have changed it, add --edited";
        return Err(Stop::Because(Exit::Failed, why.to_owned()));
    }
    if origin.lost_blocks > 0 {
        complain(format_args!(
            "this export was salvaged, and may lack keys; damaged blocks: {}",
            origin.lost_blocks
        ));
    }
    if spool.has_only_empty_values() {
        complain(
            "no key has a value. If etcdctl had --keys-only, repeat the import without that, and with --force",
        );
    }
    let (store, keys) = (args.target.volume.join()?, spool.count());
    let first = store.txn(&[], &[Op::Range(Range { limit: 1, ..ALL_KEYS })], &[])?;
    let is_empty = first.entries.is_empty();
    if !is_empty && !args.force {
        return Err(refused(
            "the store has keys, expected an empty one; --force imports all the same".to_owned(),
        ));
    } else if !is_empty {
        check_room_beside_keys(&store, spool)?;
    }
    // A store with keys that has come as far is the original itself, and keeps its history.
    match origin
        .revision
        .filter(|&revision| is_empty || revision > first.revision)
    {
        Some(revision) if layout.has_newest_format() => {
            store.advance(revision.saturating_add(REVISION_GAP))?
        }
        Some(_) => complain(format_args!(
            "a store of format 1 may repeat the fencing tokens of the original: {}",
            limits::UPGRADE
        )),
        None if is_empty => {
            complain("the input names no revision, so fencing tokens do not go on above earlier ones")
        }
        None => {}
    }
    let putter = Putter {
        store: &store,
        may_compact: is_empty,
    };
    let ended = putter.put_all(input).inspect_err(|_| {
        complain("the import is not complete: remove the cause, and repeat it with --force");
    })?;
    let (keys, leased) = (keys - ended, left_out + ended);
    Ok(print_line(&match args.target.json {
        true => json!({ "type": "imported", "keys": keys, "left_out": leased }).to_string(),
        false if args.source.from_etcd.is_some() => {
            format!("keys imported: {keys}; left out because their lease has ended: {leased}")
        }
        false => format!("keys imported: {keys}; left out because they had a lease: {leased}"),
    }))
}

const fn refused(why: String) -> Stop {
    Stop::Because(Exit::Refused, why)
}

fn spool_failed(error: io::Error) -> Stop {
    Stop::failed(
        "cannot keep the values in a temporary file, whose folder TMPDIR names",
        &error,
    )
}

/// What was read, and checked against an empty store.
struct Input {
    layout: Layout,
    spool: Spool,
    so_far: Packing,
    /// Keys that are left out, because their lease is not copied.
    left_out: u64,
    /// The leases to grant, with their times in milliseconds.
    leases: Vec<(LeaseId, u64)>,
}

impl Input {
    fn add(&mut self, Record { key, value, lease }: Record, tenancy: Option<Tenancy>) -> Result<(), Stop> {
        self.so_far.add(key.len(), 0, value.len() as u32);
        if self.so_far.bytes() > INPUT_PER_ROOM_MAX * self.layout.capacity_bytes() {
            return check_room(self.so_far.bytes(), self.layout.capacity_bytes());
        } else if lease != LeaseId::NONE && tenancy.is_none() {
            self.left_out += 1;
            return Ok(());
        }
        check_put(&key, &value, self.layout)?;
        self.spool.add(key, &value, tenancy).map_err(spool_failed)
    }
}

fn read(args: &Args, layout: Layout) -> Result<(Input, Origin), Stop> {
    let mut input = Input {
        layout,
        spool: Spool::new().map_err(spool_failed)?,
        so_far: Packing::default(),
        left_out: 0,
        leases: Vec::new(),
    };
    let origin = match args.source.from_etcd {
        Some(_) => demand_newest_format(layout).and_then(|_| etcd::read(&mut input))?,
        None => read_file(args, &mut input)?,
    };
    check_room(input.spool.packing(|_| true).bytes(), layout.capacity_bytes())?;
    Ok((input, origin))
}

fn read_file(args: &Args, input: &mut Input) -> Result<Origin, Stop> {
    let file: Box<dyn BufRead> = match args.file.as_ref().filter(|path| path.as_os_str() != "-") {
        Some(path) => Box::new(BufReader::new(
            File::open(path).map_err(|error| Stop::failed(&path.display().to_string(), &error))?,
        )),
        None => Box::new(io::stdin().lock()),
    };
    let mut stop = None;
    let origin = reader::read(file, |record| {
        input
            .add(record, None)
            .map_err(|why| stop = Some(why))
            .map_err(|()| String::new())
    });
    origin.map_err(|why| {
        stop.unwrap_or(Stop::Because(
            Exit::Failed,
            format!("cannot read the keys: {}", printable(why)),
        ))
    })
}

/// The length of a request that puts only this key.
fn request_bytes(key: &[u8], value: &[u8]) -> usize {
    let (Ok(length) | Err(length)) = Request::of(&[Op::put(key, value)]).encode(&mut []);
    length
}

fn check_put(key: &[u8], value: &[u8], layout: Layout) -> Result<(), Stop> {
    const SHOWN_BYTES: usize = 60;
    let (needed, allowed) = (request_bytes(key, value), layout.request_bytes());
    let too_long = || {
        format!(
            "it needs a request of {needed} bytes, but this store allows {allowed}: give `format` or `grow` a larger --store-request-max"
        )
    };
    let checked = limits::check_key(key, Some(layout))
        .and_then(|()| (needed <= allowed).then_some(()).ok_or_else(too_long));
    checked.map_err(|why| {
        refused(format!(
            "key \"{}\": {why}",
            printable(&key[..key.len().min(SHOWN_BYTES)])
        ))
    })
}

fn check_room(needed: u64, room: u64) -> Result<(), Stop> {
    let why = || {
        format!(
            "the keys need at least {} KiB, but this store has room for {}: format a larger one, or use `ostrakon grow`",
            needed.div_ceil(1024),
            room >> 10
        )
    };
    (needed <= room).then_some(()).ok_or_else(|| refused(why()))
}

/// An overwritten key is taken to need no more room than it has. The history grows up to its size.
fn check_room_beside_keys(store: &Connection, spool: &Spool) -> Result<(), Stop> {
    let mut overwritten = HashSet::new();
    for part in store.send(&Request::of(&[Op::Range(Range {
        salvage: true,
        ..ALL_KEYS
    })])) {
        if let Part::Entry(_, entry) = part?
            && spool.has(&entry.key)
        {
            overwritten.insert(entry.key);
        }
    }
    let (usage, new) = (store.usage()?, spool.packing(|key| !overwritten.contains(key)));
    let history = (usage.history_bytes + new.history_bytes()).min(usage.history_bytes_max);
    let kept = usage.used_bytes.saturating_sub(usage.history_bytes) + history;
    check_room(new.bytes(), usage.used_bytes_max.saturating_sub(kept))
}

struct Putter<'a> {
    store: &'a Connection,
    /// The store was empty, so its history may give way to the keys.
    may_compact: bool,
}

impl Putter<'_> {
    /// Returns the number of keys that were left out, because their lease had ended.
    fn put_all(
        &self,
        Input {
            spool,
            mut leases,
            layout,
            ..
        }: Input,
    ) -> Result<u64, Stop> {
        let (count, mut progress) = (spool.count(), progress::of("keys imported"));
        let batch_bytes = layout.request_bytes().min(BATCH_BYTES);
        let (mut batch, mut batch_lease, mut bytes, mut ended) = (Vec::new(), LeaseId::NONE, 0, 0);
        for (next, done) in spool.into_pairs().map_err(spool_failed)?.zip(0..) {
            let ((key, value), lease) = next.map_err(spool_failed)?;
            // Keys of different leases get different revisions, so that no two hold one lock.
            let is_full = batch.len() == LIST_LENGTH_MAX || bytes + request_bytes(&key, &value) > batch_bytes;
            if is_full || lease != batch_lease {
                ended += self.put(&std::mem::take(&mut batch), batch_lease)?;
                (batch_lease, bytes) = (lease, 0);
                progress(done, count);
            }
            if lease != LeaseId::NONE {
                self.grant(&mut leases)?;
            }
            bytes += request_bytes(&key, &value);
            batch.push((key, value));
        }
        self.grant(&mut leases)?;
        Ok(ended + self.put(&batch, batch_lease)?)
    }

    fn grant(&self, leases: &mut Vec<(LeaseId, u64)>) -> Result<(), Error> {
        leases
            .drain(..)
            .try_for_each(|(id, time_ms)| self.store.grant_as(id, time_ms).map(drop))
    }

    fn put(&self, batch: &[Pair], lease: LeaseId) -> Result<u64, Error> {
        let previous = false;
        let puts = Vec::from_iter(batch.iter().map(|(key, value)| Op::Put {
            key,
            value,
            lease,
            previous,
        }));
        match (self.store.txn(&[], &puts, &[]), batch.split_at(batch.len() / 2)) {
            (Err(Error::Store(Failure::NoSuchLease)), _) => Ok(batch.len() as u64),
            // The store reserves room for the worst case of each put, so fewer puts may still fit.
            (Err(Error::Store(Failure::Full)), (first @ [_, ..], second)) => {
                Ok(self.put(first, lease)? + self.put(second, lease)?)
            }
            (Err(Error::Store(Failure::Full)), _) if self.may_compact => {
                let compact = Control::Compact(self.store.txn(&[], &[], &[])?.revision);
                self.store
                    .send(&Request::Control(compact))
                    .try_for_each(|part| part.map(drop))?;
                self.store.txn(&[], &puts, &[]).map(|_| 0)
            }
            (result, _) => result.map(|_| 0),
        }
    }
}
