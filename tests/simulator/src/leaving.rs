//! The end of a random run: all nodes leave, and the volume must be clean.

use ostrakon_core::Rid;

use super::world::{SimEvent, World, violate};

impl World {
    /// Whether this host has a persistent fault. A process keeps the memory that it was started with.
    fn is_degraded(&self, host: usize) -> bool {
        let small = self
            .process_on(host)
            .is_some_and(|proc| self.procs[proc].small_memory);
        small
            || self.options.is_unseated(host)
            || self
                .options
                .degraded
                .is_some_and(|(degraded, _)| degraded == host)
    }

    pub(crate) fn expect_clean_shutdown(&mut self) {
        if self.failure.is_some() {
            return;
        }
        let began = self.now;
        self.options.restart_after = None;
        self.retain_events(|plan| !matches!(plan, SimEvent::Start(_)));
        // A node cannot deregister from a server that it cannot reach.
        if !std::mem::take(&mut self.options.partitioned).is_empty() {
            self.heal();
        }
        let mut hosts: Vec<usize> = (0..self.hosts.len()).collect();
        self.dice.shuffle(&mut hosts);
        // The last node that stays must be able to serve, and the others must reach it.
        let mut degraded: Vec<usize> = (0..self.hosts.len())
            .filter(|&host| self.is_degraded(host))
            .collect();
        // A voter without a seat needs a leader to leave, and a degraded seat may be the only one.
        degraded.sort_by_key(|&host| !self.options.is_unseated(host));
        let pause = if degraded.is_empty() {
            1_000_000
        } else {
            30_000_000
        };
        for host in self.options.unreachable.into_iter().chain(degraded) {
            self.unmount(host);
            self.run_until(self.now + pause);
        }
        let hurry = self.dice.scattered(1, 500_000);
        for host in hosts {
            self.unmount(host);
            let until = self.now + self.dice.between(0, hurry);
            self.run_until(until);
        }
        let nobody = |world: &Self| world.hosts.iter().all(|host| host.process.is_none());
        // A voter that was fenced meanwhile may be missing for the last election.
        let too_few = move |world: &Self| {
            let left = (0..world.options.voters).filter(|&host| world.process_on(host).is_some());
            world.check.fenced_at >= began && left.count() < world.options.quorum_count.into()
        };
        let over = |world: &Self| nobody(world) || too_few(world);
        if self.run_until_holds("the end of all mounts", over) && nobody(self) {
            self.check_left_clean();
        }
    }

    /// Checks the volume after all nodes have left. There must be no server, no address, and only
    /// records of dead nodes. A node that gave up waiting may have left its ballot or its record,
    /// which the next node clears.
    fn check_left_clean(&mut self) {
        let [first, second] = self.check.supers;
        let settled = self.check.settled_super();
        let stopped =
            settled.is_some_and(|state| state.server_addr.is_none() && state.live_server().is_none());
        let gave_up = |rid: Rid| {
            self.process_named(rid)
                .is_some_and(|proc| self.procs[proc].gave_up)
        };
        let left_behind = self.check.server.is_some_and(|server| gave_up(server.rid));
        if !stopped && !left_behind {
            violate!(
                self,
                "all have left, and the superblock says {first:?} and {second:?}"
            );
        }
        let forgotten = self.check.records.values().find(|record| {
            let proc = &self.procs[self.by_rid[&record.rid]];
            record.barrier >= self.check.barrier && !record.evicted && proc.ended.is_some() && !proc.gave_up
        });
        // With seats, a late write may have brought the record back.
        if let Some(record) = forgotten
            && !self.options.has_seats()
        {
            let name = self.procs[self.by_rid[&record.rid]].name.clone();
            violate!(self, "all have left, and {name} is still in the table");
        }
    }
}
