//! Two voters elect and fail over: on a noisy serial line, and on a played Ethernet.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::rc::Rc;

use ostrakon_core::*;
use ostrakon_kit::tcp::{Ethernet, Tcp, TcpMemory};
use ostrakon_kit::{BlockingDisk, Error, Kit, Network, Order};
use smoltcp::phy::{self, Device, DeviceCapabilities};
use smoltcp::time::Instant as NetTime;

use crate::hardware::{Call, Medium, Played, Time, plug};
use crate::line::line;

struct Voter<N> {
    kit: Kit<Time, BlockingDisk<'static, Medium>, Played, N>,
    mount: &'static mut Mount<FixedMemory<8, 12>, NoService>,
    ended: Option<Result<Unmounted, Error>>,
}

fn ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

impl<N: Network> Voter<N> {
    fn start(medium: &Medium, number: u8, seed: u64, network: N) -> Self {
        let mut kit = Kit::new(
            medium.time.clone(),
            medium.disk(64),
            Played::new(number, seed),
            network,
        );
        let (place, addr) = (Box::leak(Box::new_uninit()), (ip(number), 7000).into());
        let mount = kit.start_mount(place, Some(addr), |_| NoService).unwrap();
        Self {
            kit,
            mount,
            ended: None,
        }
    }

    fn leads(&mut self) -> bool {
        self.kit.board().leads
    }

    fn is_client(&self) -> bool {
        matches!(self.mount.connected_to(), Some((_, Some(_))))
    }
}

fn run<N: Network>(medium: &Medium, seconds: u64, voters: &mut [&mut Voter<N>]) {
    for _ in 0..seconds * 500 {
        medium.time.pass(Duration::from_millis(2));
        for voter in voters.iter_mut().filter(|voter| voter.ended.is_none()) {
            voter.kit.wait(voter.mount, None);
            voter.ended = voter.kit.turn_mount(voter.mount);
        }
        let leaders = voters.iter_mut().map(|voter| usize::from(voter.leads()));
        assert!(leaders.sum::<usize>() <= 1);
    }
}

/// `network` gives the network of controller 1 or 2 after power-on.
fn fail_over<N: Network>(time: &Time, seed: u64, network: impl Fn(u8) -> N) {
    let medium = &Medium::formatted(time, 8);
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
    assert_eq!(second.kit.board().fenced, [plug(1)]);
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
        let (time, (speed, noise)) = (
            Time::default(),
            [(9_600, 2_000), (115_200, 300)][seed as usize % 2],
        );
        let ports = line(&time, speed, Some(noise), seed);
        fail_over(&time, seed, |number| ports[usize::from(number) - 1].link(0));
    }
}

/// A leader with plug 1, and its client with this plug.
fn leader_and_client(plug: u8) -> (Medium, [Voter<impl Network>; 2]) {
    let medium = Medium::formatted(&Time::default(), 8);
    let ports = line(&medium.time, 115_200, None, 1);
    let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
    run(&medium, 3, &mut [&mut first]);
    let mut second = Voter::start(&medium, plug, 2, ports[1].link(0));
    run(&medium, 10, &mut [&mut first, &mut second]);
    assert!(second.is_client());
    (medium, [first, second])
}

#[test]
fn idle_voters_write_nothing() {
    let (medium, mut voters) = leader_and_client(2);
    medium.calls.take();
    run(&medium, 30, &mut voters.each_mut());
    assert!(
        medium
            .calls
            .take()
            .iter()
            .all(|call| matches!(call, Call::Read(_)))
    );
}

#[test]
fn a_server_with_the_same_fence_parameter_is_not_taken_for_an_earlier_start() {
    let (medium, [_, mut twin]) = leader_and_client(1);
    run(&medium, 20, &mut [&mut twin]);
    assert!(!twin.leads() && twin.kit.board().fenced.is_empty());
}

type Frames = Rc<RefCell<VecDeque<Vec<u8>>>>;

/// One end of an Ethernet cable: the frames that come, and those that go.
struct Card(Frames, Frames);
struct Received(Vec<u8>);
struct ToSend(Frames);

impl Device for Card {
    type RxToken<'a> = Received;
    type TxToken<'a> = ToSend;

    fn receive(&mut self, _: NetTime) -> Option<(Received, ToSend)> {
        Some((Received(self.0.borrow_mut().pop_front()?), ToSend(self.1.clone())))
    }

    fn transmit(&mut self, _: NetTime) -> Option<ToSend> {
        Some(ToSend(self.1.clone()))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.max_transmission_unit = 1514;
        capabilities
    }
}

impl phy::RxToken for Received {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, take: F) -> R {
        take(&self.0)
    }
}

impl phy::TxToken for ToSend {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, fill: F) -> R {
        let mut frame = vec![0; length];
        let result = fill(&mut frame);
        self.0.borrow_mut().push_back(frame);
        result
    }
}

fn tcp(cable: &[Frames; 2], number: u8) -> Tcp<Card, 10> {
    let end = usize::from(number) - 1;
    let mut card = Card(cable[end].clone(), cable[1 - end].clone());
    card.0.take();
    let addresses = Ethernet::new([2, 0, 0, 0, 0, number], ip(number), 24, None);
    let interface = addresses.interface(&mut card, Instant(0), number.into()).unwrap();
    Tcp::new(card, interface, Box::leak(Box::new(TcpMemory::EMPTY)))
}

#[test]
fn voters_fail_over_on_any_device_of_smoltcp() {
    let cable = Default::default();
    fail_over(&Time::default(), 1, |number| tcp(&cable, number));
}

#[test]
fn a_leader_whose_card_stays_dead_steps_down_and_ends() {
    let medium = Medium::formatted(&Time::default(), 8);
    let mut voter = Voter::start(&medium, 1, 1, tcp(&Default::default(), 1));
    voter.kit.network().watch(|_| false, Duration::from_secs(4));
    run(&medium, 3, &mut [&mut voter]);
    assert!(voter.leads());
    run(&medium, 2, &mut [&mut voter]);
    assert_eq!(
        (voter.leads(), voter.ended),
        (false, Some(Err(Error::NetworkLost)))
    );
}

#[test]
fn addresses_at_which_smoltcp_would_panic_are_refused() {
    for addresses in [
        Ethernet::new([1; 6], ip(1), 24, None),
        Ethernet::new([2; 6], Ipv4Addr::BROADCAST, 24, None),
        Ethernet::new([2; 6], ip(1), 33, None),
        Ethernet::new([2; 6], ip(1), 24, Some(Ipv4Addr::UNSPECIFIED)),
    ] {
        let made = addresses.interface(&mut Card(Frames::default(), Frames::default()), Instant(0), 1);
        assert_eq!(made.err(), Some(Error::Address), "{addresses:?}");
    }
}
