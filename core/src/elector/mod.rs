//! Leader election for hosts that share a disk but no network. Start with [`Elector`].
//!
//! An elector runs the same election as a `Mount`, under the same safety rules. It detects a failed
//! leader by a heartbeat on the disk, instead of by a connection.
//!
//! # A complete platform, and a failover
//!
//! Two boards share a disk in memory. The first formats it, is elected and then loses power. The second
//! finds the volume, fences the first, and only then leads. `random` stands for your hardware RNG.
//! This port does not use the kit, so it calls [`Elector::turn`].
//!
//! ```
//! use ostrakon_core::bounds::BLOCK_BYTES;
//! use ostrakon_core::volume::{Opener, Slot, Step, VolumePlan};
//! use ostrakon_core::*;
//! # // A counter keeps this test deterministic.
//! # fn random<const N: usize>() -> [u8; N] {
//! #     use std::sync::atomic::{AtomicU8, Ordering};
//! #     static NEXT: AtomicU8 = AtomicU8::new(1);
//! #     [NEXT.fetch_add(1, Ordering::Relaxed); N]
//! # }
//!
//! let mut disk = vec![[0; BLOCK_BYTES]; 256];
//! let (first, fenced) = boot_and_lead(Slot::First, &mut disk);
//! assert_eq!(fenced, None);
//! let (second, fenced) = boot_and_lead(Slot::Second, &mut disk);
//! assert_eq!(fenced, Some(first));
//! assert!(second.term > first.term);
//!
//! /// Runs a board until it leads, and cuts its power. Returns its ballot, and whom it fenced.
//! fn boot_and_lead(slot: Slot, disk: &mut [[u8; BLOCK_BYTES]]) -> (Ballot, Option<Ballot>) {
//!     let plan = VolumePlan::new(disk.len() as u64, 0).unwrap(); // Electors have no clients.
//!     let mut board = Board { now: Instant(0), disk, buffer: [0; BLOCK_BYTES], request: None, fenced: None };
//!     let mut fence_param = FenceParam::default();
//!     fence_param.0[0] = if slot == Slot::First { b'A' } else { b'B' };
//!     let rid = Rid::new(u64::from_le_bytes(random())).unwrap();
//!     let config = Config { transfer_blocks: 1, ..Config::elector(rid, fence_param) };
//!
//!     // Every boot opens the volume. Only a blank disk is formatted.
//!     let mut opener = Opener::new(plan, slot, &config, VolumeId(random()), VolumeKey(random()));
//!     loop {
//!         match opener.poll(board.now, &mut board.buffer) {
//!             Step::Disk(request) => opener.handle_disk(board.now, request.id(), board.execute(request)),
//!             Step::Fence(request) => {
//!                 let outcome = board.fence(&request).unwrap();
//!                 opener.handle_fence(board.now, request.victim.ballot, outcome);
//!             }
//!             Step::Wait(_) => board.now += Duration::from_millis(1),
//!             Step::Done(Ok(_)) => break,
//!             failure => panic!("cannot open the volume: {failure:?}"),
//!         }
//! #       assert!(board.now < Instant(60_000_000), "no volume after a minute");
//!     }
//!
//!     let mut elector = Elector::new(board.now, config, u64::from_le_bytes(random()));
//!     loop {
//!         elector.turn(&mut board);
//!         if let Leadership::Lead { ballot, .. } = elector.leadership(board.now) {
//!             return (ballot, board.fenced);
//!         }
//!         let deadline = elector.next_deadline();
//!         board.wait(&mut elector, deadline);
//! #       assert!(board.now < Instant(60_000_000), "no leader after a minute");
//!     }
//! }
//!
//! struct Board<'a> {
//!     now: Instant,
//!     disk: &'a mut [[u8; BLOCK_BYTES]],
//!     buffer: [u8; BLOCK_BYTES],
//!     request: Option<DiskRequest>,
//!     fenced: Option<Ballot>,
//! }
//!
//! impl Board<'_> {
//!     fn execute(&mut self, request: DiskRequest) -> DiskOutcome<'_> {
//!         match request {
//!             DiskRequest::Read { first, .. } => {
//!                 self.buffer = self.disk[first.0 as usize];
//!                 return DiskOutcome::Read(&self.buffer);
//!             }
//!             DiskRequest::Write { first, .. } => self.disk[first.0 as usize] = self.buffer,
//!             DiskRequest::Flush { .. } => {}
//!         }
//!         DiskOutcome::Done
//!     }
//! }
//!
//! impl ElectorPlatform for Board<'_> {
//!     // A real port sleeps here until the deadline, or until a request completes.
//!     fn wait(&mut self, elector: &mut Elector, _: Option<Instant>) {
//!         self.now += Duration::from_millis(1);
//!         if let Some(request) = self.request.take() {
//!             elector.handle_disk(self.now, request.id(), self.execute(request));
//!         }
//!     }
//!     // A real port powers the victim off, and reports success only when that is certain.
//!     fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
//!         self.fenced = Some(request.victim.ballot);
//!         Some(FenceOutcome::Done)
//!     }
//!     // A real port starts and stops its service here.
//!     fn follow(&mut self, _: Leadership) -> Option<Remains> { Some(Remains::Nothing) }
//!     fn now(&self) -> Instant { self.now }
//!     fn tell(&mut self, event: Event) { println!("{event:?}") }
//!     fn disk(&mut self, request: DiskRequest) { self.request = Some(request) }
//!     fn disk_buffer(&mut self) -> Option<&mut [u8]> {
//!         self.request.is_none().then_some(&mut self.buffer[..])
//!     }
//! }
//! ```

mod followers;
mod heartbeat;
mod leadership;
pub(crate) mod run;
#[doc(hidden)]
pub mod servicing;
pub(crate) mod state;
#[cfg(test)]
mod tests;

use core::mem::MaybeUninit;

use crate::bounds::{BEAT_INTERVAL, BLOCK_BYTES, Limits, VOTERS_MAX};
use crate::election::{Eagerness, Election, LeaderFacts, Lost, Pairing};
use crate::format::PackedEntry;
use crate::format::ids::{Ballot, Rid};
use crate::platform::config::Config;
use crate::platform::detection::PeerSignal;
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{DiskTrouble, Event, Fault, Spares, Unmounted};
use crate::platform::fence::FenceOutcome;
use crate::platform::leadership::Leadership;
use crate::platform::request_ids::{IoIds, Owner};
use crate::platform::standbys::StandbyCount;
use crate::platform::time::{Duration, Instant, earliest};
use crate::superblock::{SuperStore, SuperView};
use heartbeat::{Heartbeat, Role};
use servicing::CallStage;
use state::Elector;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lifecycle {
    Running,
    /// Is unmounting, and stops waiting for the device at `until`.
    Leaving {
        until: Option<Instant>,
    },
    Ended(Unmounted),
}

impl Elector {
    /// Creates an elector. `seed` is a random number, which randomizes timeouts and the choice of blocks.
    /// Build the configuration with [`Config::elector`].
    ///
    /// # Panics
    /// If [`Config::check`] rejects the configuration, or if it has no `voter`.
    // Inlined to build the value in place: a firmware stack cannot hold a second copy.
    #[inline(always)]
    pub fn new(now: Instant, config: Config, seed: u64) -> Self {
        let (Some(voter), Ok(())) = (config.voter, config.check()) else {
            panic!("the configuration of a voter that works");
        };
        Self {
            election: Election::with_limits(&config, voter, seed, Limits::ELECTOR),
            supers: SuperStore::empty(),
            heartbeat: Heartbeat::new(config.silence_max),
            ids: IoIds::new(Owner::Client),
            lifecycle: Lifecycle::Running,
            standbys: StandbyCount::NEW,
            call: CallStage::Idle,
            is_call_attended: false,
            has_started: false,
            leading: None,
            beats_until: None,
            reads_super_at: Some(now),
            super_fails: false,
            step_down_time: config.step_down_time,
            unmount_time_max: config.unmount_time_max,
            polled_at: now,
            has_input: true,
            lacks_buffer: false,
        }
    }

    /// Like [`new`](Self::new), but constructs the elector in `place`, so that an optimized build needs
    /// no stack space for it.
    ///
    /// # Panics
    /// As `new` does.
    #[inline(never)]
    pub fn new_in(place: &mut MaybeUninit<Self>, now: Instant, config: Config, seed: u64) -> &mut Self {
        place.write(Self::new(now, config, seed))
    }

    /// Handles the completion of a disk request.
    pub fn handle_disk(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        if self.has_ended() {
            return;
        }

        self.election.disk_ended(now, id, outcome);
        if !self.heartbeat.is_for_bad_doorbell(id) {
            self.election.note_outcome(now, outcome);
        }
        if Owner::of(id) == Some(Owner::Election) {
            self.election.handle_disk(now, &mut self.supers, id, outcome);
            return self.election.leave_bus_to_peer(now);
        }

        // Any other request is this elector's own read of the superblock, or else belongs to the heartbeat.
        let was_writing = self.heartbeat.is_writing();
        let checksum = self.election.config().checksum;
        let mut note_named = |entry: &PackedEntry| self.election.note_named(entry);
        let fault = match self.supers.handle_read(id, outcome, checksum, &mut note_named) {
            Some(result) => {
                self.reads_super_at = match result {
                    Ok(_) => now.wrap_watch_start().if_ever(),
                    Err(_) => Some(now + BEAT_INTERVAL),
                };
                if let Err(error) = &result {
                    self.election.reading_failed(now, error);
                }
                let failed_before = core::mem::replace(&mut self.super_fails, result.is_err());
                match result {
                    Err(error) if !failed_before => Some(Fault::Super(error)),
                    _ => None,
                }
            }
            None => self.supers.view().and_then(|view| {
                self.heartbeat
                    .handle_disk(now, id, outcome, self.election.config(), &view.state)
            }),
        };

        if let Some(fault) = fault {
            self.election.emit(Event::Fault(fault));
            // This host may have been fenced, and a bad doorbell would hide the successor's heartbeat.
            self.election.check_leadership(now);
        }

        if let Some(is_given) = self.heartbeat.new_promise.take() {
            self.election.note_promise(now, is_given);
        }
        if was_writing && !self.heartbeat.is_writing() {
            if self.heartbeat.cannot_write() {
                self.election.note_unwritable(now);
            } else if outcome.write_error().is_none() {
                self.election.doorbell_written(now);
            }
        }
    }

    /// Handles the outcome of the fence request for this victim.
    pub fn handle_fence(&mut self, now: Instant, victim: Ballot, outcome: FenceOutcome) {
        if !self.has_ended() {
            self.election.handle_fence(now, victim, outcome);
        }
    }

    /// Sets how soon this elector becomes a candidate in later elections. Does not end a leadership
    /// or a candidacy.
    pub fn set_eagerness(&mut self, eagerness: Eagerness) {
        self.election.set_eagerness(eagerness);
    }

    /// Sets the longest [`write_time_max`](crate::Config::write_time_max) of the other voters, which
    /// the device does not show. After a later fence, this voter waits for the longer of that time
    /// and its own.
    pub fn set_others_write_time(&mut self, time: Duration) {
        self.election.set_others_write_time(time);
    }

    /// Sets what the hardware says about the other board. When that changes from alive to down, a
    /// standby starts its election at once. It fences only after half of `silence_max` without a beat.
    pub fn set_peer_signal(&mut self, now: Instant, signal: PeerSignal) {
        self.heartbeat.set_peer_signal(signal);
        if self.election.set_peer_signal(now, signal) {
            if signal == PeerSignal::Stopped {
                self.heartbeat.note_stop();
            } else {
                self.heartbeat.raise_alarm();
            }
            self.has_input = true;
        }
    }

    /// Lets this elector, as leader, write its heartbeat only every 5 s while its peer signal says
    /// [`Alive`](PeerSignal::Alive). A failure that the standby's signal misses then takes 12 s to detect.
    pub const fn allow_slow_heartbeat(&mut self, is_allowed: bool) {
        self.heartbeat.may_slow_down = is_allowed;
    }

    /// For the kit: lowers the number of log entries that this elector merges and writes. A longer log is
    /// an overflow (R12). All electors of a volume must set the same limit, before their first turn.
    #[doc(hidden)]
    pub fn limit_log(&mut self, entries: u8) {
        self.election.limit_log(entries);
    }

    /// For the firmware kit: lets the last leader go first after a power-on, and limits the writes while
    /// a fence keeps failing.
    #[doc(hidden)]
    pub const fn use_board_timing(&mut self, is_power_on: bool) {
        self.election.use_board_timing(is_power_on);
    }

    /// For the firmware kit: emits a fault that its disk has diagnosed.
    #[doc(hidden)]
    pub fn report_fault(&mut self, fault: Fault) {
        if !self.has_ended() {
            self.election.emit(Event::Fault(fault));
        }
    }

    /// For the firmware kit, which has found a damaged block in the quorum region: a leader reads the region,
    /// and overwrites one block that an earlier call has found damaged too.
    #[doc(hidden)]
    pub fn repair_region(&mut self, now: Instant) {
        self.election.repair_region(now);
    }

    /// For the firmware kit, which has found the superblock copy 0 or 1 damaged: encodes what belongs there
    /// into `block`. Returns `false` if nothing does. Write it only under `Leadership::Lead`, before the next turn.
    #[doc(hidden)]
    pub fn encode_claim(&self, copy: usize, block: &mut [u8]) -> bool {
        let view = self.supers.view();
        view.is_some_and(|view| self.election.encode_claim(view, copy, block))
    }

    /// The ballot of another elector that leads, as long as its heartbeat advances.
    pub const fn follows(&self) -> Option<Ballot> {
        self.heartbeat.live_leader()
    }

    /// As [`follows`](Self::follows), but only after the heartbeat has changed twice. One change may
    /// be the last write of a leader that was reset, even of an earlier start of this machine.
    pub fn sees_alive(&self) -> Option<Ballot> {
        let leader = self.follows()?;
        self.heartbeat.is_confirmed_alive().then_some(leader)
    }

    /// For the firmware kit: whether the superblock names a live ballot of another run with this board's fence
    /// parameter. That is a twin if [`sees_alive`](Self::sees_alive) confirms it.
    #[doc(hidden)]
    pub fn follows_namesake(&self) -> bool {
        let leader = self.supers.view().and_then(SuperView::live_server);
        leader.is_some_and(|leader| self.election.is_namesake(leader))
    }

    /// For the kit: whether a new heartbeat or report of another elector was read since the last call.
    #[doc(hidden)]
    pub const fn take_sign_of_life(&mut self) -> bool {
        core::mem::replace(&mut self.heartbeat.has_sign_of_life, false)
    }

    /// For the kit: whether this elector leads, and writes the heartbeat.
    #[doc(hidden)]
    pub const fn is_beating(&self) -> bool {
        self.heartbeat.is_beating()
    }

    /// For the kit: keeps a follower whose fence would fail from counting as ready.
    #[doc(hidden)]
    pub const fn set_fence_faulty(&mut self, is_faulty: bool) {
        self.election.set_fence_faulty(is_faulty);
    }

    /// For the kit, before each turn.
    #[doc(hidden)]
    pub fn set_pairing(&mut self, now: Instant, pairing: Pairing) {
        self.election.set_pairing(now, pairing);
    }

    /// For the kit: whether the peer has promised the first fence, if it was heard since the last call.
    #[doc(hidden)]
    pub const fn take_promise(&mut self) -> Option<bool> {
        self.election.take_promise()
    }

    /// For the kit: whether this leader keeps its work although its medium has failed.
    #[doc(hidden)]
    pub const fn has_outage(&self) -> bool {
        self.election.has_outage()
    }

    /// The disk's trouble, from [`Fault::DiskTrouble`] to [`Event::DiskReturned`].
    pub const fn disk_trouble(&self) -> Option<DiskTrouble> {
        self.election.disk_trouble()
    }

    /// The standby count from this leadership's last [`Event::Spares`]. Electors before 0.4 are not counted.
    #[doc(alias = "standbys")]
    pub const fn spares(&self) -> Option<Spares> {
        self.standbys.reported()
    }

    /// This elector's identity.
    pub const fn rid(&self) -> Rid {
        self.election.config().rid
    }

    /// The newest read of the superblock.
    pub const fn super_view(&self) -> Option<&SuperView> {
        self.supers.view()
    }

    /// Whether the elector has ended, and makes no more requests. Reads may still be outstanding.
    pub const fn has_ended(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Ended(_))
    }

    /// When the next [`turn`](Self::turn) is due, if no input comes earlier.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_ended() {
            return None;
        }
        // A read that is due already has been issued, or waits for the election or a buffer.
        let reading = self.reads_super_at.filter(|&at| at > self.polled_at);
        earliest(&[
            self.has_input.then_some(self.polled_at),
            self.election.next_deadline(),
            if self.lacks_buffer {
                None
            } else {
                self.heartbeat.next_deadline()
            },
            reading,
            Some(self.election.disk_watch_due()),
            self.leadership_deadline(),
        ])
    }

    /// Acts on inputs, and on the deadlines that have passed.
    fn poll(&mut self, now: Instant) {
        self.polled_at = now;
        self.has_input = false;
        if !self.has_ended() {
            // An elector is never idle, so it needs no further read.
            self.election.watch_disk(now);
        }
        if !self.has_ended() && self.check_volume() {
            self.update_leadership(now);
            self.update_roles(now);
            self.count_standbys(now);
            self.election.poll(now);
        }
        self.end_if_due(now);
    }

    /// Whether the superblock was read. Ends this elector if the volume is for networked nodes (`Mount`),
    /// which would find no server to join, and would depose it.
    fn check_volume(&mut self) -> bool {
        let Some(view) = self.supers.view() else {
            return false;
        };
        if !view.state.geometry.is_for_electors() {
            self.election.emit(Event::Fault(Fault::VolumeForMounts));
            self.end(Unmounted::NeverMounted);
            return false;
        }

        if !core::mem::replace(&mut self.has_started, true) {
            self.election.rely_on_heartbeat();
            self.election.emit(Event::Started);
        }
        true
    }

    /// Sets the role of the heartbeat, and tells the election whether to take part.
    fn update_roles(&mut self, now: Instant) {
        let named = self.supers.view().and_then(SuperView::live_server);
        let other_leader = named.filter(|leader| leader.rid != self.rid());
        let role = match (self.beating_ballot(now), other_leader) {
            (Some(own), _) => Role::Beats(own),
            (None, Some(leader)) if !self.is_leaving() || self.heartbeat.is_saying_farewell() => {
                Role::Watches(leader)
            }
            (None, _) => Role::Idle,
        };
        self.heartbeat.set_role(role);
        // The platform gets `Lead` before this turn's beat is issued, so a platform that hangs there writes none.
        self.heartbeat.is_working = matches!(self.leadership(now), Leadership::Lead { .. })
            && self.disk_trouble().is_none()
            && !self.election.is_medium_in_doubt(now);
        self.heartbeat.promises = self.election.promises(&self.supers);

        // The leader may have stopped cleanly or been replaced, which only the superblock shows.
        if self.heartbeat.take_missed_beat() {
            self.reads_super_at = Some(now);
        }
        if self.heartbeat.live_leader().is_some() {
            // Skip the entry wait, which is meant for hosts that start together, and would delay a takeover.
            self.election.set_admitted(true);
        }
        self.election.hold_back(now, self.heartbeat.is_alarmed());

        let dead = self.heartbeat.dead();
        let lost = dead.map(|server| Lost {
            server,
            heard: Instant(0),
            died: true,
        });
        // An elector takes part only while it leads, or knows of no other live leader.
        let has_claimed = self.election.claimed().is_some();
        let wanted = !self.is_leaving() && (has_claimed || other_leader.is_none() || dead.is_some());
        self.election.set_wanted(now, wanted, lost);

        // Report the maximum voter count, so that this leader never yields to a better connected one.
        let facts = LeaderFacts {
            serving: self.election.elected().is_some(),
            voters: VOTERS_MAX as u16,
            in_reach: u16::MAX,
            remote_seen: true,
        };
        self.election.set_facts(now, facts);
    }

    /// Sets what a follower reports about itself. On a leader, counts those reports, and emits any change.
    fn count_standbys(&mut self, now: Instant) {
        let is_twin = self.follows_namesake();
        let election = &mut self.election;
        // `None` keeps a follower with disk trouble from reporting, so the leader does not count it.
        self.heartbeat.would_lead = election
            .disk_trouble()
            .is_none()
            .then(|| election.is_willing(now) && !is_twin);

        let (Some(_), Some(view)) = (election.elected(), self.supers.view()) else {
            return self.standbys.restart(now);
        };
        if core::mem::take(&mut self.heartbeat.has_lost_standby) {
            self.standbys.recount();
        }
        if self.standbys.is_due(now) {
            let found = self.heartbeat.standbys(view.state.quorum_count);
            if self.standbys.note(now, found) {
                election.emit(Event::Spares(found));
            }
        }
    }

    /// The ballot whose heartbeat this elector writes, from the claim to the clean stop. Without
    /// the right to act the heartbeat lasts for twice W. So a leader is replaced if it cannot
    /// finish its claim or its stop, or cannot renew its lease.
    fn beating_ballot(&mut self, now: Instant) -> Option<Ballot> {
        let Some(own) = self.election.claimed() else {
            self.beats_until = None;
            return None;
        };
        // The deadline moves on while this leader may act. It is also set once at the claim, when the leader
        // may have no such right yet.
        // In an outage it moves on too, unless this leader can write but not read.
        let is_checking = self.election.has_outage()
            && (self.election.has_read_in_outage() || self.heartbeat.cannot_write());
        if self.election.right(now).is_some() || is_checking || self.beats_until.is_none() {
            self.beats_until = Some(now + self.election.config().write_time_max.times(2));
        }
        (Some(now) < self.beats_until && !self.election.is_replaced(own)).then_some(own)
    }

    /// The next disk request. The heartbeat goes first, because a late beat may cause a fence.
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<DiskRequest> {
        let config = *self.election.config();
        assert!(
            buffer.len() / BLOCK_BYTES >= config.transfer_blocks as usize,
            "a buffer of transfer_blocks blocks"
        );

        let id = self.ids.next_id();
        let view = self.supers.view();
        view.and_then(|view| self.heartbeat.poll_disk(now, id, &config, &view.state, buffer))
            .or_else(|| self.election.poll_disk(now, &mut self.supers, buffer))
            .or_else(|| {
                // While the election runs, it reads the superblock itself.
                let is_due = self.reads_super_at.is_some_and(|at| at <= now) && self.election.is_off();
                if is_due {
                    self.supers.poll_read(id, config.write_time_max)
                } else {
                    None
                }
            })
    }
}
