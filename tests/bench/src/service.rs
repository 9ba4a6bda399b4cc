//! Services: how long a client waits.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::lan::signal;
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::site::recipes::{ETCD, PG, Recipe, Writer, post};
use ostrakon_harness::site::{ADDRESS, NODES, Site};
use rustix::process::{Pid, Signal};

use crate::Bench;
use crate::report::spread;

const TEXT: &str = "\
The longest outage that a client sees. The fence kills processes; after a power switch, add `io-timeout`.";

/// etcd holds this many values of 1 MiB: 158 MB.
const ETCD_VALUES: u32 = 151;

/// A longer wait for a lost probe would count as time without the address.
const PROBE_TIME: Duration = Duration::from_millis(1);

const ADDRESS_ONLY: &str = r#"
device = "/dev/disk/by-id/VOTES"
disk = ["none"]
[[address]]
ip = "10.0.0.100/24"
nic = "eth0"
[program]
exec = ["sleep", "infinity"]
"#;

type Fault = fn(&Site, usize) -> Result<()>;

fn kill(site: &Site, host: usize) -> Result<()> {
    site.lan.kill(host)
}

fn switch_over(site: &Site, host: usize) -> Result<()> {
    site.admin(host, "move", &[NODES[1 - host]]).map(drop)
}

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let rounds = bench.rounds();
    let measured = [
        ("etcd with 158 MB, its host is killed", etcd(bench, kill, rounds)),
        (
            "the same, only ostrakon is killed",
            etcd(bench, Site::kill_ostrakon, rounds),
        ),
        ("PostgreSQL, switchover", pg(bench, rounds)),
        ("floating IP only, switchover", address(bench, rounds)),
        (
            "keepalived, 100 ms advertisement interval",
            keepalived(bench, "0.1", rounds),
        ),
        (
            "keepalived, 10 ms advertisement interval",
            keepalived(bench, "0.01", rounds),
        ),
    ];
    let mut rows = Vec::new();
    for (label, times) in measured {
        if let Some(times) = bench.report.optional(label, times) {
            rows.push(vec![label.to_owned(), spread(&times)]);
        }
    }
    bench.report.table("Services", TEXT, &["", "outage, ms"], &rows);
    Ok(())
}

fn started(bench: &Bench, recipe: &Recipe) -> Result<Site> {
    let mut site = recipe.site(&bench.binary, &target_dir())?;
    recipe.start(&mut site)?;
    Ok(site)
}

/// Causes the fault at the host of the service, and starts that host again if it has ended.
fn waits(
    site: &mut Site,
    write: fn(u32) -> io::Result<()>,
    fault: Fault,
    rounds: usize,
) -> Result<Vec<Duration>> {
    let mut writer = Writer::default();
    let round = |_| {
        let host = site.settled()?;
        let wait = writer.through(site, write, || {
            fault(site, host)?;
            site.await_service(1 - host).map(drop)
        })?;
        restart(site, host).map(|()| wait)
    };
    (0..rounds).map(round).collect()
}

fn restart(site: &mut Site, host: usize) -> Result<()> {
    if site.lan.pids(host)?.is_empty() {
        site.start(host)
    } else {
        Ok(())
    }
}

fn etcd(bench: &Bench, fault: Fault, rounds: usize) -> Result<Vec<Duration>> {
    let mut site = started(bench, &ETCD)?;
    fill_etcd(&site)?;
    waits(&mut site, ETCD.write, fault, rounds)
}

fn fill_etcd(site: &Site) -> Result<()> {
    let value = "AAAA".repeat((1 << 20) / 3);
    let put = |key| post("put", &format!(r#"{{"key":"A{key:07}","value":"{value}"}}"#)).map(drop);
    // A busy disk can delay one response for too long.
    let put_with_retries = |key| put(key).or_else(|_| put(key)).or_else(|_| put(key));
    site.as_client(|| (0..ETCD_VALUES).try_for_each(put_with_retries))?
        .during("filling etcd")
}

fn pg(bench: &Bench, rounds: usize) -> Result<Vec<Duration>> {
    waits(&mut started(bench, &PG)?, PG.write, switch_over, rounds)
}

/// Nobody listens at this port, so a refusal shows that a host has the address.
fn reach(_: u32) -> io::Result<()> {
    let probe = TcpStream::connect_timeout(&(ADDRESS, 9).into(), PROBE_TIME);
    probe.map(drop).or_else(|error| {
        if error.kind() == ErrorKind::ConnectionRefused {
            Ok(())
        } else {
            Err(error)
        }
    })
}

fn address(bench: &Bench, rounds: usize) -> Result<Vec<Duration>> {
    let mut site = Site::new(&bench.binary, &target_dir(), "address")?;
    site.install(ADDRESS_ONLY)?;
    site.start_both()?;
    waits(&mut site, reach, switch_over, rounds)
}

fn keepalived(bench: &Bench, interval: &str, rounds: usize) -> Result<Vec<Duration>> {
    ensure(is_installed("keepalived"), || {
        "keepalived is not installed".to_owned()
    })?;
    let site = Site::new(&bench.binary, &target_dir(), "keepalived")?;
    let file = site.dir().join("keepalived.conf");
    let instance = format!("interface eth0\nvirtual_router_id 7\nnopreempt\nadvert_int {interval}");
    let text = format!(
        "global_defs {{\nvrrp_version 3\n}}\nvrrp_instance one {{\n{instance}\nvirtual_ipaddress {{\n{ADDRESS}/24\n}}\n}}\n"
    );
    std::fs::write(&file, text).during("writing the configuration")?;
    let start = |host: usize| -> Result<Child> {
        let mut command = Command::new("keepalived");
        command
            .args(["--dont-fork", "--no-syslog", "--vrrp", "--use-file"])
            .arg(&file);
        for option in ["--pid", "--vrrp_pid"] {
            command
                .arg(option)
                .arg(site.dir().join(format!("{host}{option}")));
        }
        let child = site
            .lan
            .within(host, &command)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        std::thread::sleep(Duration::from_secs(1));
        child.during("starting keepalived")
    };
    let mut hosts = [start(0)?, start(1)?];
    let mut writer = Writer::default();
    let round = |_| {
        let host = usize::from(site.has_address(1)?);
        let wait = writer.through(&site, reach, || {
            signal(&[Pid::from_child(&hosts[host])], Signal::TERM)?;
            hosts[host].wait().during("stopping keepalived").map(drop)
        })?;
        hosts[host] = start(host)?;
        Ok(wait)
    };
    (0..rounds).map(round).collect()
}
