//! The rules of the kit itself, with electors.

use std::cell::Cell;
use std::mem::MaybeUninit;

use ostrakon_core::*;
use ostrakon_kit::{BlockingDisk, Clock, CounterClock, Disk, Error, Kit, Order};

use crate::hardware::{Medium, Played, Time, plug};

type Parts<C = Time> = Kit<C, BlockingDisk<'static, Medium>, Played>;

struct Controller {
    kit: Parts,
    elector: &'static mut Elector,
}

fn place() -> &'static mut MaybeUninit<Elector> {
    Box::leak(Box::new_uninit())
}

fn kit(medium: &Medium, board: Played) -> Parts {
    Kit::new(medium.time.clone(), medium.disk(64), board, ())
}

fn start(medium: &Medium, plug: u8, seed: u64) -> Controller {
    let mut kit = kit(medium, Played::new(plug, seed));
    let elector = kit.start_elector(place(), |_| {}).unwrap();
    Controller { kit, elector }
}

fn run(medium: &Medium, seconds: u64, controllers: &mut [&mut Controller]) {
    for _ in 0..seconds * 500 {
        medium.time.pass(Duration::from_millis(2));
        for Controller { kit, elector } in controllers.iter_mut() {
            elector.turn(kit);
            let deadline = elector.next_deadline();
            kit.wait(elector, deadline);
        }
    }
}

/// A volume, and a controller with plug 1 that leads.
fn led() -> (Medium, Controller) {
    let medium = Medium::formatted(&Time::default(), 0);
    let mut first = start(&medium, 1, 1);
    run(&medium, 3, &mut [&mut first]);
    assert!(first.kit.board().leads);
    (medium, first)
}

#[test]
fn the_board_fences_another_controller_and_then_leads() {
    let (medium, mut first) = led();
    let mut second = start(&medium, 2, 2);
    run(&medium, 2, &mut [&mut first, &mut second]);
    assert!(!second.kit.board().leads);
    run(&medium, 3, &mut [&mut second]);
    assert_eq!(
        (second.kit.board().leads, second.kit.board().fenced.clone()),
        (true, vec![plug(1)])
    );
}

#[test]
fn a_controller_never_fences_itself_but_waits_for_its_last_write() {
    let (medium, _) = led();
    let mut again = start(&medium, 1, 2);
    run(&medium, 4, &mut [&mut again]);
    assert!(!again.kit.board().leads);
    run(&medium, 4, &mut [&mut again]);
    assert!(again.kit.board().leads && again.kit.board().fenced.is_empty());
}

#[test]
fn a_twin_with_the_same_fence_parameter_is_not_taken_for_an_earlier_start() {
    let (medium, mut first) = led();
    let mut twin = start(&medium, 1, 2);
    run(&medium, 2, &mut [&mut first, &mut twin]);
    run(&medium, 10, &mut [&mut twin]);
    assert!(!twin.kit.board().leads && twin.kit.board().fenced.is_empty());
}

#[test]
fn a_board_steps_down_at_the_end_and_nothing_starts_while_its_work_may_run() {
    for (remains, error) in [
        (Some(Remains::Nothing), None),
        (Some(Remains::Something), Some(Error::StillLeads)),
        (None, Some(Error::StillLeads)),
    ] {
        let (_, Controller { mut kit, elector }) = led();
        kit.board().remains = remains;
        kit.board().orders.push(Order::Force);
        assert_eq!(kit.run_elector(elector), Ok(Unmounted::Forced));
        assert!(!kit.board().leads);
        assert_eq!(kit.start_elector(place(), |_| {}).err(), error);
    }
}

#[test]
fn each_start_has_a_new_rid_and_gets_no_answer_of_the_last() {
    let medium = Medium::formatted(&Time::default(), 0);
    let Controller { mut kit, elector } = start(&medium, 1, 1);
    elector.turn(&mut kit);
    assert!(kit.disk_buffer().is_none());
    assert_ne!(kit.start_elector(place(), |_| {}).unwrap().rid(), elector.rid());
    assert!(kit.disk_buffer().is_some());
}

#[test]
fn a_lease_reaches_the_watchdog() {
    let medium = Medium::formatted(&Time::default(), 0);
    let mut kit = kit(&medium, Played::new(0, 1));
    let elector = kit.start_elector(place(), |config| lease(config, 2)).unwrap();
    let mut controller = Controller { kit, elector };
    run(&medium, 3, &mut [&mut controller]);
    let left = controller.kit.board().guarded.unwrap().since(medium.time.now());
    assert!(Duration::ZERO < left && left <= Duration::from_secs(2));
}

fn lease(config: &mut Config, seconds: u64) {
    config.voter.as_mut().unwrap().lease = Some(Duration::from_secs(seconds));
}

#[test]
fn what_cannot_work_is_refused_without_a_panic() {
    let medium = Medium::formatted(&Time::default(), 0);
    let error = |board, adjust: fn(&mut Config)| kit(&medium, board).start_elector(place(), adjust).err();
    let good = || Played::new(1, 1);
    assert_eq!(
        error(
            Played {
                random: None,
                ..good()
            },
            |_| {}
        ),
        Some(Error::Entropy)
    );
    assert_eq!(
        error(
            Played {
                has_entropy: false,
                ..good()
            },
            |_| {}
        ),
        Some(Error::Entropy)
    );
    assert_eq!(error(Played::new(0, 1), |_| {}), Some(Error::FenceParam));
    let other_param = |config: &mut Config| config.voter.as_mut().unwrap().fence_param = plug(2);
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
fn a_short_counter_limits_sleep_and_times_and_a_failed_one_starts_nothing() {
    let (medium, counter) = (Medium::formatted(&Time::default(), 0), Cell::new(0));
    // It wraps after 16 s, and W is 4 s.
    let clock = CounterClock::new(|| counter.get(), 16, 4_096).unwrap();
    let mut kit: Parts<_> = Kit::new(clock, medium.disk(1), Played::new(1, 1), ());
    let too_long = kit.start_elector(place(), |config| lease(config, 4));
    assert_eq!(too_long.err(), Some(Error::ClockWrapsTooSoon));
    let elector = kit.start_elector(place(), |config| lease(config, 3)).unwrap();
    kit.wait(elector, None);
    assert_eq!(kit.board().longest_sleep.as_millis_ceil(), 4_000);
    counter.set(100);
    elector.turn(&mut kit);
    counter.set(99);
    assert_eq!(kit.run_elector(elector), Ok(Unmounted::Superseded));
    assert_eq!(kit.start_elector(place(), |_| {}).err(), Some(Error::ClockLost));
}

/// A disk that takes no request any more.
struct Lost;

impl Disk for Lost {
    fn transfer_blocks(&self) -> u32 {
        1
    }
    fn restart(&mut self, _: Duration) {}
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
fn a_lost_disk_ends_the_run() {
    let mut kit = Kit::new(Time::default(), Lost, Played::new(1, 1), ());
    let elector = kit.start_elector(place(), |_| {}).unwrap();
    kit.board().orders.push(Order::Force);
    assert_eq!(kit.run_elector(elector), Err(Error::DiskLost));
}
