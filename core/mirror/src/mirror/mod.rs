//! The crate's entry point: the replication state machine that the platform drives.
//!
//! It routes election I/O to the `Shadow`, a local copy of the election blocks, and store I/O to the
//! leader role. A host is leader, follower or idle, and never has two roles at once (C1).

mod divergence;
mod extent;
mod shutdown;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::store::{Failure, Notice};
use ostrakon_core::{
    Ballot, DiskError, DiskOutcome, DiskRequest, Duration, Eagerness, Instant, IoId, Memory, Mount,
    SEED_BYTES, Service,
};

use self::shutdown::Shutdown;
use crate::export::{Export, Verifier};
use crate::follower::Follower;
use crate::io::{Device, Io, Output, Settings, Verification};
use crate::leader::Leader;
use crate::link::Link;
use crate::message::{Body, Command, Message, Operation, Reply, SessionRequest, Status, Ticket, UndoPolicy};
use crate::node::Node;
use crate::replica::Replica;
use crate::report::{Refusal, ReplicaTrouble, Report, Stall};
use crate::rules::{Occasion, Rank, Rule, Standing};
use crate::shadow::Shadow;
use crate::stall::ResyncFailures;
use crate::witness::{Activity, CheckInput, Witness};

/// The longest time between two polls. No timeout in the mirror needs a finer resolution.
const TICK: Duration = Duration::from_millis(50);

#[derive(Debug)]
enum Role {
    Idle,
    Leader(Box<Leader>),
    Follower(Follower),
}

/// The replication layer between a node's `Mount` and its disks.
///
/// The platform passes each disk request of the mount to [`submit`](Self::submit), and its own input to
/// the `handle_*` methods. After any of these, and at [`next_deadline`](Self::next_deadline), it calls
/// [`turn`](Self::turn), and executes each [`next_output`](Self::next_output).
#[derive(Debug)]
pub struct Mirror {
    node: Node,
    shadow: Shadow,
    role: Role,
    /// The store requests submitted since the last call of `turn`.
    new_requests: Vec<(DiskRequest, Vec<u8>)>,
    /// A session request that waits for a local header write to finish.
    pending_session: Option<(Ticket, SessionRequest, UndoPolicy)>,
    /// The last ballot that tried to take the leader role. A ballot gets only one attempt.
    used_ballot: Option<Ballot>,
    resigned: Option<Ballot>,
    /// Whether nothing kept this host from leading at the last call of `turn`.
    was_eligible: bool,
    shutdown: Shutdown,
    due_at: Instant,
}

impl Mirror {
    /// Creates a mirror with both devices closed. `first_blocks` is the start of the witness or of the
    /// replica. `seed` must be fresh and random.
    pub fn new(now: Instant, mut settings: Settings, first_blocks: &[u8], seed: [u8; SEED_BYTES]) -> Self {
        if !settings.rules.hold(Rule::RequireUndo) {
            settings.undo_policy = UndoPolicy::Optional;
        }
        let mut io = Io::new(settings, Entropy::new(seed));
        Self {
            shadow: Shadow::new(&settings, first_blocks),
            node: Node {
                replica: Replica::closed(ReplicaTrouble::Fails),
                witness: Witness::new(now, io.random_id().get()),
                io,
                link: Link::new(now),
                resync_failures: ResyncFailures::default(),
                export: Export::default(),
                verifier: Verifier::Idle,
                given_up_at: None,
                has_served: false,
                is_shutting_down: false,
                highest_rank: Rank::default(),
                is_network_down: false,
                opened_at: now,
                repaired_blocks: 0,
            },
            role: Role::Idle,
            new_requests: Vec::new(),
            pending_session: None,
            used_ballot: None,
            resigned: None,
            was_eligible: true,
            shutdown: Shutdown::NotRequested,
            due_at: now,
        }
    }

    /// Submits a disk request of the `Mount`, with the data of a write. It may complete after its time limit.
    pub fn submit(&mut self, now: Instant, request: DiskRequest, bytes: &[u8]) {
        if request.id().is_of_backend() {
            self.new_requests.push((request, bytes.to_vec()));
        } else {
            self.shadow
                .submit(now, &mut self.node.io, &self.node.link, request, bytes);
        }
    }

    /// Handles the completion of an [`Output::Transfer`].
    pub fn handle_transfer(&mut self, now: Instant, device: Device, id: IoId, outcome: DiskOutcome<'_>) {
        match device {
            Device::Copy | Device::Undo => self.node.replica.handle(now, &mut self.node.io, id, outcome),
            Device::Witness => {
                self.node.witness.handle(now, &mut self.node.io, id, outcome);
                self.shadow.sharing = self.sharing();
                let Node { io, witness, .. } = &mut self.node;
                self.shadow.handle(now, io, witness, id, outcome);
                if let Role::Leader(leader) = &mut self.role
                    && let Some(claim) = &mut leader.claim
                {
                    claim.handle(io, id, outcome);
                }
            }
        }
        self.dispatch_completions(now);
    }

    /// Handles the end of an [`Output::Export`]. After a failure, the mirror asks again.
    pub fn handle_exported(&mut self, now: Instant, is_written: bool) {
        self.node.export.handle_end(now, is_written);
    }

    /// Handles the end of an [`Output::Verify`].
    pub const fn handle_verified(&mut self, verification: Verification) {
        if let Verifier::Running(id) = self.node.verifier {
            self.node.verifier = Verifier::Ended(id, verification);
        }
    }

    /// A device has been opened. The platform must not complete earlier transfers for it. It opens the
    /// replica at startup and after [`Output::Reopen`], once no other process holds it and no earlier
    /// write is in flight.
    pub fn handle_opened(&mut self, now: Instant, device: Device) {
        match device {
            Device::Copy => {
                self.node.replica.opened();
                self.node.opened_at = now;
                self.shadow.replica_opened(&self.node.io);
            }
            Device::Witness => self.witness_changed(now, true),
            Device::Undo => {}
        }
    }

    /// A device's file was deleted or replaced. The platform closes a witness, and completes no more
    /// transfers for it. A replica stays open.
    pub fn handle_vanished(&mut self, now: Instant, device: Device) {
        match device {
            Device::Copy => self.node.replica.file.is_removed = true,
            Device::Witness => self.witness_changed(now, false),
            Device::Undo => {}
        }
    }

    fn witness_changed(&mut self, now: Instant, is_open: bool) {
        self.node.witness.set_open(now, is_open);
        self.shadow.witness_changed(&mut self.node.io);
        if let Role::Leader(leader) = &mut self.role
            && let Some(claim) = &mut leader.claim
        {
            claim.interrupt();
        }
    }

    /// The connection to the peer is established. There is never more than one.
    pub fn handle_linked(&mut self, now: Instant) {
        self.node.link.begin(now);
    }

    /// The connection to the peer has closed.
    pub fn handle_unlinked(&mut self, now: Instant) {
        if self.node.link.is_connected() && !self.node.is_peer_shutting_down() {
            self.node.resync_failures.add(now, Stall::Link);
        }

        match &mut self.role {
            Role::Leader(leader) => leader.forget_session(now, Duration::ZERO),
            Role::Follower(_) | Role::Idle => self.role = Role::Idle,
        }
        self.pending_session = None;

        self.node.link.end(now);
        self.shadow.link_ended(&mut self.node.io);
        // Queued messages must not be sent on the next connection.
        self.node
            .io
            .outputs
            .retain(|output| !matches!(output, Output::Send(_)));
    }

    /// The platform has closed a connection because of its [`Tunnel::refusal`](crate::Tunnel::refusal).
    pub fn handle_refused(&mut self, now: Instant, refusal: Refusal) {
        self.handle_unlinked(now);
        // The network is not at fault, so no stalled resync is reported.
        self.node.resync_failures.clear();
        self.node.link.note_refusal(now, refusal);
    }

    /// Whether the platform should drop incoming connections, because the peer was just refused.
    pub fn is_link_paused(&self, now: Instant) -> bool {
        self.node.link.is_paused(now)
    }

    fn disconnect(&mut self, now: Instant) {
        self.handle_unlinked(now);
        self.node.io.outputs.push_back(Output::Disconnect);
    }

    /// A part of a message has arrived. On a slow link, the rest may take longer than a heartbeat.
    pub fn handle_link_activity(&mut self, now: Instant) {
        self.node.link.note_activity(now);
    }

    /// A message has arrived.
    pub fn handle_message(&mut self, now: Instant, Message(body): Message) {
        if self.node.link.is_connected() && self.dispatch(now, body).is_none() {
            self.disconnect(now);
        }
    }

    /// Returns `None` on a protocol violation.
    fn dispatch(&mut self, now: Instant, body: Body) -> Option<()> {
        if matches!(body, Body::ShadowWrite(_)) {
            self.shadow.sharing = self.sharing();
        }

        let Node {
            io,
            replica,
            link,
            resync_failures,
            ..
        } = &mut self.node;
        link.note_message(now, Some(&body).filter(|body| body.is_valid())?);

        match (body, &mut self.role) {
            (Body::ShadowWrite(write), _) => self.shadow.handle_peer_write(io, link, &write)?,
            (Body::ShadowAck(ticket), _) => self.shadow.handle_peer_ack(io, ticket),
            (Body::Reply(session, reply), Role::Leader(leader)) => {
                leader.handle_reply(now, &mut self.node, session, reply)?;
            }
            (Body::Command(session, Command::Open(session_request, policy)), _) => {
                self.pending_session = Some((session, session_request, policy));
            }
            (Body::Command(session, command), Role::Follower(follower)) if session == follower.session => {
                match command {
                    Command::Operation(ticket, operation) => {
                        if matches!(operation, Operation::Write { .. }) && !replica.is_retrying_undo() {
                            resync_failures.clear();
                        }
                        follower.execute(now, io, replica, ticket, operation)?;
                    }
                    Command::Pair(witness, history) => follower.pair(witness, history)?,
                    // `Open` never gets here, because an earlier arm takes it.
                    Command::Open(..) | Command::End => self.role = Role::Idle,
                }
            }
            (Body::Command(session, Command::End), _) => {
                self.pending_session.take_if(|(open, ..)| *open == session);
            }
            (Body::Status(..), Role::Follower(_)) => {
                if let Some(leader) = link.peer_history() {
                    replica.adopt_committed(leader);
                }
            }
            // The rest belongs to a session that has ended here.
            (Body::Status(..) | Body::Command(..) | Body::Reply(..), _) => {}
        }
        Some(())
    }

    /// Handles a notice from the local store: the end of its recovery, or a corrupt block to repair.
    pub fn handle_notice(&mut self, now: Instant, notice: &Notice) {
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        leader.has_recovered |= matches!(notice, Notice::Recovered { .. } | Notice::Stuck { .. });
        leader.is_store_running |= matches!(notice, Notice::Recovered { .. });

        if let Notice::Damaged(block) | Notice::Stuck { block, .. } = *notice
            && block != Failure::NO_FREE_PAGE
        {
            leader.repair_rejected(now, &mut self.node.io, block);
            self.node.replica.note_corrupt(block);
        }
    }

    /// Passes the replica's completions to the current role. Ends the role if the replica has failed.
    fn dispatch_completions(&mut self, now: Instant) {
        if self.node.replica.header().is_none() {
            self.end_role(now);
        }

        while let Some(completion) = self.node.replica.next_completion() {
            match &mut self.role {
                Role::Leader(leader) => leader.handle_completion(now, completion),
                Role::Follower(follower) => follower.handle_completion(&mut self.node.io, completion),
                Role::Idle => {}
            }
        }
    }

    fn end_role(&mut self, now: Instant) {
        self.node.replica.damage.corrupt.clear();
        self.node.replica.damage.mismatched.clear();
        match core::mem::replace(&mut self.role, Role::Idle) {
            Role::Leader(leader) => leader.end(now, &mut self.node.io),
            Role::Follower(follower) => self.node.io.send(Body::Reply(follower.session, Reply::End)),
            Role::Idle => {}
        }
    }

    /// Processes all input. Keeps `mount` from campaigning, or makes it resign, if this host must not lead.
    ///
    /// Call it before the first `Mount::turn`, and after each. Set `is_network_down` if the platform knows
    /// that this host has lost its network.
    #[doc(alias = "poll")]
    pub fn turn<M: Memory, S: Service>(
        &mut self,
        now: Instant,
        mount: &mut Mount<M, S>,
        is_network_down: bool,
    ) {
        let ballot = mount.acting_ballot(now);
        self.node.is_network_down = is_network_down;
        self.poll(now, ballot);

        // Holding the replica implies holding the seat, and the status records prove that the witness is
        // shared.
        mount.skip_seat_wait();
        mount.trust_disk();

        let is_eligible = self.node.obstacle(now).is_none() && !self.node.defers_to_longer_log(now);
        if is_eligible && let Some(header) = self.node.replica.header() {
            mount.raise_term(self.node.io.rules().term_floor(&header));
        }
        // Keep an ineligible node unwilling in every turn, but restore its eagerness only once.
        if core::mem::replace(&mut self.was_eligible, is_eligible) != is_eligible || !is_eligible {
            mount.set_eagerness(if is_eligible {
                Eagerness::Usual
            } else {
                Eagerness::Unwilling
            });
        }

        // A ballot gets only one attempt at the leader role. If that role was refused or has ended, or the
        // peer's disk is faster, the node resigns, once per ballot.
        let has_role = matches!(self.role, Role::Leader(_)) && !self.node.is_slower_than_peer();
        if ballot.is_some() && ballot == self.used_ballot && !has_role && self.resigned != ballot {
            self.resigned = ballot;
            mount.resign(now);
            self.due_at = now;
        }
    }

    /// Checks the link and the replica first, so that no role starts or continues on a stale replica. The
    /// status goes to the peer last, and so includes this call's changes.
    fn poll(&mut self, now: Instant, ballot: Option<Ballot>) {
        self.due_at = now + TICK;
        if self.node.link.is_dead(now, self.node.io.settings.link_timeout()) {
            if let Role::Leader(leader) = &mut self.role {
                leader.handle_link_timeout(now, &mut self.node);
            }
            self.disconnect(now);
        }

        self.node.replica.poll(now, &mut self.node.io);
        self.demote_stale_replica(now);
        self.close_removed_replica();
        self.record_split_brain();
        self.resign_given_up_leader(now);
        self.confirm_start();

        let export = self.node.needed_export();
        self.node.export.poll(now, &mut self.node.io, export);
        self.dispatch_completions(now);

        self.open_session(now);
        self.dispatch_requests(now, ballot);
        let node = &mut self.node;
        match &mut self.role {
            Role::Leader(leader) => leader.poll(now, node).unwrap_or_else(|_| self.end_role(now)),
            Role::Follower(follower) if follower.lacks_undo(&node.replica) => {
                let reply = node.give_up_resync(now);
                node.io.send(Body::Reply(follower.session, reply));
                self.role = Role::Idle;
            }
            Role::Follower(follower) => follower.poll(&mut node.io, &mut node.replica, &node.witness),
            // C1: a write of a role that has ended must not start later.
            Role::Idle => node.replica.cancel_queued_writes(),
        }

        self.poll_components(now);
    }

    /// A deleted file stays in use while it may be the only up-to-date replica.
    fn close_removed_replica(&mut self) {
        let Some(header) = self.node.replica.settled_header() else {
            return;
        };
        let is_redundant = header.standing == Standing::Behind || self.node.is_in_sync();
        if self.node.replica.file.is_removed && is_redundant {
            self.node
                .replica
                .fail(&mut self.node.io, ReplicaTrouble::Vanished);
        }
    }

    /// Refuses the peer's request for consent (C5) or its invitation to a resync (C6), or else ends the
    /// current role and becomes its follower.
    fn open_session(&mut self, now: Instant) {
        let header = self.node.replica.settled_header();
        let rules = self.node.io.rules();
        // Wait for a pending header write. An unusable replica refuses at once.
        if header.is_none() && self.node.replica.header().is_some() {
            return;
        }

        // A resync would destroy what the export saves (C21). Wait for it, or refuse below if it fails.
        let is_unsaved = self.node.export.blocks_resync();
        if is_unsaved && !self.node.export.has_failed() {
            return;
        }
        let Some((session, session_request, policy)) = self.pending_session.take() else {
            return;
        };

        let own = match &self.role {
            Role::Leader(leader) => Some((leader.ballot.term.0, leader.ballot.rid.value())),
            Role::Follower(_) | Role::Idle => None,
        };
        let next = header.and_then(|header| match session_request {
            SessionRequest::RequestConsent { pair, ballot } => {
                let asked = self.node.link.consent_request.filter(|&(of, _)| of == pair);
                let gives_way = rules.gives_way(own, asked.map(|(_, ballot)| ballot), ballot);
                if gives_way {
                    rules.consent(&header, pair)
                } else {
                    None
                }
            }
            SessionRequest::Invite(invitation) => {
                // C10: the leader's history must contain this replica's writes, or have abandoned them.
                // Otherwise the resync would destroy acknowledged data.
                let is_covered = (self.node.peer())
                    .is_some_and(|source| source.may_overwrite(rules, &header, self.node.replica.history()));
                if is_covered && !is_unsaved {
                    rules.accept(&header, invitation)
                } else {
                    None
                }
            }
        });
        let Some(next) = next else {
            return self.node.io.send(Body::Reply(session, Reply::End));
        };

        // C1: a leader here stops first, so that its writes cannot mix with the peer's. The follower
        // replies only once the new header is durable.
        self.end_role(now);
        let [own, leader] = [header, self.node.peer_header()].map(Option::unwrap_or_default);
        self.node.witness.inherited.begin_session(&own, &next, &leader);
        let Node { io, replica, .. } = &mut self.node;
        // `Required` is the greater policy, so the stricter host decides (C21).
        replica.undo_policy = policy.max(io.settings.undo_policy);
        replica.write_header(io, next, Occasion::Role);
        self.role = Role::Follower(Follower::new(session, session_request));
    }

    /// Passes new store requests to the leader role, or fails them. A ballot's first request starts that
    /// role, and losing the ballot ends it.
    fn dispatch_requests(&mut self, now: Instant, ballot: Option<Ballot>) {
        // The store of another ballot must not inherit this role's requests or its claim (C1).
        if matches!(&self.role, Role::Leader(leader) if Some(leader.ballot) != ballot) {
            self.end_role(now);
        }

        if let Some(ballot) = ballot
            && !self.new_requests.is_empty()
            && self.used_ballot != Some(ballot)
        {
            self.used_ballot = Some(ballot);
            if self.node.obstacle(now).is_none() {
                self.end_role(now);
                self.role = Role::Leader(Box::new(Leader::new(now, ballot)));
            }
        }

        for (request, bytes) in self.new_requests.drain(..) {
            match &mut self.role {
                Role::Leader(leader) => leader.submit(now, &mut self.node.io, request, bytes),
                Role::Follower(_) | Role::Idle => self.node.io.complete(request.id(), Err(DiskError::Failed)),
            }
        }
    }

    fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower(_) | Role::Idle => None,
        }
    }

    fn resync_percent(&self) -> Option<u8> {
        self.leader()?.resync_percent()
    }

    /// Passes the role's state to the replica, the witness and the shadow, and then sends the status to the
    /// peer.
    fn poll_components(&mut self, now: Instant) {
        let is_serving = self.leader().is_some_and(|leader| leader.is_serving());
        let resync_percent = self.resync_percent();
        let peer = self.node.peer_addr();
        let highest_rank = self.node.highest_rank;
        let is_in_sync = self.node.is_in_sync();
        let is_shutting_down = self.node.is_shutting_down;
        let activity = match (&self.role, self.node.replica.state()) {
            (Role::Leader(_), Some(Standing::Alone)) if is_serving => Activity::LeadingStandalone,
            (Role::Leader(_), Some(Standing::Paired)) if is_serving => Activity::Replicating,
            (Role::Follower(follower), Some(Standing::Paired)) if follower.has_paired() => {
                Activity::Replicating
            }
            _ => Activity::Idle,
        };

        if is_in_sync {
            self.node.resync_failures.clear();
        }
        self.node.has_served |= is_serving;
        self.node.has_served &= self.node.replica.state() != Some(Standing::Behind);
        self.shadow.sharing = self.sharing();
        let declines_resync = self.node.export.has_failed();

        let Node {
            io,
            replica,
            witness,
            link,
            ..
        } = &mut self.node;
        replica.kept.peer = peer;
        replica.poll(now, io);

        let header = replica.header();
        let peer_record = link.peer().and_then(|peer| peer.record);
        witness.poll(
            now,
            io,
            CheckInput {
                header,
                highest_rank,
                peer_record,
                is_in_sync,
                tip: replica.history().map(|history| history.tip),
                coarse_revision: replica.history().map_or(0, |own| own.position.coarse_revision()),
                activity,
                has_diverged: replica.has_diverged(),
            },
            replica.history(),
        );

        self.shadow.poll(now, io, replica, witness, link, is_serving);

        let status = Status {
            addr: io.settings.addr,
            header,
            // A leader stops inviting a slow peer. That holds off the resync while the export of abandoned
            // writes fails (C21).
            is_slow: replica.is_slow() || declines_resync,
            highest_rank,
            record: witness.own_record(),
            can_use_witness: witness.is_usable(now),
            is_serving: self.shadow.is_sent_to_peer,
            resync_percent,
            fallback: replica.fallback(),
            is_shutting_down,
            extent: replica.extent(),
        };
        link.poll(now, io, status, replica.history(), peer);
    }

    /// When the next turn is due, if no input comes earlier.
    pub const fn next_deadline(&self) -> Instant {
        self.due_at
    }

    /// The next request to the platform.
    pub fn next_output(&mut self) -> Option<Output> {
        self.node.io.outputs.pop_front()
    }

    /// Whether a resync would wait for a failed undo file, because either host requires that file (C21).
    pub fn requires_undo(&self) -> bool {
        self.node.requires_undo()
    }

    /// The mirror's health.
    pub fn report(&self, now: Instant) -> Report {
        self.node.report(now, self.resync_percent())
    }
}
