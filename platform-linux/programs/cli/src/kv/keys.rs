//! `ostrakon kv get`, `put`, `del` and `watch`.
//! Each sends one request to the leader through `session`, and prints the response.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use ostrakon_host::kv::{self, Detail, Keys, LeaseId, Op, Part, Range, Request, Role};

use super::hyphens::value_from_input;
use super::lease::parse_lease;
use super::offline::Reading;
use super::print::{Output, Style};
use super::session::{CommandError, Target};
use crate::Exit;

// The key or key range that a command operates on.
#[derive(clap::Args, Debug)]
struct Selection {
    /// The key
    key: OsString,
    /// All keys that begin with KEY. An empty KEY means all keys
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY up to, but excluding, END
    #[arg(long, value_name = "END", conflicts_with = "prefix")]
    below: Option<OsString>,
}

impl Selection {
    fn keys(&self) -> Keys<'_> {
        match &self.below {
            Some(end) => Keys::Between(self.key.as_bytes(), end.as_bytes()),
            None if self.prefix => Keys::Prefix(self.key.as_bytes()),
            None => Keys::One(self.key.as_bytes()),
        }
    }
}

/// Print the value of a key, or list keys in sorted order.
///
/// A single value is printed byte for byte, unless it goes to a terminal. A list has one line for
/// each key: the key, a tab and the value, with control characters escaped.
#[derive(clap::Args, Debug)]
pub(crate) struct Get {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    selection: Selection,
    /// Read this revision instead of the latest
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Read at most this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only the keys, without their values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    count: bool,
    #[command(flatten)]
    reading: Reading,
}

pub(super) fn get(args: &Get) -> Result<Exit, CommandError> {
    let keys = args.selection.keys();
    let (detail, style) = if args.count {
        (Detail::Count, Style::Count)
    } else if args.keys_only {
        (Detail::Keys, Style::Keys)
    } else {
        match keys {
            Keys::One(_) => (Detail::Values, Style::Value),
            _ => (Detail::Values, Style::List),
        }
    };
    // In a request, revision 0 means the latest, and limit 0 means no limit.
    let range = Range {
        revision: args.revision.unwrap_or(0),
        limit: args.limit.unwrap_or(0),
        detail,
        ..Range::of(keys)
    };

    let summary = args
        .reading
        .execute(&args.target, &Request::of(&[Op::Range(range)]), style)?;
    Ok(if summary.count > 0 || args.count {
        Exit::Done
    } else {
        Exit::No
    })
}

/// Set a key, and print the new revision.
#[derive(clap::Args, Debug)]
pub(crate) struct Put {
    #[command(flatten)]
    target: Target,
    /// The key: 1 to 4,096 bytes, or up to 592 in an older store or one for firmware
    key: OsString,
    /// The value. Without it, the value is read from standard input, which must not be empty
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Attach the key to this lease
    #[arg(long, value_name = "ID", value_parser = parse_lease)]
    lease: Option<LeaseId>,
}

pub(super) fn put(args: &Put) -> Result<Exit, CommandError> {
    let value = match &args.value {
        Some(value) => value.as_bytes().to_vec(),
        None => value_from_input()?,
    };

    let put = Op::Put {
        key: args.key.as_bytes(),
        value: &value,
        lease: args.lease.unwrap_or_default(),
        previous: false,
    };
    args.target.execute(&Request::of(&[put]), Style::Revision)?;
    Ok(Exit::Done)
}

/// Delete keys, and print how many were deleted.
#[derive(clap::Args, Debug)]
pub(crate) struct Del {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    selection: Selection,
}

pub(super) fn del(args: &Del) -> Result<Exit, CommandError> {
    let delete = Op::Delete {
        keys: args.selection.keys(),
        previous: false,
    };
    args.target.execute(&Request::of(&[delete]), Style::Count)?;
    Ok(Exit::Done)
}

/// Stream changes to keys, in order and without gaps or duplicates.
///
/// Each line has four tab-separated fields: revision, `put` or `deleted`, key and value.
#[derive(clap::Args, Debug)]
pub(crate) struct Watch {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    selection: Selection,
    /// Start at this revision instead of the next one
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// Before each change, print the previous version of the key
    #[arg(long)]
    previous: bool,
    /// Exit after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

pub(super) fn watch(args: &Watch) -> Result<Exit, CommandError> {
    let watch = kv::Watch {
        keys: args.selection.keys(),
        from: args.from.unwrap_or(0),
        previous: args.previous,
    };
    args.target.volume.check(&Request::Watch(watch))?;
    let session = args.target.volume.join()?;

    let mut output = Output::new(args.target.json, Style::Changes);
    let mut changes = 0;
    for part in session.send(&Request::Watch(watch)) {
        let part = part?;
        output.print(&part)?;
        changes += u64::from(matches!(part, Part::Entry(Role::Put | Role::Deleted, _)));
        if args.limit == Some(changes) {
            break;
        }
    }
    output.finish().map(|_| Exit::Done)
}
