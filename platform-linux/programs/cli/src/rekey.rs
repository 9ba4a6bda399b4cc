//! `ostrakon rekey`: replaces the cluster key and revokes etcd auth tokens while all nodes are stopped.
//! Calls the offline tool for either a single-disk or a replicated volume.

use std::path::Path;

use ostrakon_daemon::setup::protect_images;
use ostrakon_host::kv::TOKENS_SLOT;
use ostrakon_offline::change::ChangeError;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::mirror;
use ostrakon_offline::store::{StoreError, rewrite};

use super::Exit;
use super::exit::store_refusal;
use super::seat::Stopped;
use super::show::print_line;
use super::target::{Target, refuse_replicated};

/// Replace the cluster key, and revoke all etcd auth tokens.
///
/// Run this once, after a disk, a disk image or a host has left your control. Keys, leases, history and
/// users are kept. Stop all nodes first. If the command is interrupted, run it again.
///
/// On a replicated volume, stop one host after the other, and run it on the one that stopped last. It
/// also replaces the replication link's key. Details: docs/security.md.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    stopped: Stopped,
}

fn refusal(device: &Path, error: StoreError) -> Exit {
    let why = match error {
        StoreError::Change(ChangeError::Held) => {
            "ostrakon is running on this host. Stop it on every host first"
        }
        StoreError::Change(ChangeError::ServerLive(_) | ChangeError::EntryLive(_)) => {
            "the last leader is still running, or has crashed. Stop ostrakon on every host. After a crash, first start \
             the voters and wait for a leader"
        }
        error => return store_refusal(device, error),
    };
    Exit::Refused.because(format_args!("{}: {why}", device.display()))
}

pub(super) fn run(args: &Args) -> Result<Exit, Exit> {
    let (device, replica) = args.target.paths()?;
    let name = device.display();
    let voters = args.stopped.voters();
    // Other users must not read the new key.
    protect_images(&device, replica.as_deref()).map_err(|failure| Exit::Refused.because(failure.why))?;

    let next_step = if let Some(replica) = replica {
        mirror::rekey(&device, &replica, voters, TOKENS_SLOT, &mut write_durably)
            .map_err(|error| super::mirror::refusal(&error))?;
        "The replication link uses the new key too. Start both voters"
    } else {
        refuse_replicated(&device)?;
        rewrite::rekey(&device, voters, TOKENS_SLOT, &mut write_durably)
            .map_err(|error| refusal(&device, error))?;
        "Start the nodes again"
    };

    Ok(print_line(&format!(
        "{name}: the cluster key is replaced, and any etcd auth tokens are revoked. {next_step}. \
         If you have etcd users, change their passwords too: old copies of the store contain the hashes."
    )))
}
