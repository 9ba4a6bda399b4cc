//! IP address conflict detection: probes by ARP or neighbour solicitation whether another machine answers
//! for one of the service's floating IPs.
//!
//! A conflict is only a warning. A switch or a cloud may answer on this host's behalf, and a failover
//! would not resolve it.

use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};
use std::{io, thread};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::kernel;
use ostrakon_sys::netlink::Link;
use rustix::fd::OwnedFd;
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use super::Address;
use super::announce::{ADVERTISEMENT, ARP_REQUEST, TARGET_OPTION, send_to_neighbours};

/// How long an answer is waited for.
const ANSWER_TIME: Duration = Duration::from_millis(300);

/// The probe interval doubles from the minimum to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The start of a neighbour solicitation, and of its option "source link-layer address" (RFC 4861).
const SOLICITATION: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
const SOURCE_OPTION: [u8; 2] = [1, 1];

/// The solicited-node multicast prefix, which the low 24 bits of an address complete.
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

type Mac = [u8; 6];

/// Logs when a conflict appears or ends, for as long as this process lives.
pub(super) fn watch(addresses: &[Address]) -> io::Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }

    let addresses = addresses.to_vec();
    thread::Builder::new()
        .spawn(move || probe_forever(&addresses))
        .map(drop)
}

fn probe_forever(addresses: &[Address]) {
    let mut known: Vec<_> = addresses.iter().map(|address| (address, false)).collect();
    let mut pause = PAUSE_MIN;

    loop {
        for (address, had_conflict) in &mut known {
            // Fails while the interface is down.
            let Ok(conflict) = address.conflicting_mac() else {
                continue;
            };
            if conflict.is_some() != *had_conflict {
                match &conflict {
                    Some(mac) => log_error(format_args!(
                        "another machine ({mac}) is using {address}, so clients may reach the wrong one. Remove \
                     the address there"
                    )),
                    None => log_error(format_args!("the address conflict for {address} is resolved")),
                }
            }
            *had_conflict = conflict.is_some();
        }

        thread::sleep(pause);
        pause = PAUSE_MAX.min(pause * 2);
    }
}

impl Address {
    /// The hardware address of another machine that answers for this address.
    pub fn conflicting_mac(&self) -> io::Result<Option<String>> {
        let link = Link::named(&self.nic)?;
        let Some(mac) = link.mac else { return Ok(None) };
        // Linux answers on each of its interfaces for the addresses of all.
        let own: Vec<_> = Link::all()?.into_iter().filter_map(|link| link.mac).collect();

        let socket = send_probe(self.ip, link.index, mac)?;
        let begun = Instant::now();
        set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_TIME))?;

        let mut packet = [0; 128];
        while let Ok(length) = rustix::io::retry_on_intr(|| rustix::io::read(&socket, &mut packet)) {
            if let Some(mac) = claimant(self.ip, &packet[..length]).filter(|mac| !own.contains(mac)) {
                return Ok(Some(mac.map(|byte| format!("{byte:02x}")).join(":")));
            }
            if begun.elapsed() >= ANSWER_TIME {
                break;
            }
        }
        Ok(None)
    }
}

fn send_probe(ip: IpAddr, interface: u32, mac: Mac) -> io::Result<OwnedFd> {
    match ip {
        IpAddr::V4(ip) => {
            let socket = kernel::listen_to_arp(interface)?;
            // A request without a sender's address changes no cache (RFC 5227).
            kernel::broadcast_arp(
                interface,
                &[&ARP_REQUEST[..], &mac, &[0; 10], &ip.octets()].concat(),
            )?;
            Ok(socket)
        }
        IpAddr::V6(ip) => {
            let group = SOLICITED_NODES | (ip & Ipv6Addr::from_bits(0xff_ffff));
            send_to_neighbours(
                &[&SOLICITATION[..], &ip.octets(), &SOURCE_OPTION, &mac].concat(),
                group,
                interface,
            )
        }
    }
}

/// The machine that says in this packet that it has the address.
fn claimant(ip: IpAddr, packet: &[u8]) -> Option<Mac> {
    let (head, body) = packet.split_first_chunk::<8>()?;
    match ip {
        IpAddr::V4(ip) => {
            let (&mac, sender) = body.split_first_chunk()?;
            sender.starts_with(&ip.octets()).then_some(mac)
        }
        IpAddr::V6(ip) => {
            let options = body.strip_prefix(&ip.octets())?;
            if head[0] != ADVERTISEMENT[0] {
                return None;
            }
            options.strip_prefix(&TARGET_OPTION)?.first_chunk().copied()
        }
    }
}
