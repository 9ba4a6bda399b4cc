//! Electors and mounts as futures, on an async disk and an async port.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use embedded_io::{ErrorKind, ErrorType, ReadReady, WriteReady};
use ostrakon_core::platform::checksum;
use ostrakon_core::*;
use ostrakon_kit::asynch::{AsyncDisk, AsyncDriver, AsyncPort, embedded_io_async};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Board, Clock, Driver, Error, Kit, LinkState, Order};

use crate::hardware::{Call, Medium, Played, Time, plug};
use crate::line::{Port, line};

pub(crate) async fn until(mut holds: impl FnMut() -> bool) {
    poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// The parts of a running controller that a test reads and changes.
struct Inside {
    board: RefCell<Played>,
    turns: Cell<u32>,
    /// The driver's writes end only after this time.
    stalls_until: Cell<Instant>,
    /// The writes in flight.
    open_writes: Cell<u32>,
    /// Reads of the port end at once, without a byte.
    port_has_ended: Cell<bool>,
    medium: Medium,
}

#[derive(Clone)]
pub(crate) struct Part(Rc<Inside>);

impl Part {
    pub(crate) fn new(medium: &Medium, number: u8) -> Self {
        Self(Rc::new(Inside {
            board: RefCell::new(Played::new(number, number.into())),
            turns: Cell::new(0),
            stalls_until: Cell::new(Instant(0)),
            open_writes: Cell::new(0),
            port_has_ended: Cell::new(false),
            medium: medium.clone(),
        }))
    }
}

impl Board for Part {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.0.board.borrow_mut().random(bytes)
    }
    fn fence_param(&self) -> FenceParam {
        self.0.board.borrow().param
    }
    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.board.borrow_mut().fence(now, request)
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
    fn link_changed(&mut self, state: LinkState) {
        self.0.board.borrow_mut().link_changed(state);
    }
}

impl AsyncDriver for Part {
    fn sector_bytes(&self) -> u32 {
        512
    }
    fn sectors(&self) -> u64 {
        self.0.medium.sectors()
    }
    async fn read(&mut self, sector: u64, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        self.0.medium.clone().read(sector, bytes, limit)
    }
    async fn write(&mut self, sector: u64, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        self.0.medium.read_error.get().map_or(Ok(()), Err)?;
        self.0.open_writes.set(self.0.open_writes.get() + 1);
        until(|| self.0.medium.time.now() >= self.0.stalls_until.get()).await;
        self.0.open_writes.set(self.0.open_writes.get() - 1);
        self.0.medium.clone().write(sector, bytes, limit)
    }
    async fn flush(&mut self, limit: Duration) -> Result<(), DiskError> {
        self.0.medium.clone().flush(limit)
    }
}

/// A half of a port. Like a driver with DMA, it loses a byte if its read is dropped.
pub(crate) struct Half(pub(crate) Port, pub(crate) Part);

impl ErrorType for Half {
    type Error = ErrorKind;
}

impl embedded_io_async::Read for Half {
    async fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        if self.1.0.port_has_ended.get() {
            return Ok(0);
        }
        until(|| self.0.read_ready().unwrap()).await;
        let length = embedded_io::Read::read(&mut self.0, bytes);
        embassy_futures::yield_now().await;
        length
    }
}

impl embedded_io_async::Write for Half {
    async fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        // A full buffer is sent without a flush.
        if !self.0.write_ready()? {
            embedded_io::Write::flush(&mut self.0)?;
        }
        embedded_io::Write::write(&mut self.0, bytes)
    }
    async fn flush(&mut self) -> Result<(), ErrorKind> {
        embedded_io::Write::flush(&mut self.0)
    }
}

pub(crate) struct Woken(pub(crate) AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

type Outcome = Result<Unmounted, Error>;

struct Task {
    inside: Rc<Inside>,
    future: Pin<Box<dyn Future<Output = Outcome>>>,
    ended: Option<Outcome>,
}

impl Task {
    /// A voter if it has a port, and an elector otherwise.
    fn start(medium: &Medium, number: u8, port: Option<&Port>) -> Self {
        let inside = Part::new(medium, number).0;
        let future = Box::pin(firmware(Part(inside.clone()), number, port.cloned()));
        Self {
            inside,
            future,
            ended: None,
        }
    }

    fn leads(&self) -> bool {
        self.inside.board.borrow().leads
    }

    fn stall(&self, seconds: u64) {
        self.inside
            .stalls_until
            .set(self.inside.medium.time.now() + Duration::from_secs(seconds));
    }
}

async fn firmware(part: Part, number: u8, port: Option<Port>) -> Outcome {
    let (time, mut buffer) = (part.0.medium.time.clone(), vec![0; 64 * 4096]);
    let disk = AsyncDisk::new(part.clone(), &mut buffer)?;
    let sleep = async |span| {
        let end = time.now() + span;
        until(|| time.now() >= end || !part.0.board.borrow().orders.is_empty()).await;
    };
    let Some(port) = port else {
        let (mut kit, mut place) = (Kit::new(time.clone(), disk, part.clone(), ()), Box::new_uninit());
        let elector = kit.start_elector(&mut place, |config| config.checksum = checksum::portable)?;
        return kit.run_elector_async(elector, sleep).await;
    };
    let port = AsyncPort::new(Half(port.clone(), part.clone()), Half(port, part.clone()));
    let mut memory = LinkMemory::EMPTY;
    let mut kit = Kit::new(
        time.clone(),
        disk,
        part.clone(),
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

fn run(medium: &Medium, seconds: u64, tasks: &mut [&mut Task]) {
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    for _ in 0..seconds * 500 {
        medium.time.pass(Duration::from_millis(2));
        for task in tasks.iter_mut().filter(|task| task.ended.is_none()) {
            let rests = (0..10_000).any(|_| {
                if let Poll::Ready(outcome) = task.future.as_mut().poll(&mut Context::from_waker(&waker)) {
                    task.ended = Some(outcome);
                }
                !woken.0.swap(false, Ordering::Relaxed) || task.ended.is_some()
            });
            assert!(rests, "the task spins");
        }
        assert!(tasks.iter().filter(|task| task.leads()).count() <= 1);
    }
}

/// A leader and its standby. The voters' ports transmit only when flushed.
fn pair(has_line: bool) -> (Medium, [Port; 2], [Task; 2]) {
    let medium = Medium::formatted(&Time::default(), if has_line { 8 } else { 0 });
    let ports = line(&medium.time, 115_200, None, 1);
    ports
        .iter()
        .for_each(|port| port.outgoing.borrow_mut().unflushed = Some(Vec::new()));
    let mut first = Task::start(&medium, 1, has_line.then_some(&ports[0]));
    run(&medium, 3, &mut [&mut first]);
    ports[1].incoming.borrow_mut().bytes.clear();
    let mut second = Task::start(&medium, 2, has_line.then_some(&ports[1]));
    run(&medium, 12, &mut [&mut first, &mut second]);
    let has_spare = |event: &Event| matches!(event, Event::Spares(spares) if spares.suffice());
    assert!(first.leads() && first.inside.board.borrow().events.iter().any(has_spare));
    (medium, ports, [first, second])
}

#[test]
fn electors_and_voters_fail_over_and_flush_each_write() {
    for has_line in [false, true] {
        let (medium, _, [_, mut second]) = pair(has_line);
        run(&medium, 5, &mut [&mut second]);
        assert!(second.leads());
        assert_eq!(second.inside.board.borrow().fenced, [plug(1)]);
        assert!(medium.calls.take().contains(&Call::Flush));
    }
}

#[test]
fn unmount_command_hands_over_without_fence() {
    for has_line in [false, true] {
        let (medium, _, mut tasks) = pair(has_line);
        tasks[0].inside.board.borrow_mut().orders.push(Order::Unmount);
        run(&medium, 6, &mut tasks.each_mut());
        assert!(matches!(
            tasks[0].ended,
            Some(Ok(Unmounted::Farewell | Unmounted::Barrier))
        ));
        assert!(tasks[1].leads() && tasks[1].inside.board.borrow().fenced.is_empty());
    }
}

#[test]
fn dropping_the_future_steps_down() {
    let (_, _, [first, _]) = pair(false);
    drop(first.future);
    assert!(!first.inside.board.borrow().leads);
}

#[test]
fn shutdown_waits_for_in_flight_write() {
    let (medium, _, [mut first, _]) = pair(false);
    first.stall(3);
    run(&medium, 1, &mut [&mut first]);
    first.inside.board.borrow_mut().orders.push(Order::Force);
    run(&medium, 1, &mut [&mut first]);
    assert_eq!((first.leads(), first.ended), (false, None));
    run(&medium, 2, &mut [&mut first]);
    assert!(matches!(first.ended, Some(Ok(_))) && first.inside.open_writes.get() == 0);
}

#[test]
fn hung_write_blocks_requests_until_disk_is_declared_lost() {
    let (medium, _, [mut first, _]) = pair(false);
    first.stall(100);
    run(&medium, 1, &mut [&mut first]);
    medium.calls.take();
    let turns = first.inside.turns.get();
    run(&medium, 6, &mut [&mut first]);
    assert!(first.inside.turns.get() - turns < 600);
    assert_eq!(first.ended, None);
    run(&medium, 2, &mut [&mut first]);
    assert_eq!((first.leads(), first.ended), (false, Some(Err(Error::DiskLost))));
    assert_eq!((medium.calls.take(), first.inside.open_writes.get()), (vec![], 1));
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
    tasks[1].inside.port_has_ended.set(true);
    run(&medium, 20, &mut tasks.each_mut());
    assert!(tasks[1].inside.board.borrow().events.contains(&Event::Evicted));
    ports[1].incoming.borrow_mut().bytes.clear();
    tasks[1].inside.port_has_ended.set(false);
    run(&medium, 10, &mut tasks.each_mut());
    let board = tasks[1].inside.board.borrow();
    assert_eq!(board.links, [LinkState::Up, LinkState::Down, LinkState::Up]);
    assert!(
        matches!(board.events.last(), Some(Event::Connected { .. })),
        "{:?}",
        board.events
    );
}
