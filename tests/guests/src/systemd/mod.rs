//! `cargo xtask guests`: the Debian package and the manual's setups, on real systemd, NFS and iSCSI.

mod clients;
mod cluster;
mod machines;
mod manual;
mod owners;
mod scenarios;
mod setups;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use clap::ValueEnum as _;
use ostrakon_harness::cargo::{build_with_gateway, target_dir};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::in_own_thread;

use crate::lab::{self, Hypervisor, Image, Scratch, Setup};
use manual::Manual;
use scenarios::Scenario;

type Lab = lab::Lab<3>;

/// Installs the Debian package on guests with systemd, NFS and iSCSI, and checks that they recover from outages.
///
/// Each scenario boots two hosts and a NAS, and sets them up from the manual's text. No acknowledged write may be
/// lost. While a device hangs, a command may take 15 s. A restart or shutdown may take 45 s, and a failover 75 s.
///
/// Needs root on Debian 12 for x86-64, with mmdebstrap, e2fsprogs, iproute2 and binutils. If User-Mode
/// Linux does not boot, it also needs qemu-system-x86. KVM is not required. The first run builds
/// target/guests/image. Delete it to get newer packages. target/guests/logs has each guest's journal, and
/// every command with its output.
///
/// A power cut loses a guest's page cache, but no write that has reached its virtual disk. The guests are
/// slow, so the printed times are not benchmarks. On a busy machine, use --jobs 1. No scenario uses the
/// default silence, or the default timeout of the replication link. `cargo xtask scsi` tests lost paths,
/// fence agents and watchdogs.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The scenarios to run (default: all)
    scenarios: Vec<Scenario>,
    /// The program `ostrakon` to package, with `ostrakon-etcd` beside it (default: a release build of this source)
    #[arg(long)]
    binary: Option<PathBuf>,
    /// How many scenarios run at once. Each needs about 3 GiB of memory
    #[arg(long, default_value = "2")]
    jobs: NonZeroUsize,
    /// What runs the guests (default: the first of these that boots)
    #[arg(long)]
    hypervisor: Option<Hypervisor>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    // A missing requirement is a failure and not a skip, because a release depends on this command.
    lab::check_requirements(&[("ip", "iproute2"), ("strip", "binutils")])?;
    let manual = Manual::read()?;
    let ostrakon = match &options.binary {
        Some(path) => path.canonicalize().during(path.display())?,
        None => build_with_gateway(true)?,
    };
    let dir = std::path::absolute(target_dir().join("guests")).during("finding target/guests")?;
    let scratch = Scratch::create(&dir, "package")?;
    let mut image = Image::build(None)?;
    image.files = machines::files(scratch.dir(), &ostrakon)?;
    let setup = Setup::choose(
        image,
        options.hypervisor,
        &[Hypervisor::Uml, Hypervisor::Kvm],
        false,
    )?;
    let mut chosen = Scenario::value_variants().to_vec();
    chosen.retain(|scenario| options.scenarios.is_empty() || options.scenarios.contains(scenario));

    let started_at = Instant::now();
    let next = AtomicUsize::new(0);
    let passed = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.get().min(chosen.len()) {
            scope.spawn(|| {
                while let Some(&scenario) = chosen.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if passes(scenario, &setup, &manual) {
                        passed.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let passed = passed.into_inner();
    let total = chosen.len();
    println!(
        "{passed} of {total} scenarios passed in {:.0?}",
        started_at.elapsed()
    );
    ensure(passed == total, || {
        format!("{} of {total} scenarios failed", total - passed)
    })
}

/// Runs a scenario on new guests, and prints its result.
fn passes(scenario: Scenario, setup: &Setup, manual: &Manual) -> bool {
    let value = scenario.to_possible_value().expect("no scenario is hidden");
    let name = value.get_name();
    let started_at = Instant::now();
    let result = in_own_thread(|| scenario.run(machines::start(setup, name)?, manual));
    match &result {
        Ok(()) => println!("{name}: ok after {:.0?}", started_at.elapsed()),
        Err(failure) => println!(
            "{name}: FAILED: {failure}\n{name}: see {}",
            lab::logs(name).display()
        ),
    }
    result.is_ok()
}
