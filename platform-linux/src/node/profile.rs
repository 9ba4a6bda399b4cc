//! What this host tells the others about its set-up.

use std::sync::Arc;

use ostrakon_core::format::{FenceParam, LogEntry};

use crate::clock;
use crate::disk::Access;
use crate::fence::published;
use crate::offline::Volume;
use crate::placement::{Examination, Profile, Scope};
use crate::setup::{Options, Setup, leader};

pub(super) fn profile(options: &Options) -> Profile {
    let io_timeout = humantime::format_duration(clock::std_duration(options.io_timeout));
    let preferred = options.service.as_ref().map(|service| &service.policy.preferred);
    let settings = [
        ("io-timeout", Some(io_timeout.to_string())),
        ("fence", options.silencing().map(|method| method.to_string())),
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
        plug: String::from_utf8_lossy(published(&options.fence_param.unwrap_or_default())).into_owned(),
        ..Profile::default()
    }
}

/// `param` is what this host publishes for its fence.
pub(super) fn examination(setup: Setup, param: FenceParam) -> Examination {
    Examination(Arc::new(move |scope| {
        let volume =
            (scope == Scope::HostAndFence).then(|| Volume::open(&setup.options.device, Access::Read));
        let volume = match volume.transpose() {
            Ok(volume) => volume,
            Err(error) => return vec![error.to_string()],
        };
        // A leader with a lease needs no fence.
        let leader = volume
            .as_ref()
            .and_then(leader)
            .filter(|leader| leader.quiet_ms == 0);
        setup
            .obstacles(leader.as_ref())
            .into_iter()
            .map(|finding| finding.text)
            .chain(leader.and_then(|leader| lacks_means(&setup.options, param, &leader)))
            .collect()
    }))
}

/// Why a host without agents cannot silence this leader, which has no lease.
fn lacks_means(options: &Options, param: FenceParam, leader: &LogEntry) -> Option<String> {
    let why = match options.is_scsi() {
        _ if !options.agents().is_empty() => return None,
        true if leader.fence_param == param => return None,
        true => "it has not reserved the same disks",
        false => "it has no lease, and this host has no agent",
    };
    Some(format!(
        "this host cannot fence the leader at {}: {why}",
        leader.addr
    ))
}
