//! One state, and what must hold in it.

use std::num::NonZeroU64;

use ostrakon_mirror::rules::{Condition, Confirmation, Head, Invitation, PairId, Rule, Standing, WitnessId};

use super::{Copies, Fault, Violation, Witness};

/// The id of the first witness.
pub(super) const WITNESS: WitnessId = WitnessId::MIN;

/// A pair ID that no normalized state uses.
pub(super) const FRESH_PAIR: PairId = PairId::MAX;

/// The block's content relative to the last acknowledged write, so the number of writes needs no limit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Value {
    /// Never a valid read result.
    #[default]
    Wrong,
    /// The last write that was acknowledged, or that a new leader has found.
    Current,
    /// A later write whose outcome is undecided.
    Open,
    /// Was current during the request that holds it, so that request may still return it.
    Former,
    Damaged,
}

impl Value {
    pub(super) fn condition(self) -> Condition {
        match self {
            Self::Damaged => Condition::Invalid,
            Self::Wrong | Self::Current | Self::Open | Self::Former => Condition::Intact,
        }
    }
}

/// The two tasks that a leader can have at once.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Lane {
    Request,
    Comparison,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Owner {
    Own(Lane),
    /// The task of this leader.
    Leader(u8, Lane),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Write {
    pub(super) value: Value,
    pub(super) is_durable: bool,
    pub(super) owner: Owner,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Disk {
    pub(super) cached: Value,
    pub(super) durable: Value,
    pub(super) write: Option<Write>,
    /// A write of an ended role, which may still land.
    pub(super) late_write: Option<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Work {
    Write,
    Read,
    /// The peer's block is due, or has come.
    Fetch(Option<Value>),
    /// A comparison has done all but its writes.
    Repair,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Task {
    pub(super) work: Work,
    /// What it writes, or has read.
    pub(super) value: Value,
    pub(super) confirmation: Confirmation,
    /// For the checks: its leader was replaced when it began.
    pub(super) is_obsolete: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Command {
    AskConsent(PairId),
    Invite(Invitation),
    Write(Lane, Value, bool),
    Confirm,
    Fetch(Lane),
    Pair(Option<WitnessId>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Reply {
    IsBehind,
    Done(Lane),
    Found(Lane, Value),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Stage {
    Opening,
    Resyncing,
    Resynced,
    /// Only without `LeaderFirst`: the peer was told first.
    PeerNotified(Option<WitnessId>),
    Paired,
    /// The leader has left. Its commands still arrive.
    Left,
}

/// It belongs to the host that has opened it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Session {
    pub(super) peer: u8,
    pub(super) stage: Stage,
    pub(super) invitation: Option<Invitation>,
    pub(super) is_followed: bool,
    /// The peer takes a cloned witness as proven by the previous pairing.
    pub(super) inherits_clone: bool,
    /// The peer has left. Its replies still arrive.
    pub(super) has_peer_left: bool,
    pub(super) commands: heapless::Vec<Command, 4>,
    pub(super) replies: heapless::Vec<Reply, 4>,
}

/// The number is that of a device of the witness.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Claim {
    Writes(u8),
    Wrote(u8),
    Won,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Host {
    pub(super) head: Head,
    pub(super) disk: Disk,
    pub(super) leads: bool,
    pub(super) serves: bool,
    /// For the checks: no leader has begun to serve after this one.
    pub(super) is_newest: bool,
    pub(super) claim: Option<Claim>,
    /// It has asked for a consent in this pair, on a connection that is still open.
    pub(super) has_asked: bool,
    pub(super) session: Option<Session>,
    pub(super) tasks: [Option<Task>; 2],
}

/// The slots of one seat on one device.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Slots {
    pub(super) epochs: [u8; 2],
    /// One bit for each epoch whose claim was given up, and may still land.
    pub(super) late: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(in crate::store) struct State {
    pub(super) hosts: [Host; 3],
    /// By device and seat.
    pub(super) slots: [[Slots; 2]; 2],
    pub(super) has_had_fault: bool,
}

pub(super) fn seat(host: usize) -> usize {
    host.min(1)
}

impl Host {
    pub(super) fn is_alone(&self) -> bool {
        self.head.standing == Standing::Alone
    }

    /// The session, unless this host has left it.
    pub(super) fn open_session(&self) -> Option<&Session> {
        self.session
            .as_ref()
            .filter(|session| session.stage != Stage::Left)
    }
}

impl State {
    pub(super) fn first(world: &Copies) -> Self {
        let mut state = Self::default();
        let first = &mut state.hosts[0];
        (first.head.standing, first.head.witness) = (Standing::Alone, Some(WITNESS));
        if world.has_requests {
            (first.disk.cached, first.disk.durable) = (Value::Current, Value::Current);
        }
        state
    }

    pub(super) fn rename_values(&mut self, name: impl Fn(Value) -> Value) {
        let rename = |value: &mut Value| *value = name(*value);
        let rename_in = |lane: Lane, value: &mut Value| {
            *value = match (lane, *value, name(*value)) {
                (Lane::Request, Value::Current, Value::Wrong) => Value::Former,
                (.., new) => new,
            };
        };
        for host in &mut self.hosts {
            let disk = &mut host.disk;
            for value in [&mut disk.cached, &mut disk.durable] {
                rename(value);
            }
            if let Some(value) = &mut disk.late_write {
                rename(value);
            }
            if let Some(write) = &mut disk.write {
                rename(&mut write.value);
            }
            for (lane, task) in [Lane::Request, Lane::Comparison].into_iter().zip(&mut host.tasks) {
                let Some(task) = task else { continue };
                rename_in(lane, &mut task.value);
                if let Work::Fetch(Some(value)) = &mut task.work {
                    rename_in(lane, value);
                }
            }
            let Some(session) = &mut host.session else {
                continue;
            };
            for order in &mut session.commands {
                if let Command::Write(_, value, _) = order {
                    rename(value);
                }
            }
            for reply in &mut session.replies {
                if let Reply::Found(lane, value) = reply {
                    rename_in(*lane, value);
                }
            }
        }
    }

    /// Decides the outcome of the pending write.
    pub(super) fn decide(&mut self, counts: bool) {
        self.rename_values(|value| match value {
            Value::Open if counts => Value::Current,
            Value::Current if counts => Value::Wrong,
            Value::Open => Value::Wrong,
            other => other,
        });
    }

    /// Only the equality of pair ids matters. So they are numbered in a fixed order.
    fn rename_pairs(&mut self) {
        let mut known = heapless::Vec::<PairId, 9>::new();
        let mut rename = |pair: &mut PairId| {
            let index = known.iter().position(|other| other == pair).unwrap_or_else(|| {
                known.push(*pair).expect("a host knows three ids at most");
                known.len() - 1
            });
            *pair = NonZeroU64::MIN.saturating_add(index as u64);
        };
        for host in &mut self.hosts {
            if let Some(pair) = &mut host.head.pair {
                rename(pair);
            }
            let Some(session) = &mut host.session else {
                continue;
            };
            if let Some(invitation) = &mut session.invitation {
                rename(&mut invitation.pair);
            }
            if let Some(Command::AskConsent(pair) | Command::Invite(Invitation { pair, .. })) =
                session.commands.first_mut()
            {
                rename(pair);
            }
        }
    }

    /// Normalizes the state after each step.
    pub(super) fn settle(&mut self, world: &Copies) -> Result<(), Violation> {
        if self.hosts.iter().filter(|host| host.is_alone()).count() > 1
            && !world.has_requests
            && world.witness != Witness::Restored
        {
            return Err(Violation::SplitBrain);
        }
        for index in 0..world.hosts {
            let host = &mut self.hosts[index];
            host.session.take_if(|session| {
                session.stage == Stage::Left && !session.is_followed && session.commands.is_empty()
            });
            host.has_asked &= host.head.standing == Standing::Paired;
            if host.leads && !host.serves && host.is_alone() && world.has_requests {
                for host in &mut self.hosts {
                    host.is_newest = false;
                }
                (self.hosts[index].serves, self.hosts[index].is_newest) = (true, true);
            }
            self.check_leader(index)?;
        }
        if world.rules.hold(Rule::RandomPair) {
            self.rename_pairs();
        }
        self.check_copies(world)
    }

    /// The newest leader's replica has every acknowledged write, and decides the outcome of a pending one.
    fn check_leader(&mut self, index: usize) -> Result<(), Violation> {
        let host = &self.hosts[index];
        let writes = host.tasks[Lane::Request as usize].is_some_and(|task| task.work == Work::Write);
        match host.disk.cached {
            _ if !host.is_newest => {}
            Value::Wrong | Value::Former => return Err(Violation::Lost),
            Value::Damaged => {}
            _ if writes => {}
            found => self.decide(found == Value::Open),
        }
        Ok(())
    }

    fn check_copies(&self, world: &Copies) -> Result<(), Violation> {
        let has_block = |host: &Host| matches!(host.disk.durable, Value::Current | Value::Open);
        if world.fault == Fault::Damage && !self.hosts.iter().any(has_block) {
            return Err(Violation::Lost);
        }
        let can_go_standalone = |own: usize| {
            let head = &self.hosts[own].head;
            let theirs = &self.hosts[1 - own].head;
            let consents = head
                .pair
                .is_some_and(|pair| world.rules.consent(theirs, pair).is_some());
            head.standing == Standing::Alone || head.standing == Standing::Paired && consents
        };
        // Two hosts that keep their replicas never need the witness.
        let keeps_copies = world.hosts == 2 && world.fault != Fault::Restore;
        if world.checks_progress && keeps_copies && !(0..2).any(can_go_standalone) {
            Err(Violation::NoProgress)
        } else {
            Ok(())
        }
    }
}
