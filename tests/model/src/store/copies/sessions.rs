//! Sessions: consents (C5), invitations (C6) and pairing (C8).

use ostrakon_mirror::rules::{Confirmation, Head, Occasion, Rule, Standing, WitnessId};

use super::state::{Command, FRESH_PAIR, Lane, Owner, Reply, Session, Stage, State, Work, Write, seat};
use super::{Copies, Steps, Witness};

impl State {
    fn session(&mut self, leader: usize) -> &mut Session {
        self.hosts[leader]
            .session
            .as_mut()
            .expect("the step has a session")
    }

    pub(super) fn order(&mut self, leader: usize, order: Command) {
        let session = self.session(leader);
        if !session.has_peer_left {
            session
                .commands
                .push(order)
                .expect("a leader has few pending commands");
        }
    }

    pub(super) fn reply(&mut self, leader: usize, reply: Reply) {
        let session = self.session(leader);
        if session.stage != Stage::Left {
            session
                .replies
                .push(reply)
                .expect("a leader has few pending commands");
        }
    }

    /// The peer leaves the session of this leader.
    pub(super) fn peer_leaves(&mut self, leader: usize) {
        let session = self.session(leader);
        (session.is_followed, session.has_peer_left) = (false, true);
        session.commands.clear();
    }

    pub(super) fn leave_session(&mut self, leader: usize) {
        let own = &mut self.hosts[leader];
        let Some(session) = &mut own.session else { return };
        session.stage = Stage::Left;
        session.replies.clear();
        let [request, comparison] = &mut own.tasks;
        if own
            .disk
            .write
            .is_none_or(|write| write.owner != Owner::Own(Lane::Comparison))
        {
            *comparison = None;
        }
        for task in [request, comparison].into_iter().flatten() {
            if task.confirmation == Confirmation::Awaited {
                task.confirmation = Confirmation::Unasked;
            }
            // The read then returns the local replica's data.
            if let Work::Fetch(_) = task.work {
                (task.work, task.confirmation) = (Work::Read, Confirmation::Unasked);
            }
        }
    }

    fn open_session(&mut self, world: &Copies, leader: usize, peer: usize) {
        self.give_up_claim(leader);
        let own = &mut self.hosts[leader];
        let invitation = own
            .is_alone()
            .then(|| world.rules.invitation(&own.head, FRESH_PAIR));
        own.has_asked = invitation.is_none() && world.hosts == 2;
        let opening = invitation
            .map(Command::Invite)
            .or(own.head.pair.map(Command::AskConsent));
        own.session = Some(Session {
            peer: peer as u8,
            stage: Stage::Opening,
            invitation,
            is_followed: false,
            inherits_clone: false,
            has_peer_left: false,
            commands: opening.into_iter().collect(),
            replies: heapless::Vec::new(),
        });
    }

    /// The head with which a host answers an opening. A higher index stands for a higher ballot.
    fn answer(&self, world: &Copies, host: usize, leader: usize, opening: Command) -> Option<Head> {
        let own = &self.hosts[host];
        let rules = world.rules;
        let gives_way = rules.gives_way(own.leads.then_some(host), own.has_asked.then_some(host), leader);
        match opening {
            Command::AskConsent(pair) if gives_way => rules.consent(&own.head, pair),
            Command::Invite(invitation) => rules.accept(&own.head, invitation),
            _ => None,
        }
    }

    fn take_reply(&mut self, world: &Copies, leader: usize) {
        let has_paired = self.hosts[leader].head.epoch > 0;
        let session = self.session(leader);
        match session.replies.remove(0) {
            Reply::IsBehind if session.invitation.is_none() => {
                self.hosts[leader].head.standing = Standing::Alone;
                self.leave_session(leader);
            }
            Reply::IsBehind => {
                let resyncs = world.has_requests && (world.rules.hold(Rule::AlwaysResync) || !has_paired);
                session.stage = if resyncs {
                    Stage::Resyncing
                } else {
                    Stage::Resynced
                };
            }
            reply @ (Reply::Done(lane) | Reply::Found(lane, _)) => {
                let task = self.hosts[leader].tasks[lane as usize]
                    .as_mut()
                    .expect("it has asked");
                task.confirmation = Confirmation::Given;
                if let Reply::Found(_, value) = reply {
                    task.work = Work::Fetch(Some(value));
                }
            }
        }
    }

    fn pair(&mut self, leader: usize, witness: Option<WitnessId>) {
        let session = self.session(leader);
        session.stage = Stage::Paired;
        self.hosts[leader].head = session.invitation.expect("it has invited").paired(witness);
    }
}

impl Steps<'_> {
    pub(super) fn session_steps(&mut self) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let own = &state.hosts[host];
        let may_open = if own.is_alone() {
            own.head.epoch < world.epochs
        } else {
            own.head.pair.is_some()
        };
        for other in (0..world.hosts).filter(|&other| seat(other) != seat(host)) {
            // The third host arrives after the first pairing.
            if own.leads && own.session.is_none() && may_open && (other < 2 || own.head.epoch > 0) {
                let what = [
                    "opens a session to A",
                    "opens a session to B",
                    "opens a session to C",
                ][other];
                self.add(what, |state| state.open_session(world, host, other));
            }
            if let Some(session) = state.hosts[other]
                .session
                .as_ref()
                .filter(|session| usize::from(session.peer) == host)
            {
                self.peer_steps(other, session);
            }
        }
        let Some(session) = own.open_session() else { return };
        self.add("gives up on its peer", |state| state.leave_session(host));
        if !session.replies.is_empty() {
            self.add("receives its peer's reply", |state| state.take_reply(world, host));
        }
        for witness in world.devices(host).map(|device| Some(world.id_of(device))) {
            match session.stage {
                Stage::Resynced if world.rules.hold(Rule::LeaderFirst) => self.add("pairs", |state| {
                    state.pair(host, witness);
                    state.order(host, Command::Pair(witness));
                }),
                Stage::Resynced => self.add("tells its peer to pair", |state| {
                    state.session(host).stage = Stage::PeerNotified(witness);
                    state.order(host, Command::Pair(witness));
                }),
                Stage::PeerNotified(witness) => self.add("pairs", |state| state.pair(host, witness)),
                _ => {}
            }
        }
    }

    /// The next command of this leader.
    fn peer_steps(&mut self, leader: usize, session: &Session) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let Some(&order) = session.commands.first() else {
            return;
        };
        let own = &state.hosts[host];
        let keeps_role = !world.rules.hold(Rule::OneRole);
        let mut take = |what, change: &dyn Fn(&mut State)| {
            self.add(what, |state| {
                state.session(leader).commands.remove(0);
                change(state);
            });
        };
        match order {
            Command::AskConsent(_) | Command::Invite(_) => {
                let head = state.answer(world, host, leader, order);
                if let Some(head) = head
                    && state.may_take_role(world, host)
                {
                    take("reports that it is out of date", &|state| {
                        if !keeps_role {
                            state.end_role(world, host);
                        }
                        state.flush_for(world, host, Occasion::Role);
                        state.session(leader).inherits_clone = world.witness == Witness::Cloned
                            && own.head.witness_shared_with(&state.hosts[leader].head).is_some();
                        (state.hosts[host].head, state.session(leader).is_followed) = (head, true);
                        state.reply(leader, Reply::IsBehind);
                    });
                }
                take("refuses a session", &|state| state.peer_leaves(leader));
            }
            Command::Write(..) if own.disk.write.is_some() => {}
            Command::Write(lane, value, is_durable) => take("begins a write of its leader", &|state| {
                state.hosts[host].disk.write = Some(Write {
                    value,
                    is_durable: world.rules.is_durable_at_peer(is_durable),
                    owner: Owner::Leader(leader as u8, lane),
                });
            }),
            Command::Confirm => take("confirms a read", &|state| {
                state.reply(leader, Reply::Done(Lane::Request));
            }),
            Command::Fetch(lane) => take("sends its block", &|state| {
                state.reply(leader, Reply::Found(lane, own.disk.cached));
            }),
            Command::Pair(named) => take("pairs as the peer", &|state| {
                let witness = world
                    .rules
                    .witness_of_peer(named, world.witness != Witness::Cloned || session.inherits_clone);
                state.flush_for(world, host, Occasion::Pair);
                state.hosts[host].head = session.invitation.expect("it was invited").paired(witness);
            }),
        }
    }
}
