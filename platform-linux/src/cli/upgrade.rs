//! `ostrakon upgrade`.

use std::path::PathBuf;

use super::Exit;
use super::exit::refusal;
use super::show::print_line;
use crate::offline::change::ChangeError;
use crate::offline::upgrade::{Idle, Upgrade, upgrade};

/// Convert a volume of an earlier format, while nobody is mounted.
///
/// The volume keeps its id, its quorum count and its terms. Install this release on all hosts
/// first. If the command is interrupted, run it again.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Confirm that ostrakon runs on no host, although the volume names mounts
    #[arg(long)]
    confirmed: bool,
}

pub(super) fn run(args: &Args) -> Exit {
    let idle = if args.confirmed {
        Idle::Confirmed
    } else {
        Idle::ShownByDevice
    };
    let device = args.device.display();
    let found = match upgrade(&args.device, idle) {
        Ok(Upgrade::Converted) => return print_line(&format!("{device}: converted to the newest format")),
        Ok(Upgrade::Needless) => return print_line(&format!("{device} has the newest format already")),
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
