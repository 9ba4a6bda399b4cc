//! The leader role, which `Mirror` takes while the local store runs.
//!
//! A leader first makes its replica standalone (C2), by a *claim* on the witness (C4) or with the peer's
//! *consent* (C5). From then on it executes the store's requests (C3). It *invites* the peer to a resync
//! (C6), and finally records both replicas as *paired* (C8). If the session ends, it starts over.
//!
//! - `branch`: when a standalone leader needs a new branch of its history (C17).
//! - `sync`: what is compared, and when (C11).
//! - `task`: one request or comparison, including block repair (C9).
//! - `tasks`: serializes overlapping tasks (C7).

mod branch;
mod sync;
mod task;
mod tasks;

use alloc::vec::Vec;

use ostrakon_core::{Ballot, BlockNo, DiskRequest, Duration, Instant};

use self::branch::WitnessWait;
use self::sync::Synchronizer;
use self::task::{Context, Peer, TaskKind};
use self::tasks::Tasks;
use crate::history::History;
use crate::io::Io;
use crate::message::{Body, Command, Reply, SessionRequest, Ticket};
use crate::node::Node;
use crate::replica::Completion;
use crate::report::Stall;
use crate::rules::{Head, Invitation, Lineage, Occasion, PairId, Standing};
use crate::stall::Progress;
use crate::witness::{Claim, ClaimOutcome};

/// The store counts as busy for this long after a request.
const STORE_IDLE_TIME: Duration = Duration::from_millis(20);

/// How long to wait for consent before trying a claim, and vice versa.
const TRY_TIME: Duration = Duration::from_millis(500);

/// The delay before a claim, which lets a successor claim first. If both hosts claim, both may lose.
const CLAIM_PAUSE: Duration = Duration::from_millis(100);

/// A leader that cannot go standalone resigns after this time.
const STANDALONE_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer's time to accept a session, in multiples of `write_time_max`.
const INVITATION_WRITES: u64 = 3;

/// Each session that has stalled the store doubles the pause before the next invitation.
const INVITATION_PAUSE_MIN: Duration = Duration::from_millis(500);
const INVITATION_PAUSE_MAX: Duration = Duration::from_secs(16);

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

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) ballot: Ballot,
    since: Instant,
    /// Whether the flush that begins a role has been requested (C1).
    has_taken_role: bool,
    /// Whether the replica has been standalone in this role, so that requests may run (C2).
    pub(crate) serves: bool,
    witness_wait: Option<WitnessWait>,
    session: Option<Session>,
    pub(crate) claim: Option<Claim>,
    tasks: Tasks,
    progress: Progress,
    /// The last invitation, and the lineage that the peer's header showed before the invitation replaced
    /// it (C16).
    invited: Option<(PairId, Lineage)>,
    /// Since when the leader has been trying to go standalone.
    blocked_since: Option<Instant>,
    /// The earliest times for the next consent request, claim and invitation.
    ask_at: Instant,
    claim_at: Instant,
    invite_at: Instant,
    invitation_pause: Duration,
    /// When the store made its last request.
    requested_at: Instant,
    has_written: bool,
    /// Until its first checkpoint record is durable, the store cannot tolerate a delayed one from its own
    /// host. The peer may hold such a record, and a resync would copy it back, so invitations wait for
    /// this.
    pub(crate) has_recovered: bool,
}

impl Leader {
    pub(crate) fn new(now: Instant, ballot: Ballot) -> Self {
        Self {
            ballot,
            since: now,
            has_taken_role: false,
            serves: false,
            witness_wait: None,
            session: None,
            claim: None,
            tasks: Tasks::default(),
            progress: Progress::default(),
            invited: None,
            blocked_since: None,
            ask_at: now,
            claim_at: now,
            invite_at: now,
            invitation_pause: Duration::ZERO,
            requested_at: now,
            has_written: false,
            has_recovered: false,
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
    pub(crate) fn suspect(&mut self, now: Instant, io: &mut Io, block: BlockNo) {
        if self.peer().is_some() {
            self.tasks.add(now, io, block.0..block.0 + 1, TaskKind::Suspect);
        }
    }

    pub(crate) fn handle_completion(&mut self, now: Instant, finished: Completion) {
        self.tasks.local_finished(now, finished);
    }

    pub(crate) fn resync_percent(&self) -> Option<u8> {
        let session = self.session.as_ref()?;
        match session.stage {
            SessionStage::AwaitingConsent | SessionStage::Consented => None,
            SessionStage::Inviting(_) | SessionStage::Resyncing(_) => Some(self.progress.percent()),
            SessionStage::Pairing(_) | SessionStage::Paired(_) => Some(99),
        }
    }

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
            has_bitmap: sync.peer_has_bitmap,
            lineage: match self.invited {
                _ if is_in_sync || sync.shares_history => Lineage::Shared,
                invited => invited.map_or(Lineage::Unrelated, |(_, lineage)| lineage),
            },
            session: session.id,
            seed: invitation.pair.get(),
            is_in_sync,
        })
    }

    fn open(&mut self, now: Instant, io: &mut Io, opening: SessionRequest) {
        let stage = match opening {
            SessionRequest::AskConsent { .. } => SessionStage::AwaitingConsent,
            SessionRequest::Invite(invitation) | SessionRequest::InviteIncremental(invitation) => {
                SessionStage::Inviting(invitation)
            }
        };
        let id: Ticket = io.ticket();
        io.send(Body::Command(id, Command::Open(opening)));
        self.session = Some(Session {
            id,
            stage,
            since: now,
            sync: None,
        });
    }

    fn close(&mut self, now: Instant, io: &mut Io) {
        self.session
            .as_ref()
            .inspect(|session| io.send(Body::Command(session.id, Command::End)));
        self.lose_session(now, CLAIM_PAUSE);
    }

    /// Forgets the session, and delays the next claim by at least `pause`.
    pub(crate) fn lose_session(&mut self, now: Instant, pause: Duration) {
        let Some(session) = self.session.take() else {
            return;
        };
        self.tasks.lose_peer();
        self.claim_at = now + pause.max(CLAIM_PAUSE);
        match session.stage {
            SessionStage::AwaitingConsent => self.ask_at = now + TRY_TIME,
            SessionStage::Consented => {}
            _ if now.since(session.since) > INVITATION_PAUSE_MAX.times(2) => {
                self.invitation_pause = Duration::ZERO
            }
            _ => self.invite_at = self.invite_at.max(now + CLAIM_PAUSE),
        }
    }

    /// Handles a link timeout. A flapping link does not increase the backoff while resyncs make progress.
    pub(crate) fn lose_link(&mut self, now: Instant, node: &mut Node) {
        if node.resync_failures.recent(now).is_none() {
            self.invitation_pause = Duration::ZERO;
        }
        let pause: Duration = node.io.settings.remaining_cut_off_delay();
        self.drop_peer(now, &mut node.io, pause);
    }

    fn abort_session(&mut self, now: Instant, node: &mut Node, cause: Stall) {
        node.resync_failures.add(now, cause);
        self.drop_peer(now, &mut node.io, CLAIM_PAUSE);
    }

    /// Ends a session that has failed or stalled the store, and backs off.
    fn drop_peer(&mut self, now: Instant, io: &mut Io, pause: Duration) {
        let Some(session) = &self.session else { return };
        io.send(Body::Command(session.id, Command::End));
        let was_asking = matches!(
            session.stage,
            SessionStage::AwaitingConsent | SessionStage::Consented
        );
        self.lose_session(now, pause);
        if !was_asking {
            self.invitation_pause = self
                .invitation_pause
                .times(2)
                .clamp(INVITATION_PAUSE_MIN, INVITATION_PAUSE_MAX);
            (self.invite_at, self.ask_at) = (now + self.invitation_pause, now + TRY_TIME);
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
                self.lose_session(now, CLAIM_PAUSE);
            }
            (Reply::IsBehind, SessionStage::AwaitingConsent) => session.stage = SessionStage::Consented,
            (reply @ (Reply::IsBehind | Reply::Accepted(_)), SessionStage::Inviting(invitation)) => {
                let changes = match &reply {
                    Reply::Accepted(changes) => Some(changes),
                    _ => None,
                };
                let sync = Synchronizer::begin(now, &mut node.io, &node.replica, changes);

                (session.stage, session.sync) = (SessionStage::Resyncing(invitation), Some(sync));
            }
            (Reply::Done(ticket, found), _) => self.tasks.peer_finished(ticket, found)?,
            (Reply::IsBehind | Reply::Accepted(_), _) => return None,
        }
        Some(())
    }

    /// Advances the role. State changes wait until the previous header write is durable, so that no
    /// decision rests on a header that a crash could undo.
    pub(crate) fn poll(&mut self, now: Instant, node: &mut Node) -> Result<(), MustResign> {
        if self.tasks.is_peer_late(now, &node.io) {
            self.abort_session(now, node, Stall::Peer);
        }
        if !self.has_taken_role {
            let Some(head) = node.replica.settled_head() else {
                return Ok(());
            };
            // The replica may have consented to its peer while this leadership began (C2).
            if !node.io.rules().may_lead(&head) {
                return Err(MustResign);
            }
            match head.standing {
                // The disk may be a snapshot from the middle of its last branch (C10).
                Standing::Alone => node.replica.begin_branch(&mut node.io, head, Occasion::Role),
                _ => node.replica.write_head(&mut node.io, head, Occasion::Role),
            }
            node.replica.forget_versions();
            self.has_taken_role = true;
        }
        self.serves |= node.replica.settled_head().is_some() && node.replica.is_standalone();
        // Retire finished comparisons first, so that `poll_sync` can replace them in the same call.
        self.poll_tasks(now, node);
        if let Some(head) = node.replica.settled_head() {
            match self.session {
                Some(_) => self.poll_session(now, node, head),
                None if head.standing == Standing::Alone => self.invite(now, node, head),
                None => self.try_standalone(now, node, head)?,
            }
        }
        self.poll_sync(now, node);
        self.poll_tasks(now, node);
        Ok(())
    }

    fn poll_tasks(&mut self, now: Instant, node: &mut Node) {
        if !self.serves || !self.poll_branch(now, node) {
            return;
        }
        let mut context = Context {
            now,
            peer: self.peer(),
            io: &mut node.io,
            replica: &mut node.replica,
            healed: &mut node.healed,
        };
        if self.tasks.poll(&mut context).is_err() {
            self.abort_session(now, node, Stall::OwnDisk);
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
        let is_store_busy: bool = now.since(self.requested_at) < STORE_IDLE_TIME;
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
    fn poll_session(&mut self, now: Instant, node: &mut Node, head: Head) {
        let Some(session) = &mut self.session else { return };
        let (age, witness) = (now.since(session.since), node.witness.id());
        match session.stage {
            SessionStage::Consented => {
                node.replica.begin_branch(&mut node.io, head, Occasion::Other);
                self.close(now, &mut node.io);
            }
            SessionStage::AwaitingConsent if age > TRY_TIME && node.could_claim(&head) => {
                self.drop_peer(now, &mut node.io, Duration::ZERO)
            }
            SessionStage::AwaitingConsent | SessionStage::Inviting(_)
                if age > node.io.settings.write_time_max.times(INVITATION_WRITES) =>
            {
                self.abort_session(now, node, Stall::Peer);
            }
            // Closing makes the leader ask for consent, while the departing peer can still give it.
            SessionStage::Paired(_) if node.is_peer_leaving() && !node.is_leaving => {
                self.close(now, &mut node.io)
            }
            SessionStage::Resyncing(_) if node.is_peer_leaving() => self.close(now, &mut node.io),
            SessionStage::Resyncing(invitation) => {
                let has_resynced: bool = session
                    .sync
                    .as_ref()
                    .is_some_and(|sync| sync.has_resynced(&self.tasks));
                // A request that began before the session has bypassed the peer, so it must finish while
                // the replica is still standalone (C3).
                if has_resynced && self.tasks.are_all_forwarded() {
                    // With an older release, the pair is ordered by rank again (C18).
                    let history: Option<History> = (node.replica.history())
                        .filter(|_| node.link.peer_supports_history())
                        .map(|history| history.paired(invitation));
                    // Keep the previous witness if none is reachable: it may return.
                    node.replica.write_head_and_history(
                        &mut node.io,
                        invitation.paired(witness.or(head.witness)),
                        history,
                        Occasion::Other,
                    );
                    session.stage = SessionStage::Pairing(invitation);
                }
            }
            SessionStage::Pairing(invitation) => {
                let command: Command = match node.replica.history() {
                    Some(history) => Command::PairWithHistory(head.witness, history.clone()),
                    None => Command::Pair(head.witness),
                };
                node.io.send(Body::Command(session.id, command));
                (session.stage, self.progress) = (SessionStage::Paired(invitation), Progress::default());
                for &block in &node.replica.corrupt {
                    self.suspect(now, &mut node.io, BlockNo(block));
                }
            }
            // Only a new pairing can record a replaced witness.
            SessionStage::Paired(_)
                if witness != head.witness && node.witness.is_shared == Some(true) && witness.is_some() =>
            {
                self.close(now, &mut node.io);
            }
            SessionStage::AwaitingConsent | SessionStage::Inviting(_) | SessionStage::Paired(_) => {}
        }
    }

    /// Offers a resync, if the peer is ready for one and the backoff has passed (C6).
    fn invite(&mut self, now: Instant, node: &mut Node, head: Head) {
        self.blocked_since = None;
        let is_peer_ready = node.link.peer().is_some_and(|peer| {
            peer.head.is_some_and(|head| head.standing != Standing::Alone)
                && (!peer.is_slow || node.replica.is_slow())
        });
        let cannot_open = !self.has_written && now.since(self.since) > STORE_OPEN_TIMEOUT;
        // A resync must cover all that either replica may hold (C15).
        let is_same_size: bool = node.peer_extent() == node.replica.extent();
        let may_pair: bool = is_peer_ready && is_same_size && !node.is_peer_leaving();
        if may_pair
            && node.covers_peer(&head)
            && node.link.has_announced(head, node.replica.history())
            && now >= self.invite_at
            && (self.has_recovered || cannot_open)
        {
            let random: PairId = node.io.random_id();
            // A removed replica may have left a higher rank on the witness, which older releases obey.
            let epoch: u64 = head.epoch.max(node.highest_rank.epoch);
            let invitation = node.io.rules().invitation(&Head { epoch, ..head }, random);
            let theirs: Head = node.link.peer().and_then(|peer| peer.head).unwrap_or_default();
            let lineage: Lineage = match self.invited {
                Some((pair, lineage)) if theirs.pair == Some(pair) && head.pair != Some(pair) => lineage,
                _ => Lineage::of_heads(&head, &theirs),
            };
            self.invited = Some((invitation.pair, lineage));
            let opening: SessionRequest = match node.link.peer().and_then(|peer| peer.extension) {
                Some(_) => SessionRequest::InviteIncremental(invitation),
                None => SessionRequest::Invite(invitation),
            };
            self.open(now, &mut node.io, opening);
        }
    }

    /// Asks the peer for consent if it could give it (C5), and otherwise claims on the witness (C4).
    fn try_standalone(&mut self, now: Instant, node: &mut Node, head: Head) -> Result<(), MustResign> {
        let blocked_since = *self.blocked_since.get_or_insert(now);
        let pair = head
            .pair
            .filter(|_| now >= self.ask_at && node.link.is_responsive(now) && node.could_consent(&head));
        match (
            self.claim.as_ref().map(|claim| (claim.verdict, claim.since)),
            pair,
        ) {
            (Some((Some(ClaimOutcome::Won), _)), _) => {
                self.claim = None;
                node.replica.begin_branch(&mut node.io, head, Occasion::Other);
            }
            (Some((Some(verdict), _)), _) => {
                node.witness.outclaimed = (verdict == ClaimOutcome::Lost).then_some(head.epoch);
                (self.claim, self.claim_at) = (None, now + TRY_TIME);
            }
            (Some((None, since)), pair) if pair.is_none() || now.since(since) < TRY_TIME => {}
            (None, _) if now.since(blocked_since) > STANDALONE_TIMEOUT + node.io.settings.cut_off_delay => {
                return Err(MustResign);
            }
            (_, Some(pair)) => {
                let ballot = (self.ballot.term.0, self.ballot.rid.value());
                (self.claim, node.link.consent_request) = (None, Some((pair, ballot)));
                self.open(now, &mut node.io, SessionRequest::AskConsent { pair, ballot });
            }
            (_, None) if node.yields(now) => return Err(MustResign),
            (_, None) => {
                let witness = node
                    .witness
                    .id()
                    .filter(|_| now >= self.claim_at && node.could_claim(&head));
                self.claim = witness.map(|witness| Claim::begin(now, &mut node.io, head, witness));
            }
        }
        Ok(())
    }
}
