//! While a leader runs, other voters only probe the shared device, and clients do not access it.

use std::io::Write;
use std::thread;
use std::time::Duration;

use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, IMAGE_BYTES, NodeId};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::skipped;

use crate::common::support::{binary, dir, leader};

/// How long all nodes are watched.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);

/// How often the watch is repeated if an event disturbs it. On a busy machine, a voter may lose its
/// server for long enough to ask for another one.
const ATTEMPTS: u32 = 10;

/// Limit for a server without new clients. It looks at the doorbell about once a second, and
/// sometimes makes a reseal write. Four blocks twice a second is more than that.
const SERVER_BYTES_PER_SECOND: u64 = 2 * 4 * 4096;

/// Another voter reads both copies of the superblock every 5 s. Every 10 s it reads them once more, and reads
/// and writes one free block. The kernel also charges it for the blocks of the filesystem that this write
/// changes, such as the image's inode.
const VOTER_BYTES: u64 = (6 + 6) * 4096;

#[test]
#[ignore = "needs an idle machine"]
fn idle_cluster_does_almost_no_io() -> Result<()> {
    let mut cluster = Cluster::unformatted(binary(), dir(), "idle")?;
    // The image is written in full. Reading a hole of a sparse file would not count as storage I/O.
    let mut image = std::fs::File::create(cluster.image()).during("creating the image")?;
    for _ in 0..IMAGE_BYTES >> 20 {
        image.write_all(&[0; 1 << 20]).during("filling the image")?;
    }
    image.sync_all().during("filling the image")?;
    cluster.tool().format(2, None)?;
    let mut ids = Vec::new();
    for name in ["idle0", "idle1", "idle2"] {
        ids.push(cluster.voter(name)?);
    }
    ids.push(cluster.client("idle-client")?);
    cluster.wait_connected(&ids, Mark::START)?;
    for _ in 0..ATTEMPTS {
        // Let post-election work finish: a last vote, a reseal, and the client table once more after W.
        thread::sleep(Duration::from_secs(8));
        let from = cluster.log().mark();
        let server = leader(&cluster)?;
        if cluster.get(server).storage_bytes()?.0 == 0 {
            skipped::note("idle I/O", "the kernel does not count this file system's reads");
            return Ok(());
        }
        let before = io_bytes(&cluster, &ids)?;
        thread::sleep(OBSERVATION_TIME);
        let after = io_bytes(&cluster, &ids)?;
        if cluster.log().since(from).is_empty() {
            return check_io_limits(&cluster, server, &ids, &before, &after);
        }
    }
    Err(cluster.failed("never were all of them left alone"))
}

/// Bytes that each node has read and written so far.
fn io_bytes(cluster: &Cluster, ids: &[NodeId]) -> Result<Vec<(u64, u64)>> {
    ids.iter().map(|&id| cluster.get(id).storage_bytes()).collect()
}

fn check_io_limits(
    cluster: &Cluster,
    server: NodeId,
    ids: &[NodeId],
    before: &[(u64, u64)],
    after: &[(u64, u64)],
) -> Result<()> {
    for (&id, (before, after)) in ids.iter().zip(before.iter().zip(after)) {
        let moved = (after.0 - before.0) + (after.1 - before.1);
        let limit = if id == server {
            SERVER_BYTES_PER_SECOND * OBSERVATION_TIME.as_secs()
        } else if Some(&id) == ids.last() {
            0
        } else {
            VOTER_BYTES
        };
        println!(
            "{}: {moved} bytes in {OBSERVATION_TIME:?}, at most {limit}",
            cluster.name(id)
        );
        ensure(moved <= limit, || {
            format!(
                "{} moved {moved} bytes, at most {limit} expected",
                cluster.name(id)
            )
        })?;
    }
    Ok(())
}
