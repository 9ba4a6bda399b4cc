//! The leader's stage: checks the disk for a successor, renews the lease and the seal, and yields if a
//! better connected voter could lead.
//!
//! Between checks it only polls the *doorbell*, a block that a *pre-candidate* (a voter in its pre-vote)
//! writes when it cannot reach the leader. The leader *answers* with a region block that holds its voter
//! count.
//!
//! # Replacing a live leader
//!
//! - **Pre-vote first,** so that a partitioned host does not keep raising the term.
//! - **A minority cannot depose the leader.** When the doorbell rings, the leader pings its voters, and
//!   answers with the number that respond. A challenger needs a quorum, and more voters than that.
//! - **Only writers count.** That answer includes only voters that the leader has seen write to the region.
//!   Otherwise an attacker with the key but no device access could prevent its replacement. Voters that
//!   joined after the last election have not written yet, so the count can be too low. If `quorum_count` is
//!   at most half the number of voters, this can cause unnecessary leader changes.
//! - **A new leader counts only after voters have had time to connect:** four round trips and one record
//!   write.
//! - **A leader needs a quorum.** If its connected voters are fewer than a quorum, but form one together
//!   with the pre-candidates, it stops, because another leader might reach them all. Each other voter then
//!   gets a window in which to take over: 5.6 s plus two election timeouts, at most 20 s.
//!   - A leader stops for this reason at most once a minute. If it must stop again soon, the interval
//!     doubles, up to 64 minutes. Meanwhile it serves only the hosts that reach it.
//!   - A voter whose connection was reset does not count until it reconnects, so resets can stop a leader
//!     if reconnecting takes more than about a second.
//!   - A server with 16 voters admits further voters as plain clients, which still count for this quorum.
//!   - A leader without other voters does not stop if all pre-candidates are *unreachable*.
//!   - A leader does not stop for this reason while it rejects voters because the client table is full.
//!     Another leader could not admit them either.
//! - **A leader change must help.** A leader that yielded or was deposed remembers its voter count, and
//!   does not challenge a leader with at least as many. It forgets the count when it reaches another
//!   server, or after its *retention time*, initially one minute.
//!   - The retention time doubles, up to 64 minutes, if the voter yields again after one to four retention
//!     times. A later yield resets it to one minute.
//!   - Voters publish their retention times in the region, and a yielding leader adopts the longest, so
//!     remounting does not reset the backoff.
//!   - If the doorbell has not rung for a minute, the last change has helped. When this leader yields, it
//!     uses one minute regardless of the published times.
//!   - If a voter's server stops responding to pings, conditions have changed. The voter resets its
//!     retention time, unless it yielded within the last minute.
//! - **Yielding.** A leader stops cleanly for:
//!   - a higher ballot that is sealed and not fenced;
//!   - any higher ballot, once less than half of its lease remains;
//!   - a candidate with a quorum and more voters than the leader;
//!   - the first pre-candidate, if no remote client has reached the leader in its first 5 s, because its
//!     address may be wrong. If it leads again within the retention time of 1 to 64 minutes, it does not
//!     yield to the same voter. A platform that is useful without other nodes disables this case
//!     (`Mount::set_useful_alone`).
//!
//! # A voter without a link or address
//!
//! Such a voter sets the *unreachable* flag in its blocks.
//!
//! - An unreachable leader resigns if there is a quorum and a pre-candidate without the flag, or if a voter
//!   that could lead has pinged it since. Otherwise it stays.
//! - It writes one block immediately, so that voters waiting between pre-votes see the flag and retry.
//! - If it leads again, the next handover waits for 2 s, doubling up to 64 s.
//! - An unreachable voter never deposes a leader that answers. If there is none, it gives the others 2 s
//!   before it becomes a candidate.

use super::{Next, Transition, VoterStage};
use crate::bounds::{
    ACTIVITY_WINDOW, BACKOFF_MAX, BELL_INTERVAL, CYCLE_PAUSE, LEADER_READS_FAILED_MAX, LOOK_INTERVAL,
    PONG_TIME, RESEAL_INTERVAL, RINGING_TIME, SEAT_BELL_INTERVAL, SEAT_CHECK_INTERVAL, STALLED_MIN, TURN_MAX,
    UNREACHABLE_AFTER, VOTER_JOIN_TIME, YIELD_MEMORY_TIME,
};
use crate::election::rules::succession;
use crate::election::rules::timeouts::HIGH_LATENCY;
use crate::election::voter::Voter;
use crate::election::{LeaderFacts, PROMISE};
use crate::format::ids::{Ballot, Rid};
use crate::format::{Answer, BlockError, Doorbell, VoteKind};
use crate::platform::event::{Event, Fault};
use crate::platform::time::{Duration, Instant};
use crate::safety::{self, Rule};
use crate::superblock::Reading;

/// With three renewals per lease, a failed one can be retried before the lease expires.
const RENEWALS_PER_LEASE: u16 = 3;

/// A leader that has published high disk latencies measures again after this time, and then once per
/// [`LOOK_INTERVAL`] while they stay high. It publishes those later results only if they are much lower.
const REFRESH_AFTER: Duration = Duration::from_secs(10);

/// A leader republishes a short failure-detection time after this delay. The other voters have usually
/// connected by then, and overwrite no more blocks.
const ANNOUNCE_AFTER: Duration = Duration::from_secs(2);

/// Progress in replacing the published disk latencies.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Refresh {
    /// No refresh runs. The next one begins at `Lead::refresh_at`.
    Waits,
    /// This cycle is measured.
    Measures,
    /// This cycle publishes the result.
    Publishes,
}

/// The state of a leader between its claim of the superblock and its stop.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::election) struct Lead {
    pub(in crate::election) ballot: Ballot,
    /// When this stage began. It is set again when the server begins to serve.
    since: Instant,
    /// The time by which all voters can have connected.
    counts_from: Instant,
    /// The last ring seen: its writer and sequence number.
    bell: Option<(Rid, u64)>,
    /// When the doorbell began to ring; `None` while it is quiet.
    pub(in crate::election) bell_since: Option<Instant>,
    /// The doorbell counts as ringing until this time.
    ringing_until: Instant,
    /// Since when the same voter has kept the doorbell ringing.
    ringer_since: Instant,
    /// No write has followed the last ring yet.
    owes_answer: bool,
    /// When the doorbell was last read.
    bell_read_at: Instant,
    /// When the last cycle began.
    checked_at: Instant,
    /// When the seal must be renewed.
    reseal_at: Instant,
    /// When this leader rewrites its block without being asked.
    pub(in crate::election) refresh_at: Instant,
    refresh: Refresh,
    /// The latency that the last write published, if that was a refresh. Otherwise the maximum.
    refreshed_us: u32,
    /// This leader is cut off from the network, and the region shows a reachable voter that could win.
    pub(in crate::election) has_successor: bool,
    /// Reads that failed in a row.
    reads_failed: u32,
    /// The superblock must be read now: the doorbell does not belong to this volume, which may have been
    /// reformatted, or a heartbeat has failed.
    pub(in crate::election) check_due: bool,
    /// The lease has expired, and that was reported.
    lapsed: bool,
}

impl Lead {
    pub(in crate::election) fn begin(now: Instant, ballot: Ballot, voter: &mut Voter) -> VoterStage {
        voter.inputs.server.facts = LeaderFacts::default();
        voter.yielded.has_helped = false;
        // A leader that is cut off says so at once, so that a reachable voter can take over.
        let refresh_at = if voter.inputs.fitness.is_cut_off {
            now
        } else {
            voter.first_refresh_at(now)
        };
        VoterStage::Lead(Self {
            ballot,
            refresh_at,
            refresh: Refresh::Waits,
            refreshed_us: u32::MAX,
            has_successor: false,
            since: now,
            counts_from: now,
            bell: None,
            bell_since: None,
            ringing_until: now,
            ringer_since: now,
            owes_answer: false,
            bell_read_at: now,
            checked_at: now,
            reseal_at: now + RESEAL_INTERVAL,
            reads_failed: 0,
            check_due: false,
            lapsed: false,
        })
    }

    /// The server of this leader begins to serve.
    pub(in crate::election) fn begin_to_serve(&mut self, now: Instant, voter: &Voter) {
        self.since = now;
        // Each arriving voter waits for the write of its record. The time is fixed now, so a later
        // stall of the disk does not extend it.
        self.counts_from = now + VOTER_JOIN_TIME + voter.latency.answer_interval();
    }

    /// For how long this leader has served, or else has been starting.
    pub(in crate::election) fn age(&self, now: Instant) -> Duration {
        now.since(self.since)
    }

    /// Reports each lease expiry once, while the server is serving.
    pub(in crate::election) fn report_lease_expiry(&mut self, now: Instant, voter: &mut Voter) {
        let lapsed = voter.inputs.server.facts.serving && !voter.lease_holds(now);
        if lapsed && !self.lapsed {
            voter.emit(Event::Fault(Fault::LeaseRanOut));
        }
        self.lapsed = lapsed;
    }

    /// Begins a full leadership check if one is due, and otherwise polls the doorbell.
    pub(in crate::election) fn next_check(&mut self, now: Instant, voter: &mut Voter) -> Next {
        if self.refresh_at <= now && self.refresh == Refresh::Waits {
            // The estimate falls only slowly, so it would still reflect the stall.
            voter.latency.forget_cycle();
            self.refresh = Refresh::Measures;
        }

        let interval = match voter.settings.lease {
            Some(lease) => lease.divided(RENEWALS_PER_LEASE),
            // An elector has no address to lose, and a slow check would delay its heartbeat.
            None if voter.inputs.kind.has_heartbeat => RESEAL_INTERVAL,
            None if voter.seen.has_seats() => SEAT_CHECK_INTERVAL,
            None => LOOK_INTERVAL,
        };
        if now.since(self.checked_at) >= interval || self.check_due || self.must_write(now, voter) {
            self.checked_at = now;
            Next::ReadSuper
        } else {
            Next::ReadBell
        }
    }

    /// Called after a region write. Other voters derive their timeouts from the latencies in that block,
    /// so values from a stall must be replaced later.
    pub(in crate::election) fn plan_refresh(&mut self, now: Instant, voter: &Voter) {
        self.owes_answer = false;
        let published = voter.latency.cycle().max(voter.latency.longest_io());
        self.refreshed_us = match self.refresh {
            Refresh::Publishes => u32::try_from(published.0).unwrap_or(u32::MAX),
            Refresh::Waits | Refresh::Measures => u32::MAX,
        };

        (self.refresh, self.refresh_at) = match self.refresh {
            Refresh::Waits => (Refresh::Waits, voter.first_refresh_at(now)),
            Refresh::Measures => (Refresh::Publishes, now),
            Refresh::Publishes => (Refresh::Waits, voter.refresh_at(now, LOOK_INTERVAL)),
        };
    }

    /// Begins the last step of a refresh, which lasts until a write has succeeded.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(in crate::election) const fn publish_now(&mut self, now: Instant) {
        self.refresh = Refresh::Publishes;
        self.refresh_at = now;
        self.refreshed_us = u32::MAX;
    }

    #[cfg(all(feature = "store", feature = "voter"))]
    pub(in crate::election) const fn is_publishing(&self) -> bool {
        matches!(self.refresh, Refresh::Publishes)
    }

    /// Cancels a repeated refresh if its reads show that the disk is about as slow as published. An idle
    /// leader would otherwise keep writing to a disk that is always slow.
    fn skip_needless_refresh(&mut self, now: Instant, voter: &Voter) {
        let tolerance = HIGH_LATENCY.min(voter.detection.scale(BELL_INTERVAL));
        // `refreshed_us` is the maximum unless the last write was a refresh, so the first one always runs.
        let is_current = Duration(self.refreshed_us.into()) <= voter.latency.cycle().times(2) + tolerance;
        if self.refresh_at <= now && is_current && !voter.inputs.fitness.is_cut_off {
            self.refresh = Refresh::Waits;
            self.refresh_at = self.checked_at + LOOK_INTERVAL;
        }
    }

    /// Whether this leader must write to the region: while it starts, answers the doorbell, or renews its
    /// seal or its published latencies.
    fn must_write(&self, now: Instant, voter: &Voter) -> bool {
        let age = now.since(self.since);
        // Region reads would delay the server's start, so defer them while no other voter is watching.
        let is_watched = age >= BELL_INTERVAL || voter.settings.lease.is_some() || voter.has_active_peer(now);
        let starting =
            !voter.inputs.server.facts.serving && age < voter.settings.fence_time_max && is_watched;

        // A standby without a network rings for as long as the fault lasts. It gets one write per ring.
        let is_routine = voter.one_voter_fences() && now.since(self.ringer_since) >= STALLED_MIN;
        let answers = now < self.ringing_until && (self.owes_answer || !is_routine);
        starting || answers || self.reseal_at.min(self.refresh_at) <= now
    }

    /// The pause until the next doorbell poll or lease renewal.
    fn pause(&self, now: Instant, voter: &Voter) -> Next {
        let base = if now < self.ringing_until {
            // After a disk stall the interval is long. Cap the pause, because pre-candidates learn the
            // interval only from the answer.
            let interval = Duration(voter.latency.answer_interval().0 / 4).min(BELL_INTERVAL);
            let due = self.answer_due().filter(|&due| now < due);
            due.map_or(interval, |due| interval.min(due.since(now)))
        } else {
            BELL_INTERVAL
        };

        // A starting leader must keep writing while others watch. With seats, voters wait less for an
        // answer.
        let pause = if !voter.inputs.server.facts.serving {
            CYCLE_PAUSE.times(2)
        } else if voter.seen.has_seats() {
            base.min(SEAT_BELL_INTERVAL)
        } else {
            base
        };
        // Electors detect failure by the heartbeat, so they need no faster doorbell polls.
        let pause = if voter.inputs.kind.has_heartbeat {
            pause
        } else {
            pause.min(voter.detection.scale(BELL_INTERVAL))
        };
        Next::Pause(self.until_renewal(now, pause, voter))
    }

    /// Shortens a pause, so that it ends when the lease must be renewed.
    fn until_renewal(&self, now: Instant, pause: Duration, voter: &Voter) -> Duration {
        let renewal = voter.settings.lease.map(|lease| {
            let renew_at = self.checked_at + lease.divided(RENEWALS_PER_LEASE);
            renew_at.since(now)
        });
        renewal.map_or(pause, |renew_in| pause.min(renew_in))
    }

    /// The pause after a write while the server starts. On a disk that takes one request at a time, the server
    /// runs only then. Other voters allow two `published` cycles for the next write, and the pause takes one.
    pub(in crate::election) fn pause_for_server(
        &self,
        now: Instant,
        published: Duration,
        voter: &Voter,
    ) -> Duration {
        self.until_renewal(now, published.min(BELL_INTERVAL), voter)
    }

    /// Decides after a read of the whole region. Reasons to stop come first. A lease is renewed only
    /// after the superblock was read too, because a successor's claim may be visible only there.
    pub(super) fn decide(&mut self, now: Instant, voter: &mut Voter) -> Transition {
        self.reads_failed = 0;
        self.check_due = false;

        let ballot = self.ballot;
        if let Some(by) = voter.successor(now, ballot) {
            if let Some(answer) = self.answer(voter) {
                voter.remember_yield(now, answer.voters);
            }
            return (Some(voter.stop_leading(now, ballot, Some(by))), Next::AT_ONCE);
        }

        // `Mount` hands over if this is set. A leader that reads of its own fence stops too, because its
        // successor already counts it as silent.
        self.has_successor = voter.inputs.fitness.is_cut_off && voter.sees_viable_successor();
        if self.yields(now, voter) || voter.seen.log.fence_confirmed(ballot) {
            return (Some(voter.stop_leading(now, ballot, None)), Next::AT_ONCE);
        }

        // A read of the region alone must not renew the lease, so the argument is false unless a test has
        // disabled that rule. `finish_check` renews it, after the superblock was read too.
        voter.renew_lease(safety::left_out(Rule::LookEndsWithSuper));
        if voter.settings.lease.is_some() {
            return (None, Next::ReadSuperAgain);
        }
        let next = self.write(now, voter);
        (None, next)
    }

    /// Whether this leader stops because others ask for it. There are three reasons:
    ///
    /// - A quorum has elected another leader, with more voters than reach this one.
    /// - This leader has no quorum, but its voters and the pre-candidates together form one.
    /// - No remote client has reached this server, so its `server_addr` may be wrong.
    fn yields(&self, now: Instant, voter: &mut Voter) -> bool {
        voter.yielded.expire(now);
        let facts = voter.inputs.server.facts;
        if facts.remote_seen {
            voter.yielded.reached_others();
        }
        if !facts.serving {
            return false;
        }

        let own_voters = facts.voters.max(1);
        if voter.is_outvoted(self.ballot, own_voters) {
            voter.remember_yield(now, own_voters);
            return true;
        }

        if facts.remote_seen {
            return self.lacks_a_quorum(now, voter);
        }
        // No remote client has come yet, but those of the predecessor need time to find this server.
        if now.since(self.since) < UNREACHABLE_AFTER {
            return false;
        }

        // Do not yield to the same voter twice in a row: that has not helped.
        let alone = voter.yielded.was_alone();
        let before = voter.yielded.to;
        let asker = voter.seen.peers.active(voter.seen.collect_began).find(|peer| {
            peer.kind == VoteKind::Ask && !peer.unreachable() && (!alone || before != Some(peer.rid))
        });
        let Some(asker) = asker.map(|peer| peer.rid) else {
            return false;
        };

        voter.remember_yield(now, 1);
        voter.yielded.to = Some(asker);
        true
    }

    /// Whether this leader yields because it has no quorum, while another leader might have one.
    /// Each other voter then gets a turn.
    fn lacks_a_quorum(&self, now: Instant, voter: &mut Voter) -> bool {
        let Some(answer) = self.answer(voter) else {
            return false;
        };

        let active = voter.seen.peers.active(voter.seen.collect_began);
        let pre_candidates = active.filter(|peer| peer.kind == VoteKind::Ask).count();
        let quorum = voter.seen.quorum_count();
        let in_reach = voter.inputs.server.facts.in_reach.max(1);
        let voters_in_total = usize::from(in_reach) + pre_candidates;
        // A lone leader gains nothing from pre-candidates that reach nobody either.
        let helps = pre_candidates > 0 && (in_reach > 1 || voter.has_reachable_pre_candidate());
        let lacks = in_reach < quorum && helps && voters_in_total >= usize::from(quorum);
        if !lacks || !voter.yielded.may_yield_for_quorum(now) {
            return false;
        }

        voter.remember_yield(now, answer.voters);
        voter.yielded.for_quorum = true;
        // A voter waits one election timeout before its pre-vote, and one before its candidacy.
        let slowest = voter.seen.peers.slowest_cycle(voter.seen.collect_began);
        let turn = STALLED_MIN + voter.latency.election_timeout(slowest, 0).times(2);
        voter
            .holdoff
            .let_others_try(now, voters_in_total - 1, turn.min(TURN_MAX));
        true
    }

    /// Completes a leadership check, and renews the lease if [`succession::look_gives_right`].
    pub(super) fn finish_check(&mut self, now: Instant, reading: &Reading, voter: &mut Voter) -> Transition {
        voter.renew_lease(succession::look_gives_right(
            &voter.seen.log,
            reading,
            self.ballot,
        ));
        let next = self.write(now, voter);
        (None, next)
    }

    /// Writes to the region if that is due, and otherwise polls the doorbell.
    fn write(&mut self, now: Instant, voter: &Voter) -> Next {
        // Repair the region if more blocks are damaged than a leader tolerates. Reads of the region are so
        // slow then that a lease may expire.
        let damaged = voter.seen.seal.damage().count() > voter.damage_tolerated();
        // The seal is renewed once a collect shows it complete. Until then, `must_write` stays true.
        if self.reseal_at <= now && voter.seen.seal.is_sealed() && !damaged {
            self.reseal_at = now + RESEAL_INTERVAL;
        }

        self.skip_needless_refresh(now, voter);
        if damaged || self.must_write(now, voter) {
            Next::Vote
        } else {
            Next::ReadBell
        }
    }

    /// The next step after a write to the region.
    pub(in crate::election) fn wrote(&self, now: Instant, voter: &Voter) -> Next {
        // A leader that writes in every cycle must still notice new rings.
        if now.since(self.bell_read_at) >= CYCLE_PAUSE.times(4) {
            Next::ReadBell
        } else {
            self.pause(now, voter)
        }
    }

    /// The doorbell was read.
    pub(in crate::election) fn bell_seen(
        &mut self,
        now: Instant,
        bell: Result<Doorbell, BlockError>,
        voter: &mut Voter,
    ) -> Next {
        self.reads_failed = 0;
        self.bell_read_at = now;
        // A long silence of the doorbell shows that every voter reaches this leader.
        voter.yielded.has_helped |= now.since(self.ringing_until) >= YIELD_MEMORY_TIME;
        self.check_due |= matches!(bell, Err(BlockError::Magic { .. } | BlockError::Volume { .. }));

        // Ignore a corrupt doorbell: the voters will ring again.
        let ring = bell.ok().and_then(|bell| Some((bell.rid?, bell.ring)));
        let ring = ring.filter(|&(rid, _)| rid != voter.config.rid);
        if ring.is_some() && ring != self.bell {
            if self.ringing_until <= now || ring.map(|(rid, _)| rid) != self.bell.map(|(rid, _)| rid) {
                self.ringer_since = now;
            }
            // The first ring that a leader finds may be old. An elector's heartbeat reads the promise itself.
            if let (Some(_), Some((_, number)), false) = (self.bell, ring, voter.inputs.kind.has_heartbeat) {
                voter.medium.note_promise(now, number & PROMISE != 0);
            }
            self.bell = ring;
            self.owes_answer = true;
            self.bell_since.get_or_insert(now);
            self.ringing_until = now + RINGING_TIME;
            // Show at once that this leader is alive. The number of voters follows when they have had
            // time to answer.
            return Next::AT_ONCE;
        }

        // Without `bell_since`, this leader's blocks hold no answer. A lone leader keeps it for `BACKOFF_MAX`
        // after the ringing ends, so that each block has an answer while the standby remounts.
        let is_alone = voter.one_voter_fences() && voter.inputs.server.facts.in_reach <= 1;
        if self.ringing_until + BACKOFF_MAX.times(is_alone.into()) <= now {
            self.bell_since = None;
        }
        self.pause(now, voter)
    }

    /// When the voters have had enough time to be counted; `None` while the doorbell is quiet.
    fn answer_due(&self) -> Option<Instant> {
        Some((self.bell_since? + PONG_TIME).max(self.counts_from))
    }

    /// The answer to the doorbell, once it is due.
    pub(in crate::election) fn answer(&self, voter: &Voter) -> Option<Answer> {
        let counted = self.answer_due()?;
        let facts = voter.inputs.server.facts;
        (facts.serving && voter.seen.collect_began >= counted).then(|| Answer {
            voters: facts.voters.max(1),
            interval: voter.latency.answer_interval(),
        })
    }

    /// Counts a failed read. Returns whether the leader must stop.
    pub(in crate::election) const fn read_failed(&mut self) -> bool {
        self.reads_failed += 1;
        self.reads_failed >= LEADER_READS_FAILED_MAX
    }
}

impl Voter {
    /// A short failure-detection time is announced again, because voters may have overwritten the
    /// leader's blocks.
    fn first_refresh_at(&self, now: Instant) -> Instant {
        if self.detection.is_short() && !self.inputs.kind.has_heartbeat {
            now + ANNOUNCE_AFTER
        } else {
            self.refresh_at(now, REFRESH_AFTER)
        }
    }

    /// `now + wait` if the published latencies are high, and otherwise never. Electors do not use them.
    fn refresh_at(&self, now: Instant, wait: Duration) -> Instant {
        let is_stretched =
            self.latency.is_stretched() || self.latency.cycle() > self.detection.scale(BELL_INTERVAL);
        if is_stretched && !self.inputs.kind.has_heartbeat {
            now + wait
        } else {
            Instant::NEVER
        }
    }

    fn has_reachable_pre_candidate(&self) -> bool {
        let mut active = self.seen.peers.active(self.seen.collect_began);
        active.any(|peer| peer.kind == VoteKind::Ask && !peer.unreachable())
    }

    /// Whether there is a reachable pre-candidate, and enough voters to elect it.
    fn sees_viable_successor(&self) -> bool {
        let others = self
            .seen
            .peers
            .count_active(self.seen.collect_began.back(ACTIVITY_WINDOW));
        let votes = others + usize::from(self.inputs.server.facts.in_reach.max(1));
        self.has_reachable_pre_candidate() && votes >= self.seen.quorum_count().into()
    }

    /// The higher ballot for which this leader stops. That ballot must be sealed and not fenced.
    /// Under a lease, any higher ballot counts once less than half of the lease is left.
    fn successor(&self, now: Instant, own: Ballot) -> Option<Ballot> {
        let higher = succession::aborts_for(&self.seen.log, own)?;
        let half_over = |lease: Duration| self.lease_until.since(now).0 < lease.0 / 2;
        let lives = self.seen.is_sealed_elsewhere(higher) && !self.seen.log.fence_confirmed(higher);
        (lives || self.settings.lease.is_some_and(half_over)).then_some(higher)
    }

    /// Whether a quorum has elected another leader, with more voters than reach this one.
    fn is_outvoted(&self, own: Ballot, own_voters: u16) -> bool {
        let quorum = self.seen.quorum_count();
        let peers = &self.seen.peers;
        let votes = |ballot: Ballot| 1 + peers.votes(ballot.term, ballot.rid);
        let is_enough = |votes: u16| -> bool { votes >= quorum && votes > own_voters };
        peers.active(self.seen.collect_began).any(|peer| {
            peer.own()
                .is_some_and(|theirs| peer.won() && theirs > own && is_enough(votes(theirs)))
        })
    }
}
