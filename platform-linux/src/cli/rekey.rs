//! `ostrakon rekey`.

use std::path::{Path, PathBuf};

use super::Exit;
use super::exit::store_refusal;
use super::seat::Stopped;
use super::service::file::ServiceFile;
use super::service::unit_file::UnitFile;
use super::show::print_line;
use crate::disk::Access;
use crate::kv::TOKENS_SLOT;
use crate::offline::change::ChangeError;
use crate::offline::exclusive::write_durably;
use crate::offline::store::{StoreError, rewrite};
use crate::offline::{Volume, mirror};

/// Replace the cluster key, and revoke all etcd auth tokens.
///
/// Run this once, after a disk, a disk image or a host has left your control. Keys, leases, history and
/// users are kept. Stop all nodes first. If the command is interrupted, run it again.
///
/// On a replicated volume, stop one host after the other, and run it on the one that stopped last. It
/// also replaces the replication link's key. Details: docs/security.md.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// The name of a configuration in /etc/ostrakon, or its file. Or a block device, image file or witness
    #[arg(value_name = "NAME|DEVICE")]
    device: PathBuf,
    /// This host's replica, if DEVICE is a witness
    #[arg(long, value_name = "FILE")]
    copy: Option<PathBuf>,
    #[command(flatten)]
    stopped: Stopped,
}

impl Args {
    /// The device, and this host's replica if it has one.
    fn paths(&self) -> Result<(PathBuf, Option<PathBuf>), String> {
        let unit: Option<UnitFile> = UnitFile::find(self.device.as_os_str())?;
        let (file, device) =
            ServiceFile::with_device(unit.as_ref().map_or(Ok(&*self.device), UnitFile::subject)?)?;
        let replica: Option<PathBuf> = (self.copy.clone())
            .or_else(|| unit?.value("--copy").map(PathBuf::from))
            .or_else(|| file?.values("copy").next().map(PathBuf::from));
        Ok((device, replica))
    }
}

fn refusal(device: &Path, error: StoreError) -> Exit {
    let why: &str = match error {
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
    let (device, replica) = args.paths().map_err(|why| Exit::Usage.because(why))?;
    let (name, voters) = (device.display(), args.stopped.voters());
    let next_step: &str = if let Some(replica) = replica {
        mirror::rekey(&device, &replica, voters, TOKENS_SLOT, &mut write_durably)
            .map_err(|error| super::mirror::refusal(&error))?;
        "The replication link uses the new key too. Start both voters"
    } else if Volume::open(&device, Access::Read).is_ok_and(|volume| volume.mirror().is_some()) {
        return Err(Exit::Refused.because(format_args!(
            "{name} belongs to a replicated volume. Name the witness, and pass this host's replica to --copy"
        )));
    } else {
        rewrite::rekey(&device, voters, TOKENS_SLOT, &mut write_durably)
            .map_err(|error| refusal(&device, error))?;
        "Start the nodes again"
    };
    Ok(print_line(&format!(
        "{name}: the cluster key is replaced, and any etcd auth tokens are revoked. {next_step}.\n\
         If you have etcd users, change their passwords too: old copies of the store contain the hashes."
    )))
}
