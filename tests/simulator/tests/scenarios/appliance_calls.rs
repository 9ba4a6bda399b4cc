//! The kit in a real application: a busy main loop, tasks of lower priority, transactions and alarms.

use ostrakon_core::Duration;
use ostrakon_kit::kv::Role;
use ostrakon_simulator::appliance::{Appliance, BadRead, Call, Chassis, End, Frequency, Setup, search};

use crate::appliance::{SECOND, pair, put};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Style {
    Blocking,
    Superloop,
    Async,
    AsyncWithBlockingDriver,
}

const STYLES: [Style; 4] = [
    Style::Blocking,
    Style::Superloop,
    Style::Async,
    Style::AsyncWithBlockingDriver,
];

/// A settled pair with the smallest disk buffer, its leader and its standby.
fn pair_of(style: Style, work: Duration) -> (Appliance, usize, usize) {
    let mut rig = Appliance::new(1);
    for board in &mut rig.chassis().boards {
        board.setup = Setup {
            buffer_blocks: 1,
            is_async: matches!(style, Style::Async | Style::AsyncWithBlockingDriver),
            is_superloop: style == Style::Superloop,
            driver_blocks: style == Style::AsyncWithBlockingDriver,
            work,
            ..board.setup
        };
    }
    rig.chassis().power_cycle();
    rig.until(Chassis::is_pair);
    rig.run(SECOND.times(15));
    let leader = rig.chassis().leader().unwrap();
    (rig, leader, 1 - leader)
}

#[test]
fn other_work_between_polls_at_most_doubles_failover_time() {
    for style in STYLES {
        let times = [0, 1, 5, 20, 100].map(|work_ms| {
            let (mut rig, leader, standby) = pair_of(style, Duration::from_millis(work_ms));
            rig.chassis().reset(leader, None);
            if style == Style::Superloop {
                rig.chassis().begin(standby, Call::Get(b"a".into()));
            }
            rig.until(|chassis| chassis.leader().is_some())
        });
        println!("{style:?}: {times:?}");
        assert!(times.iter().all(|&time| time <= times[0].times(2)));
    }
}

#[test]
fn long_operations_do_not_starve_lower_priorities() {
    for style in [Style::Blocking, Style::AsyncWithBlockingDriver] {
        let (mut rig, leader, standby) = pair_of(style, Duration::ZERO);
        for number in 0..200 {
            rig.chassis().begin(leader, Call::Put(vec![number], vec![0; 300]));
        }
        for board in [leader, standby] {
            for call in [Call::Verify, Call::Repair, Call::FactoryReset] {
                assert!(rig.call(board, call).succeeded());
            }
        }
        for board in &rig.chassis().boards {
            assert!(
                board.awake_max < Duration::from_millis(110),
                "{style:?}: {:?}",
                board.awake_max
            );
        }
    }
}

/// Cuts the power at each moment of a transaction. Counts how often none, one and both keys have changed.
fn outcomes_of_power_cuts(splits_transactions: bool) -> [u32; 3] {
    let mut rig = pair(1);
    let mut outcomes: [u32; 3] = [0; 3];
    for cut in 0..24 {
        let change = |value: u8| -> Call {
            Call::Transaction(
                Vec::new(),
                [b"address", b"gateway"]
                    .map(|key| (key.into(), Some(vec![value])))
                    .into(),
            )
        };
        let board = rig.chassis().leader().unwrap();
        rig.chassis().boards[board].setup.splits_transactions = splits_transactions;
        assert!(rig.call(board, change(0)).succeeded());
        rig.run(SECOND);
        let id = rig.chassis().begin(board, change(1));
        rig.run(Duration(100 + cut * cut * 30));
        rig.chassis().power_cycle();
        rig.until(Chassis::is_pair);
        let entries = rig.call(0, Call::List(Vec::new())).entries;
        let changed = entries.iter().filter(|entry| entry.1 == [1]).count();
        assert!(changed == 2 || !rig.finish(id).succeeded());
        outcomes[changed] += 1;
    }
    outcomes
}

#[test]
fn power_cut_can_split_puts_but_not_transaction() {
    let outcomes = [true, false].map(outcomes_of_power_cuts);
    assert!(
        matches!(outcomes, [[_, (1..), _], [(1..), 0, (1..)]]),
        "{outcomes:?}"
    );
}

#[test]
fn simulation_detects_deliberately_non_atomic_transactions() {
    assert!((1..=200).any(|seed| {
        let failure = format!(
            "{:?}",
            search::run_with_split_transactions(seed).verdict.failure()
        );
        println!("seed {seed}: {failure}");
        failure.contains("no order of the calls explains")
    }));
}

#[test]
fn unchanged_value_causes_no_disk_write_even_in_first_call() {
    for style in STYLES {
        let (mut rig, leader, standby) = pair_of(style, Duration::ZERO);
        put(&mut rig, leader, b"fan", b"70");
        // Outlasts the idle checkpoint.
        rig.run(SECOND.times(150));
        let writes = rig.chassis().disk.writes;
        for board in [standby, leader] {
            assert_eq!(
                rig.call(board, Call::PutIfChanged(b"fan".into(), b"70".into()))
                    .end,
                Some(End::Ok(false))
            );
        }
        rig.run(SECOND);
        assert_eq!(rig.chassis().disk.writes, writes);
        put(&mut rig, leader, b"fan", b"70");
        assert!(rig.chassis().disk.writes > writes);
    }
}

pub(crate) fn state(rig: &mut Appliance, board: usize) -> (Role, bool) {
    rig.call(board, Call::PairState);
    let state = rig.chassis().boards[board].pair_state.unwrap();
    (state.role, state.is_standby_ready)
}

#[test]
fn standby_is_ready_only_while_it_runs_and_can_read_disk() {
    for style in [Style::Blocking, Style::Async] {
        let (mut rig, leader, standby) = pair_of(style, Duration::ZERO);
        assert_eq!(state(&mut rig, leader), (Role::Active, true));
        assert_eq!(state(&mut rig, standby), (Role::Standby, true));
        rig.chassis().reset(standby, None);
        rig.run(SECOND.times(5));
        assert_eq!(state(&mut rig, leader), (Role::Active, false));
        rig.chassis().reset(standby, Some(Duration::ZERO));
        assert_eq!(state(&mut rig, standby), (Role::Disconnected, false));
        rig.run(SECOND.times(20));
        assert_eq!(state(&mut rig, leader), (Role::Active, true));
        rig.chassis().boards[standby].driver.fault = Some((BadRead::ALL[0], Frequency::Percent(100)));
        rig.run(SECOND.times(15));
        assert_eq!(state(&mut rig, leader), (Role::Active, false));
        assert!(!state(&mut rig, standby).1);
    }
}

/// The longest poll of a board that formats its disk beside 20 ms of other work, without opting in.
fn longest_late_poll(is_async: bool) -> Duration {
    let mut rig = Appliance::new(1);
    let setup = rig.chassis().boards[0].setup;
    rig.chassis().boards[0].setup = Setup {
        is_async,
        catches_up: false,
        work: Duration::from_millis(20),
        ..setup
    };
    rig.chassis().reset(0, Some(Duration::ZERO));
    rig.until(|chassis| chassis.disk.writes > 10);
    rig.chassis().boards[0].poll_max
}

#[test]
fn late_poll_makes_one_disk_request() {
    assert!(longest_late_poll(false) < Duration::from_millis(2));
}

#[test]
fn late_async_runner_yields_during_disk_wait() {
    assert!(longest_late_poll(true) < Duration::from_millis(2));
}
