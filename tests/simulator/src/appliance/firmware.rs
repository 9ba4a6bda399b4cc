//! The application of a board, with the blocking or the async calls of [`kv`].

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{Config, Duration, FixedMemory, Instant, Mount, NoService};
use ostrakon_fakes::WakeFlag;
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{self, Damage, Found, Handle, Node, Options, PairState, Request, Step};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{BlockingDisk, Board, Clock, Disk, Kit, Network};

use super::call::{Call, CallId, End};
use super::chassis::Setup;
use super::hardware::{Hardware, fence_param};
use super::network::Cable;
use super::{BLOCKS, VALUE_BYTES, WATCHED};

/// The shortest round of a superloop.
const SUPERLOOP_ROUND: Duration = Duration(500);

pub(super) struct Ram {
    node: kv::memory!(volume_bytes: BLOCKS * BLOCK_BYTES as u64, value_bytes: VALUE_BYTES),
    link: LinkMemory,
    disk_buffer: Vec<u8>,
}

impl Ram {
    pub(super) const fn new() -> Self {
        Self {
            node: kv::Memory::EMPTY,
            link: LinkMemory::EMPTY,
            disk_buffer: Vec::new(),
        }
    }
}

fn configure(config: &mut Config, setup: Setup) {
    (config.write_time_max, config.checksum) = (setup.write_time, crc32c::crc32c);
    config.silence_max = setup.silence_max.unwrap_or(config.silence_max);
}

/// Returns when the node has ended.
pub(super) fn run(hardware: Hardware<'_>, ram: &'static mut Ram) -> Result<(), kv::Error> {
    let setup = hardware.chassis().boards[hardware.board].setup;
    let mut options = Options::serial(setup.slot)
        .with_maintenance()
        .with_timeout(setup.timeout);
    if !setup.may_format {
        options = options.without_formatting();
    }
    ram.disk_buffer.resize(setup.buffer_blocks * BLOCK_BYTES, 0);
    if setup.is_async {
        run_async(hardware, ram, setup, options)
    } else {
        run_blocking(hardware, ram, setup, options)
    }
}

/// Makes a call on a `Node`, or with `await` on a `Handle`, and gives its `End`.
macro_rules! perform {
    ($store:ident, $hardware:ident, $id:ident, $call:ident $(, $await:tt)?) => {{
        let entry = |key: &[u8], value: &[u8]| $hardware.chassis().calls[$id].entries.push((key.into(), value.into()));
        let damage = |damage: Damage<'_>| $hardware.chassis().calls[$id].note_damage(damage);
        let done = |result: Result<(), kv::Error>| result.map(|()| true);
        let result: Result<bool, kv::Error> = match &$call {
            Call::Get(key) => done($store.get(key, &mut [0; VALUE_BYTES])$(.$await)?
                .map(|value| {
                    if let Some(value) = value {
                        entry(key, value);
                    }
                })),
            Call::List(prefix) => done($store.list(prefix, entry)$(.$await)?),
            Call::Put(key, value) => done($store.put(key, value)$(.$await)?),
            Call::Delete(key) => $store.delete(key)$(.$await)?,
            Call::DeletePrefix(prefix) => done($store.delete_prefix(prefix)$(.$await)?),
            Call::CompareAndSwap(key, old, new) => {
                $store.compare_and_swap(key, old.as_deref(), new.as_deref())$(.$await)?
            }
            Call::PutIfChanged(key, value) => $store.put_if_changed(key, value)$(.$await)?,
            Call::Transaction(..) if $hardware.setup().splits_transactions => {
                let mut steps: Vec<Step<'_>> = $call.steps();
                let last: Option<Step<'_>> = steps.pop();
                match $store.transaction(&steps)$(.$await)? {
                    Ok(true) => $store.transaction(last.as_slice())$(.$await)?,
                    other => other,
                }
            }
            Call::Transaction(..) => $store.transaction(&$call.steps())$(.$await)?,
            Call::PairState => {
                let state: PairState = $store.pair_state()$(.$await)?;
                $hardware.chassis().note_pair_state($hardware.board, state);
                Ok(true)
            }
            Call::Verify => $store.verify(damage)$(.$await)?,
            Call::Repair => done($store.repair(damage)$(.$await)?),
            Call::FactoryReset => done($store.factory_reset()$(.$await)?),
            Call::Reformat => done($store.reformat(fence_param(1 - $hardware.board))$(.$await)?),
            Call::Resign => {
                $store.resign()$(.$await)?;
                Ok(true)
            }
            // The main loop sees how the node ends.
            Call::Unmount => {
                let _ = $store.unmount()$(.$await)?;
                Ok(true)
            }
        };
        result.map_or_else(End::Failed, End::Ok)
    }};
}

/// Makes a call as a superloop does. `None` if the board or the call has no such form.
fn perform_polled(
    store: &mut Node<impl Clock, impl Disk, impl Board, impl Network>,
    hardware: Hardware<'_>,
    (id, call): (CallId, &Call),
) -> Option<End> {
    let steps: Vec<Step<'_>> = call.steps();
    let peer = fence_param(1 - hardware.board);
    let request: Request<'_> = match call {
        _ if !hardware.setup().is_superloop => return None,
        Call::Get(key) => Request::Get(key),
        Call::List(prefix) => Request::List(prefix),
        Call::Put(key, value) => Request::Put(key, value),
        Call::PutIfChanged(key, value) => Request::PutIfChanged(key, value),
        Call::Delete(key) => Request::Delete(key),
        Call::Transaction(..) => Request::Transaction(&steps),
        Call::Verify => Request::Verify,
        Call::Repair => Request::Repair,
        Call::FactoryReset => Request::FactoryReset,
        Call::Reformat => Request::Reformat(&peer),
        _ => return None,
    };
    let mut result = store.begin(request).err().map(Err);
    while result.is_none() {
        hardware.work();
        // The end of the node also ends the call. Unread changes of the watch make the time zero.
        let time = store.poll().unwrap_or_default().max(SUPERLOOP_ROUND);
        hardware.suspend(hardware.now() + time, true);
        result = store.result(|found| match found {
            Found::Entry(key, value) => hardware.chassis().calls[id]
                .entries
                .push((key.into(), value.into())),
            Found::Damage(damage) => hardware.chassis().calls[id].note_damage(damage),
            _ => {}
        });
    }
    if let (Call::Get(_), Some(Ok(is_found))) = (call, result) {
        assert_eq!(hardware.chassis().calls[id].entries.len(), usize::from(is_found));
        return Some(End::Ok(true));
    }
    result.map(|result| result.map_or_else(End::Failed, End::Ok))
}

fn run_blocking(
    hardware: Hardware<'_>,
    ram: &'static mut Ram,
    setup: Setup,
    options: Options,
) -> Result<(), kv::Error> {
    let speed = hardware.chassis().bits_per_second;
    let disk = BlockingDisk::new(hardware, &mut ram.disk_buffer)?;
    let cable = Cable {
        hardware,
        link: Link::new(hardware, speed, &mut ram.link)?,
        is_networked: setup.is_networked,
    };
    let mut kit = Kit::new(hardware, disk, hardware, cable);
    if setup.is_plain_voter {
        let mut place: MaybeUninit<Mount<FixedMemory<8, 12>, NoService>> = MaybeUninit::uninit();
        let mount: &mut Mount<_, _> = kit.start_mount(&mut place, Some(options.server_addr()), |config| {
            configure(config, setup);
            NoService
        })?;
        return Ok(kit.run_mount(mount).map(drop)?);
    }
    let memory = setup.declaration.resize((&mut ram.node).into());
    let mut store = Node::with_config(kit, memory, options, |config| configure(config, setup))?;
    let watch = setup.watch_pause.map(|_| store.watch(WATCHED)).transpose()?;
    let mut watches_at = Instant(0);
    loop {
        let next = hardware.chassis().next_call(hardware.board);
        if let Some((id, call)) = next {
            let end = perform_polled(&mut store, hardware, (id, &call))
                .unwrap_or_else(|| perform!(store, hardware, id, call));
            hardware.chassis().end_call(hardware.board, end);
        }
        if let Some((watch, pause)) = watch.as_ref().zip(setup.watch_pause)
            && hardware.now() >= watches_at
            && let Some(change) = store.next_change(watch).transpose()
        {
            hardware.chassis().note_change(hardware.board, change);
            watches_at = hardware.now() + pause;
        }
        hardware.work();
        match watches_at.since(hardware.now()) {
            Duration::ZERO if !setup.catches_up => {
                let time = hardware.time_poll(|| store.poll())?;
                hardware.suspend(hardware.now() + time, true);
            }
            Duration::ZERO => store.wait(Duration::from_secs(10))?,
            // `wait` does not sleep while the watch has changes.
            pause => {
                if setup.work > Duration::ZERO {
                    store.wait(Duration::ZERO)?;
                }
                let time = store.poll()?.max(Duration(pause.0 / 4 + 1));
                hardware.suspend(hardware.now() + time.min(pause), true);
            }
        }
    }
}

/// A task is polled only if it was woken, so a lost wakeup in the kit stops it.
struct Task {
    woken: WakeFlag,
    /// The timer of this task.
    alarm: Cell<Instant>,
}

impl Task {
    fn new() -> Self {
        Self {
            woken: WakeFlag::new(true),
            alarm: Cell::new(Instant::NEVER),
        }
    }

    fn due(&self) -> Instant {
        if self.woken.is_set() {
            Instant(0)
        } else {
            self.alarm.get()
        }
    }

    fn poll<T>(
        &self,
        now: Instant,
        has_interrupt: bool,
        future: Pin<&mut impl Future<Output = T>>,
    ) -> Poll<T> {
        if !has_interrupt && now < self.due() {
            return Poll::Pending;
        }
        self.woken.replace(false);
        self.alarm.set(Instant::NEVER);
        self.woken.poll(future)
    }
}

fn run_async(
    hardware: Hardware<'_>,
    ram: &'static mut Ram,
    setup: Setup,
    options: Options,
) -> Result<(), kv::Error> {
    let tasks = [(); 3].map(|()| Task::new());
    let [devices, caller, watcher] = tasks.each_ref().map(|task| Hardware {
        alarm: &task.alarm,
        ..hardware
    });
    let board = hardware.board;
    let speed = hardware.chassis().bits_per_second;
    let link = Link::new(AsyncPort::new(devices, devices), speed, &mut ram.link)?;
    let kit = Kit::new(
        devices,
        AsyncDisk::new(devices, &mut ram.disk_buffer)?,
        devices,
        link,
    );
    let memory = setup.declaration.resize((&mut ram.node).into());
    let (store, mut runner) =
        Node::with_config(kit, memory, options, |config| configure(config, setup))?.split();
    if setup.catches_up && !setup.driver_blocks {
        runner = runner.with_busy_polling();
    }
    let mut node = pin!(runner.run(async |time: Duration| {
        let order_at = devices.chassis().next_order_at(board);
        devices.until(order_at.min(devices.now() + time)).await;
    }));
    let mut calls = pin!(make_calls(caller, store));
    let mut changes = pin!(take_changes(watcher, store, setup.watch_pause));
    loop {
        let now = hardware.now();
        let has_call = hardware.chassis().has_call_to_begin(board);
        // The calls go first, so that a reformat at boot precedes the first opening.
        let _ = tasks[1].poll(now, has_call, calls.as_mut());
        let has_bytes = hardware.chassis().boards[board].boot.input.next_arrival() <= now;
        if let Poll::Ready(outcome) = hardware.time_poll(|| tasks[0].poll(now, has_bytes, node.as_mut())) {
            return outcome.map(drop);
        }
        let _ = tasks[2].poll(now, false, changes.as_mut());
        hardware.work();
        hardware.suspend(
            tasks.iter().map(Task::due).fold(Instant::NEVER, Instant::min),
            true,
        );
    }
}

async fn make_calls(hardware: Hardware<'_>, store: Handle) {
    loop {
        let next = |_: &mut Context<'_>| {
            hardware
                .chassis()
                .next_call(hardware.board)
                .map_or(Poll::Pending, Poll::Ready)
        };
        let (id, call) = poll_fn(next).await;
        let dropped_after = hardware.chassis().calls[id].dropped_after;
        let mut timer =
            pin!(hardware.until(dropped_after.map_or(Instant::NEVER, |time| hardware.now() + time)));
        let mut performed = pin!(async { perform!(store, hardware, id, call, await) });
        let end = poll_fn(|context| match performed.as_mut().poll(context) {
            Poll::Pending => timer.as_mut().poll(context).map(|()| End::Abandoned),
            ready => ready,
        })
        .await;
        hardware.chassis().end_call(hardware.board, end);
    }
}

async fn take_changes(hardware: Hardware<'_>, store: Handle, pause: Option<Duration>) {
    let Some(pause) = pause else {
        return pending().await;
    };
    // This fails only if the node has ended.
    let Ok(mut watch) = store.watch(WATCHED).await else {
        return pending().await;
    };
    let mut buffer: [u8; kv::KEY_BYTES_MAX + VALUE_BYTES] = [0; _];
    loop {
        let change = watch.next(&mut buffer).await;
        hardware.chassis().note_change(hardware.board, change);
        hardware.until(hardware.now() + pause).await;
    }
}
