//! Command-line tests of two replicas and a witness.
//!
//! - `abandoned`: the return of a replica that a promotion gave up.
//! - `commands`: setup, conversion, and what is refused.
//! - `growth`: both replicas grow online.
//! - `histories`: returned and restored disks.
//! - `losses`: lost, stale and corrupt devices.
//! - `paths`: a hung witness, swapped disks, locks, and planned moves.
//! - `promotion`: several promotions in turn.
//! - `rekey`: a new key for all three devices.
//! - `rescue`: the offline commands on corrupt, stale and failing devices.
//! - `resync`: rollbacks, restarts and split brain.
//! - `signals`: what `status`, `check`, `drill` and the metrics say.
//! - `undo_file`: a resync that waits for that file, and its directory.

mod abandoned;
mod commands;
mod growth;
mod histories;
mod losses;
mod paths;
mod promotion;
mod rekey;
mod rescue;
mod resync;
mod signals;
mod undo_file;

use std::process::Stdio;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::mirrored::Mirrored;
use ostrakon_harness::scratch;
use ostrakon_harness::wait::retry;

/// The gauges that only a voter with a replica has.
pub(crate) const GAUGES: [&str; 3] = [
    "ostrakon_copies",
    "ostrakon_swept_percent",
    "ostrakon_healed_blocks",
];

/// Hosts without devices. A short W lets a host lead again soon after its crash. The long silence
/// keeps a busy machine from causing a failover: a killed host closes its connections.
fn bare() -> Result<Mirrored> {
    let mut hosts = Mirrored::below(binary_under_test(), &scratch::dir(), None)?;
    "--io-timeout-ms 1500 --silence-ms 8000".clone_into(&mut hosts.options);
    Ok(hosts)
}

/// Two replicas with one key, and their leader.
pub(crate) fn paired() -> Result<(Mirrored, usize)> {
    let mut hosts = bare()?;
    hosts.create("16M")?;
    hosts.run(0, "kv put WITNESS town Athens")?;
    let leader = hosts.wait_until_in_sync()?;
    Ok((hosts, leader))
}

fn attempt(hosts: &Mirrored, host: usize, code: i32, line: &str, expected: &str) -> Result<()> {
    // A voter that should have been refused would run forever.
    let mut command = within(&["timeout", "--kill-after=1", "60"], &hosts.command(host, line));
    let output = command
        .stdout(Stdio::piped())
        .current_dir(hosts.cluster.dir())
        .output()
        .expect("the program runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure(
        output.status.code() == Some(code) && printed.contains(expected),
        || {
            format!(
                "{line}: expected {code} and {expected:?}, found {}: {printed}",
                output.status
            )
        },
    )
}

/// Checks the exit code of a line, and that its output has the expected text.
fn expect_output(hosts: &Mirrored, host: usize, code: i32, line: &str, expected: &str) -> Result<()> {
    // `status` waits only half a second for the witness, which a busy machine can exceed.
    let has_missed_witness =
        |output: &str| line.starts_with("status") && output.contains("hangs or cannot be read");
    let result = retry("a status that has read the witness", || {
        match attempt(hosts, host, code, line, expected) {
            Err(failure) if has_missed_witness(&failure.to_string()) => Err(failure),
            result => Ok(result),
        }
    });
    hosts.with_logs(result.flatten())
}

/// The same, but waits for the state.
fn await_output(hosts: &Mirrored, host: usize, code: i32, line: &str, expected: &str) -> Result<()> {
    hosts.with_logs(retry(expected, || attempt(hosts, host, code, line, expected)))
}

/// Kills both hosts as a power cut would: neither sees the other die and takes over.
fn kill_both(hosts: &mut Mirrored) -> Result<()> {
    (0..2).try_for_each(|host| hosts.process(host).freeze())?;
    (0..2).try_for_each(|host| hosts.kill(host))
}

fn has_town(hosts: &Mirrored, host: usize, town: &str) -> Result<()> {
    expect_output(hosts, host, 0, "kv get WITNESS town", town)
}
