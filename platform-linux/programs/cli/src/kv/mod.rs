//! `ostrakon kv` and `ostrakon lock`: the key-value store's command-line client.
//!
//! - `keys`, `txn`, `lease`: ordinary requests. `lock` runs a program under a lock.
//! - `session`, `print`, `progress`, `hyphens`, `limits`: the connection, output and argument checks.
//! - `export`, `import`: backups, built on `offline::archive`, `destination` and `users`.
//! - `offline`: runs some of these commands without a leader.
//! - `verify`: finds and repairs corruption.

pub(super) mod destination;
mod export;
pub(super) mod hyphens;
pub(crate) mod import;
mod keys;
mod lease;
mod limits;
pub(super) mod lock;
mod offline;
mod print;
mod progress;
mod session;
mod txn;
pub(super) mod verify;

use ostrakon_host::kv::{Control, Request};

use super::Exit;
pub(super) use session::read_store_layout;
use session::{CommandError, Target};
pub(super) use verify::print_damage;

/// Exit codes, at the end of each help text.
pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  system or device error, or the store is corrupt
  2  invalid arguments
  3  refused: the store is full, the request is too long, no such revision or lease exists,
     or an import is unfinished
  4  there is no ostrakon volume, or it has no store
  7  no key was found, or a condition does not hold
  8  no response from a leader in time; a write may or may not have been applied
  10 export --salvage or repair skipped corrupt blocks, the exported replica may be out of date,
     or an import lacks keys or changes of its source";

/// Read and change the key-value store of a volume.
///
/// The volume must be formatted with --store. `verify`, `repair` and `export --salvage` use the device directly,
/// as do `get`, `usage`, `export` and `import` with --offline. The other commands need a leader, and join the cluster
/// as a plain client. Their request is applied exactly once, even across a failover.
#[derive(clap::Subcommand, Debug)]
pub(super) enum Command {
    Get(keys::Get),
    Put(keys::Put),
    Del(keys::Del),
    Txn(txn::Args),
    Watch(keys::Watch),
    /// Discard history older than a revision, and free its space.
    ///
    /// The store also compacts automatically when the history reaches its size limit.
    Compact {
        #[command(flatten)]
        target: Target,
        /// The oldest revision to keep
        revision: u64,
    },
    /// Show the latest revision, space usage and limits.
    Usage {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        reading: offline::Reading,
    },
    #[command(subcommand)]
    Lease(lease::Command),
    Export(export::Export),
    Import(import::Args),
    /// Serve the keys of an unfinished import, although some may be missing.
    ///
    /// Gateways, `lock` and the commands that use keys or leases refuse a store whose import is unfinished.
    /// To get all keys, repeat the import instead.
    AcceptImport(session::Volume),
    /// Disable etcd authentication without the root password.
    ///
    /// Users and roles are kept, but any admitted client of a gateway gets full access. Set a new
    /// password immediately with `etcdctl user passwd root`, then run `etcdctl auth enable`.
    DisableAuth(session::Volume),
    /// Scan the whole store, and list corrupt blocks and the data they affect.
    ///
    /// The scan is read-only and works online or offline.
    Verify(verify::Args),
    /// Repair a corrupt store. All nodes must be stopped.
    ///
    /// Only keys in corrupt leaves are lost, and their ranges are printed; `kv verify` shows them in
    /// advance. If the command is interrupted, run it again.
    Repair(verify::RepairArgs),
}

pub(super) fn run(command: &Command) -> Exit {
    let result = match command {
        Command::Get(args) => keys::get(args),
        Command::Put(args) => keys::put(args),
        Command::Del(args) => keys::del(args),
        Command::Txn(args) => txn::run(args),
        Command::Watch(args) => keys::watch(args),
        Command::Compact { target, revision } => control(target, Control::Compact(*revision)),
        Command::Usage { target, reading } => reading
            .execute(target, &Request::Control(Control::Usage), print::Style::Usage)
            .map(|_| Exit::Done),
        Command::Lease(command) => lease::run(command),
        Command::Export(args) => export::export(args),
        Command::Import(args) => import::run(args),
        Command::AcceptImport(volume) => import::accept(volume),
        Command::DisableAuth(volume) => disable_auth(volume),
        Command::Verify(args) => verify::verify(args),
        Command::Repair(args) => verify::repair(args),
    };
    result.unwrap_or_else(CommandError::exit)
}

/// Clears the store's guard flag, which records that etcd authentication is enabled.
fn disable_auth(volume: &session::Volume) -> Result<Exit, CommandError> {
    let is_possible = volume.layout()?.is_none_or(|layout| layout.has_private_values());
    let session = volume.join()?;
    if is_possible && session.status()?.is_guarded {
        session.set_guard(false)?;
    }
    Ok(Exit::Done)
}

/// Sends a request that is neither a transaction nor a watch, and prints the response.
fn control(target: &Target, control: Control) -> Result<Exit, CommandError> {
    let style = match control {
        Control::Grant(_) => print::Style::LeaseId,
        _ => print::Style::Nothing,
    };
    target
        .execute(&Request::Control(control), style)
        .map(|_| Exit::Done)
}
