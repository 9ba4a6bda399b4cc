//! Simulates a board as a process, whose argument is the slot: `A` or `B`. The disk is `shared.img`,
//! and the serial line is the pipes `SLOT.in` and `SLOT.out`. Threads stand in for interrupt handlers.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use embassy_futures::select::select;
use embassy_sync::blocking_mutex::raw::CriticalSectionRawMutex;
use embassy_sync::channel::Channel;
use embassy_sync::pipe::Pipe;
use embassy_sync::signal::Signal;
use embassy_time::Timer;
use ostrakon_kit::asynch::{AsyncDisk, AsyncDriver, AsyncPort};
use ostrakon_kit::kv::{self, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::*;
use static_cell::ConstStaticCell;

type Wire = Pipe<CriticalSectionRawMutex, 1024>;
type Port = AsyncPort<&'static Wire, &'static Wire>;
type BoardKit = Kit<fn() -> Instant, AsyncDisk<'static, SharedDisk>, Controller, Link<'static, Port>>;

static DISK_BUFFER: ConstStaticCell<[u8; 4096]> = ConstStaticCell::new([0; _]);
static LINK: ConstStaticCell<LinkMemory> = ConstStaticCell::new(LinkMemory::EMPTY);
static INCOMING: Wire = Pipe::new();
static OUTGOING: Wire = Pipe::new();
static INPUTS: Channel<CriticalSectionRawMutex, Input, 4> = Channel::new();
static IS_FENCED: AtomicBool = AtomicBool::new(false);
static HAS_COMMAND: Signal<CriticalSectionRawMutex, ()> = Signal::new();

fn name() -> char {
    match std::env::args().nth(1).as_deref() {
        Some("A") => 'A',
        Some("B") => 'B',
        _ => halt("expected the slot as argument: A or B"),
    }
}

pub(crate) fn slot() -> Slot {
    if name() == 'A' { Slot::First } else { Slot::Second }
}

fn open(path: &str) -> File {
    let file = File::options().read(true).write(true).open(path);
    file.unwrap_or_else(|error| halt(&format!("cannot open {path}: {error}")))
}

pub(crate) fn kit() -> BoardKit {
    let [mut receiver, mut sender] = ["in", "out"].map(|end| open(&format!("{}.{end}", name())));
    let mut bytes = [0; 256];
    thread::spawn(move || {
        while let Ok(length) = receiver.read(&mut bytes) {
            block_on(INCOMING.write_all(&bytes[..length]));
        }
    });
    thread::spawn(move || -> std::io::Result<()> {
        loop {
            let length = block_on(OUTGOING.read(&mut bytes));
            sender.write_all(&bytes[..length])?;
        }
    });
    thread::spawn(read_console);
    let disk = AsyncDisk::new(SharedDisk(open("shared.img")), DISK_BUFFER.take()).unwrap();
    let link = Link::new(AsyncPort::new(&INCOMING, &OUTGOING), 115_200, LINK.take()).unwrap();
    let clock = || Instant(embassy_time::Instant::now().as_micros());
    Kit::new(clock, disk, Controller::default(), link)
}

/// Unlike Embassy's `block_on`, this parks the thread instead of spinning.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let mut future = std::pin::pin!(future);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

pub(crate) async fn sleep(time: Duration) {
    select(Timer::after_micros(time.0), HAS_COMMAND.wait()).await;
}

pub(crate) struct SharedDisk(File);

impl AsyncDriver for SharedDisk {
    fn sector_bytes(&self) -> u32 {
        512
    }

    fn sectors(&self) -> u64 {
        self.0.metadata().map_or(0, |file| file.len() / 512)
    }

    async fn read(&mut self, sector: u64, bytes: &mut [u8], _: Duration) -> Result<(), DiskError> {
        self.0
            .read_exact_at(bytes, sector * 512)
            .or(Err(DiskError::Failed))
    }

    async fn write(&mut self, sector: u64, bytes: &[u8], _: Duration) -> Result<(), DiskError> {
        self.0
            .write_all_at(bytes, sector * 512)
            .or(Err(DiskError::Failed))
    }

    /// No flush is needed: writes to the file survive a killed process.
    async fn flush(&mut self, _: Duration) -> Result<(), DiskError> {
        Ok(())
    }
}

/// A board with manual fencing: the operator stops the peer, and confirms on the console.
#[derive(Default)]
pub(crate) struct Controller {
    victim: Option<Ballot>,
    is_active: bool,
}

impl Board for Controller {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        File::open("/dev/urandom")
            .and_then(|mut source| source.read_exact(bytes))
            .is_ok()
    }

    fn fence_param(&self) -> FenceParam {
        let mut param = FenceParam::default();
        param.0[0] = name() as u8;
        param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        if self.victim.is_some() {
            return Some(FenceOutcome::Failed);
        }
        self.victim = Some(request.victim.ballot);
        IS_FENCED.store(false, Ordering::SeqCst);
        println!(
            "type y when you have switched off {}",
            char::from(request.victim.fence_param.0[0])
        );
        None
    }

    fn next_order(&mut self, _: Instant) -> Option<Order> {
        if !IS_FENCED.load(Ordering::SeqCst) {
            return None;
        }
        Some(Order::Fenced(self.victim.take()?, FenceOutcome::Done))
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let is_active = matches!(leadership, Leadership::Lead { .. });
        if std::mem::replace(&mut self.is_active, is_active) != is_active {
            println!("{}", if is_active { "active" } else { "not active" });
        }
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: &Event) {
        println!("event: {event:?}");
    }

    fn warn(&mut self, error: ostrakon_kit::Error) {
        log(error.into());
    }
}

/// The lines `set KEY VALUE` and `reset`.
pub(crate) enum Input {
    Set(Vec<u8>, Vec<u8>),
    FactoryReset,
}

fn read_console() {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["set", key, value] => block_on(INPUTS.send(Input::Set(key.into(), value.into()))),
            ["reset"] => block_on(INPUTS.send(Input::FactoryReset)),
            ["y"] => {
                IS_FENCED.store(true, Ordering::SeqCst);
                HAS_COMMAND.signal(());
            }
            _ => println!("expected `set KEY VALUE` or `reset`"),
        }
    }
    halt("the console was closed");
}

pub(crate) async fn input() -> Input {
    INPUTS.receive().await
}

pub(crate) fn apply(key: &[u8], value: Option<&[u8]>) {
    match value {
        Some(value) => println!("setting {}={}", key.escape_ascii(), value.escape_ascii()),
        None => println!("default {}", key.escape_ascii()),
    }
}

pub(crate) fn show_boots(boots: u32) {
    println!("boot {boots}");
}

pub(crate) fn log(error: kv::Error) {
    println!("error: {error}");
}

pub(crate) fn reset(outcome: Result<Unmounted, kv::Error>) {
    halt(&format!("the node has stopped: {outcome:?}"));
}

fn halt(reason: &str) -> ! {
    eprintln!("{reason}");
    std::process::exit(1);
}
