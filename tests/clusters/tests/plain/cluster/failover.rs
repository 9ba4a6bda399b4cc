//! Tests in which a leader is lost and the next one serves.

use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Fence, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::{Result, ensure};

use super::watch::Watch;
use crate::common::support::{Rng, leader, volume, voters, without};

#[test]
fn elections_complete_with_40_ms_disk_latency() -> Result<()> {
    let mut cluster = volume("slow-disk", 2)?;
    let started = Instant::now();
    let mut ids = Vec::new();
    for name in ["slow0", "slow1", "slow2"] {
        let options = Options::voter(cluster.free_addr()?).with(&["--io-delay-ms", "40"]);
        ids.push(cluster.mount(name, options)?);
    }
    let connected = cluster.wait_connected(&ids, Mark::START)?;
    println!("first election: {:?}", connected.duration_since(started));
    let old = leader(&cluster)?;
    let from = cluster.log().mark();
    let killed = Instant::now();
    cluster.kill(old)?;
    let connected = cluster.wait_connected(&without(&ids, old), from)?;
    println!("failover: {:?}", connected.duration_since(killed));
    Ok(())
}

#[test]
fn lease_replaces_fence_after_leader_kill() -> Result<()> {
    let mut cluster = volume("lease", 2)?;
    let mut ids = Vec::new();
    for name in ["lease0", "lease1", "lease2"] {
        let options = Options {
            fence: Some(Fence::Lease),
            ..Options::voter(cluster.free_addr()?)
        };
        ids.push(cluster.mount(name, options)?);
    }
    cluster.wait_connected(&ids, Mark::START)?;
    let old = leader(&cluster)?;
    let from = cluster.log().mark();
    let killed = Instant::now();
    cluster.kill(old)?;
    let connected = cluster.wait_connected(&without(&ids, old), from)?;
    println!("failover with a lease: {:?}", connected.duration_since(killed));
    let fencing = cluster.log().find(from, |record| {
        (record.event.kind == Kind::Fencing).then_some(record.node)
    });
    ensure(fencing.is_none(), || {
        "somebody without a fence asked for one".to_owned()
    })
}

#[test]
fn rejects_voter_without_fence_method() -> Result<()> {
    let mut cluster = volume("no-fence", 1)?;
    let options = Options {
        fence: None,
        ..Options::voter(cluster.free_addr()?)
    };
    let id = cluster.mount("unarmed", options)?;
    let status = cluster.get_mut(id).wait_exit(TEST_TIMEOUT)?;
    let printed = cluster.get(id).stderr();
    ensure(!status.success() && printed.contains("--fence"), || {
        format!("expected a refusal that names --fence; it exited with {status} and printed {printed:?}")
    })
}

/// These tests expect a failover within seconds.
mod timed {
    use super::*;

    /// Much more than a failover with a fast fence takes. The real time is printed.
    const FAILOVER_LIMIT: Duration = Duration::from_secs(5);

    #[test]
    #[ignore = "needs an idle machine"]
    fn client_reconnects_soon_after_leader_kill() -> Result<()> {
        let (mut cluster, mut ids) = voters("failover", 3, 2)?;
        let client = cluster.client("client")?;
        cluster.wait_connected(&[client], Mark::START)?;
        for round in 0..3 {
            let old = leader(&cluster)?;
            let ballot = cluster.status()?.server;
            let addr = cluster.get(old).options().server_addr;
            let from = cluster.log().mark();
            let killed = Instant::now();
            cluster.kill(old)?;
            ids = without(&ids, old);
            let served = cluster.wait_connected(&[client], from)?;
            let took = served.duration_since(killed);
            println!("round {round}: the client was served again after {took:?}");
            ensure(took < FAILOVER_LIMIT, || {
                format!("took {took:?}, at most {FAILOVER_LIMIT:?} expected")
            })?;
            let status = cluster.status()?;
            let named =
                ballot.is_some_and(|ballot| status.silent_up_to >= ballot && status.server > Some(ballot));
            ensure(named, || {
                format!("expected the killed one silenced and succeeded; the device shows {status:?}")
            })?;
            // The host must return, so that the next round has two votes.
            let returned = cluster.log().mark();
            let options = addr.map(Options::voter).unwrap_or_default();
            let id = cluster.mount(&format!("returned{round}"), options)?;
            cluster.wait_connected(&[id], returned)?;
            ids.push(id);
        }
        Ok(())
    }

    /// How long a leader is frozen: from a moment to long after its successor serves. With these times
    /// it is fenced after about five seconds.
    #[test]
    #[ignore = "needs an idle machine"]
    fn thawed_leader_never_causes_split_brain() -> Result<()> {
        let mut rng = Rng::new();
        let mut cluster = volume("thaw", 2)?;
        let ports = (0..3).map(|_| cluster.free_addr()).collect::<Result<Vec<_>>>()?;
        let voter = |port| Options::voter(port).with(&["--silence-ms", "1000"]);
        let mut ids = Vec::new();
        for &port in &ports {
            ids.push(cluster.mount(&format!("thaw{}", ids.len()), voter(port))?);
        }
        cluster.wait_connected(&ids, Mark::START)?;
        let watch = Watch::start(cluster.tool(), ports.clone());
        let mut fenced = 0;
        for round in 0..4 {
            let old = leader(&cluster)?;
            let from = cluster.log().mark();
            cluster.get_mut(old).freeze()?;
            thread::sleep(Duration::from_millis(rng.below(3_000) + 2_000 * round));
            // The process was not reaped yet. So its pid still belongs to it, even if it was fenced.
            cluster.get_mut(old).thaw()?;
            watch.await_polls(3);
            thread::sleep(Duration::from_secs(1));
            if !cluster.get(old).is_running() {
                fenced += 1;
                ids = without(&ids, old);
                let port = cluster.get(old).options().server_addr.unwrap_or(ports[0]);
                ids.push(cluster.mount(&format!("thaw-again{round}"), voter(port))?);
                cluster.wait_connected(&ids, from)?;
            }
            cluster.wait_status(TEST_TIMEOUT, "a server", |status| status.server_addr.is_some())?;
        }
        watch.finish()?;
        ensure(fenced > 0, || {
            cluster.failed("frozen for seconds, and never fenced").to_string()
        })
    }
}
