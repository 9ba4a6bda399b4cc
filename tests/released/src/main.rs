//! `cargo xtask release`: the long checks of a release.

mod guides;
mod hidden;
mod installs;
mod mixed;
mod own_service;
mod reexports;
mod rust_api;
mod semver;
mod signatures;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use ostrakon_harness::cargo::cargo;
use ostrakon_harness::failure::{Result, exit};
use ostrakon_harness::processes::succeed;
use ostrakon_harness::released::{RELEASES, VERSION_0_8_0};

/// Checks that this release interoperates with earlier ones, and that it installs.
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
    /// The Rust API of the newest release is unchanged, with the items hidden since 0.8.0, and its examples
    /// compile. CI runs this one
    Api,
    /// The same for the releases before it, whose interfaces the newest one has kept
    OlderApi,
    /// The format commands of the newest release's guides make volumes that its firmware leads. CI runs this one too
    Guides,
    /// The same for the releases before it
    OlderGuides,
    /// Builds the released commits, and upgrades their clusters
    Mixed,
    /// cargo install --git
    Git,
    /// cargo package, and cargo install of its crates
    Crates,
    /// The allocator of docs/own-service.md, as a crate outside the workspace
    OwnService,
    /// The Debian package
    Debian,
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
        Check::Api => {
            // Later releases hide items that 0.8.0 has promised, so their own descriptions lack them.
            rust_api::check(&[RELEASES[0], VERSION_0_8_0])
        }
        Check::OlderApi => rust_api::check(&RELEASES[1..]),
        Check::Guides => guides::check(&RELEASES[..1]),
        Check::OlderGuides => guides::check(&RELEASES[1..]),
        Check::Mixed => mixed::check(),
        Check::Git => installs::check(installs::from_git),
        Check::Crates => installs::check(installs::from_crates),
        Check::OwnService => own_service::check(),
        Check::Debian => installs::check(installs::from_debian),
        Check::Cross => succeed(&mut cargo(
            "test -p ostrakon-c --test package cross_built -- --include-ignored",
        )),
        Check::Guests => succeed(&mut cargo("xtask guests")),
    }?;
    println!("{check:?}: ok");
    Ok(())
}
