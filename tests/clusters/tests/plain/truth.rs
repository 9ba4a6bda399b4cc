//! Compares `ostrakon status` with the known state of a simulated cluster: during faults, after a power cut,
//! and after all nodes have left.

use std::collections::{BTreeMap, BTreeSet};

use ostrakon_core::{Ballot, Rid, Term, Unmounted};
use ostrakon_harness::fixture::Fixture;
use ostrakon_simulator::check::TableCopy;
use ostrakon_simulator::host::ProcId;
use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::power_cut::{Cut, CutAt};
use ostrakon_simulator::run::random_world;
use ostrakon_simulator::trace::TraceMode;
use ostrakon_simulator::world::World;
use serde_json::Value;

/// Number of worlds, and of status checks of each while faults happen.
const FIRST_SEED: u64 = 600;
const SEEDS: u64 = 40;
const CHECKS: u64 = 4;

#[test]
fn status_matches_simulated_cluster_state() {
    let fixture = Fixture::empty();
    let mut seen = Seen::default();
    for seed in FIRST_SEED..FIRST_SEED + SEEDS {
        let mut world = random_world(Rules::Ours, seed, TraceMode::Off);
        world.begin_chaos();
        for check in 1..=CHECKS {
            let after = check - 1;
            let before = check;
            world.run_until(world.options.chaos_ms * 1_000 * after / CHECKS);
            let end = world.options.chaos_ms * 1_000 * before / CHECKS;
            while world.now < end && !is_between_two_copies(&world) && world.step() {}
            StatusCheck::at(&world, &fixture, seed).holds(&mut seen);
        }
        world.recover_and_shut_down();
        assert_eq!(world.failure, None, "seed {seed}");
        StatusCheck::at(&world, &fixture, seed).holds(&mut seen);
    }
    // Without this, the test would show nothing.
    assert!(
        seen.serving > 10 && seen.stopped > 10 && seen.mounted > 50 && seen.fenced > 0,
        "{seen:?}"
    );
    assert!(seen.sealed > 30 && seen.damaged > 30, "{seen:?}");
    println!("{seen:?}");
}

/// Number of worlds whose power is cut while faults happen.
const CUT_SEEDS: u64 = 16;
/// Virtual time within which the cut must happen. Otherwise the world is skipped.
const CUT_WITHIN: u64 = 30_000_000;

#[test]
fn status_matches_simulated_state_after_power_cut() {
    let fixture = Fixture::empty();
    let mut seen = Seen::default();
    let mut cuts = 0;
    let kinds = [Cut::Lost, Cut::Whole, Cut::Torn, Cut::Mixed];
    for (seed, &cut) in (1_000..1_000 + CUT_SEEDS).zip(kinds.iter().cycle()) {
        let mut world = random_world(Rules::Ours, seed, TraceMode::Off);
        world.begin_chaos();
        // Late enough for most worlds to have a server. Faults continue for this long.
        let write = 100 + seed * 53 % 400;
        if !world.run_until_cut(CutAt { write, cut }, CUT_WITHIN) {
            continue;
        }
        cuts += 1;
        let check = StatusCheck::at(&world, &fixture, seed);
        check.holds(&mut seen);
        check.check_records();
        world.recover_and_shut_down();
        assert_eq!(world.failure, None, "seed {seed}, {cut:?} at write {write}");
        StatusCheck::at(&world, &fixture, seed).holds(&mut seen);
    }
    assert!(cuts > CUT_SEEDS / 2 && seen.sealed > 4, "{cuts} cuts, {seen:?}");
    println!("{cuts} cuts, {seen:?}");
}

/// Whether one of two copies is not written yet. Errors are most likely at this moment.
fn is_between_two_copies(world: &World) -> bool {
    let rids = |copy: &Option<TableCopy>| {
        let copy = copy.as_ref();
        copy.map(|copy| copy.records.iter().map(|record| record.rid).collect::<Vec<_>>())
    };
    world.check.table.iter().any(|[one, two]| rids(one) != rids(two))
}

/// How often each situation occurred.
#[derive(Default, Debug)]
struct Seen {
    serving: u32,
    stopped: u32,
    mounted: u32,
    evicted: u32,
    fenced: u32,
    sealed: u32,
    damaged: u32,
}

/// The output of the command at one moment of a world.
struct StatusCheck<'a> {
    world: &'a World,
    status: Value,
    place: String,
}

impl<'a> StatusCheck<'a> {
    fn at(world: &'a World, fixture: &Fixture, seed: u64) -> Self {
        let image = fixture.image();
        std::fs::write(&image, world.image()).unwrap();
        Self {
            world,
            status: fixture.status(),
            place: format!("seed {seed} at {} us", world.now),
        }
    }

    fn holds(&self, seen: &mut Seen) {
        self.check_leader(seen);
        self.check_members(seen);
        self.check_sealed_leaders(seen);
        self.check_voters();
        self.check_fenced(seen);
        self.check_corruption(seen);
    }

    fn is(&self, holds: bool, what: &str) {
        assert!(
            holds,
            "{}: {what}, and the command says {:#}",
            self.place, self.status
        );
    }

    /// The process with this rid. It must have existed.
    fn process(&self, rid: &Value) -> ProcId {
        let found = self.world.process_named(rid_of(rid));
        found.unwrap_or_else(|| panic!("{}: {rid} never lived", self.place))
    }

    fn check_leader(&self, seen: &mut Seen) {
        let world = self.world;
        let server = &self.status["server"];
        let named = (!server.is_null()).then(|| Ballot {
            term: Term(server["term"].as_u64().unwrap()),
            rid: rid_of(&server["rid"]),
        });
        let live = server["live"] == Value::Bool(true);
        for (proc, right) in (0..world.procs.len()).filter_map(|proc| Some((proc, world.may_act(proc)?))) {
            let name = &world.procs[proc].name;
            // The first update may still be in progress.
            let claims = named < Some(right) && !world.check.leaders[&right].serving;
            self.is(
                claims || (live && named == Some(right)),
                &format!("{name} may act under {right}"),
            );
        }
        if let Some(host) = world.server() {
            let addr = world.hosts[host].addr.to_string();
            self.is(live && named == world.serves(host), "somebody serves");
            self.is(
                self.status["server_addr"] == addr,
                &format!("its address is {addr}"),
            );
            seen.serving += 1;
        } else if named.is_some() && !live {
            self.is(self.status["server_addr"].is_null(), "nobody serves");
            seen.stopped += 1;
        }
        self.is(
            self.status["unmount_barrier"] == world.check.barrier,
            "the barrier is another",
        );
        self.is(
            self.status["quorum_count"] == world.options.quorum_count,
            "so many elect",
        );
    }

    fn check_members(&self, seen: &mut Seen) {
        let world = self.world;
        let said: BTreeMap<Rid, bool> = items(&self.status["clients"])
            .map(|client| (rid_of(&client["rid"]), client["evicted"] == Value::Bool(true)))
            .collect();
        for (&rid, &evicted) in &said {
            let proc = &world.procs[world.process_named(rid).expect("it lived")];
            let left = matches!(proc.ended, Some(Unmounted::Farewell | Unmounted::Barrier));
            self.is(evicted || !left, &format!("{} has left", proc.name));
            seen.evicted += u32::from(evicted);
        }
        for proc in world
            .procs
            .iter()
            .filter(|proc| !proc.dead && !proc.unmounting && !proc.evicted)
        {
            let to_the_newest = proc.connected.is_some() && proc.connected == world.check.server;
            if to_the_newest {
                self.is(
                    said.get(&proc.rid) == Some(&false),
                    &format!("{} is mounted", proc.name),
                );
                seen.mounted += 1;
            }
        }
    }

    /// On a device that nobody writes to, the command must name exactly the mounts with a valid
    /// record.
    fn check_records(&self) {
        let said: BTreeSet<Rid> = items(&self.status["clients"])
            .filter(|client| client["evicted"] != Value::Bool(true))
            .map(|client| rid_of(&client["rid"]))
            .collect();
        let check = &self.world.check;
        let counts = check.records.keys().filter(|&&rid| check.record(rid).is_some());
        let stand: BTreeSet<Rid> = counts.copied().collect();
        self.is(said == stand, &format!("the records are {stand:?}"));
    }

    /// A sealed leader that was neither silenced nor stopped must be in the log, so that every
    /// reader can fence it.
    fn check_sealed_leaders(&self, seen: &mut Seen) {
        let check = &self.world.check;
        // The log was lost with the region.
        if check.region.iter().all(|view| !view.valid) {
            return;
        }
        for (ballot, _) in check.leaders.iter().filter(|(ballot, leader)| {
            leader.sealed && !leader.gave_up && !check.silent_up_to.covers(**ballot)
        }) {
            let host = self.world.procs[self.world.process_named(ballot.rid).expect("it lived")].host;
            // Old blocks may still list an earlier ballot of the same mount. The highest counts (R1).
            let known = items(&self.status["log"])
                .filter(|entry| rid_of(&entry["rid"]) == ballot.rid)
                .max_by_key(|entry| entry["term"].as_u64());
            let true_of_it = known.is_some_and(|entry| {
                entry["term"] == ballot.term.0 && entry["addr"] == self.world.hosts[host].addr.to_string()
            });
            self.is(true_of_it, &format!("{ballot} was sealed"));
            seen.sealed += 1;
        }
    }

    fn check_voters(&self) {
        for voter in items(&self.status["voters_seen"]) {
            let proc = &self.world.procs[self.process(&voter["rid"])];
            self.is(proc.voter, &format!("{} is no voter", proc.name));
            self.is(voter["boot"] == proc.boot.to_string(), "it runs on another boot");
        }
    }

    fn check_fenced(&self, seen: &mut Seen) {
        for entry in items(&self.status["log"]).filter(|entry| entry["fenced"] == true) {
            let victim = &self.world.procs[self.process(&entry["rid"])];
            self.is(victim.fenced, &format!("{} was never fenced", victim.name));
            seen.fenced += 1;
        }
    }

    fn check_corruption(&self, seen: &mut Seen) {
        if !self.world.is_disk_quiet() {
            return;
        }
        let region = &self.world.check.region;
        let first = self
            .world
            .check
            .super_block()
            .expect("it opened")
            .geometry
            .region
            .0;
        for (at, view) in (first..).zip(region) {
            let said = items(&self.status["damaged"]).any(|damage| damage["block"] == at);
            self.is(
                said != view.valid,
                &format!("block {at} of the region is valid: {}", view.valid),
            );
            seen.damaged += u32::from(said);
        }
        self.is(
            self.status["clients_lost_blocks"] == 0,
            "no block of the table is lost",
        );
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn rid_of(text: &Value) -> Rid {
    let number = text.as_str().and_then(|text| u64::from_str_radix(text, 16).ok());
    number
        .and_then(Rid::new)
        .unwrap_or_else(|| panic!("{text} is no rid"))
}
