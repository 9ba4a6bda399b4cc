//! The sequential disk operations of a failover: the slope of its time over added disk latency.

use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, Fence, TEST_TIMEOUT};
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::Fault;

use super::system::{Setup, System};
use crate::report::{median, spread};
use crate::{Bench, server, voter};

/// Replicas stop using a witness whose latency reaches 20 ms.
const DELAYS: [Duration; 2] = [Duration::from_millis(4), Duration::from_millis(16)];

/// Lets the work after an election finish.
const SETTLE_TIME: Duration = Duration::from_secs(1);

const TEXT: &str = "\
From killing the leader until its successor serves, or until that one's store is ready. The operations are the slope
of that time over added disk latency.";

type Measure = fn(&Bench, Duration) -> Result<Vec<Duration>>;

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let setups: [(&str, Measure); 4] = [
        ("two seats", |bench, delay| {
            with_store(bench, Setup::OneDisk, delay)
        }),
        ("two replicas", |bench, delay| {
            with_store(bench, Setup::Replicas, delay)
        }),
        ("two fenced voters", |bench, delay| with_fence(bench, 2, delay)),
        ("three fenced voters", |bench, delay| with_fence(bench, 3, delay)),
    ];
    let [short, long] = DELAYS;
    let mut rows = Vec::new();
    for (name, measure) in setups {
        let fast = measure(bench, short)?;
        let slow = measure(bench, long)?;
        let operations = (median(&slow) - median(&fast)) / (long - short).as_millis() as f64;
        rows.push(vec![
            name.to_owned(),
            format!("{operations:.0}"),
            spread(&fast),
            spread(&slow),
        ]);
    }
    let [short, long] = DELAYS.map(|delay| format!("ms, at {} ms each", delay.as_millis()));
    let head = ["", "sequential operations", &short, &long];
    bench
        .report
        .table("Disk operations of a failover", TEXT, &head, &rows);
    Ok(())
}

fn with_store(bench: &Bench, setup: Setup, delay: Duration) -> Result<Vec<Duration>> {
    let mut system = System::start(bench, setup, delay)?;
    let mut times = Vec::new();
    for _ in 0..bench.rounds() {
        let leader = system.leader()?;
        std::thread::sleep(SETTLE_TIME);
        let from = system.cluster().log().mark();
        let killed = Instant::now();
        system.inject(leader, Fault::Kill)?;
        times.push(first(system.cluster(), &Kind::Other("store_ready".to_owned()), from)? - killed);
        system.restart(leader, Fault::Kill)?;
    }
    Ok(times)
}

fn with_fence(bench: &Bench, voters: u16, delay: Duration) -> Result<Vec<Duration>> {
    let mut cluster = Cluster::format(&bench.binary, &target_dir(), "bench", voters - 1)?;
    let delay = format!("--io-delay-ms={}", delay.as_millis());
    let mut joining = Vec::new();
    let mut times = Vec::new();
    for round in 0..bench.rounds() {
        for number in 0..if round == 0 { voters } else { 1 } {
            joining.push(voter(
                &mut cluster,
                &format!("voter{round}-{number}"),
                &Fence::Kill,
                &[&delay],
            )?);
        }
        cluster.wait_connected(&std::mem::take(&mut joining), Mark::START)?;
        std::thread::sleep(SETTLE_TIME);
        let (leader, _) = server(&cluster)?;
        let from = cluster.log().mark();
        let killed = Instant::now();
        cluster.get_mut(leader).kill()?;
        times.push(first(&cluster, &Kind::Serving, from)? - killed);
    }
    Ok(times)
}

/// When any node first reports such an event.
fn first(cluster: &Cluster, kind: &Kind, from: Mark) -> Result<Instant> {
    cluster.wait(from, TEST_TIMEOUT, "a successor", |record| {
        (record.event.kind == *kind).then_some(record.seen)
    })
}
