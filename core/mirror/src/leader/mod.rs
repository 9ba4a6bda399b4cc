//! The leader role, which `Mirror` takes while the local store runs.
//!
//! A leader first makes its replica standalone (C2), by a *claim* on the witness (C4) or with the peer's
//! *consent* (C5). From then on it executes the store's requests (C3). It *invites* the peer to a resync
//! (C6), and finally records both replicas as *paired* (C8). If the session ends, it starts over.
//!
//! - `branch`: when a standalone leader needs a new branch of its history (C17).
//! - `standalone`: chooses between a claim and consent.
//! - `sync`: what is compared, and when (C11).
//! - `task`: one request or comparison, including block repair (C9).
//! - `tasks`: serializes overlapping tasks (C7).
//! - `verification`: checks the store before the peer gives up its older data (C21).
//!
//! A leader invites only after store recovery, which its own seat's delayed checkpoint record would stop if
//! copied back from the peer. It also invites if the store cannot open without the peer's blocks. A leader
//! that finds a different witness ends its session, and pairs again through C5.

mod branch;
mod standalone;
mod sync;
mod task;
mod tasks;
mod verification;

use alloc::vec::Vec;

use ostrakon_core::{Ballot, BlockNo, DiskRequest, Duration, Instant};

use self::branch::WitnessWait;
use self::sync::Synchronizer;
use self::task::{Context, Peer, TaskKind};
use self::tasks::Tasks;
use self::verification::{NextStep, PeerUndo, Scope, Verifications};
use crate::history::History;
use crate::io::Io;
use crate::message::{Body, Command, Reply, SessionRequest, Ticket, UndoPolicy};
use crate::node::Node;
use crate::replica::Completion;
use crate::report::Stall;
use crate::rules::{Head, Invitation, Lineage, Occasion, PairId, Standing};
use crate::stall::Progress;
use crate::witness::Claim;

/// The store counts as busy for this long after a request.
const STORE_IDLE_TIME: Duration = Duration::from_millis(20);

/// How long to wait for consent before trying a claim, and vice versa.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The delay before a claim, which lets a successor claim first. If both hosts claim, both may lose.
const CLAIM_DELAY: Duration = Duration::from_millis(100);

/// The peer's time to accept a session, in multiples of `write_time_max`.
const INVITATION_WRITES: u64 = 3;

/// Each session that has stalled the store doubles the backoff before the next invitation.
const INVITATION_BACKOFF_MIN: Duration = Duration::from_millis(500);
const INVITATION_BACKOFF_MAX: Duration = Duration::from_secs(16);

/// A store that has not written by this time is presumed unable to open. The peer may have the blocks
/// that it lacks.
const STORE_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SessionStage {
    AwaitingConsent,
    Consented,
    Inviting(Invitation),
    Resyncing(Invitation),
    /// The resync is complete, and the pairing is being written to the local header.
    Pairing(Invitation),
    Paired(Invitation),
}

#[derive(Debug)]
struct Session {
    id: Ticket,
    stage: SessionStage,
    since: Instant,
    /// `None` until the peer has accepted an invitation.
    sync: Option<Synchronizer>,
}

/// The leader cannot complete the store's requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MustResign;

/// A leader passes through these in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RoleStage {
    /// It has yet to request a scan of the log (C10).
    Beginning,
    /// It has yet to request the flush that begins a role (C1).
    Scanning,
    /// The replica has not been standalone in this role (C2).
    GoingStandalone,
    /// Requests may run.
    Serving,
}

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) ballot: Ballot,
    since: Instant,
    stage: RoleStage,
    witness_wait: Option<WitnessWait>,
    session: Option<Session>,
    pub(crate) claim: Option<Claim>,
    tasks: Tasks,
    progress: Progress,
    /// The last invitation, and the lineage that the peer's header showed before the invitation replaced
    /// it (C16).
    last_invitation: Option<(PairId, Lineage)>,
    peer_undo: PeerUndo,
    verifications: Verifications,
    /// Whether the log's end was read since this role began or last paired.
    has_scanned_log: bool,
    /// Since when the leader has been trying to go standalone.
    blocked_since: Option<Instant>,
    /// The earliest times for the next consent request, claim and invitation.
    request_consent_at: Instant,
    claim_at: Instant,
    invite_at: Instant,
    invitation_backoff: Duration,
    /// When the store made its last request.
    requested_at: Instant,
    /// The store has submitted a write in this role.
    has_written: bool,
    /// Until its first checkpoint record is durable, the store cannot tolerate a delayed one from its own
    /// host. The peer may hold such a record, and a resync would copy it back, so invitations wait for
    /// this.
    pub(crate) has_recovered: bool,
    /// Whether that recovery has succeeded.
    pub(crate) is_store_running: bool,
}

impl Leader {
    pub(crate) fn new(now: Instant, ballot: Ballot) -> Self {
        Self {
            ballot,
            since: now,
            stage: RoleStage::Beginning,
            witness_wait: None,
            session: None,
            claim: None,
            tasks: Tasks::default(),
            progress: Progress::default(),
            last_invitation: None,
            peer_undo: PeerUndo::Untried,
            verifications: Verifications::default(),
            has_scanned_log: false,
            blocked_since: None,
            request_consent_at: now,
            claim_at: now,
            invite_at: now,
            invitation_backoff: Duration::ZERO,
            requested_at: now,
            has_written: false,
            has_recovered: false,
            is_store_running: false,
        }
    }

    /// Ends the role, and fails its outstanding requests (C1).
    pub(crate) fn end(mut self, now: Instant, io: &mut Io) {
        self.close(now, io);
        self.tasks.fail_all(io);
    }

    pub(crate) fn submit(&mut self, now: Instant, io: &mut Io, request: DiskRequest, bytes: Vec<u8>) {
        let blocks = |first: BlockNo, count: u32| first.0..first.0 + u64::from(count);
        let (blocks, kind) = match request {
            DiskRequest::Read { id, first, count, .. } => (blocks(first, count), TaskKind::Read(id)),
            DiskRequest::Write {
                id,
                first,
                count,
                durable,
                ..
            } => (blocks(first, count), TaskKind::Write(id, bytes, durable)),
            DiskRequest::Flush { id, .. } => (0..0, TaskKind::Flush(id)),
        };

        if matches!(kind, TaskKind::Write(..)) {
            self.has_written = true;
            if let Some(Session { sync: Some(sync), .. }) = &mut self.session {
                sync.note_write(now, io.regions.covering(&blocks));
            }
        }

        self.requested_at = now;
        self.tasks.add(now, io, blocks, kind);
    }

    /// Compares a block that the store has rejected with the peer's, to repair it.
    pub(crate) fn repair_rejected(&mut self, now: Instant, io: &mut Io, block: BlockNo) {
        if self.peer().is_some() {
            self.tasks
                .add(now, io, block.0..block.0 + 1, TaskKind::RepairRejected);
        }
    }

    pub(crate) fn handle_completion(&mut self, now: Instant, completion: Completion) {
        self.tasks.handle_local_completion(now, completion);
    }

    pub(crate) fn resync_percent(&self) -> Option<u8> {
        let session = self.session.as_ref()?;
        match session.stage {
            SessionStage::AwaitingConsent | SessionStage::Consented => None,
            SessionStage::Inviting(_) | SessionStage::Resyncing(_) => Some(self.progress.percent()),
            // All blocks are copied, but the resync is not complete until the peer has recorded the pairing.
            SessionStage::Pairing(_) | SessionStage::Paired(_) => Some(99),
        }
    }

    /// The peer, once it has accepted a resync.
    fn peer(&self) -> Option<Peer> {
        let session = self.session.as_ref()?;
        let (invitation, is_in_sync) = match session.stage {
            SessionStage::AwaitingConsent | SessionStage::Consented | SessionStage::Inviting(_) => {
                return None;
            }
            SessionStage::Resyncing(invitation) => (invitation, false),
            SessionStage::Pairing(invitation) | SessionStage::Paired(invitation) => (invitation, true),
        };
        let sync: &Synchronizer = session.sync.as_ref()?;
        Some(Peer {
            // The lineage limits which of the peer's blocks may repair local ones (C16).
            lineage: if is_in_sync || sync.shares_history {
                Lineage::Shared
            } else {
                self.last_invitation
                    .map_or(Lineage::Unrelated, |(_, lineage)| lineage)
            },
            session: session.id,
            seed: invitation.pair.get(),
            is_in_sync,
        })
    }

    fn open(&mut self, now: Instant, io: &mut Io, session_request: SessionRequest, policy: UndoPolicy) {
        let stage = match session_request {
            SessionRequest::RequestConsent { .. } => SessionStage::AwaitingConsent,
            SessionRequest::Invite(invitation) => SessionStage::Inviting(invitation),
        };
        let id = io.ticket();
        io.send(Body::Command(id, Command::Open(session_request, policy)));

        self.peer_undo = PeerUndo::Untried;
        self.session = Some(Session {
            id,
            stage,
            since: now,
            sync: None,
        });
    }

    fn close(&mut self, now: Instant, io: &mut Io) {
        if let Some(session) = &self.session {
            io.send(Body::Command(session.id, Command::End));
        }
        self.forget_session(now, CLAIM_DELAY);
    }

    /// Forgets the session, and delays the next claim by at least `claim_delay`.
    pub(crate) fn forget_session(&mut self, now: Instant, claim_delay: Duration) {
        let Some(session) = self.session.take() else {
            return;
        };
        self.tasks.handle_session_end();
        self.claim_at = now + claim_delay.max(CLAIM_DELAY);

        match session.stage {
            SessionStage::AwaitingConsent => self.request_consent_at = now + ATTEMPT_TIMEOUT,
            SessionStage::Consented => {}
            // A session that has lasted this long shows that the peer works again.
            _ if now.since(session.since) > INVITATION_BACKOFF_MAX.times(2) => {
                self.invitation_backoff = Duration::ZERO;
            }
            _ => self.invite_at = self.invite_at.max(now + CLAIM_DELAY),
        }
    }

    /// Handles a link timeout. A flapping link does not increase the backoff while resyncs make progress.
    pub(crate) fn handle_link_timeout(&mut self, now: Instant, node: &mut Node) {
        if node.resync_failures.recent(now).is_none() {
            self.invitation_backoff = Duration::ZERO;
        }
        let claim_delay = node.io.settings.remaining_cut_off_delay();
        self.drop_peer(now, &mut node.io, claim_delay);
    }

    fn abort_session(&mut self, now: Instant, node: &mut Node, cause: Stall) {
        node.resync_failures.add(now, cause);
        self.drop_peer(now, &mut node.io, CLAIM_DELAY);
    }

    /// Ends a session that has failed or stalled the store, and backs off.
    fn drop_peer(&mut self, now: Instant, io: &mut Io, claim_delay: Duration) {
        let Some(session) = &self.session else { return };
        io.send(Body::Command(session.id, Command::End));
        let was_consent_session = matches!(
            session.stage,
            SessionStage::AwaitingConsent | SessionStage::Consented
        );
        self.forget_session(now, claim_delay);

        if !was_consent_session {
            self.invitation_backoff = self
                .invitation_backoff
                .times(2)
                .clamp(INVITATION_BACKOFF_MIN, INVITATION_BACKOFF_MAX);
            self.invite_at = now + self.invitation_backoff;
            self.request_consent_at = now + ATTEMPT_TIMEOUT;
        }
    }

    /// Returns `None` on a protocol violation.
    pub(crate) fn handle_reply(
        &mut self,
        now: Instant,
        node: &mut Node,
        id: Ticket,
        reply: Reply,
    ) -> Option<()> {
        let Some(session) = self.session.as_mut().filter(|session| session.id == id) else {
            return Some(());
        };

        match (reply, session.stage) {
            (Reply::End, stage) => {
                if matches!(stage, SessionStage::Resyncing(_)) {
                    node.resync_failures.add(now, Stall::Peer);
                }
                self.forget_session(now, CLAIM_DELAY);
            }
            (Reply::UndoFailed(theirs), _) => {
                self.peer_undo = PeerUndo::after_failure(now, node, &theirs);
                self.forget_session(now, CLAIM_DELAY);
            }
            (Reply::MarkedOutOfDate, SessionStage::AwaitingConsent) => {
                session.stage = SessionStage::Consented;
            }
            (Reply::Accepted(theirs), SessionStage::Inviting(invitation)) => {
                // The peer is durably out of date (C6), so it cannot lead from a half-copied replica.
                let sync = Synchronizer::begin(now, &mut node.io, &node.replica, &theirs);
                session.stage = SessionStage::Resyncing(invitation);
                session.sync = Some(sync);
            }
            (Reply::Done(ticket, result), _) => self.tasks.handle_peer_completion(ticket, result)?,
            (Reply::MarkedOutOfDate | Reply::Accepted(_), _) => return None,
        }
        Some(())
    }

    /// Advances the role. State changes wait until the previous header write is durable, so that no
    /// decision rests on a header that a crash could undo.
    pub(crate) fn poll(&mut self, now: Instant, node: &mut Node) -> Result<(), MustResign> {
        if self.tasks.has_peer_timed_out(now, &node.io) {
            self.abort_session(now, node, Stall::Peer);
        }

        // The replica may have consented to its peer while this leadership began, or have lost writes (C2).
        if (node.replica.settled_header()).is_some_and(|header| !node.io.rules().may_lead(&header)) {
            return Err(MustResign);
        }

        if self.stage == RoleStage::Beginning && node.replica.settled_header().is_some() {
            node.replica.cancel_queued_writes();
            node.replica.scan_log(&node.io);
            self.has_scanned_log = true;
            self.stage = RoleStage::Scanning;
        }

        if matches!(self.stage, RoleStage::Beginning | RoleStage::Scanning) {
            let Some(header) = node.replica.settled_header() else {
                return Ok(());
            };
            match header.standing {
                // The disk may be a snapshot from the middle of its last branch. Extending that branch would
                // give different writes the same position in it, so begin a new one (C10).
                Standing::Alone => node.replica.begin_branch(&mut node.io, header, Occasion::Role),
                _ => node.replica.write_header(&mut node.io, header, Occasion::Role),
            }
            node.replica.forget_versions();
            self.stage = RoleStage::GoingStandalone;
        }

        // C2: no request runs until the replica is durably standalone. Until then, the peer may have taken
        // over, and may have newer data.
        if node.replica.settled_header().is_some() && node.replica.is_standalone() {
            self.stage = RoleStage::Serving;
        }

        // Retire finished comparisons first, so that `poll_sync` can replace them in the same call.
        self.poll_tasks(now, node);
        if let Some(header) = node.replica.settled_header() {
            match self.session {
                Some(_) => self.poll_session(now, node, header),
                None if header.standing == Standing::Alone => self.invite(now, node, header),
                None => self.try_standalone(now, node, header)?,
            }
        }

        self.poll_sync(now, node);
        self.poll_tasks(now, node);
        Ok(())
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.stage == RoleStage::Serving
    }

    fn poll_tasks(&mut self, now: Instant, node: &mut Node) {
        if !self.is_serving() || !self.poll_branch(now, node) {
            return;
        }

        let mut context = Context {
            now,
            peer: self.peer(),
            io: &mut node.io,
            replica: &mut node.replica,
            repaired_blocks: &mut node.repaired_blocks,
        };
        if self.tasks.poll(&mut context).is_err() {
            self.abort_session(now, node, Stall::OwnDisk);
        }

        if self.is_store_running && !self.tasks.has_store_writes() && node.replica.settled_header().is_some()
        {
            node.replica.note_acknowledged();
        }
    }

    fn poll_sync(&mut self, now: Instant, node: &mut Node) {
        let Some(Session {
            stage,
            sync: Some(sync),
            ..
        }) = &mut self.session
        else {
            return;
        };

        // The peer would refuse the blocks that it has yet to allocate.
        if node.peer_extent() < node.replica.extent() {
            return;
        }

        let is_store_busy = now.since(self.requested_at) < STORE_IDLE_TIME;
        match stage {
            SessionStage::Resyncing(_) => {
                if self
                    .progress
                    .update(sync.regions_left(node.io.regions, &self.tasks))
                {
                    node.resync_failures.clear();
                }
                sync.poll_resync(now, &mut node.io, &mut self.tasks, is_store_busy);
            }
            _ => sync.poll_in_sync(
                now,
                &mut node.io,
                &mut self.tasks,
                node.replica.intent.mark_count(),
            ),
        }
    }

    /// Advances the session. The leader's header records a pairing before the peer learns of it (C8).
    fn poll_session(&mut self, now: Instant, node: &mut Node, header: Head) {
        let Some(session) = &mut self.session else { return };
        let age = now.since(session.since);
        let witness = node.witness.id();

        match session.stage {
            // C5: the peer is durably out of date, so it can no longer lead. A crash before the new header
            // is durable leaves this replica paired, and it can ask again.
            SessionStage::Consented => {
                self.go_standalone(node, header);
                self.close(now, &mut node.io);
            }
            // The peer is slow to consent, and the witness can decide instead.
            SessionStage::AwaitingConsent if age > ATTEMPT_TIMEOUT && node.could_claim(&header) => {
                self.drop_peer(now, &mut node.io, Duration::ZERO);
            }
            SessionStage::AwaitingConsent | SessionStage::Inviting(_)
                if age > node.io.settings.write_time_max.times(INVITATION_WRITES) =>
            {
                self.abort_session(now, node, Stall::Peer);
            }
            // Closing makes the leader ask for consent, while the departing peer can still give it.
            SessionStage::Paired(_) if node.is_peer_shutting_down() && !node.is_shutting_down => {
                self.close(now, &mut node.io);
            }
            SessionStage::Resyncing(_) if node.is_peer_shutting_down() => self.close(now, &mut node.io),
            SessionStage::Resyncing(invitation) => {
                let next_step = match &session.sync {
                    // A request that began before the session has bypassed the peer, so it must finish while
                    // the replica is still standalone (C3).
                    Some(sync) if sync.has_resynced(&self.tasks) && self.tasks.are_all_forwarded() => {
                        let scope = Scope {
                            session: session.id,
                            shares_history: sync.shares_history,
                        };
                        verification::after_resync(node, &mut self.verifications, scope, header)
                    }
                    _ => NextStep::Wait,
                };

                match next_step {
                    NextStep::Wait => {}
                    NextStep::Close => self.close(now, &mut node.io),
                    NextStep::Pair => {
                        let history = node.replica.history().map(|history| history.paired(invitation));
                        // Keep the previous witness if none is reachable: it may return.
                        node.replica.write_header_and_history(
                            &mut node.io,
                            invitation.paired(witness.or(header.witness)),
                            history,
                            Occasion::Other,
                        );
                        session.stage = SessionStage::Pairing(invitation);
                        self.has_scanned_log = false;
                    }
                }
            }
            // C8: the paired header is durable here. If the peer paired first, a crash could leave it
            // paired beside a standalone replica. It could then win a claim, and both would be standalone.
            SessionStage::Pairing(invitation) => {
                // A leader lacks a history only in tests that disable `Rule::Ancestry`.
                let history = node.replica.history().cloned();
                let history = history.unwrap_or_else(|| History::unknown(&header, invitation.pair));
                let command = Command::Pair(header.witness, history);
                node.io.send(Body::Command(session.id, command));
                session.stage = SessionStage::Paired(invitation);

                self.progress = Progress::default();
                for &block in &node.replica.damage.corrupt {
                    self.repair_rejected(now, &mut node.io, BlockNo(block));
                }
            }
            // Only a new pairing can record a replaced witness.
            SessionStage::Paired(_)
                if witness != header.witness && node.witness.is_shared == Some(true) && witness.is_some() =>
            {
                self.close(now, &mut node.io);
            }
            SessionStage::AwaitingConsent | SessionStage::Inviting(_) | SessionStage::Paired(_) => {}
        }
    }

    /// Offers a resync, if the peer is ready for one and the backoff has passed (C6).
    fn invite(&mut self, now: Instant, node: &mut Node, header: Head) {
        self.blocked_since = None;
        let is_peer_ready = node.link.peer().is_some_and(|peer| {
            peer.header
                .is_some_and(|header| header.standing != Standing::Alone)
                && (!peer.is_slow || node.replica.is_slow())
        });

        // Invitations normally wait for `has_recovered`. A store that needs the peer's blocks to recover
        // would wait forever.
        let cannot_open = !self.has_written && now.since(self.since) > STORE_OPEN_TIMEOUT;
        // A resync must cover all that either replica may hold (C15).
        let is_same_size = node.peer_extent() == node.replica.extent();
        let may_pair = is_peer_ready && is_same_size && !node.is_peer_shutting_down();
        if !may_pair {
            // The undo file may work again when the peer returns.
            self.peer_undo = PeerUndo::Untried;
        }

        // The peer checks the invitation against the last status that it has received (C10).
        if may_pair
            && node.covers_peer(&header)
            && node.link.has_announced(header, node.replica.history())
            && now >= self.invite_at
            && (self.has_recovered || cannot_open)
            && let Some(policy) = self.peer_undo.policy(now, node, &mut self.verifications)
        {
            let random = node.io.random_id();
            // A removed replica may have left a higher rank on the witness. The new epoch must exceed it,
            // because a replica without a history yields to any higher rank (C18).
            let epoch = header.epoch.max(node.highest_rank.epoch);
            let invitation = node.io.rules().invitation(&Head { epoch, ..header }, random);

            let theirs = node.link.peer().and_then(|peer| peer.header).unwrap_or_default();
            let lineage = match self.last_invitation {
                // The peer's header is from an unfinished resync, and no longer shows its lineage.
                Some((pair, lineage)) if theirs.pair == Some(pair) && header.pair != Some(pair) => lineage,
                _ => Lineage::of_heads(&header, &theirs),
            };

            self.last_invitation = Some((invitation.pair, lineage));
            self.open(now, &mut node.io, SessionRequest::Invite(invitation), policy);
        }
    }
}
