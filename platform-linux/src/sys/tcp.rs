//! Lists this host's TCP connections, and sends *tickle ACKs*, which make a former leader's clients
//! reconnect promptly after a failover. The constants are from linux/inet_diag.h.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use super::address::{family, from_octets, octets};
use super::netlink;

/// The states in which the peer may still be waiting: `ESTABLISHED`, `FIN_WAIT1`, `CLOSE_WAIT`,
/// `LAST_ACK` and `CLOSING`.
const OPEN_STATES: u32 = 1 << 1 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << 11;

/// Size of `inet_diag_sockid`, which is empty in a request for all sockets.
const SOCKET_ID_BYTES: usize = 48;

const TCP: u8 = 6;

/// The TCP header fields after the sequence numbers: a data offset of 5, the ACK flag, and a window.
const BARE_ACK: [u8; 4] = [0x50, 0x10, 0x04, 0];

/// The two ends of a connection, which have the same family.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Connection {
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
}

impl Connection {
    pub(crate) fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for (family, length) in [(AddressFamily::INET, 4), (AddressFamily::INET6, 16)] {
            let request = [
                &[family.as_raw() as u8, TCP, 0, 0][..],
                &OPEN_STATES.to_ne_bytes(),
                &[0; SOCKET_ID_BYTES],
            ];
            let messages = netlink::dump_sockets(&request.concat())?;
            all.extend(messages.iter().filter_map(|message| Self::parse(message, length)));
        }
        Ok(all)
    }

    fn parse(message: &[u8], length: usize) -> Option<Self> {
        let end = |port: usize, ip: usize| {
            // A dual-stack socket reports IPv4-mapped IPv6 addresses.
            let ip = from_octets(message.get(ip..ip + length)?)?.to_canonical();
            Some(SocketAddr::new(
                ip,
                u16::from_be_bytes(*message.get(port..)?.first_chunk()?),
            ))
        };
        Some(Self {
            local: end(4, 8)?,
            peer: end(6, 24)?,
        })
    }

    /// Sends the peer an ACK with invalid sequence numbers, to which it replies with the correct ones
    /// (RFC 9293, 3.10.7.4). If this host does not know the connection, its kernel then resets it. A live
    /// connection is unaffected.
    pub(crate) fn tickle(&self) -> io::Result<()> {
        let from = self.local.ip();
        let to = self.peer.ip();
        let socket = rustix::net::socket_with(
            family(from),
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(ipproto::TCP),
        )?;
        rustix::net::bind(&socket, &SocketAddr::new(from, 0))?;
        let ports = [self.local.port(), self.peer.port()].map(u16::to_be_bytes);
        let segment = |sum: u16| {
            [
                ports.as_flattened(),
                &[0; 8],
                &BARE_ACK,
                &sum.to_be_bytes(),
                &[0; 2],
            ]
            .concat()
        };
        let segment = segment(checksum(from, to, &segment(0)));
        rustix::net::sendto(&socket, &segment, SendFlags::DONTWAIT, &SocketAddr::new(to, 0))?;
        Ok(())
    }
}

/// The pseudo-headers of IPv4 and IPv6 differ only in zeros and in order, which the sum ignores.
fn checksum(from: IpAddr, to: IpAddr, segment: &[u8]) -> u16 {
    let bytes = [
        &octets(from),
        &octets(to),
        &[0, TCP, 0, segment.len() as u8][..],
        segment,
    ]
    .concat();
    !bytes.as_chunks().0.iter().fold(0_u16, |sum, &word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(word));
        sum + u16::from(carry)
    })
}
