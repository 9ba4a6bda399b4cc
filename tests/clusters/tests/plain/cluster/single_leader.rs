//! There must never be two leaders, whatever voters do.

use std::thread;
use std::time::Duration;

use ostrakon_core::bounds::VOTERS_MAX;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::{Result, ensure};

use super::watch::Watch;
use crate::common::support::{Rng, leader, volume, without};

/// Addresses for voters, chosen before they start, so that the watch can connect to them.
fn addresses(cluster: &Cluster, count: usize) -> Result<Vec<std::net::SocketAddr>> {
    (0..count).map(|_| cluster.free_addr()).collect()
}

/// Twice the quorum count. So two pairs of voters could each elect one of them.
#[test]
fn four_voters_with_quorum_two_never_have_two_leaders() -> Result<()> {
    let mut cluster = volume("four", 2)?;
    let ports = addresses(&cluster, 4)?;
    let watch = Watch::start(cluster.tool(), ports.clone());
    let mut ids: Vec<NodeId> = Vec::new();
    for (number, &port) in ports.iter().enumerate() {
        ids.push(cluster.mount(&format!("four{number}"), Options::voter(port))?);
    }
    let mut survivors = cluster.wait_survivors(&ids, Mark::START)?;
    for round in 0..4 {
        let old = leader(&cluster)?;
        let from = cluster.log().mark();
        cluster.kill(old)?;

        // The voter restarts during the election that its death has caused, and so does a rival that it had fenced.
        for (number, id) in ids.iter_mut().enumerate() {
            if *id == old || !survivors.contains(id) {
                *id = cluster.mount(&format!("again{round}-{number}"), Options::voter(ports[number]))?;
            }
        }
        watch.await_polls(3);
        survivors = cluster.wait_survivors(&ids, from)?;
    }
    watch.finish()?;
    // The nodes' own events are counted, because the watch may miss a server that was killed soon.
    let servers = terms_of_servers_grow(&cluster)?;
    ensure(servers >= 5, || {
        format!("expected five servers one after the other, saw {servers}")
    })
}

/// A restarted voter has forgotten its vote. For the rules, each node is another voter.
#[test]
fn restarting_voter_never_causes_two_leaders() -> Result<()> {
    let mut rng = Rng::new();
    let mut cluster = volume("restarts", 2)?;
    let ports = addresses(&cluster, 3)?;
    let watch = Watch::start(cluster.tool(), ports.clone());
    let steady = [
        cluster.mount("steady0", Options::voter(ports[0]))?,
        cluster.mount("steady1", Options::voter(ports[1]))?,
    ];
    let mut restarting = cluster.mount("restless", Options::voter(ports[2]))?;
    for round in 0..20 {
        thread::sleep(Duration::from_millis(20 + rng.below(400)));
        cluster.kill(restarting)?;
        watch.await_polls(1);
        restarting = cluster.mount(&format!("restless{round}"), Options::voter(ports[2]))?;
    }
    cluster.wait_connected(&[steady[0], steady[1], restarting], Mark::START)?;
    watch.finish()?;
    terms_of_servers_grow(&cluster).map(|_| ())
}

/// Checks the nodes' events: each server must have a higher ballot than all servers before it.
/// Returns the number of servers.
fn terms_of_servers_grow(cluster: &Cluster) -> Result<usize> {
    use ostrakon_harness::cluster::event::Kind;

    let mut servers = 0;
    let mut before = None;
    for record in cluster.log().since(Mark::START) {
        if record.event.kind == Kind::Serving {
            let ballot = (record.event.term, record.event.rid.clone());
            ensure(before.as_ref() < Some(&ballot), || {
                format!("{before:?} served, then {ballot:?}")
            })?;
            before = Some(ballot);
            servers += 1;
        }
    }
    Ok(servers)
}

/// So many voters load the machine.
mod timed {
    use super::*;

    /// More voters than the seal allows for (A5) start at once. The leader is then frozen, twice.
    #[test]
    #[ignore = "needs an idle machine"]
    fn excess_voters_never_cause_two_leaders() -> Result<()> {
        let mut cluster = volume("crowd", 2)?;
        let mut ids = (0..VOTERS_MAX + 4)
            .map(|number| cluster.voter(&format!("crowd{number}")))
            .collect::<Result<Vec<_>>>()?;
        ids = cluster.wait_survivors(&ids, Mark::START)?;
        let status = cluster.wait_status(TEST_TIMEOUT, "all records", |status| {
            status.clients.len() == ids.len()
        })?;
        ensure(status.voters() == VOTERS_MAX.min(ids.len()), || {
            format!("expected {VOTERS_MAX} admitted voters: {status:?}")
        })?;
        for _ in 0..2 {
            let old = leader(&cluster)?;
            let from = cluster.log().mark();
            cluster.get_mut(old).freeze()?;
            ids = cluster.wait_survivors(&without(&ids, old), from)?;
            ensure(!cluster.get(old).is_running(), || {
                cluster.failed("the frozen leader was not fenced").to_string()
            })?;
        }
        terms_of_servers_grow(&cluster).map(|_| ())
    }
}
