//! Handles partially failed hosts. A standby checks whether it is *fit* to lead (disk, network and
//! storage backend), and reports that in its pings. The leader counts those standbys (`Spares`), and
//! hands over to one if it is unreachable or cannot serve itself.

use super::Mount;
#[cfg(all(feature = "store", feature = "voter"))]
use super::region_scan::RegionScan;
use super::shared_disk::SharedDiskCheck;
use crate::election::Pairing;
use crate::format::ids::Ballot;
use crate::format::wire::Readiness;
use crate::platform::detection::PeerSignal;
use crate::platform::disk::{DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{DiskTrouble, Event, Spares};
use crate::platform::standbys::StandbyCount;
use crate::platform::time::{Duration, Instant};
use crate::server::service::Service;
use crate::server::{Memory, State};

/// The shortest time between two handovers. A successor that was evicted must remount, and then needs a
/// second one soon.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(2);

/// How often that time doubles. The successor may be unable to serve, and each attempt interrupts service.
const HAND_OVER_DOUBLINGS_MAX: u8 = 5;

/// How often a standby checks whether its backend is still unfit.
#[cfg(feature = "store")]
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Fitness {
    /// Since when other hosts cannot reach this one; [`Instant::NEVER`] while they can.
    cut_off_at: Instant,
    /// The earliest time of the next handover.
    hand_over_at: Instant,
    /// The handovers since this voter was last connected, up to [`HAND_OVER_DOUBLINGS_MAX`].
    hand_overs: u8,
    /// The backend cannot serve this volume.
    is_backend_unfit: bool,
    /// The cluster needs this node's backend.
    is_backend_required: bool,
    /// As leader, this node has found that it lacks such a backend.
    lacks_backend: bool,
    /// The platform has a job for this leader that needs no backend.
    has_other_job: bool,
    /// This standby has asked its leader whether it may leave.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(super) asks_to_leave: bool,
    #[cfg(feature = "store")]
    recheck_at: Instant,
    standbys: StandbyCount,
    shared_disk: SharedDiskCheck,
    #[cfg(all(feature = "store", feature = "voter"))]
    region_scan: RegionScan,
}

impl Fitness {
    pub(super) const NEW: Self = Self {
        cut_off_at: Instant::NEVER,
        hand_over_at: Instant(0),
        hand_overs: 0,
        is_backend_unfit: false,
        is_backend_required: false,
        lacks_backend: false,
        has_other_job: false,
        #[cfg(all(feature = "store", feature = "voter"))]
        asks_to_leave: false,
        #[cfg(feature = "store")]
        recheck_at: Instant(0),
        standbys: StandbyCount::NEW,
        shared_disk: SharedDiskCheck::NEW,
        #[cfg(all(feature = "store", feature = "voter"))]
        region_scan: RegionScan::OFF,
    };

    const fn is_backend_unfit(&self) -> bool {
        cfg!(feature = "store") && self.is_backend_unfit
    }

    const fn is_backend_required(&self) -> bool {
        cfg!(feature = "store") && self.is_backend_required
    }

    /// Whether this node, as leader, hands over as soon as a standby is ready.
    #[cfg(all(feature = "store", feature = "voter"))]
    pub(super) fn seeks_successor(&self) -> bool {
        self.is_backend_unfit || self.lacks_backend || self.cut_off_at != Instant::NEVER
    }

    const fn asks_to_leave(&self) -> bool {
        #[cfg(all(feature = "store", feature = "voter"))]
        return self.asks_to_leave;
        #[cfg(not(all(feature = "store", feature = "voter")))]
        false
    }
}

impl<M: Memory, S: Service> Mount<M, S> {
    /// Sets whether other hosts can reach this voter, as far as its platform knows: it has its link
    /// and its address. A new mount is reachable. A call that changes nothing does nothing.
    ///
    /// An unreachable leader [`resign`](Self::resign)s as soon as a reachable voter can take over,
    /// and stays otherwise. An unreachable voter deposes no live leader. It leads only if no other
    /// voter does.
    pub fn set_reachable(&mut self, now: Instant, reachable: bool) {
        // Nothing happens unless this node is a voter, and its reachability has changed.
        let fitness = &mut self.fitness;
        if let (true, Some(election)) = (
            reachable != (fitness.cut_off_at == Instant::NEVER),
            &mut self.election,
        ) {
            fitness.cut_off_at = if reachable { Instant::NEVER } else { now };
            fitness.hand_over_at = Instant(0);
            fitness.hand_overs = 0;
            election.set_cut_off(now, !reachable);
            self.has_input = true;
        }
    }

    /// Sets what the hardware says about the other board. When that changes from alive to down, a
    /// standby rings the doorbell without waiting for a ping to time out. After a stop, it starts an election at once.
    pub fn set_peer_signal(&mut self, now: Instant, signal: PeerSignal) {
        if let Some(election) = &mut self.election
            && election.set_peer_signal(now, signal)
        {
            self.has_input = true;
            if signal == PeerSignal::Stopped {
                self.client.note_server_stop(now);
            }
        }
    }

    /// The trouble of this voter's disk, from [`Fault::DiskTrouble`] to [`Event::DiskReturned`].
    ///
    /// [`Fault::DiskTrouble`]: crate::platform::event::Fault::DiskTrouble
    pub fn disk_trouble(&self) -> Option<DiskTrouble> {
        self.election.as_ref()?.disk_trouble()
    }

    /// Whether this voter sees its leader's writes. `None` if it has not followed another leader yet, or
    /// could not find out. `Some(false)` means that its disk is a clone, and it does not become a
    /// candidate.
    pub const fn shares_disk(&self) -> Option<bool> {
        self.fitness.shared_disk.is_shared
    }

    /// Treats the disk as a clone until it shows another leader's write. Call this after a remount if the
    /// previous [`shares_disk`](Self::shares_disk) was `Some(false)`.
    pub const fn distrust_disk(&mut self) {
        self.fitness.shared_disk.is_shared = Some(false);
    }

    /// Skips the proof that the disk is shared, for a platform that has a proof of its own.
    #[doc(hidden)]
    pub const fn trust_disk(&mut self) {
        self.fitness.shared_disk.is_shared = Some(true);
    }

    /// For the kit: makes a standby check that it can read the whole quorum region.
    #[doc(hidden)]
    #[cfg(all(feature = "store", feature = "voter"))]
    pub const fn scan_region(&mut self) {
        self.fitness.region_scan.is_enabled = true;
    }

    /// Keeps this node from handing over merely because a standby has a backend and it has none.
    #[doc(hidden)]
    pub const fn set_other_job(&mut self, has_other_job: bool) {
        self.fitness.has_other_job = has_other_job;
    }

    /// For the kit: the other leader to which this voter is connected, or else the one that responds on the disk.
    #[doc(hidden)]
    pub fn sees_alive(&self) -> Option<Ballot> {
        match self.client.connected_to() {
            Some((leader, addr)) => addr.and(Some(leader)),
            None => self.election.as_ref()?.sees_alive(),
        }
    }

    /// For the kit: whether that leader is a *twin*, which has the same fence parameter or slot as this board.
    #[doc(hidden)]
    pub fn follows_twin(&self) -> bool {
        match (&self.election, self.sees_alive()) {
            (Some(election), Some(leader)) => election.is_namesake(leader),
            _ => false,
        }
    }

    /// For the kit: whether another voter has shown that it runs since the last call, by a ping, a pong or a write.
    #[doc(hidden)]
    pub fn take_sign_of_life(&mut self) -> bool {
        let has_write = self
            .election
            .as_mut()
            .is_some_and(|election| election.take_sign_of_life());
        let has_pong = self.client.take_remote_pong();
        let ping = self.server.take_standby_ping();

        let promise = if has_pong {
            Some(self.client.has_promise_of_server())
        } else {
            ping
        };
        if let (Some(is_given), Some(election)) = (promise, &mut self.election) {
            election.note_promise(self.polled_at, is_given);
        }
        has_write || promise.is_some()
    }

    /// For the kit, before each turn.
    #[doc(hidden)]
    pub fn set_pairing(&mut self, now: Instant, pairing: Pairing) {
        if let Some(election) = &mut self.election {
            election.set_pairing(now, pairing);
        }
    }

    /// For the kit: whether the peer has promised the first fence, if it was heard since the last call.
    #[doc(hidden)]
    pub fn take_promise(&mut self) -> Option<bool> {
        self.election.as_mut()?.take_promise()
    }

    /// For the kit: whether this leader keeps its work although its medium has failed.
    #[doc(hidden)]
    pub fn has_outage(&self) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.has_outage())
    }

    /// For the kit: keeps a standby whose fence would fail from counting as ready.
    #[doc(hidden)]
    pub fn set_fence_faulty(&mut self, is_faulty: bool) {
        if let Some(election) = &mut self.election {
            election.set_fence_faulty(is_faulty);
        }
    }

    /// For the kit: the last value of [`set_fence_faulty`](Self::set_fence_faulty).
    #[doc(hidden)]
    #[cfg(all(feature = "store", feature = "voter"))]
    pub fn is_fence_faulty(&self) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.is_fence_faulty())
    }

    /// For the kit, which has found that this leader has the board's own slot.
    #[doc(hidden)]
    #[cfg(all(feature = "store", feature = "voter"))]
    pub const fn mark_twin(&mut self, leader: Ballot) {
        if let Some(election) = &mut self.election {
            election.set_namesake(leader);
        }
    }

    /// Whether this voter could take over from its leader, according to its checks so far.
    pub fn could_lead(&self, now: Instant) -> bool {
        matches!(self.readiness(now), Readiness::Leads | Readiness::Serves)
    }

    /// The standby count from this leadership's last [`Event::Spares`].
    #[doc(alias = "standbys")]
    pub const fn spares(&self) -> Option<Spares> {
        self.fitness.standbys.reported()
    }

    /// What this voter could do if its leader failed, as it reports in its pings.
    fn readiness(&self, now: Instant) -> Readiness {
        let Some(election) = &self.election else {
            return Readiness::Unfit;
        };
        // Without a result from the check of the disk, only a leader assumes that it is shared.
        let sees_writes = self.shares_disk().unwrap_or(self.served.is_some());
        if !sees_writes || election.disk_trouble().is_some() {
            Readiness::Unfit
        } else if election.is_willing(now)
            && !self.client.is_leaving()
            && !self.fitness.asks_to_leave()
            && !self.follows_twin()
            && !self.fitness.is_backend_unfit()
            && (!self.has_seats() || election.may_use_seat())
        {
            if self.fitness.is_backend_required() {
                Readiness::Serves
            } else {
                Readiness::Leads
            }
        } else {
            Readiness::Votes
        }
    }

    /// Checks the disk and the backend, and passes the result to the election and into the next ping.
    pub(super) fn watch_fitness(&mut self, now: Instant) {
        let Some(election) = &mut self.election else {
            return;
        };

        if election.take_eviction(now) && !self.client.is_leaving() && self.client.ended().is_none() {
            self.client.end_evicted();
        }
        if election.watch_disk(now) {
            self.client.refresh_view(now);
            #[cfg(all(feature = "store", feature = "voter"))]
            self.fitness.region_scan.begin_batch();
        }

        // A standby is polled at every ping, so this needs no deadline.
        #[cfg(feature = "store")]
        if self.served.is_some() {
            self.fitness.recheck_at = now + RECHECK_INTERVAL;
        } else if now >= self.fitness.recheck_at
            && let Some(backend) = self.server.service().backend()
        {
            if backend.is_unfit() {
                backend.recheck_fitness();
            }
            self.fitness.is_backend_required = backend.is_required();
            self.fitness.is_backend_unfit = backend.is_unfit();
            self.fitness.recheck_at = now + RECHECK_INTERVAL;
        }

        let sharing = &mut self.fitness.shared_disk;
        let own = self.client.config().rid;
        if let Some(event) = self
            .supers
            .view()
            .and_then(|view| sharing.check_superblock(own, &view.state))
        {
            election.emit(event);
        }

        // An old clone names an earlier leader, at whose address a successor may now serve. An attacker
        // can fake that, so the suspicion lasts only as long as the symptom.
        let is_suspect = self.client.meets_unknown_server();
        election.set_disk_is_clone(!sharing.is_shared.unwrap_or(!is_suspect));
        election.set_cannot_serve(self.fitness.lacks_backend || self.fitness.is_backend_unfit());
        self.client.promises = election.promises(&self.supers);
        self.server.promises = self.client.promises;
        self.client.readiness = self.readiness(now);

        if self.other_server().is_some() {
            self.fitness.hand_over_at = Instant(0);
            self.fitness.hand_overs = 0;
        }
    }

    /// Counts a leader's standbys, and hands over if it is unreachable or cannot serve. A leader is
    /// polled several times per second, so this needs no deadline.
    pub(super) fn watch_standbys(&mut self, now: Instant) {
        let serves =
            self.served.is_some_and(|served| served.is_steady()) && self.server.state() == State::Serving;
        let (Some(election), Some(view), true) = (&mut self.election, self.supers.view(), serves) else {
            return self.fitness.standbys.restart(now);
        };

        let fitness = &mut self.fitness;
        let needed = view.state.quorum_count;
        let lacks_backend =
            self.server.take_backend_offer() && !fitness.has_other_job && !fitness.is_backend_required();
        fitness.lacks_backend |= lacks_backend;

        if self.server.take_lost_standby() {
            fitness.standbys.recount();
        }
        if fitness.standbys.is_due(now) {
            let found = self.server.count_standbys(Instant(0), needed);
            if fitness.standbys.note(now, found) {
                election.emit(Event::Spares(found));
            }
        }

        #[cfg(feature = "store")]
        if let Some(backend) = self.server.service().backend() {
            if let Some(format) = backend.unsupported_format()
                && !fitness.is_backend_unfit
            {
                election.emit(Event::Fault(crate::platform::event::Fault::StoreFormat(format)));
            }
            fitness.is_backend_unfit = backend.is_unfit();
        }

        // Since when this leader should hand over. That is never, if it is fit and reachable.
        let unfit_at = if fitness.is_backend_unfit() || lacks_backend {
            Instant(0)
        } else {
            fitness.cut_off_at
        };
        if now < unfit_at.max(fitness.hand_over_at) {
            return;
        }

        // Only pings since the fault count, because the same outage may have hit their senders. One vote
        // fewer is needed, because this node votes for its successor.
        if election.has_successor() || self.server.count_standbys(unfit_at, needed - 1).suffice() {
            election.emit(Event::HandingOver);
            fitness.hand_over_at = now + HAND_OVER_INTERVAL.times(1 << fitness.hand_overs);
            fitness.hand_overs = HAND_OVER_DOUBLINGS_MAX.min(fitness.hand_overs + 1);
            self.has_input = true;
            self.resign(now);
        }
    }

    /// The server of another node that has a record of this one.
    fn other_server(&self) -> Option<Ballot> {
        let (server, addr) = self.client.connected_to()?;
        (addr.is_some() && !self.client.is_leaving()).then_some(server)
    }

    /// Whether this voter is the standby of a leader that it cannot reach. An evicted node cannot lead,
    /// so it must learn of its eviction before the next failover.
    fn must_poll_eviction(&self) -> bool {
        let has_record = self.client.welcome().is_some() && self.client.ended().is_none();
        has_record
            && self
                .election
                .as_ref()
                .is_some_and(|election| election.stands_by_alone())
    }

    /// The next read in the search for this voter's client table record, or in the scan of the region.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn poll_search(&mut self, now: Instant) -> Option<DiskRequest> {
        let watches = self.must_poll_eviction();
        if !watches && (self.other_server().is_none() || self.election.is_none()) {
            return None;
        }

        let config = self.client.config();
        let state = &self.supers.view()?.state;
        // An election reads the region anyway, and must not wait for the scan.
        #[cfg(all(feature = "store", feature = "voter"))]
        if self.fitness.region_scan.is_due()
            && self.election.as_ref().is_some_and(|election| election.is_off())
        {
            let id = self.reader_ids.next_id();
            let scan = &mut self.fitness.region_scan;
            return Some(scan.read(id, &state.geometry, config.write_time_max));
        }

        self.fitness
            .shared_disk
            .poll_disk(now, self.reader_ids.next_id(), config, state, watches)
    }

    /// Feeds every disk completion to the disk monitor, and handles those of the record search.
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(super) fn watch_outcome(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        let server = self.other_server();
        let Some(election) = &mut self.election else {
            return;
        };

        election.disk_ended(now, id, outcome);
        election.note_outcome(now, outcome);
        #[cfg(all(feature = "store", feature = "voter"))]
        if self.fitness.region_scan.handle_disk(id, outcome) {
            election.note_trouble(now, DiskTrouble::Fails);
        }

        let sharing = &mut self.fitness.shared_disk;
        if let (true, Some(view)) = (sharing.awaits(id), self.supers.view())
            && let Some(event) = sharing.handle_disk(now, outcome, self.client.config(), &view.state, server)
        {
            match event {
                // A connected node learns of its eviction from the server, and a leaving one ends anyway.
                Event::Evicted if server.is_some() || self.client.is_leaving() => {}
                Event::Evicted => election.note_eviction(),
                event => election.emit(event),
            }
        }
    }
}
