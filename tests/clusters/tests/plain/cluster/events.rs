//! Tests of the events that every node reports.

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId};
use ostrakon_harness::failure::{Result, ensure};

use crate::common::support::{leader, voters, without};

/// Kinds of a node's events, in order.
fn kinds(cluster: &Cluster, id: NodeId) -> Vec<Kind> {
    let records = cluster.log().since(Mark::START);
    records
        .into_iter()
        .filter(|record| record.node == id)
        .map(|record| record.event.kind)
        .collect()
}

/// Whether these events come in this order. Others may be between them.
fn in_order(kinds: &[Kind], expected: &[Kind]) -> bool {
    let mut left = kinds.iter();
    expected.iter().all(|kind| left.any(|other| other == kind))
}

#[test]
fn events_cover_node_lifecycle() -> Result<()> {
    let (mut cluster, ids) = voters("events", 2, 1)?;
    let server = leader(&cluster)?;
    let other = without(&ids, server)[0];
    for id in [other, server] {
        cluster.get_mut(id).terminate()?;
        cluster.wait_clean_exit(id)?;
        cluster.wait_event(id, Kind::Unmounted, Mark::START)?;
    }
    let follower = [Kind::Started, Kind::Connected, Kind::Unmounting, Kind::Unmounted];
    let printed = kinds(&cluster, other);
    ensure(in_order(&printed, &follower), || {
        format!("expected {follower:?} of a follower; it printed {printed:?}")
    })?;
    let led = [
        Kind::Started,
        Kind::Elected,
        Kind::Sealed,
        Kind::Serving,
        Kind::Unmounting,
        Kind::StoppedServing,
        Kind::Unmounted,
    ];
    let printed = kinds(&cluster, server);
    ensure(in_order(&printed, &led), || {
        format!("expected {led:?} of a leader; it printed {printed:?}")
    })?;
    for record in cluster.log().since(Mark::START) {
        let complete = record.event.rid.as_ref().is_some_and(|rid| rid.len() == 16)
            && record.event.object["at_ms"]
                .as_u64()
                .is_some_and(|at_ms| at_ms > 0);
        ensure(complete, || {
            format!("an event without rid or at_ms: {}", record.event.object)
        })?;
    }
    Ok(())
}
