//! `Kit::open_or_format`, for electors on a disk with whole blocks.

use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::task::Poll;

use ostrakon_core::volume::{OpenError, Opened, Opener, Slot};
use ostrakon_core::{BlockNo, Duration, Instant};
use ostrakon_fakes::{AsyncRamDisk, DiskCall, MockBoard, RamDisk, VirtualClock, fence_param, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::{Clock, Kit, Order, StartError};

/// A clock that advances with each reading.
fn ticking(time: &VirtualClock) -> impl Fn() -> Instant {
    || {
        time.advance(Duration(500));
        time.now()
    }
}

#[test]
fn two_boards_that_start_together_format_one_volume() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let mut boards: [(Kit<_, _, _>, Opener); 2] =
        [(1, Slot::First), (2, Slot::Second)].map(|(number, slot)| {
            let mut kit: Kit<_, _, _> = Kit::new(
                ticking(&medium.time),
                medium.disk(1),
                MockBoard::new(number, number.into()),
                (),
            );
            let opener = kit.start_opener(slot, |_| {}).unwrap();
            (kit, opener)
        });
    for _ in 0..100_000 {
        if let [ControlFlow::Break(Ok(one)), ControlFlow::Break(Ok(other))] =
            boards.each_mut().map(|(kit, opener)| kit.poll_opener(opener))
        {
            assert!(one.state == other.state && one.was_formatted != other.was_formatted);
            assert!(one.state.geometry.is_for_electors());
            return;
        }
    }
    panic!("no volume");
}

#[test]
fn peer_that_stalls_in_its_format_is_fenced() {
    let medium = RamDisk::new(&VirtualClock::default(), 4096);
    let [mut stalled, mut kit]: [Kit<_, _, _>; 2] = [1, 2].map(|number| {
        Kit::new(
            ticking(&medium.time),
            medium.disk(1),
            MockBoard::new(number, number.into()),
            (),
        )
    });
    let mut opener = stalled.start_opener(Slot::First, |_| {}).unwrap();
    while !medium.calls.take().contains(&DiskCall::Write(70)) {
        assert!(stalled.poll_opener(&mut opener).is_continue());
    }
    assert!(kit.open_or_format(Slot::Second, |_| {}).unwrap().was_formatted);
    assert_eq!(kit.board().fenced, [fence_param(1)]);
    kit.board().orders.push(Order::Unmount);
    assert_eq!(kit.open_or_format(Slot::Second, |_| {}), Err(StartError::Stopped));
}

#[test]
fn async_board_refuses_foreign_data_and_formats_blank_disk_once() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    let disk: AsyncDisk<'_, _> = AsyncDisk::new(AsyncRamDisk::new(&medium), vec![0; 4096].leak()).unwrap();
    let mut kit: Kit<_, _, _> = Kit::new(ticking(&medium.time), disk, MockBoard::new(1, 1), ());
    let mut open = || -> Result<Opened, StartError> {
        let mut future: Pin<&mut _> = pin!(kit.open_or_format_async(Slot::First, |_| {}, async |_| {}));
        for _ in 0..100_000 {
            if let Poll::Ready(result) = poll_once(future.as_mut()) {
                return result;
            }
        }
        panic!("the opener does not end");
    };
    medium.bytes.borrow_mut()[255 * 4096] = 1;
    assert_eq!(open(), Err(StartError::Volume(OpenError::Foreign(BlockNo(255)))));
    assert!(
        medium
            .calls
            .take()
            .iter()
            .all(|call| matches!(call, DiskCall::Read(_)))
    );
    medium.bytes.borrow_mut().fill(0);
    assert!(open().unwrap().was_formatted);
    assert!(!open().unwrap().was_formatted);
}
