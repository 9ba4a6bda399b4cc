//! Clusters of released programs, upgraded as an operator would do it.

use std::path::{Path, PathBuf};

use ostrakon_harness::cargo::{build, cargo};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::processes::succeed;
use ostrakon_harness::released::{self, FIRST_LAYOUT, VERSION_0_1_0};
use ostrakon_released::Trial;

pub(crate) fn check() -> Result<()> {
    let (old, new) = (build_commit(VERSION_0_1_0)?, build("ostrakon", false)?);
    store_host_by_host(&old, &new)?;
    service_on_both(&old, &new)?;
    first_layout(&build_commit(FIRST_LAYOUT)?, &new)
}

fn build_commit(commit: &str) -> Result<PathBuf> {
    let sources = released::sources(commit)?;
    succeed(cargo("build --locked --package ostrakon-linux --target-dir target").current_dir(&sources))?;
    Ok(sources.join("target/debug/ostrakon"))
}

/// Each release takes over from a killed leader of the other, and serves the clients of both.
fn store_host_by_host(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store")?;
    let mut leader = trial.elect(1)?.1.mount;
    let client = trial.start(trial.command("mount IMAGE --json"))?;
    let mut puts = 0;
    for successor in [new, old, new] {
        successor.clone_into(&mut trial.program);
        let standby = trial.voter("mount IMAGE")?;
        trial.wait(standby, Kind::Connected)?;
        let mark = trial.cluster.log().mark();
        trial.cluster.kill(std::mem::replace(&mut leader, standby))?;
        trial.cluster.wait_settled(&[leader, client], mark)?;
        for program in [old, new] {
            program.clone_into(&mut trial.program);
            puts += 1;
            trial.run(&format!("kv put IMAGE key{puts} value"))?;
            has_keys(&trial, puts)?;
        }
    }
    trial.leave(&[client, leader])?;
    trial.run("upgrade IMAGE")?;
    trial.elect(2)?;
    has_keys(&trial, puts)
}

fn has_keys(trial: &Trial, expected: u32) -> Result<()> {
    let found = trial.run("kv get IMAGE key --prefix --count")?;
    ensure(found == expected.to_string(), || {
        format!("found {found} keys, expected {expected}")
    })
}

/// The commands of each release move a service to a host of each release.
fn service_on_both(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 1")?;
    let image = trial.cluster.image().display();
    trial.write(
        "a.toml",
        format!("device = '{image}'\ndisk = ['none']\n[program]\nexec = ['sleep', '600']\n"),
    )?;
    let mut hosts = Vec::new();
    for (node, program) in [("old", old), ("new", new)] {
        program.clone_into(&mut trial.program);
        let host = trial.voter(&format!("run a.toml --node {node} --events /dev/stdout"))?;
        hosts.push(trial.wait(host, Kind::Connected)?.mount);
    }
    for (program, node) in [(old, "new"), (old, "old"), (new, "new"), (new, "old")] {
        program.clone_into(&mut trial.program);
        trial.run(&format!("move a.toml {node}"))?;
        let status = trial.run("status a.toml")?;
        ensure(
            status.contains(&format!("on {node} for")) && !status.contains("differ"),
            || format!("expected the service on {node}, and equal files:\n{status}"),
        )?;
    }
    trial.leave(&hosts)
}

fn first_layout(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 2")?;
    let (voters, before) = trial.elect(2)?;
    new.clone_into(&mut trial.program);
    ensure(trial.run("upgrade IMAGE").is_err(), || {
        "a mounted volume was converted".to_owned()
    })?;
    trial.leave(&voters)?;
    trial.run("upgrade IMAGE")?;
    let (before, after) = (before.event.term, trial.elect(2)?.1.event.term);
    ensure(after > before, || {
        format!("term {after:?} follows term {before:?}")
    })?;
    old.clone_into(&mut trial.program);
    ensure(trial.status().is_err(), || {
        "the first release opens a converted volume".to_owned()
    })
}
