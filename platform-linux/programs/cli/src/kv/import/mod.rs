//! `ostrakon kv import`. All input is read and validated before the first write.
//!
//! 1. `input` reads JSON (`objects`, `reader`, `repeats`), or an etcd or its snapshot (`etcd`).
//! 2. `spool` sorts the keys in temporary files, and `capacity` checks that they fit. `leases` checks
//!    that their lease IDs are free.
//! 3. An empty store gets a `mark`, which makes gateways, `lock` and most `kv` commands refuse it.
//! 4. `revision` picks the store's new revision, and the users are restored.
//! 5. `loader` writes the keys while `renewal` keeps their leases alive, and the mark is cleared.

mod capacity;
mod etcd;
mod input;
mod leases;
mod loader;
mod mark;
mod objects;
mod reader;
mod renewal;
mod repeats;
mod revision;
mod spool;
mod text;

use std::path::PathBuf;

use ostrakon_host::kv::{
    Connection, Detail, Error, Failure, IMPORT_SLOT, Keys, Op, Range, read_users, write_users,
};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::archive::{Users, describe_ended_leases};
use ostrakon_offline::mirror::select_temp_dir;
use serde_json::json;

use super::limits;
use super::offline::Writing;
use super::session::{CommandError, Target, Volume, require_served};
use crate::Exit;
use crate::etcd::Source;
use crate::show::print_line;
use capacity::StoreSize;
use input::Content;
use leases::StoredLeases;
use loader::Start;
use mark::Unfinished;
use reader::Origin;

/// Load keys from a file or a running etcd into an empty store.
///
/// The file can be an export, an etcd snapshot, lines such as {"key":"a","value":"b"}, or the output of
/// `etcdctl get -w json` without --keys-only. All input is validated before the first write. Revisions, fencing tokens and
/// lease IDs continue above those of the source. Exports and snapshots restore leases. Other files lack
/// them, so their leased keys are skipped, and the exit code is 10. It is also 10 for a salvaged export that
/// may lack keys.
///
/// Leases keep their IDs. A lease of the store with such an ID must end first, unless it has the same TTL,
/// it has keys, and the input has them all on it.
///
/// Gateways, `lock` and the commands that use keys or leases refuse the store until an import into an
/// empty store has finished, and no lease expires meanwhile. A rerun completes such an import, and needs
/// no --force.
///
/// With --offline, the keys are committed together instead, and no unfinished import is recorded. If the command
/// is interrupted, run it again with --force, because the keys may already be in the store.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// File to import. If omitted or -, standard input is read
    file: Option<PathBuf>,
    /// Import into a non-empty store, overwriting keys of the same name.
    ///
    /// Users in the input replace the store's users.
    #[arg(long)]
    force: bool,
    /// Accept an edited export, whose checksum no longer matches
    #[arg(long)]
    edited: bool,
    /// Skip the hash check of an etcd snapshot, as needed for member/snap/db
    #[arg(long, conflicts_with = "from_etcd")]
    pub(crate) skip_hash_check: bool,
    #[command(flatten)]
    writing: Writing,
    #[command(flatten)]
    pub(crate) source: Source,
}

pub(super) fn run(args: &Args) -> Result<Exit, CommandError> {
    args.source
        .check()
        .map_err(|why| CommandError::Because(Exit::Usage, why))?;

    let volume = &args.target.volume;
    let size = StoreSize {
        layout: require_served(volume.layout()?.ok_or(Error::Store(Failure::NoStore))?)?,
        geometry: volume.open()?.state().geometry,
    };
    select_temp_dir(volume.device(), None, None);
    let mut content = input::read(args, size)?;
    check_origin(args, &content)?;

    let keys = content.index.count();
    let skipped = content.index.skipped;
    let has_leases = content.origin.has_leases;
    let export_gaps = describe(&content.origin);
    let source = content.running_etcd.take();
    let expired = (args.writing).with_store(volume, |store| load(args, store, content, size))?;

    let keys = keys - expired;
    let leased = skipped.of_mounts + skipped.of_leases + expired;
    let printed = print_line(&if args.target.json {
        json!({ "type": "imported", "keys": keys, "left_out": leased }).to_string()
    } else if has_leases {
        format!("keys imported: {keys}; skipped because their lease has expired: {leased}")
    } else {
        format!("keys imported: {keys}; skipped because they had a lease: {leased}")
    });

    // Keys that belonged to a node's session are no gap: that node does not exist in the new store.
    let lacks_keys = (skipped.of_leases > 0).then(|| {
        "the store lacks the skipped keys, because the input has no live lease for them. A snapshot or a new \
         export has the leases"
            .to_owned()
    });
    let lost_keys = (expired > 0).then(|| {
        "the store lacks the keys whose leases were missing, had ended, or had their ID taken by a client \
         during the import. If the input has those leases, repeat the import with --force"
            .to_owned()
    });
    let lacks_changes = source.and_then(etcd::RunningEtcd::later_changes);
    let gaps: Vec<String> = export_gaps
        .into_iter()
        .chain(lacks_keys)
        .chain(lost_keys)
        .chain(lacks_changes)
        .collect();

    for gap in &gaps {
        log_error(gap);
    }
    Ok(if printed == Exit::Done && !gaps.is_empty() {
        Exit::Salvaged
    } else {
        printed
    })
}

/// Steps 3 to 5. Returns the number of keys that the store lacks because their lease expired.
fn load(args: &Args, store: &Connection, mut content: Content, size: StoreSize) -> Result<u64, CommandError> {
    let (mark, start) = prepare(args, store, &mut content, size)?;
    let expired = loader::put_all(store, content, start, size.layout).inspect_err(|_| {
        log_error(if args.writing.offline {
            "no key was imported"
        } else {
            "the import is incomplete: fix the cause, and repeat the import with --force, which overwrites \
             keys of the same name"
        });
    })?;

    // An empty value clears the mark. Leave it if another import has replaced it with its own meanwhile.
    if !mark.is_empty() && store.import_mark()? == mark {
        store.set_private(IMPORT_SLOT, &[])?;
    }
    Ok(expired)
}

/// One message for each gap that an export records.
fn describe(origin: &Origin) -> Vec<String> {
    let gaps = origin.gaps;
    let causes = [
        (gaps.lost_blocks > 0).then(|| format!("keys; corrupt blocks: {}", gaps.lost_blocks)),
        (gaps.has_unfinished_import).then(|| "keys, because its store had an unfinished import".to_owned()),
        (gaps.may_be_out_of_date)
            .then(|| "recent changes, because its replica was not known to be current".to_owned()),
    ];
    let salvaged = |cause| format!("this export was salvaged, and may lack {cause}");
    let mut messages: Vec<String> = causes.into_iter().flatten().map(salvaged).collect();

    // An edit may have given those leases another TTL.
    if gaps.ended_leases > 0 && !origin.is_changed {
        messages.push(describe_ended_leases(gaps.ended_leases));
    }
    messages
}

/// `kv accept-import`: clears the mark of an unfinished import.
pub(super) fn accept(volume: &Volume) -> Result<Exit, CommandError> {
    let store = volume.join()?;
    if store.import_mark()?.is_empty() {
        return Ok(print_line("the store has no unfinished import"));
    }

    store.set_private(IMPORT_SLOT, &[])?;
    Ok(print_line(
        "the imported keys are now served, although some may be missing",
    ))
}

const fn refused(why: String) -> CommandError {
    CommandError::Because(Exit::Refused, why)
}

fn check_origin(args: &Args, content: &Content) -> Result<(), CommandError> {
    if content.origin.is_changed && !args.edited {
        let why = "the checksum does not match: the export was edited or is corrupt. If you edited it, \
            add --edited";
        return Err(CommandError::Because(Exit::Failed, why.to_owned()));
    }
    Ok(())
}

fn check_stored_users(stored: &Users, new: &Users, force: bool) -> Result<(), CommandError> {
    let why = if stored.is_enforced && !new.is_enforced {
        "authentication is enabled in the store, but disabled in the input. To allow unauthenticated access \
         to the store, run `ostrakon kv disable-auth` first"
    } else if !force && !stored.is_empty() && stored != new {
        "the store already has different users; --force replaces them with those in the input"
    } else {
        return Ok(());
    };
    Err(refused(why.to_owned()))
}

/// Checks the store, and then sets its mark, its revision and its users. Returns the mark, which is empty if
/// the store gets none, and where the loader starts.
fn prepare(
    args: &Args,
    store: &Connection,
    content: &mut Content,
    size: StoreSize,
) -> Result<(Vec<u8>, Start), CommandError> {
    let first = Range {
        detail: Detail::Keys,
        limit: 1,
        ..Range::of(Keys::Prefix(b""))
    };
    let is_empty = store.txn(&[], &[Op::Range(first)], &[])?.entries.is_empty();
    let mut mark = store.import_mark()?;
    let unfinished = content.fingerprint.compare(&mark);
    // Repeating an unfinished import needs no --force.
    let is_rerun = unfinished == Unfinished::SameInput;
    let force = args.force || is_rerun;

    let mut done = 0;
    if is_empty && !size.layout.has_private_values() {
        return Err(refused(format!(
            "a store of format 2 cannot record that an import is unfinished: {}",
            limits::UPGRADE
        )));
    } else if !is_empty && !force {
        let why = "the store is not empty; --force imports anyway, overwriting keys of the same name, \
            and also completes an interrupted import";
        return Err(refused(why.to_owned()));
    } else if !is_empty {
        let has_other_keys = capacity::check_beside_keys(store, &mut content.index, size)?;
        if has_other_keys && !mark.is_empty() && !is_rerun {
            let why = "the store has a part of another input, whose import has not finished. Repeat that \
                import, keep the part with `ostrakon kv accept-import`, or delete all keys first, with \
                `kv del DEVICE \"\" --prefix`";
            return Err(refused(why.to_owned()));
        }
        content.may_use_reserve = !has_other_keys;
        done = capacity::count_done(store, &mut content.index, &content.values)?;
    }

    let users = &content.origin.users;
    if !users.is_empty() {
        check_stored_users(&read_users(store)?, users, force)?;
    }
    let revision = (content.origin.revision)
        .map(|original| revision::after(original, clock::unix_ms()))
        .transpose()?;

    // Do not mark a store that was already serving keys, because the mark would take it out of service.
    let needs_mark = (is_empty || !mark.is_empty()) && !is_rerun;
    let leases = if needs_mark || !content.leases.is_empty() {
        StoredLeases::check(store, content, unfinished, args.writing.offline)?
    } else {
        StoredLeases::default()
    };

    if content.may_use_reserve
        && let Some(backup) = &content.over_quota
    {
        backup.check_grant(store.use_reserve())?;
    }

    // Revoke first, because a rerun takes every lease under its own mark for one of its own.
    leases.revoke_abandoned(store)?;
    if needs_mark {
        mark = content.fingerprint.mark(leases.may_be_in_use).to_vec();
        store.set_private(IMPORT_SLOT, &mark)?;
    }

    // Advance even with --force: the source store cannot be distinguished from a new one that has reached
    // the same revision.
    match revision {
        Some(revision) => store.advance(revision)?,
        None if is_empty => log_error(
            "the input has no revision, so new fencing tokens may be lower than those that the \
                source issued",
        ),
        None => {}
    }

    // Restore the users before any key, so that no key is ever unprotected.
    let users = &content.origin.users;
    if !users.is_empty() {
        write_users(store, users)?;
        let state = if users.is_enforced { "on" } else { "off" };
        log_error(format_args!(
            "users and roles imported; authentication is {state}"
        ));
    }

    let start = Start {
        done,
        leases: leases.reused,
        // No lease expires without a leader.
        renews: !args.writing.offline,
    };
    Ok((mark, start))
}
