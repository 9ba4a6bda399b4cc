//! `cargo xtask release`: the long checks of a release.

mod c_archives;
mod guides;
mod installs;
mod locks;
mod mixed;
mod own_service;
mod programs;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use ostrakon_harness::cargo::cargo;
use ostrakon_harness::failure::{Result, exit};
use ostrakon_harness::processes::succeed;

/// Checks that this release interoperates with the previous one, and that it installs.
///
/// The checks need the history of the repository. `git` and `crates` take the last commit.
#[derive(Parser)]
#[command(bin_name = "cargo xtask release")]
struct Options {
    /// The checks to run (default: all)
    checks: Vec<Check>,
}

#[derive(Clone, Copy, ValueEnum, Debug)]
enum Check {
    /// The previous release's examples, and the Rust and C blocks of its documentation, compile
    Api,
    /// The format commands of the previous release's guides make volumes that its firmware leads
    Guides,
    /// cargo xtask ci --for-release: the steps that a merge omits, and every test at its full size
    Ci,
    /// cargo xtask book: the manual builds as HTML, and its links work. Needs mdBook
    Book,
    /// Builds the previous release, and upgrades its clusters
    Mixed,
    /// cargo install --git
    Git,
    /// cargo package, and cargo install of its crates
    Crates,
    /// The allocator of docs/own-service.md, as a crate outside the workspace
    OwnService,
    /// The Debian package
    Debian,
    /// cargo xtask c-archives, and the C guide on those archives without Rust
    CArchives,
    /// cmake --install of the C library for s390x, and the example under QEMU
    Cross,
    /// cargo xtask guests: the Debian package on real systemd, NFS and iSCSI. Needs root
    Guests,
}

fn main() -> ExitCode {
    let Options { checks } = Options::parse();
    let checks = if checks.is_empty() {
        Check::value_variants()
    } else {
        &checks
    };
    exit(checks.iter().copied().try_for_each(run))
}

fn run(check: Check) -> Result<()> {
    match check {
        Check::Api => programs::check(),
        Check::Guides => guides::check(),
        Check::Ci => succeed(&mut cargo("xtask ci --for-release")),
        Check::Book => succeed(&mut cargo("xtask book")),
        Check::Mixed => mixed::check(),
        Check::Git => installs::check(installs::from_git),
        Check::Crates => installs::check(installs::from_crates),
        Check::OwnService => own_service::check(),
        Check::Debian => installs::check(installs::from_debian),
        Check::CArchives => c_archives::check(),
        Check::Cross => succeed(&mut cargo(
            "test -p ostrakon-c --test package cross_built -- --include-ignored",
        )),
        Check::Guests => succeed(&mut cargo("xtask guests")),
    }?;
    println!("{check:?}: ok");
    Ok(())
}
