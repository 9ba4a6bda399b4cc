//! Builds the replication (*mirror*) settings for a voter with `--copy`, which `mount` passes to the
//! event loop. For such a voter, the device argument is the witness.

use std::sync::Arc;

use ostrakon_core::{BlockNo, Duration};
use ostrakon_host::{MirrorHealthChannel, MirrorOptions};
use ostrakon_mirror::Settings;
use ostrakon_mirror::rules::Rules;
use ostrakon_offline::{Volume, mirror};
use ostrakon_sys::runtime::RuntimeDir;

use crate::setup::{Cause, Failure, Options};

/// The pings of --must-reach detect a partition this much later than the replication peer's timeout does.
const PING_DELAY: Duration = Duration::from_millis(800);

const SCRUB_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Records the replica's path, so that the gateway and local commands can find it if the witness is lost.
pub(super) fn record_paths(options: &Options) -> Result<(), Failure> {
    let Some((replica, seat)) = options.replica.as_ref().zip(options.seat) else {
        return Ok(());
    };
    let noted = RuntimeDir::default_dir().note_mirror(&options.device, replica, seat);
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
    mirror_health: &Arc<MirrorHealthChannel>,
) -> Option<MirrorOptions> {
    let (identity, _) = volume.mirror()?;
    let state = *volume.state();
    Some(MirrorOptions {
        settings: Settings {
            codec: mirror::codec(identity),
            state,
            seat: options.seat?,
            addr: options.replica_addr()?,
            write_time_max: options.io_timeout,
            silence_max: options.silence,
            cut_off_delay: if options.must_reach.is_empty() {
                Duration::ZERO
            } else {
                PING_DELAY
            },
            scrub_period: SCRUB_PERIOD,
            undo_policy: options.undo_policy,
            rules: Rules::ALL,
        },
        replica: options.replica.clone()?,
        witness: options.device.clone(),
        undo_dir: options.undo_dir.clone(),
        was_witness_unreadable: !volume.is_witness(),
        // The election's blocks. If they are unreadable, the election starts as if nobody were mounted.
        first_blocks: mirror::read(volume.device(), BlockNo(0), state.geometry.reserved.0)
            .unwrap_or_default(),
        io_delay: options.test_device.io_delay,
        stall_files: [
            options.test_device.replica_stall_file.clone(),
            options.test_device.io_stall_file.clone(),
        ],
        health_channel: Arc::clone(mirror_health),
    })
}
