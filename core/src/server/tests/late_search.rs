//! An exhaustive search for one late write to the client table, with core's own servers and clients.
//!
//! A server is fenced during a change of the table. The search tries each write of that change as
//! the late one. It lets that write land after each write of the successor, and lets the successor
//! die after each of its writes. No client that the successor has welcomed may lose its record.

use crate::format::ids::BlockNo;
use crate::platform::time::Duration;
use crate::testing::sessions::World;
use crate::testing::{FAILS, Io, rid};

/// The successor makes at most this many writes before all clients are connected.
const WRITES_MAX: u32 = 10;

#[derive(Clone, Copy, Debug)]
struct Case {
    /// Whether the fenced server evicts a client. Otherwise it records a new one.
    evicts: bool,
    /// The late write is the first (0) or second (1) of that change.
    late: u32,
    /// The copy of the table that refuses the writes of the successor.
    bad_copy: Option<u64>,
    /// Writes of the successor before the late write lands.
    lands_after: u32,
    /// Writes of the successor before its disk hangs.
    dies_after: u32,
}

/// Runs the first server until its late write. Returns that write, and the client that it concerns.
fn fence_during_a_change(world: &mut World, case: Case) -> (Io, usize) {
    let client = world.plain();
    if case.evicts {
        world.settle();
        world.cut(client);
        world.hosts[client].frozen = true;
    }
    world.disk.writes_left = Some(case.late);
    assert!(world.run_until(Duration::from_secs(120), |world| world.disk.hung));
    let late = world.intercept(0, Duration::ZERO, Io::is_write);
    world.kill(0);
    world.disk.mend();
    world.hosts[client].frozen = false;
    (late, client)
}

/// Returns the number of clients that the successor has welcomed.
fn play(case: Case) -> usize {
    let mut world = World::with_voters(1, 2);
    let (late, client) = fence_during_a_change(&mut world, case);
    let geometry = world.disk.super_block().geometry;
    if let Some(copy) = case.bad_copy {
        let bad = BlockNo(geometry.clients.0 + copy * u64::from(geometry.clients_blocks));
        world.fault = FAILS.on(move |io| io.writes(bad));
    }
    world.disk.writes_left = Some(case.dies_after);
    let lands_at = world.disk.writes + case.lands_after;
    world.serve(1, 2);
    let (now, write_time) = (world.now, world.nodes[1].config.write_time_max);
    world.server(1).expect_late_write(now, now + write_time);
    let newcomer = world.plain();

    let half = Duration(write_time.0 / 2);
    world.run_until(half, |world| world.disk.writes >= lands_at);
    world.disk.carry_out(&late);
    world.pass(write_time);
    let welcomed = [1, client, newcomer].map(|node| world.is_connected(node).then(|| rid(node).value()));
    for rid in welcomed.iter().flatten() {
        assert!(world.recorded().contains(rid), "{case:?}: {rid} has no record");
    }
    welcomed.iter().flatten().count()
}

#[test]
fn no_order_of_a_late_write_and_a_crash_costs_a_welcomed_client_its_record() {
    for (evicts, late) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        for bad_copy in [None, Some(0), Some(1)] {
            let mut welcomed = 0;
            for dies_after in 0..=WRITES_MAX {
                for lands_after in 0..=dies_after + 1 {
                    welcomed = play(Case {
                        evicts,
                        late,
                        bad_copy,
                        lands_after,
                        dies_after,
                    });
                }
            }
            assert!(
                welcomed >= 2,
                "{evicts}, {late}, {bad_copy:?}: the search ends too early"
            );
        }
    }
}
