//! Runs the image's node (`Mount`): its static memory, its event loop, and the kit's `Board` trait on top
//! of the control line and the watchdog. The CPU halts while idle.

mod events;

use heapless::Deque;
use ostrakon_core::platform::earliest;
use ostrakon_core::server::{ClientSlot, ConnSlot};
use ostrakon_core::{
    Config, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Memory, Mount,
    Remains, Unmounted,
};
use ostrakon_devices::{Disk, Entropy, Exit, Nic, TakeOnce};
use ostrakon_kit::tcp::{Tcp, TcpMemory};
use ostrakon_kit::{Board, Kit, Order as KitOrder};
use static_cell::{ConstStaticCell, StaticCell};

use crate::command_line::Settings;
use crate::control::{Command, Control};
use crate::fence::Fencer;
use crate::log::{Debug, debug, info, warning};
use crate::machine::boot::stack_used;
use crate::machine::clock::Clock;
use crate::machine::exit::reset;
use crate::machine::interrupts;
use crate::machine::watchdog::Watchdog;
use crate::report;
use crate::store::{self, Job, StoreService};

/// Largest number of clients. An appliance has few.
pub(crate) const CLIENTS: usize = 64;
/// Connection slots: one per client, including this node, plus some for unauthenticated peers.
const CONNS: usize = CLIENTS + ostrakon_core::bounds::UNAUTHENTICATED_MAX;

/// TCP sockets: one for each client, and some that listen, or linger after they were closed.
const SOCKETS: usize = CLIENTS + 8;

/// How many times to poll the control line for its final output before an exit or reset.
const DRAIN_ATTEMPTS: u32 = 100_000;

pub(crate) static SOCKET_MEMORY: ConstStaticCell<TcpMemory<SOCKETS>> = ConstStaticCell::new(TcpMemory::EMPTY);
static CLIENT_SLOTS: TakeOnce<[ClientSlot; CLIENTS]> = TakeOnce::new();
static CONN_SLOTS: TakeOnce<[ConnSlot; CONNS]> = TakeOnce::new();
static MOUNT: StaticCell<Mount<StaticMemory, StoreService>> = StaticCell::new();

/// The client and connection slots that this node needs as leader.
struct StaticMemory {
    clients: &'static mut [ClientSlot; CLIENTS],
    conns: &'static mut [ConnSlot; CONNS],
}

impl Default for StaticMemory {
    fn default() -> Self {
        Self {
            clients: CLIENT_SLOTS.fill_each(ClientSlot::default),
            conns: CONN_SLOTS.fill_each(ConnSlot::default),
        }
    }
}

impl Memory for StaticMemory {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        (self.clients, self.conns)
    }
}

/// Core's static memory: the mount and its slots. The store is counted in [`store::BYTES`].
pub(crate) const CORE_BYTES: usize = size_of::<Mount<StaticMemory, StoreService>>()
    - size_of::<StoreService>()
    + size_of::<[ClientSlot; CLIENTS]>()
    + size_of::<[ConnSlot; CONNS]>();

/// The platform of the mount.
pub(crate) type Machine = Kit<Clock, Disk, Host, Tcp<Nic, SOCKETS>>;

/// The `Board`: the devices for which the kit has no adapter.
pub(crate) struct Host {
    pub(crate) clock: Clock,
    pub(crate) entropy: Entropy,
    pub(crate) control: Control,
    pub(crate) fencer: Fencer,
    /// Resets this machine if the main loop hangs.
    pub(crate) watchdog: Option<Watchdog>,
    /// Store commands, queued for `run` because a `Board` has no access to the store client.
    pub(crate) jobs: Deque<Job, { store::LANES }>,
}

/// Runs the node until it stops or a device fails.
pub(crate) fn run(
    kit: &mut Machine,
    settings: &Settings,
    adjust: impl FnOnce(&mut Config),
) -> Result<Exit, Exit> {
    let mount = kit.start_mount(MOUNT.uninit(), settings.server.map(Into::into), |config| {
        adjust(config);
        store::new_service(store::take_areas(), config.rid)
    });
    let mount = mount.map_err(report)?;

    let control = &mut kit.board().control;
    let rid = mount.rid();
    control.write_line(format_args!("hello {rid} {}", settings.name));
    info!("node {}", rid);

    loop {
        let outcome = kit.turn_mount(mount);
        let host = kit.board();
        let jobs = core::iter::from_fn(|| host.jobs.pop_front());
        let is_due = store::poll(mount.service(), jobs, &mut host.control);
        if let Some(outcome) = outcome {
            return Ok(host.end(outcome.map_err(report)));
        }

        let deadline = is_due.then(|| kit.now()).or_else(|| mount.next_deadline());
        kit.wait(mount, deadline);
    }
}

impl Host {
    /// Reports and returns the exit code. If the node should rejoin, resets the machine instead.
    fn end(&mut self, outcome: Result<Unmounted, Exit>) -> Exit {
        let Some(exit) = outcome.map_or_else(Some, Exit::after) else {
            info!("restarting");
            self.control.drain(DRAIN_ATTEMPTS);
            reset();
        };

        let stack = stack_used();
        self.control
            .write_line(format_args!("event exit {exit:?} {stack}"));
        self.control.drain(DRAIN_ATTEMPTS);
        info!("exiting: {}; peak stack use: {} bytes", Debug(&exit), stack);
        exit
    }
}

impl Board for Host {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.entropy.fill(bytes)
    }

    /// Empty, because the power switch identifies a machine by its address.
    fn fence_param(&self) -> FenceParam {
        FenceParam::default()
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.fencer.begin(now, request, &mut self.control)
    }

    /// An appliance would start and stop its work here. This image's only leader work is the store, which
    /// core starts and stops.
    fn follow(&mut self, _now: Instant, _leadership: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    /// Core stops the store when the lease expires, and `sleep` feeds the watchdog of `watchdog-ms=`.
    fn supports_lease(&self) -> bool {
        true
    }

    fn sleep(&mut self, time_max: Duration) {
        self.control.transmit();

        let feed_at = self.watchdog.as_ref().map(Watchdog::next_deadline);
        let due = [
            Some(self.clock.now() + time_max),
            self.fencer.next_deadline(),
            feed_at,
        ];
        interrupts::sleep_until(&self.clock, earliest(&due));

        // No decision is pending between loop iterations, so feeding the watchdog is safe even without a
        // valid lease. An iteration that hangs never gets here.
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.feed_if_due(self.clock.now());
        }
    }

    fn next_order(&mut self, now: Instant) -> Option<KitOrder> {
        self.control.transmit();

        while let Some(command) = self.control.next_command() {
            debug!("control: {}", Debug(&command));
            let (victim, outcome) = match command {
                // The victim's process has exited, so none of its writes is in flight.
                Command::Done(victim) => (victim, FenceOutcome::Drained),
                Command::Failed(victim) => (victim, FenceOutcome::Failed),
                Command::Unmount => return Some(KitOrder::Unmount),
                Command::Force => return Some(KitOrder::Force),
                Command::Panic => panic!("requested on the control line"),
                Command::Hang => {
                    warning!("hanging, as requested on the control line");
                    loop {
                        interrupts::halt_forever();
                    }
                }
                Command::Store(job) => {
                    if let Err(job) = self.jobs.push_back(job) {
                        self.control
                            .write_line(format_args!("event store failed {} Busy", job.key()));
                    }
                    continue;
                }
            };
            if self.fencer.complete(victim) {
                return Some(KitOrder::Fenced(victim, outcome));
            }
        }

        let late = self.fencer.next_timed_out(now)?;
        Some(KitOrder::Fenced(late, FenceOutcome::Failed))
    }

    fn tell(&mut self, event: &Event) {
        events::report_event(event, &mut self.control);
    }
}
