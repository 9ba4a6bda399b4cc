//! A service's floating IP address. It is added with a lifetime of 2 s, and a thread of the node keeps
//! renewing it. So if the node dies or freezes, the kernel removes the address by itself.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use ostrakon_linux_shim::clock;
use ostrakon_sys::address::{self, HostAddress};
use ostrakon_sys::kernel;
use ostrakon_sys::netlink::Link;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::announce::announce;

/// How long an address lasts without a renewal. The kernel counts whole seconds.
const LIFETIME: Duration = Duration::from_secs(2);

/// Pause between two renewals.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// This many renewals also announce the address, because an announcement may be lost.
const ANNOUNCEMENTS: u32 = 4;

/// An address, and its network interface.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    prefix: u8,
    /// Name of the interface.
    pub nic: String,
    /// How long the interface may be without a carrier.
    #[serde(default)]
    pub carrier_delay: Duration,
}

impl Address {
    /// How long an address may stay after its last renewal.
    pub const LINGERS: Duration = Duration::from_secs(LIFETIME.as_secs() + 1);

    /// The default of `carrier_delay`.
    pub const CARRIER_DELAY: Duration = Duration::from_secs(2);

    /// Parses `IP/PREFIX@INTERFACE`.
    fn parse(text: &str) -> Option<Self> {
        let (network, nic) = text.split_once('@')?;
        let (ip, prefix) = network.split_once('/')?;
        let ip: IpAddr = ip.parse().ok()?;
        let prefix: u8 = prefix.parse().ok()?;

        let bits = if ip.is_ipv4() { 32 } else { 128 };
        let is_valid = (1..=bits).contains(&prefix) && !ip.is_unspecified() && !ip.is_multicast();
        let nic = nic.to_owned();
        is_valid.then_some(Self {
            ip,
            prefix,
            nic,
            carrier_delay: Self::CARRIER_DELAY,
        })
    }

    /// Checks that the interface exists, and that the address is not one of the host's own.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check(&self) -> Result<(), String> {
        Link::named(&self.nic).map_err(|error| format!("{error}; `ip link` lists them"))?;
        self.refuse_address_of_host().map_err(|error| error.to_string())
    }

    fn on_this_host(&self) -> io::Result<impl Iterator<Item = HostAddress>> {
        Ok(HostAddress::all()?
            .into_iter()
            .filter(|found| found.ip == self.ip))
    }

    fn refuse_address_of_host(&self) -> io::Result<()> {
        // Behind a load balancer, each host has the address on its loopback, with the scope "host".
        let interface = Link::named(&self.nic)?.index;
        let mut existing = self
            .on_this_host()?
            .filter(|found| found.is_global() || found.interface == interface);
        let how = match existing.find(belongs_to_host) {
            None => return Ok(()),
            Some(found) if found.is_permanent() => "permanently",
            Some(_) => "from DHCP or a router",
        };
        Err(io::Error::other(format!(
            "this host already has this address {how}; a floating IP must not be assigned to any host"
        )))
    }

    /// Adds and announces the address, unless it is one of the host's own.
    pub(super) fn add(&self) -> io::Result<()> {
        self.refuse_address_of_host()?;
        self.renew(true)
    }

    fn renew(&self, announced: bool) -> io::Result<()> {
        let link = Link::named(&self.nic)?;
        self.protect_secondaries(&link)?;

        // The host must not choose this address for its own connections. IPv4 chooses the first
        // address of a network. IPv6 avoids an address that is not preferred.
        if self.is_before_address_of_host() {
            self.delete()?;
        }

        let preferred = if self.ip.is_ipv4() {
            LIFETIME
        } else {
            Duration::ZERO
        };
        address::add(&link, self.ip, self.prefix, preferred, LIFETIME)?;
        if announced {
            announce(self.ip, &link)
        } else {
            Ok(())
        }
    }

    /// Whether this address has become the subnet's primary, ahead of the host's own, as after a network
    /// restart.
    fn is_before_address_of_host(&self) -> bool {
        let all = HostAddress::all().unwrap_or_default();
        let mut own = all.iter().filter(|found| found.ip == self.ip);
        own.any(|own| {
            all.iter()
                .any(|other| belongs_to_host(other) && own.is_primary_of(other))
        })
    }

    /// Sets `promote_secondaries`. Without it, when a primary IPv4 address is removed or expires, the
    /// kernel removes the subnet's other addresses too.
    fn protect_secondaries(&self, link: &Link) -> Result<(), Errno> {
        if self.ip.is_ipv4() {
            link.promote_secondaries()
        } else {
            Ok(())
        }
    }

    /// Removes the address, if a service has added it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        if self.on_this_host()?.all(|found| belongs_to_host(&found)) {
            Ok(())
        } else {
            self.delete()
        }
    }

    fn delete(&self) -> io::Result<()> {
        let Some(link) = Link::all()?.into_iter().find(|link| link.name == self.nic) else {
            return Ok(());
        };

        let deleted = self
            .protect_secondaries(&link)
            .and_then(|()| address::delete(&link, self.ip, self.prefix));
        if let Err(errno) = deleted
            && errno != Errno::ADDRNOTAVAIL
            && self.on_this_host()?.next().is_some()
        {
            return Err(errno.into());
        }
        Ok(())
    }
}

/// Whether this is one of the host's own addresses. A floating IP is recognized by its short lifetime.
fn belongs_to_host(address: &HostAddress) -> bool {
    address.lifetime > LIFETIME
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or_else(|| {
            "expected an address with its prefix, and an interface: 10.0.0.100/24@eth0. In a service file: \
             ip = \"10.0.0.100/24\" and nic = \"eth0\""
                .to_owned()
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.ip, self.prefix, self.nic)
    }
}

/// A thread that renews addresses until this value is dropped, and then removes them.
pub(crate) struct Renewal(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Renewal {
    pub(crate) fn start(addresses: Vec<Address>) -> io::Result<Self> {
        let (keep_running, stopped) = mpsc::channel();
        let renew = move || renew_until_stopped(&addresses, &stopped);
        let thread = thread::Builder::new().name("ostrakon-address".to_owned());
        Ok(Self(Some((keep_running, thread.spawn(renew)?))))
    }
}

/// Renews the addresses until the sender of `stopped` is dropped, and then removes them.
fn renew_until_stopped(addresses: &[Address], stopped: &mpsc::Receiver<()>) {
    let _ = kernel::set_realtime_priority(kernel::Priority::Loop);

    let mut before = clock::now();
    let mut announcements = ANNOUNCEMENTS;
    while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = clock::now();
        // This process was frozen, and another host may own the addresses by now. Skip one
        // renewal, to give the node time to find out.
        if clock::std_duration(now.since(std::mem::replace(&mut before, now))) >= LIFETIME {
            continue;
        }

        for address in addresses {
            // Fails if the interface is gone. The host then hands the service over.
            let _ = address.renew(announcements > 0);
        }
        announcements = announcements.saturating_sub(1);
    }

    // These are the service's, even if somebody has just made them permanent.
    for address in addresses {
        // `Address::remove` tries again, and reports a failure.
        let _ = address.delete();
    }
}

impl Drop for Renewal {
    /// Waits until the thread has stopped renewing, and has tried to remove the addresses.
    fn drop(&mut self) {
        if let Some((keep_running, thread)) = self.0.take() {
            drop(keep_running);
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_needs_a_prefix_and_an_interface() {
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

    fn ip(words: &str) -> String {
        ostrakon_harness::processes::run("ip", &words.split(' ').collect::<Vec<_>>()).unwrap()
    }

    /// Runs a test in its own network namespace, with the kernel's default for secondary addresses.
    fn in_own_network(test: fn(Address)) {
        let body = move || {
            if let Err(why) = kernel::unshare(rustix::thread::UnshareFlags::NEWNET) {
                return ostrakon_harness::skipped::note("addresses of a host", &why.to_string());
            }
            for nic in ["all", "default"] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{nic}/promote_secondaries"), "0").unwrap();
            }
            ip("link add eth0 up type veth peer name switch");
            ip("link set switch up");
            test("10.0.0.100/24@eth0".parse().unwrap());
        };
        thread::spawn(body).join().unwrap();
    }

    fn addresses() -> Vec<String> {
        let all = HostAddress::all().unwrap().into_iter().map(|found| found.ip);
        all.filter(IpAddr::is_ipv4).map(|ip| ip.to_string()).collect()
    }

    #[test]
    #[ignore = "needs root"]
    fn host_address_survives_removal_of_service_address() {
        in_own_network(|floating| {
            floating.add().unwrap();
            ip("address add 10.0.0.1/24 dev eth0");
            for _ in (0..600).take_while(|_| addresses().len() == 2) {
                thread::sleep(Duration::from_millis(50));
            }
            assert_eq!(addresses(), ["10.0.0.1"]);
        });
        in_own_network(|floating| {
            floating.add().unwrap();
            ip("address add 10.0.0.1/24 dev eth0");
            floating.remove().unwrap();
            assert_eq!(addresses(), ["10.0.0.1"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn renewal_restores_host_address_as_primary() {
        in_own_network(|floating| {
            floating.add().unwrap();
            ip("address add 10.0.0.1/24 dev eth0");
            floating.renew(false).unwrap();
            assert_eq!(addresses(), ["10.0.0.1", "10.0.0.100"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn existing_host_address_is_not_added_or_removed() {
        in_own_network(|floating| {
            for (time, how) in [("forever", "permanently"), ("3600", "DHCP")] {
                ip(&format!(
                    "address replace 10.0.0.100/24 dev eth0 valid_lft {time} preferred_lft {time}"
                ));
                assert!(floating.check().unwrap_err().contains(how));
                assert!(floating.add().is_err());
                floating.remove().unwrap();
                assert_eq!(addresses(), ["10.0.0.100"]);
            }
        });
    }
}
