//! Preflight checks of the fence agents, the fence map and SCSI reservations. A missing file is a host
//! error and not a usage error, because it may appear later, for example when a filesystem is mounted.

use ostrakon_core::Duration;
use ostrakon_fence::{Chain, Covered, FenceEffect, FenceMap, Volatile};
use ostrakon_linux_shim::clock;
use ostrakon_offline::witness;
use ostrakon_placement::roster::Roster;
use ostrakon_sys::bounded;
use ostrakon_sys::problem::Problem;

use super::{Cause, Findings, Hazard, Options, Topic};

const RESTART_VOTERS: &str = "Restart the voters, one at a time";

pub(super) fn examine_agents(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::FenceAgent);
    for agent in options.agents() {
        match agent.check() {
            Ok(()) => about.good(format!("{agent} is installed")),
            Err(why) => about.refuse_error(
                Cause::Host,
                why,
                "Install the package fence-agents, which provides the common agents",
            ),
        }
    }
    examine_dummies(options, findings);
}

pub(super) fn examine_dummies(options: &Options, findings: &mut Findings) {
    for agent in options.agents() {
        if agent.effect() == FenceEffect::Nothing {
            findings.about(Topic::FenceAgent).hazard(
                Hazard::DummyFence,
                format!("{agent} does not power anything off"),
                "Use an agent that powers the host off, such as `fence = [\"agent:fence_ipmilan\"]`",
            );
        }
    }
}

pub(super) fn open_map(options: &Options, findings: &mut Findings) -> Option<FenceMap> {
    let path = options.fence_map.as_deref()?;
    let mut about = findings.about(Topic::FenceMap);
    let map = FenceMap::open(path);
    match &map {
        Ok(_) => about.good(format!(
            "{} is valid, and inaccessible to other users",
            path.display()
        )),
        Err(error) => about.on("fence-map").refuse_error(
            Cause::Host,
            error.clone().after("--fence-map "),
            "Correct the file on every host: see docs/fences.md",
        ),
    }
    map.ok()
}

/// Checks the agents together with their map. Returns the fence timeout, configured or derived from the
/// agents.
pub(super) fn examine_chain(options: &Options, map: Option<&FenceMap>, findings: &mut Findings) -> Duration {
    let agents = options.agents();
    let mut about = findings.about(Topic::FenceAgent);
    let chain = Chain::new(&agents, map);
    if let Err(why) = chain.check() {
        about.refuse_error(
            Cause::Host,
            why,
            "Correct the fence configuration on every host: see docs/fences.md",
        );
    }

    let needed = || Duration::from_secs(chain.time_needed().as_secs());
    let time = options.fence_timeout.unwrap_or_else(needed);
    for warning in chain.warnings(clock::std_duration(time)) {
        about.warn(warning.text, warning.remedy);
    }
    time
}

/// Reports a risk if the fence map now needs a longer timeout than this voter derived at its start.
///
/// The map is reread for each fence, but the timeout cannot follow, because successors rely on all voters
/// having the same.
pub(super) fn examine_derived_timeout(options: &Options, map: Option<&FenceMap>, findings: &mut Findings) {
    let needed = Chain::new(&options.agents(), map).time_needed();
    let running = clock::std_duration(options.fence_time());

    if needed > running {
        findings.about(Topic::FenceAgent).risk(
            format!(
                "with the current fence map, a fence may need {} s, but this voter has started with a \
                 fence-timeout of {} s",
                needed.as_secs(),
                running.as_secs()
            ),
            RESTART_VOTERS,
        );
    }
}

/// `check` derives the timeout from today's map, and so would miss that this host's voter still has a shorter one.
pub(super) fn compare_running_timeout(options: &Options, roster: &Roster, findings: &mut Findings) {
    let own = (roster.voters.values()).find(|voter| Some(voter.addr) == options.server_addr);
    let configured_ms = options.fence_time().as_millis_ceil();

    if let Some(running_ms) = own.and_then(|voter| voter.fence_timeout_ms)
        && running_ms < configured_ms
    {
        findings.about(Topic::FenceAgent).warn(
            format!(
                "the running voter has a fence-timeout of {running_ms} ms, but the configuration and the fence \
                 map now give {configured_ms} ms"
            ),
            RESTART_VOTERS,
        );
    }
}

/// Queries the disks without changing them. Rejects those that may lose their reservations on a storage
/// restart, unless `scsi:volatile` accepts that.
pub(super) fn examine_reservations(options: &Options, findings: &mut Findings) {
    if !options.is_scsi() {
        return;
    }

    // A SCSI command to a hung disk cannot be abandoned, so `check` tries a read first.
    if let Some(limit) = bounded::device_timeout()
        && let Err(error) = (options.data_disks().iter().chain([&options.device]))
            .try_for_each(|disk| witness::require_response(disk, limit))
    {
        return report_reservations(Err(Problem::from(&error)), findings);
    }

    let limit = clock::std_duration(options.io_timeout);
    let volatile = Covered::find(&options.device, &options.disks()).and_then(|covered| {
        covered.check_stalls(limit)?;
        match options.volatile_disks() {
            Volatile::Accepted => Ok(None),
            Volatile::Refused => covered.volatile_unit(limit),
        }
    });
    report_reservations(volatile, findings);
}

/// Reports the result of the disk queries. `Ok(Some(_))` describes a disk that may forget a fence, `Ok(None)`
/// means that all disks are suitable, and an error that a disk cannot be used or queried.
fn report_reservations(volatile: Result<Option<String>, Problem>, findings: &mut Findings) {
    let mut about = findings.about(Topic::Reservations);
    match volatile {
        Ok(None) => about.good("every disk can be protected by a persistent reservation"),
        Ok(Some(why)) => about.on("fence").refuse(
            Cause::Options,
            format!(
                "--fence scsi: {why}; expected a disk that keeps its reservations. A fenced host could \
                 write again"
            ),
            "Use a fence agent, or a lease with a watchdog. If you will always power off all hosts before \
             the storage starts, use --fence scsi:volatile",
        ),
        Err(why) => about.on("fence").refuse_error(
            Cause::Host,
            why.after("--fence scsi: "),
            "See docs/reservations.md",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_disk_with_volatile_reservations() {
        let refusal = |volatile| {
            let mut findings = Findings::default();
            report_reservations(Ok(volatile), &mut findings);
            findings.accept().err()
        };
        let refused = refusal(Some("sda may forget".to_owned())).unwrap();
        assert!(refused.cause == Cause::Options && refused.why.to_string().contains("scsi:volatile"));
        assert!(refusal(None).is_none());
    }
}
