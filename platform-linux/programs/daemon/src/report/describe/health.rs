//! Log events about a host's health: a component ([`Part`]) that fails or recovers, store usage, the
//! state of the replicas, and the number of ready standbys.

use std::net::IpAddr;

use ostrakon_core::{Event, Rid};
use ostrakon_fence::FenceReport;
use ostrakon_host::{Copies, Fill, Part};
use serde_json::json;

use super::{Description, new_description};
use crate::report::names::Names;

pub(super) fn impaired(part: Part, why: Option<&str>) -> Description {
    if let Some(why) = why {
        return new_description("impaired", json!({ "part": part.name(), "message": why }), why);
    }

    let text = match part {
        Part::Link => "the link is up again",
        Part::Address => "the address is assigned again",
        Part::Route => "all must-reach addresses respond again",
        Part::Disk => "the shared disk works again",
        Part::SharedDisk => "the disk shows the leader's writes again",
        Part::Room => "the store has free space again, or this host no longer leads",
        Part::Copy => "the replica works again, or this host no longer leads",
        Part::Witness => "the witness works again",
        Part::Store => "this host can open the store again, or no longer leads",
        Part::Gateway => "the etcd gateway runs again",
        Part::Port => "no host reports this host's ports as unreachable any more",
        Part::Setup => "this host's setup no longer puts data at risk",
        Part::Other => "the component works again",
    };
    new_description("restored", json!({ "part": part.name() }), text)
}

pub(super) fn fill(fill: Option<Fill>) -> Description {
    let text = fill.map_or("this host does not serve the store".to_owned(), |fill| {
        format!("{}% of the store is used", fill.percent())
    });
    new_description("store_fill", json!({ "fill": fill }), text)
}

pub(super) fn outage(is_down: bool) -> Description {
    let text = if is_down {
        "the cluster has a leader, but serves no clients"
    } else {
        "the cluster serves clients again"
    };
    new_description("outage", json!({ "is_down": is_down }), text)
}

pub(super) fn store_damage(is_damaged: bool) -> Description {
    let text = if is_damaged {
        "the store has a corrupt page"
    } else {
        "the store has no page that is known to be corrupt"
    };
    new_description("store_damage", json!({ "is_damaged": is_damaged }), text)
}

pub(super) fn history_dropped(revisions: u64) -> Description {
    let text = format!(
        "the store has dropped history less than five minutes old for lack of space (revisions: \
         {revisions}), so paged lists and lagging watches may fail as compacted. Expand the store, or raise \
         --store-history if it is set: see docs/store.md#history"
    );
    new_description("history_dropped", json!({ "revisions": revisions }), text)
}

pub(super) fn client_quarantined(client: Rid, address: IpAddr, names: &Names) -> Description {
    let host = names.on_host(client);
    new_description(
        "client_quarantined",
        json!({ "client": client.to_string(), "address": address }),
        format!("client {client}{host} at {address} is lost, and keeps its resources until it is fenced"),
    )
}

pub(super) fn client_fence(address: IpAddr, report: &FenceReport, names: &Names) -> Description {
    let client = report.victim.rid;
    let (event, message) = match &report.how {
        Some(how) => ("client_fenced", how.to_string()),
        None => (
            "client_fence_failed",
            report.failures.join("; ").replace('\n', " / "),
        ),
    };
    let text = format!("client {client}{} at {address}: {message}", names.on_host(client));
    new_description(
        event,
        json!({ "client": client.to_string(), "address": address, "message": message }),
        text,
    )
}

pub(super) fn copies(copies: &Copies) -> Description {
    let obstacle = copies
        .obstacle
        .iter()
        .map(|why| format!(". This host cannot lead: {why}"));
    let healed = (copies.healed_blocks > 0).then(|| {
        format!(
            ". Blocks repaired from the other replica: {}",
            copies.healed_blocks
        )
    });

    let text = format!(
        "{copies}{}{}{}{}",
        (copies.resync_risk.iter())
            .chain(&copies.undo_obstacle)
            .map(|risk| format!(". Warning: {risk}"))
            .collect::<String>(),
        obstacle.into_iter().collect::<String>(),
        healed.unwrap_or_default(),
        copies
            .describe_exports()
            .map(|text| format!(". {text}"))
            .collect::<String>()
    );
    new_description("copies", json!(copies), text)
}

/// Describes one of core's health events. `None` for any other event.
pub(super) fn of_core(event: &Event) -> Option<Description> {
    Some(match event {
        Event::DiskReturned => impaired(Part::Disk, None),
        Event::DiskShared => impaired(Part::SharedDisk, None),
        Event::HandingOver => new_description(
            "handing_over",
            json!({ "to": "any other host" }),
            "to a host whose network works and that can serve",
        ),
        Event::Spares(spares) => new_description(
            "spares",
            json!({ "ready": spares.ready, "voting": spares.voting, "unknown": spares.unknown, "needed": spares.needed }),
            format!("standby voters ready: {} of {}", spares.ready, spares.needed),
        ),
        _ => return None,
    })
}
