//! The rules of the kit itself, with electors.

use std::cell::Cell;
use std::mem::MaybeUninit;

use ostrakon_core::*;
use ostrakon_fakes::{DISK_BLOCKS, DiskCall, MockBoard, RamDisk, VirtualClock, fence_param};
use ostrakon_kit::{BlockingDisk, Clock, CounterClock, Disk, Driver, Error, Kit, Order};

type TestKit<C = VirtualClock> = Kit<C, BlockingDisk<'static, RamDisk>, MockBoard>;

struct Controller {
    kit: TestKit,
    elector: &'static mut Elector,
}

fn elector_memory() -> &'static mut MaybeUninit<Elector> {
    Box::leak(Box::new_uninit())
}

fn kit(medium: &RamDisk, board: MockBoard) -> TestKit {
    Kit::new(medium.time.clone(), medium.disk(64), board, ())
}

/// 16 bits at 4,096 Hz. The box lets all tests share one instantiation of the kit.
fn counter_clock<'a>(read: impl Fn() -> u64 + 'a) -> CounterClock<Box<dyn Fn() -> u64 + 'a>> {
    let read: Box<dyn Fn() -> u64 + 'a> = Box::new(read);
    CounterClock::new(read, 16, 4_096).unwrap()
}

fn start(medium: &RamDisk, number: u8, seed: u64) -> Controller {
    let mut kit = kit(medium, MockBoard::new(number, seed));
    let elector = kit.start_elector(elector_memory(), |_| {}).unwrap();
    Controller { kit, elector }
}

fn run(medium: &RamDisk, seconds: u64, controllers: &mut [&mut Controller]) {
    for _ in 0..seconds * 500 {
        step(medium, controllers);
    }
}

fn step(medium: &RamDisk, controllers: &mut [&mut Controller]) {
    medium.time.advance(Duration::from_millis(2));
    for Controller { kit, elector } in controllers.iter_mut() {
        kit.turn_elector(elector);
        let deadline = elector.next_deadline();
        kit.wait(elector, deadline);
    }
}

/// A volume, and a controller with fence parameter 1 that leads.
fn start_leader() -> (RamDisk, Controller) {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut first = start(&medium, 1, 1);
    run(&medium, 3, &mut [&mut first]);
    assert!(first.kit.board().leads);
    (medium, first)
}

#[test]
fn board_fences_another_controller_and_then_leads() {
    let (medium, mut first) = start_leader();
    let mut second = start(&medium, 2, 2);
    run(&medium, 2, &mut [&mut first, &mut second]);
    assert!(!second.kit.board().leads);
    run(&medium, 3, &mut [&mut second]);
    assert_eq!(
        (second.kit.board().leads, second.kit.board().fenced.clone()),
        (true, vec![fence_param(1)])
    );
}

#[test]
fn restarted_controller_waits_instead_of_fencing_itself() {
    let (medium, _) = start_leader();
    let mut again = start(&medium, 1, 2);
    run(&medium, 4, &mut [&mut again]);
    assert!(!again.kit.board().leads);
    run(&medium, 4, &mut [&mut again]);
    assert!(again.kit.board().leads && again.kit.board().fenced.is_empty());
}

#[test]
fn late_heartbeat_after_reset_is_not_mistaken_for_duplicate_node() {
    let (medium, mut first) = start_leader();
    let before = medium.bytes.borrow().clone();
    while *medium.bytes.borrow() == before {
        step(&medium, &mut [&mut first]);
    }
    let with_late_beat = medium.bytes.replace(before);
    let mut again = start(&medium, 1, 2);
    for _ in 0..150 {
        step(&medium, &mut [&mut again]);
    }
    medium.bytes.replace(with_late_beat);
    for _ in 0..100 {
        step(&medium, &mut [&mut again]);
    }
    assert!(again.elector.follows().is_some());
    run(&medium, 10, &mut [&mut again]);
    assert!(again.kit.board().leads);
    assert_eq!(again.kit.board().warning, None);
}

#[test]
fn twin_warns_at_once_and_is_never_ready() {
    for (number, warning, ready) in [(1, Some(Error::Twin), 0), (2, None, 1)] {
        let (medium, mut first) = start_leader();
        let mut second = start(&medium, number, 2);
        run(&medium, 2, &mut [&mut first, &mut second]);
        assert_eq!(second.kit.board().warning, warning);

        run(&medium, 12, &mut [&mut first, &mut second]);
        assert_eq!(first.elector.spares().map(|spares| spares.ready), Some(ready));
    }
}

#[test]
fn later_boot_of_a_twin_is_not_taken_for_an_own_boot() {
    let (medium, mut first) = start_leader();
    let mut twin = start(&medium, 1, 2);
    run(&medium, 2, &mut [&mut first, &mut twin]);

    // The twin misses the whole leadership of its peer's next boot, which then hangs.
    let mut again = start(&medium, 1, 3);
    run(&medium, 8, &mut [&mut again]);
    assert!(again.kit.board().leads);
    run(&medium, 10, &mut [&mut twin]);
    assert!(!twin.kit.board().leads);
}

#[test]
fn duplicate_fence_parameter_warns_and_blocks_takeover() {
    let (medium, mut first) = start_leader();
    let mut twin = start(&medium, 1, 2);
    run(&medium, 2, &mut [&mut first, &mut twin]);
    run(&medium, 10, &mut [&mut twin]);
    assert!(!twin.kit.board().leads && twin.kit.board().fenced.is_empty());
    assert_eq!(twin.kit.board().warning, Some(Error::Twin));
}

#[test]
fn restart_requires_completed_step_down() {
    for (remains, error) in [
        (Some(Remains::Nothing), None),
        (Some(Remains::Something), Some(Error::StillLeads)),
        (None, Some(Error::StillLeads)),
    ] {
        let (_, Controller { mut kit, elector }) = start_leader();
        kit.board().remains = remains;
        kit.board().orders.push(Order::Force);
        assert_eq!(kit.run_elector(elector), Ok(Unmounted::Forced));
        assert!(!kit.board().leads);
        assert_eq!(kit.start_elector(elector_memory(), |_| {}).err(), error);
    }
}

#[test]
fn restart_uses_new_node_id_and_drops_stale_completions() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let Controller { mut kit, elector } = start(&medium, 1, 1);
    kit.turn_elector(elector);
    medium.calls.take();

    let next = kit.start_elector(elector_memory(), |_| {}).unwrap();
    kit.wait(next, None);

    assert_ne!(next.rid(), elector.rid());
    assert_eq!(medium.calls.take(), [] as [DiskCall; 0]);
}

#[test]
fn lease_arms_watchdog() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut kit = kit(&medium, MockBoard::new(0, 1));
    let elector = kit
        .start_elector(elector_memory(), |config| lease(config, 2))
        .unwrap();
    let mut controller = Controller { kit, elector };
    run(&medium, 3, &mut [&mut controller]);
    let left = controller
        .kit
        .board()
        .watchdog_deadline
        .unwrap()
        .since(medium.time.now());
    assert!(Duration::ZERO < left && left <= Duration::from_secs(2));
}

fn lease(config: &mut Config, seconds: u64) {
    config.voter.as_mut().unwrap().lease = Some(Duration::from_secs(seconds));
}

#[test]
fn invalid_setup_fails_without_panic() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let error =
        |board, adjust: fn(&mut Config)| kit(&medium, board).start_elector(elector_memory(), adjust).err();
    let good = || MockBoard::new(1, 1);
    assert_eq!(
        error(
            MockBoard {
                random: None,
                ..good()
            },
            |_| {}
        ),
        Some(Error::Entropy)
    );
    assert_eq!(
        error(
            MockBoard {
                has_entropy: false,
                ..good()
            },
            |_| {}
        ),
        Some(Error::Entropy)
    );
    assert_eq!(error(MockBoard::new(0, 1), |_| {}), Some(Error::FenceParam));
    let other_param = |config: &mut Config| config.voter.as_mut().unwrap().fence_param = fence_param(2);
    assert_eq!(error(good(), other_param), Some(Error::FenceParam));
    assert_eq!(error(good(), |config| config.voter = None), Some(Error::NoVoter));
    assert_eq!(
        error(good(), |config| config.transfer_blocks = 65),
        Some(Error::Buffer)
    );
    let zero = error(good(), |config| config.silence_max = Duration::ZERO);
    assert_eq!(zero.unwrap().to_string(), "silence_max is zero");
}

#[test]
fn narrow_counter_limits_lease_and_failed_counter_blocks_start() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let counter = Cell::new(0);
    // It wraps after 16 s, and W is 4 s.
    let clock = counter_clock(|| counter.get());
    let mut kit: TestKit<_> = Kit::new(clock, medium.disk(1), MockBoard::new(1, 1), ());
    let too_long = kit.start_elector(elector_memory(), |config| lease(config, 4));
    assert_eq!(too_long.err(), Some(Error::ClockWrapsTooSoon));
    let elector = kit
        .start_elector(elector_memory(), |config| lease(config, 3))
        .unwrap();
    kit.wait(elector, None);
    assert_eq!(kit.board().longest_sleep.as_millis_ceil(), 4_000);
    counter.set(100);
    kit.turn_elector(elector);
    counter.set(99);
    assert_eq!(kit.run_elector(elector), Err(Error::ClockLost));
    assert_eq!(
        kit.start_elector(elector_memory(), |_| {}).err(),
        Some(Error::ClockLost)
    );
}

#[test]
fn freeze_beyond_counter_range_ends_lease() {
    // A turn that writes a heartbeat, and the wait after it, read the clock more often than this.
    for freeze_at in 1..=9 {
        let medium = RamDisk::formatted(&VirtualClock::default(), 0);
        let counter = Cell::new(0);
        let readings_left = Cell::new(u32::MAX);
        let read = || {
            readings_left.set(readings_left.get().wrapping_sub(1));
            counter.set(counter.get() + if readings_left.get() == 0 { 9 * 4_096 } else { 0 });
            counter.get()
        };
        let clock = counter_clock(read);
        let mut kit: TestKit<_> = Kit::new(clock, medium.disk(64), MockBoard::new(0, 1), ());
        let elector = kit
            .start_elector(elector_memory(), |config| lease(config, 2))
            .unwrap();
        for _ in 0..2_000 {
            counter.set(counter.get() + 8);
            kit.turn_elector(elector);
            kit.wait(elector, None);
        }
        assert!(kit.board().leads);
        medium.calls.take();
        kit.board().longest_grant = Duration::ZERO;
        counter.set(counter.get() + 512);
        readings_left.set(freeze_at);
        kit.turn_elector(elector);
        kit.wait(elector, None);
        assert_eq!(kit.now(), Instant(0), "reading {freeze_at}");
        assert_eq!(medium.calls.take(), [] as [DiskCall; 0], "reading {freeze_at}");
        assert_eq!(kit.run_elector(elector), Err(Error::ClockLost));
        let board = kit.board();
        assert!(
            !board.leads && board.longest_grant <= Duration::from_secs(2),
            "reading {freeze_at}"
        );
    }
}

#[test]
fn backward_counter_reports_clock_lost() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let counter = Cell::new(1);
    let clock = counter_clock(|| counter.get());
    let mut kit: TestKit<_> = Kit::new(clock, medium.disk(1), MockBoard::new(1, 1), ());
    let elector = kit.start_elector(elector_memory(), |_| {}).unwrap();
    counter.set(0);
    kit.board().orders.push(Order::Force);
    assert_eq!(kit.run_elector(elector), Err(Error::ClockLost));
}

/// A disk, and another medium for the two blocks of the heartbeat.
struct SplitDisk([RamDisk; 2]);

impl SplitDisk {
    fn at(&mut self, sector: u64) -> &mut RamDisk {
        let first = 8 * Geometry::plan(DISK_BLOCKS, 0).unwrap().doorbell.0;
        &mut self.0[usize::from((first..first + 16).contains(&sector))]
    }
}

impl Driver for SplitDisk {
    fn sector_bytes(&self) -> u32 {
        512
    }
    fn sectors(&self) -> u64 {
        self.0[0].sectors()
    }
    fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.at(sector).read(sector, bytes, limit)
    }
    fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.at(sector).write(sector, bytes, limit)
    }
    fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.iter_mut().try_for_each(|medium| medium.flush(limit))
    }
}

#[test]
fn electors_fail_over_with_heartbeat_on_separate_medium() {
    let time = VirtualClock::default();
    let media = [RamDisk::formatted(&time, 0), RamDisk::new(&time, 512)];
    let mut pair = [1, 2].map(|number| {
        let disk = BlockingDisk::new(SplitDisk(media.clone()), vec![0; 64 * 4_096].leak()).unwrap();
        let mut kit = Kit::new(time.clone(), disk, MockBoard::new(number, number.into()), ());
        (kit.start_elector(elector_memory(), |_| {}).unwrap(), kit)
    });
    // Returns which of these controllers leads after 5 s, and whether each medium was written.
    let mut run = |from: usize, to: usize| {
        for _ in 0..2_500 {
            time.advance(Duration::from_millis(2));
            for (elector, kit) in &mut pair[from..to] {
                kit.turn_elector(elector);
                kit.wait(elector, None);
            }
        }
        let is_written = |medium: &RamDisk| {
            medium
                .calls
                .take()
                .iter()
                .any(|call| matches!(call, DiskCall::Write(_)))
        };
        (
            (from..to).find(|&at| pair[at].1.board().leads),
            media.each_ref().map(is_written),
        )
    };
    assert_eq!(run(0, 1), (Some(0), [true, true]));
    assert_eq!(run(0, 2), (Some(0), [false, true]));
    assert_eq!(run(1, 2), (Some(1), [true, true]));
}

/// A disk that no longer accepts requests.
struct LostDisk;

impl Disk for LostDisk {
    fn transfer_blocks(&self) -> u32 {
        1
    }
    fn log_entries_max(&self, _: &Config) -> Result<Option<u8>, Error> {
        Ok(None)
    }
    fn restart(&mut self, _: Duration) {}
    fn bind_volume(&mut self, _: VolumeId) {}
    fn check_medium(&mut self, _: Instant) {}
    fn scrub_between_turns(&mut self, _: &impl Clock, _: &mut Elector) {}
    fn buffer(&mut self) -> Option<&mut [u8]> {
        None
    }
    fn submit(&mut self, _: Instant, _: DiskRequest) {}
    fn complete(&mut self, _: &impl Clock, _: impl FnMut(IoId, DiskOutcome<'_>)) {}
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
    fn is_lost(&self, _: &impl Clock) -> bool {
        true
    }
}

#[test]
fn disk_loss_stops_elector() {
    let mut kit = Kit::new(VirtualClock::default(), LostDisk, MockBoard::new(1, 1), ());
    let elector = kit.start_elector(elector_memory(), |_| {}).unwrap();
    kit.board().orders.push(Order::Force);
    assert_eq!(kit.run_elector(elector), Err(Error::DiskLost));
}

#[test]
fn custom_event_loop_steps_down_on_disk_loss() {
    let (medium, Controller { mut kit, elector }) = start_leader();
    medium.read_error.set(Some(DiskError::Failed));
    let ended = (0..10_000).find_map(|_| {
        medium.time.advance(Duration::from_millis(2));
        kit.wait(elector, None);
        kit.turn_elector(elector)
    });
    assert_eq!((ended, kit.board().leads), (Some(Err(Error::DiskLost)), false));
}

#[test]
fn leader_survives_read_error_burst() {
    let (medium, mut leader) = start_leader();
    for burst_ms in [30, 300, 400, 500] {
        for elapsed_ms in (0..3_000).step_by(2) {
            medium
                .read_error
                .set((elapsed_ms < burst_ms).then_some(DiskError::Failed));
            step(&medium, &mut [&mut leader]);
            assert!(
                leader.kit.board().leads,
                "{elapsed_ms} ms after the start of {burst_ms} ms"
            );
        }
    }
}
