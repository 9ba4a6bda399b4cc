//! `ostrakon drill` without a service. Each leader writes a key, and the next one must have it.

use std::time::Instant;

use ostrakon_core::platform::time::Duration;

use super::print_status;
use super::replicas::await_in_sync;
use crate::cli::Exit;
use crate::cli::service::cluster::Cluster;
use crate::cli::service::drill::{say, seconds};
use crate::disk::Access;
use crate::kv::{Connection, Keys};
use crate::placement::roster::Role;
use crate::untrusted::printable;
use crate::{clock, entropy};

/// A key of the drill. It is deleted when this value is dropped.
struct TrialKey {
    store: Connection,
    key: String,
}

impl TrialKey {
    fn write(&self) -> Result<String, String> {
        let value = entropy::rid().to_string();
        match self.store.put(self.key.as_bytes(), value.as_bytes()) {
            Ok(_) => Ok(value),
            Err(error) => Err(format!("the key {} cannot be written: {error}", self.key)),
        }
    }

    fn read_back(&self, value: &str) -> Result<(), String> {
        match self.store.get(self.key.as_bytes()) {
            Ok(Some(entry)) if entry.value == value.as_bytes() => Ok(()),
            Ok(_) => Err(format!(
                "the new leader lacks the last write of {}. The hosts do not share one disk: stop the clients, and \
                 see docs/storage.md#shared-disks",
                self.key
            )),
            Err(error) => Err(format!("the key {} cannot be read: {error}", self.key)),
        }
    }
}

impl Drop for TrialKey {
    fn drop(&mut self) {
        if let Err(error) = self.store.delete(Keys::One(self.key.as_bytes())) {
            say(format!("the key {} may be left: {error}", self.key));
        }
    }
}

pub(in crate::cli::service) fn tour(cluster: &Cluster, patience: Duration) -> Result<(), Exit> {
    let outlook = print_status(cluster)?;
    if !outlook.works() {
        return Err(Exit::Down.because("the leader does not serve. Repair that before a drill"));
    }
    let refused = |why| Exit::Refused.because(printable(why));
    let is_replicated = cluster.open(Access::Read)?.mirror().is_some();
    let await_replicas = || match is_replicated {
        true => await_in_sync(cluster, patience).map(|()| ". Both replicas are in sync again"),
        false => Ok(""),
    };
    await_replicas().map_err(refused)?;
    let (roster, _) = cluster.caller().choose(None).map_err(refused)?;
    let open = || Connection::open(&cluster.device, clock::std_duration(patience));
    let store = outlook.has_store().then(open).transpose();
    let trial = store
        .map_err(|error| Exit::Failed.because(error))?
        .map(|store| TrialKey {
            store,
            key: format!("/ostrakon/drill/{}", entropy::rid()),
        });
    let others = roster
        .others()
        .map(|(_, voter)| voter)
        .filter(|voter| voter.role != Role::OnlyVotes);
    let mut failed = Vec::new();
    for voter in others.chain(roster.leading()) {
        let name = roster.name_of(voter);
        let step = step(cluster, &voter.addr.to_string(), trial.as_ref(), patience);
        let step = step.and_then(|done| Ok(done + await_replicas()?));
        if cluster.was_interrupted() {
            return Err(Exit::Failed.because("interrupted. `ostrakon status` shows who leads"));
        }
        failed.extend(step.is_err().then(|| name.clone()));
        say(format!(
            "move to {name}: {}",
            step.unwrap_or_else(|why| format!("failed: {why}"))
        ));
    }
    if !failed.is_empty() {
        let why = format!(
            "the drill has failed on {}. See `ostrakon status`",
            failed.join(", ")
        );
        return Err(Exit::Failed.because(printable(why)));
    }
    let home = roster.leading().map(|leader| roster.name_of(leader));
    say(format!(
        "Each host that the leader hears has led, and {} leads again",
        home.unwrap_or_default()
    ));
    Ok(())
}

/// Hands over to one voter, and says how that went.
fn step(
    cluster: &Cluster,
    addr: &str,
    trial: Option<&TrialKey>,
    patience: Duration,
) -> Result<String, String> {
    let caller = cluster.caller();
    let (roster, target) = caller.choose(Some(addr))?;
    if target == roster.leader {
        return Ok("it leads already".to_owned());
    }
    let written = trial
        .map(|trial| Ok::<_, String>((trial, trial.write()?)))
        .transpose()?;
    let begun = Instant::now();
    caller.hand_over(&roster, target, patience)?;
    let Some((trial, value)) = written else {
        return Ok(seconds(begun, Instant::now()));
    };
    trial.read_back(&value)?;
    Ok(format!(
        "{}, and the key of the last leader was read back there",
        seconds(begun, Instant::now())
    ))
}
