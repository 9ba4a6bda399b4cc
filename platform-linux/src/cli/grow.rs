//! `ostrakon grow`.

use std::path::PathBuf;

use super::Exit;
use super::exit::store_refusal;
use super::format::{StoreArgs, describe};
use super::seat::Stopped;
use super::show::print_line;
use crate::offline::exclusive::write_durably;
use crate::offline::store::rewrite::{Growth, grow};

/// Expand the store after its device was enlarged.
///
/// Stop all nodes first, and make sure that every host sees the new size. Keys, revisions and history
/// are preserved. If the command is interrupted, run it again.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Add a key-value store, if the volume has none
    #[arg(long)]
    store: bool,
    #[command(flatten)]
    limits: StoreArgs,
    #[command(flatten)]
    stopped: Stopped,
}

pub(super) fn run(args: &Args) -> Exit {
    let growth = Growth {
        adds_store: args.store,
        options: args.limits.options(),
        leaders: args.limits.leaders(),
        voters: args.stopped.voters(),
    };
    let words = match grow(&args.device, growth, &mut write_durably) {
        Ok([_, None]) => "the volume has no store; --store adds one".to_owned(),
        Ok([old, Some(new)]) if old == Some(new) => format!(
            "no additional space to use, so the size and limits are unchanged: {}",
            describe(&new)
        ),
        Ok([_, Some(new)]) => describe(&new),
        Err(error) => return store_refusal(&args.device, error),
    };
    print_line(&format!("{}: {words}", args.device.display()))
}
