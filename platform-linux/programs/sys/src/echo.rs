//! Non-blocking ICMP echo (ping) to one address, for the network health checks. See RFC 792 and RFC 4443.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ostrakon_linux_shim::entropy;
use rustix::fd::OwnedFd;
use rustix::net::{RecvFlags, SendFlags, SocketFlags, SocketType, ipproto};

use super::address::family;

/// Type, code, checksum, identifier and sequence number.
const HEADER_BYTES: usize = 8;

/// Limits the packets read per poll, because a raw socket receives all of the host's ICMP traffic.
const PACKETS_MAX: usize = 1_024;

/// A socket that never blocks.
#[derive(Debug)]
pub struct Echo {
    pub to: IpAddr,
    socket: OwnedFd,
    /// Whether a packet begins with its IP header.
    has_ip_header: bool,
    /// A random payload, which distinguishes our replies from other packets.
    token: [u8; 16],
    sent: u16,
}

impl Echo {
    /// Needs `CAP_NET_RAW`, or a group within `net.ipv4.ping_group_range`.
    pub fn open(to: IpAddr) -> io::Result<Self> {
        let to = to.to_canonical();
        let protocol = if to.is_ipv4() {
            ipproto::ICMP
        } else {
            ipproto::ICMPV6
        };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let open = |kind| rustix::net::socket_with(family(to), kind, flags, Some(protocol));
        let (socket, is_raw) = match open(SocketType::DGRAM) {
            Ok(socket) => (socket, false),
            Err(_) => (open(SocketType::RAW)?, true),
        };

        Ok(Self {
            to,
            socket,
            has_ip_header: is_raw && to.is_ipv4(),
            token: entropy::bytes(),
            sent: 0,
        })
    }

    /// The ICMP types of echo request and echo reply.
    const fn types(&self) -> (u8, u8) {
        if self.to.is_ipv4() { (8, 0) } else { (128, 129) }
    }

    /// Sends a ping. Errors are ignored, and appear as a missing reply.
    pub fn send(&mut self) {
        self.sent = self.sent.wrapping_add(1);
        let head = [self.types().0, 0, 0, 0, self.token[0], self.token[1]];
        let mut packet = [&head[..], &self.sent.to_be_bytes(), &self.token].concat();
        // For IPv6, the kernel overwrites this checksum.
        let sum = checksum(&packet);
        packet[2..4].copy_from_slice(&sum.to_be_bytes());

        let _ = rustix::net::sendto(
            &self.socket,
            &packet,
            SendFlags::empty(),
            &SocketAddr::new(self.to, 0),
        );
    }

    /// Whether any reply has arrived since the last call.
    pub fn has_reply(&self) -> bool {
        let mut packet = [0; 128];
        let mut found = false;
        for _ in 0..PACKETS_MAX {
            let Ok((length, _)) = rustix::net::recv(&self.socket, &mut packet, RecvFlags::empty()) else {
                break;
            };

            let start = if self.has_ip_header {
                4 * usize::from(packet[0] & 0xf)
            } else {
                0
            };
            let message = packet.get(start..length).unwrap_or_default();
            found |=
                message.first() == Some(&self.types().1) && message.get(HEADER_BYTES..) == Some(&self.token);
        }
        found
    }
}

/// The checksum of RFC 1071, for a short packet of an even length.
fn checksum(packet: &[u8]) -> u16 {
    let words = packet
        .as_chunks()
        .0
        .iter()
        .map(|&word| u32::from(u16::from_be_bytes(word)));
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    !fold(fold(words.sum())) as u16
}

#[cfg(test)]
mod tests {
    #[test]
    fn checksum_folds_carry_bits() {
        assert_eq!(super::checksum(&[0xff, 0xff, 0x80, 0x00, 0x80, 0x01]), !0x0002);
    }
}
