//! Builds a smoltcp Ethernet interface with a static IPv4 address, for `Tcp::new`. It validates the
//! addresses first, because smoltcp panics on invalid ones.

use core::net::Ipv4Addr;

use ostrakon_core::Instant;
use smoltcp::iface::{Config, Interface};
use smoltcp::phy::{Device, Medium};
use smoltcp::wire::{EthernetAddress, IpAddress, IpCidr};

use crate::Error;

/// The addresses of an Ethernet interface.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Ethernet {
    /// The NIC's MAC address.
    pub mac: [u8; 6],
    /// This controller's IP address.
    pub ip: Ipv4Addr,
    /// The length of the network prefix.
    pub prefix: u8,
    /// The default gateway.
    pub gateway: Option<Ipv4Addr>,
}

impl Ethernet {
    /// Creates the configuration. [`interface`](Self::interface) validates it.
    pub const fn new(mac: [u8; 6], ip: Ipv4Addr, prefix: u8, gateway: Option<Ipv4Addr>) -> Self {
        Self {
            mac,
            ip,
            prefix,
            gateway,
        }
    }

    /// Builds the interface for [`Tcp::new`](super::Tcp::new). `seed` must be random.
    ///
    /// # Errors
    /// If the device is not Ethernet, an address is not unicast, or the prefix exceeds 32.
    pub fn interface(&self, device: &mut impl Device, now: Instant, seed: u64) -> Result<Interface, Error> {
        let mac = EthernetAddress(self.mac);
        let is_unicast = |ip: Ipv4Addr| IpAddress::Ipv4(ip).is_unicast();
        let is_valid = device.capabilities().medium == Medium::Ethernet
            && mac.is_unicast()
            && is_unicast(self.ip)
            && self.gateway.is_none_or(is_unicast)
            && u32::from(self.prefix) <= Ipv4Addr::BITS;
        if !is_valid {
            return Err(Error::Address);
        }

        let mut config = Config::new(mac.into());
        config.random_seed = seed;
        let mut interface = Interface::new(config, device, super::time(now));

        let mut fits = true;
        interface
            .update_ip_addrs(|addrs| fits = addrs.push(IpCidr::new(self.ip.into(), self.prefix)).is_ok());
        if let Some(gateway) = self.gateway {
            fits &= interface.routes_mut().add_default_ipv4_route(gateway).is_ok();
        }
        fits.then_some(interface).ok_or(Error::Address)
    }
}
