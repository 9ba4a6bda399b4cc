//! Only a part of a record is in the log, so the store's recovery drops it (C10). After a crash during the put,
//! that is no loss. If the put was acknowledged, it is one.

use ostrakon_mirror::rules::Standing;
use ostrakon_simulator::store::Operation;
use ostrakon_simulator::store::ledger::KEYS;

use crate::faults::Fault;
use crate::world::{MS, SECOND, World};

/// Values whose records take two and three group commits.
const TWO_COMMITS_BYTES: u16 = 8_200;
const THREE_COMMITS_BYTES: u16 = 16_400;

/// The crash follows at most this many writes of the put.
const LOG_WRITES_MAX: u64 = 3;

const PUTS_MAX: usize = 4;

impl World {
    /// No operator may be needed, neither after the crash nor at the next failover.
    pub(crate) fn crash_during_put(&mut self) {
        // A later record would take the index of the dropped one, and hide a wrong count.
        self.is_workload_read_only = true;
        self.run_for(SECOND);

        if let Some(leader) = self.leader()
            && self.begin_large_put(leader, THREE_COMMITS_BYTES)
        {
            self.run_into_put();
            self.crash_with_leader(leader);
            self.run_until(10 * SECOND, |world| !world.has_faults());
            self.expect_healthy();
        }

        let time = self.dice.scattered(100 * MS, 8 * SECOND);
        self.run_for(time);
        if let Some(host) = self.leader() {
            let crash = Fault::Crash {
                host,
                loses_power: false,
            };
            self.inject(crash);
            self.expect_failover();
            self.clear_fault(crash);
        }
        self.is_workload_read_only = false;
    }

    /// The leader goes standalone after a put, and its disk then loses the end of that record. Its peer still has
    /// the record, so the leader must not serve without it.
    pub(crate) fn lose_end_of_record(&mut self) {
        self.is_workload_read_only = true;
        self.run_for(SECOND);
        let Some(leader) = self.leader() else { return };

        let before = self.hosts[leader].replica.clone();
        // A checkpoint may follow a put, and make its log blocks unnecessary.
        for _ in 0..PUTS_MAX {
            let puts = self.stats.puts;
            if !self.begin_large_put(leader, TWO_COMMITS_BYTES) {
                return;
            }
            self.expect("an acknowledged put", 5 * SECOND, |world| world.stats.puts > puts);
            self.run_for(SECOND);
            if !self.log_tail(leader).is_empty() {
                break;
            }
        }

        self.power_off(1 - leader);
        self.expect("a standalone leader", 10 * SECOND, |world| {
            world.header(leader).standing == Standing::Alone
        });
        self.power_off(leader);

        (self.checks_responses, self.has_restored_replica) = (false, true);
        if !self.erase_log_tail(leader, &before).is_empty() {
            self.enable(leader);
            self.expect("that the replica is out of date", 5 * SECOND, |world| {
                world.header(leader).standing == Standing::Behind
            });
        }
    }

    /// The leader's own client makes the put, so that nobody repeats it after a crash.
    fn begin_large_put(&mut self, leader: usize, value_bytes: u16) -> bool {
        let key = self.dice.below(KEYS.into()) as u8;

        self.ledger.value_bytes = Some(value_bytes);
        let has_begun = self.begin_request(leader, Operation::Put(key));
        self.ledger.value_bytes = None;
        has_begun
    }

    /// Runs until either replica has a part of the put.
    fn run_into_put(&mut self) {
        let watched = self.dice.below(2) as usize;
        let log_writes = self.hosts[watched].log_writes + self.dice.between(1, LOG_WRITES_MAX);

        if self.run_until(SECOND, |world| world.hosts[watched].log_writes >= log_writes) {
            self.stats.interrupted_puts += 1;
        }
    }

    /// The standby survives, crashes too, or crashes first, so that the leader writes a label during the put.
    fn crash_with_leader(&mut self, leader: usize) {
        let loses_power = self.dice.one_in(2);
        let crash = |host: usize| Fault::Crash { host, loses_power };

        if !self.dice.one_in(3) {
            self.inject_transient(crash(1 - leader));
            if self.dice.one_in(2) {
                self.run_until(5 * SECOND, |world| {
                    world.header(leader).standing == Standing::Alone
                });
            }
        }
        self.inject_transient(crash(leader));
    }
}
