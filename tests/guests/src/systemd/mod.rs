//! `cargo xtask guests`: the Debian package and the manual's setups, on real systemd, NFS and iSCSI.
//! See docs/internals/guests.md.

mod clients;
mod cluster;
mod image;
mod lab;
mod machine;
mod manual;
mod scenarios;
mod setups;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use clap::ValueEnum as _;
use ostrakon_harness::cargo::{build_with_gateway, target_dir};
use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{in_own_thread, is_installed};

use image::Image;
use lab::Lab;
use manual::Manual;
use scenarios::Scenario;

/// Installs the Debian package on guests with systemd, NFS and iSCSI, and checks that they recover from outages.
///
/// Each scenario boots two hosts and a NAS, and sets them up from the manual's text. No acknowledged write may be
/// lost. Needs root on Debian 12 for x86-64. The image and the logs are in target/guests.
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
}

pub(crate) fn run(options: &Options) -> Result<()> {
    check_requirements()?;
    let manual: Manual = Manual::read()?;
    let ostrakon: PathBuf = match &options.binary {
        Some(path) => path.canonicalize().during(path.display())?,
        None => build_with_gateway(true)?,
    };
    let dir: PathBuf = std::path::absolute(target_dir().join("guests")).during("finding target/guests")?;
    let scratch: Sandbox = Sandbox::create(&dir, "package")?;
    let _reaper: Reaper = Reaper::start(scratch.dir())?;
    let image: Image = Image::prepare(&dir.join("image"), scratch.dir(), &ostrakon)?;
    let mut chosen: Vec<Scenario> = Scenario::value_variants().to_vec();
    chosen.retain(|scenario| options.scenarios.is_empty() || options.scenarios.contains(scenario));

    let started_at: Instant = Instant::now();
    let (next, passed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.get().min(chosen.len()) {
            scope.spawn(|| {
                while let Some(&scenario) = chosen.get(next.fetch_add(1, Ordering::Relaxed)) {
                    if passes(scenario, &image, &manual, &dir.join("logs")) {
                        passed.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let (passed, total): (usize, usize) = (passed.into_inner(), chosen.len());
    println!(
        "{passed} of {total} scenarios passed in {:.0?}",
        started_at.elapsed()
    );
    ensure(passed == total, || {
        format!("{} of {total} scenarios failed", total - passed)
    })
}

/// Runs a scenario on new guests, and prints its result.
fn passes(scenario: Scenario, image: &Image, manual: &Manual, logs: &Path) -> bool {
    let value = scenario.to_possible_value().expect("no scenario is hidden");
    let name: &str = value.get_name();
    let (logs, started_at): (PathBuf, Instant) = (logs.join(name), Instant::now());
    let result: Result<()> = in_own_thread(|| scenario.run(Lab::start(name, image, &logs)?, manual));
    match &result {
        Ok(()) => println!("{name}: ok after {:.0?}", started_at.elapsed()),
        Err(failure) => println!("{name}: FAILED: {failure}\n{name}: see {}", logs.display()),
    }
    result.is_ok()
}

/// A missing requirement is a failure and not a skip, because a release depends on this command.
fn check_requirements() -> Result<()> {
    ensure(rustix::process::geteuid().is_root(), || {
        "the guests need namespaces and tap devices: run this as root".to_owned()
    })?;
    [
        ("mmdebstrap", "mmdebstrap"),
        ("debugfs", "e2fsprogs"),
        ("ip", "iproute2"),
        ("strip", "binutils"),
    ]
    .into_iter()
    .try_for_each(|(program, package)| {
        ensure(is_installed(program), || {
            format!("{program} is not in PATH: apt-get install {package}")
        })
    })
}
