//! Voters on an interface that the firmware owns, beside its DHCP client and a management port.

use std::cell::RefCell;

use ostrakon_core::*;
use ostrakon_fakes::{RamDisk, VirtualClock};
use ostrakon_kit::tcp::{Ethernet, SharedTcp, Stack, TcpMemory};
use ostrakon_kit::{Clock, LinkState, Network};
use smoltcp::iface::{Interface, SocketHandle, SocketSet, SocketStorage};
use smoltcp::socket::{dhcpv4, tcp};
use smoltcp::time::Instant as NetTime;
use smoltcp::wire::IpCidr;

use crate::link::{NetEvent, Sink};
use crate::mounts::{Frames, Nic, RING_FRAMES, Voter, fail_over, ip, run};

struct Firmware {
    time: VirtualClock,
    card: Nic,
    interface: Interface,
    sockets: SocketSet<'static>,
    management: SocketHandle,
    has_carrier: bool,
}

impl Stack<'static> for Firmware {
    fn poll(&mut self) -> Option<smoltcp::time::Duration> {
        // The firmware's clock has another origin than the kit's.
        let now = NetTime::from_micros(self.time.now().0 as i64 + 1_000_000_000);
        self.interface.poll(now, &mut self.card, &mut self.sockets);
        self.interface.poll_delay(now, &self.sockets)
    }

    fn lend<R>(&mut self, work: impl FnOnce(&mut Interface, &mut SocketSet<'static>) -> R) -> R {
        work(&mut self.interface, &mut self.sockets)
    }

    fn has_carrier(&mut self) -> bool {
        self.has_carrier
    }
}

fn firmware(time: &VirtualClock, cable: &[Frames; 2], number: u8) -> Firmware {
    let mut card = Nic::at(cable, number);
    let addresses = Ethernet::new([2, 0, 0, 0, 0, number], ip(number), 24, None);
    let interface = addresses.interface(&mut card, Instant(0), number.into()).unwrap();
    let mut sockets = SocketSet::new(&mut Box::leak(Box::new([SocketStorage::EMPTY; 12]))[..]);
    let buffer = || tcp::SocketBuffer::new(vec![0; 64].leak());
    sockets.add(dhcpv4::Socket::new());
    Firmware {
        time: time.clone(),
        card,
        interface,
        management: sockets.add(tcp::Socket::new(buffer(), buffer())),
        sockets,
        has_carrier: true,
    }
}

fn network<S: Stack<'static>>(stack: S) -> SharedTcp<'static, S, 10> {
    SharedTcp::new(stack, Box::leak(Box::new(TcpMemory::EMPTY)))
}

#[test]
fn voters_fail_over_on_firmware_network_stack() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let cable = Default::default();
    fail_over(&medium, 1, |number| {
        network(firmware(&medium.time, &cable, number))
    });
}

#[test]
fn management_connection_survives_remount() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let cable = Default::default();
    let stacks = [1, 2].map(|number| RefCell::new(firmware(&medium.time, &cable, number)));
    let manage = |end: usize, work: &mut dyn FnMut(&mut tcp::Socket<'_>, &mut Interface)| {
        let stack = &mut *stacks[end].borrow_mut();
        work(stack.sockets.get_mut(stack.management), &mut stack.interface);
    };
    manage(0, &mut |socket, _| socket.listen(23).unwrap());
    manage(1, &mut |socket, interface| {
        socket.connect(interface.context(), (ip(1), 23), 1_024).unwrap();
    });
    let mut voters = [1, 2].map(|n| Voter::start(&medium, n, n.into(), network(&stacks[usize::from(n) - 1])));
    run(&medium, 5, &mut voters.each_mut());
    assert!(voters.iter().any(Voter::is_client));
    voters[0].restart(1);
    manage(1, &mut |socket, _| {
        assert_eq!(socket.send_slice(b"status"), Ok(6));
    });
    run(&medium, 1, &mut voters.each_mut());
    manage(0, &mut |socket, _| {
        assert_eq!(socket.peek(64), Ok(&b"status"[..]));
    });
}

#[test]
fn flapping_link_hands_over_only_to_stable_controller() {
    // Milliseconds down in every 1.5 s, the number of drops, and how many controllers they hit.
    for (down_ms, drops, victims, moves) in [(1_200, 6, 1, true), (300, 3, 1, false), (1_200, 6, 2, false)] {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        let cable = Default::default();
        let start = |number: u8| {
            let network = network(firmware(&medium.time, &cable, number));
            Voter::start(&medium, number, number.into(), network)
        };
        let mut first = start(1);
        run(&medium, 3, &mut [&mut first]);
        let mut voters = [&mut first, &mut start(2)];
        run(&medium, 3, &mut voters);
        let begun = medium.time.now();
        while let ms @ ..22_000 = medium.time.now().since(begun).as_millis_ceil() {
            for voter in &mut voters[..victims] {
                voter.kit.network().stack().has_carrier = ms / 1_500 >= drops || ms % 1_500 >= down_ms;
            }
            crate::mounts::step(&medium, &mut voters);
            assert!(moves || voters[0].leads(), "{down_ms} {victims} at {ms}");
        }
        assert_eq!(voters[1].leads(), moves, "{down_ms} {victims}");
        assert!(voters[1].kit.board().fenced.is_empty());
    }
}

#[test]
fn leader_hands_over_on_address_or_carrier_loss() {
    for loses_address in [true, false] {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        let cable = Default::default();
        let start = |number| {
            Voter::start(
                &medium,
                number,
                number.into(),
                network(firmware(&medium.time, &cable, number)),
            )
        };
        let mut first = start(1);
        run(&medium, 3, &mut [&mut first]);
        let mut second = start(2);
        run(&medium, 3, &mut [&mut first, &mut second]);
        let stack = first.kit.network().stack();
        if loses_address {
            stack.interface.update_ip_addrs(|addresses| addresses.clear());
        } else {
            stack.has_carrier = false;
        }
        run(&medium, 5, &mut [&mut first, &mut second]);
        assert!(second.leads() && second.kit.board().fenced.is_empty());
        let stack = first.kit.network().stack();
        stack.has_carrier = true;
        stack.interface.update_ip_addrs(|addresses| {
            addresses.clear();
            addresses.push(IpCidr::new(ip(1).into(), 24)).unwrap();
        });
        run(&medium, 5, &mut [&mut first, &mut second]);
        assert!(first.is_client());
        assert_eq!(
            first.kit.board().links,
            [LinkState::Up, LinkState::Down, LinkState::Up]
        );
    }
}

#[test]
fn leader_does_not_listen_on_management_address() {
    let (own, management, forwarded) = (ip(2), ip(9), [192, 0, 2, 1].into());
    for (published, target, is_accepted) in
        [(own, own, true), (own, management, false), (forwarded, own, true)]
    {
        let time = VirtualClock::default();
        let cable = Default::default();
        let [mut client, mut server] = [1, 2].map(|number| network(firmware(&time, &cable, number)));
        server.stack().interface.update_ip_addrs(|addresses| {
            addresses.push(IpCidr::new(management.into(), 24)).unwrap();
        });

        server
            .request(NetRequest::Listen((published, 7000).into()))
            .unwrap();
        client
            .request(NetRequest::Connect(ConnId::CLIENT, (target, 7000).into()))
            .unwrap();
        let mut sink = Sink::new();
        for _ in 0..1_000 {
            time.advance(Duration::from_millis(2));
            client.receive(time.now(), &mut sink);
            server.receive(time.now(), &mut Sink::new());
        }

        let expected = if is_accepted {
            NetEvent::Connected
        } else {
            NetEvent::Closed(ConnId::CLIENT)
        };
        assert_eq!(sink.events, [expected], "{published} {target}");
    }
}

#[test]
fn input_received_during_flush_prevents_sleep() {
    let time = VirtualClock::default();
    let cable = Default::default();
    let mut ends = [1, 2].map(|number| (network(firmware(&time, &cable, number)), Sink::new()));
    let addr = (ip(2), 7000).into();
    ends[1].0.request(NetRequest::Listen(addr)).unwrap();
    ends[0]
        .0
        .request(NetRequest::Connect(ConnId::CLIENT, addr))
        .unwrap();
    for _ in 0..1_000 {
        time.advance(Duration::from_millis(2));
        for (network, sink) in &mut ends {
            network.receive(time.now(), sink);
        }
    }
    assert_eq!(ends[0].1.events, [NetEvent::Connected]);
    let now = time.now();
    assert!(ends[1].0.flush(now).is_none_or(|due| due > now));
    ends[0].0.send(ConnId::CLIENT, 10).unwrap();
    ends[0].0.flush(now);
    assert_eq!(ends[1].0.flush(now), Some(now));
}

#[test]
fn full_transmit_ring_does_not_cause_busy_loop() {
    let time = VirtualClock::default();
    let cable: [Frames; 2] = Default::default();
    let mut network = network(firmware(&time, &cable, 1));
    cable[1].borrow_mut().resize(RING_FRAMES, Vec::new());
    network
        .request(NetRequest::Connect(ConnId::CLIENT, (ip(2), 7000).into()))
        .unwrap();
    network.receive(time.now(), &mut Sink::new());
    assert!(network.flush(time.now()).is_some_and(|due| due > time.now()));
}
