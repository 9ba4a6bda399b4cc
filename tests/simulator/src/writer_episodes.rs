//! Runs of fenced clients on healthy hardware, in which the checks know which fences are needed.
//!
//! Each episode is an outage of the whole network, a restore, some closes, a lost client beside a crash
//! loop, or a crash while the client table is full. All other hosts report their ended clients well within the recovery time. So only a lost client may be
//! fenced, and each entry must leave the table within the bounds of docs/direct-writers.md.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::Stored;
use ostrakon_core::server::stream::Site;
use ostrakon_core::{Ballot, BlockNo, Rid, Term};

use super::checksum::checksum;
use super::clock::Time;
use super::dice::Dice;
use super::durable::{DurableProfile, RESTORE_STEP, endpoints_of};
use super::host::ProcId;
use super::machine::Rules;
use super::options::Span;
use super::scenario::voters;
use super::trace::{TraceMode, note};
use super::world::{World, stall, violate};

const SECOND: Time = 1_000_000;

/// The pause between two steps of the clients' programs.
const TICK: Time = 50_000;

/// The time for a host to reconnect and report, and for the leader's commits.
const REPORT_TIME: Time = 4 * SECOND;

/// The longest time until a leader notices a silent client, and has fenced it once that is due.
const DETECTION_AND_FENCE_TIME: Time = 5 * SECOND;

#[derive(Default)]
pub(super) struct Episodes {
    /// The clients whose end nobody reports.
    lost: BTreeSet<Rid>,
    /// The hosts that start no process before this time.
    down_until: BTreeMap<usize, Time>,
    /// When each close times out.
    closing: BTreeMap<ProcId, Time>,
    /// When each client was first seen to be lost or to have ended.
    gone_at: BTreeMap<Rid, Time>,
    /// Since when this leader has served all hosts.
    serving: Option<(Ballot, Time)>,
}

/// One seed in three has episodes. The others have the usual random faults.
pub(super) fn world(seed: u64, trace_mode: TraceMode) -> Option<World> {
    if seed % 3 != 2 {
        return None;
    }
    let mut dice = Dice::new(seed);
    let (count, quorum) = dice.pick(&[(2, 1), (3, 2), (3, 2), (5, 3)])?;
    let scenario = voters(count).quorum(quorum).clients(3).with(|options| {
        options.rules = Rules::DirectWriters;
        options.write_time_max_ms = dice.between(1_000, 4_000);
        options.recovery_ms = dice.between(10_000, 14_000);
        if seed % 15 == 2 {
            options.clients_max = options.hosts() as u32;
        }
        options.durable = Some(DurableProfile {
            every: Span(TICK, TICK),
            state_bytes: 64,
            waits: true,
            servers: usize::MAX,
            has_writers: true,
        });
    });
    let mut world = scenario.world(seed, trace_mode);
    world.calls.writers.episodes = Some(Episodes::default());
    Some(world)
}

impl World {
    fn episodes(&mut self) -> &mut Episodes {
        self.calls
            .writers
            .episodes
            .as_mut()
            .expect("the run has episodes")
    }

    fn recovery_time(&self) -> Time {
        self.options.recovery_ms * 1_000
    }

    pub(super) fn run_episodes(&mut self) {
        self.run_until_holds("a leader", Self::is_converged);
        self.work_for(2 * SECOND);
        for _ in 0..3 {
            match self.dice.below(4) {
                _ if self.failure.is_some() => return,
                _ if self.options.clients_max as usize == self.hosts.len() => self.crash_in_full_table(),
                0 => self.outage(),
                1 => self.restore(),
                2 => self.closes(),
                _ => self.loss_beside_crash_loop(),
            }
            self.await_reclaims();
        }
        self.expect_durable_responses();
        self.expect_clean_shutdown();
    }

    /// The switch reboots, and the ports of some voters return before the others.
    fn outage(&mut self) {
        note!(self, "run", "the whole network fails");
        for host in 0..self.hosts.len() {
            self.isolate(host);
        }
        for _ in 0..3 {
            let time = self.dice.below(self.recovery_time());
            self.work_for(time);
            match (self.dice.below(6), self.server()) {
                (0, Some(leader)) => _ = self.crash(leader),
                (1 | 2, _) => self.close_some_client(),
                _ => {}
            }
        }
        let mut early = Vec::new();
        for host in 0..self.options.voters {
            if !self.dice.one_in(4) {
                early.push(host);
            }
        }
        self.heal_between(&early);
        let time = self.dice.below(self.recovery_time() / 2);
        self.work_for(time);
        self.heal();
    }

    /// The restarted client is refused until its predecessor's eviction, and can report only then.
    fn crash_in_full_table(&mut self) {
        let host = self.options.voters + self.dice.below(self.options.clients as u64) as usize;
        self.crash(host);

        let until = self.now + self.recovery_time() + self.dice.below(self.recovery_time() / 2);
        self.episodes().down_until.insert(host, until);
        self.work_for(until - self.now);
    }

    fn closes(&mut self) {
        for _ in 0..8 {
            self.close_some_client();
            let time = self.dice.scattered(TICK, 3 * SECOND);
            self.work_for(time);
        }
    }

    /// The last host's client is lost, while the one before restarts until that client's reclaim is overdue.
    fn loss_beside_crash_loop(&mut self) {
        let host = self.hosts.len() - 1;
        let Some(victim) = self.process_on(host) else {
            return;
        };
        let rid = self.procs[victim].rid;
        note!(self, &self.procs[victim].name, "is lost");
        self.episodes().lost.insert(rid);
        self.episodes().down_until.insert(host, Time::MAX);
        match self.dice.below(3) {
            0 => self.power_off(host),
            1 => self.pause(host),
            _ => self.unmount(host),
        };
        let period = self.dice.between(6 * TICK, self.write_time());
        let how = self.dice.below(3);
        while self.failure.is_none() && self.listed().is_none_or(|listed| listed.contains(&rid)) {
            match how {
                0 => _ = self.crash(host - 1),
                1 => _ = self.unmount(host - 1),
                _ => self.close_on(host - 1, SECOND),
            }
            self.work_for(period);
        }
        self.power_off(host);
        self.episodes().down_until.clear();
    }

    /// Restores a backup that lists running clients, right after they have closed.
    fn restore(&mut self) {
        let Some(backup) = self.stored_state() else { return };
        self.work_for(2 * SECOND);
        for host in 0..self.hosts.len() {
            self.begin_close(host);
        }
        self.run_until_holds("the end of all closes", Self::has_no_open_call);
        self.expect_clean_shutdown();
        let Some(replaced) = self.stored_state() else {
            return violate!(self, "a stopped volume has no intact state");
        };
        note!(self, "run", "a backup is restored");
        let site = self.site();
        let Ok(()) = backup.import(&site, Some(&replaced), 0, |at, block| {
            self.device.write_sectors(at.0, 0, block);
            Ok::<(), std::convert::Infallible>(())
        });
        self.calls.sent += RESTORE_STEP;
        let listed = backup.fenced_clients().map(|client| self.by_rid[&client.rid]);
        self.calls.writers.unreported.extend(listed);
        self.episodes().serving = None;
        for host in 0..self.hosts.len() {
            if self.dice.one_in(4) {
                self.power_off(host);
            }
            let until = self.now + self.dice.scattered(1, self.recovery_time() / 2);
            self.episodes().down_until.insert(host, until);
        }
    }

    fn site(&self) -> Site {
        let geometry = self.device.geometry();
        Site {
            volume: self.volume,
            first: geometry.reserved,
            blocks: geometry.reserved_blocks,
            term: Term(0),
            clients: geometry.clients_max,
            checksum,
        }
    }

    fn stored_state(&self) -> Option<Stored<Vec<u8>>> {
        let read = |at: BlockNo, block: &mut [u8; BLOCK_BYTES]| {
            block.copy_from_slice(self.device.blocks(at.0, 1));
            true
        };
        Stored::load(&self.site(), vec![0; 4 * BLOCK_BYTES], read).ok()?
    }

    /// The timeout is often too short even for a healthy leader.
    fn close_some_client(&mut self) {
        let host = self.options.voters + self.dice.below(self.options.clients as u64) as usize;
        let timeout = self.dice.scattered(1, SECOND);
        self.close_on(host, timeout);
    }

    fn close_on(&mut self, host: usize, timeout: Time) {
        if let Some(proc) = self.begin_close(host) {
            let until = self.now + timeout;
            self.episodes().closing.insert(proc, until);
            if timeout < 1_000 {
                self.force(host);
            }
        }
    }

    /// Runs until all hosts are back, and the table lists only their running clients.
    fn await_reclaims(&mut self) {
        let limit = self.now + self.options.time_to_connect();
        while self.failure.is_none() {
            self.work_for(SECOND);
            let is_back = self.is_converged() && self.episodes().closing.is_empty();
            let is_running = |world: &Self, rid: &Rid| world.is_running(world.by_rid[rid]);
            if let Some(listed) = self.listed()
                && is_back
                && listed.len() == self.hosts.len()
                && listed.iter().all(|rid| is_running(self, rid))
            {
                return;
            } else if self.now > limit {
                stall!(self, "not all clients have registered again: {}", self.describe());
            }
        }
    }

    /// The leader's table.
    fn listed(&mut self) -> Option<Vec<Rid>> {
        let leader = self.server()?;
        let server = &mut endpoints_of(self.hosts[leader].process.as_mut()?)?.server;
        (server.is_serving()).then(|| server.fenced_clients().map(|client| client.rid).collect())
    }

    fn work_for(&mut self, time: Time) {
        let end = self.now + time;
        while self.now < end && self.failure.is_none() {
            self.close_ended_mounts();
            for host in 0..self.hosts.len() {
                self.step_client(host);
            }
            self.write_directly();
            self.check_reclaims();
            self.run_until(self.now + TICK);
        }
    }

    /// A program whose mount has ended stops writing, and exits.
    fn close_ended_mounts(&mut self) {
        for proc in self.calls.writers.unreported.clone() {
            let rid = self.procs[proc].rid;
            if self.procs[proc].ended.is_some() && !self.episodes().lost.contains(&rid) {
                self.stop_writing(rid);
            }
        }
    }

    fn step_client(&mut self, host: usize) {
        let now = self.now;
        let Some(proc) = self.process_on(host) else {
            if self
                .episodes()
                .down_until
                .get(&host)
                .is_none_or(|&until| now >= until)
            {
                self.restart(host);
            }
            return;
        };
        let closing = self.episodes().closing.get(&proc).copied();
        if closing.is_some() && !self.has_open_call(proc) {
            self.unmount(host);
        }
        match closing {
            Some(until) if now >= until => _ = self.force(host),
            Some(_) => {}
            None if self.procs[proc].unmounting => {}
            None if self.needs_table_call(proc) || self.dice.one_in(20) => self.call_any(host),
            None => {}
        }
    }

    /// Called when a leader begins a fence.
    pub(super) fn check_client_fence(&mut self, leader: ProcId, victim: Rid) {
        if !self.episodes().lost.contains(&victim) {
            violate!(
                self,
                "{} begins a needless fence of {}, whose host reports its end in time",
                self.procs[leader].name,
                self.procs[self.by_rid[&victim]].name
            );
        }
    }

    /// The bounds count from the end of the last outage or failover.
    fn check_reclaims(&mut self) {
        let now = self.now;
        let mut closing = std::mem::take(&mut self.episodes().closing);
        closing.retain(|&proc, _| !self.procs[proc].dead);
        self.episodes().closing = closing;
        let is_starting = |until: &Time| (now..Time::MAX).contains(until);
        let is_whole = self.net.is_whole() && !self.episodes().down_until.values().any(is_starting);
        let ballot = self.server().and_then(|host| self.serves(host));
        let (Some(ballot), Some(listed), true) = (ballot, self.listed(), is_whole) else {
            self.episodes().serving = None;
            return;
        };
        let serving = self.episodes().serving.filter(|&(leader, _)| leader == ballot);
        let (_, serving_since) = *self.episodes().serving.insert(serving.unwrap_or((ballot, now)));
        for rid in listed {
            let proc = self.by_rid[&rid];
            let mut bound = 2 * self.options.write_time_max_ms * 1_000 + REPORT_TIME;
            if self.episodes().lost.contains(&rid) {
                bound += 2 * self.recovery_time() + DETECTION_AND_FENCE_TIME;
            } else if !self.has_stopped_writing(proc) {
                continue;
            }
            let gone_at = *self.episodes().gone_at.entry(rid).or_insert(now);
            if now > gone_at.max(serving_since) + bound {
                let name = &self.procs[proc].name;
                stall!(self, "what {name} held is not back after {} ms", bound / 1_000);
            }
        }
    }
}
