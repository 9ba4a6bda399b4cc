//! `ostrakon set-quorum-count`: changes the number of votes that elect a leader.
//! `offline::change` verifies that all nodes are stopped, and rewrites the superblock.

use std::path::PathBuf;

use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::store::declaration::Declaration;
use ostrakon_offline::{StoreHead, Volume, change};

use super::Exit;
use super::exit::{refusal, store_refusal};
use super::format::check_quorum_fits;
use super::seat::Stopped;
use super::show::print_line;

/// Change the number of votes needed to elect a leader.
///
/// Stop all nodes first, and start none until the command finishes. It fails if a node is registered, a
/// former leader may be alive, or corrupt blocks could hide a node.
///
/// If the command is interrupted, run it again before you start a node.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Votes needed to elect a leader
    #[arg(value_name = "N", value_parser = clap::value_parser!(u16).range(1..=ostrakon_core::bounds::VOTERS_MAX as i64))]
    count: u16,
    #[command(flatten)]
    stopped: Stopped,
}

pub(super) fn run(args: &Args) -> Exit {
    if let Ok(volume) = Volume::open(&args.device, Access::Read) {
        let geometry = volume.state().geometry;
        if let Err(error) = args.stopped.voters().check(&volume) {
            return store_refusal(&args.device, error);
        } else if let Err(exit) = check_quorum_fits(args.count, geometry.clients_max, geometry.format) {
            return exit;
        }

        if args.count > 1 && is_for_firmware_pair(&volume) {
            log_error(
                "the volume is for a firmware pair, which by itself cannot fail over with a quorum count of 2, and \
                 fails every call with a higher one. Unless it has other voters, set the count to 1",
            );
        }
    }

    match change::quorum_count(&args.device, args.count) {
        Ok(before) => print_line(&format!(
            "{}: quorum count changed from {before} to {}",
            args.device.display(),
            args.count
        )),
        Err(error) => refusal(&args.device, error),
    }
}

fn is_for_firmware_pair(volume: &Volume) -> bool {
    let layout = StoreHead::read(volume).and_then(|head| head.layout());
    layout.is_some_and(|layout| Declaration::of(&layout, &volume.state().geometry).is_some())
}
