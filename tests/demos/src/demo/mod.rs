//! `cargo xtask demo`: shows a cluster of real processes on one image file.

mod client;
pub(crate) mod etcd;
pub(crate) mod replicas;

use ostrakon_harness::cargo::{build_without_gateway, target_dir};
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::Result;

use crate::scenario::{Fault, Machine, Scenario};

/// Shows a cluster of real processes on one image file in the target directory.
///
/// Three voters and two non-voting clients share the image, and elect a leader. The leader is killed,
/// and later its successor is frozen. Then one voter leaves, and after it all the others. `ostrakon
/// status` and `ostrakon dump` verify each step on the device. After the build this takes less than
/// half a minute. The exit code is 0 only if every step passed.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run the etcd demo: two hosts serve an etcd client, and each leader in turn fails
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Run the replication demo: the store has two replicas, and each host in turn loses its disk
    #[arg(long, conflicts_with = "etcd")]
    pub(crate) copies: bool,
    /// Keep the directory with the image and each node's stderr
    #[arg(long)]
    keep: bool,
    /// Print every event of every node at the end
    #[arg(long)]
    verbose: bool,
}

impl Options {
    pub(crate) fn begin(&self, cluster: &mut Cluster) {
        if self.keep {
            println!("Files are kept in {}", cluster.keep_dir().display());
        }
    }

    pub(crate) fn end(&self, cluster: &Cluster) {
        if self.verbose {
            println!("\nAll events:\n{}", cluster.tail(usize::MAX));
        }
    }
}

/// Half the default, so that the audience does not wait long until a frozen leader is noticed.
pub(crate) const TIMES: [&str; 2] = ["--silence-ms", "2000"];

pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = Cluster::format(&build_without_gateway()?, &target_dir(), "demo", 2)?;
    let mut scenario = Scenario::new(cluster, &TIMES);
    options.begin(&mut scenario.cluster);
    let outcome = play(&mut scenario);
    options.end(&scenario.cluster);
    scenario.end(outcome)
}

fn play(scenario: &mut Scenario) -> Result<()> {
    for (name, votes) in [
        ("anna", true),
        ("bert", true),
        ("cleo", true),
        ("xaver", false),
        ("yves", false),
    ] {
        scenario.add(name, Machine::Linux, votes)?;
    }
    scenario.elect(
        "First election: three voters on a new volume, with a quorum of two",
        0..3,
    )?;
    scenario.elect("Two non-voting clients join and connect to the leader", 3..5)?;
    let killed = scenario.fail_over(Fault::Kill, true)?;
    scenario.rejoin(&killed)?;
    let frozen = scenario.fail_over(Fault::Freeze, true)?;
    scenario.thaw(&frozen)?;
    scenario.rejoin(&frozen)?;
    scenario.one_leaves()?;
    scenario.all_leave()
}
