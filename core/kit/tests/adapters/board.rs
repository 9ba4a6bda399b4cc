//! `PinBoard` and its reset line.

use std::cell::Cell;

use ostrakon_core::volume::Slot;
use ostrakon_core::*;
use ostrakon_core::{BootId, HostId, Term};
use ostrakon_kit::Board;
use ostrakon_kit::pins::{PinBoard, ResetLine, ResetPeer, fence_param};

use ostrakon_fakes::hal::{Delay, Pin};

fn ballot() -> Ballot {
    Ballot {
        term: Term(1),
        rid: Rid::new(1).unwrap(),
    }
}

fn fence(board: &mut impl Board, fence_param: FenceParam) -> FenceOutcome {
    let victim = ostrakon_core::LogEntry {
        ballot: ballot(),
        host: HostId(0),
        boot: BootId([0; _]),
        addr: ([0; 4], 0).into(),
        quiet_ms: 0,
        fence_confirmed: false,
        fence_param,
    };
    board
        .fence(Instant(0), &FenceRequest { victim, attempt: 1 })
        .unwrap()
}

#[test]
fn fences_only_its_peer_and_drains_only_on_request() {
    let level = Cell::new(true);
    let low_us: Cell<u64> = Cell::new(0);
    let line = ResetLine::new(
        Pin::wire(&level),
        Delay::new(|time_us| low_us.set(time_us * u64::from(!level.get()))),
    );
    let mut board = PinBoard::new(Slot::First, &line, |_| true, |_| {});
    assert_eq!(
        (fence(&mut board, FenceParam([b'C'; _])), low_us.get()),
        (FenceOutcome::Failed, 0)
    );
    assert_eq!(fence(&mut board, fence_param(Slot::Second)), FenceOutcome::Done);
    assert_eq!((level.get(), low_us.get()), (true, 25_000));
    assert_eq!(
        fence(&mut board.drained(), fence_param(Slot::Second)),
        FenceOutcome::Drained
    );
}

#[test]
fn fence_fails_unless_reset_line_reads_low() {
    for level in [Some(true), None] {
        let line = ResetLine::new(Pin::new(|_| level), Delay::new(drop));
        assert!(!(&line).reset_peer());
        let mut board = PinBoard::new(Slot::Second, &line, |_| true, |_| {}).drained();
        assert_eq!(fence(&mut board, fence_param(Slot::First)), FenceOutcome::Failed);
    }
}

#[test]
fn reports_each_leadership_change_once() {
    let ballot = ballot();
    let until = Instant::NEVER;
    let mut changes: Vec<bool> = Vec::new();
    let mut board = PinBoard::new(
        Slot::First,
        || true,
        |_| true,
        |is_leader| changes.push(is_leader),
    );
    let lead = Leadership::Lead { ballot, until };
    for leadership in [Leadership::None, lead, lead] {
        board.follow(Instant(0), leadership);
    }
    assert!(board.is_leader());
    assert_eq!(
        board.follow(
            Instant(0),
            Leadership::StepDown {
                ballot,
                by: until,
                until
            }
        ),
        Some(Remains::Nothing)
    );
    assert_eq!(changes, [true, false]);
}
