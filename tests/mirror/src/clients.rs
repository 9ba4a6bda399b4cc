//! What the clients at both hosts see while the operator is careless (C17, C20).
//!
//! There may be two histories then, so each host's clients are checked on their own: no write that they
//! have seen disappears, and no counter falls. Each exception is a call of `forget`.

use ostrakon_core::store::Lane;
use ostrakon_mirror::rules::Rules;
use ostrakon_simulator::store::Operation;
use ostrakon_simulator::store::ends::ResponsePart;
use ostrakon_simulator::store::ledger::{KEYS, Version};

use crate::process::Process;
use crate::world::{Time, World};

/// An open request, and what its host had seen when it began.
#[derive(Clone, Copy)]
struct Call {
    key: usize,
    expected: Option<Version>,
    found: Option<Version>,
    revision: u64,
}

#[derive(Default)]
struct Seen {
    keys: [Option<Version>; KEYS as usize],
    revision: u64,
    calls: [Option<Call>; 4],
    /// A gateway dies with its host, but outlives an eviction.
    has_crashed: bool,
}

#[derive(Clone, Copy, Default, Debug)]
struct Counters {
    revision: u64,
    term: u64,
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) is_checking: bool,
    hosts: [Seen; 2],
    /// The highest ones that any client has seen.
    counters: Counters,
    /// The time of the last promotion that could know of all others, and the counters until then.
    floor: Option<(Time, Counters)>,
    /// A device was restored or replaced, which a host that starts may be unable to detect.
    has_replaced_device: bool,
}

impl Clients {
    pub(crate) fn forget(&mut self, host: usize) {
        if let Some(seen) = self.hosts.get_mut(host) {
            *seen = Seen::default();
        }
    }

    pub(crate) fn note_crash(&mut self, host: usize) {
        if let Some(seen) = self.hosts.get_mut(host) {
            seen.has_crashed = true;
        }
    }

    pub(crate) fn note_replaced_device(&mut self) {
        (self.hosts, self.floor) = Default::default();
        self.has_replaced_device = true;
    }

    /// The operator has given up the writes that the promoted replica lacks, but not the counters.
    pub(crate) fn note_promotion(&mut self, now: Time, has_leaped_informed: bool) {
        self.hosts = Default::default();
        self.floor = has_leaped_informed.then_some((now, self.counters));
    }

    pub(crate) fn begin(&mut self, host: usize, lane: Lane, ask: Operation) {
        let Some(seen) = self.hosts.get_mut(host) else {
            return;
        };
        seen.calls[usize::from(lane.0)] = match ask {
            Operation::Put(key) | Operation::Count(key) | Operation::Read(key) => Some(Call {
                key: key.into(),
                expected: seen.keys[usize::from(key)],
                found: None,
                revision: seen.revision,
            }),
            _ => None,
        };
    }
}

impl Seen {
    fn hear(&mut self, lane: Lane, heard: ResponsePart) -> Result<(), String> {
        let Some(call) = &mut self.calls[usize::from(lane.0)] else {
            return Ok(());
        };
        match heard {
            ResponsePart::Outcome(revision, _) if revision < call.revision => {
                return Err(format!(
                    "lose writes: revision {revision} follows {}",
                    call.revision
                ));
            }
            ResponsePart::Outcome(revision, _) => self.revision = self.revision.max(revision),
            // The last item of each request is its key as it is now.
            ResponsePart::Item(item) => call.found = Some(item),
            ResponsePart::Ended(Ok(())) => {
                let [expected, found, known] = [call.expected, call.found, self.keys[call.key]]
                    .map(|it| it.map_or((0, None), Version::last_put));
                if found.0 <= expected.0 && found != expected {
                    return Err(format!(
                        "lose writes: key {} goes from {expected:?} to {found:?}",
                        call.key
                    ));
                } else if found.0 > known.0 {
                    self.keys[call.key] = call.found;
                }
            }
            ResponsePart::Through(_) | ResponsePart::Ended(Err(_)) => {}
        }
        Ok(())
    }
}

impl World {
    /// A new gateway knows nothing of its predecessor's clients, so in split brain it may serve either history.
    pub(crate) fn restart_clients(&mut self, host: usize) {
        let has_diverged = (self.history(0).zip(self.history(1)))
            .is_some_and(|(one, two)| !one.covers(Rules::ALL, &two) && !two.covers(Rules::ALL, &one));
        let has_crashed =
            (self.clients.hosts.get_mut(host)).is_some_and(|seen| std::mem::take(&mut seen.has_crashed));
        if has_crashed && (has_diverged || self.clients.has_replaced_device) {
            self.clients.forget(host);
        }
    }

    pub(crate) fn check_client(&mut self, host: usize, process: &Process, lane: Lane, heard: ResponsePart) {
        let Some(seen) = self.clients.hosts.get_mut(host) else {
            return;
        };
        let mut outcome = seen.hear(lane, heard);
        if let (ResponsePart::Outcome(revision, _), Some((ballot, addr))) =
            (heard, process.mount.connected_to())
        {
            let term = ballot.term.0;
            let leader = if addr.is_some() { 1 - host } else { host };
            let Clients { counters, floor, .. } = &mut self.clients;
            counters.revision = counters.revision.max(revision);
            counters.term = counters.term.max(term);
            if let Some((promoted_at, floor)) = *floor
                && self.hosts[leader].replica.contents.chosen_at >= promoted_at
                && (revision <= floor.revision || term <= floor.term)
            {
                outcome = Err(format!("get revision {revision} and term {term} after {floor:?}"));
            }
        }
        if let Err(what) = outcome
            && self.clients.is_checking
        {
            self.report_violation(format!("the clients of host {host} {what}"));
        }
    }
}
