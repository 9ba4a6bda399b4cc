//! Roles (C1, C2), claims (C4), and host faults.

use ostrakon_mirror::rules::{Occasion, Reading, Rule, Slot, Standing, WitnessId};

use super::state::{Claim, Host, State, Value, WITNESS, seat};
use super::{Copies, Fault, Steps, Violation, Witness};

impl Copies {
    /// The devices that a host may find as its witness.
    pub(super) fn devices(&self, host: usize) -> std::ops::Range<u8> {
        match self.witness {
            Witness::Shared | Witness::Forgetful | Witness::Restored => 0..1,
            Witness::Replaced => 0..2,
            Witness::Cloned => seat(host) as u8..seat(host) as u8 + 1,
        }
    }

    pub(super) fn id_of(&self, device: u8) -> WitnessId {
        WITNESS.saturating_add(u64::from(self.witness == Witness::Replaced && device == 1))
    }

    fn slot(&self, epoch: u64) -> usize {
        self.rules.slot(epoch, self.slots) as usize
    }
}

impl State {
    /// The host whose session this one follows.
    pub(super) fn leader_of(&self, host: usize) -> Option<usize> {
        let mut sessions = self.hosts.iter().map(|leader| leader.session.as_ref());
        sessions.position(|session| {
            session.is_some_and(|session| session.is_followed && usize::from(session.peer) == host)
        })
    }

    pub(super) fn give_up_claim(&mut self, host: usize) {
        if let Some(Claim::Writes(device)) = self.hosts[host].claim.take() {
            self.slots[usize::from(device)][seat(host)].late |= 1 << self.hosts[host].head.epoch;
        }
    }

    pub(super) fn end_role(&mut self, world: &Copies, host: usize) {
        self.leave_session(host);
        if let Some(leader) = self.leader_of(host) {
            self.peer_leaves(leader);
        }
        if world.rules.hold(Rule::ForgetClaim) || self.hosts[host].claim != Some(Claim::Won) {
            self.give_up_claim(host);
        }
        let own = &mut self.hosts[host];
        if let Some(write) = own.disk.write.take()
            && world.has_caches
        {
            own.disk.late_write = Some(write.value);
        }
        (own.leads, own.serves, own.is_newest, own.tasks) = Default::default();
    }

    pub(super) fn may_take_role(&self, world: &Copies, host: usize) -> bool {
        let disk = &self.hosts[host].disk;
        world
            .rules
            .may_take_role(disk.late_write.is_some() || disk.write.is_some())
    }

    pub(super) fn flush_for(&mut self, world: &Copies, host: usize, occasion: Occasion) {
        let disk = &mut self.hosts[host].disk;
        if world.rules.flushes_for(occasion) {
            disk.durable = disk.cached;
        }
    }

    fn passes(&self, world: &Copies, host: usize, device: u8, reading: Reading) -> bool {
        let head = &self.hosts[host].head;
        let found = Slot {
            witness: world.id_of(device),
            epoch: self.slots[usize::from(device)][1 - seat(host)].epochs[world.slot(head.epoch)].into(),
        };
        world.rules.passes(reading, head, found)
    }

    /// The assumption: no older claim of this seat is in flight to the slot that it uses now.
    fn end_old_claims(&mut self, world: &Copies, host: usize, device: u8) {
        let epoch = self.hosts[host].head.epoch;
        for old in
            (0..epoch).filter(|old| world.claims_land_in_time && (epoch - old).is_multiple_of(world.slots))
        {
            self.slots[usize::from(device)][seat(host)].late &= !(1 << old);
            for (index, other) in self.hosts.iter_mut().enumerate() {
                let is_old = seat(index) == seat(host) && other.head.epoch == old;
                other
                    .claim
                    .take_if(|claim| is_old && *claim == Claim::Writes(device));
            }
        }
    }
}

impl Steps<'_> {
    pub(super) fn role_steps(&mut self) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let own = &state.hosts[host];
        let follows = state.leader_of(host).is_some();
        let is_free = !own.leads && (!follows || !world.rules.hold(Rule::OneRole));
        let heard = (world.witness == Witness::Restored).then(|| &state.hosts[1 - host]);
        let is_halted = heard.is_some_and(|other| world.rules.is_split(&own.head, other.head.rank()));
        if is_free && !is_halted && world.rules.may_lead(&own.head) && state.may_take_role(world, host) {
            self.add_checked("begins to lead", |state| {
                state.flush_for(world, host, Occasion::Role);
                state.hosts[host].leads = true;
                if own.is_alone() && heard.is_some_and(Host::is_alone) {
                    Err(Violation::LeadsAfterSplit)
                } else {
                    Ok(())
                }
            });
        }
        if own.leads || follows {
            self.add("ends its role", |state| state.end_role(world, host));
        } else if own.disk.cached != own.disk.durable {
            self.add("loses its cache", |state| {
                let disk = &mut state.hosts[host].disk;
                (disk.cached, disk.late_write) = (disk.durable, None);
            });
        }
        // The peer accepts a new connection only after dropping the old one and its pending request.
        if own.has_asked && !own.leads && !follows && own.session.is_none() {
            self.add("loses its connection", |state| {
                state.hosts[host].has_asked = false;
                for leader in (0..world.hosts).filter(|&leader| seat(leader) != seat(host)) {
                    if state.hosts[leader]
                        .session
                        .as_ref()
                        .is_some_and(|session| usize::from(session.peer) == host)
                    {
                        state.peer_leaves(leader);
                    }
                }
            });
        }
        let newest = state.hosts.iter().filter_map(|other| other.head.rank()).max();
        if let Some(behind) = newest.and_then(|newest| world.rules.outranked(&own.head, newest)) {
            self.add("learns of a higher rank", |state| {
                state.end_role(world, host);
                state.hosts[host].head = behind;
            });
        }
    }

    pub(super) fn claim_steps(&mut self) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let own = &state.hosts[host];
        let epoch = state.hosts[host].head.epoch;
        match own.claim {
            None if own.leads && !own.is_alone() && own.open_session().is_none() => {
                for device in world
                    .devices(host)
                    .filter(|&device| state.passes(world, host, device, Reading::Before))
                {
                    self.add("finds no claim, and begins to write its own", |state| {
                        state.end_old_claims(world, host, device);
                        state.hosts[host].claim = Some(Claim::Writes(device));
                    });
                }
            }
            Some(Claim::Writes(device)) => self.add("sees its claim land", |state| {
                state.slots[usize::from(device)][seat(host)].epochs[world.slot(epoch)] = epoch as u8;
                state.hosts[host].claim = Some(Claim::Wrote(device));
            }),
            Some(Claim::Wrote(device)) if state.passes(world, host, device, Reading::After) => {
                self.add("wins at the witness", |state| {
                    state.hosts[host].claim = Some(Claim::Won);
                });
            }
            Some(Claim::Won) if own.leads => self.add("goes alone", |state| {
                (state.hosts[host].head.standing, state.hosts[host].claim) = (Standing::Alone, None);
            }),
            None | Some(Claim::Wrote(_) | Claim::Won) => {}
        }
        if own.claim.is_some() {
            self.add("gives up its claim", |state| state.give_up_claim(host));
        }
        if host != seat(host) {
            return;
        }
        for device in 0..2 {
            for late in (0..=world.epochs).filter(|epoch| state.slots[device][host].late >> epoch & 1 == 1) {
                self.add("has a claim that lands late", |state| {
                    let slots = &mut state.slots[device][host];
                    (slots.epochs[world.slot(late)], slots.late) = (late as u8, slots.late & !(1 << late));
                });
            }
        }
    }

    pub(super) fn fault_steps(&mut self) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let mut once = |what, change: &dyn Fn(&mut State)| {
            if !state.has_had_fault {
                self.add(what, |state| {
                    state.has_had_fault = true;
                    change(state);
                });
            }
        };
        let has_block = |host: usize| {
            state.hosts[host].disk.durable == Value::Current && state.hosts[host].disk.write.is_none()
        };
        let is_idle = |host: &Host| {
            let has_commands = host
                .session
                .as_ref()
                .is_some_and(|session| !session.commands.is_empty());
            host.head.standing == Standing::Paired && host.tasks == [None; 2] && !has_commands
        };
        let first = State::first(world).hosts[0].head;
        if matches!(world.witness, Witness::Forgetful | Witness::Restored) && host == 0 {
            once("loses its claims on the witness", &|state| {
                state.slots = Default::default();
            });
        } else if world.fault == Fault::Damage
            && (0..2).all(|host| has_block(host) && is_idle(&state.hosts[host]))
        {
            once("has its block corrupted", &|state| {
                let disk = &mut state.hosts[host].disk;
                (disk.cached, disk.durable) = (Value::Damaged, Value::Damaged);
            });
        } else if world.fault == Fault::Restore && host == 0 && state.hosts[1].head.rank() > first.rank() {
            once("is restored to its initial replica", &|state| {
                state.end_role(world, host);
                let heard = state.hosts[1]
                    .head
                    .rank()
                    .and_then(|rank| world.rules.outranked(&first, rank));
                (state.hosts[host].head, state.hosts[host].disk) =
                    (heard.unwrap_or(first), Default::default());
            });
        }
    }
}
