//! Announces that a floating IP has moved to this host, by gratuitous ARP or an unsolicited neighbour
//! advertisement. Otherwise its neighbours would keep sending to the old host for many seconds.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};

use ostrakon_sys::kernel;
use ostrakon_sys::netlink::Link;
use rustix::fd::OwnedFd;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};

/// The start of an ARP request for IPv4 on Ethernet (RFC 826).
pub(super) const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];

/// The start of a neighbour advertisement with the flag "override" (RFC 4861). The kernel fills in
/// the checksum.
pub(super) const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];

/// The start of the option "target link-layer address".
pub(super) const TARGET_OPTION: [u8; 2] = [2, 1];

/// Hosts accept an advertisement only with this hop limit, which proves that no router passed it
/// on.
const HOPS: u32 = 255;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

pub(super) fn announce(ip: IpAddr, link: &Link) -> io::Result<()> {
    match (ip, link.mac) {
        (_, None) => Ok(()),
        (IpAddr::V4(ip), Some(mac)) => kernel::broadcast_arp(link.index, &gratuitous_arp(ip, mac)),
        (IpAddr::V6(ip), Some(mac)) => advertise(ip, link.index, mac),
    }
}

fn gratuitous_arp(ip: Ipv4Addr, mac: [u8; 6]) -> Vec<u8> {
    [&ARP_REQUEST[..], &mac, &ip.octets(), &[0; 6], &ip.octets()].concat()
}

fn advertise(ip: Ipv6Addr, interface: u32, mac: [u8; 6]) -> io::Result<()> {
    let packet = [&ADVERTISEMENT[..], &ip.octets(), &TARGET_OPTION, &mac].concat();
    send_to_neighbours(&packet, ALL_NODES, interface).map(drop)
}

/// Sends a packet of neighbour discovery to a group. The socket receives the answers.
pub(super) fn send_to_neighbours(packet: &[u8], group: Ipv6Addr, interface: u32) -> io::Result<OwnedFd> {
    let family = AddressFamily::INET6;
    let protocol = Some(ipproto::ICMPV6);
    let socket = rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    sockopt::set_ipv6_multicast_hops(&socket, HOPS)?;
    sockopt::set_ipv6_multicast_loop(&socket, false)?;

    let to = SocketAddrV6::new(group, 0, 0, interface);
    rustix::net::sendto(&socket, packet, SendFlags::DONTWAIT, &to)?;
    Ok(socket)
}
