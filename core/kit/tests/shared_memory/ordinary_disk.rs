//! `Kit::open_or_format`, for electors on a disk with whole blocks.

use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::task::Poll;

use ostrakon_core::volume::{OpenError, Opened, Opener, Slot, Step, VolumePlan};
use ostrakon_core::{BlockNo, Config, DiskOutcome, DiskRequest, Duration, Instant, Rid};
use ostrakon_fakes::{AsyncRamDisk, DiskCall, MockBoard, RamDisk, VirtualClock, fence_param, poll_once};
use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::{Clock, Error, Kit, Order, StartError};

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

#[test]
fn reformat_fences_the_peer_and_takes_over_a_partitioned_card() {
    let medium = RamDisk::new(&VirtualClock::default(), 4096);
    medium.bytes.borrow_mut().fill(0x55);
    let mut kit = Kit::new(ticking(&medium.time), medium.disk(1), MockBoard::new(1, 1), ());
    let foreign = StartError::Volume(OpenError::Foreign(BlockNo(0)));
    assert_eq!(kit.open_or_format(Slot::First, |_| {}), Err(foreign));
    assert_eq!(
        kit.reformat(Slot::First, fence_param(1), |_| {}),
        Err(Error::FenceParam.into())
    );

    let opened = kit.reformat(Slot::First, fence_param(2), |_| {}).unwrap();
    assert!(opened.was_formatted && opened.state.geometry.is_for_electors());
    assert_eq!(kit.board().fenced, [fence_param(2)]);
    assert_eq!([510, 130 * 4096].map(|at| medium.bytes.borrow()[at]), [0, 0x55]);

    // The volume is valid now, and stays.
    assert_eq!(
        kit.open_or_format(Slot::First, |_| {}).unwrap().state,
        opened.state
    );
    assert_eq!(
        kit.reformat(Slot::First, fence_param(2), |_| {}).unwrap().state,
        opened.state
    );
    assert_eq!(kit.board().fenced.len(), 1);
}

#[test]
fn async_reformat_takes_over_a_partitioned_card() {
    let medium = RamDisk::new(&VirtualClock::default(), 512);
    medium.bytes.borrow_mut()[510] = 0x55;
    let disk = AsyncDisk::new(AsyncRamDisk::new(&medium), vec![0; 4096].leak()).unwrap();
    let mut kit = Kit::new(ticking(&medium.time), disk, MockBoard::new(1, 1), ());
    let opened = {
        let mut future = pin!(kit.reformat_async(Slot::First, fence_param(2), |_| {}, async |_| {}));
        (0..100_000)
            .map(|_| poll_once(future.as_mut()))
            .find(Poll::is_ready)
    };
    assert!(matches!(opened, Some(Poll::Ready(Ok(opened))) if opened.was_formatted));
    assert_eq!(kit.board().fenced, [fence_param(2)]);
}

/// Surveys a disk on which the `used` blocks are a voter's. Returns the result, and the number of reads.
fn survey(plan: VolumePlan, used: impl Fn(u64) -> bool) -> (OpenError, u32) {
    let mut opener = Opener::inspect(plan, &Config::client(Rid::new(1).unwrap()));
    let vote = RamDisk::formatted(&VirtualClock::default(), 0).bytes.borrow()[64 * 4096..][..4096].to_vec();
    for reads in 0.. {
        match opener.poll(Instant(1), &mut [0; 4096]) {
            Step::Disk(DiskRequest::Read { id, first, .. }) => {
                let block = if used(first.0) { &vote[..] } else { &[0xff; 4096] };
                opener.handle_disk(Instant(1), id, DiskOutcome::Read(block));
            }
            Step::Done(Err(error)) => return (error, reads),
            step => panic!("{step:?}"),
        }
    }
    unreachable!()
}

#[test]
fn store_whose_ends_are_erased_is_not_blank() {
    let plan = |mib: u64| VolumePlan::new(mib * 256, 8).unwrap().with_store(2_048).unwrap();
    for first in (512..2_500).step_by(37) {
        let (error, _) = survey(plan(12), |block| (first..first + 43).contains(&block));
        assert_eq!(error, OpenError::Corrupt, "{first}");
    }

    let (_, reads_of_ends) = survey(plan(4), |_| false);
    for mib in [5, 12, 1_024] {
        let (error, reads) = survey(plan(mib), |_| false);
        assert!(error == OpenError::Blank && reads < reads_of_ends * 11 / 10);
    }
}
