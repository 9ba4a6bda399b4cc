//! `ostrakon upgrade`.

use std::path::{Path, PathBuf};

use super::Exit;
use super::exit::{refusal, store_refusal};
use super::seat::Stopped;
use super::show::print_line;
use crate::offline::change::ChangeError;
use crate::offline::exclusive::write_durably;
use crate::offline::store::rewrite::{self, Voters};
use crate::offline::upgrade::{Idle, Upgrade, upgrade};

/// Convert a volume to the current on-disk format.
///
/// Install this release on all hosts first, because older ones cannot serve the result, and stop all
/// nodes. The volume ID, quorum count, terms, revisions and history are preserved. If the command is
/// interrupted, run it again.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// For a volume from before 0.1.0 that names mounts: confirm that ostrakon runs on no host
    #[arg(long)]
    confirmed: bool,
    #[command(flatten)]
    stopped: Stopped,
}

pub(super) fn run(args: &Args) -> Exit {
    let idle = if args.confirmed {
        Idle::Confirmed
    } else {
        Idle::ShownByDevice
    };
    let device = args.device.display();
    let found = match upgrade(&args.device, idle) {
        Ok(volume) => return upgrade_store(&args.device, args.stopped.voters(), volume),
        Err(ChangeError::ServerLive(leader) | ChangeError::EntryLive(leader)) => {
            format!("leader {leader} has not stopped cleanly, and may still run")
        }
        Err(ChangeError::Mounted(count)) => format!("mounted clients: {count}"),
        Err(ChangeError::Damaged(what)) => format!("{what}, which could hide a mount"),
        Err(error) => return refusal(&args.device, error),
    };
    Exit::Refused.because(format_args!(
        "{device}: {found}; expected a volume that all hosts have left. Stop ostrakon on every host. If this message \
         stays, add --confirmed"
    ))
}

fn upgrade_store(device: &Path, voters: Voters, volume: Upgrade) -> Exit {
    match rewrite::upgrade(device, voters, &mut write_durably) {
        Ok(false) if volume == Upgrade::Needless => {
            print_line(&format!("{} has the newest format already", device.display()))
        }
        Ok(_) => print_line(&format!("{}: converted to the newest format", device.display())),
        Err(error) => store_refusal(device, error),
    }
}
