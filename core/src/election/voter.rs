//! The state that all election stages share, and the transitions that several of them make.
//!
//! A [`Voter`] has the [`Inputs`] from its node, what it has read from the disk (`seen`), what it has written there
//! (`published`), and its backoffs. A *void* ballot is one that its owner has given up, and that needs no fence.

use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro128PlusPlus;
use zerocopy::IntoBytes;

use super::backoff::{Holdoff, Yielded};
use super::failed_writes::FailedWrites;
use super::inputs::Inputs;
use super::observed::Observed;
use super::outage::MediumWatch;
use super::rules::seal::Blocks;
use super::rules::timeouts::Pace;
use super::rules::votes::Peer;
use super::stages::VoterStage;
use super::stages::clean_stop::Stop;
use super::stages::fence_predecessors::Victims;
use super::stages::follow::{ElectionTimer, TimerKind};
use super::{Eagerness, Lost};
use crate::bounds::{ACTIVITY_WINDOW, Limits, STALLED_MIN, VOID_WRITES_MAX};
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

/// A voter, apart from its stage.
#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(super) struct Voter {
    /// An I/O error was reported, and the disk has not been seen to work since.
    pub(super) disk_failing: bool,
    /// The device has this rid in a block or an entry that this node has not written.
    pub(super) is_rid_in_use: bool,
    /// The next write goes to a damaged block, even if few are damaged.
    pub(super) repairs_region: bool,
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
            repairs_region: false,
            detection: Detection::of(config.silence_max),
            inputs: Inputs::new(),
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
            yielded: Yielded::NEVER,
            holdoff: Holdoff::NONE,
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
        if self.repairs_region {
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
        self.inputs.fitness.eagerness()
    }

    /// Whether this voter advertises that others probably could not reach it as leader.
    pub(super) const fn seems_unreachable(&self) -> bool {
        self.inputs.fitness.is_cut_off || self.yielded.was_alone()
    }

    /// The earliest time that counts as recent. On a slow disk, that is eight of this voter's cycles ago.
    pub(super) fn recently(&self, now: Instant) -> Instant {
        let recent = ACTIVITY_WINDOW.max(self.latency.cycle().times(8));
        now.back(recent)
    }

    /// Whether the peer signal has just said that the leader is down.
    pub(super) fn is_alarmed(&self, now: Instant) -> bool {
        now < self.inputs.leader.alarm_until
    }

    /// Whether the leader is unresponsive or reported down, rather than having resigned.
    pub(super) fn suspects(&self, now: Instant, leader: Ballot) -> bool {
        let threshold = Duration(self.config.silence_max.0 / 4);
        let is_silent = |lost: &Lost| lost.server == leader && now.since(lost.heard) >= threshold;
        self.is_alarmed(now) || self.inputs.leader.lost.as_ref().is_some_and(is_silent)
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
        if matches!(why, GaveUp::FenceRefused(_) | GaveUp::CannotFence(_)) {
            self.hold_off_after_fence(now);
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

    /// Another voter's fence may work, so each of them gets a turn before this one tries again.
    fn hold_off_after_fence(&mut self, now: Instant) {
        let took = self.holdoff.begin_after_fence(now);
        // The next candidate also needs time to find that the predecessor is dead.
        let turn = STALLED_MIN + took.min(self.settings.fence_time_max.times(2));
        self.let_others_try(now, turn);
    }

    /// Ends the holdoff after a failed fence, once another voter has led.
    pub(super) fn note_leader(&mut self, now: Instant) {
        // `void_term` is the term of the ballot that this voter gave up. A leader's claim raises
        // `silent_up_to` to its own term, so this shows that one has led since.
        if self.seen.silent_up_to().term >= self.published.void_term {
            self.holdoff.end_if_for_fence(now);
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
        self.yielded.record(now, voters, others.fold(0, u8::max));
    }

    /// Begins the stop of a leader. `by` is the successor that deposed it, if any.
    pub(super) fn stop_leading(&mut self, now: Instant, ballot: Ballot, by: Option<Ballot>) -> VoterStage {
        if let Some(by) = by {
            self.emit(Event::Superseded { ballot, by });
        }
        VoterStage::Stop(Stop::begin(now, ballot))
    }
}
