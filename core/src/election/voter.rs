//! The state that all election stages share: inputs from the `Mount` or `Elector`, what this voter has
//! published in the quorum region, and the backoffs that keep leadership from flapping.
//!
//! A *void* ballot is one that its owner has given up, and that needs no fence. A leader *yields* when it
//! stops voluntarily, so that a better connected voter can lead.

use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro128PlusPlus;
use zerocopy::IntoBytes;

use super::failed_writes::FailedWrites;
use super::observed::Observed;
use super::outage::{MediumWatch, Pairing};
use super::rules::seal::Blocks;
use super::rules::timeouts::Pace;
use super::rules::votes::Peer;
use super::stages::VoterStage;
use super::stages::clean_stop::Stop;
use super::stages::fence_predecessors::Victims;
use super::stages::follow::{ElectionTimer, TimerKind};
use super::{Eagerness, LeaderFacts, Lost};
use crate::bounds::{
    ACTIVITY_WINDOW, DOUBLINGS_MAX, HOLDOFF_MAX, HOLDOFF_MIN, Limits, STALLED_MIN, UNREACHABLE_TIME,
    VOID_WRITES_MAX, YIELD_MEMORY_TIME,
};
use crate::format::ids::{Ballot, Rid, Term, WriteNr};
use crate::format::{LogEntry, PackedEntry};
use crate::platform::config::{BaseConfig, VoterConfig};
use crate::platform::detection::Detection;
use crate::platform::event::{Event, GaveUp};
use crate::platform::time::{Duration, Instant};

/// The most events that one input can cause.
pub(super) const EVENTS_MAX: usize = 12;

/// Queue slots that fencing leaves free for other events. Further victims wait for the next cycle.
const EVENTS_RESERVED: usize = 4;

/// The inputs that the `Mount` or `Elector` sets.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Inputs {
    /// This voter should take part.
    pub(super) wanted: bool,
    /// The node is leaving.
    pub(super) is_leaving: bool,
    /// A server has admitted this voter.
    pub(super) admitted: bool,
    /// Leaders have a heartbeat, so none needs a ring to learn of a candidate.
    pub(super) has_heartbeat: bool,
    /// The rules in `board.rs` apply.
    pub(super) is_board: bool,
    /// This board has seen no leader since it booted.
    pub(super) is_power_on: bool,
    /// The next write goes to a damaged block, even if few are damaged.
    pub(super) repairs_region: bool,
    /// As the platform set it. [`Voter::eagerness`] gives the effective value.
    pub(super) eagerness: Eagerness,
    /// The platform says that other hosts cannot reach this one.
    pub(super) is_cut_off: bool,
    /// This voter's disk is a clone of the leader's, not the same device.
    pub(super) disk_is_clone: bool,
    /// This voter would hand over at once, because its backend is missing or unfit.
    pub(super) cannot_serve: bool,
    /// The board knows that its fence would fail. It still leads if that needs no fence.
    pub(super) is_fence_faulty: bool,
    /// The *peer signal*, by which hardware shows that the other board runs, has said "alive" since it last
    /// said "down".
    pub(super) peer_was_alive: bool,
    /// The end of the last alarm that the peer signal has raised; zero before the first.
    pub(super) alarm_until: Instant,
    /// The leader's death is not confirmed yet, so a candidate goes no further than its seal.
    pub(super) holds_back: bool,
    pub(super) pairing: Pairing,
    /// The leader does not count as dead before then. It may be in an outage of the disk, or still be booting.
    pub(super) patient_until: Instant,
    /// The named leader may have requested a power fence of this host, for one of its clients.
    pub(super) may_be_fenced: bool,
    /// The client table says that this node was evicted.
    pub(super) is_evicted: bool,
    /// How this node lost its last server.
    pub(super) lost: Option<Lost>,
    pub(super) facts: LeaderFacts,
    /// This node's server is off and has no write outstanding, and its platform has stepped down.
    pub(super) server_off: bool,
    /// This node has a seat, and no earlier write of its host can land: see `mount/seat.rs`.
    pub(super) may_use_seat: bool,
}

/// What this node has published in the region, and must not contradict.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Published {
    pub(super) term: Term,
    /// The vote in `term`. It never changes within a term.
    pub(super) voted: Option<Rid>,
    /// The highest term on the device when this voter joined. It votes only in later terms.
    pub(super) abstain_up_to: Option<Term>,
    /// All its ballots up to this term are void.
    pub(super) void_term: Term,
    /// `void_term` has not been written yet.
    pub(super) void_due: bool,
    /// A void ballot that some blocks still list, and the remaining write budget for overwriting them.
    /// Otherwise a voter could find the ballot after the declaration that voids it was overwritten.
    pub(super) void_to_erase: Option<(Ballot, u32)>,
    pub(super) write_nr: WriteNr,
    /// The blocks of the region to which this node has ever issued a write.
    pub(super) blocks: Blocks,
    /// A region write of this node has succeeded.
    pub(super) wrote: bool,
    /// The number of doorbell writes so far.
    pub(super) ring: u64,
    /// The current pre-vote's number, which supporters echo.
    pub(super) round: u32,
}

/// Flap damping for a leader that yielded or was deposed: for a while, it deposes no leader that has at
/// least as many voters as it had.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Yielded {
    /// The voters that reached this node when it last led, including itself. `None` once expired.
    voters: Option<u16>,
    /// How many times the retention period of `voters` has doubled.
    doublings: u8,
    /// The pre-candidate to which this leader yielded because no remote client had reached it.
    pub(super) to: Option<Rid>,
    /// When this node yielded.
    at: Instant,
    /// This node has yielded for lack of a quorum since the last stable period.
    pub(super) for_quorum: bool,
    /// Nobody rang for a minute while this node led. So the last change of leader has helped.
    pub(super) has_helped: bool,
}

/// The time during which a voter that won but could not serve only votes, and is no candidate.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Holdoff {
    /// Consecutive holdoffs. Each lasts twice as long, up to `HOLDOFF_MAX`.
    in_a_row: u8,
    /// Its cause is a failed fence, which the next leader will have made needless.
    is_for_fence: bool,
    /// When the holdoff ends. [`Instant::NEVER`] if it is permanent.
    until: Instant,
    /// When the turns of the other voters end.
    turns_until: Instant,
    /// When this voter last became a candidate.
    candidate_at: Instant,
}

/// A voter, apart from its stage.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(super) struct Voter {
    /// An I/O error was reported, and the disk has not been seen to work since.
    pub(super) disk_failing: bool,
    /// The device has this rid in a block or an entry that this node has not written.
    pub(super) is_rid_in_use: bool,
    /// This evicted voter could have become a candidate, and remounts instead.
    pub(super) skips_candidacy: bool,
    pub(super) detection: Detection,
    pub(super) inputs: Inputs,
    pub(super) medium: MediumWatch,
    pub(super) published: Published,
    pub(super) config: BaseConfig,
    rng: Xoshiro128PlusPlus,
    /// The measured times of this node's disk, from which its timeouts derive.
    pub(super) latency: Pace,
    pub(super) yielded: Yielded,
    pub(super) holdoff: Holdoff,
    /// The leader that was presumed dead, and when. The `PreVote` stage sets this, and `Silence` then
    /// fences that leader without a grace period.
    pub(super) dead: Option<(Ballot, Instant)>,
    /// The highest leader of another rid with this board's identity. If it is alive, it is a *twin*: a second
    /// board with the same identity. Otherwise it is an earlier boot of this board.
    pub(super) namesake: Option<Ballot>,
    /// When the lease expires. Unused without a lease.
    pub(super) lease_until: Instant,
    pub(super) failed_writes: FailedWrites,
    /// The time after which no write of a fenced predecessor can land (A4). It also covers the
    /// writes that this host made while its disk failed.
    pub(super) victims_quiet_at: Instant,
    /// How long a predecessor's write may take. At least this node's W.
    pub(super) victims_write_time: Duration,
    pub(super) settings: VoterConfig,
    /// What this voter has read from the disk.
    pub(super) seen: Observed,
    /// The predecessors of this node's ballot, and how far each is silenced. The stage `Silence`
    /// fills this; the claim, and the server of this node, read it.
    pub(super) victims: Victims,
    events: heapless::Deque<Event, EVENTS_MAX>,
}

impl Voter {
    // Inlined to build the value in place: a firmware stack cannot hold a second copy.
    #[inline(always)]
    pub(super) fn new(config: BaseConfig, settings: VoterConfig, seed: u64, limits: Limits) -> Self {
        let mut rng = Xoshiro128PlusPlus::seed_from_u64(seed);
        let round = rng.next_u32();
        Self {
            config,
            settings,
            rng,
            skips_candidacy: false,
            detection: Detection::of(config.silence_max),
            inputs: Inputs {
                wanted: false,
                is_leaving: false,
                admitted: false,
                has_heartbeat: false,
                is_board: false,
                is_power_on: false,
                repairs_region: false,
                eagerness: Eagerness::Usual,
                is_cut_off: false,
                disk_is_clone: false,
                cannot_serve: false,
                is_fence_faulty: false,
                peer_was_alive: false,
                alarm_until: Instant(0),
                holds_back: false,
                pairing: Pairing::default(),
                patient_until: Instant(0),
                may_be_fenced: false,
                is_evicted: false,
                lost: None,
                facts: LeaderFacts::default(),
                server_off: true,
                may_use_seat: false,
            },
            medium: MediumWatch::NEW,
            seen: Observed::new(limits),
            latency: Pace::new(config.write_time_max),
            published: Published {
                term: Term(0),
                voted: None,
                abstain_up_to: None,
                void_term: Term(0),
                void_due: false,
                void_to_erase: None,
                write_nr: WriteNr(0),
                blocks: Blocks::NONE,
                wrote: false,
                ring: 0,
                round,
            },
            yielded: Yielded {
                voters: None,
                doublings: 0,
                to: None,
                at: Instant(0),
                for_quorum: false,
                has_helped: false,
            },
            holdoff: Holdoff {
                in_a_row: 0,
                is_for_fence: false,
                until: Instant(0),
                turns_until: Instant(0),
                candidate_at: Instant(0),
            },
            victims: Victims::new(),
            dead: None,
            namesake: None,
            lease_until: Instant(0),
            failed_writes: FailedWrites::new(),
            victims_quiet_at: Instant(0),
            disk_failing: false,
            is_rid_in_use: false,
            victims_write_time: config.write_time_max,
            events: heapless::Deque::new(),
        }
    }

    #[inline(never)]
    pub(super) fn emit(&mut self, event: Event) {
        if self.events.is_full() {
            // The newest events matter most. The platform drains the queue after every input.
            self.events.pop_front();
        }
        // Cannot fail: a full queue has just lost an event.
        let _ = self.events.push_back(event);
    }

    pub(super) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Whether the event queue has space to report one more silenced victim.
    pub(super) fn has_event_space(&self) -> bool {
        self.events.len() + EVENTS_RESERVED < EVENTS_MAX
    }

    #[inline(never)]
    pub(super) fn random(&mut self) -> u32 {
        self.rng.next_u32()
    }

    /// The log entry of this node's ballot.
    pub(super) fn entry(&self, ballot: Ballot) -> LogEntry {
        self.settings.entry(&self.config, ballot)
    }

    /// How many damaged blocks the owner of a sealed ballot leaves as they are.
    pub(super) const fn damage_tolerated(&self) -> usize {
        if self.inputs.repairs_region {
            0
        } else {
            crate::bounds::LEFT_OUT_MAX
        }
    }

    /// Merges a log entry (R1). Returns `false` if it does not fit.
    pub(super) fn merge(&mut self, entry: &PackedEntry) -> bool {
        let me = self.config.rid;
        let void_term = self.published.void_term;
        // An entry with this rid that this node would not have written shows that another one uses the rid.
        // A confirmed fence ends the ballot in any case.
        if entry.ballot().rid == me && !entry.fence_confirmed() {
            self.is_rid_in_use |=
                PackedEntry::from(&self.entry(entry.ballot())).as_bytes() != entry.as_bytes();
        }
        self.seen.merge(entry, me, void_term)
    }

    /// Ends the merge of a collect, and adds `own` to the log.
    pub(super) fn settle_log(&mut self, own: Option<Ballot>) -> Result<(), super::rules::log::LogFull> {
        let own = own.map(|own| self.entry(own));
        let me = self.config.rid;
        let void_term = self.published.void_term;
        self.seen.settle(own.as_ref(), me, void_term)
    }

    /// How soon this voter becomes a candidate.
    pub(super) const fn eagerness(&self) -> Eagerness {
        if self.inputs.disk_is_clone {
            return Eagerness::Unwilling;
        }
        match self.inputs.eagerness {
            Eagerness::Usual if self.inputs.is_cut_off || self.inputs.cannot_serve => Eagerness::Reluctant,
            requested => requested,
        }
    }

    /// Whether this voter advertises that others probably could not reach it as leader.
    pub(super) const fn seems_unreachable(&self) -> bool {
        self.inputs.is_cut_off || self.yielded.was_alone()
    }

    /// The earliest time that counts as recent. On a slow disk, that is eight of this voter's cycles ago.
    pub(super) fn recently(&self, now: Instant) -> Instant {
        let recent = ACTIVITY_WINDOW.max(self.latency.cycle().times(8));
        now.back(recent)
    }

    /// Whether the peer signal has just said that the leader is down.
    pub(super) fn is_alarmed(&self, now: Instant) -> bool {
        now < self.inputs.alarm_until
    }

    /// Whether the leader is unresponsive or reported down, rather than having resigned.
    pub(super) fn suspects(&self, now: Instant, leader: Ballot) -> bool {
        let threshold = Duration(self.config.silence_max.0 / 4);
        let is_silent = |lost: &Lost| lost.server == leader && now.since(lost.heard) >= threshold;
        self.is_alarmed(now) || self.inputs.lost.as_ref().is_some_and(is_silent)
    }

    /// Whether a single voter can fence the leader. It then stays in its pre-vote while it is disconnected.
    pub(super) const fn one_voter_fences(&self) -> bool {
        self.seen.quorum_count() == 1 && !self.seen.has_seats()
    }

    /// Whether another voter takes part.
    pub(super) fn has_active_peer(&self, now: Instant) -> bool {
        self.seen.peers.taking_part(self.recently(now)).next().is_some()
    }

    /// A timer of this kind that begins now.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn timer(&mut self, now: Instant, kind: TimerKind) -> ElectionTimer {
        let random = self.random();
        ElectionTimer {
            since: now,
            random,
            kind,
        }
    }

    /// The follow stage with a fresh election timer.
    pub(super) fn become_follower(&mut self, now: Instant) -> VoterStage {
        VoterStage::Follow(self.timer(now, TimerKind::Plain))
    }

    /// The follow stage with the long timer of a voter that was beaten or has just stopped.
    pub(super) fn stand_back(&mut self, now: Instant) -> VoterStage {
        VoterStage::Follow(self.timer(now, TimerKind::StandsBack))
    }

    /// Gives up a ballot permanently (R5): every later write declares it void.
    pub(super) fn give_up(&mut self, now: Instant, ballot: Ballot, in_log: bool, why: GaveUp) -> VoterStage {
        // Another voter's fence may work, so each of them gets a turn before this one tries again.
        if matches!(why, GaveUp::FenceRefused(_) | GaveUp::CannotFence(_)) {
            self.holdoff.begin(now);
            let took = now.since(self.holdoff.candidate_at);
            // The next candidate also needs time to find that the predecessor is dead.
            let turn = STALLED_MIN + took.min(self.settings.fence_time_max.times(2));
            self.let_others_try(now, turn);
            self.holdoff.is_for_fence = true;
        }

        self.published.void_term = self.published.void_term.max(ballot.term);
        self.published.void_due = true;
        if in_log {
            self.published.void_to_erase = Some((ballot, VOID_WRITES_MAX));
        }
        self.drop_own_from_log();

        // A board that has met a live leader is that leader's only successor, so it must not stand back.
        let is_standby = matches!(why, GaveUp::ServerReached) && self.is_board_elector();
        let stage = if why == GaveUp::TooFewVotes || is_standby {
            self.become_follower(now)
        } else {
            self.stand_back(now)
        };
        self.emit(Event::GaveUp { ballot, why });
        stage
    }

    /// Ends the holdoff after a failed fence, once another voter has led. The backoff stays, because this host's
    /// fence may be at fault.
    pub(super) fn note_leader(&mut self, now: Instant) {
        let holdoff = &mut self.holdoff;
        // `void_term` is the term of the ballot that this voter gave up. A leader's claim raises
        // `silent_up_to` to its own term, so this shows that one has led since.
        if holdoff.is_for_fence && self.seen.silent_up_to().term >= self.published.void_term {
            holdoff.is_for_fence = false;
            holdoff.until = now;
            holdoff.turns_until = now;
        }
    }

    /// Gives each other active voter a turn of this length to become a candidate.
    pub(super) fn let_others_try(&mut self, now: Instant, turn: Duration) {
        let others = self.seen.peers.count_active(self.recently(now));
        self.holdoff.let_others_try(now, others, turn);
    }

    pub(super) fn drop_own_from_log(&mut self) {
        // Nothing is added, so the log cannot overflow.
        let _ = self.settle_log(None);
    }

    /// Records this leader's voter count when it yields. The retention period also uses the doublings
    /// that other voters publish, because an evicted voter remounts, and loses its own count.
    pub(super) fn remember_yield(&mut self, now: Instant, voters: u16) {
        let others = self.seen.peers.active(self.recently(now)).map(Peer::doublings);
        let yielded = &mut self.yielded;
        yielded.for_quorum &= !yielded.is_stable(now);
        yielded.doublings = if yielded.has_helped {
            0
        } else {
            others.fold(yielded.next_doublings(now), u8::max)
        };
        yielded.voters = Some(voters);
        yielded.at = now;
        yielded.has_helped = false;
    }

    /// Begins the stop of a leader. `by` is the successor that deposed it, if any.
    pub(super) fn stop_leading(&mut self, now: Instant, ballot: Ballot, by: Option<Ballot>) -> VoterStage {
        if let Some(by) = by {
            self.emit(Event::Superseded { ballot, by });
        }
        VoterStage::Stop(Stop::begin(now, ballot))
    }
}

impl Yielded {
    /// Whether no other voter reached this node when it last led.
    pub(super) const fn was_alone(&self) -> bool {
        matches!(self.voters, Some(1))
    }

    /// How many of these `votes` this node expects to keep as leader.
    pub(super) fn expected_voters(&self, votes: u16) -> u16 {
        self.voters.unwrap_or(u16::MAX).min(votes)
    }

    /// Whether this node led alone, and yielded so recently that others may not have noticed.
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.was_alone() && now.since(self.at) < UNREACHABLE_TIME
    }

    /// Forgets `voters`, because this node has a connection to another host.
    pub(super) const fn reached_others(&mut self) {
        self.voters = None;
    }

    /// Resets the retention period, because earlier yields say nothing about the changed network. A yield
    /// within the last minute still counts.
    pub(super) fn network_changed(&mut self, now: Instant) {
        if now.since(self.at) >= YIELD_MEMORY_TIME {
            self.at = Instant(0);
            self.doublings = 0;
            self.for_quorum = false;
        }
    }

    /// Whether this leader may yield again for lack of a quorum. It does so rarely, because there
    /// may be no better leader.
    pub(super) fn may_yield_for_quorum(&self, now: Instant) -> bool {
        self.has_helped || !self.for_quorum || now.since(self.at) >= self.retention()
    }

    /// Whether this node has not yielded for a long time, or never, or has led undisturbed since.
    pub(super) fn is_stable(&self, now: Instant) -> bool {
        // An `at` of zero means that this node never yielded, or that `network_changed` has reset it.
        self.has_helped || now.since(self.at) >= self.retention().times(4) || self.at == Instant(0)
    }

    /// The value of `doublings` if this node yields now. It grows if the node yields soon after `voters`
    /// expired. Otherwise leadership would keep rotating while the network is down.
    pub(super) fn next_doublings(&self, now: Instant) -> u8 {
        if self.is_stable(now) {
            return 0;
        }
        DOUBLINGS_MAX.min(self.doublings + u8::from(now.since(self.at) >= self.retention()))
    }

    /// Forgets `voters` after the retention period, because the network may have recovered.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.voters.is_some() && now.since(self.at) >= self.retention() {
            self.voters = None;
            self.to = None;
        }
    }

    fn retention(&self) -> Duration {
        YIELD_MEMORY_TIME.times(1 << self.doublings)
    }
}

impl Holdoff {
    /// Whether this voter may ask for votes.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.until
    }

    /// Whether other voters have priority. This one still runs its pre-vote, so that a leader sees it.
    pub(super) fn is_turn_of_others(&self, now: Instant) -> bool {
        now < self.turns_until
    }

    /// Whether a temporary holdoff is in effect.
    pub(super) fn is_pausing(&self, now: Instant) -> bool {
        now < self.until.max(self.turns_until) && self.until != Instant::NEVER
    }

    /// Whether the present candidacy follows a recent one that could not serve.
    pub(super) fn is_retrying(&self) -> bool {
        self.in_a_row > 0 && self.candidate_at.since(self.until) < HOLDOFF_MAX
    }

    pub(super) const fn note_candidacy(&mut self, now: Instant) {
        self.is_for_fence = false;
        self.candidate_at = now;
    }

    /// Each of the others gets a turn of this length.
    pub(super) fn let_others_try(&mut self, now: Instant, others: usize, turn: Duration) {
        self.turns_until = now + turn.times(others as u64);
    }

    /// Begins a pause after this voter failed to serve. The pause doubles with each failure in a
    /// row, because the cause is likely to remain.
    pub(super) fn begin(&mut self, now: Instant) {
        let long_ago = now.since(self.until) >= HOLDOFF_MAX;
        self.in_a_row = if long_ago {
            1
        } else {
            self.in_a_row.saturating_add(1)
        };
        let pause = HOLDOFF_MIN.times(1 << (self.in_a_row - 1).min(6));
        self.until = now + pause.min(HOLDOFF_MAX);
    }

    /// Ends the holdoff unless it is permanent, and resets the backoff.
    pub(super) fn end(&mut self) {
        if self.until != Instant::NEVER {
            self.in_a_row = 0;
            self.until = Instant(0);
            self.turns_until = Instant(0);
        }
    }

    pub(super) const fn make_permanent(&mut self) {
        self.is_for_fence = false;
        self.until = Instant::NEVER;
    }
}
