//! An exhaustive search for one late write to the client table, with core's own servers and clients.
//!
//! A server is fenced during a change of the table. The search tries each write of that change as
//! the late one. It lets that write land after each step of the successor. The successor may die at
//! any step. So at each step, the device must have a record of every client that it has welcomed.

use core::cell::Cell;

use crate::bounds::BLOCK_BYTES;
use crate::format::ids::BlockNo;
use crate::platform::time::Duration;
use crate::testing::sessions::World;
use crate::testing::{FAILS, Io, rid};

#[derive(Clone, Copy, Debug)]
struct Case {
    /// Whether the fenced server evicts a client. Otherwise it records a new one.
    evicts: bool,
    /// The late write is the first (0) or second (1) of that change.
    late: u32,
    /// The copy of the table that refuses the writes of the successor.
    bad_copy: Option<u64>,
    /// Whether a new client comes to the successor.
    has_newcomer: bool,
}

/// Runs the first server until its late write. Returns that write, and the client that it concerns.
fn fence_during_a_change(world: &mut World, case: Case) -> (Io, usize) {
    // After W, a server writes the whole table once more. That is not the change.
    world.pass(Duration::from_secs(5));
    let client = world.plain();
    if case.evicts {
        world.settle();
        world.cut(client);
        world.hosts[client].frozen = true;
    }
    world.disk.writes_left = Some(case.late);
    assert!(world.run_until(Duration::from_secs(120), |world| world.disk.hung));
    let late = world.intercept(0, Duration::ZERO, Io::is_write);
    assert_eq!(late.bytes.len(), BLOCK_BYTES, "a change has one block");
    world.kill(0);
    world.disk.mend();
    world.hosts[client].frozen = false;
    (late, client)
}

/// Returns whether the write landed before the end of W.
fn run_case(case: Case, lands_after: u32) -> bool {
    let mut world = World::with_voters(1, 2);
    let (late, client) = fence_during_a_change(&mut world, case);
    let geometry = world.disk.super_block().geometry;
    if let Some(copy) = case.bad_copy {
        let bad = BlockNo(geometry.clients.0 + copy * u64::from(geometry.clients_blocks));
        world.fault = FAILS.on(move |io| io.writes(bad));
    }
    world.serve(1, 2);
    let now = world.now;
    let write_time = world.nodes[1].config.write_time_max;
    world.server(1).expect_late_write(now, now + write_time);
    let nodes = [Some(1), Some(client), case.has_newcomer.then(|| world.plain())];
    // A step is a completed disk request, or a change of a connection.
    let before = Cell::new(None);
    let check_step = |world: &World| {
        let is_welcomed = |&node: &usize| {
            let server = world.nodes[node].client.connected_to();
            server.is_some_and(|(ballot, _)| ballot.term.0 == 2)
        };
        let welcomed = nodes.map(|node| node.filter(is_welcomed));
        let state = Some((
            world.disk.reads + world.disk.writes + world.disk.flushes,
            welcomed,
        ));
        let is_step = before.replace(state) != state;
        let has_record = |&node: &usize| world.recorded().contains(&rid(node).value());
        assert!(
            !is_step || welcomed.iter().flatten().all(has_record),
            "{case:?}, step {lands_after}"
        );
        is_step
    };

    let steps = Cell::new(0);
    let is_due = |world: &World| check_step(world) && steps.replace(steps.get() + 1) == lands_after;
    let is_early = world.run_until(Duration(write_time.0 - 1), is_due);
    world.disk.carry_out(&late);
    before.set(None);
    world.run_until(write_time.times(2), |world| {
        check_step(world);
        false
    });
    assert!(world.is_connected(1), "{case:?}: nobody was welcomed");
    is_early
}

#[test]
fn admitted_client_survives_any_late_write_and_crash_order() {
    for (evicts, late) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        for bad_copy in [None, Some(0), Some(1)] {
            for has_newcomer in [false, true] {
                let case = Case {
                    evicts,
                    late,
                    bad_copy,
                    has_newcomer,
                };
                let steps = (0..).take_while(|&step| run_case(case, step)).count();
                assert!(steps > 4, "{case:?}: only {steps} steps");
            }
        }
    }
}
