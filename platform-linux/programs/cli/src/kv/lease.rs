//! `ostrakon kv lease`: grants, renews, revokes and lists store leases.
//! As in etcd, a lease has a TTL, and its keys are deleted when it expires.

use std::time::Duration;

use ostrakon_host::kv::{Control, Error, Extension, Failure, LeaseId, Part};
use ostrakon_linux_shim::untrusted::{printable, printable_json};
use ostrakon_offline::archive::{lease_name, set_bytes};
use serde_json::json;

use super::control;
use super::print::{Output, Style};
use super::session::{CommandError, Target};
use crate::show::print_text;
use crate::{Exit, time};

/// Ten years. A longer time is a typing error.
const TIME_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// Keep-alives per TTL. The interval is capped at `PAUSE_MAX`.
const RENEWALS: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Grant, renew, revoke and list leases. A key with a lease is deleted when the lease ends.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a lease and print its ID.
    Grant {
        #[command(flatten)]
        target: Target,
        /// Time to live (TTL) after the last keep-alive, with its unit, such as 30s or 500ms
        #[arg(value_name = "TIME", value_parser = parse_time)]
        time_ms: u64,
        /// Use this lease ID (hexadecimal). Fails if it is taken
        #[arg(long, value_parser = parse_chosen)]
        id: Option<LeaseId>,
    },
    /// Renew a lease.
    KeepAlive {
        #[command(flatten)]
        one: One,
        /// Keep renewing until interrupted, or until the lease expires or is revoked
        #[arg(long)]
        until_ended: bool,
    },
    /// List the keys attached to a lease.
    Keys(One),
    /// Revoke a lease and delete its keys.
    Revoke(One),
    /// List leases with their remaining TTL.
    List(Target),
}

// The arguments of a command for one lease.
#[derive(clap::Args, Debug)]
pub(crate) struct One {
    #[command(flatten)]
    target: Target,
    /// Lease ID, as printed by `grant`
    #[arg(value_parser = parse_lease)]
    id: LeaseId,
}

pub(super) fn parse_lease(text: &str) -> Result<LeaseId, String> {
    let id = u64::from_str_radix(text, 16).map(LeaseId);
    id.map_err(|_| format!("{text:?} is not a lease ID; expected an ID as printed by `kv lease grant`"))
}

/// Parses `--id`. Rejects 0, and the IDs that are reserved for the session leases of nodes.
fn parse_chosen(text: &str) -> Result<LeaseId, String> {
    let id = parse_lease(text)
        .ok()
        .filter(|&id| id != LeaseId::NONE && !id.is_of_mount());
    id.ok_or_else(|| format!("expected a hexadecimal number from 1 to {:x}", i64::MAX))
}

fn parse_time(text: &str) -> Result<u64, String> {
    if let Ok(number) = text.parse::<u64>() {
        return Err(format!(
            "found no unit, expected one as in {number}s or {number}ms"
        ));
    }
    let time = time::parse_unlimited(text)?;

    let time_ms = u64::try_from(time.as_millis())
        .ok()
        .filter(|time_ms| (1..=TIME_MS_MAX).contains(time_ms));
    time_ms.ok_or_else(|| "expected a time from 1ms to ten years, such as 500ms, 30s, 10m or 2h".to_owned())
}

pub(super) fn run(command: &Command) -> Result<Exit, CommandError> {
    match command {
        Command::Grant {
            target,
            time_ms,
            id: None,
        } => control(target, Control::Grant(*time_ms)),
        &Command::Grant {
            ref target,
            time_ms,
            id: Some(id),
        } => grant_as(target, id, time_ms),
        Command::KeepAlive {
            one,
            until_ended: true,
        } => keep_alive(one),
        Command::Keys(one) => keys(one),
        Command::KeepAlive {
            one: One { target, id },
            ..
        } => control(target, Control::KeepAlive(*id)),
        Command::Revoke(One { target, id }) => control(target, Control::Revoke(*id)),
        Command::List(target) => list(target),
    }
}

fn grant_as(target: &Target, id: LeaseId, time_ms: u64) -> Result<Exit, CommandError> {
    let session = target.volume.join()?;
    let mut output = Output::new(target.json, Style::LeaseId);
    for part in session.send_extension(&Extension::Grant { id, time_ms }) {
        output.print(&part?)?;
    }

    // The leader reports an ID that is taken as a failed condition, not as an error.
    if output.finish()?.has_failed_compare {
        Err(CommandError::Because(
            Exit::Refused,
            format!("lease {} already exists: choose another ID", lease_name(id)),
        ))
    } else {
        Ok(Exit::Done)
    }
}

/// Renews the lease indefinitely. Never exits with 0, because a script must notice that its lease is gone.
fn keep_alive(One { target, id }: &One) -> Result<Exit, CommandError> {
    let session = target.volume.join()?;
    let pause = (Duration::from_millis(session.keep_alive(*id)?.time_ms) / RENEWALS).min(PAUSE_MAX);

    loop {
        std::thread::sleep(pause);
        match session.keep_alive(*id) {
            Err(Error::Store(Failure::NoSuchLease)) => {
                return Err(CommandError::Because(
                    Exit::Refused,
                    format!("lease {} has expired or was revoked", lease_name(*id)),
                ));
            }
            other => _ = other?,
        }
    }
}

fn keys(One { target, id }: &One) -> Result<Exit, CommandError> {
    let keys = target.volume.join()?.keys_of(*id)?;
    if keys.is_empty() {
        return Ok(Exit::Done);
    }
    let lines: Vec<String> = keys.iter().map(|key| key_line(key, target.json)).collect();
    Ok(print_text(&lines.join("\n")))
}

fn key_line(key: &[u8], is_json: bool) -> String {
    let mut object = json!({ "type": "key" });
    set_bytes(&mut object, "key", key);
    if is_json {
        printable_json(&object.to_string())
    } else {
        printable(key)
    }
}

fn list(target: &Target) -> Result<Exit, CommandError> {
    let session = target.volume.join()?;
    let mut output = Output::new(target.json, Style::List);

    session.each_lease(|lease| output.print(&Part::Lease(lease)))?;
    output.finish().map(|_| Exit::Done)
}
