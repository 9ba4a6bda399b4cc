//! Translates this host's setup into the inputs of `placement`: the settings that it publishes to the
//! other hosts, its network requirements, and the self-check that decides whether it could take over.

use std::net::SocketAddr;
use std::sync::Arc;

use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, FenceParam, LogEntry};
use ostrakon_fence::published;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::{clock, machine};
use ostrakon_offline::Volume;
use ostrakon_placement::roster::{Role, Settings, Voter};
use ostrakon_placement::{CheckScope, Effect, NetworkNeeds, Profile, Reason, SelfCheckFn};
use ostrakon_supervisor::service::Address;

use crate::setup::{Finding, Options, ReplicatedVolume, Setup, Topic, leader};

const NEXT_START_FAILS: &str = "ostrakon will not start on this host after a restart or a reboot";

/// The settings that this host publishes to the other hosts.
pub(super) fn profile(options: &Options) -> Profile {
    let io_timeout = humantime::format_duration(clock::std_duration(options.io_timeout));
    let preferred = options.service.as_ref().map(|service| &service.policy.preferred);
    let settings = [
        ("io-timeout", Some(io_timeout.to_string())),
        ("fence", options.fence_methods().map(|method| method.to_string())),
        (
            "preferred-nodes",
            preferred.map(|nodes| format!("[{}]", nodes.join(" "))),
        ),
    ];
    Profile {
        settings: settings
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
            .collect(),
        plug: plug(options),
        ..Profile::default()
    }
}

/// This host's *plug*: the name by which the other hosts' fence agents address it.
fn plug(options: &Options) -> String {
    String::from_utf8_lossy(published(&options.fence_param.unwrap_or_default())).into_owned()
}

/// This voter's entry in the roster, the leader's list of voters.
pub(super) fn voter(options: &Options, addr: SocketAddr) -> Voter {
    let (node, role) = match &options.service {
        Some(service) => (service.policy.node.clone(), Role::Service),
        None if options.lacks_fence && options.seat.is_none() => (machine::name(), Role::OnlyVotes),
        None => (machine::name(), Role::Server),
    };
    Voter {
        settings: voter_settings(options),
        gateway: options.gateway_settings.clone(),
        client_addr: options.client_addr,
        plug: (!options.agents().is_empty()).then(|| plug(options)),
        fence_timeout_ms: (!options.agents().is_empty()).then(|| options.fence_time().as_millis_ceil()),
        // Only the host of seat 1 listens, because seat 2 opens the replication link, whichever host leads.
        replication_addr: if options.seat == Some(SeatNumber::One) {
            options.replica_addr()
        } else {
            None
        },
        ..Voter::new(node, addr, role)
    }
}

fn voter_settings(options: &Options) -> Settings {
    let text =
        |time: Duration| -> String { humantime::format_duration(clock::std_duration(time)).to_string() };
    let mut must_reach: Vec<String> = options.must_reach.iter().map(ToString::to_string).collect();
    must_reach.sort();
    [
        ("io-timeout", text(options.io_timeout)),
        ("silence", text(options.silence)),
        ("recovery", text(options.recovery)),
        ("must-reach", format!("[{}]", must_reach.join(" "))),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into()
}

pub(super) fn network_needs(options: &Options, addr: SocketAddr) -> NetworkNeeds {
    NetworkNeeds {
        own: addr.ip(),
        must_reach: options.must_reach.clone(),
        grace: options
            .service
            .as_ref()
            .map_or(Address::CARRIER_DELAY, |service| service.carrier_delay),
        floating: options
            .service
            .iter()
            .flat_map(|service| service.parts.addresses.clone())
            .collect(),
    }
}

fn texts(findings: &[Finding]) -> Vec<Reason> {
    findings
        .iter()
        .map(|finding| Reason {
            text: finding.to_string(),
            key: finding.key(),
            needs_confirmation: false,
            effect: Effect::BlocksTakeover,
        })
        .collect()
}

/// A finding of the checks that a running voter repeats.
fn risk(finding: &Finding) -> Reason {
    let (effect, text) = match finding.hazard {
        Some(hazard) if finding.is_accepted => (Effect::Accepted(hazard.to_string()), finding.to_string()),
        _ if finding.blocks_start() => (Effect::BlocksStart, format!("{NEXT_START_FAILS}: {finding}")),
        _ => (Effect::BlocksTakeover, finding.to_string()),
    };
    Reason {
        text,
        key: finding.key(),
        effect,
        needs_confirmation: false,
    }
}

/// Builds the check that a standby runs on itself. `param` is the fence parameter that this host publishes.
pub(super) fn self_check(
    setup: Setup,
    param: FenceParam,
    replicated: Option<ReplicatedVolume>,
) -> SelfCheckFn {
    SelfCheckFn(Arc::new(move |scope| {
        let has_fence = scope == CheckScope::HostAndFence && !setup.options.lacks_fence;
        let volume = if has_fence {
            match Volume::open(&setup.options.device, Access::Read) {
                Ok(volume) => Some(volume),
                Err(error) => return vec![error.to_string().into()],
            }
        } else {
            None
        };
        let leader = volume.as_ref().and_then(leader);

        let (findings, has_failed_query) = match scope {
            CheckScope::Risks => return setup.risks(replicated).iter().map(risk).collect(),
            CheckScope::ToolRisks => return setup.tool_risks().iter().map(risk).collect(),
            CheckScope::DiskRisks => return setup.disk_risks().iter().map(risk).collect(),
            CheckScope::Stop => return setup.stop_obstacle().into_iter().map(Reason::from).collect(),
            CheckScope::StandbyFence(standby) => {
                let found = setup.fence_problems(&standby);
                let reasons = texts(&found.findings).into_iter().map(|reason| Reason {
                    needs_confirmation: found.has_failed_query,
                    ..reason
                });
                return reasons.collect();
            }
            CheckScope::Vote => (setup.vote_obstacles(), false),
            CheckScope::Host | CheckScope::HostAndFence => {
                let found = setup.obstacles(leader.as_ref());
                (found.findings, found.has_failed_query)
            }
        };

        findings
            .into_iter()
            .map(|finding| Reason {
                effect: match finding.topic {
                    Topic::Volume => Effect::BlocksVote,
                    _ if finding.level.blocks_failover() => Effect::BlocksTakeover,
                    _ => Effect::WeakensFence,
                },
                key: finding.key(),
                text: finding.text,
                needs_confirmation: has_failed_query,
            })
            .chain(
                // A leader with a lease needs no fence. `quiet_ms` is 0 if it has no lease.
                leader
                    .filter(|leader| leader.quiet_ms == 0)
                    .and_then(|leader| why_cannot_fence(&setup.options, param, &leader))
                    .map(Reason::from),
            )
            .collect()
    }))
}

/// Why a host without fence agents cannot fence this leader, which has no lease.
fn why_cannot_fence(options: &Options, param: FenceParam, leader: &LogEntry) -> Option<String> {
    // With `--fence scsi`, the fence parameter identifies the disks that a host has reserved.
    if !options.agents().is_empty() || (options.is_scsi() && leader.fence_param == param) {
        return None;
    }

    let why = if options.is_scsi() {
        "it has not reserved the same disks"
    } else {
        "it has no lease, and this host has no agent"
    };
    Some(format!(
        "this host cannot fence the leader at {}: {why}",
        leader.addr
    ))
}
