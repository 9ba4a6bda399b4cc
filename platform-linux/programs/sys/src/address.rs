//! Lists, adds and removes this host's IP addresses over netlink, for floating service addresses and
//! network checks. The constants are from linux/if_addr.h.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::AddressFamily;

use super::netlink::{self, Link, attribute, u32_at};

/// Size of an address message before its attributes: family, prefix length, flags, scope and
/// interface.
const ADDRESS_BYTES: usize = 8;

/// `IFA_*` attributes. On a point-to-point link `ADDRESS` is the peer's, while `LOCAL` is always ours.
/// `PROTOCOL` (Linux 5.18 and later) records who added the address.
const ADDRESS: u16 = 1;
const LOCAL: u16 = 2;
const LIFETIMES: u16 = 6;
const FLAGS: u16 = 8;
const PROTOCOL: u16 = 11;

/// Flag of an IPv4 address that is not the first of its network on its interface.
const SECONDARY: u32 = 1;

/// IPv6 flag: skip duplicate address detection, so that the address is usable immediately.
const NO_DAD: u8 = 2;

/// Flag of an address that does not expire.
const PERMANENT: u32 = 0x80;

/// Flag of an address from which the kernel derives temporary (privacy) addresses. Network managers set
/// it for addresses from router advertisements.
const MANAGES_TEMPORARY: u32 = 0x100;

/// Flag: the kernel adds no route for the network of this address.
const NO_PREFIX_ROUTE: u32 = 0x200;

/// Value of `PROTOCOL`: the address is from a router advertisement.
const ROUTER_ADVERTISEMENT: u8 = 2;

/// An address of an interface.
#[derive(Clone, Copy, Debug)]
pub struct HostAddress {
    pub interface: u32,
    pub ip: IpAddr,
    /// The time until the kernel removes the address. More than a century for a permanent one.
    pub lifetime: Duration,
    prefix: u8,
    scope: u8,
    flags: u32,
    protocol: Option<u8>,
}

impl HostAddress {
    pub fn all() -> io::Result<Vec<Self>> {
        let messages = netlink::dump(netlink::GET_ADDRESS)?;
        Ok(messages
            .iter()
            .filter_map(|message| Self::parse(message))
            .collect())
    }

    fn parse(message: &[u8]) -> Option<Self> {
        let (&[_, prefix, flags, scope, ..], attributes) = message.split_first_chunk::<ADDRESS_BYTES>()?;
        let find = |kind| netlink::find_attribute(attributes, kind);
        // `ifa_cacheinfo` begins with the preferred lifetime, and the valid lifetime follows at offset 4.
        let seconds = find(LIFETIMES).and_then(|lifetimes| u32_at(lifetimes, 4));
        Some(Self {
            interface: u32_at(message, 4)?,
            ip: from_octets(find(LOCAL).or(find(ADDRESS))?)?,
            lifetime: Duration::from_secs(seconds.unwrap_or(u32::MAX).into()),
            prefix,
            scope,
            // The header has only the low 8 flag bits. The attribute, if present, has all 32.
            flags: find(FLAGS).map_or(Some(flags.into()), |all| u32_at(all, 0))?,
            protocol: find(PROTOCOL).and_then(|value| value.first().copied()),
        })
    }

    pub const fn is_permanent(&self) -> bool {
        self.flags & PERMANENT != 0
    }

    pub const fn is_global(&self) -> bool {
        self.scope == 0
    }

    /// Whether the address is from a router advertisement.
    pub(crate) fn is_advertised(&self) -> bool {
        // This flag is the only sign that NetworkManager made the address from an advertisement.
        let managed = self.flags & NO_PREFIX_ROUTE != 0 && self.ip.is_ipv6();
        managed || self.flags & MANAGES_TEMPORARY != 0 || self.protocol == Some(ROUTER_ADVERTISEMENT)
    }

    /// Whether this is a primary IPv4 address, and `other` a secondary in the same subnet.
    pub fn is_primary_of(&self, other: &Self) -> bool {
        let (IpAddr::V4(own), IpAddr::V4(theirs)) = (self.ip, other.ip) else {
            return false;
        };
        (self.interface, self.prefix) == (other.interface, other.prefix)
            && (own.to_bits() ^ theirs.to_bits()).leading_zeros() >= self.prefix.into()
            && (self.flags & SECONDARY, other.flags & SECONDARY) == (0, SECONDARY)
    }
}

/// Adds an address, or replaces its lifetimes. The kernel counts whole seconds.
pub fn add(link: &Link, ip: IpAddr, prefix: u8, preferred: Duration, valid: Duration) -> Result<(), Errno> {
    let lifetimes = [preferred.as_secs() as u32, valid.as_secs() as u32, 0, 0].map(u32::to_ne_bytes);
    let message = [
        message(link, ip, prefix),
        attribute(LIFETIMES, lifetimes.as_flattened()),
    ];
    netlink::change(
        netlink::NEW_ADDRESS,
        netlink::CREATE_OR_REPLACE,
        &message.concat(),
    )
}

pub fn delete(link: &Link, ip: IpAddr, prefix: u8) -> Result<(), Errno> {
    netlink::change(netlink::DELETE_ADDRESS, 0, &message(link, ip, prefix))
}

fn message(link: &Link, ip: IpAddr, prefix: u8) -> Vec<u8> {
    let flags = if ip.is_ipv6() { NO_DAD } else { 0 };
    let head = [
        [family(ip).as_raw() as u8, prefix, flags, 0],
        link.index.to_ne_bytes(),
    ];
    [
        head.concat(),
        attribute(LOCAL, &octets(ip)),
        attribute(ADDRESS, &octets(ip)),
    ]
    .concat()
}

pub(crate) const fn family(ip: IpAddr) -> AddressFamily {
    if ip.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    }
}

pub fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

pub fn from_octets(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn router_advertised_address_is_not_permanent() {
        let own = [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        let message = |flags: u32, protocol: u8| {
            let interface = 7_u32.to_ne_bytes();
            let mut message = [&[10, 64, flags as u8, 0][..], &interface].concat();
            for (kind, value) in [
                (ADDRESS, &own[..]),
                (FLAGS, &flags.to_ne_bytes()),
                (PROTOCOL, &[protocol, 0, 0, 0]),
            ] {
                // The padding after one byte is not part of the value's length.
                let length = if kind == PROTOCOL {
                    5
                } else {
                    4 + value.len() as u16
                };
                message.extend([length.to_ne_bytes(), kind.to_ne_bytes()].concat());
                message.extend(value);
            }
            message
        };
        for (flags, protocol, counts) in [
            (PERMANENT, 0, true),
            (PERMANENT | NO_PREFIX_ROUTE, 0, false),
            (PERMANENT | NO_PREFIX_ROUTE | MANAGES_TEMPORARY, 0, false),
            (PERMANENT, ROUTER_ADVERTISEMENT, false),
            (0, 0, false),
        ] {
            let found = HostAddress::parse(&message(flags, protocol)).unwrap();
            assert_eq!((found.interface, found.ip), (7, IpAddr::from(own)));
            assert_eq!(
                found.is_permanent() && !found.is_advertised(),
                counts,
                "{flags:#x} {protocol}"
            );
        }
    }
}
