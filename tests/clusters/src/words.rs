//! Events of a cluster, in words for people who watch it.

use std::time::Duration;

use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::{Cluster, MountId};

/// A line that tells what happened at a time after the start.
pub(crate) fn line(time: Duration, sentence: &str) -> String {
    format!("   {:7.3} s  {sentence}", time.as_secs_f32())
}

/// The name of a mount's host. The name of the mount may have a number behind it.
pub(crate) fn host(cluster: &Cluster, mount: MountId) -> &str {
    cluster.name(mount).split(' ').next().unwrap_or_default()
}

/// What the host of this event does. `None` if only programs need the event.
pub(crate) fn deed(cluster: &Cluster, record: &Record) -> Option<String> {
    let event = &record.event;
    let other = |field| {
        let mount = event.text(field).and_then(|rid| cluster.by_rid(rid));
        mount.map_or("an earlier host", |mount| host(cluster, mount))
    };
    let number = |field: &str| event.object[field].as_u64().unwrap_or_default();
    let votes = || format!("{} of {} votes", number("votes"), number("needed"));
    let term = number("term");
    Some(match event.text("event")? {
        "started" => "mounts the disk".to_owned(),
        "connected" if event.text("server_rid") == event.rid.as_deref() => return None,
        "connected" => format!("is connected to {}", other("server_rid")),
        "disconnected" => format!("has lost its server {}", other("server_rid")),
        "asking" => format!("reaches no server, and has {} to replace it", votes()),
        "elected" => format!("has won the votes for term {term}"),
        "sealed" => "is on the disk as the winner, for every host to see".to_owned(),
        "gave_up" => format!("gives up its candidacy for term {term}"),
        "fencing" => format!(
            "has {} fenced, so that it cannot write any more",
            other("victim_rid")
        ),
        "fenced" => format!("knows that {} is fenced", other("victim_rid")),
        "silenced" => format!("knows that {} writes no more", other("victim_rid")),
        "fence_failed" => format!("could not fence {}, and tries again", other("victim_rid")),
        "serving" => format!("serves as the leader of term {term}"),
        "leading" => format!("leads in term {term}"),
        "following" => format!("hears the heartbeat of {} on the disk", other("server_rid")),
        "no_heartbeat" => "hears no heartbeat any more".to_owned(),
        "stepped_down" => "leads no more".to_owned(),
        "switched_off" => "is cut off by the power switch".to_owned(),
        "superseded" => format!("is replaced by {}", other("by_rid")),
        "stopped_serving" => "serves no more".to_owned(),
        "client_evicted" => format!("evicts {}, which was fenced or is missing", other("client")),
        "evicted" => "was evicted while it did not answer".to_owned(),
        "plain_client" => "is a plain client: there are enough voters".to_owned(),
        "voter" => "is a voter now: a place was free".to_owned(),
        "unmounting" => "begins to leave".to_owned(),
        "waiting_for_quorum" => format!("needs a server to leave: {}", votes()),
        "unmounted" => "has left".to_owned(),
        "error" => format!("reports: {}", event.text("message").unwrap_or_default()),
        _ => return None,
    })
}

/// What the host of these events is at the end of them, in a word or two.
pub(crate) fn role(records: &[&Record], votes: bool) -> &'static str {
    let known = records.iter().rev().find_map(|record| {
        let event = &record.event;
        Some(match event.text("event")? {
            "started" => "mounts",
            "connected" if event.text("server_rid") == event.rid.as_deref() => "serves",
            "connected" if votes => "voter",
            "connected" => "client",
            "disconnected" | "gave_up" | "stopped_serving" | "superseded" => "has no server",
            "asking" => "asks for votes",
            "elected" | "sealed" | "fenced" | "silenced" => "is elected",
            "fencing" | "fence_failed" => "fences",
            "serving" | "recovered" => "serves",
            "leading" => "leads",
            "following" => "follows",
            "no_heartbeat" | "stepped_down" => "has no leader",
            "unmounting" | "waiting_for_quorum" => "leaves",
            "unmounted" => "has left",
            "evicted" => "is evicted",
            _ => return None,
        })
    });
    known.unwrap_or("boots")
}
