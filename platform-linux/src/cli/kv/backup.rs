//! `ostrakon kv export` and `import`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};
use std::path::PathBuf;

use ostrakon_core::store::LIST_LENGTH_MAX;
use serde_json::json;

use super::archive::{Reader, Record, Writer};
use super::session::{Stop, Target, Volume};
use crate::cli::Exit;
use crate::cli::show::print_line;
use crate::kv::{Connection, Detail, Error, Failure, Keys, Op, Part, Range, Request};
use crate::untrusted::printable;

/// A transaction of an import ends at this length, so that other clients get their turns.
const BATCH_BYTES: usize = 256 * 1024;

const ALL: Range<'static> = Range::of(Keys::Prefix(b""));

/// Write all keys of one revision to standard output. This is the backup of a store.
///
/// Other clients go on meanwhile. The export is text, with one object of JSON a line and a checksum
/// at its end. It has no history and no leases.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Export {
    #[command(flatten)]
    volume: Volume,
    /// Export this revision, and not the newest one
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Leave damaged blocks out, and name them. The exit code is then 10, and the export can be
    /// imported
    #[arg(long)]
    salvage: bool,
}

pub(super) fn export(args: &Export) -> Result<Exit, Stop> {
    let range = Range {
        revision: args.revision.unwrap_or(0),
        salvage: args.salvage,
        ..ALL
    };
    let failed = |error| Stop::failed("cannot write the export", &error);
    let session = args.volume.join()?;
    let (mut writer, mut lost) = (Writer::new(BufWriter::new(io::stdout().lock())), BTreeSet::new());
    for part in session.send(&Request::of(&[Op::Range(range)])) {
        match part? {
            Part::Outcome { revision, .. } => {
                writer.begin(args.revision.unwrap_or(revision)).map_err(failed)?
            }
            Part::Entry(_, entry) => writer.add(&entry).map_err(failed)?,
            Part::Lost { block, key } => {
                lost.insert(block.0);
                let what = key.map_or("some keys are".to_owned(), |key| {
                    format!("key {} is", printable(key))
                });
                // Unlike `complain`, this waits for a slow reader: no loss may go unnamed.
                eprintln!("ostrakon: block {block} is damaged: {what} left out");
            }
            _ => {}
        }
    }
    writer.finish(lost.len()).map_err(failed)?;
    Ok(if lost.is_empty() {
        Exit::Done
    } else {
        Exit::Salvaged
    })
}

/// Put the keys of an export into an empty store.
///
/// The whole export is checked before the first change. The keys are put in many transactions, and
/// get new revisions. Keys that had a lease, such as locks, are left out.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct Import {
    #[command(flatten)]
    target: Target,
    /// The export. Without it, standard input is copied to a temporary file first
    file: Option<PathBuf>,
    /// Import into a store that has keys. Equal keys are overwritten, and the others stay
    #[arg(long)]
    force: bool,
}

pub(super) fn import(args: &Import) -> Result<Exit, Stop> {
    let file = open(args.file.as_ref()).map_err(unreadable)?;
    let (mut keys, mut leased, mut longest, mut bytes) = (0_u64, 0_u64, 0, 0);
    let lost_blocks = each_record(&file, |record| {
        *(if record.has_lease { &mut leased } else { &mut keys }) += 1;
        longest = longest.max(request_bytes(&record));
        bytes += u64::from(!record.has_lease) * (record.key.len() + record.value.len()) as u64;
        Ok(())
    })?;
    if lost_blocks > 0 {
        eprintln!("ostrakon: this export was salvaged, and may lack keys; damaged blocks: {lost_blocks}");
    }
    let session = args.target.volume.join()?;
    let usage = session.usage()?;
    if bytes > usage.used_bytes_max {
        let room = usage.used_bytes_max;
        let why =
            format!("the export has {bytes} bytes, but this store has room for {room}: format a larger one");
        return Err(Stop::Because(Exit::Refused, why));
    }
    let bytes_max = usage.request_bytes_max as usize;
    check_store(&session, args.force, (longest, bytes_max))?;
    put_all(&session, &file, bytes_max.min(BATCH_BYTES)).inspect_err(|_| {
        eprintln!("ostrakon: the import is not complete: remove the cause, and repeat it with --force");
    })?;
    Ok(print_line(&match args.target.json {
        true => json!({ "type": "imported", "keys": keys, "left_out": leased }).to_string(),
        false => format!("keys imported: {keys}; left out because they had a lease: {leased}"),
    }))
}

fn unreadable(error: io::Error) -> Stop {
    Stop::failed("cannot read the export", &error)
}

/// The export as a file that can be read twice.
fn open(path: Option<&PathBuf>) -> io::Result<File> {
    let mut input: Box<dyn io::Read> = match path.map(File::open).transpose()? {
        Some(file) if file.metadata()?.is_file() => return Ok(file),
        Some(pipe) => Box::new(pipe),
        None => Box::new(io::stdin()),
    };
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut input, &mut copy)?;
    Ok(copy)
}

/// Returns the number of damaged blocks that the export has left out.
fn each_record(mut file: &File, mut take: impl FnMut(Record) -> Result<(), Stop>) -> Result<u64, Stop> {
    file.rewind().map_err(unreadable)?;
    let mut reader = Reader::open(BufReader::new(file)).map_err(unreadable)?;
    while let Some(record) = reader.next_record().map_err(unreadable)? {
        take(record)?;
    }
    Ok(reader.lost_blocks)
}

/// The length of a request that puts only this record.
fn request_bytes(record: &Record) -> usize {
    let (Ok(length) | Err(length)) = Request::of(&[Op::put(&record.key, &record.value)]).encode(&mut []);
    length
}

fn check_store(store: &Connection, force: bool, (longest, bytes_max): (usize, usize)) -> Result<(), Stop> {
    let first = Range {
        limit: 1,
        detail: Detail::Keys,
        ..ALL
    };
    let why = if longest > bytes_max {
        format!(
            "a key of the export needs a request of {longest} bytes, but this store allows {bytes_max}: format it \
             with a larger --store-request-max"
        )
    } else if !force && !store.txn(&[], &[Op::Range(first)], &[])?.entries.is_empty() {
        "the store has keys, expected an empty one; --force imports all the same".to_owned()
    } else {
        return Ok(());
    };
    Err(Stop::Because(Exit::Refused, why))
}

fn put_all(store: &Connection, file: &File, batch_bytes: usize) -> Result<(), Stop> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    each_record(file, |record| {
        if batch.len() == LIST_LENGTH_MAX || bytes + request_bytes(&record) > batch_bytes {
            put_batch(store, &std::mem::take(&mut batch))?;
            bytes = 0;
        }
        if !record.has_lease {
            bytes += request_bytes(&record);
            batch.push(record);
        }
        Ok(())
    })?;
    put_batch(store, &batch)
}

fn put_batch(store: &Connection, batch: &[Record]) -> Result<(), Stop> {
    let puts = Vec::from_iter(batch.iter().map(|record| Op::put(&record.key, &record.value)));
    match (store.txn(&[], &puts, &[]), batch.split_at(batch.len() / 2)) {
        // The store reserves room for the worst case of each put, so fewer puts may still fit.
        (Err(Error::Store(Failure::Full)), (first @ [_, ..], second)) => {
            put_batch(store, first).and_then(|()| put_batch(store, second))
        }
        (result, _) => Ok(result.map(drop)?),
    }
}
