//! What the fences need of this host. What is missing may appear later, for example on a
//! filesystem that is not mounted yet.

use super::{Cause, Findings, Options, Topic};
use crate::clock;
use crate::fence::{Covered, FenceMap, Volatile};

pub(super) fn examine_agents(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::FenceAgent);
    for agent in options.agents() {
        match agent.check() {
            Ok(()) => about.good(format!("{agent} is installed")),
            Err(why) => about.refuse_error(Cause::Host, why, "The package fence-agents has the usual agents"),
        }
    }
}

pub(super) fn open_map(options: &Options, findings: &mut Findings) -> Option<FenceMap> {
    let path = options.fence_map.as_deref()?;
    let (mut about, map) = (findings.about(Topic::FenceMap), FenceMap::open(path));
    match &map {
        Ok(_) => about.good(format!("{} is valid, and closed to other users", path.display())),
        Err(error) => about.refuse_error(
            Cause::Host,
            format!("--fence-map {error}"),
            "Correct the file on every host: see docs/fences.md",
        ),
    }
    map.ok()
}

/// Asks the disks, and changes none. Refuses those that may forget a fence, unless the operator
/// accepts them.
pub(super) fn examine_reservations(options: &Options, findings: &mut Findings) {
    if !options.is_scsi() {
        return;
    }
    let limit = clock::std_duration(options.io_timeout);
    let volatile = Covered::find(&options.device, &options.disks()).and_then(|covered| {
        covered.check_stalls(limit)?;
        match options.volatile_disks() {
            Volatile::Accepted => Ok(None),
            Volatile::Refused => covered.volatile_unit(limit),
        }
    });
    let mut about = findings.about(Topic::Reservations);
    match volatile {
        Ok(None) => about.good("a reservation can cover each disk"),
        Ok(Some(why)) => about.refuse(
            Cause::Options,
            format!(
                "--fence scsi: {why}; expected a disk that keeps its reservations. A barred host could \
                 write again"
            ),
            "Use a fence agent, or a lease with a watchdog. If you will always switch all hosts off before \
             the storage starts, give --fence scsi:volatile",
        ),
        Err(why) => about.refuse_error(
            Cause::Host,
            format!("--fence scsi: {why}"),
            "See docs/reservations.md",
        ),
    }
}
