//! Common parts of these tests.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) use ostrakon_harness::cargo::binary_under_test as binary;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, TEST_TIMEOUT};
use ostrakon_harness::failure::Result;
use ostrakon_harness::scratch;
use ostrakon_seeds::{SEED_VARIABLE, Selection};

/// A directory for clusters that need a real disk.
pub(crate) fn dir() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
}

/// A new volume that nobody has mounted.
pub(crate) fn volume(name: &str, quorum_count: u16) -> Result<Cluster> {
    Cluster::format(binary(), &scratch::dir(), name, quorum_count)
}

/// A new volume with voters. All are connected to one of them.
pub(crate) fn voters(name: &str, count: usize, quorum_count: u16) -> Result<(Cluster, Vec<NodeId>)> {
    let mut cluster = volume(name, quorum_count)?;
    let ids = (0..count)
        .map(|number| cluster.voter(&format!("voter{number}")))
        .collect::<Result<Vec<_>>>()?;
    cluster.wait_connected(&ids, Mark::START)?;
    Ok((cluster, ids))
}

/// The node that the device names as leader.
pub(crate) fn leader(cluster: &Cluster) -> Result<NodeId> {
    // For a moment there is no server, when one yields to another.
    let status = cluster.wait_status(TEST_TIMEOUT, "a server", |status| status.server_addr.is_some())?;
    let found = status
        .server
        .as_ref()
        .and_then(|server| cluster.by_rid(&server.rid));
    found.ok_or_else(|| cluster.failed(&format!("expected a server of ours; the device shows {status:?}")))
}

/// All of these nodes except one.
pub(crate) fn without(ids: &[NodeId], gone: NodeId) -> Vec<NodeId> {
    ids.iter().copied().filter(|&id| id != gone).collect()
}

/// Random numbers. Their seed is printed, so that a failing test shows it.
pub(crate) struct Rng(u64);

impl Rng {
    /// A new seed each time, or the first that `OSTRAKON_SEED` selects.
    pub(crate) fn new() -> Self {
        let seed = match Selection::from_env() {
            Some(selection) => selection.seeds().start,
            None => SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .map_or(1, |now| now.as_nanos() as u64),
        };
        println!("{SEED_VARIABLE}={seed}");
        Self(seed | 1)
    }

    /// Any number (xorshift64*).
    pub(crate) fn next_u64(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `limit`.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.next_u64() % limit
    }

    /// Random bytes.
    pub(crate) fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.next_u64().to_le_bytes()[7]).collect()
    }
}
