//! Locks and lease lists between the commands of two releases, under a leader of either.

use std::fs;
use std::path::Path;
use std::process::Child;

use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::wait::retry;
use ostrakon_released::Trial;

/// Notes its token at its start and its end. It ends once the file `gate` exists.
const JOB: &str = "echo $OSTRAKON_LOCK_TOKEN >>tokens
until [ -e gate ]; do sleep 0.01; done
echo $OSTRAKON_LOCK_TOKEN >>tokens
";

/// More than fit into a short list.
const LEASED_KEYS: usize = 20;

pub(crate) fn check(leader: &Path, [old, new]: [&Path; 2]) -> Result<()> {
    let mut trial = Trial::new(leader)?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store")?;
    let voter = trial.voter("mount IMAGE")?;
    trial.wait(voter, Kind::Connected)?;
    trial.write("job", JOB)?;

    for (first, second) in [(old, new), (new, old)] {
        hand_over(&mut trial, first, second)?;
        list_keys(&mut trial, first)?;
    }
    trial.leave(&[voter])
}

fn start_job(trial: &mut Trial, program: &Path) -> Result<Child> {
    program.clone_into(&mut trial.program);
    let mut command = trial.command("lock IMAGE name -- sh job");
    command.spawn().during("starting a lock's command")
}

/// A holder excludes the other release, and then hands over to waiters of both.
fn hand_over(trial: &mut Trial, holder: &Path, other: &Path) -> Result<()> {
    let tokens = trial.write("tokens", "")?;
    let read_tokens = || -> Result<Vec<u64>> {
        let text = fs::read_to_string(&tokens).during("reading the tokens")?;
        Ok(text.lines().filter_map(|line| line.parse().ok()).collect())
    };

    let mut jobs = vec![start_job(trial, holder)?];
    retry("the first job", || ensure(read_tokens()?.len() == 1, String::new))?;
    for program in [other, holder, other] {
        jobs.push(start_job(trial, program)?);
    }
    let refused = trial.command("lock IMAGE name --no-wait -- true").status();
    let refused = refused.during("trying the lock")?;

    let gate = trial.write("gate", "")?;
    for job in &mut jobs {
        let status = job.wait().during("waiting for a job")?;
        ensure(status.success(), || format!("a job has ended with {status}"))?;
    }
    fs::remove_file(gate).during("removing the gate")?;

    ensure(refused.code() == Some(7), || {
        format!("--no-wait has ended with {refused}")
    })?;
    let found = read_tokens()?;
    let is_serial = found.len() == 2 * jobs.len() && found.chunks(2).all(|job| job[0] == job[1]);
    let is_rising = found.iter().step_by(2).is_sorted_by(|one, next| one < next);
    ensure(is_serial && is_rising, || {
        format!("found the tokens {found:?}, expected a rising pair for each job")
    })
}

fn list_keys(trial: &mut Trial, program: &Path) -> Result<()> {
    program.clone_into(&mut trial.program);
    let lease = trial.run("kv lease grant IMAGE 1h")?;
    let keys: Vec<_> = (0..LEASED_KEYS).map(|number| format!("key{number:02}")).collect();
    for key in &keys {
        trial.run(&format!("kv put IMAGE {key} value --lease {lease}"))?;
    }

    let found = trial.run(&format!("kv lease keys IMAGE {lease}"))?;
    ensure(found.lines().eq(&keys), || format!("found the keys {found}"))?;
    let leases = trial.run("kv lease list IMAGE")?;
    ensure(leases.contains(&lease), || format!("{lease} is not in {leases}"))
}
