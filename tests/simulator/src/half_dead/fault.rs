//! Injects a case's fault, and simulates the platforms meanwhile: they restart processes, and report lost
//! links to their nodes.

use ostrakon_core::Event;

use super::{Case, Component, FailureMode, SECOND};
use crate::clock::Time;
use crate::disk::Path;
use crate::machine::Machine;
use crate::trace::note;
use crate::world::World;

/// How often the platforms poll their hosts.
pub(super) const TICK: Time = 50_000;

/// More resets than the longest log has entries.
const RESETS: u32 = 45;

/// The fault of one host, and the state of the platforms.
pub(super) struct ActiveFault {
    pub(super) case: Case,
    pub(super) host: usize,
    /// Since when the part fails; `None` while it works.
    since: Option<Time>,
    /// The longest time for which the part was gone, and gave errors.
    pub(super) longest_outage: Time,
    /// When the part begins or ceases to fail.
    toggles_at: Time,
    /// How long the platform needs to notice a lost link. Without an address to reach, it never
    /// notices a cut that keeps the carrier.
    notices_after: Time,
    is_useful_alone: bool,
    /// When each host that has no process gets one.
    starts_at: Vec<Option<Time>>,
}

impl ActiveFault {
    pub(super) fn new(case: Case, world: &mut World) -> Self {
        let notices_after = match (case.part, case.way) {
            (Component::Link | Component::Address, FailureMode::Gone | FailureMode::ComesAndGoes) => {
                world.dice.between(0, 2 * SECOND)
            }
            (Component::Link, FailureMode::Hangs) if world.dice.one_in(2) => 3 * SECOND,
            _ => Time::MAX,
        };
        Self {
            case,
            host: 0,
            since: None,
            longest_outage: 0,
            toggles_at: Time::MAX,
            notices_after,
            is_useful_alone: world.dice.one_in(2),
            starts_at: vec![Some(0); world.hosts.len()],
        }
    }

    pub(super) fn begin(&mut self, world: &mut World, host: usize) {
        note!(world, "run", "{}: {}", world.hosts[host].name, self.case);
        self.host = host;
        self.turn(world, true);
    }

    pub(super) fn end(&mut self, world: &mut World) {
        note!(world, "run", "the fault ends");
        self.turn(world, false);
        self.toggles_at = Time::MAX;
    }

    /// Whether the platform of this host knows that it is cut off.
    fn is_known_unreachable(&self, world: &World, host: usize) -> bool {
        host == self.host
            && self
                .since
                .is_some_and(|since| world.now - since >= self.notices_after)
    }

    /// Whether a leader runs on a host that has its disk, and is not known to be cut off.
    pub(super) fn is_served(&self, world: &World) -> bool {
        world.server().is_some_and(|host| {
            world.hosts[host].path == Path::Fine && !self.is_known_unreachable(world, host)
        })
    }

    /// Keeps a host off for a while.
    pub(super) fn power_off(&mut self, world: &mut World, host: usize, time: Time) {
        world.power_off(host);
        self.starts_at[host] = Some(world.now + time);
    }

    /// Lets one tick pass.
    pub(super) fn tick(&mut self, world: &mut World) {
        if world.now >= self.toggles_at {
            self.turn(world, self.since.is_none());
        }
        for host in 0..world.hosts.len() {
            self.keep_running(world, host);
            let is_reachable = !self.is_known_unreachable(world, host);
            let machine = &mut world.hosts[host];
            let now = machine.clock.local(world.now);
            if let Some(process) = machine.process.as_mut().filter(|process| !process.paused)
                && let Machine::Ours(mount) = &mut process.mount
            {
                mount.set_useful_alone(self.is_useful_alone);
                mount.set_reachable(now, is_reachable);
                if mount.next_deadline().is_some_and(|due| due <= now) {
                    world.touch(host);
                }
            }
        }
        world.run_until(world.now + TICK);
    }

    fn keep_running(&mut self, world: &mut World, host: usize) {
        let is_faulty = host == self.host && self.since.is_some();
        let is_gone = matches!(self.case.part, Component::Process | Component::Room)
            && matches!(self.case.way, FailureMode::Gone | FailureMode::ComesAndGoes);
        if world.process_on(host).is_some() || is_faulty && is_gone {
            return;
        }
        let boot_time = world.dice.between(SECOND / 2, 3 * SECOND);
        if world.now >= *self.starts_at[host].get_or_insert(world.now + boot_time) {
            self.starts_at[host] = None;
            // A reboot does not repair the path to the disk.
            let path = world.hosts[host].path;
            world.restart(host);
            world.hosts[host].path = path;
        }
    }

    /// Makes the part fail, or work again.
    fn turn(&mut self, world: &mut World, fails: bool) {
        let host = self.host;
        let Case { part, way, .. } = self.case;
        if let Some(since) = self.since
            && world.hosts[host].path != Path::Hanging
        {
            self.longest_outage = self.longest_outage.max(world.now - since);
        }
        self.since = fails.then_some(world.now);
        self.toggles_at = match (part, way) {
            (Component::Room, FailureMode::ComesAndGoes) => world.now + world.dice.between(TICK, SECOND),
            (_, FailureMode::ComesAndGoes) => world.now + world.dice.scattered(4 * TICK, 8 * SECOND),
            // A starved process runs for moments, between pauses.
            (Component::Process, FailureMode::Slow) if fails => {
                world.now + world.dice.between(TICK, 14 * TICK)
            }
            (Component::Process, FailureMode::Slow) => world.now + TICK,
            _ => Time::MAX,
        };
        let lag = |world: &mut World, low, high| u64::from(fails) * world.dice.between(low, high);
        match (part, way, fails) {
            (Component::Link, FailureMode::Slow, _) => {
                world.hosts[host].net_lag = lag(world, TICK, 12 * TICK);
            }
            (Component::Link | Component::Address, _, false) => _ = world.heal(),
            // Another machine has taken the address, and gets the packets.
            (Component::Address, FailureMode::Hangs, true) => {
                for other in world.other_voters(host) {
                    world.cut_one_way(other, host);
                }
            }
            (Component::Link | Component::Address, _, true) => {
                if part == Component::Address && world.dice.one_in(2) {
                    world.reset_connections_of(host);
                }
                world.isolate(host);
            }
            (Component::Disk, FailureMode::Slow, _) => {
                world.hosts[host].disk_lag = lag(world, SECOND + TICK, 3 * SECOND);
            }
            (Component::Disk, _, false) => _ = world.restore_disk(host),
            (Component::Disk, _, true) => {
                let hangs =
                    way == FailureMode::Hangs || way == FailureMode::ComesAndGoes && world.dice.one_in(2);
                world.lose_disk(host, hangs);
            }
            (Component::Process, FailureMode::Hangs | FailureMode::Slow, true) => _ = world.pause(host),
            (Component::Process, FailureMode::Hangs | FailureMode::Slow, false) => _ = world.resume(host),
            (Component::Process | Component::Room, _, false) => self.starts_at[host] = Some(world.now),
            (Component::Room, FailureMode::Gone, true) => fill_the_log(world),
            (Component::Process, _, true) if world.dice.one_in(2) => _ = world.power_off(host),
            // The boot id stays, so the leader cannot tell that the earlier process is dead.
            (Component::Process | Component::Room, _, true) => _ = world.crash(host),
        }
    }
}

/// Resets all voters repeatedly, mostly just after a winner has written its entry. Some resets come earlier,
/// and so interrupt the fences and R11.
fn fill_the_log(world: &mut World) {
    for _ in 0..RESETS {
        for host in 0..world.hosts.len() {
            world.power_off(host);
            world.restart(host);
        }
        let time_limit = if world.dice.one_in(4) {
            world.dice.between(SECOND, 12 * SECOND)
        } else {
            20 * SECOND
        };
        let end = world.now + time_limit;
        let seen = world.history.len();
        let is_elected = |(_, _, event): &(_, _, Event)| matches!(event, Event::Elected(_));
        while world.now < end && !world.history[seen..].iter().any(is_elected) && world.step() {}
        let writing = world.dice.between(2, 20) * world.options.disk.latency.1;
        world.run_until(world.now + writing);
    }
}
