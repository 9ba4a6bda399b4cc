//! The store in the script: images put, get, watch and lock, before and after a failover.

use std::collections::BTreeMap;
use std::time::Instant;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{During, Failure, Result, ensure};

use crate::scenario::{Fault, Lost, Scenario};

/// The watch is for the keys that begin with this text. These are all keys of the script.
const PREFIX: &str = "app/";
const LOCK: &str = "app/lock";

/// What the store has acknowledged so far.
pub(super) struct Ledger {
    /// The host that watches, and waits for the lock.
    watcher: usize,
    /// The revision at which the watch began.
    watched_from: u64,
    /// For each revision, the line that the watch must report.
    changes: BTreeMap<u64, String>,
    /// For each key, the line that a get must report.
    values: BTreeMap<String, String>,
}

/// Uses the store, cuts the power of the leader while it holds a lock, and checks the store again.
pub(super) fn across_power_cut(scenario: &mut Scenario) -> Result<(Lost, Ledger)> {
    let (leader, _) = scenario.leader()?;
    let others: Vec<usize> = (0..scenario.hosts.len()).filter(|&host| host != leader).collect();
    let watcher = *others.last().ok_or_else(|| Failure::new("no second host"))?;
    let mut ledger = Ledger::begin(scenario, leader, watcher)?;

    // These puts wait for the next leader. Some arrive there before the watcher does.
    let from = scenario.cluster.log().mark();
    let key = |scenario: &Scenario, host: usize| format!("{PREFIX}{}", scenario.hosts[host].name);
    let lost = scenario.fail_over_with(Fault::Kill, true, |scenario| {
        let put =
            |&host: &usize| scenario.send_command(host, &format!("put {} meanwhile", key(scenario, host)));
        others.iter().try_for_each(put)
    })?;

    scenario.step("The store has survived the failover");
    for &host in &others {
        let key = key(scenario, host);
        let revision = wait_revision(scenario, host, from, &format!("put {key}"))?;
        ledger.note_put(&key, revision, "meanwhile");
    }
    ledger.pass_lock_on(scenario, from)?;
    ledger.verify_watch(scenario)?;
    ledger.verify_values(scenario)?;
    Ok((lost, ledger))
}

/// The key and the value of an item. The keys are not in order, and the value is as long as the
/// control line allows.
fn item(number: usize) -> (String, String) {
    let key = (number as u32).wrapping_mul(2_654_435_761);
    (format!("item/{key:08x}"), format!("{number:040}"))
}

/// The last host puts this many items.
pub(super) fn put_items(scenario: &mut Scenario, items: usize) -> Result<()> {
    if items > 0 {
        scenario.step(&format!("A node puts {items} items into the store"));
    }
    for (key, value) in (0..items).map(item) {
        request(
            scenario,
            scenario.hosts.len() - 1,
            &format!("put {key} {value}"),
            "put",
        )?;
    }
    Ok(())
}

/// The first host reads each item.
pub(super) fn verify_items(scenario: &mut Scenario, items: usize) -> Result<()> {
    if items > 0 {
        scenario.step(&format!("A node reads the {items} items"));
    }
    for (key, value) in (0..items).map(item) {
        let found = get(scenario, 0, &key)?;
        ensure(found.ends_with(&format!(" {value}")), || {
            format!("the store returned {found:?}, expected the value {value}")
        })?;
    }
    Ok(())
}

impl Ledger {
    fn begin(scenario: &mut Scenario, leader: usize, watcher: usize) -> Result<Self> {
        scenario.step("The nodes use the store: put, get, watch and lock");
        let mut ledger = Self {
            watcher,
            watched_from: request(scenario, watcher, &format!("watch {PREFIX}"), "watching")?,
            changes: BTreeMap::new(),
            values: BTreeMap::new(),
        };
        let key = format!("{PREFIX}color");
        request(scenario, watcher, &format!("get {key}"), "missing")?;
        for (host, value) in [(leader, "red"), (watcher, "green")] {
            let revision = request(scenario, host, &format!("put {key} {value}"), "put")?;
            ledger.note_put(&key, revision, value);
        }
        ledger.verify_values(scenario)?;
        let token = request(scenario, leader, &format!("lock {LOCK}"), "locked")?;
        ledger.note_change(LOCK, token, "held");
        request(scenario, watcher, &format!("unlock {LOCK}"), "not_held")?;
        request(scenario, watcher, &format!("lock {LOCK}"), "waiting")?;
        let [holder, waiter] = [leader, watcher].map(|host| &scenario.hosts[host].name);
        let message = format!("{holder} holds a lock with token {token}, and {waiter} waits for it");
        scenario.print(Instant::now(), &message);
        Ok(ledger)
    }

    fn note_change(&mut self, key: &str, revision: u64, value: &str) {
        let line = format!("changed {key} {revision} {value}");
        self.changes.insert(revision, line);
    }

    fn note_put(&mut self, key: &str, revision: u64, value: &str) {
        self.note_change(key, revision, value);
        let line = format!("found {key} {revision} {value}");
        self.values.insert(key.to_owned(), line);
    }

    /// The watcher gets the lock of the dead leader, and gives it back.
    fn pass_lock_on(&mut self, scenario: &Scenario, from: Mark) -> Result<()> {
        let freed = wait_revision(scenario, self.watcher, from, &format!("deleted {LOCK}"))?;
        let token = wait_revision(scenario, self.watcher, from, &format!("locked {LOCK}"))?;
        ensure(freed < token, || {
            format!("the lock was taken in revision {token}, but freed only in {freed}")
        })?;
        self.note_change(LOCK, token, "held");
        let unlocked = request(scenario, self.watcher, &format!("unlock {LOCK}"), "unlocked")?;
        for revision in [freed, unlocked] {
            self.changes
                .insert(revision, format!("deleted {LOCK} {revision}"));
        }
        let name = &scenario.hosts[self.watcher].name;
        let message =
            format!("the dead leader's lock was released, and {name} acquired it with token {token}");
        scenario.print(Instant::now(), &message);
        Ok(())
    }

    /// Checks that the watch has reported each revision once, in order, and as it was acknowledged.
    fn verify_watch(&self, scenario: &Scenario) -> Result<()> {
        let (first, last) = (self.watched_from + 1, self.changes.last_key_value());
        let (&last, last_line) = last.ok_or_else(|| Failure::new("nothing has changed"))?;
        wait_line(scenario, self.watcher, Mark::START, last_line)?;
        let records = scenario.cluster.log().since(Mark::START);
        let reported: Vec<Option<&str>> = records
            .iter()
            .filter_map(|record| line_of(scenario, self.watcher, record))
            .filter(|line| line.starts_with("changed ") || line.starts_with("deleted "))
            .map(Some)
            .collect();
        let expected: Vec<Option<&str>> = (first..=last)
            .map(|revision| self.changes.get(&revision).map(String::as_str))
            .collect();
        ensure(reported == expected, || {
            format!("the watch has reported {reported:?}, expected {expected:?}")
        })?;
        let message = format!("the watch has reported revisions {first} to {last}, each once");
        scenario.print(Instant::now(), &message);
        Ok(())
    }

    /// Reads each key that was put. It must have its value and its revision.
    pub(super) fn verify_values(&self, scenario: &Scenario) -> Result<()> {
        for (key, expected) in &self.values {
            let found = get(scenario, self.watcher, key)?;
            ensure(found == *expected, || {
                format!("the store returned {found:?}, expected {expected:?}")
            })?;
        }
        scenario.print(Instant::now(), "each key in the store has the last value written");
        Ok(())
    }
}

/// Reads a key that exists, and returns the line of the response.
fn get(scenario: &Scenario, host: usize, key: &str) -> Result<String> {
    let from = scenario.cluster.log().mark();
    scenario.send_command(host, &format!("get {key}"))?;
    wait_line(scenario, host, from, &format!("found {key} "))
}

/// Sends a command for a key, and waits for the `response`. Returns the revision in the response.
fn request(scenario: &Scenario, host: usize, command: &str, response: &str) -> Result<u64> {
    let from = scenario.cluster.log().mark();
    scenario.send_command(host, command)?;
    let key = command.split(' ').nth(1).unwrap_or_default();
    wait_revision(scenario, host, from, &format!("{response} {key}"))
}

/// Waits for a line that has these words and a revision. Returns the revision.
fn wait_revision(scenario: &Scenario, host: usize, from: Mark, prefix: &str) -> Result<u64> {
    let line = wait_line(scenario, host, from, &format!("{prefix} "))?;
    let revision = line[prefix.len()..].trim().parse();
    revision.during(format!("reading the revision in {line:?}"))
}

/// Waits for a line of this host's store client that has this prefix.
fn wait_line(scenario: &Scenario, host: usize, from: Mark, beginning: &str) -> Result<String> {
    let what = format!("{} to print {beginning:?}", scenario.hosts[host].name);
    scenario.cluster.wait(from, TEST_TIMEOUT, &what, |record| {
        let line = line_of(scenario, host, record)?;
        line.starts_with(beginning).then(|| line.to_owned())
    })
}

/// The line in this record, if it comes from this host's store client.
fn line_of<'a>(scenario: &Scenario, host: usize, record: &'a Record) -> Option<&'a str> {
    let fits = Some(record.node) == scenario.hosts[host].node && record.event.text("event") == Some("store");
    if fits { record.event.text("message") } else { None }
}
