//! Human-readable descriptions of cluster events.

use std::time::Duration;

use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::{Cluster, NodeId};

/// A line that describes what happened at a time after the start.
pub(crate) fn line(time: Duration, message: &str) -> String {
    format!("   {:7.3} s  {message}", time.as_secs_f32())
}

/// The name of a node's host. The name of the node may have a numeric suffix.
pub(crate) fn host(cluster: &Cluster, node: NodeId) -> &str {
    cluster.name(node).split(' ').next().unwrap_or_default()
}

/// Describes an event. `None` if it is not worth showing to a user.
pub(crate) fn event(cluster: &Cluster, record: &Record) -> Option<String> {
    let event = &record.event;
    let other = |field| {
        let node = event.text(field).and_then(|rid| cluster.by_rid(rid));
        node.map_or("an earlier host", |node| host(cluster, node))
    };
    let number = |field: &str| event.object[field].as_u64().unwrap_or_default();
    let votes = || format!("votes: {}, needed: {}", number("votes"), number("needed"));
    let term = number("term");
    Some(match event.text("event")? {
        "started" => "joins the cluster".to_owned(),
        "connected" if event.text("server_rid") == event.rid.as_deref() => return None,
        "connected" => format!("is connected to {}", other("server_rid")),
        "disconnected" => format!("has lost its leader {}", other("server_rid")),
        "asking" => format!("cannot reach a leader, and calls an election ({})", votes()),
        "elected" => format!("is elected for term {term}"),
        "sealed" => "has recorded its election on disk, where every host can see it".to_owned(),
        "gave_up" => format!("gives up its candidacy for term {term}"),
        "fencing" => format!(
            "is fencing {}, so that it can no longer write",
            other("victim_rid")
        ),
        "fenced" => format!("knows that {} is fenced", other("victim_rid")),
        "silenced" => format!("knows that {} can no longer write", other("victim_rid")),
        "fence_failed" => format!("could not fence {}, and retries", other("victim_rid")),
        "serving" => format!("serves as the leader of term {term}"),
        "leading" => format!("leads in term {term}"),
        "following" => format!("sees the heartbeat of {} on the disk", other("server_rid")),
        "no_heartbeat" => "no longer sees a heartbeat".to_owned(),
        "stepped_down" => "steps down".to_owned(),
        "switched_off" => "is powered off by the power switch".to_owned(),
        "superseded" => format!("is replaced by {}", other("by_rid")),
        "stopped_serving" => "stops serving".to_owned(),
        "client_evicted" => format!("evicts {}, which was fenced or is missing", other("client")),
        "evicted" => "was evicted while unresponsive".to_owned(),
        "plain_client" => "is a non-voting client: the voter limit is reached".to_owned(),
        "voter" => "is now a voter: a slot became free".to_owned(),
        "unmounting" => "is shutting down".to_owned(),
        "waiting_for_quorum" => format!("needs a leader to shut down ({})", votes()),
        "unmounted" => "has left".to_owned(),
        "error" => format!("reports: {}", event.text("message").unwrap_or_default()),
        _ => return None,
    })
}

/// The host's role after these events, in a word or two.
pub(crate) fn role(records: &[&Record], votes: bool) -> &'static str {
    let known = records.iter().rev().find_map(|record| {
        let event = &record.event;
        Some(match event.text("event")? {
            "started" => "joins",
            "connected" if event.text("server_rid") == event.rid.as_deref() => "serves",
            "connected" if votes => "voter",
            "connected" => "client",
            "disconnected" | "gave_up" | "stopped_serving" | "superseded" => "has no leader",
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
