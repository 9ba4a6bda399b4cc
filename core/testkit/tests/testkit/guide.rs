//! The programs of `docs/firmware/testing.md`.

use ostrakon_kit::kv::{self, Change, Node, Options, Slot, Step};
use ostrakon_kit::{Board, Clock, Disk, Duration, Kit, Network};

type Memory = kv::memory!(volume_bytes: 2 << 20);

/// The lowest and the highest fan speed.
type Limits = (u8, u8);

fn run(
    kit: Kit<impl Clock, impl Disk, impl Board, impl Network>,
    memory: &'static mut Memory,
    slot: Slot,
    mut edited: impl FnMut() -> Option<Limits>,
    mut apply: impl FnMut(Limits),
) -> Result<(), kv::Error> {
    let mut store = Node::new(kit, memory, Options::serial(slot))?;
    let watch = store.watch(b"fan/")?;
    let mut staged = (0, 0);

    loop {
        if let Some((min, max)) = edited() {
            let steps = [Step::Put(b"fan/min", &[min]), Step::Put(b"fan/max", &[max])];
            // A failed save must not end the work. The watch shows whether it took effect.
            store.transaction(&steps).ok();
        }
        match store.next_change(&watch)? {
            Some(Change::Reset) => staged = (0, 0),
            Some(Change::Put { key, value }) if key == b"fan/min" => staged.0 = value[0],
            Some(Change::Put { key, value }) if key == b"fan/max" => staged.1 = value[0],
            Some(Change::Synced | Change::Committed) => apply(staged),
            _ => {}
        }
        store.wait(Duration::from_millis(100))?;
    }
}

use ostrakon_testkit::{Hardware, Pair, for_each_power_cut, peer};
use std::cell::Cell;
use std::rc::Rc;

/// The firmware's inputs and outputs.
#[derive(Default)]
struct Panel {
    edited: Cell<Option<Limits>>,
    applied: Cell<Limits>,
}

fn fan_pair(seed: u64) -> (Pair, Rc<Panel>) {
    let panel = Rc::new(Panel::default());

    let io = panel.clone();
    let mut pair = Pair::new(seed, move |hw: Hardware| {
        io.applied.take(); // Each boot must load the limits again.
        let (kit, memory) = (hw.kit(hw.board()), hw.memory(kv::Memory::EMPTY));
        run(kit, memory, hw.slot, || io.edited.take(), |it| io.applied.set(it))
    });

    let io = panel.clone();
    pair.add_invariant("min <= max", move |_| io.applied.get().0 <= io.applied.get().1);
    (pair, panel)
}

#[test]
fn standby_replaces_a_hung_board() {
    for seed in 0..3 {
        let (mut pair, panel) = fan_pair(seed);
        let active = pair.run_until_working();
        pair.run(Duration::from_secs(15));

        pair.hang(active);
        assert_eq!(pair.run_until_working(), peer(active));
        panel.edited.set(Some((30, 70)));
        pair.run_until(|_| panel.applied.get() == (30, 70));
    }
}

use ostrakon_testkit::MediumFault;

#[test]
fn work_outlasts_the_card() {
    let (mut pair, panel) = fan_pair(1);
    let active = pair.run_until_working();
    pair.run(Duration::from_secs(15));

    pair.fail_medium(MediumFault::Fails);
    pair.run(Duration::from_secs(600));
    assert_eq!((pair.working(), pair.output_drops(active)), (Some(active), 0));

    pair.restore_medium();
    pair.run(Duration::from_secs(30));
    panel.edited.set(Some((40, 80)));
    pair.run_until(|_| panel.applied.get() == (40, 80));
}

#[test]
fn limits_survive_a_power_cut_at_each_write_of_a_failover() {
    for_each_power_cut(|cut| {
        let (mut pair, panel) = fan_pair(1);
        let active = pair.run_until_working();
        panel.edited.set(Some((30, 70)));
        pair.run(Duration::from_secs(2));

        pair.cut_power(active);
        pair.with_power_cut(cut, |pair| pair.run_until_working());
        pair.run_until(|_| panel.applied.get() == (30, 70));
    });
}

use ostrakon_kit::embedded_hal::digital::OutputPin;
use ostrakon_kit::pins::{PinBoard, ResetLine};
use ostrakon_testkit::hardware::{sleep, sleep_async};

#[test]
fn own_board_fences_a_hung_peer() {
    let mut pair = Pair::new(1, |hw| {
        let (reset, mut fan_enable) = (ResetLine::new(hw.reset, hw.delay), hw.output);
        let on_leadership = |is_leader: bool| fan_enable.set_state(is_leader.into()).unwrap();
        let board = PinBoard::new(hw.slot, &reset, |bytes| hw.random.fill(bytes), on_leadership);
        let kit = hw.kit(board.with_sleep(sleep));
        run(kit, hw.memory(kv::Memory::EMPTY), hw.slot, || None, |_| {})
    });

    let active = pair.run_until_working();
    pair.hang(active);
    assert_eq!(pair.run_until_working(), peer(active));
}

use embassy_futures::join::join;
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::link::{Link, LinkMemory};

async fn run_async(hw: Hardware) -> Result<(), kv::Error> {
    let disk = AsyncDisk::new(hw.card, hw.memory([0; 32 << 10]))?;
    let port = AsyncPort::new(hw.uart, hw.uart);
    let link = Link::new(port, 115_200, hw.memory(LinkMemory::EMPTY))?;
    let kit = Kit::new(hw.clock, disk, hw.board(), link);
    let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
    let (store, runner) = Node::new(kit, memory, Options::serial(hw.slot))?.split();

    let task = async { hw.log(format!("put: {:?}", store.put(b"fan/min", &[30]).await)) };
    join(runner.run(sleep_async), task).await.0.map(drop)
}

#[test]
fn async_firmware_fails_over() {
    let mut pair = Pair::new(1, |hw| hw.block_on(run_async(hw)));
    let active = pair.run_until_working();
    pair.cut_power(active);
    assert_eq!(pair.run_until_working(), peer(active));
    pair.run_until(|pair| pair.timeline().contains("put: Ok(())"));
}

use ostrakon_core::platform::conformance::{Conformance, Violation};
use ostrakon_kit::BlockNo;

/// Overwrites the start of the disk. Use a new `seed` for each test.
fn test_disk(disk: &mut impl Disk, clock: &impl Clock, seed: u64) -> Result<(), Violation> {
    let limit = Duration::from_secs(4); // Your `write_time_max`.
    let mut test = Conformance::new(BlockNo(0), disk.transfer_blocks(), limit, seed);

    loop {
        if let Some(buffer) = disk.buffer()
            && let Some((_side, request)) = test.poll_disk(clock.now(), buffer)
        {
            disk.submit(clock.now(), request);
        }
        disk.complete(clock, |id, outcome| test.handle_disk(clock.now(), id, outcome));

        if let Some(result) = test.result() {
            return result;
        }
    }
}

#[test]
fn simulated_card_passes_the_disk_test() {
    let mut pair = Pair::new(1, |hw| {
        let mut disk = ostrakon_kit::BlockingDisk::new(hw.card, hw.memory([0; 32 << 10])).unwrap();
        hw.log(format!("disk test: {:?}", test_disk(&mut disk, &hw.clock, 7)));
    });

    // Two tests at once would overwrite each other's blocks.
    pair.cut_power(Slot::Second);
    pair.run_until(|pair| pair.timeline().contains("disk test: Ok(())"));
}
