//! `ostrakon clear-log`: empties a full election log while the voters are stopped.
//! The log lists former leaders that may still need fencing. `offline::log` does the work.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_offline::log::{self, ClearError};

use super::Exit;
use super::exit::refusal;
use super::show::print_line;

/// Clear an election log that is full of leaders with leases.
///
/// Use this if the voters report a full log and cannot fence. Stop the voters first. The command waits
/// for the leases in the log to expire, and fails if any host writes meanwhile. Terms, clients and the
/// store are unchanged. The newest entry is kept, so the next leader waits for one lease period.
///
/// If the command is interrupted, run it again before you start a voter.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
}

pub(super) fn run(args: &Args) -> Exit {
    let device = args.device.display();

    match log::clear(&args.device, |time| wait_for_leases(&args.device, time)) {
        Ok(0) => print_line(&format!(
            "{device}: nothing to do, because the election log has at most one entry"
        )),
        Ok(count) => print_line(&format!(
            "{device}: removed {count} entries from the election log. Start the voters"
        )),
        Err(ClearError::Change(error)) => refusal(&args.device, error),
        Err(error) => Exit::Refused.because(format_args!("{device}: {error}")),
    }
}

fn wait_for_leases(device: &Path, time: Duration) {
    let _ = print_line(&format!(
        "{}: waiting {:.1} s for the leases in the election log to expire",
        device.display(),
        time.as_secs_f64()
    ));
    std::thread::sleep(time);
}
