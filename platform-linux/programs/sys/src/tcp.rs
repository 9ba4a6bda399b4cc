//! Lists this host's TCP connections and their owners, and sends *tickle ACKs*, which make a former leader's
//! clients reconnect promptly after a failover. The constants are from linux/inet_diag.h.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use super::address::{family, from_octets, octets};
use super::netlink;

/// The states in which the peer may still be waiting: `ESTABLISHED`, `FIN_WAIT1`, `CLOSE_WAIT`,
/// `LAST_ACK` and `CLOSING`.
const OPEN_STATES: u32 = 1 << 1 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << 11;

/// Size of `inet_diag_sockid`, which is empty in a request for all sockets.
const SOCKET_ID_BYTES: usize = 48;

const TCP: u8 = 6;
const ESTABLISHED: u8 = 1;

/// The index of `lo`. A lookup with it finds unbound sockets too.
const LOOPBACK_INTERFACE: u32 = 1;

/// `INET_DIAG_NOCOOKIE`: the addresses alone identify the socket.
const NO_COOKIE: [u8; 8] = [0xff; 8];

/// Offsets in `inet_diag_msg`.
const LOCAL_PORT_AT: usize = 4;
const PEER_PORT_AT: usize = 6;
const LOCAL_IP_AT: usize = 8;
const PEER_IP_AT: usize = 24;
const UID_AT: usize = 64;
const INODE_AT: usize = 68;

/// The TCP header fields after the sequence numbers: a data offset of 5, the ACK flag, and a window.
const BARE_ACK: [u8; 4] = [0x50, 0x10, 0x04, 0];

/// The two ends of a connection, which have the same family.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Connection {
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

impl Connection {
    pub fn all() -> io::Result<Vec<Self>> {
        let all = Self::all_with_owners()?;
        Ok(all.into_iter().map(|(connection, _)| connection).collect())
    }

    /// Each connection with its owner.
    pub fn all_with_owners() -> io::Result<Vec<(Self, Option<u32>)>> {
        let mut all = Vec::new();
        for family in [AddressFamily::INET, AddressFamily::INET6] {
            let messages = netlink::dump_sockets(&request(family, &[0; SOCKET_ID_BYTES]))?;
            all.extend(
                messages
                    .iter()
                    .filter_map(|message| Some((Self::parse(message)?, parse_owner(message)))),
            );
        }
        Ok(all)
    }

    /// The UID of the socket at the local end of a loopback connection. `None` unless that socket is
    /// established, and a process has it open.
    pub(crate) fn owner(&self) -> io::Result<Option<u32>> {
        let padded = |end: SocketAddr| {
            let mut bytes = octets(end.ip());
            bytes.resize(16, 0);
            bytes
        };
        let id = [
            &self.local.port().to_be_bytes()[..],
            &self.peer.port().to_be_bytes(),
            &padded(self.local),
            &padded(self.peer),
            &LOOPBACK_INTERFACE.to_ne_bytes(),
            &NO_COOKIE,
        ];

        match netlink::find_socket(&request(family(self.local.ip()), &id.concat())) {
            Ok(messages) => Ok(messages.first().and_then(|message| parse_owner(message))),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    fn parse(message: &[u8]) -> Option<Self> {
        Some(Self {
            local: parse_end(message, LOCAL_PORT_AT, LOCAL_IP_AT)?,
            peer: parse_end(message, PEER_PORT_AT, PEER_IP_AT)?,
        })
    }

    /// Sends the peer an ACK with invalid sequence numbers, to which it replies with the correct ones
    /// (RFC 9293, 3.10.7.4). If this host does not know the connection, its kernel then resets it. A live
    /// connection is unaffected.
    pub fn tickle(&self) -> io::Result<()> {
        let from = self.local.ip();
        let to = self.peer.ip();
        let socket = rustix::net::socket_with(
            family(from),
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(ipproto::TCP),
        )?;
        rustix::net::bind(&socket, &SocketAddr::new(from, 0))?;

        // The checksum covers the segment with a zero in its place.
        let segment = self.bare_ack(checksum(from, to, &self.bare_ack(0)));
        rustix::net::sendto(&socket, &segment, SendFlags::DONTWAIT, &SocketAddr::new(to, 0))?;
        Ok(())
    }

    /// A TCP header with this checksum, in which both sequence numbers and the urgent pointer are zero.
    fn bare_ack(&self, sum: u16) -> Vec<u8> {
        let ports = [self.local.port(), self.peer.port()].map(u16::to_be_bytes);
        [
            ports.as_flattened(),
            &[0; 8],
            &BARE_ACK,
            &sum.to_be_bytes(),
            &[0; 2],
        ]
        .concat()
    }
}

fn request(family: AddressFamily, socket_id: &[u8]) -> Vec<u8> {
    [
        &[family.as_raw() as u8, TCP, 0, 0][..],
        &OPEN_STATES.to_ne_bytes(),
        socket_id,
    ]
    .concat()
}

fn parse_end(message: &[u8], port_at: usize, ip_at: usize) -> Option<SocketAddr> {
    let is_ipv4 = u16::from(*message.first()?) == AddressFamily::INET.as_raw();
    let length = if is_ipv4 { 4 } else { 16 };

    // A dual-stack socket reports IPv4-mapped IPv6 addresses.
    let ip = from_octets(message.get(ip_at..ip_at + length)?)?.to_canonical();
    let port = u16::from_be_bytes(*message.get(port_at..)?.first_chunk()?);
    Some(SocketAddr::new(ip, port))
}

/// The kernel shows a closed socket as root's, and answers with a listener if the connection is gone.
fn parse_owner(message: &[u8]) -> Option<u32> {
    if *message.get(1)? != ESTABLISHED || netlink::u32_at(message, INODE_AT)? == 0 {
        return None;
    }
    netlink::u32_at(message, UID_AT)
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

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// A client's socket, the server's, and the connection as the client sees it.
    fn connect(listener: &TcpListener) -> (TcpStream, TcpStream, Connection) {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (server, local) = listener.accept().unwrap();
        let peer = server.local_addr().unwrap();
        (client, server, Connection { local, peer })
    }

    #[test]
    fn socket_has_an_owner_only_until_it_is_closed() {
        let own = rustix::process::geteuid().as_raw();
        let ipv4 = TcpListener::bind("127.0.0.1:0").unwrap();
        for listener in std::iter::once(ipv4).chain(TcpListener::bind("[::1]:0")) {
            let (client, _server, connection) = connect(&listener);
            assert_eq!(connection.owner().unwrap(), Some(own));
            let all = Connection::all_with_owners().unwrap();
            assert!(all.contains(&(connection, Some(own))));

            // A child process of another test may briefly keep a descriptor open.
            client.shutdown(std::net::Shutdown::Both).unwrap();
            drop(client);
            assert_eq!(connection.owner().unwrap(), None);
        }
    }

    #[test]
    fn listener_does_not_stand_in_for_a_missing_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connection = Connection {
            local: listener.local_addr().unwrap(),
            peer: "127.0.0.1:1".parse().unwrap(),
        };
        assert_eq!(connection.owner().unwrap(), None);
    }
}
