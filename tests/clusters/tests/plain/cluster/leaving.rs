//! Tests in which nodes leave, must wait, or are not waited for.

use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, TEST_TIMEOUT};
use ostrakon_harness::failure::{Result, ensure};

use crate::common::support::{leader, volume, voters, without};

/// Waits until nobody is mounted and nobody serves.
fn at_rest(cluster: &Cluster) -> Result<()> {
    let status = cluster.status()?;
    ensure(
        status.clients.is_empty() && status.server.is_none() && status.server_addr.is_none(),
        || format!("expected a volume at rest; the device shows {status:?}"),
    )
}

fn all_leave(cluster: &mut Cluster, ids: &[NodeId]) -> Result<()> {
    let started = Instant::now();
    for &id in ids {
        cluster.get_mut(id).terminate()?;
    }
    for &id in ids {
        cluster.wait_clean_exit(id)?;
    }
    println!("all left after {:?}", started.elapsed());
    Ok(())
}

#[test]
fn killed_client_does_not_block_unmount() -> Result<()> {
    let (mut cluster, ids) = voters("killed-client", 2, 2)?;
    let client = cluster.client("client")?;
    cluster.wait_connected(&[client], Mark::START)?;
    cluster.kill(client)?;
    all_leave(&mut cluster, &ids)?;
    at_rest(&cluster)
}

#[test]
fn killed_voter_does_not_block_unmount() -> Result<()> {
    let (mut cluster, ids) = voters("killed-voter", 3, 2)?;
    let victim = without(&ids, leader(&cluster)?)[0];
    cluster.kill(victim)?;
    all_leave(&mut cluster, &without(&ids, victim))?;
    at_rest(&cluster)
}

#[test]
fn voters_needed_for_quorum_wait_for_client_to_leave() -> Result<()> {
    let (mut cluster, ids) = voters("client-holds", 2, 2)?;
    let client = cluster.client("client")?;
    cluster.wait_connected(&[client], Mark::START)?;
    for &id in &ids {
        cluster.get_mut(id).terminate()?;
    }
    thread::sleep(Duration::from_secs(1));
    for &id in &ids {
        ensure(cluster.get(id).is_running(), || {
            format!("{} left before the client did", cluster.name(id))
        })?;
    }
    all_leave(&mut cluster, &[client])?;
    for &id in &ids {
        cluster.wait_clean_exit(id)?;
    }
    at_rest(&cluster)
}

#[test]
fn clean_leader_exit_needs_no_fence() -> Result<()> {
    let (mut cluster, ids) = voters("resign", 3, 2)?;
    let old = leader(&cluster)?;
    let from = cluster.log().mark();
    let started = Instant::now();
    cluster.get_mut(old).terminate()?;
    cluster.wait_clean_exit(old)?;
    let connected = cluster.wait_connected(&without(&ids, old), from)?;
    println!("handed over after {:?}", connected.duration_since(started));
    let fencing = cluster.log().find(from, |record| {
        (record.event.kind == Kind::Fencing).then_some(record.node)
    });
    ensure(fencing.is_none(), || {
        "a leader that stopped cleanly was fenced".to_owned()
    })
}

#[test]
fn wait_for_quorum_can_be_cancelled() -> Result<()> {
    let mut cluster = volume("cancel", 2)?;
    let alone = cluster.voter("alone")?;
    cluster.rid(alone)?;
    thread::sleep(Duration::from_secs(1));
    all_leave(&mut cluster, &[alone])?;
    at_rest(&cluster)
}

#[test]
fn second_signal_forces_exit() -> Result<()> {
    let (mut cluster, ids) = voters("force", 2, 2)?;
    let last = without(&ids, leader(&cluster)?)[0];
    cluster.get_mut(last).terminate()?;
    // Two signals that are pending together count as one.
    cluster.wait_event(last, Kind::Unmounting, Mark::START)?;
    thread::sleep(Duration::from_millis(500));
    ensure(cluster.get(last).is_running(), || {
        "a voter left that was needed".to_owned()
    })?;
    cluster.get_mut(last).terminate()?;
    let status = cluster.get_mut(last).wait_exit(TEST_TIMEOUT)?;
    ensure(!status.success(), || {
        "a forced unmount leaves its record behind; that is no success".to_owned()
    })
}

#[test]
fn quorum_count_changes_only_while_nobody_is_mounted() -> Result<()> {
    let (mut cluster, ids) = voters("set-quorum", 2, 2)?;
    let output = cluster.tool().run("set-quorum-count", &["1"])?;
    ensure(!output.status.success(), || {
        "the quorum count was changed under two mounts".to_owned()
    })?;
    ensure(cluster.status()?.quorum_count == 2, || {
        "a refused change was made".to_owned()
    })?;
    all_leave(&mut cluster, &ids)?;
    let output = cluster.tool().run("set-quorum-count", &["1"])?;
    ensure(output.status.success(), || {
        format!("refused at rest: {}", String::from_utf8_lossy(&output.stderr))
    })?;
    ensure(cluster.status()?.quorum_count == 1, || {
        "the change was not made".to_owned()
    })?;
    let from = cluster.log().mark();
    let alone = cluster.voter("alone")?;
    cluster.wait_connected(&[alone], from).map(drop)
}
