//! The disk hangs for several seconds, but the network must continue.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::node::Options;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_load::{Load, LoadOptions, sources};

const CLIENTS: usize = 50;

/// Longer than the silence that ends a connection (3 s). A loop that waits for its disk would lose
/// every client.
const STALL: Duration = Duration::from_secs(8);

/// Time limit of a disk operation. It is long enough for the stall, so that no operation fails.
const IO_TIMEOUT_MS: &str = "30000";

/// Longest duration of the test, so that it cannot hang.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "needs an idle machine"]
fn hung_disk_does_not_block_networking() -> Result<()> {
    let binary = binary_under_test();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut cluster = Cluster::format(binary, dir, "stalled-disk", 1)?;
    let stall = cluster.dir().join("stall");
    let stall_file = stall
        .to_str()
        .ok_or_else(|| Failure::new("a path in UTF-8"))?
        .to_owned();
    let options = ["--io-stall-file", &stall_file, "--io-timeout-ms", IO_TIMEOUT_MS];
    let addr = cluster.free_addr()?;
    let leader = cluster.mount("leader", Options::voter(addr).with(&options))?;
    cluster.wait_connected(&[leader], Mark::START)?;
    let other = cluster.voter("other")?;
    cluster.wait_connected(&[other], Mark::START)?;
    let sources = sources(v4(cluster.ip())?, 2);
    let start_clients = |clients| {
        Load::start(LoadOptions {
            image: cluster.image().to_owned(),
            clients,
            sources: sources.clone(),
        })
    };
    let mounted = start_clients(CLIENTS)?;
    mounted.wait_welcomed(0, Instant::now(), TEST_TIMEOUT)?;

    let from = cluster.log().mark();
    std::fs::write(&stall, "").map_err(|error| Failure::new(error.to_string()))?;
    let began = Instant::now();
    // The new client's record keeps the disk busy from now on. A loop that waits for the disk would stall.
    let newcomer = start_clients(1)?;
    std::thread::sleep(STALL);
    let lost = mounted.losses();
    let welcomes = newcomer.welcomes();
    ensure(lost == 0, || {
        let words = format!("{lost} clients lost their connection while the disk hung");
        cluster.failed(&words).to_string()
    })?;
    ensure(welcomes == 0, || {
        "a record was durable on a disk that hangs".to_owned()
    })?;
    std::fs::remove_file(&stall).map_err(|error| Failure::new(error.to_string()))?;
    newcomer.wait_welcomed(0, began, TEST_TIMEOUT)?;
    ensure(mounted.losses() == 0, || {
        "clients lost their connection when the disk resumed".to_owned()
    })?;
    cluster.expect_undisturbed(from)
}

fn v4(ip: IpAddr) -> Result<Ipv4Addr> {
    match ip {
        IpAddr::V4(ip) => Ok(ip),
        IpAddr::V6(ip) => Err(Failure::new(format!("a cluster on {ip}, expected 127.x.x.x"))),
    }
}
