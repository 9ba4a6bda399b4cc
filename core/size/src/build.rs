//! Builds the probe for a target.

use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::cargo::{cargo, workspace};

use crate::Result;

/// Targets of firmware: three of 32 bits, two of 64.
pub(crate) const TARGETS: [&str; 5] = [
    "thumbv7em-none-eabi",
    "thumbv6m-none-eabi",
    "riscv32imac-unknown-none-elf",
    "aarch64-unknown-none",
    "x86_64-unknown-none",
];

/// The target that has budgets. `--check` measures only this one, because each build is slow.
pub(crate) const BUDGETED: &str = TARGETS[0];

/// The program that is built.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Variant {
    /// Client, voter, and server for eight clients.
    Voter,
    /// The same, called from C.
    VoterFromC,
    /// A plain client.
    Client,
    /// The election alone.
    Elector,
    /// The same, called from C.
    ElectorFromC,
    /// A voter that runs the store, and has a client of it.
    VoterWithStore,
    /// A plain client with a client of the store.
    ClientWithStore,
    /// A voter whose network is the kit's serial link.
    VoterWithLink,
}

impl Variant {
    pub(crate) const ALL: [Self; 8] = [
        Self::Voter,
        Self::VoterFromC,
        Self::Client,
        Self::Elector,
        Self::ElectorFromC,
        Self::VoterWithStore,
        Self::ClientWithStore,
        Self::VoterWithLink,
    ];
    /// The variants that `--check` measures. The third needs no further build of core.
    pub(crate) const CHECKED: [Self; 4] =
        [Self::Elector, Self::Voter, Self::VoterFromC, Self::VoterWithStore];

    /// The name in the table.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter, 8 clients",
            Self::VoterFromC => "voter from C",
            Self::Client => "plain client",
            Self::Elector => "elector",
            Self::ElectorFromC => "elector from C",
            Self::VoterWithStore => "voter with store",
            Self::ClientWithStore => "plain client with store",
            Self::VoterWithLink => "voter with serial link",
        }
    }

    /// Whether the table has a row for this target. Builds are slow, so the last three have one.
    pub(crate) fn is_listed_for(self, target: &str) -> bool {
        target == BUDGETED
            || !matches!(
                self,
                Self::VoterWithStore | Self::ClientWithStore | Self::VoterWithLink
            )
    }

    const fn features(self) -> &'static str {
        match self {
            Self::Voter => "firmware,voter",
            Self::VoterFromC => "firmware,voter,c",
            Self::Client => "firmware,client",
            Self::Elector => "firmware",
            Self::ElectorFromC => "firmware,c",
            Self::VoterWithStore => "firmware,voter,store",
            Self::ClientWithStore => "firmware,store",
            Self::VoterWithLink => "firmware,voter,link",
        }
    }
}

/// Builds the probe and returns its static library. `RUSTC_BOOTSTRAP` is set only to get the sizes
/// of stack frames from a stable compiler.
pub(crate) fn probe(target: &str, variant: Variant) -> Result<PathBuf> {
    // All variants share one directory, so common parts are built once. Each library overwrites the
    // previous one.
    let folder = workspace().join("target/size");
    let status = cargo("rustc")
        .env("RUSTC_BOOTSTRAP", "1")
        .args(["--quiet", "--package", "ostrakon-size-probe", "--lib"])
        .args(["--profile", "firmware", "--crate-type", "staticlib"])
        .args(["--features", variant.features(), "--target", target])
        .arg("--target-dir")
        .arg(&folder)
        .args(["--", "-Zemit-stack-sizes"])
        .status()?;
    if !status.success() {
        return Err(format!("the probe does not build for {target}").into());
    }
    Ok(folder.join(target).join("firmware/libostrakon_size_probe.a"))
}

/// The version of the compiler, on which the code size depends.
pub(crate) fn compiler() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("--version").output()?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.split_whitespace().nth(1).unwrap_or("unknown").to_owned())
}
