//! The election while the store is under full load.

use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_core::bounds::REGION_BLOCKS;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::failure::{During, Result};
use ostrakon_linux::disk::{Access, AlignedBuffer};
use ostrakon_linux::offline::Volume;
use ostrakon_load::Puts;

use super::{PATIENCE, connect, percentiles};

pub(super) const TEXT: &str = "\
256 clients put, and nobody is killed. A thread reads the quorum region meanwhile.";

pub(super) const HEAD: [&str; 7] = [
    "store",
    "seconds",
    "puts",
    "failed",
    "read: median / p99 / longest, ms",
    "elections",
    "fences",
];

const CLIENTS: usize = 256;
const READ_PAUSE: Duration = Duration::from_millis(20);

pub(super) fn run(cluster: &mut Cluster, name: &str, puts: Puts, seconds: u64) -> Result<Vec<String>> {
    let (load, from) = (connect(cluster, CLIENTS)?, cluster.log().mark());
    let (mut reads, mut answered) = (Vec::new(), 0);
    load.set_puts(Some(puts));
    for second in 0..seconds {
        reads.extend(read_for_a_second(cluster.image())?);
        answered += load.forget_answers();
        // A fence has killed a voter. The next needless election takes two voters again.
        if cluster.mounts().iter().filter(|mount| mount.is_running()).count() < 2 {
            cluster.voter(&format!("soak{second}"))?;
        }
    }
    load.set_puts(None);
    let tally = load.wait_puts(PATIENCE)?;
    let records = cluster.log().since(from);
    load.leave(PATIENCE)?;
    let count = |kind| records.iter().filter(|record| record.event.kind == kind).count();
    Ok(vec![
        name.to_owned(),
        seconds.to_string(),
        (answered + tally.times.len()).to_string(),
        tally.failures.len().to_string(),
        percentiles(&mut reads, &[50, 99, 100]),
        count(Kind::Elected).to_string(),
        count(Kind::Fencing).to_string(),
    ])
}

/// The time of each read of the quorum region.
fn read_for_a_second(image: &Path) -> Result<Vec<Duration>> {
    let until = Instant::now() + Duration::from_secs(1);
    let volume = Volume::open(image, Access::Read).during("opening the volume")?;
    let (region, mut buffer) = (
        volume.state().geometry.region,
        AlignedBuffer::blocks(REGION_BLOCKS),
    );
    let mut times = Vec::new();
    while Instant::now() < until {
        std::thread::sleep(READ_PAUSE);
        let begun = Instant::now();
        let read = volume.device().read_at(region, buffer.bytes_mut());
        times.push(begun.elapsed());
        read.during("reading the quorum region")?;
    }
    Ok(times)
}
