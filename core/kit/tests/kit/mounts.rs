//! Two voters elect and fail over: on a noisy serial line, and on simulated Ethernet.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::rc::Rc;

use ostrakon_core::*;
use ostrakon_fakes::{DiskCall, MockBoard, RamDisk, VirtualClock, fence_param};
use ostrakon_kit::tcp::{Ethernet, Tcp, TcpMemory};
use ostrakon_kit::{BlockingDisk, Clock, Error, Kit, Network, Order};
use smoltcp::phy::{self, Device, DeviceCapabilities};
use smoltcp::time::Instant as NetTime;

use crate::line::line;
use crate::link::{NetEvent, Sink};

type TestKit<N> = Kit<VirtualClock, BlockingDisk<'static, RamDisk>, MockBoard, N>;
type Node = &'static mut Mount<FixedMemory<8, 12>, NoService>;

pub(crate) struct Voter<N> {
    pub(crate) kit: TestKit<N>,
    mount: Node,
    pub(crate) ended: Option<Result<Unmounted, Error>>,
}

pub(crate) fn ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

fn mount(kit: &mut TestKit<impl Network>, number: u8) -> Node {
    let place = Box::leak(Box::new_uninit());
    let addr = (ip(number), 7000).into();
    let mount = kit.start_mount(place, Some(addr), |config| {
        // The same checksums as the kit's default, in less time.
        config.checksum = platform::checksum::portable;
        NoService
    });
    mount.unwrap()
}

impl<N: Network> Voter<N> {
    pub(crate) fn start(medium: &RamDisk, number: u8, seed: u64, network: N) -> Self {
        let mut kit = Kit::new(
            medium.time.clone(),
            medium.disk(64),
            MockBoard::new(number, seed),
            network,
        );
        let mount = mount(&mut kit, number);
        Self {
            kit,
            mount,
            ended: None,
        }
    }

    pub(crate) fn restart(&mut self, number: u8) {
        self.mount = mount(&mut self.kit, number);
    }

    pub(crate) fn leads(&mut self) -> bool {
        self.kit.board().leads
    }

    pub(crate) fn is_client(&self) -> bool {
        matches!(self.mount.connected_to(), Some((_, Some(_))))
    }
}

pub(crate) fn run<N: Network>(medium: &RamDisk, seconds: u64, voters: &mut [&mut Voter<N>]) {
    let end = medium.time.now() + Duration::from_secs(seconds);
    while medium.time.now() < end {
        step(medium, voters);
    }
}

pub(crate) fn step<N: Network>(medium: &RamDisk, voters: &mut [&mut Voter<N>]) {
    medium.time.advance(Duration::from_millis(2));
    for voter in voters.iter_mut().filter(|voter| voter.ended.is_none()) {
        voter.kit.wait(voter.mount, None);
        voter.ended = voter.kit.turn_mount(voter.mount);
    }
    let leaders = voters.iter_mut().map(|voter| usize::from(voter.leads()));
    assert!(leaders.sum::<usize>() <= 1);
}

/// `network` gives the network of controller 1 or 2 after power-on.
pub(crate) fn fail_over<N: Network>(medium: &RamDisk, seed: u64, network: impl Fn(u8) -> N) {
    let mut first = Voter::start(medium, 1, 3 * seed, network(1));
    run(medium, 3, &mut [&mut first]);
    let mut second = Voter::start(medium, 2, 3 * seed + 1, network(2));
    run(medium, 8, &mut [&mut first, &mut second]);
    assert!(
        first.leads() && second.is_client(),
        "seed {seed}: {:?}",
        second.kit.board().events
    );
    run(medium, 12, &mut [&mut second]);
    assert!(second.leads(), "seed {seed}");
    assert_eq!(second.kit.board().fenced, [fence_param(1)]);
    let mut first = Voter::start(medium, 1, 3 * seed + 2, network(1));
    run(medium, 8, &mut [&mut first, &mut second]);
    assert!(first.is_client(), "seed {seed}");
    second.kit.board().orders.push(Order::Unmount);
    run(medium, 8, &mut [&mut first, &mut second]);
    assert!(
        matches!(second.ended, Some(Ok(Unmounted::Farewell | Unmounted::Barrier))),
        "seed {seed}"
    );
    assert!(
        first.leads() && first.kit.board().fenced.is_empty(),
        "seed {seed}"
    );
}

#[test]
fn voters_fail_over_on_a_noisy_line_of_any_speed() {
    for seed in 0..4 {
        let time = VirtualClock::default();
        let (speed, noise) = [(9_600, 2_000), (115_200, 300)][seed as usize % 2];
        let ports = line(&time, speed, Some(noise), seed);
        fail_over(&RamDisk::formatted(&time, 8), seed, |number| {
            ports[usize::from(number) - 1].link(0)
        });
    }
}

#[test]
fn twin_warns_at_once_and_is_never_ready() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let ports = line(&medium.time, 115_200, None, 1);
    let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
    run(&medium, 3, &mut [&mut first]);

    let mut twin = Voter::start(&medium, 1, 2, ports[1].link(0));
    run(&medium, 12, &mut [&mut first, &mut twin]);
    assert_eq!(twin.kit.board().warning, Some(Error::Twin));
    assert_eq!(first.mount.spares().map(|spares| spares.ready), Some(0));
}

#[test]
fn voters_fail_over_with_slow_disk_and_small_queues() {
    let mut medium = RamDisk::formatted(&VirtualClock::default(), 8);
    medium.latency = Duration::from_millis(20);
    let ports = line(&medium.time, 115_200, None, 1);
    for port in &ports {
        let mut wire = port.incoming.borrow_mut();
        (wire.receive_capacity, wire.queue_bytes) = (1_024, 1_024);
    }
    fail_over(&medium, 1, |number| ports[usize::from(number) - 1].link(0));
    assert_eq!(ports.map(|port| port.incoming.borrow().overflowed), [0, 0]);
}

/// A leader with fence parameter 1, and its client with fence parameter `number`.
fn leader_and_client(number: u8) -> (RamDisk, [Voter<impl Network>; 2]) {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let ports = line(&medium.time, 115_200, None, 1);
    let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
    run(&medium, 3, &mut [&mut first]);
    let mut second = Voter::start(&medium, number, 2, ports[1].link(0));
    run(&medium, 10, &mut [&mut first, &mut second]);
    assert!(second.is_client());
    (medium, [first, second])
}

#[test]
fn idle_voters_write_nothing() {
    let (medium, mut voters) = leader_and_client(2);
    medium.calls.take();
    run(&medium, 30, &mut voters.each_mut());
    assert!(voters[0].leads() && voters[1].is_client());
    assert!(
        medium
            .calls
            .take()
            .iter()
            .all(|call| matches!(call, DiskCall::Read(_)))
    );
}

#[test]
fn voter_that_reuses_the_id_of_its_earlier_boot_ends_with_entropy() {
    for rebooted in [1, 2] {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        let cable = Default::default();
        let boot = |number| Voter::start(&medium, number, number.into(), tcp::<10>(&cable, number));
        let mut voters = vec![boot(1)];
        run(&medium, 3, &mut [&mut voters[0]]);
        voters.push(boot(2));
        run(&medium, 3, &mut voters.iter_mut().collect::<Vec<_>>());

        let index = usize::from(rebooted) - 1;
        voters[index] = boot(rebooted);
        run(&medium, 10, &mut voters.iter_mut().collect::<Vec<_>>());

        assert_eq!(voters[index].ended, Some(Err(Error::Entropy)), "{rebooted}");
        assert!(voters[1 - index].leads());
    }
}

#[test]
fn duplicate_fence_parameter_is_not_mistaken_for_own_restart() {
    let (medium, [_, mut twin]) = leader_and_client(1);
    run(&medium, 20, &mut [&mut twin]);
    assert!(!twin.leads() && twin.kit.board().fenced.is_empty());
}

pub(crate) type Frames = Rc<RefCell<VecDeque<Vec<u8>>>>;

/// The card rejects frames while this many are queued.
pub(crate) const RING_FRAMES: usize = 1_000;

/// One end of an Ethernet cable: its incoming and outgoing frames.
pub(crate) struct Nic {
    incoming: Frames,
    outgoing: Frames,
    has_carrier: bool,
}

pub(crate) struct RxFrame(Vec<u8>);
pub(crate) struct TxSlot(Frames);

impl Nic {
    /// The card of controller 1 or 2 after power-on.
    pub(crate) fn at(cable: &[Frames; 2], number: u8) -> Self {
        let end = usize::from(number) - 1;
        cable[end].take();
        Self {
            incoming: cable[end].clone(),
            outgoing: cable[1 - end].clone(),
            has_carrier: true,
        }
    }
}

impl Device for Nic {
    type RxToken<'a> = RxFrame;
    type TxToken<'a> = TxSlot;

    fn receive(&mut self, _: NetTime) -> Option<(RxFrame, TxSlot)> {
        Some((
            RxFrame(self.incoming.borrow_mut().pop_front()?),
            TxSlot(self.outgoing.clone()),
        ))
    }

    fn transmit(&mut self, _: NetTime) -> Option<TxSlot> {
        (self.outgoing.borrow().len() < RING_FRAMES).then(|| TxSlot(self.outgoing.clone()))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.max_transmission_unit = 1514;
        capabilities
    }
}

impl phy::RxToken for RxFrame {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, take: F) -> R {
        take(&self.0)
    }
}

impl phy::TxToken for TxSlot {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, fill: F) -> R {
        let mut frame = vec![0; length];
        let result = fill(&mut frame);
        self.0.borrow_mut().push_back(frame);
        result
    }
}

fn tcp<const SOCKETS: usize>(cable: &[Frames; 2], number: u8) -> Tcp<Nic, SOCKETS> {
    let mut card = Nic::at(cable, number);
    let addresses = Ethernet::new([2, 0, 0, 0, 0, number], ip(number), 24, None);
    let interface = addresses.interface(&mut card, Instant(0), number.into()).unwrap();
    Tcp::new(card, interface, Box::leak(Box::new(TcpMemory::EMPTY)), |card| {
        card.has_carrier
    })
}

#[test]
fn voters_fail_over_on_smoltcp_device() {
    let cable = Default::default();
    fail_over(&RamDisk::formatted(&VirtualClock::default(), 8), 1, |number| {
        tcp::<10>(&cable, number)
    });
}

#[test]
fn small_socket_pool_connects_and_delivers_data_before_close() {
    let cable = Default::default();
    let time = VirtualClock::default();
    let mut ends = [1, 2].map(|number| (tcp::<4>(&cable, number), Sink::new()));
    let exchange_frames = |ends: &mut [(Tcp<Nic, 4>, Sink); 2]| {
        for _ in 0..100 {
            time.advance(Duration::from_millis(2));
            for (tcp, sink) in ends.iter_mut() {
                tcp.receive(time.now(), sink);
                tcp.flush(time.now());
            }
        }
    };
    let addr = (ip(2), 7000).into();
    for (tcp, _) in &mut ends {
        tcp.request(NetRequest::Listen(addr)).unwrap();
    }
    ends[0]
        .0
        .request(NetRequest::Connect(ConnId::CLIENT, addr))
        .unwrap();
    exchange_frames(&mut ends);
    // These bytes need several frames.
    let server = &mut ends[1].0;
    let served = ConnId(0);
    for _ in 0..4 {
        server.send(served, 1_000).unwrap();
    }
    server.request(NetRequest::Close(served)).unwrap();
    exchange_frames(&mut ends);
    assert_eq!(ends[0].1.input[&ConnId::CLIENT].len(), 4_000);
    assert_eq!(
        ends[0].1.events,
        [NetEvent::Connected, NetEvent::Closed(ConnId::CLIENT)]
    );
}

#[test]
fn leader_with_dead_nic_steps_down_and_exits() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let mut voter = Voter::start(&medium, 1, 1, tcp::<10>(&Default::default(), 1));
    voter.kit.network().device().has_carrier = false;
    voter.kit.network().set_down_time_max(Duration::from_secs(4));
    run(&medium, 3, &mut [&mut voter]);
    assert!(voter.leads() && voter.kit.board().warning == Some(Error::LinkDown));
    run(&medium, 2, &mut [&mut voter]);
    assert_eq!(
        (voter.leads(), voter.ended),
        (false, Some(Err(Error::NetworkLost)))
    );
}

#[test]
fn leader_hands_over_on_link_loss_from_nic_or_board() {
    for by_card in [true, false] {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        let cable = Default::default();
        let mut first = Voter::start(&medium, 1, 1, tcp::<10>(&cable, 1));
        run(&medium, 3, &mut [&mut first]);
        let mut second = Voter::start(&medium, 2, 2, tcp::<10>(&cable, 2));
        run(&medium, 3, &mut [&mut first, &mut second]);
        *first.kit.network().device() = Nic::at(&Default::default(), 1);
        if by_card {
            first.kit.network().device().has_carrier = false;
        } else {
            first.kit.board().orders.push(Order::Reachable(false));
        }
        run(&medium, 4, &mut [&mut first, &mut second]);
        assert!(second.leads() && second.kit.board().fenced.is_empty());
    }
}

#[test]
fn full_transmit_ring_does_not_cause_busy_loop() {
    let cable: [Frames; 2] = Default::default();
    let now = Instant(1_000_000);
    let mut tcp = tcp::<4>(&cable, 1);
    cable[1].borrow_mut().resize(RING_FRAMES, Vec::new());
    tcp.request(NetRequest::Connect(ConnId::CLIENT, (ip(2), 7000).into()))
        .unwrap();
    assert!(tcp.flush(now).is_some_and(|due| due > now));
}

#[test]
fn one_flush_sends_all_frames_of_a_connection() {
    let cable = Default::default();
    let time = VirtualClock::default();
    let mut ends = [1, 2].map(|number| (tcp::<4>(&cable, number), Sink::new()));
    let addr = (ip(2), 7000).into();
    ends[1].0.request(NetRequest::Listen(addr)).unwrap();
    ends[0]
        .0
        .request(NetRequest::Connect(ConnId::CLIENT, addr))
        .unwrap();
    for _ in 0..100 {
        time.advance(Duration::from_millis(2));
        for (tcp, sink) in &mut ends {
            tcp.receive(time.now(), sink);
        }
    }
    // The last turn of a mount has only one flush.
    for _ in 0..2 {
        ends[0].0.send(ConnId::CLIENT, 1_000).unwrap();
    }
    ends[0].0.flush(time.now());
    let (server, sink) = &mut ends[1];
    server.receive(time.now(), sink);
    assert_eq!(sink.input[&ConnId(0)].len(), 2_000);
}

#[test]
fn addresses_at_which_smoltcp_would_panic_are_rejected() {
    for addresses in [
        Ethernet::new([1; 6], ip(1), 24, None),
        Ethernet::new([2; 6], Ipv4Addr::BROADCAST, 24, None),
        Ethernet::new([2; 6], ip(1), 33, None),
        Ethernet::new([2; 6], ip(1), 24, Some(Ipv4Addr::UNSPECIFIED)),
    ] {
        let made = addresses.interface(&mut Nic::at(&Default::default(), 1), Instant(0), 1);
        assert_eq!(made.err(), Some(Error::Address), "{addresses:?}");
    }
}
