//! The role of a host whose store runs: it goes alone (C2, C4, C5), sweeps its peer (C6), pairs (C8),
//! and carries out the store's requests (C3).
//!
//! - `task`: one request or comparison, with its healing (C9).
//! - `tasks`: their order (C7).

mod task;
mod tasks;

use std::ops::Range;

use ostrakon_core::{Ballot, BlockNo, DiskRequest, Duration, Instant};

use self::task::{Kind, Means, Peer};
use self::tasks::Tasks;
use crate::blocks::store;
use crate::copy::Finished;
use crate::io::Io;
use crate::message::{Body, Opening, Order, Reply, Ticket};
use crate::outlook::Parts;
use crate::rules::{Head, Invitation, Occasion, PairId, Standing};
use crate::witness::{Claim, Verdict};

/// The blocks of one comparison.
const PART_BLOCKS: u64 = 64;

/// Comparisons at once in a sweep. While the store has requests, the sweep takes fewer.
const PARTS_MAX: usize = 4;
const PARTS_BESIDE_STORE: usize = 1;
const STORE_IDLE_TIME: Duration = Duration::from_millis(20);

/// The *scrub* compares one part this often, while the copies are paired.
const SCRUB_INTERVAL: Duration = Duration::from_secs(1);

/// A leader gives a consent or a claim this long, and then tries the other one.
const TRY_TIME: Duration = Duration::from_millis(500);

/// The pause before a claim, in which a successor goes first. If both claim, both may lose.
const CLAIM_PAUSE: Duration = Duration::from_millis(100);

/// A leader that cannot go alone gives up after this time.
const STRANDED_TIME: Duration = Duration::from_secs(2);

/// The peer has this long to accept an invitation, besides the time of its writes.
const INVITATION_WRITES: u64 = 3;

/// Each session that has held the store up doubles the pause before the next invitation.
const INVITATION_PAUSE_MIN: Duration = Duration::from_millis(500);
const INVITATION_PAUSE_MAX: Duration = Duration::from_secs(16);

/// A store that has not written after this time cannot open. The other copy may have what it lacks.
const OPENING_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Asking,
    Consented,
    Inviting(Invitation),
    Sweeping(Invitation),
    /// The own head is being written.
    Pairing(Invitation),
    Paired(Invitation),
}

#[derive(Debug)]
struct Session {
    id: Ticket,
    stage: Stage,
    since: Instant,
    /// The next block to compare, and when the scrub does so.
    next: u64,
    scrub_at: Instant,
}

/// The leader cannot get the store's requests answered, and must resign.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stranded;

#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) ballot: Ballot,
    since: Instant,
    /// Whether the copy has begun the flush of C1, and whether it has been alone since.
    has_taken_role: bool,
    pub(crate) serves: bool,
    session: Option<Session>,
    pub(crate) claim: Option<Claim>,
    tasks: Tasks,
    /// Since when the copy is paired without a session.
    stranded_at: Option<Instant>,
    ask_at: Instant,
    claim_at: Instant,
    invite_at: Instant,
    invitation_pause: Duration,
    /// The last request of the store, and whether any was a write.
    requested_at: Instant,
    has_written: bool,
    /// Until its first root is durable, the store cannot bear a late root of its own host. The peer may
    /// have one, and a sweep would take it.
    pub(crate) has_recovered: bool,
}

impl Leader {
    pub(crate) fn new(now: Instant, ballot: Ballot) -> Self {
        Self {
            ballot,
            since: now,
            has_taken_role: false,
            serves: false,
            session: None,
            claim: None,
            tasks: Tasks::default(),
            stranded_at: None,
            ask_at: now,
            claim_at: now,
            invite_at: now,
            invitation_pause: Duration::ZERO,
            requested_at: now,
            has_written: false,
            has_recovered: false,
        }
    }

    /// Ends the role (C1).
    pub(crate) fn end(mut self, now: Instant, io: &mut Io) {
        self.close(now, io);
        self.tasks.fail_all(io);
    }

    pub(crate) fn submit(&mut self, now: Instant, io: &mut Io, request: DiskRequest, bytes: Vec<u8>) {
        let blocks = |first: BlockNo, count: u32| first.0..first.0 + u64::from(count);
        let (blocks, kind) = match request {
            DiskRequest::Read { id, first, count, .. } => (blocks(first, count), Kind::Read(id)),
            DiskRequest::Write {
                id,
                first,
                count,
                durable,
                ..
            } => (blocks(first, count), Kind::Write(id, bytes, durable)),
            DiskRequest::Flush { id, .. } => (0..0, Kind::Flush(id)),
        };
        self.has_written |= matches!(kind, Kind::Write(..));
        self.requested_at = now;
        self.tasks.add(now, io, blocks, kind);
    }

    /// The store has found this block wrong.
    pub(crate) fn suspect(&mut self, now: Instant, io: &mut Io, block: BlockNo) {
        if self.peer().is_some_and(|peer| peer.is_swept) {
            self.tasks.add(now, io, block.0..block.0 + 1, Kind::Suspect);
        }
    }

    pub(crate) fn finished(&mut self, now: Instant, finished: Finished) {
        self.tasks.own_finished(now, finished);
    }

    pub(crate) fn swept_percent(&self, blocks: &Range<u64>) -> Option<u8> {
        let session = self.session.as_ref()?;
        match session.stage {
            Stage::Asking | Stage::Consented => None,
            Stage::Inviting(_) | Stage::Sweeping(_) => {
                Some(((session.next - blocks.start) * 99 / (blocks.end - blocks.start)) as u8)
            }
            Stage::Pairing(_) | Stage::Paired(_) => Some(99),
        }
    }

    fn peer(&self) -> Option<Peer> {
        let session = self.session.as_ref()?;
        let (invitation, is_swept) = match session.stage {
            Stage::Asking | Stage::Consented | Stage::Inviting(_) => return None,
            Stage::Sweeping(invitation) => (invitation, false),
            Stage::Pairing(invitation) | Stage::Paired(invitation) => (invitation, true),
        };
        Some(Peer {
            session: session.id,
            seed: invitation.pair.get(),
            is_swept,
        })
    }

    fn open(&mut self, now: Instant, io: &mut Io, opening: Opening) {
        let stage = match opening {
            Opening::AskConsent { .. } => Stage::Asking,
            Opening::Invite(invitation) => Stage::Inviting(invitation),
        };
        let (id, next) = (io.ticket(), store(&io.settings.state.geometry).start);
        io.send(Body::Order(id, Order::Open(opening)));
        self.session = Some(Session {
            id,
            stage,
            since: now,
            next,
            scrub_at: now,
        });
    }

    fn close(&mut self, now: Instant, io: &mut Io) {
        self.session
            .as_ref()
            .inspect(|session| io.send(Body::Order(session.id, Order::End)));
        self.lose_session(now, CLAIM_PAUSE);
    }

    /// The session is over, and no claim begins before the `pause` is.
    pub(crate) fn lose_session(&mut self, now: Instant, pause: Duration) {
        let Some(session) = self.session.take() else {
            return;
        };
        self.tasks.lose_peer();
        self.claim_at = now + pause.max(CLAIM_PAUSE);
        match session.stage {
            Stage::Asking => self.ask_at = now + TRY_TIME,
            Stage::Consented => {}
            _ if now.since(session.since) > INVITATION_PAUSE_MAX.times(2) => {
                self.invitation_pause = Duration::ZERO
            }
            _ => self.invite_at = self.invite_at.max(now + CLAIM_PAUSE),
        }
    }

    /// Ends a session that has held the store up, or has failed.
    pub(crate) fn drop_peer(&mut self, now: Instant, io: &mut Io, pause: Duration) {
        let Some(session) = &self.session else { return };
        io.send(Body::Order(session.id, Order::End));
        let was_asking = matches!(session.stage, Stage::Asking | Stage::Consented);
        self.lose_session(now, pause);
        if !was_asking {
            self.invitation_pause = self
                .invitation_pause
                .times(2)
                .clamp(INVITATION_PAUSE_MIN, INVITATION_PAUSE_MAX);
            (self.invite_at, self.ask_at) = (now + self.invitation_pause, now + TRY_TIME);
        }
    }

    /// `None` if the peer breaks the protocol.
    pub(crate) fn take_reply(&mut self, now: Instant, id: Ticket, reply: Reply) -> Option<()> {
        let Some(session) = self.session.as_mut().filter(|session| session.id == id) else {
            return Some(());
        };
        match (reply, session.stage) {
            (Reply::End, _) => self.lose_session(now, CLAIM_PAUSE),
            (Reply::IsBehind, Stage::Asking) => session.stage = Stage::Consented,
            (Reply::IsBehind, Stage::Inviting(invitation)) => session.stage = Stage::Sweeping(invitation),
            (Reply::Done(ticket, found), _) => self.tasks.peer_finished(ticket, found)?,
            (Reply::IsBehind, _) => return None,
        }
        Some(())
    }

    pub(crate) fn poll(&mut self, now: Instant, parts: &mut Parts) -> Result<(), Stranded> {
        if self.tasks.is_peer_late(now, &parts.io) {
            self.drop_peer(now, &mut parts.io, CLAIM_PAUSE);
        }
        if !self.has_taken_role {
            let Some(head) = parts.copy.settled() else {
                return Ok(());
            };
            parts.copy.change(&parts.io, head, Occasion::Role);
            self.has_taken_role = true;
        }
        self.serves |= parts.copy.settled().is_some() && parts.copy.is_alone();
        // A comparison that ends makes room for the next one at once.
        self.poll_tasks(now, parts);
        if let Some(head) = parts.copy.settled() {
            match self.session {
                Some(_) => self.poll_session(now, parts, head),
                None if head.standing == Standing::Alone => self.invite(now, parts, head),
                None => self.seek_to_be_alone(now, parts, head)?,
            }
        }
        self.compare_on(now, &mut parts.io);
        self.poll_tasks(now, parts);
        Ok(())
    }

    fn poll_tasks(&mut self, now: Instant, parts: &mut Parts) {
        let mut means = Means {
            now,
            peer: self.peer(),
            io: &mut parts.io,
            copy: &mut parts.copy,
            healed: &mut parts.healed,
        };
        if self.serves && self.tasks.poll(&mut means).is_err() {
            self.drop_peer(now, &mut parts.io, CLAIM_PAUSE);
        }
    }

    /// Begins the next comparisons of the sweep, or of the scrub.
    fn compare_on(&mut self, now: Instant, io: &mut Io) {
        let (Some(session), blocks) = (&mut self.session, store(&io.settings.state.geometry)) else {
            return;
        };
        let most = match session.stage {
            Stage::Sweeping(_) if now.since(self.requested_at) < STORE_IDLE_TIME => PARTS_BESIDE_STORE,
            Stage::Sweeping(_) => PARTS_MAX,
            Stage::Paired(_) if now >= session.scrub_at => {
                session.next = if session.next < blocks.end {
                    session.next
                } else {
                    blocks.start
                };
                1
            }
            _ => 0,
        };
        while session.next < blocks.end && self.tasks.comparisons() < most {
            let part = session.next..blocks.end.min(session.next + PART_BLOCKS);
            (session.next, session.scrub_at) = (part.end, now + SCRUB_INTERVAL);
            self.tasks.add(now, io, part, Kind::Compare);
        }
    }

    fn poll_session(&mut self, now: Instant, parts: &mut Parts, head: Head) {
        let Some(session) = &mut self.session else { return };
        let (age, witness) = (now.since(session.since), parts.witness.id());
        match session.stage {
            Stage::Consented => {
                parts
                    .copy
                    .change(&parts.io, head.with(Standing::Alone), Occasion::Other);
                self.close(now, &mut parts.io);
            }
            Stage::Asking if age > TRY_TIME && parts.could_claim(&head) => {
                self.drop_peer(now, &mut parts.io, Duration::ZERO)
            }
            Stage::Asking | Stage::Inviting(_)
                if age > parts.io.settings.write_time_max.times(INVITATION_WRITES) =>
            {
                self.drop_peer(now, &mut parts.io, CLAIM_PAUSE);
            }
            Stage::Sweeping(invitation) => {
                let is_swept = session.next == store(&parts.io.settings.state.geometry).end
                    && self.tasks.comparisons() == 0;
                if is_swept && self.tasks.are_all_forwarded() {
                    // A witness that is away now may well return.
                    parts.copy.change(
                        &parts.io,
                        invitation.paired(witness.or(head.witness)),
                        Occasion::Other,
                    );
                    session.stage = Stage::Pairing(invitation);
                }
            }
            Stage::Pairing(invitation) => {
                parts.io.send(Body::Order(session.id, Order::Pair(head.witness)));
                session.stage = Stage::Paired(invitation);
            }
            // Only a new pair can name a new witness.
            Stage::Paired(_)
                if witness != head.witness && parts.witness.is_shared == Some(true) && witness.is_some() =>
            {
                self.close(now, &mut parts.io);
            }
            Stage::Asking | Stage::Inviting(_) | Stage::Paired(_) => {}
        }
    }

    fn invite(&mut self, now: Instant, parts: &mut Parts, head: Head) {
        self.stranded_at = None;
        let is_fit = parts.link.peer().is_some_and(|peer| {
            peer.head.is_some_and(|head| head.standing != Standing::Alone)
                && (!peer.is_slow || parts.copy.is_slow())
        });
        let cannot_open = !self.has_written && now.since(self.since) > OPENING_TIME;
        if is_fit && now >= self.invite_at && (self.has_recovered || cannot_open) {
            let random = PairId::new(parts.random()).unwrap_or(PairId::MIN);
            let invitation = parts.io.rules().invitation(&head, random);
            self.open(now, &mut parts.io, Opening::Invite(invitation));
        }
    }

    /// Asks the peer if that could consent, and else claims at the witness.
    fn seek_to_be_alone(&mut self, now: Instant, parts: &mut Parts, head: Head) -> Result<(), Stranded> {
        let stranded_at = *self.stranded_at.get_or_insert(now);
        let pair = head
            .pair
            .filter(|_| now >= self.ask_at && parts.link.is_lively(now) && parts.could_consent(&head));
        match (
            self.claim.as_ref().map(|claim| (claim.verdict, claim.since)),
            pair,
        ) {
            (Some((Some(Verdict::Won), _)), _) => {
                self.claim = None;
                parts
                    .copy
                    .change(&parts.io, head.with(Standing::Alone), Occasion::Other);
            }
            (Some((Some(verdict), _)), _) => {
                parts.witness.outclaimed = (verdict == Verdict::Lost).then_some(head.epoch);
                (self.claim, self.claim_at) = (None, now + TRY_TIME);
            }
            (Some((None, since)), pair) if pair.is_none() || now.since(since) < TRY_TIME => {}
            (None, _) if now.since(stranded_at) > STRANDED_TIME + parts.io.settings.cut_off_delay => {
                return Err(Stranded);
            }
            (_, Some(pair)) => {
                let ballot = (self.ballot.term.0, self.ballot.rid.value());
                (self.claim, parts.link.asked) = (None, Some((pair, ballot)));
                self.open(now, &mut parts.io, Opening::AskConsent { pair, ballot });
            }
            (_, None) if parts.yields(now) => return Err(Stranded),
            (_, None) => {
                let witness = parts
                    .witness
                    .id()
                    .filter(|_| now >= self.claim_at && parts.could_claim(&head));
                self.claim = witness.map(|witness| Claim::begin(now, &mut parts.io, head, witness));
            }
        }
        Ok(())
    }
}
