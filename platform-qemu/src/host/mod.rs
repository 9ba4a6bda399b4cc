//! One mount, and core's trait `Platform` on this machine. The processor halts while there is
//! nothing to do.

mod words;

use heapless::Deque;
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::mount::{Leadership, Mount, Platform, Remains};
use ostrakon_core::platform::config::Config;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::event::{Event, Unmounted};
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest};
use ostrakon_core::platform::net::{Closed, ConnId, NetRequest};
use ostrakon_core::platform::time::{Duration, Instant, earliest};
use ostrakon_core::server::service::Service;
use ostrakon_core::server::{ClientSlot, ConnSlot, Memory};
use ostrakon_core::session::handshake::SEED_BYTES;
use ostrakon_devices::{Exit, Net, Room, TakeOnce};

use crate::control::{Control, Order};
use crate::disk::Disk;
use crate::fence::Fencer;
use crate::log::{Debug, debug, error, info, trace, warning};
use crate::machine::boot::stack_used;
use crate::machine::clock::Clock;
use crate::machine::exit::reset;
use crate::machine::interrupts;
use crate::machine::watchdog::Watchdog;
use crate::store::{self, Ends, Job};

/// Largest number of clients. An appliance has few.
pub(crate) const CLIENTS: usize = 64;
/// Connections of the clients and of the node's own mount, and some that have not shown the key
/// yet.
const CONNS: usize = CLIENTS + ostrakon_core::bounds::UNAUTHENTICATED_MAX;

/// TCP sockets: one for each client, and some that listen, or linger after they were closed.
pub(crate) const SOCKETS: usize = CLIENTS + 8;

/// Memory of the sockets.
pub(crate) static SOCKET_ROOM: Room<SOCKETS> = Room::new();

/// The most input that core is offered at once.
const SCRATCH_BYTES: usize = 2 * MESSAGE_BYTES_MAX;

/// How often to check the control line before the end, so that its last messages are sent.
const LAST_WORDS_ATTEMPTS: u32 = 100_000;

static CLIENT_SLOTS: TakeOnce<[ClientSlot; CLIENTS]> = TakeOnce::new();
static CONN_SLOTS: TakeOnce<[ConnSlot; CONNS]> = TakeOnce::new();
static MOUNT: TakeOnce<Mount<StaticMemory, Ends>> = TakeOnce::new();

/// Static memory of a server.
struct StaticMemory {
    clients: &'static mut [ClientSlot; CLIENTS],
    conns: &'static mut [ConnSlot; CONNS],
}

impl Memory for StaticMemory {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        (self.clients, self.conns)
    }
}

/// Static memory that core needs here: for its mount and for the slots of its server. The store
/// is counted in [`store::BYTES`].
pub(crate) const CORE_BYTES: usize = size_of::<Mount<StaticMemory, Ends>>() - size_of::<Ends>()
    + size_of::<[ClientSlot; CLIENTS]>()
    + size_of::<[ConnSlot; CONNS]>();

/// One mount on this machine. The board is borrowed, because each move takes room on the stack.
pub(crate) struct Host<'a> {
    mount: &'static mut Mount<StaticMemory, Ends>,
    board: &'a mut Board,
}

/// Devices and lines that carry out the mount's requests.
pub(crate) struct Board {
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    /// W.
    pub(crate) write_time_max: Duration,
    pub(crate) net: Net<SOCKETS>,
    /// Buffer for the next outgoing message.
    pub(crate) message: [u8; MESSAGE_BYTES_MAX],
    pub(crate) control: Control,
    pub(crate) fencer: Fencer,
    /// Resets this machine if the main loop hangs.
    pub(crate) watchdog: Option<Watchdog>,
    /// Orders for the store. `wait` cannot begin them, because it does not know the service.
    pub(crate) jobs: Deque<Job, { store::LANES }>,
    pub(crate) ended: Option<Unmounted>,
}

impl<'a> Host<'a> {
    /// Creates the mount, which starts with [`run`](Self::run). `seed` must be random.
    pub(crate) fn start(config: Config, seed: [u8; SEED_BYTES], board: &'a mut Board) -> Self {
        let memory = StaticMemory {
            clients: CLIENT_SLOTS.fill_each(ClientSlot::default),
            conns: CONN_SLOTS.fill_each(ConnSlot::default),
        };
        let (now, areas) = (board.clock.now(), store::take_areas());
        Self {
            mount: MOUNT.fill(|| Mount::new(now, config, seed, memory, store::ends(areas, config.rid))),
            board,
        }
    }

    /// Drives the mount until it has ended, or until a device is lost.
    pub(crate) fn run(&mut self) -> Exit {
        let Self { mount, board } = self;
        let mut deadline = Some(board.clock.now());
        loop {
            board.wait(mount, deadline);
            mount.turn(*board);
            let jobs = core::iter::from_fn(|| board.jobs.pop_front());
            let is_due = store::turn(mount.service(), jobs, &mut board.control);
            if let Some(exit) = board.over(mount.has_ended()) {
                let stack = stack_used();
                board.control.say(format_args!("event exit {exit:?} {stack}"));
                board.control.drain(LAST_WORDS_ATTEMPTS);
                info!(
                    "ends: {}; {} bytes of stack were used at most",
                    Debug(&exit),
                    stack
                );
                return exit;
            }
            deadline = if is_due {
                Some(board.clock.now())
            } else {
                mount.next_deadline()
            };
        }
    }
}

impl Platform for Board {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Acknowledges interrupts before it takes their data. Data that arrives later then interrupts
    /// again.
    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        self.control.pump();
        self.net.flush(self.clock.now());
        let due = self.next_deadline(deadline);
        interrupts::sleep_until(&self.clock, due);
        // No decision is pending between two rounds, so the watchdog may be fed even without the
        // right to lead. A round that hangs does not get here.
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.turn(self.clock.now());
        }
        self.disk.acknowledge();
        self.net.acknowledge();
        self.take_orders(mount);
        let clock = self.clock;
        self.disk.turn(clock.now(), |id, outcome| {
            mount.handle_disk(clock.now(), id, outcome)
        });
        self.fencer.turn(clock.now(), |victim, outcome| {
            debug!("fence: {} {}", victim, Debug(&outcome));
            mount.handle_fence(clock.now(), victim, outcome);
        });
        let mut scratch = [0; SCRATCH_BYTES];
        self.net.turn(clock.now(), &mut scratch, mount);
    }

    /// An appliance would start and stop its work here. This image does nothing as leader, so it
    /// has nothing to stop.
    fn follow(&mut self, _leadership: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: Event) {
        if let Event::Unmounted(how) = event {
            self.ended = Some(how);
        }
        words::tell(&event, &mut self.control);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        self.net.request(request)
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        trace!("net: {} bytes for {}", length, Debug(&conn));
        self.net.transmit(conn, &self.message[..length])
    }

    fn has_room(&mut self, conn: ConnId) -> bool {
        self.net.has_room(conn)
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.fencer.begin(self.clock.now(), request, &mut self.control);
        None
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.disk.buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.disk.submit(self.clock.now(), request);
    }
}

impl Board {
    fn take_orders<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>) {
        self.control.pump();
        while let Some(order) = self.control.next_order() {
            debug!("control: {}", Debug(&order));
            match order {
                Order::Unmount => mount.unmount(self.clock.now()),
                Order::Force => mount.force(),
                Order::Panic => panic!("ordered on the control line"),
                Order::Hang => {
                    warning!("stands still: ordered on the control line");
                    loop {
                        interrupts::halt_for_good();
                    }
                }
                Order::Store(job) => {
                    if let Err(job) = self.jobs.push_back(job) {
                        self.control
                            .say(format_args!("event store failed {} Busy", job.key()));
                    }
                }
                answer => self.fencer.hear(answer),
            }
        }
    }

    fn over(&mut self, mount_has_ended: bool) -> Option<Exit> {
        let now = self.clock.now();
        if self.disk.is_lost(now, self.write_time_max) {
            error!(
                "the disk is lost: a request is not answered, or all fail, for longer than a write may take"
            );
            return Some(Exit::DiskLost);
        }
        if self.net.is_lost(now) {
            error!("the network is lost: the card has been of no use for too long");
            return Some(Exit::NetworkLost);
        }
        match self.ended.filter(|_| mount_has_ended)? {
            Unmounted::Evicted | Unmounted::Superseded => {
                // Others went on without this mount. The machine resets, and takes part again as a
                // new mount.
                info!("begins anew");
                self.control.drain(LAST_WORDS_ATTEMPTS);
                reset();
            }
            Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted => Some(Exit::Left),
            Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown => Some(Exit::NotClean),
        }
    }

    fn next_deadline(&mut self, mount: Option<Instant>) -> Option<Instant> {
        let now = self.clock.now();
        earliest(&[
            mount,
            self.disk.next_deadline(self.write_time_max),
            self.net.next_deadline(now),
            self.fencer.next_deadline(),
            self.watchdog.as_ref().map(Watchdog::next_deadline),
        ])
    }
}

const _: () = assert!(
    size_of::<DiskRequest>() <= 64,
    "requests are copied into the table of those under way"
);
