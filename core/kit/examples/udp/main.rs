//! The store on Embassy over Ethernet, with `embassy-net`. The leader's cable is pulled, and later the new
//! leader is reset. A setting survives both.
//!
//! ```sh
//! cargo run -p ostrakon-kit --example udp
//! ```
//!
//! `line.rs`, `start_network` and `firmware` are what a board needs. `hardware.rs` simulates the appliance on a host.

mod hardware;
mod line;

use std::cell::Cell;

use embassy_executor::Spawner;
use embassy_futures::select::{Either, select, select3};
use embassy_net::udp::{PacketMetadata, UdpSocket};
use embassy_net::{IpEndpoint, Ipv4Address, Ipv4Cidr, Runner, Stack, StackResources, StaticConfigV4};
use embassy_time::Timer;
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{self, Handle, Node, Options, Role, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{
    Board, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Kit, Leadership, Order, Remains,
};

use hardware::{BAYS, Bay, DISK_BYTES, Nic, SharedDisk};
use line::UdpLine;

const PORT: u16 = 7000;

/// This only sets the link's retransmission timeout.
const BITS_PER_SECOND: u32 = 1_000_000;

struct Controller<'a> {
    bay: &'static Bay,
    stack: Stack<'a>,
    /// The carrier as the kit knows it.
    has_link: bool,
}

impl Board for Controller<'_> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        hardware::true_random(bytes)
    }

    fn fence_param(&self) -> FenceParam {
        FenceParam([self.bay.number; _])
    }

    fn fence(&mut self, _: Instant, _: &FenceRequest) -> Option<FenceOutcome> {
        reset(self.bay.peer());
        Some(FenceOutcome::Done)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        self.bay.set_active(matches!(leadership, Leadership::Lead { .. }));
        Some(Remains::Nothing)
    }

    /// Without this report, a leader whose cable is pulled stays active.
    fn next_order(&mut self, _: Instant) -> Option<Order> {
        let had_link = core::mem::replace(&mut self.has_link, self.stack.is_link_up());
        (had_link != self.has_link).then_some(Order::Reachable(self.has_link))
    }

    fn tell(&mut self, event: &Event) {
        println!("{}: {event:?}", self.bay.number);
    }

    fn warn(&mut self, error: ostrakon_kit::Error) {
        println!("{}: {error}", self.bay.number);
    }
}

const fn address(bay: &Bay) -> Ipv4Address {
    Ipv4Address::new(10, 0, 0, bay.number)
}

/// The stack needs a task of its own. A socket wakes it at each poll, so a shared task would never sleep.
#[embassy_executor::task(pool_size = 2)]
async fn run_network(mut network: Runner<'static, Nic>) -> ! {
    network.run().await
}

fn start_network(spawner: Spawner, bay: &'static Bay) -> Stack<'static> {
    let config = embassy_net::Config::ipv4_static(StaticConfigV4 {
        address: Ipv4Cidr::new(address(bay), 24),
        gateway: None,
        dns_servers: Default::default(),
    });
    let mut seed = [0; 8];
    hardware::true_random(&mut seed);
    // A board has a static instead.
    let resources = Box::leak(Box::new(StackResources::<1>::new()));
    let (stack, network) = embassy_net::new(Nic(bay), config, resources, u64::from_le_bytes(seed));
    spawner.spawn(run_network(network).expect("one task for each controller"));
    stack
}

/// Runs until the node ends. `store` receives the handle for other tasks.
async fn firmware(
    bay: &'static Bay,
    stack: Stack<'static>,
    store: &Cell<Option<Handle>>,
) -> Result<(), kv::Error> {
    // Each direction holds a whole window of the link.
    let [mut rx_packets, mut tx_packets] = [[PacketMetadata::EMPTY; 16]; 2];
    let [mut rx_bytes, mut tx_bytes] = [[0; 1024]; 2];
    let mut socket = UdpSocket::new(
        stack,
        &mut rx_packets,
        &mut rx_bytes,
        &mut tx_packets,
        &mut tx_bytes,
    );
    socket.bind(PORT).expect("a new socket");
    let line = UdpLine {
        socket: &socket,
        peer: IpEndpoint::new(address(bay.peer()).into(), PORT),
    };
    let mut link_memory = LinkMemory::EMPTY;
    let link = Link::new(AsyncPort::new(line, line), BITS_PER_SECOND, &mut link_memory)?;

    let clock = || Instant(embassy_time::Instant::now().as_micros());
    let mut disk_buffer = [0; 8 * 4096];
    let board = Controller {
        bay,
        stack,
        has_link: true,
    };
    let kit = Kit::new(clock, AsyncDisk::new(SharedDisk, &mut disk_buffer)?, board, link);
    // A board has a static instead, which its reset clears.
    let memory: Box<kv::memory!(volume_bytes: DISK_BYTES)> = Box::new(kv::Memory::EMPTY);
    let slot = if bay.number == 1 {
        Slot::First
    } else {
        Slot::Second
    };
    let (handle, runner) = Node::new(kit, Box::leak(memory), Options::serial(slot))?.split();
    store.set(Some(handle));
    runner
        .run(async |time: Duration| Timer::after_micros(time.0).await)
        .await
        .map(drop)
}

fn reset(bay: &Bay) {
    bay.set_active(false);
    bay.reset.signal(());
}

/// Simulates a hardware reset by cancelling the firmware.
async fn controller(spawner: Spawner, bay: &'static Bay, store: &Cell<Option<Handle>>) {
    let stack = start_network(spawner, bay);
    loop {
        bay.reset.reset();
        if let Either::Second(end) = select(bay.reset.wait(), Box::pin(firmware(bay, stack, store))).await {
            println!("{}: stops with {end:?}", bay.number);
        }
        store.set(None);
        Timer::after_millis(100).await;
    }
}

/// Waits until a controller is a standby that could take over.
async fn ready_standby(stores: &[Cell<Option<Handle>>; 2]) -> (&'static Bay, Handle) {
    loop {
        for (bay, store) in BAYS.iter().zip(stores) {
            let Some(store) = store.get() else { continue };
            let state = store.pair_state().await;
            if state.role == Role::Standby && state.is_standby_ready {
                return (bay, store);
            }
        }
        Timer::after_millis(50).await;
    }
}

async fn script(stores: &[Cell<Option<Handle>>; 2]) -> Result<(), kv::Error> {
    let (standby, store) = ready_standby(stores).await;
    store.put(b"cfg/fan", b"70").await?;
    println!("{} loses its cable", standby.peer().number);
    standby.peer().plug(false);
    store.put(b"cfg/fan", b"80").await?;
    standby.peer().plug(true);

    let (standby, store) = ready_standby(stores).await;
    println!("{} is reset", standby.peer().number);
    reset(standby.peer());
    let mut buffer = [0; 8];
    let value = store.get(b"cfg/fan", &mut buffer).await?.unwrap_or_default();
    println!("{} reads cfg/fan={}", standby.number, value.escape_ascii());
    Ok(())
}

#[embassy_executor::main]
async fn main(spawner: Spawner) {
    let stores = [Cell::new(None), Cell::new(None)];
    let script = async { script(&stores).await.expect("each call succeeds") };
    select3(
        controller(spawner, &BAYS[0], &stores[0]),
        controller(spawner, &BAYS[1], &stores[1]),
        script,
    )
    .await;
    std::process::exit(0);
}
