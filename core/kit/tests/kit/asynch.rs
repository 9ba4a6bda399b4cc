//! Electors and mounts as futures, on an async disk and an async port.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use embedded_io::{ErrorKind, ErrorType, ReadReady, WriteReady};
use ostrakon_core::platform::checksum;
use ostrakon_core::*;
use ostrakon_fakes::{
    AsyncRamDisk, DiskCall, MockBoard, RamDisk, VirtualClock, WakeFlag, fence_param, until,
};
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort, embedded_io_async};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Board, Clock, Error, Kit, LinkState, Order};

use crate::line::{Port, line};

/// The parts of a running controller that a test reads and changes.
struct TaskState {
    board: RefCell<MockBoard>,
    turns: Cell<u32>,
    port_at_eof: Rc<Cell<bool>>,
    disk: AsyncRamDisk,
}

/// Lets the test reach the board while a future owns the kit.
#[derive(Clone)]
struct SharedBoard(Rc<TaskState>);

impl Board for SharedBoard {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.board.borrow_mut().random(bytes)
    }
    fn fence_param(&self) -> FenceParam {
        self.0.board.borrow().param
    }
    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.board.borrow_mut().fence(now, request)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }
    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.0.turns.set(self.0.turns.get() + 1);
        self.0.board.borrow_mut().follow(now, leadership)
    }
    fn next_order(&mut self, now: Instant) -> Option<Order> {
        self.0.board.borrow_mut().next_order(now)
    }
    fn tell(&mut self, event: &Event) {
        self.0.board.borrow_mut().tell(event);
    }
    fn warn(&mut self, error: Error) {
        self.0.board.borrow_mut().warn(error);
    }
    fn link_changed(&mut self, state: LinkState) {
        self.0.board.borrow_mut().link_changed(state);
    }
}

/// A half of a port. Like a driver with DMA, it loses a byte if its read is dropped.
#[derive(Clone)]
pub(crate) struct PortHalf {
    port: Port,
    /// Reads complete at once, without a byte.
    at_eof: Rc<Cell<bool>>,
}

pub(crate) fn async_port(port: Port, at_eof: Rc<Cell<bool>>) -> AsyncPort<PortHalf, PortHalf> {
    let half = PortHalf { port, at_eof };
    AsyncPort::new(half.clone(), half)
}

impl ErrorType for PortHalf {
    type Error = ErrorKind;
}

impl embedded_io_async::Read for PortHalf {
    async fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        if self.at_eof.get() {
            return Ok(0);
        }
        until(|| self.port.read_ready().unwrap()).await;
        let length = embedded_io::Read::read(&mut self.port, bytes);
        embassy_futures::yield_now().await;
        length
    }
}

impl embedded_io_async::Write for PortHalf {
    async fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        // A full buffer is sent without a flush.
        if !self.port.write_ready()? {
            embedded_io::Write::flush(&mut self.port)?;
        }
        embedded_io::Write::write(&mut self.port, bytes)
    }
    async fn flush(&mut self) -> Result<(), ErrorKind> {
        embedded_io::Write::flush(&mut self.port)
    }
}

type Outcome = Result<Unmounted, Error>;

struct Task {
    state: Rc<TaskState>,
    future: Pin<Box<dyn Future<Output = Outcome>>>,
    ended: Option<Outcome>,
}

impl Task {
    /// A voter if it has a port, and an elector otherwise.
    fn start(medium: &RamDisk, number: u8, port: Option<&Port>) -> Self {
        let state = Rc::new(TaskState {
            board: RefCell::new(MockBoard::new(number, number.into())),
            turns: Cell::new(0),
            port_at_eof: Rc::default(),
            disk: AsyncRamDisk::new(medium),
        });
        let future = Box::pin(firmware(
            medium.time.clone(),
            SharedBoard(state.clone()),
            number,
            port.cloned(),
        ));
        Self {
            state,
            future,
            ended: None,
        }
    }

    fn leads(&self) -> bool {
        self.state.board.borrow().leads
    }

    fn stall(&self, seconds: u64) {
        self.state.disk.stall(Duration::from_secs(seconds));
    }
}

async fn firmware(time: VirtualClock, shared: SharedBoard, number: u8, port: Option<Port>) -> Outcome {
    let mut buffer = vec![0; 64 * 4096];
    let disk = AsyncDisk::new(shared.0.disk.clone(), &mut buffer)?;
    let sleep = async |span| {
        let end = time.now() + span;
        until(|| time.now() >= end || !shared.0.board.borrow().orders.is_empty()).await;
    };
    let Some(port) = port else {
        let mut kit = Kit::new(time.clone(), disk, shared.clone(), ());
        let mut place = Box::new_uninit();
        let elector = kit.start_elector(&mut place, |config| config.checksum = checksum::portable)?;
        return kit.run_elector_async(elector, sleep).await;
    };
    let port = async_port(port, shared.0.port_at_eof.clone());
    let mut memory = LinkMemory::EMPTY;
    let mut kit = Kit::new(
        time.clone(),
        disk,
        shared.clone(),
        Link::new(port, 115_200, &mut memory)?,
    );
    let mut place = Box::<Mount<FixedMemory<8, 12>, NoService>>::new_uninit();
    loop {
        let addr = Some(([10, 0, 0, number], 7000).into());
        let mount = kit.start_mount(&mut place, addr, |config| {
            config.checksum = checksum::portable;
            NoService
        })?;
        match kit.run_mount_async(mount, sleep).await? {
            Unmounted::Evicted => {}
            how => return Ok(how),
        }
    }
}

fn run(medium: &RamDisk, seconds: u64, tasks: &mut [&mut Task]) {
    let woken = WakeFlag::new(false);
    for _ in 0..seconds * 500 {
        medium.time.advance(Duration::from_millis(2));
        for task in tasks.iter_mut().filter(|task| task.ended.is_none()) {
            let is_idle = (0..10_000).any(|_| {
                if let Poll::Ready(outcome) = woken.poll(task.future.as_mut()) {
                    task.ended = Some(outcome);
                }
                !woken.replace(false) || task.ended.is_some()
            });
            assert!(is_idle, "the task spins");
        }
        assert!(tasks.iter().filter(|task| task.leads()).count() <= 1);
    }
}

/// A leader and its standby. The voters' ports transmit only when flushed.
fn pair(has_line: bool) -> (RamDisk, [Port; 2], [Task; 2]) {
    let medium = RamDisk::formatted(&VirtualClock::default(), if has_line { 8 } else { 0 });
    let ports = line(&medium.time, 115_200, None, 1);
    for port in &ports {
        port.outgoing.borrow_mut().unflushed = Some(Vec::new());
    }
    let mut first = Task::start(&medium, 1, has_line.then_some(&ports[0]));
    run(&medium, 3, &mut [&mut first]);
    ports[1].incoming.borrow_mut().bytes.clear();
    let mut second = Task::start(&medium, 2, has_line.then_some(&ports[1]));
    run(&medium, 12, &mut [&mut first, &mut second]);
    let has_spare = |event: &Event| matches!(event, Event::Spares(spares) if spares.suffice());
    assert!(first.leads() && first.state.board.borrow().events.iter().any(has_spare));
    (medium, ports, [first, second])
}

#[test]
fn electors_and_voters_fail_over_and_flush_each_write() {
    for has_line in [false, true] {
        let (medium, _, [_, mut second]) = pair(has_line);
        run(&medium, 5, &mut [&mut second]);
        assert!(second.leads());
        assert_eq!(second.state.board.borrow().fenced, [fence_param(1)]);
        assert!(medium.calls.take().contains(&DiskCall::Flush));
    }
}

#[test]
fn unmount_command_hands_over_without_fence() {
    for has_line in [false, true] {
        let (medium, _, mut tasks) = pair(has_line);
        tasks[0].state.board.borrow_mut().orders.push(Order::Unmount);
        run(&medium, 6, &mut tasks.each_mut());
        assert!(matches!(
            tasks[0].ended,
            Some(Ok(Unmounted::Farewell | Unmounted::Barrier))
        ));
        assert!(tasks[1].leads() && tasks[1].state.board.borrow().fenced.is_empty());
    }
}

#[test]
fn dropping_the_future_steps_down() {
    let (_, _, [first, _]) = pair(false);
    drop(first.future);
    assert!(!first.state.board.borrow().leads);
}

#[test]
fn shutdown_waits_for_in_flight_write() {
    let (medium, _, [mut first, _]) = pair(false);
    first.stall(3);
    run(&medium, 1, &mut [&mut first]);
    first.state.board.borrow_mut().orders.push(Order::Force);
    run(&medium, 1, &mut [&mut first]);
    assert_eq!((first.leads(), first.ended), (false, None));
    run(&medium, 2, &mut [&mut first]);
    assert!(matches!(first.ended, Some(Ok(_))) && first.state.disk.writes_in_flight.get() == 0);
}

#[test]
fn hung_write_blocks_requests_until_disk_is_declared_lost() {
    let (medium, _, [mut first, _]) = pair(false);
    first.stall(100);
    run(&medium, 1, &mut [&mut first]);
    medium.calls.take();
    let turns = first.state.turns.get();
    run(&medium, 6, &mut [&mut first]);
    assert!(first.state.turns.get() - turns < 600);
    assert_eq!(first.ended, None);
    run(&medium, 2, &mut [&mut first]);
    assert_eq!((first.leads(), first.ended), (false, Some(Err(Error::DiskLost))));
    assert_eq!(
        (medium.calls.take(), first.state.disk.writes_in_flight.get()),
        (vec![], 1)
    );
}

#[test]
fn persistent_read_errors_report_disk_lost() {
    let (medium, _, [_, mut second]) = pair(false);
    medium.read_error.set(Some(DiskError::Failed));
    run(&medium, 6, &mut [&mut second]);
    assert_eq!(second.ended, Some(Err(Error::DiskLost)));
}

#[test]
fn port_eof_does_not_spin_or_break_next_mount() {
    let (medium, ports, mut tasks) = pair(true);
    tasks[1].state.port_at_eof.set(true);
    run(&medium, 20, &mut tasks.each_mut());
    assert!(tasks[1].state.board.borrow().events.contains(&Event::Evicted));
    ports[1].incoming.borrow_mut().bytes.clear();
    tasks[1].state.port_at_eof.set(false);
    run(&medium, 10, &mut tasks.each_mut());
    let board = tasks[1].state.board.borrow();
    assert_eq!(board.links, [LinkState::Up, LinkState::Down, LinkState::Up]);
    assert!(
        matches!(board.events.last(), Some(Event::Connected { .. })),
        "{:?}",
        board.events
    );
}

#[test]
fn elector_writes_nothing_to_another_card() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut task = Task::start(&medium, 1, None);
    run(&medium, 3, &mut [&mut task]);
    assert!(task.leads());

    let foreign = crate::swaps::swap(&medium);
    run(&medium, 10, &mut [&mut task]);
    assert!(*medium.bytes.borrow() == foreign);
    assert_eq!(task.ended, Some(Err(Error::DiskLost)));
}

#[test]
fn elector_warns_of_its_twin() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 0);
    let mut first = Task::start(&medium, 1, None);
    run(&medium, 3, &mut [&mut first]);

    let mut twin = Task::start(&medium, 2, None);
    twin.state.board.borrow_mut().param = fence_param(1);
    run(&medium, 2, &mut [&mut first, &mut twin]);
    assert_eq!(twin.state.board.borrow().warning, Some(Error::Twin));
}
