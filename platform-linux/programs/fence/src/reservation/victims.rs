//! Remembers the nodes that this process has fenced by reservation (its *victims*). A target that loses
//! power may restart with an older set of keys. `Reservation` therefore checks periodically whether a
//! victim's key is back, preempts it again, and warns the operator.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use ostrakon_core::LogEntry;

use super::key::Key;
use super::unit::Unit;

/// The nodes that this process has fenced. No host ever registers their keys again. The list survives
/// remounts, because the target's outage may itself cause one.
#[derive(Clone, Debug, Default)]
pub struct Victims(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    addresses: BTreeMap<Key, SocketAddr>,
    reports: VecDeque<String>,
}

impl Victims {
    /// Adds a victim that is barred from all disks.
    pub(super) fn add(&self, victim: &LogEntry) {
        self.state().addresses.insert(Key::of(victim), victim.addr);
    }

    /// Preempts each victim whose key has reappeared on this unit, and queues a report.
    pub(super) fn bar_again(&self, unit: &Unit) {
        // Snapshot before reading the keys, so that a concurrent fence is not mistaken for a forgotten one.
        let victims = self.state().addresses.clone();
        if victims.is_empty() {
            return;
        }

        let keys = unit.keys();
        for (key, addr) in victims.into_iter().filter(|(key, _)| keys.contains(key)) {
            let outcome = match unit.bar(key) {
                Ok(_) => "That host has been fenced again".to_owned(),
                Err(why) => format!("Power that host off, because fencing it again failed: {why}"),
            };
            self.state().reports.push_back(format!(
                "{} has lost the fence against the host at {addr}, which may have written since. Check the \
                 data. {outcome}",
                unit.name
            ));
        }
    }

    pub(super) fn next_report(&self) -> Option<String> {
        self.state().reports.pop_front()
    }

    pub(super) fn has_report(&self) -> bool {
        !self.state().reports.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }
}
