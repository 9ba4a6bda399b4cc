//! Asks the kernel about interfaces and addresses, and changes addresses.
//!
//! The numbers are those of linux/netlink.h, linux/rtnetlink.h and linux/if_link.h.

use std::io;

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

/// Types of messages.
const ERROR: u16 = 2;
const DONE: u16 = 3;
const GET_LINK: u16 = 18;
pub(crate) const NEW_ADDRESS: u16 = 20;
pub(crate) const DELETE_ADDRESS: u16 = 21;
pub(crate) const GET_ADDRESS: u16 = 22;

/// Flags of requests.
const DUMP: u16 = 0x301;
pub(crate) const ACKNOWLEDGED: u16 = 0x5;
pub(crate) const CREATE_OR_REPLACE: u16 = 0x500;

/// Size of a message's header: length, type, flags, sequence number and port.
const HEAD_BYTES: usize = 16;

/// Size of a link message before its attributes: family, type, index, flags and a mask.
const LINK_BYTES: usize = 16;

/// Attributes of a link.
const HARDWARE_ADDRESS: u16 = 1;
const NAME: u16 = 3;

/// Flags of a link: it is switched on, and it has a carrier.
const UP_WITH_CARRIER: u32 = 0x1_0001;

/// The group of messages about changed links.
const LINK_CHANGES: u32 = 1;

/// A network interface.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) has_carrier: bool,
    /// `None` if the interface is not Ethernet.
    pub(crate) mac: Option<[u8; 6]>,
}

impl Link {
    pub(crate) fn all() -> io::Result<Vec<Self>> {
        let mut links = Vec::new();
        dump(GET_LINK, |message| links.extend(Self::parse(message)))?;
        Ok(links)
    }

    pub(crate) fn named(name: &str) -> io::Result<Self> {
        let link = Self::all()?.into_iter().find(|link| link.name == name);
        link.ok_or_else(|| io::Error::other(format!("this host has no network interface {name}")))
    }

    fn parse(message: &[u8]) -> Option<Self> {
        let find = |wanted| attributes(message.get(LINK_BYTES..)?).find(|&(kind, _)| kind == wanted);
        let name = find(NAME)?.1.split(|&byte| byte == 0).next()?;
        Some(Self {
            index: number(message, 4)?,
            name: String::from_utf8_lossy(name).into_owned(),
            has_carrier: number(message, 8)? & UP_WITH_CARRIER == UP_WITH_CARRIER,
            mac: find(HARDWARE_ADDRESS).and_then(|(_, mac)| mac.try_into().ok()),
        })
    }

    /// A socket that becomes readable when any link changes.
    pub(crate) fn changes() -> io::Result<OwnedFd> {
        let socket = open()?;
        rustix::net::bind(&socket, &SocketAddrNetlink::new(0, LINK_CHANGES))?;
        Ok(socket)
    }
}

fn open() -> Result<OwnedFd, Errno> {
    // No protocol means NETLINK_ROUTE.
    rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )
}

/// Requests all objects of a type, and calls `take` with each answer without its header.
pub(crate) fn dump(kind: u16, take: impl FnMut(&[u8])) -> io::Result<()> {
    Ok(request(kind, DUMP, &[0; LINK_BYTES], take)?)
}

/// Sends a request, and calls `take` with each answer without its header.
pub(crate) fn request(kind: u16, flags: u16, body: &[u8], mut take: impl FnMut(&[u8])) -> Result<(), Errno> {
    let socket = open()?;
    let length = ((HEAD_BYTES + body.len()) as u32).to_ne_bytes();
    let request = [
        &length[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
    ]
    .concat();
    rustix::net::send(&socket, &request, SendFlags::empty())?;
    let mut bytes = vec![0; 64 * 1024];
    loop {
        let receive = || rustix::net::recv(&socket, &mut bytes[..], RecvFlags::empty());
        let (length, _) = rustix::io::retry_on_intr(receive)?;
        let mut rest = &bytes[..length];
        while let Some(length) = number(rest, 0).map(|length| length as usize) {
            let (message, kind) = rest
                .get(HEAD_BYTES..length)
                .zip(half(rest, 4))
                .ok_or(Errno::BADMSG)?;
            match (kind, number(message, 0)) {
                (DONE, _) | (ERROR, Some(0)) => return Ok(()),
                (ERROR, Some(negative)) => return Err(Errno::from_raw_os_error(-(negative as i32))),
                _ => take(message),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// The type and the value of each attribute.
pub(crate) fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) = (usize::from(half(rest, 0)?), half(rest, 2)?);
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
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

pub(crate) fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn half(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}
