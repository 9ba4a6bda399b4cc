//! Preflight checks of the network: this host's link, the `--must-reach` addresses, and the connection to
//! the leader. The last one also verifies that both hosts use the same disk, and not a clone.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use ostrakon_host::Part;
use ostrakon_offline::Volume;
use ostrakon_placement::roster::{AdminClient, NoReplyReason, Roster, rival, sends_challenge};
use ostrakon_placement::{CloneRecord, StateDir};
use ostrakon_sys::address::HostAddress;
use ostrakon_sys::echo::Echo;
use ostrakon_sys::netlink::Link;

use super::{Cause, Findings, Options, Topic};

const PINGS: u32 = 10;
const PING_PAUSE: Duration = Duration::from_millis(150);

/// Refuses an address that this process cannot ping, or that would always respond.
pub(super) fn may_ping(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::Network);
    for &ip in &options.must_reach {
        if ip.is_loopback() || options.server_addr.is_some_and(|own| own.ip() == ip) {
            about.on_value("must-reach", ip).refuse(
                Cause::Options,
                format!("--must-reach {ip}: this host has that address itself, so it would always respond"),
                "Specify a machine that is not a voter, such as the router",
            );
        } else if let Err(error) = Echo::open(ip) {
            about.on_value("must-reach", ip).refuse(
                Cause::Host,
                format!("--must-reach {ip}: this process is not permitted to ping ({error})"),
                "Grant it CAP_NET_RAW, or add its group to the sysctl net.ipv4.ping_group_range",
            );
        }
    }
}

fn replies_to_ping(mut echo: Echo) -> bool {
    (0..PINGS).any(|_| {
        echo.send();
        std::thread::sleep(PING_PAUSE);
        echo.has_reply()
    })
}

fn link_of(ip: IpAddr) -> Option<Link> {
    let mut addresses = HostAddress::all().ok()?;
    addresses.retain(|address| address.ip == ip);
    let mut links = Link::all().ok()?;
    links.retain(|link| addresses.iter().any(|address| address.interface == link.index));
    links.into_iter().max_by_key(|link| link.has_carrier)
}

/// Whether this host has no route to `addr`, or no link on that route. Sends nothing.
pub fn is_cut_off_from(addr: SocketAddr) -> bool {
    let any: IpAddr = if addr.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // Connecting a UDP socket only selects a route, and its source address identifies the interface.
    let source = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(addr).and(socket.local_addr()));
    match source {
        Ok(source) => {
            source.ip() != addr.ip()
                && !addr.ip().is_loopback()
                && link_of(source.ip()).is_some_and(|link| !link.has_carrier)
        }
        Err(error) => error.kind() == std::io::ErrorKind::NetworkUnreachable,
    }
}

pub(super) fn examine(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::Network);
    let own = options
        .server_addr
        .map(|addr| addr.ip())
        .filter(|ip| !ip.is_loopback());
    match own.and_then(link_of) {
        Some(link) if link.has_carrier => about.good(format!("the link of {} is up", link.name)),
        Some(link) => about.no_failover(
            format!("{}, the interface of --server-addr, has no link", link.name),
            "Check its cable and the switch",
        ),
        None => {}
    }

    for echo in options.must_reach.iter().filter_map(|&ip| Echo::open(ip).ok()) {
        let ip = echo.to;
        let option = format!("--must-reach {ip}");
        if replies_to_ping(echo) {
            about.good(format!("{option}: the address responds to ping"));
        } else {
            about.on_value("must-reach", ip).no_failover(
                format!("{option}: the address does not respond to ping"),
                "Check the route to it, or specify a machine that responds to ping",
            );
        }
    }
}

/// Briefly joins the cluster. The leader then writes a client record, which this host sees only if they
/// share the disk.
pub(super) fn examine_shared_disk(options: &Options, volume: &Volume, findings: &mut Findings) {
    let mut about = findings.about(Topic::SharedDisk);
    let device = options.device.display();

    // A rival is a running leader that this host's disk does not show, which suggests a cloned disk.
    if let Some(addr) = rival(&options.device, options.server_addr) {
        let why = CloneRecord::Unidentified(addr)
            .problem()
            .after(format_args!("{device}: "));
        // The problem has its own remedy, so the fallback is empty here and below.
        return about.refuse_error(Cause::Unusable, why, "");
    }

    let state = (options.server_addr).map(|own| StateDir::of(volume.state().volume, &own.to_string()));
    // The voter has recorded earlier that its disk is a clone. Report that unless the leader that the
    // disk names is answering, in which case the test below decides.
    if let Some(record) = state.and_then(|state| state.clone_record())
        && !volume.state().server_addr.is_some_and(sends_challenge)
    {
        return about.no_failover_error(record.problem(), "");
    }

    let named = volume.view().live_server().and(volume.state().server_addr);
    let Some(addr) = named.filter(|&addr| Some(addr) != options.server_addr) else {
        // Without a leader on another host there is no proof: a host sees its own writes on a clone too.
        return if named.is_some_and(sends_challenge) {
            about.good(
                "this host is the leader, so only a check on another host can show that \
                the disk is shared",
            );
            if !options.agents().is_empty()
                && let Ok(Some(reply)) = AdminClient::of(&options.device).query()
                && let Some(roster) = &reply.roster
            {
                super::fence::compare_running_timeout(options, roster, findings);
            }
        } else {
            about.warn(
                format!(
                    "no leader responds, so this check cannot verify that the hosts reach each other \
                    and share {device}"
                ),
                "This is expected before the first start. Check again once a leader is elected",
            );
        };
    };

    let client = AdminClient::of(&options.device);
    let unknown = format!("so this host cannot tell whether {device} is the leader's disk or a clone");
    let reply = client.query();
    match &reply {
        Ok(Some(reply)) => match reply.shares_disk {
            Some(true) => about.good(format!(
                "the leader at {addr} responds, and {device} shows its writes"
            )),
            Some(false) => {
                about.refuse_error(
                    Cause::Unusable,
                    Part::copied_disk().after(format_args!("{device}: ")),
                    "",
                );
            }
            None => about.warn(
                format!("the client table is corrupt, {unknown}"),
                "`ostrakon dump` lists the affected blocks. Check the device",
            ),
        },
        Ok(None) if client.no_reply.get() == NoReplyReason::TableFull => about.warn_error(
            NoReplyReason::table_full()
                .after(format_args!("the leader at {addr} cannot be queried, because ")),
            "",
        ),
        Ok(None) => about.warn(
            format!("the leader at {addr} does not respond, {unknown}"),
            "If that voter is running, open its port to this host, and check that both hosts use the same \
             disk. If not, check again once a leader is elected",
        ),
        Err(why) => about.warn(format!("the leader cannot be queried: {why}"), "Check again"),
    }

    if let Some(roster) = reply.ok().flatten().and_then(|reply| reply.roster) {
        examine_own_report(&roster, options.server_addr, findings);
        super::fence::compare_running_timeout(options, &roster, findings);
    }
}

/// Adds the faults that only the running voter of this host knows of.
pub(super) fn examine_own_report(roster: &Roster, own: Option<SocketAddr>, findings: &mut Findings) {
    for voter in roster.voters.values().filter(|voter| Some(voter.addr) == own) {
        for (part, topic) in [(Part::Port, Topic::Port), (Part::Gateway, Topic::Front)] {
            // `gateway` checks the files itself.
            let is_checked = part == Part::Gateway && voter.has_invalid_certificate;
            if let Some(why) = voter.impaired.get(&part)
                && !is_checked
            {
                findings.about(topic).no_failover(why, "See the voter's log");
            }
        }
    }
}
