//! Cross-compiles the probe, a dummy firmware, into the static library that `program.rs` measures. Also
//! lists the targets and the firmware variants.

use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::cargo::{cargo, workspace};

use crate::Result;

/// The bare-metal targets: three 32-bit and two 64-bit.
pub(crate) const TARGETS: [&str; 5] = [
    "thumbv7em-none-eabi",
    "thumbv6m-none-eabi",
    "riscv32imac-unknown-none-elf",
    "aarch64-unknown-none",
    "x86_64-unknown-none",
];

/// The target that has budgets. `--check` measures only this one, because each build is slow.
pub(crate) const BUDGET_TARGET: &str = TARGETS[0];

/// A firmware configuration, selected by the probe's Cargo features.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Variant {
    /// A node that votes, and can lead up to eight clients.
    Voter,
    /// The same, called from C.
    VoterFromC,
    /// A node that does not vote.
    Client,
    /// A voter without a network.
    Elector,
    /// The same, called from C.
    ElectorFromC,
    /// A voter with the store's server and client.
    VoterWithStore,
    /// A non-voting node with the store's client.
    ClientWithStore,
    /// A voter whose network is the kit's serial link.
    VoterWithLink,
    /// An elector on shared memory, with its format and its settings.
    ElectorOnSharedMemory,
    /// An elector that calls `open_or_format`.
    FormattingElector,
}

impl Variant {
    pub(crate) const ALL: [Self; 10] = [
        Self::Voter,
        Self::VoterFromC,
        Self::Client,
        Self::Elector,
        Self::ElectorFromC,
        Self::VoterWithStore,
        Self::ClientWithStore,
        Self::VoterWithLink,
        Self::ElectorOnSharedMemory,
        Self::FormattingElector,
    ];
    /// The variants that `--check` measures: those with a budget, and `VoterFromC`, which reuses the
    /// voter's build of core.
    pub(crate) const CHECKED: [Self; 5] = [
        Self::Elector,
        Self::ElectorOnSharedMemory,
        Self::Voter,
        Self::VoterFromC,
        Self::VoterWithStore,
    ];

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
            Self::ElectorOnSharedMemory => "elector on shared memory",
            Self::FormattingElector => "elector with formatting",
        }
    }

    /// Whether the table has a row for this target. Builds are slow, so the store, serial link,
    /// shared memory and formatting variants are measured only on `BUDGET_TARGET`.
    pub(crate) fn is_listed_for(self, target: &str) -> bool {
        target == BUDGET_TARGET
            || !matches!(
                self,
                Self::VoterWithStore
                    | Self::ClientWithStore
                    | Self::VoterWithLink
                    | Self::ElectorOnSharedMemory
                    | Self::FormattingElector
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
            Self::ElectorOnSharedMemory => "firmware,shared-memory",
            Self::FormattingElector => "firmware,format",
        }
    }
}

/// Builds the probe and returns its static library. `RUSTC_BOOTSTRAP` is set only to get the sizes
/// of stack frames from a stable compiler.
pub(crate) fn build_probe(target: &str, variant: Variant) -> Result<PathBuf> {
    // All variants share one directory, so common parts are built once. Each library overwrites the
    // previous one.
    let target_dir = workspace().join("target/size");
    let status = cargo("rustc")
        .env("RUSTC_BOOTSTRAP", "1")
        .args(["--quiet", "--package", "ostrakon-size-probe", "--lib"])
        .args(["--profile", "firmware", "--crate-type", "staticlib"])
        .args(["--features", variant.features(), "--target", target])
        .arg("--target-dir")
        .arg(&target_dir)
        .args(["--", "-Zemit-stack-sizes"])
        .status()?;
    if !status.success() {
        return Err(format!("the probe does not build for {target}").into());
    }
    Ok(target_dir.join(target).join("firmware/libostrakon_size_probe.a"))
}

/// The version of the compiler, on which the code size depends.
pub(crate) fn compiler_version() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("--version").output()?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.split_whitespace().nth(1).unwrap_or("unknown").to_owned())
}
