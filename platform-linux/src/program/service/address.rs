//! An IP address of a service. The kernel removes it by itself unless it is renewed.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use rustix::io::Errno;
use rustix::net::AddressFamily;
use serde::{Deserialize, Serialize};

use super::announce::announce;
use crate::netlink::{self, Link, attribute};
use crate::program::remains::{self, Addresses};
use crate::{clock, kernel};

/// How long an address lasts without a renewal. The kernel counts whole seconds.
const LIFETIME: Duration = Duration::from_secs(2);

/// Pause between two renewals.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// This many renewals also announce the address, because an announcement may be lost.
const ANNOUNCEMENTS: u32 = 4;

/// Attribute of an address: its lifetimes.
const CACHE_INFO: u16 = 6;

/// Flag of an IPv6 address: use it at once, without a search for duplicates.
const NO_DAD: u8 = 2;

/// An address, and its network interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    prefix: u8,
    /// Name of the interface.
    pub nic: String,
}

impl Address {
    /// How long an address may stay after its last renewal.
    pub const LINGERS: Duration = Duration::from_secs(LIFETIME.as_secs() + 1);

    /// Checks what this host can know before it leads.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check(&self) -> Result<(), String> {
        Link::named(&self.nic).map_err(|error| format!("{error}; `ip link` lists them"))?;
        match Addresses::now()
            .map_err(|error| error.to_string())?
            .is_permanent(self.ip)
        {
            true => {
                Err("this host has this address permanently; expected an address that no host has".to_owned())
            }
            false => Ok(()),
        }
    }

    /// Adds or renews the address.
    pub(super) fn add(&self, announced: bool) -> io::Result<()> {
        let link = Link::named(&self.nic)?;
        let valid = LIFETIME.as_secs() as u32;
        // The host must not choose this address for its own connections. IPv4 chooses the first
        // address of a network. IPv6 avoids an address that is not preferred.
        let preferred = if self.ip.is_ipv4() { valid } else { 0 };
        let lifetimes = [preferred, valid, 0, 0].map(u32::to_ne_bytes).concat();
        let message = [self.message(&link), attribute(CACHE_INFO, &lifetimes)].concat();
        netlink::change(netlink::NEW_ADDRESS, netlink::CREATE_OR_REPLACE, &message)?;
        match announced {
            true => announce(self.ip, &link),
            false => Ok(()),
        }
    }

    /// Removes the address, if this host has it.
    pub(in crate::program) fn remove(&self) -> io::Result<()> {
        let Some(link) = Link::all()?.into_iter().find(|link| link.name == self.nic) else {
            return Ok(());
        };
        let message = self.message(&link);
        match netlink::change(netlink::DELETE_ADDRESS, 0, &message) {
            Err(errno) if errno != Errno::ADDRNOTAVAIL && Addresses::now()?.contains(self.ip) => {
                Err(errno.into())
            }
            _ => Ok(()),
        }
    }

    fn message(&self, link: &Link) -> Vec<u8> {
        let (family, flags, ip) = match self.ip {
            IpAddr::V4(ip) => (AddressFamily::INET, 0, ip.octets().to_vec()),
            IpAddr::V6(ip) => (AddressFamily::INET6, NO_DAD, ip.octets().to_vec()),
        };
        let head = [
            [family.as_raw() as u8, self.prefix, flags, 0],
            link.index.to_ne_bytes(),
        ]
        .concat();
        [
            head,
            attribute(remains::LOCAL, &ip),
            attribute(remains::ADDRESS, &ip),
        ]
        .concat()
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (network, nic) = text.split_once('@')?;
            let (ip, prefix) = network.split_once('/')?;
            let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
            let bits = if ip.is_ipv4() { 32 } else { 128 };
            let is_valid = (1..=bits).contains(&prefix) && !ip.is_unspecified() && !ip.is_multicast();
            let nic = nic.to_owned();
            is_valid.then_some(Self { ip, prefix, nic })
        };
        parse().ok_or_else(|| {
            "expected an address with its prefix, and an interface: 10.0.0.100/24@eth0".to_owned()
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.ip, self.prefix, self.nic)
    }
}

/// A thread that renews addresses until this value is dropped.
pub(in crate::program) struct Renewal(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Renewal {
    pub(in crate::program) fn start(addresses: Vec<Address>) -> io::Result<Self> {
        let (goes_on, stopped) = mpsc::channel();
        let renew = move || {
            let _ = kernel::run_before_others(kernel::Priority::Loop);
            let (mut before, mut announcements) = (clock::now(), ANNOUNCEMENTS);
            while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let now = clock::now();
                // This process was frozen, and another host may have the addresses by now. Give the
                // mount a moment to find that out.
                if clock::std_duration(now.since(std::mem::replace(&mut before, now))) >= LIFETIME {
                    continue;
                }
                for address in &addresses {
                    // Fails if the interface is gone. The host then hands the service over.
                    let _ = address.add(announcements > 0);
                }
                announcements = announcements.saturating_sub(1);
            }
        };
        let thread = thread::Builder::new().name("ostrakon-address".to_owned());
        Ok(Self(Some((goes_on, thread.spawn(renew)?))))
    }
}

impl Drop for Renewal {
    /// Returns when no renewal is under way.
    fn drop(&mut self) {
        if let Some((goes_on, thread)) = self.0.take() {
            drop(goes_on);
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_prefix_and_an_interface() {
        for text in ["10.0.0.100/24@eth0", "fd00::9/64@bond0.7"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        for text in [
            "10.0.0.1@eth0",
            "10.0.0.1/24",
            "10.0.0.1/33@eth0",
            "0.0.0.0/8@eth0",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
