//! Finds the fenced clients that have ended on this host, so that the leader need not fence it. Only positive
//! evidence counts: a record of the close, a free lock, or a later boot.

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use ostrakon_core::Rid;
use ostrakon_core::durable::{FenceStage, FencedClient, Spec};

use super::{Connection, shutdown};
use crate::disk::Access;
use crate::fence::{is_address_of_this_host, kill};
use crate::machine;
use crate::offline::Volume;
use crate::offline::state::read_state;
use crate::runtime::{Found, RuntimeDir};
use crate::stderr_log::log_error;

/// How long a voter's report waits for a leader, and the pause before its next attempt.
const REPORT_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The ended clients that the state lists as registered or quarantined. `None` if it cannot be read.
pub(super) fn ended_clients(volume: &Volume) -> Option<Vec<Rid>> {
    let Some(state) = read_state(volume).ok()? else {
        return Some(Vec::new());
    };
    let dirs = RuntimeDir::candidates();
    let host = machine::host_id();
    let boot = machine::boot_id();
    let has_ended = |client: &FencedClient| {
        // After a restore, the lock may be in the directory of the lost volume.
        matches!(kill::look(&dirs, None, client.rid), Found::Dead)
            || dirs.iter().any(|dir| dir.has_closed(client.rid))
            || client.is_of_other_boot(client.address, host, boot) && is_address_of_this_host(client.address)
    };
    let ended =
        (state.fenced_clients()).filter(|client| client.stage != FenceStage::Confirmed && has_ended(client));
    Some(ended.map(|client| client.rid).collect())
}

/// A voter that starts reports them too, because after a reboot or a restore no client may start on its host.
pub(crate) fn report_ended_clients(device: &Path, spec: Spec) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let device = PathBuf::from(device);
        let thread = std::thread::Builder::new().name("ostrakon-report".to_owned());
        let body = move || {
            while report(&device, spec).is_none() && !shutdown::has_begun() {
                std::thread::sleep(RETRY_INTERVAL);
            }
        };
        if let Err(error) = thread.spawn(body) {
            log_error(format_args!(
                "cannot create the thread that reports this host's ended clients, so it may be fenced: {error}"
            ));
        }
    });
}

fn report(device: &Path, spec: Spec) -> Option<()> {
    let volume = Volume::open(device, Access::Read).ok()?;
    let ended = ended_clients(&volume)?;
    if ended.is_empty() {
        return Some(());
    }
    Connection::confirm_fences(volume, spec, &ended, REPORT_TIMEOUT).ok()
}
