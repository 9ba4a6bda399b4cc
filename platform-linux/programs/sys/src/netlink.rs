//! A minimal blocking netlink client, on which `address` and `tcp` are built. It also lists network
//! interfaces, and subscribes to their changes.
//!
//! The constants are from linux/netlink.h, linux/rtnetlink.h and linux/if_link.h.

use std::io;
use std::time::Duration;

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::netlink::{SOCK_DIAG, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// The protocol for interfaces and addresses.
const ROUTE: Option<Protocol> = None;

/// Types of messages.
const ERROR: u16 = 2;
const DONE: u16 = 3;
const GET_LINK: u16 = 18;
const SET_LINK: u16 = 19;
pub(crate) const NEW_ADDRESS: u16 = 20;
pub(crate) const DELETE_ADDRESS: u16 = 21;
pub(crate) const GET_ADDRESS: u16 = 22;
const SOCKETS_BY_FAMILY: u16 = 20;

/// Flags of requests.
const DUMP: u16 = 0x301;
const ACKNOWLEDGED: u16 = 0x5;
pub(crate) const CREATE_OR_REPLACE: u16 = 0x500;

/// `NLM_F_DUMP_INTR`: the objects changed during the dump, so some may be missing.
const INTERRUPTED: u16 = 0x10;

/// How often an interrupted dump is tried, and the pause between two tries.
const DUMP_TRIES_MAX: usize = 100;
const DUMP_PAUSE: Duration = Duration::from_millis(5);

/// Size of a message's header: length, type, flags, sequence number and port.
const HEADER_BYTES: usize = 16;

/// Size of a link message before its attributes: family, type, index, flags and a mask.
const LINK_BYTES: usize = 16;

/// Attributes of a link.
const HARDWARE_ADDRESS: u16 = 1;
const NAME: u16 = 3;

/// The nested attributes that lead to the IPv4 settings of a link: `IFLA_AF_SPEC`, `AF_INET` and
/// `IFLA_INET_CONF`.
const IPV4_SETTINGS: [u16; 3] = [26, 2, 1];

/// `IPV4_DEVCONF_PROMOTE_SECONDARIES` of linux/ip.h, whose settings count from 1.
const PROMOTE_SECONDARIES: u16 = 20;

/// Masks the flag bits out of an attribute's type.
const TYPE_MASK: u16 = 0x3fff;

/// `IFF_UP | IFF_LOWER_UP`.
const UP_WITH_CARRIER: u32 = 0x1_0001;

/// The multicast group for link changes.
const LINK_CHANGES: u32 = 1;

/// The multicast groups for IPv4 and IPv6 address changes.
const ADDRESS_CHANGES: u32 = 0x10 | 0x100;

/// A network interface.
#[derive(Debug)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub has_carrier: bool,
    /// `None` if the interface is not Ethernet.
    pub mac: Option<[u8; 6]>,
    promotes_secondaries: bool,
}

impl Link {
    pub fn all() -> io::Result<Vec<Self>> {
        Ok(dump(GET_LINK)?
            .iter()
            .filter_map(|message| Self::parse(message))
            .collect())
    }

    pub fn named(name: &str) -> io::Result<Self> {
        let link = Self::all()?.into_iter().find(|link| link.name == name);
        link.ok_or_else(|| io::Error::other(format!("this host has no network interface {name}")))
    }

    fn parse(message: &[u8]) -> Option<Self> {
        let attributes = message.get(LINK_BYTES..)?;
        let name = find_attribute(attributes, NAME)?
            .split(|&byte| byte == 0)
            .next()?;
        let settings = IPV4_SETTINGS.into_iter().try_fold(attributes, find_attribute);
        // The kernel reports the settings as an array of `u32`, in which setting 1 has index 0.
        let promotes = settings.and_then(|all| u32_at(all, 4 * usize::from(PROMOTE_SECONDARIES - 1)));

        Some(Self {
            index: u32_at(message, 4)?,
            name: String::from_utf8_lossy(name).into_owned(),
            has_carrier: u32_at(message, 8)? & UP_WITH_CARRIER == UP_WITH_CARRIER,
            mac: find_attribute(attributes, HARDWARE_ADDRESS).and_then(|mac| mac.try_into().ok()),
            promotes_secondaries: promotes.is_some_and(|value| value != 0),
        })
    }

    /// Makes the kernel keep a subnet's secondary IPv4 addresses when its primary is removed. Unlike the
    /// sysctl, this works where `/proc/sys` is read-only.
    pub fn promote_secondaries(&self) -> Result<(), Errno> {
        if self.promotes_secondaries {
            return Ok(());
        }

        let on = attribute(PROMOTE_SECONDARIES, &1_u32.to_ne_bytes());
        let nested = IPV4_SETTINGS
            .iter()
            .rfold(on, |inner, &kind| attribute(kind, &inner));
        let head = [0, self.index, 0, 0].map(u32::to_ne_bytes);
        change(SET_LINK, 0, &[head.concat(), nested].concat())
    }
}

/// A socket that becomes readable when any link or address changes.
pub fn changes_of_links_and_addresses() -> io::Result<OwnedFd> {
    let socket = open(ROUTE)?;
    rustix::net::bind(
        &socket,
        &SocketAddrNetlink::new(0, LINK_CHANGES | ADDRESS_CHANGES),
    )?;
    Ok(socket)
}

/// The reply messages to one request, without their headers.
type Replies = Vec<Vec<u8>>;

fn open(protocol: Option<Protocol>) -> Result<OwnedFd, Errno> {
    rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        protocol,
    )
}

/// Requests all objects of a type. The result is complete, or an error.
pub(crate) fn dump(kind: u16) -> io::Result<Replies> {
    repeat_if_interrupted(|| exchange(ROUTE, kind, DUMP, &[0; LINK_BYTES]))
}

/// Requests the sockets that match a request of linux/inet_diag.h.
pub(crate) fn dump_sockets(request: &[u8]) -> io::Result<Replies> {
    repeat_if_interrupted(|| exchange(Some(SOCK_DIAG), SOCKETS_BY_FAMILY, DUMP, request))
}

/// Requests the one socket that such a request identifies.
pub(crate) fn find_socket(request: &[u8]) -> Result<Replies, Errno> {
    exchange(Some(SOCK_DIAG), SOCKETS_BY_FAMILY, ACKNOWLEDGED, request)
}

fn repeat_if_interrupted(mut dump: impl FnMut() -> Result<Replies, Errno>) -> io::Result<Replies> {
    for _ in 0..DUMP_TRIES_MAX {
        match dump() {
            Err(Errno::INTR) => std::thread::sleep(DUMP_PAUSE),
            result => return Ok(result?),
        }
    }
    Err(io::Error::other(
        "this host's network configuration kept changing while it was being read",
    ))
}

/// Requests a change, and waits for its result.
pub(crate) fn change(kind: u16, flags: u16, body: &[u8]) -> Result<(), Errno> {
    exchange(ROUTE, kind, ACKNOWLEDGED | flags, body).map(drop)
}

fn exchange(protocol: Option<Protocol>, kind: u16, flags: u16, body: &[u8]) -> Result<Replies, Errno> {
    let socket = open(protocol)?;
    rustix::net::send(&socket, &message(kind, flags, body), SendFlags::empty())?;

    let mut bytes = vec![0; 64 * 1024];
    let mut replies = Vec::new();
    loop {
        // With `TRUNC`, the kernel returns the datagram's full length, which reveals a truncated one.
        let receive = || rustix::net::recv(&socket, &mut bytes[..], RecvFlags::TRUNC);
        let (_, length) = rustix::io::retry_on_intr(receive)?;
        if parse_replies(bytes.get(..length).ok_or(Errno::MSGSIZE)?, &mut replies)? {
            return Ok(replies);
        }
    }
}

fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    [
        &length[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
    ]
    .concat()
}

/// Appends one datagram's messages to `replies`. Returns whether the response is complete.
fn parse_replies(mut rest: &[u8], replies: &mut Replies) -> Result<bool, Errno> {
    while let Some(length) = u32_at(rest, 0).map(|length| length as usize) {
        let body = rest.get(HEADER_BYTES..length).ok_or(Errno::BADMSG)?;
        if u16_at(rest, 6).is_some_and(|flags| flags & INTERRUPTED != 0) {
            return Err(Errno::INTR);
        }

        // A dump that fails half-way has its error in the last message.
        // Both final messages begin with a negated errno. An `ERROR` with 0 is the acknowledgement.
        match (u16_at(rest, 4), u32_at(body, 0).map(u32::cast_signed)) {
            (Some(DONE | ERROR), Some(error @ ..0)) => return Err(Errno::from_raw_os_error(-error)),
            (Some(DONE | ERROR), _) => return Ok(true),
            _ => replies.push(body.to_vec()),
        }
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

/// The value of the first attribute of this type.
pub(crate) fn find_attribute(mut rest: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16_at(rest, 0)?);
        let value = rest.get(4..length)?;
        if u16_at(rest, 2)? & TYPE_MASK == kind {
            return Some(value);
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}

/// Encodes an attribute. The length of the value must be a multiple of four.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [
        &(4 + value.len() as u16).to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        value,
    ]
    .concat()
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A dump in which the kernel answers each try with the next of these datagrams.
    fn dump_of(datagrams: &[Vec<u8>]) -> io::Result<Replies> {
        let mut datagrams = datagrams.iter().cycle();
        repeat_if_interrupted(|| {
            let mut answers = Vec::new();
            assert!(parse_replies(datagrams.next().unwrap(), &mut answers)?);
            Ok(answers)
        })
    }

    fn datagram(body: &[u8; 4], flags: [u16; 2], error: i32) -> Vec<u8> {
        [
            message(NEW_ADDRESS, flags[0], body),
            message(DONE, flags[1], &error.to_ne_bytes()),
        ]
        .concat()
    }

    #[test]
    fn interrupted_dump_is_discarded_and_repeated() {
        let tries = [
            datagram(b"torn", [INTERRUPTED, 0], 0),
            datagram(b"torn", [0, INTERRUPTED], 0),
            datagram(b"good", [0, 0], 0),
        ];
        assert_eq!(dump_of(&tries).unwrap(), [b"good"]);
        assert!(
            dump_of(&tries[..1])
                .unwrap_err()
                .to_string()
                .contains("kept changing")
        );
    }

    #[test]
    fn dump_that_ends_with_an_error_is_not_complete() {
        let error = dump_of(&[datagram(b"half", [0, 0], -libc::EMSGSIZE)]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EMSGSIZE));
    }
}
