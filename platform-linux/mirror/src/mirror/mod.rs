//! The mirror of one host: takes all input, and keeps this host in one role (C1).

#[cfg(test)]
mod tests;

use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::store::Notice;
use ostrakon_core::{
    Ballot, DiskError, DiskOutcome, DiskRequest, Duration, Eagerness, Instant, IoId, Memory, Mount,
    SEED_BYTES, Service,
};

use crate::blocks::store;
use crate::copy::OwnCopy;
use crate::follower::Follower;
use crate::io::{Device, Io, Output, Settings};
use crate::leader::Leader;
use crate::link::Link;
use crate::message::{Body, Message, Opening, Order, Reply, Status, Ticket};
use crate::outlook::{Parts, random};
use crate::report::{CopyTrouble, Report};
use crate::rules::{Occasion, Rank, Standing};
use crate::shadow::Shadow;
use crate::witness::{Facts, Witness};

/// The longest time between two polls. No time limit of the mirror needs to be more exact.
const TICK: Duration = Duration::from_millis(50);

/// So many damaged blocks are remembered for the report.
const DAMAGED_MAX: usize = 256;

#[derive(Debug)]
enum Role {
    Idle,
    Leads(Box<Leader>),
    Follows(Follower),
}

/// Stands between one mount and its disks.
///
/// The platform passes each disk request of the mount to [`submit`](Self::submit), and its own input to
/// the `handle_*` methods. After any of these, and at [`next_deadline`](Self::next_deadline), it calls
/// [`turn`](Self::turn), and carries out each [`next_output`](Self::next_output).
#[derive(Debug)]
pub struct Mirror {
    parts: Parts,
    shadow: Shadow,
    role: Role,
    /// The requests of the store since the last turn.
    arrivals: Vec<(DiskRequest, Vec<u8>)>,
    /// A session that waits for the own head.
    opening: Option<(Ticket, Opening)>,
    /// The last leadership that has had a role. It gets no second one.
    spent: Option<Ballot>,
    resigned: Option<Ballot>,
    was_willing: bool,
    due_at: Instant,
}

impl Mirror {
    /// `front` has the first blocks of the witness or of the copy. `seed` must be new and random. Both
    /// devices count as closed.
    pub fn new(now: Instant, settings: Settings, front: &[u8], seed: [u8; SEED_BYTES]) -> Self {
        let mut entropy = Entropy::new(seed);
        Self {
            shadow: Shadow::new(&settings, front),
            parts: Parts {
                io: Io::new(settings),
                copy: OwnCopy::new(),
                witness: Witness::new(now, random(&mut entropy)),
                link: Link::new(now),
                entropy,
                newest: Rank::default(),
                is_cut_off: false,
                healed: 0,
            },
            role: Role::Idle,
            arrivals: Vec::new(),
            opening: None,
            spent: None,
            resigned: None,
            was_willing: true,
            due_at: now,
        }
    }

    /// Takes a disk request of the mount, with the bytes of a write. Its answer may come after its limit.
    pub fn submit(&mut self, now: Instant, request: DiskRequest, bytes: &[u8]) {
        match request.id().is_of_backend() {
            true => self.arrivals.push((request, bytes.to_vec())),
            false => self
                .shadow
                .submit(now, &mut self.parts.io, &self.parts.link, request, bytes),
        }
    }

    /// A transfer has ended.
    pub fn handle_transfer(&mut self, now: Instant, device: Device, id: IoId, outcome: DiskOutcome<'_>) {
        let Parts {
            io, copy, witness, ..
        } = &mut self.parts;
        match device {
            Device::Copy => copy.handle(now, io, id, outcome),
            Device::Witness => {
                witness.handle(now, io, id, outcome);
                self.shadow.handle(now, io, witness, id, outcome);
                if let Role::Leads(leader) = &mut self.role {
                    leader
                        .claim
                        .iter_mut()
                        .for_each(|claim| claim.handle(io, id, outcome));
                }
            }
        }
        self.follow_copy(now);
    }

    /// A device is open. The platform answers no earlier transfer for it. A copy is opened at the start,
    /// and after [`Output::Reopen`], when no other process has it and no earlier write can land.
    pub fn handle_opened(&mut self, now: Instant, device: Device) {
        match device {
            Device::Copy => {
                self.parts.copy.opened();
                self.shadow.copy_opened(&self.parts.io);
            }
            Device::Witness => self.witness_changed(now, true),
        }
    }

    /// The path of a device no longer names the open file. The platform closes a witness, and answers no
    /// transfer for it. A copy stays open.
    pub fn handle_vanished(&mut self, now: Instant, device: Device) {
        match device {
            Device::Copy => self.parts.copy.has_vanished = true,
            Device::Witness => self.witness_changed(now, false),
        }
    }

    fn witness_changed(&mut self, now: Instant, is_open: bool) {
        self.parts.witness.set_open(now, is_open);
        self.shadow.witness_changed(&mut self.parts.io);
        if let Role::Leads(leader) = &mut self.role {
            leader.claim.iter_mut().for_each(|claim| claim.interrupt());
        }
    }

    /// There is a connection to the peer. There is never more than one.
    pub fn handle_linked(&mut self, now: Instant) {
        self.parts.link.begin(now);
    }

    /// That connection has ended.
    pub fn handle_unlinked(&mut self, now: Instant) {
        match &mut self.role {
            Role::Leads(leader) => leader.lose_session(now, Duration::ZERO),
            Role::Follows(_) | Role::Idle => self.role = Role::Idle,
        }
        self.opening = None;
        self.parts.link.end(now);
        self.shadow.link_ended(&mut self.parts.io);
        // They must not go out on the next connection.
        self.parts
            .io
            .outputs
            .retain(|output| !matches!(output, Output::Send(_)));
    }

    fn disconnect(&mut self, now: Instant) {
        self.handle_unlinked(now);
        self.parts.io.outputs.push_back(Output::Disconnect);
    }

    /// A message has arrived.
    pub fn handle_message(&mut self, now: Instant, Message(body): Message) {
        if self.parts.link.is_up() && self.take(now, body).is_none() {
            self.disconnect(now);
        }
    }

    /// `None` if the peer breaks the protocol.
    fn take(&mut self, now: Instant, body: Body) -> Option<()> {
        let Parts { io, copy, link, .. } = &mut self.parts;
        link.hear(now, Some(&body).filter(|body| body.has_valid_epoch())?);
        match (body, &mut self.role) {
            (Body::Note(note), _) => self.shadow.take_note(io, &note)?,
            (Body::Noted(ticket), _) => self.shadow.noted(io, ticket),
            (Body::Reply(session, reply), Role::Leads(leader)) => leader.take_reply(now, session, reply)?,
            (Body::Order(session, Order::Open(opening)), _) => self.opening = Some((session, opening)),
            (Body::Order(session, order), Role::Follows(follower)) if session == follower.session => {
                match order {
                    Order::Work(ticket, work) => follower.work(now, io, copy, ticket, work)?,
                    Order::Pair(witness) => follower.pair(witness)?,
                    Order::Open(_) | Order::End => self.role = Role::Idle,
                }
            }
            (Body::Order(session, Order::End), _) => _ = self.opening.take_if(|(open, _)| *open == session),
            // The rest belongs to a session that has ended here.
            (Body::Status(_) | Body::Order(..) | Body::Reply(..), _) => {}
        }
        Some(())
    }

    /// Takes a notice of the mount's store.
    pub fn handle_notice(&mut self, now: Instant, notice: &Notice) {
        let Role::Leads(leader) = &mut self.role else {
            return;
        };
        leader.has_recovered |= matches!(notice, Notice::Recovered { .. } | Notice::Stuck { .. });
        if let Notice::Damaged(block) | Notice::Stuck { block, .. } = *notice {
            leader.suspect(now, &mut self.parts.io, block);
            if self.parts.copy.damaged.len() < DAMAGED_MAX {
                self.parts.copy.damaged.insert(block.0);
            }
        }
    }

    /// Passes on what the copy has done, and ends the role if it has failed.
    fn follow_copy(&mut self, now: Instant) {
        if self.parts.copy.head().is_none() {
            self.end_role(now);
        }
        while let Some(finished) = self.parts.copy.next_finished() {
            match &mut self.role {
                Role::Leads(leader) => leader.finished(now, finished),
                Role::Follows(follower) => follower.finished(&mut self.parts.io, finished),
                Role::Idle => {}
            }
        }
    }

    fn end_role(&mut self, now: Instant) {
        self.parts.copy.damaged.clear();
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Leads(leader) => leader.end(now, &mut self.parts.io),
            Role::Follows(follower) => self.parts.io.send(Body::Reply(follower.session, Reply::End)),
            Role::Idle => {}
        }
    }

    /// Acts on all input, and steers the mount. Call it before the mount's first turn, and after each.
    /// `is_cut_off` if the platform knows that this host has lost its network.
    pub fn turn<M: Memory, S: Service>(&mut self, now: Instant, mount: &mut Mount<M, S>, is_cut_off: bool) {
        let ballot = mount.acting_ballot(now);
        self.parts.is_cut_off = is_cut_off;
        self.poll(now, ballot);
        // The copy stands for the seat, and the cards prove that the witness is shared.
        mount.skip_seat_wait();
        mount.trust_disk();
        let is_willing = self.parts.obstacle(now).is_none();
        if std::mem::replace(&mut self.was_willing, is_willing) != is_willing || !is_willing {
            mount.set_eagerness(if is_willing {
                Eagerness::Usual
            } else {
                Eagerness::Unwilling
            });
        }
        let has_role = matches!(self.role, Role::Leads(_)) && !self.parts.is_outrun();
        if ballot.is_some() && ballot == self.spent && !has_role && self.resigned != ballot {
            self.resigned = ballot;
            mount.resign(now);
            self.due_at = now;
        }
    }

    fn poll(&mut self, now: Instant, ballot: Option<Ballot>) {
        self.due_at = now + TICK;
        if self.parts.link.is_dead(now) {
            if let Role::Leads(leader) = &mut self.role {
                let delay = self.parts.io.settings.cut_off_delay;
                leader.drop_peer(now, &mut self.parts.io, delay);
            }
            self.disconnect(now);
        }
        self.parts.copy.poll(now, &mut self.parts.io);
        self.leave_old_copy(now);
        self.follow_copy(now);
        self.open_session(now);
        self.take_arrivals(now, ballot);
        let parts = &mut self.parts;
        match &mut self.role {
            Role::Leads(leader) => leader.poll(now, parts).unwrap_or_else(|_| self.end_role(now)),
            Role::Follows(follower) => follower.poll(&mut parts.io, &mut parts.copy, &parts.witness),
            Role::Idle => {}
        }
        self.poll_parts(now);
    }

    /// Gives up a copy that is outranked (C10), or whose file was deleted.
    fn leave_old_copy(&mut self, now: Instant) {
        self.parts.hear_ranks();
        let Some(head) = self.parts.copy.settled() else {
            return;
        };
        if let Some(behind) = self.parts.io.rules().outranked(&head, self.parts.newest) {
            self.end_role(now);
            self.parts.copy.change(&self.parts.io, behind, Occasion::Other);
        }
        // A deleted file stays in use while it has the only current store.
        let is_spare = head.standing == Standing::Behind || self.parts.has_two_copies();
        if self.parts.copy.has_vanished && is_spare {
            self.parts.copy.fail(&mut self.parts.io, CopyTrouble::Vanished);
        }
    }

    fn open_session(&mut self, now: Instant) {
        let (head, rules) = (self.parts.copy.settled(), self.parts.io.rules());
        let is_due = head.is_some() || self.parts.copy.head().is_none();
        let Some((session, opening)) = self.opening.take_if(|_| is_due) else {
            return;
        };
        let own = match &self.role {
            Role::Leads(leader) => Some((leader.ballot.term.0, leader.ballot.rid.value())),
            Role::Follows(_) | Role::Idle => None,
        };
        let next = head.and_then(|head| match opening {
            Opening::AskConsent { pair, ballot } => {
                let asked = self.parts.link.asked.filter(|&(of, _)| of == pair);
                let gives_way = rules.gives_way(own, asked.map(|(_, ballot)| ballot), ballot);
                rules.consent(&head, pair).filter(|_| gives_way)
            }
            Opening::Invite(invitation) => rules.accept(&head, invitation),
        });
        let Some(next) = next else {
            return self.parts.io.send(Body::Reply(session, Reply::End));
        };
        self.end_role(now);
        self.parts.copy.change(&self.parts.io, next, Occasion::Role);
        self.role = Role::Follows(Follower::new(session, opening));
    }

    /// The first request of a leadership begins its role, and the end of the leadership ends it.
    fn take_arrivals(&mut self, now: Instant, ballot: Option<Ballot>) {
        if matches!(&self.role, Role::Leads(leader) if Some(leader.ballot) != ballot) {
            self.end_role(now);
        }
        if let Some(ballot) = ballot.filter(|_| !self.arrivals.is_empty() && self.spent != ballot) {
            self.spent = Some(ballot);
            if self.parts.obstacle(now).is_none() {
                self.end_role(now);
                self.role = Role::Leads(Box::new(Leader::new(now, ballot)));
            }
        }
        for (request, bytes) in self.arrivals.drain(..) {
            match &mut self.role {
                Role::Leads(leader) => leader.submit(now, &mut self.parts.io, request, bytes),
                Role::Follows(_) | Role::Idle => self.parts.io.answer(request.id(), Err(DiskError::Failed)),
            }
        }
    }

    fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leads(leader) => Some(leader),
            Role::Follows(_) | Role::Idle => None,
        }
    }

    fn swept_percent(&self) -> Option<u8> {
        self.leader()?
            .swept_percent(&store(&self.parts.io.settings.state.geometry))
    }

    fn poll_parts(&mut self, now: Instant) {
        let (serves, swept_percent) = (
            self.leader().is_some_and(|leader| leader.serves),
            self.swept_percent(),
        );
        let (peer, newest) = (self.parts.peer_addr(), self.parts.newest);
        let Parts {
            io,
            copy,
            witness,
            link,
            ..
        } = &mut self.parts;
        copy.peer = peer;
        copy.poll(now, io);
        let (head, peer_card) = (copy.head(), link.peer().and_then(|peer| peer.card));
        witness.poll(
            now,
            io,
            Facts {
                head,
                newest,
                peer_card,
            },
        );
        self.shadow.poll(now, io, (copy, witness, link), serves);
        let status = Status {
            addr: io.settings.addr,
            head,
            is_slow: copy.is_slow(),
            newest,
            card: witness.own_card(),
            likes_witness: witness.is_liked(now),
            serves: self.shadow.is_shared,
            swept_percent,
        };
        link.poll(now, io, status, peer);
    }

    /// When the next turn is due, if no input comes earlier.
    pub const fn next_deadline(&self) -> Instant {
        self.due_at
    }

    /// The next request to the platform.
    pub fn next_output(&mut self) -> Option<Output> {
        self.parts.io.outputs.pop_front()
    }

    /// What the operator should know.
    pub fn report(&self, now: Instant) -> Report {
        self.parts.report(now, self.swept_percent())
    }
}
