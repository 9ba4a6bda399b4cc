//! `cargo xtask scsi campaign`: random faults, while a program writes to a real filesystem.

mod plan;
mod proxy;
mod round;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::Result;
use ostrakon_harness::rng::Rng;

use crate::lab;
use plan::{Fence, Setup};
use round::Round;

/// After this time a round begins no more faults.
const ROUND: Duration = Duration::from_secs(6 * 60);

/// Injects random faults while the leader's program writes to ext4 or XFS.
///
/// Each round has its own seed, which chooses the fence, the filesystem, the paths and the faults.
/// The timing differs from run to run. The campaign fails if the target sees a write of an earlier
/// leader, if a durable record is lost, if the filesystem is corrupt, or if no leader is elected.
#[derive(clap::Args)]
pub(super) struct Options {
    /// How long to inject faults
    #[arg(long, default_value_t = 12)]
    minutes: u64,
    /// The seed of the first round. Each further round has the next one
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Use this fence in all rounds
    #[arg(long)]
    fence: Option<Fence>,
}

/// The counts of a round.
#[derive(Default)]
struct Counts {
    by_name: BTreeMap<String, usize>,
    longest_recovery: Duration,
}

impl Counts {
    fn add(&mut self, name: &str, count: usize) {
        *self.by_name.entry(name.to_owned()).or_default() += count;
    }
}

pub(super) fn run(options: &Options, lab_setup: &lab::Setup, ostrakon: &Path) -> Result<()> {
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    let mut seed = options.seed;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        let started_at = Instant::now();
        let mut rng = Rng::new(seed);
        let mut counts = Counts::default();
        let setup = Setup::choose(&mut rng, options.fence);
        println!("seed {seed}: {setup:?}");
        let round = Round::start(lab_setup, ostrakon, &setup, &mut counts)?;
        let played = round.play(&mut rng, left.min(ROUND));
        println!(
            "  {} s, longest recovery {} s, {:?}",
            started_at.elapsed().as_secs(),
            counts.longest_recovery.as_secs(),
            counts.by_name
        );
        played?;
        seed = seed.wrapping_add(1);
    }
    Ok(())
}
