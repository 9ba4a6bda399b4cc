//! A service with only floating IP addresses, on a network with other machines.

use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::processes::run;
use ostrakon_harness::site::{CLIENT, Site};
use ostrakon_harness::skipped;

use super::{eventually, site_of};

const ADDRESSES: &str = r#"
device = "/dev/disk/by-id/VOTES"
io-timeout = "1s"
preferred-nodes = "b, a"
carrier-delay = "1min"
address = [{ ip = "10.0.0.100/24", nic = "eth0" }, { ip = "fd77::100/64", nic = "eth0" }]
"#;

/// A site whose client also has these addresses.
fn site(of_client: &[&str]) -> Option<Site> {
    let site = site_of(ADDRESSES)?;
    for address in of_client {
        let added = run(
            "ip",
            &[
                "-n",
                &site.lan.namespace(CLIENT),
                "address",
                "add",
                address,
                "dev",
                "eth0",
                "nodad",
            ],
        );
        added
            .map_err(|why| skipped::note("an IPv6 address", &why.to_string()))
            .ok()?;
    }
    Some(site)
}

#[test]
#[ignore = "needs root"]
fn successor_resets_connections_to_dead_host() {
    let Some(mut site) = site(&["fd77::3/64"]) else {
        return;
    };
    let host = site.start_both().unwrap();
    let lan = &site.lan;
    let ends = [
        ("0.0.0.0:1", "10.77.0.100:1"),
        ("[::]:2", "10.77.0.100:2"),
        ("[::]:3", "[fd77::100]:3"),
    ];
    let connections = ends.map(|(listens, address)| {
        let listen = || lan.enter(host).map(|()| TcpListener::bind(listens).unwrap());
        let listener = thread::scope(|scope| scope.spawn(listen).join())
            .unwrap()
            .unwrap();
        (
            listener,
            site.as_client(|| TcpStream::connect(address)).unwrap().unwrap(),
        )
    });
    // The other host copies the connections meanwhile.
    thread::sleep(Duration::from_secs(3));
    assert!(!site.log(host).contains("another machine"), "{}", site.failed(""));
    lan.isolate(host).unwrap();
    lan.kill(host).unwrap();
    site.await_service(1 - host).unwrap();
    for (_listener, mut client) in connections {
        client.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        assert_eq!(
            client.read(&mut [0]).unwrap_err().kind(),
            ErrorKind::ConnectionReset,
            "{client:?}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn service_survives_address_conflict_and_brief_link_loss() {
    let addresses = ["10.77.0.100/24", "fd77::100/64"];
    let Some(mut site) = site(&addresses) else { return };
    let checked = site
        .admin(1, "check", &["--address=10.77.0.101/24@eth0"])
        .unwrap();
    let has_rival = |ip| {
        let mut lines = checked.lines();
        lines.any(|line| line.contains(ip) && line.contains("already uses this"))
    };
    assert!(has_rival("10.77.0.100") && !has_rival("10.77.0.101"), "{checked}");
    site.start(1).unwrap();
    for address in addresses {
        eventually(&site, address, || {
            site.log(1).contains(&format!(") is using {address}"))
        });
    }
    site.lan.disconnect(1).unwrap();
    // The kernel may take a second to report it.
    thread::sleep(Duration::from_millis(1500));
    assert!(!site.log(1).contains("program_stopping"), "{}", site.failed(""));
    site.lan.reconnect(1).unwrap();
    site.admin(1, "standby", &[]).unwrap();
    assert!(!site.has_address(1).unwrap());
}
