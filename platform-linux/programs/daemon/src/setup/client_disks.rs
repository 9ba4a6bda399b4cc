//! The preflight checks of a fenced client's data disks. They are those of a voter's storage.

use ostrakon_core::Duration;
use ostrakon_linux_shim::disk::Stack;

use super::{Finding, Findings, Hazard, Options, advice, io_timeout};

/// Refuses a hazard of the data disks. `options` has them as `named_disks`, and the client's address as
/// `server_addr`.
///
/// Returns how long a write to these disks can land after a fence. Zero if they give no figure, or the risk is accepted.
pub fn examine_client_disks(mut options: Options) -> Result<Duration, Box<Finding>> {
    let disks = options.data_disks();
    let needed = io_timeout::least_of(&options.root, disks.clone());
    options.io_timeout = options.io_timeout.max(needed);

    // A client does not write to the volume, so a data disk takes its place in the checks.
    let mut findings = Findings::default();
    if let Some(first) = disks.first() {
        let on_data_disks = Options {
            device: first.clone(),
            ..options.clone()
        };
        advice::storage_paths(&on_data_disks, &mut findings);
        advice::write_caches(&on_data_disks, &Stack::default(), &mut findings);
    }
    if let Some(hazard) = findings.into_refused_hazards(&options).iter().next() {
        return Err(Box::new(hazard.clone()));
    }

    let is_accepted = options.accepted_hazards.contains(&Hazard::ShortIoTimeout);
    Ok(if is_accepted { Duration::ZERO } else { needed })
}
