//! `ostrakon kv export`: writes a backup in the `archive` format.
//! It normally reads one revision from the leader. With `--salvage` it first tries to read the device
//! directly, skipping corrupt blocks.

use std::collections::BTreeSet;
use std::io::{self, BufWriter};
use std::path::PathBuf;

use ostrakon_host::kv::{
    Connection, Detail, Error, Failure, Keys, LeaseId, Op, Part, PartialKeys, Range, Request,
    UNFINISHED_IMPORT, read_users,
};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::archive::{ENDED_LEASE_MS, Gaps, Leases, Users, Writer, describe_ended_leases};
use ostrakon_offline::change::ChangeError;
use ostrakon_offline::store::{Salvage, Source, StoreError};

use super::destination::Destination;
use super::offline::Reading;
use super::progress;
use super::session::{CommandError, Volume};
use crate::{Exit, advice};

/// Back up the store: write all keys of one revision to standard output.
///
/// The store stays online. The export has one JSON object per line and ends with a checksum. It
/// includes leases and the etcd gateway's users, but no history. An output file is closed to other users,
/// and synced before the command exits.
#[derive(clap::Args, Debug)]
pub(crate) struct Export {
    #[command(flatten)]
    volume: Volume,
    /// Export this revision instead of the latest. A lease that has ended since gets a TTL of 1 s
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Skip corrupt blocks and list them. The exit code is then 10, as for a replica that may be out of date.
    /// The export can still be imported
    #[arg(long)]
    salvage: bool,
    /// Write to this file. An existing file is replaced only by a complete export
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    reading: Reading,
}

const WRITE_BYTES: usize = 256 << 10;

type Out = Writer<BufWriter<Destination>>;

pub(super) fn export(args: &Export) -> Result<Exit, CommandError> {
    let destination = Destination::open(args.output.as_deref(), args.volume.device()).map_err(|error| {
        let name = args.output.as_deref().unwrap_or("standard output".as_ref());
        CommandError::failed(&format!("cannot write to {}", name.display()), &error)
    })?;
    let mut writer = Writer::new(BufWriter::with_capacity(WRITE_BYTES, destination));

    let salvaged = if args.salvage && args.revision.is_none() {
        let volume = args.volume.open()?;
        // Check before the scan, because a resync may end meanwhile.
        // `doubt` is a reason why this replica may lack recent changes.
        let doubt = volume.currency(advice::witness().as_deref()).doubt();
        salvage(&volume, &mut writer)?.map(|gaps| (gaps, doubt))
    } else {
        None
    };
    let (gaps, doubt) = match salvaged {
        Some(salvaged) => salvaged,
        None => {
            let export = |store: &Connection| export_from_leader(args, store, &mut writer);
            args.reading
                .with_store(&args.volume, args.partial_keys(), export)?
        }
    };

    let gaps = Gaps {
        may_be_out_of_date: doubt.is_some(),
        ..gaps
    };
    let written = writer.finish(gaps).and_then(|out| Ok(out.into_inner()?));
    written.and_then(Destination::commit).map_err(failed)?;

    if let Some(doubt) = doubt {
        eprintln!(
            "ostrakon: {doubt}, so the export may lack recent changes. Export the other host's replica too"
        );
    }
    if gaps.has_unfinished_import {
        eprintln!("ostrakon: {}", advice::complete(UNFINISHED_IMPORT));
    }
    if gaps.ended_leases > 0 {
        eprintln!("ostrakon: {}", describe_ended_leases(gaps.ended_leases));
    }
    Ok(if gaps.may_lack_keys() {
        Exit::Salvaged
    } else {
        Exit::Done
    })
}

impl Export {
    const fn partial_keys(&self) -> PartialKeys {
        if self.salvage {
            PartialKeys::Accepted
        } else {
            PartialKeys::Refused
        }
    }

    /// A corrupt store may still serve a salvaging or historical range. The rest is then read from the device.
    const fn tolerates(&self, error: &Error) -> bool {
        matches!(error, Error::Store(Failure::Damaged(_) | Failure::Stuck { .. }))
            && (self.salvage || self.revision.is_some())
    }
}

/// Exports with one range request.
fn export_from_leader(args: &Export, store: &Connection, writer: &mut Out) -> Result<Gaps, CommandError> {
    let range = Range {
        revision: args.revision.unwrap_or(0),
        salvage: args.salvage,
        ..Range::of(Keys::Prefix(b""))
    };
    let has_unfinished_import = match store.import_mark() {
        Err(error) if args.tolerates(&error) => false,
        mark => !mark?.is_empty(),
    };
    if has_unfinished_import && !args.salvage {
        let why = format!("{UNFINISHED_IMPORT}. --salvage exports that part");
        return Err(CommandError::Because(Exit::Refused, why));
    }

    let mut lost = BTreeSet::new();
    let users = match read_users(store) {
        Err(error @ Error::Store(Failure::Damaged(block) | Failure::Stuck { block, .. }))
            if args.tolerates(&error) =>
        {
            let (users, are_intact) = users_on_device(&args.volume)?;
            if !are_intact {
                lost.insert(block.0);
            }
            users
        }
        read => read?,
    };

    let mut past_leases = match args.revision {
        Some(_) => leases_in(store, range)?,
        None => BTreeSet::new(),
    };

    for part in store.send(&Request::of(&[Op::Range(range)])) {
        match part? {
            // The revision is fixed now, so a lease that the list lacks has ended since.
            Part::Outcome { revision, .. } => {
                let mut leases = leases(args, store)?;
                past_leases.retain(|lease| !leases.contains_key(lease));
                leases.extend(past_leases.iter().map(|&lease| (lease, ENDED_LEASE_MS)));
                writer
                    .begin(args.revision.unwrap_or(revision), &users, &leases)
                    .map_err(failed)?;
            }
            Part::Entry(_, entry) => writer
                .add(&entry.key, &entry.value, entry.lease, entry.created)
                .map_err(failed)?,
            Part::Lost { block, key } => {
                lost.insert(block.0);
                let what = key.map_or("some keys are".to_owned(), |key| {
                    format!("key {} is", printable(key))
                });
                // Unlike `log_error`, this blocks on a slow reader: every loss must be reported.
                eprintln!("ostrakon: block {block} is corrupt: {what} omitted from the export");
            }
            _ => {}
        }
    }

    Ok(Gaps {
        lost_blocks: lost.len() as u64,
        has_unfinished_import,
        may_be_out_of_date: false,
        ended_leases: past_leases.len() as u64,
    })
}

/// The leases of the keys in `range`, other than those of mounts.
fn leases_in(store: &Connection, range: Range<'_>) -> Result<BTreeSet<LeaseId>, Error> {
    let mut leases = BTreeSet::new();
    let keys = Range {
        detail: Detail::Keys,
        ..range
    };
    for part in store.send(&Request::of(&[Op::Range(keys)])) {
        if let Part::Entry(_, entry) = part?
            && entry.lease != LeaseId::NONE
            && !entry.lease.is_of_mount()
        {
            leases.insert(entry.lease);
        }
    }
    Ok(leases)
}

fn leases(args: &Export, store: &Connection) -> Result<Leases, CommandError> {
    let mut leases = Leases::new();
    let listed = store.each_lease(|lease| {
        leases.insert(lease.id, lease.time_ms);
        Ok(())
    });

    match listed {
        Ok(()) => Ok(leases),
        Err(error) if args.tolerates(&error) => {
            let volume = args.volume.open()?;
            Ok(Salvage::scan(Source::open(&volume)?, &mut progress::of("pages checked"))?.leases()?)
        }
        Err(error) => Err(error.into()),
    }
}

/// Reads the users directly from the device. Also returns whether they are intact.
fn users_on_device(volume: &Volume) -> Result<(Users, bool), CommandError> {
    if volume
        .layout()?
        .is_some_and(|layout| !layout.has_private_values())
    {
        return Ok((Users::default(), true));
    }

    let volume = volume.open()?;
    let salvage = Salvage::scan(Source::open(&volume)?, &mut progress::of("pages checked"))?;
    let loss = salvage.lost_users();
    if let Some(loss) = loss {
        eprintln!("ostrakon: not exported: {loss}");
    }
    Ok((salvage.users()?, loss.is_none()))
}

fn failed(error: io::Error) -> CommandError {
    CommandError::failed("cannot write the export", &error)
}

/// Exports directly from the device, which recovers more keys than a leader can. `None` means that the
/// caller must ask the leader, for example because one is working and wrote a checkpoint during the scan.
fn salvage(volume: &ostrakon_offline::Volume, writer: &mut Out) -> Result<Option<Gaps>, CommandError> {
    let salvage = match Salvage::scan(Source::open(volume)?, &mut progress::of("pages checked")) {
        Err(
            StoreError::Change(ChangeError::Changed) | StoreError::NoFreePages | StoreError::Unrecoverable(_),
        ) => {
            return Ok(None);
        }
        scanned => scanned?,
    };

    for flaw in salvage.lost_blocks() {
        eprintln!(
            "ostrakon: block {} is corrupt, and was skipped: {}",
            flaw.block, flaw.kind
        );
    }
    for loss in salvage.lost_keys().chain(salvage.lost_users()) {
        eprintln!("ostrakon: not exported: {loss}");
    }

    salvage.write(writer, failed)?;
    Ok(Some(salvage.gaps()?))
}
