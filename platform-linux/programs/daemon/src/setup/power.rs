//! Queries the fence agents for the power status of hosts, for `ostrakon check` and a standby's self-check.
//! This tests the addresses, passwords and plugs (outlet or VM names) without fencing anyone.

use std::collections::BTreeMap;

use ostrakon_core::LogEntry;
use ostrakon_fence::{FenceConfig, HostStatus, Power, Slowness};

use super::finding::TopicFindings;
use super::{Findings, Options, Topic};

const CORRECT_MAP: &str =
    "Set the correct address, password and plug in a fence map (--fence-map), on all hosts";

const CHECK_DEVICE: &str = "Check that the fence device responds, and its address, password and plug in the fence \
    map (--fence-map), on all hosts";

const ASK_OTHER_HOST: &str = "Run `ostrakon check` on another host, which would fence this one. A host often cannot \
    reach a BMC that shares its network port, and does not need to";

const TRUST_CERTIFICATE: &str = "Make this host trust the fence device's certificate, or add ssl_insecure=1 to the \
    fence map: see docs/fences.md#ipmi-and-redfish";

const RAISE_TIMEOUT: &str = "Set fence-timeout (--fence-timeout-ms) on all hosts, or make the device respond \
    faster. With IPMI, cipher= in the fence map often does that: see docs/fences.md#ipmi-and-redfish";

/// Queries the status of this host, and of each host in the fence map.
pub(super) fn query_all(options: &Options, config: &FenceConfig, findings: &mut Findings) {
    // An agent that is missing has its own finding.
    if config.agents.iter().all(|agent| agent.check().is_err()) {
        return;
    }

    let chain = config.chain();
    let mut about = findings.about(Topic::FenceStatus);
    // With a lease, another host takes over without an agent.
    let needs_agent = options.lease().is_none();

    let own = chain.check_host(config.volume, &config.own, config.time_max);
    if let Some(line) = own.missing_line {
        let text = "--fence-map has no entry for this host, so other hosts cannot fence it";
        add_problem(
            &mut about,
            needs_agent && own.statuses.is_empty(),
            text,
            &format!("On all hosts, {line}"),
        );
    }
    evaluate(&mut about, &own.statuses, Known::ThisHost, needs_agent);

    // A map that cannot be read was refused when it was opened.
    let all = chain
        .status_of_all(config.volume, config.time_max)
        .unwrap_or_default();
    let own_names = [config.own.addr.to_string(), config.own.addr.ip().to_string()];
    // A map without per-host lines can still work, because the plug defaults to the host's address.
    let has_lines = !all.is_empty();
    let mut others = BTreeMap::<_, Vec<_>>::new();
    for status in all.into_iter().filter(|status| !own_names.contains(&status.host)) {
        others.entry(status.host.clone()).or_default().push(status);
    }

    // A plug that another host publishes is known only when that host leads.
    let map_has_plugs = options.fence_param.is_none();
    if others.is_empty() && config.map.is_some() && map_has_plugs {
        add_problem(
            &mut about,
            needs_agent && has_lines,
            "--fence-map lists no other host",
            "Add a line for each host: its address, followed by its plug= or ip=",
        );
    }
    for statuses in others.values() {
        evaluate(&mut about, statuses, Known::Nothing, needs_agent && map_has_plugs);
    }
}

/// Checks that the agents report the running leader as on. Returns whether a query has failed.
pub(super) fn query_leader(
    options: &Options,
    config: &FenceConfig,
    leader: &LogEntry,
    findings: &mut Findings,
) -> bool {
    // With a lease, this host takes over without an agent.
    let needs_agent = options.lease().is_none() && leader.quiet_ms == 0;
    if needs_agent && !is_in_map(options, config, leader, findings) {
        return false;
    }
    query_peer(config, leader, needs_agent, findings)
}

/// Checks that the agents report a standby as on. Their failure blocks nothing until that host leads.
/// Returns whether a query has failed.
pub(super) fn query_standby(config: &FenceConfig, standby: &LogEntry, findings: &mut Findings) -> bool {
    query_peer(config, standby, false, findings)
}

fn query_peer(config: &FenceConfig, peer: &LogEntry, needs_agent: bool, findings: &mut Findings) -> bool {
    // A host never powers itself off.
    if peer.addr.ip() == config.own.addr.ip() {
        return false;
    }

    let check = config.chain().check_host(config.volume, peer, config.time_max);
    evaluate(
        &mut findings.about(Topic::FenceStatus),
        &check.statuses,
        Known::Running,
        needs_agent,
    );
    (check.statuses.iter()).any(|status| matches!(status.power, Power::Failed(_)))
}

/// Whether a takeover from this leader needs an agent, and one has parameters for it. Adds a finding if
/// none has.
pub(super) fn is_in_map(
    options: &Options,
    config: &FenceConfig,
    leader: &LogEntry,
    findings: &mut Findings,
) -> bool {
    if config.agents.is_empty() || options.lease().is_some() || leader.addr.ip() == config.own.addr.ip() {
        return false;
    }

    let report = |why| {
        let text = format!("this host cannot fence the leader at {}: {why}", leader.addr);
        findings.about(Topic::FenceStatus).no_failover(text, CORRECT_MAP);
    };
    config
        .chain()
        .can_fence(&config.own, leader)
        .map_err(report)
        .is_ok()
}

/// What is known about a host's state, independently of the agents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    /// It is running, and never fences itself.
    ThisHost,
    Running,
    Nothing,
}

/// Evaluates all agents' responses for one host. One working agent is enough for a failover.
fn evaluate(about: &mut TopicFindings<'_>, statuses: &[HostStatus], known: Known, needs_agent: bool) {
    let all_fail = statuses.iter().all(|status| {
        matches!(status.power, Power::Failed(_)) || matches!(status.slowness, Some(Slowness::Certain(_)))
    });
    for HostStatus {
        host,
        agent,
        power,
        slowness,
    } in statuses
    {
        match power {
            Power::On => about.good(format!("{agent} reports that {host} is on")),
            Power::NoStatus => about.good(format!(
                "{agent} cannot report the power status of {host}, so only a drill can test it"
            )),
            // This agent would falsely confirm a fence, even if the others work.
            Power::Off if known != Known::Nothing => {
                about.no_failover(
                    format!("{agent} reports that {host} is off, but it is running"),
                    CORRECT_MAP,
                );
            }
            Power::Off => about.warn(
                format!("{agent} reports that {host} is off"),
                "If that host is running, correct its plug in the fence map, on all hosts",
            ),
            Power::Failed(why) if known == Known::ThisHost => about.warn(
                format!(
                    "cannot get the power status of {host}, which is this host, so whether other hosts can \
                     fence it is unknown: {why}"
                ),
                ASK_OTHER_HOST,
            ),
            Power::Failed(why) => {
                add_problem(
                    about,
                    needs_agent && all_fail,
                    &format!("cannot get the power status of {host}: {why}"),
                    if why.contains("CERTIFICATE_VERIFY_FAILED") {
                        TRUST_CERTIFICATE
                    } else {
                        CHECK_DEVICE
                    },
                );
                about.identify_as(format_args!("{agent} fails for {host}"));
            }
        }

        if let Some(Slowness::Certain(text) | Slowness::Possible(text)) = slowness {
            add_problem(about, needs_agent && all_fail, text, RAISE_TIMEOUT);
            about.identify_as(format_args!("{agent} is slow for {host}"));
        }
    }
}

fn add_problem(about: &mut TopicFindings<'_>, blocks: bool, text: &str, remedy: &str) {
    if blocks {
        about.no_failover(text, remedy);
    } else {
        about.warn(text, remedy);
    }
}
