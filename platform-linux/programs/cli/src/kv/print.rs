//! Prints the store's responses for the `kv` commands, as text or JSON lines.
//! A response is a stream of [`Part`]s, which are formatted as they arrive.

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use ostrakon_host::kv::{Entry, LeaseId, Part, Role, Usage};
use ostrakon_linux_shim::untrusted::{printable, printable_json};
use ostrakon_offline::archive::{lease_name, set_bytes};
use serde_json::{Value, json};

use super::session::CommandError;
use crate::Exit;

/// Which parts of a response the text output shows. JSON output shows all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Style {
    Nothing,
    /// The value of a key, byte for byte. A terminal gets it escaped.
    Value,
    /// A line for each key.
    Keys,
    /// A line for each key with its value, or for each lease.
    List,
    /// A line for each change.
    Changes,
    /// The number of keys.
    Count,
    /// The new revision.
    Revision,
    /// The id of a lease.
    LeaseId,
    /// The revision and the space usage.
    Usage,
}

/// The properties of a response that determine the exit code.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Summary {
    pub(super) has_failed_compare: bool,
    /// Keys that were read, put or deleted.
    pub(super) count: u64,
}

impl Summary {
    pub(super) const fn exit(self) -> Exit {
        if self.has_failed_compare {
            Exit::No
        } else {
            Exit::Done
        }
    }
}

/// Buffered stdout. Blocking is harmless, because the connection runs on its own thread.
pub(super) struct Output {
    out: BufWriter<StdoutLock<'static>>,
    json: bool,
    style: Style,
    summary: Summary,
}

impl Output {
    pub(super) fn new(json: bool, style: Style) -> Self {
        Self {
            out: BufWriter::new(io::stdout().lock()),
            json,
            style,
            summary: Summary::default(),
        }
    }

    pub(super) fn print(&mut self, part: &Part) -> Result<(), CommandError> {
        match part {
            Part::Outcome { succeeded, .. } => self.summary.has_failed_compare = !succeeded,
            Part::Done { count, .. } => self.summary.count += count,
            _ => {}
        }
        self.write(part).map_err(|error| self.write_error(&error))
    }

    pub(super) fn finish(mut self) -> Result<Summary, CommandError> {
        match self.out.flush() {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(self.write_error(&error)),
            // The response is complete, so it determines the exit code even after a broken pipe.
            _ => Ok(self.summary),
        }
    }

    fn write(&mut self, part: &Part) -> io::Result<()> {
        if self.json {
            writeln!(
                self.out,
                "{}",
                printable_json(&json_of(part, self.style).to_string())
            )?
        } else {
            match part {
                Part::Entry(_, entry) if self.style == Style::Value && !io::stdout().is_terminal() => {
                    self.out.write_all(&entry.value)?;
                }
                _ => text_of(part, self.style).map_or(Ok(()), |line| writeln!(self.out, "{line}"))?,
            }
        }

        match part {
            // The watch has caught up, so the next part may take long.
            Part::Through(_) => self.out.flush(),
            _ => Ok(()),
        }
    }

    fn write_error(&self, error: &io::Error) -> CommandError {
        match error.kind() {
            io::ErrorKind::BrokenPipe => CommandError::BrokenPipe(self.summary.exit()),
            _ => CommandError::failed("cannot write to standard output", error),
        }
    }
}

/// The text output for a part. `None` if this style does not show it.
fn text_of(part: &Part, style: Style) -> Option<String> {
    Some(match (style, part) {
        (Style::Value, Part::Entry(_, entry)) => printable(&entry.value),
        (Style::Keys, Part::Entry(_, entry)) => printable(&entry.key),
        (Style::List, Part::Entry(_, entry)) => pair(entry),
        (Style::Changes, Part::Entry(role, entry)) => {
            format!("{}\t{}\t{}", entry.modified, role_name(*role), pair(entry))
        }
        (Style::Count, Part::Done { count, .. }) => count.to_string(),
        (Style::Revision, Part::Outcome { revision, .. }) => revision.to_string(),
        (Style::LeaseId, Part::Lease(lease)) => lease_name(lease.id),
        (Style::List, Part::Lease(lease)) => {
            format!(
                "{}\t{} of {} ms left",
                lease_name(lease.id),
                lease.left_ms,
                lease.time_ms
            )
        }
        (Style::Usage, Part::Outcome { revision, .. }) => format!("newest revision  {revision}"),
        (Style::Usage, Part::Usage(usage)) => usage_text(usage),
        _ => return None,
    })
}

fn pair(entry: &Entry) -> String {
    format!("{}\t{}", printable(&entry.key), printable(&entry.value))
}

fn usage_text(usage: &Usage) -> String {
    let [used, used_max, history, history_max] = [
        usage.used_bytes,
        usage.used_bytes_max,
        usage.history_bytes,
        usage.history_bytes_max,
    ]
    .map(|bytes| bytes.div_ceil(1024));
    format!(
        "oldest revision  {}\nused             {used} of {used_max} KiB\nhistory          {history} of {history_max} \
         KiB\nlongest request  {} bytes",
        usage.oldest, usage.request_bytes_max
    )
}

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Found => "found",
        Role::Previous => "previous",
        Role::Put => "put",
        Role::Deleted => "deleted",
    }
}

fn json_of(part: &Part, style: Style) -> Value {
    match part {
        Part::Outcome { revision, succeeded } => {
            json!({ "type": "outcome", "revision": revision, "succeeded": succeeded })
        }
        Part::Entry(role, entry) => entry_json(*role, entry, style != Style::Keys && *role != Role::Deleted),
        Part::Done { count, more } => json!({ "type": "done", "count": count, "more": more }),
        Part::Lost { block, .. } => json!({ "type": "lost", "block": block.0 }),
        Part::Through(revision) => json!({ "type": "through", "revision": revision }),
        Part::Lease(lease) => json!({
            "type": "lease",
            "lease": lease_name(lease.id),
            "time_ms": lease.time_ms,
            "left_ms": lease.left_ms,
        }),
        Part::Usage(usage) => json!({
            "type": "usage",
            "oldest": usage.oldest,
            "used_bytes": usage.used_bytes,
            "used_bytes_max": usage.used_bytes_max,
            "history_bytes": usage.history_bytes,
            "history_bytes_max": usage.history_bytes_max,
            "request_bytes_max": usage.request_bytes_max,
        }),
    }
}

fn entry_json(role: Role, entry: &Entry, has_value: bool) -> Value {
    let mut object = json!({ "type": role_name(role) });
    set_bytes(&mut object, "key", &entry.key);
    if has_value {
        set_bytes(&mut object, "value", &entry.value);
    }

    object["created"] = entry.created.into();
    object["modified"] = entry.modified.into();
    object["version"] = entry.version.into();
    object["lease"] = (entry.lease != LeaseId::NONE)
        .then(|| lease_name(entry.lease))
        .into();
    object
}
