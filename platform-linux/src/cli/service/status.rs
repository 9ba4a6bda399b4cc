//! `ostrakon status` of a service.

use std::path::Path;
use std::time::Duration;

use ostrakon_core::format::LogEntry;
use ostrakon_core::format::ids::VolumeId;
use ostrakon_core::platform::time;
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::cli::{Exit, show};
use crate::clock;
use crate::disk::Access;
use crate::offline::Region;
use crate::placement::{Activity, Bulletin, HostReport, Progress};
use crate::runtime::RuntimeDir;
use crate::untrusted::{printable, printable_json};

/// Prints the status, and again after each pause if there is one.
pub(in crate::cli) fn run(service: &Path, json: bool, pause: Option<Duration>) -> Result<Exit, Exit> {
    let cluster = Cluster::of(service)?;
    loop {
        let bulletin = cluster.visit(time::Duration::ZERO, |bulletin| Progress::Done(bulletin.clone()))?;
        let summary = match &bulletin {
            _ if cluster.was_interrupted() => return Ok(Exit::Done),
            Some(bulletin) => summary(bulletin),
            None => without_server(&cluster)?,
        };
        let text = || text(&cluster, &summary, bulletin.as_ref());
        let printed = show::print_line(&match (json, pause) {
            (true, _) => printable_json(&document(&summary, bulletin.as_ref()).to_string()),
            (false, None) => text(),
            (false, Some(_)) => show::whole_screen(&text()),
        });
        match pause {
            Some(pause) if printed == Exit::Done && !show::reader_is_gone() => std::thread::sleep(pause),
            _ if printed != Exit::Done || bulletin.as_ref().is_some_and(works) => return Ok(printed),
            _ => return Ok(Exit::Down),
        }
    }
}

pub(super) fn works(bulletin: &Bulletin) -> bool {
    bulletin.leading().is_some_and(|host| host.activity.works())
}

/// Where the service runs, or why it does not.
pub(super) fn summary(bulletin: &Bulletin) -> String {
    let host = bulletin.leading().cloned().unwrap_or_default();
    let heir = bulletin.heir().and_then(|heir| bulletin.hosts.get(&heir));
    let by_hand = bulletin.mounted_by_hand();
    let mut text = match (&host.activity, &host.obstacle) {
        (Activity::Idle, _) if bulletin.directives.maintenance || by_hand.is_some() => "stopped".to_owned(),
        (Activity::Idle, Some(_)) if heir.is_none() => "stopped, because no host may run it".to_owned(),
        (Activity::Idle, _) => "about to start".to_owned(),
        (Activity::Settling, _) => format!("about to start on {}, which {}", host.node, host.activity),
        (activity, _) => format!("on {} for {}: {activity}", host.node, age(host.since_ms)),
    };
    let is_alone = host.activity != Activity::Idle && bulletin.best_other().is_none();
    text.extend(is_alone.then_some("; no other host can take over"));
    text.extend(heir.map(|heir| format!("; moves to {}", heir.node)));
    text.extend(bulletin.directives.maintenance.then_some("; in maintenance"));
    text.extend(by_hand.map(|host| format!("; {}", hand_mount(host))));
    printable(text)
}

pub(super) fn hand_mount(host: &HostReport) -> String {
    printable(format!(
        "{} has mounted the data by hand: unmount it there",
        host.node
    ))
}

/// Only the device can tell why no server answers.
pub(super) fn without_server(cluster: &Cluster) -> Result<String, Exit> {
    let volume = cluster.open(Access::Read)?;
    let (state, view) = (volume.state(), volume.view());
    let unsilenced = Region::read(&volume).live_entries(view.silent_up_to());
    let mut victims = unsilenced.values().filter(|entry| !entry.fence_confirmed);
    if let Some(failure) = victims.find_map(|victim| fence_failure(cluster, state.volume, victim)) {
        return Ok(failure);
    }
    Ok(match (view.live_server(), state.server_addr) {
        (Some(_), Some(addr)) if unsilenced.len() > 1 => format!(
            "unknown: the leader at {addr} does not answer, and another host is taking over. If that takes long, run \
             `ostrakon status` on the other hosts"
        ),
        (Some(_), Some(addr)) => format!(
            "unknown: the leader at {addr} does not answer here, or runs no service. If it is dead, another host must \
             fence it. If that takes long, look for fence_failed in the logs"
        ),
        _ => format!(
            "stopped, because no host leads. That needs {} of the hosts, and one with a network link. Their logs say more",
            state.quorum_count
        ),
    })
}

fn fence_failure(cluster: &Cluster, volume: VolumeId, victim: &LogEntry) -> Option<String> {
    let ballot = victim.ballot;
    let why = RuntimeDir::default_dir().unfenced(volume, ballot)?;
    Some(printable(format!(
        "blocked, because this host cannot fence the leader at {}: {why}. Repair the fence. Or make sure that the \
         leader's host is off, and run `ostrakon fence {} {ballot} --confirmed`",
        victim.addr, cluster.name
    )))
}

fn age(since_ms: u64) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_secs(
        clock::unix_ms().saturating_sub(since_ms) / 1000,
    ))
}

pub(super) fn text(cluster: &Cluster, summary: &str, bulletin: Option<&Bulletin>) -> String {
    let mut hosts = Vec::from_iter(bulletin.into_iter().flat_map(|bulletin| bulletin.hosts.values()));
    hosts.sort_by_key(|host| (host.rank, &host.node));
    let namesakes = |node: &str| hosts.iter().filter(|host| host.node == node).count();
    let present = hosts.iter().map(|host| {
        let differs = host
            .file_hash
            .zip(cluster.file.hash)
            .is_some_and(|(theirs, ours)| theirs != ours);
        let warnings = [
            (
                namesakes(&host.node) > 1,
                "; its name is not unique: set the key node",
            ),
            (
                host.is_unfenceable,
                "; it could not be fenced when it started: see its log",
            ),
            (
                differs,
                "; it started with another service file than this host has now",
            ),
        ];
        let warnings = warnings
            .into_iter()
            .filter_map(|(holds, text)| holds.then_some(text));
        (&*host.node, host_line(host) + &String::from_iter(warnings))
    });
    let preferred = cluster.file.values("preferred-nodes");
    let absent = preferred.filter(|node| bulletin.is_some() && namesakes(node) == 0);
    let absent = absent.map(|node| {
        (
            node,
            "not heard: off, fenced, cut off, or without ostrakon".to_owned(),
        )
    });
    let rows = Vec::from_iter(present.chain(absent));
    let width = rows.iter().map(|(node, _)| node.len()).max().unwrap_or(0);
    let lines = rows
        .iter()
        .map(|(node, state)| printable(format!("  {node:width$}  {state}")));
    let (others, quorum) = (hosts.len().saturating_sub(1), cluster.quorum.get());
    let too_few = (1..quorum).contains(&others).then(|| {
        format!("If the leader dies or leaves, nobody can be elected: that needs {quorum} other hosts")
    });
    let head = format!("{}: {summary}", cluster.name);
    Vec::from_iter([head].into_iter().chain(lines).chain(too_few)).join("\n")
}

fn host_line(host: &HostReport) -> String {
    let mut text = match (&host.activity, &host.obstacle) {
        (Activity::Idle, None) => "may take over".to_owned(),
        (Activity::Idle, Some(obstacle)) => obstacle.to_string(),
        (activity, None) => activity.to_string(),
        (activity, Some(obstacle)) => format!("{activity}; {obstacle}"),
    };
    text.extend(host.pid.map(|pid| format!("; process {pid}")));
    text.extend(
        host.last_failure
            .as_ref()
            .map(|why| format!("; failures: {}, the last: {why}", host.failures)),
    );
    text
}

fn document(summary: &str, bulletin: Option<&Bulletin>) -> Value {
    let running = bulletin
        .and_then(Bulletin::leading)
        .filter(|host| host.activity != Activity::Idle);
    json!({
        "summary": summary,
        "works": bulletin.is_some_and(works),
        "node": running.map(|host| &host.node),
        "since_ms": running.map(|host| host.since_ms),
        "maintenance": bulletin.map(|bulletin| bulletin.directives.maintenance),
        "hosts": Vec::from_iter(bulletin.into_iter().flat_map(|bulletin| bulletin.hosts.values())),
    })
}
