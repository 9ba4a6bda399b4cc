//! Builds the replication (*mirror*) settings for a voter with `--copy`, which `mount` passes to the
//! event loop. For such a voter, the device argument is the witness.

use std::sync::Arc;

use ostrakon_core::format::ids::BlockNo;
use ostrakon_core::platform::time::Duration;
use ostrakon_mirror::Settings;
use ostrakon_mirror::rules::Rules;

use crate::host::{Liaison, MirrorOptions};
use crate::offline::{Volume, mirror};
use crate::runtime::RuntimeDir;
use crate::setup::{Cause, Failure, Options};

/// The pings of --must-reach detect a partition this much later than the replication peer's timeout does.
const PING_DELAY: Duration = Duration::from_millis(800);

const SCRUB_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Records the replica's path, so that the gateway and local commands can find it if the witness is lost.
pub(super) fn note_paths(options: &Options) -> Result<(), Failure> {
    let Some((copy, seat)) = options.copy.as_ref().zip(options.seat) else {
        return Ok(());
    };
    let noted = RuntimeDir::default_dir().note_mirror(&options.device, copy, seat);
    noted.map_err(|error| {
        Cause::Host.because(format_args!(
            "cannot record the paths of the replica and the witness: {error}"
        ))
    })
}

/// `None` for a node without a replica. `volume` is the witness or the replica.
pub(super) fn mirror_options(
    options: &Options,
    volume: &Volume,
    liaison: &Arc<Liaison>,
) -> Option<MirrorOptions> {
    let ((identity, _), state) = (volume.mirror()?, *volume.state());
    Some(MirrorOptions {
        settings: Settings {
            codec: mirror::codec(identity),
            state,
            seat: options.seat?,
            addr: options.copy_addr()?,
            write_time_max: options.io_timeout,
            cut_off_delay: if options.must_reach.is_empty() {
                Duration::ZERO
            } else {
                PING_DELAY
            },
            scrub_period: SCRUB_PERIOD,
            rules: Rules::ALL,
        },
        copy: options.copy.clone()?,
        witness: options.device.clone(),
        // The election's blocks. If they are unreadable, the election starts as if nobody were mounted.
        front: mirror::read(volume.device(), BlockNo(0), state.geometry.reserved.0).unwrap_or_default(),
        io_delay: options.pretence.io_delay,
        stall_files: [
            options.pretence.copy_stall_file.clone(),
            options.pretence.io_stall_file.clone(),
        ],
        liaison: Arc::clone(liaison),
    })
}
