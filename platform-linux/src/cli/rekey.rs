//! `ostrakon rekey`, for scripts of the first release.

use std::path::PathBuf;

use super::Exit;
use super::show::print_line;
use crate::disk::Access;
use crate::offline::Volume;

/// Change nothing: each election changes the key of the connections.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
}

pub(super) fn run(args: &Args) -> Exit {
    match Volume::open(&args.device, Access::Read) {
        Ok(volume) if volume.mirror().is_some() => Exit::Refused.because(
            "the link key of a replicated volume cannot be changed. For a new one, run `ostrakon mirror create`, and move the keys \
             with `ostrakon kv export` and `import`",
        ),
        Ok(_) => print_line(&format!(
            "{}: nothing to do, because each election changes the key. A copy of the device is shut out when the next \
             leader serves",
            args.device.display()
        )),
        Err(error) => Exit::of(&error).because(error),
    }
}
