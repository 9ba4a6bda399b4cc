//! Tells the leader which fenced clients of this host have ended. A report that is missing or late costs a healthy
//! host its power, so every voter and connection makes them, and so does a program that is refused.

use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use ostrakon_core::durable::Spec;
use ostrakon_core::{Rid, VolumeId};
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::application_label;
use ostrakon_sys::bounded;

use super::ended::{EndWatch, ended_clients};
use super::{Connection, shutdown};

/// The pause between two checks of this host's clients.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a voter's report waits for a leader.
const VOTER_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a refusal is delayed for a report, and the part of that in which a leader may respond. The rest is for
/// leaving the cluster.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(2);
const REFUSED_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Calls `report` in a new thread for the clients that have ended, until the state shows that it has succeeded.
pub(super) fn keep_reporting(
    device: &Path,
    volume: VolumeId,
    is_running: impl Fn() -> bool + Send + 'static,
    report: impl Fn(&[Rid]) + Send + 'static,
) {
    let mut watch = EndWatch::new(device, volume);
    let thread = std::thread::Builder::new().name("ostrakon-report".to_owned());
    let started = thread.spawn(move || {
        while is_running() {
            let ended = watch.poll();
            if !ended.is_empty() {
                report(&ended);
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    });

    if let Err(error) = started {
        log_error(format_args!(
            "cannot create the thread that reports this host's ended clients, so it may be fenced: {error}"
        ));
    }
}

/// A voter reports too, because no client may start on its host after a crash, a reboot or a restore. It needs
/// no application for that.
pub fn report_as_voter(device: &Path, volume: VolumeId) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let path = device.to_owned();
        let report = move |ended: &[Rid]| confirm_as_voter(&path, ended);
        keep_reporting(device, volume, || !shutdown::has_begun(), report);
    });
}

fn confirm_as_voter(device: &Path, ended: &[Rid]) {
    if let Ok(volume) = Volume::open(device, Access::Read)
        && let Some(label) = application_label(&volume)
    {
        let _ = Connection::confirm_fences(volume, Spec::of_label(label), ended, VOTER_TIMEOUT);
    }
}

/// Reports for a program that is about to return an error, if the volume has an application of its name. The
/// leader accepts that from any version.
pub fn report_before_refusal(device: &Path, spec: Spec) {
    let _ = bounded::call(device, REFUSAL_DELAY_MAX, move |device| {
        let volume = Volume::open(device, Access::Read).ok()?;
        let label = application_label(&volume).filter(|found| found.name() == spec.label().name())?;

        let ended = ended_clients(&volume);
        if ended.is_empty() {
            return None;
        }
        Connection::confirm_fences(volume, Spec::of_label(label), &ended, REFUSED_TIMEOUT).ok()
    });
}
