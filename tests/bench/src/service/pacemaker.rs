//! The same services under Pacemaker and Corosync.

use std::fs::File;
use std::io;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_folder;
use ostrakon_harness::cluster::PATIENCE;
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{self, is_there, output};
use ostrakon_harness::site::recipes::{ETCD, PG, Recipe, Writer};
use ostrakon_harness::site::{ADDRESS, NODES, Site};

use super::{fill_etcd, reach};
use crate::Bench;
use crate::report::spread;

const TEXT: &str = "\
The same hosts and client, with Corosync's default times.";

const HOST: &str = include_str!("pacemaker-host.sh");

/// Each question to Pacemaker starts a program, which must not slow down the service.
const POLL_TIME: Duration = Duration::from_millis(500);

/// The name of an OCF agent, and its parameters.
type Agent<'a> = (&'a str, &'a [(&'a str, &'a str)]);

type Fault = fn(&Hosts, usize) -> Result<()>;

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let rounds = if bench.quick { 1 } else { 3 };
    let measured = [
        ("etcd with 158 MB, its host is killed", etcd(bench, rounds)),
        ("PostgreSQL, planned move", pg(bench, rounds)),
        ("address alone, planned move", address(bench, rounds)),
    ];
    let mut rows = Vec::new();
    for (label, times) in measured {
        if let Some(times) = bench.report.optional(&format!("Pacemaker, {label}"), times) {
            rows.push(vec![label.to_owned(), spread(&times)]);
        }
    }
    bench
        .report
        .table("Services under Pacemaker", TEXT, &["", "wait, ms"], &rows);
    Ok(())
}

fn etcd(bench: &Bench, rounds: usize) -> Result<Vec<Duration>> {
    let url = format!("http://{ADDRESS}:2379");
    let options = format!(
        "--data-dir /srv/etcd/data --listen-client-urls {url} --advertise-client-urls {url} \
         --heartbeat-interval 10 --election-timeout 100"
    );
    let parameters = [
        ("binfile", "/usr/bin/etcd"),
        ("cmdline_options", &options),
        ("user", "etcd"),
    ];
    let mut hosts = with_recipe(bench, &ETCD, ("anything", &parameters))?;
    // `anything` does not wait until etcd answers.
    ETCD.numbers(&hosts.site)?;
    fill_etcd(&hosts.site)?;
    hosts.waits(ETCD.write, |hosts, host| hosts.site.lan.kill(host), rounds)
}

fn pg(bench: &Bench, rounds: usize) -> Result<Vec<Duration>> {
    let parameters = [
        ("pgctl", "/usr/lib/postgresql/15/bin/pg_ctl"),
        ("psql", "/usr/lib/postgresql/15/bin/psql"),
        ("pgdata", "/srv/pg/data"),
        ("pghost", &ADDRESS.to_string()),
        ("start_opt", "-k /srv/pg/data"),
    ];
    with_recipe(bench, &PG, ("pgsql", &parameters))?.waits(PG.write, Hosts::move_away, rounds)
}

fn address(bench: &Bench, rounds: usize) -> Result<Vec<Duration>> {
    let site = Site::new(&bench.binary, &target_folder(), "pacemaker")?;
    Hosts::start(site, address_resource())?.waits(reach, Hosts::move_away, rounds)
}

fn with_recipe(bench: &Bench, recipe: &Recipe, program: Agent<'_>) -> Result<Hosts> {
    let site = recipe.site(&bench.binary, &target_folder())?;
    site.on_disk(recipe.prepare)?;
    let directory = format!("/srv/{}", recipe.name);
    let mount = [
        ("device", "/run/data-disk"),
        ("directory", &directory),
        ("fstype", "ext4"),
    ];
    let group = [
        resource(("Filesystem", &mount)),
        address_resource(),
        resource(program),
    ];
    Hosts::start(site, group.concat())
}

fn address_resource() -> String {
    let ip = ADDRESS.to_string();
    resource(("IPaddr2", &[("ip", &ip), ("cidr_netmask", "24"), ("nic", "eth0")]))
}

fn resource((agent, parameters): Agent<'_>) -> String {
    let pair =
        |(name, value): &(&str, &str)| format!("<nvpair id='{agent}-{name}' name='{name}' value='{value}'/>");
    let pairs: String = parameters.iter().map(pair).collect();
    format!(
        "<primitive id='{agent}' class='ocf' provider='heartbeat' type='{agent}'>
           <instance_attributes id='{agent}-parameters'>{pairs}</instance_attributes>
           <operations><op id='{agent}-monitor' name='monitor' interval='10s'/></operations>
         </primitive>"
    )
}

/// Starts Corosync and Pacemaker on a host. The agents take a zombie for a running program, so
/// `tini` collects each orphan at once.
fn boot(site: &Site, host: usize, group: &str) -> Result<Child> {
    let mut command = Command::new("env");
    command
        .args(["--ignore-environment", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"])
        .arg(format!("NODE={}", NODES[host]))
        .arg(format!("DISK={}", site.disks[host].path))
        .arg(format!("OTHER_DISK={}", site.disks[1 - host].path))
        .arg(format!("OTHER_NET={}", site.lan.namespace(1 - host)))
        .arg(format!("BENCH={}", std::process::id()))
        .arg(format!("GROUP={group}"))
        .args([
            "unshare", "--mount", "--uts", "--ipc", "tini", "-s", "--", "sh", "-c", HOST,
        ]);
    let log = File::create(site.folder().join(format!("{}.stderr", NODES[host]))).during("making the log")?;
    let mut command = site.lan.within(host, &command);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
    command.spawn().during("starting Pacemaker")
}

/// Two hosts with Pacemaker. The site kills them when it is dropped.
struct Hosts {
    site: Site,
    /// The resources of the service, as XML.
    group: String,
    /// The first process of each host.
    inits: [Child; 2],
}

impl Hosts {
    fn start(site: Site, group: String) -> Result<Self> {
        for program in ["pacemakerd", "crm_resource", "tini"] {
            ensure(is_there(program), || format!("{program} is not installed"))?;
        }
        processes::run("corosync", &["-v"])?;
        let inits = [boot(&site, 0, &group)?, boot(&site, 1, &group)?];
        let hosts = Self { site, group, inits };
        hosts.settled().map(|_| hosts)
    }

    /// Runs a command on a host. Blanks separate the arguments.
    fn ask(&self, host: usize, command: &str) -> Result<String> {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--target={}", self.inits[host].id()));
        output(
            nsenter
                .args(["--mount", "--uts", "--ipc", "--net"])
                .args(command.split(' ')),
        )
    }

    fn await_answer(&self, host: usize, command: &str, expected: impl Fn(&str) -> bool) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            std::thread::sleep(POLL_TIME);
            if self.ask(host, command).is_ok_and(|answer| expected(&answer)) {
                return Ok(());
            }
        }
        let status = self
            .ask(host, "crm_mon -1")
            .unwrap_or_else(|error| error.to_string());
        Err(self
            .site
            .failed(&format!("`{command}` never gave the expected answer\n{status}")))
    }

    /// Waits until both hosts are members and Pacemaker has nothing to do. Returns the host of the
    /// service.
    fn settled(&self) -> Result<usize> {
        self.await_answer(0, "crm_mon -1", |status| status.contains("Online: [ a b ]"))?;
        self.ask(0, "crm_resource --wait --timeout=60s")?;
        self.site.has_address(1).map(usize::from)
    }

    fn move_away(&self, host: usize) -> Result<()> {
        let command = format!(
            "crm_resource --move --resource service --node {}",
            NODES[1 - host]
        );
        self.ask(host, &command).map(drop)
    }

    /// Causes the fault at the host of the service, and boots that host again if it has ended.
    fn waits(
        &mut self,
        write: fn(u32) -> io::Result<()>,
        fault: Fault,
        rounds: usize,
    ) -> Result<Vec<Duration>> {
        let mut writer = Writer::default();
        let round = |_| {
            let host = self.settled()?;
            let wait = writer.through(&self.site, write, || {
                fault(self, host)?;
                let locate = "crm_resource --locate --quiet --resource IPaddr2";
                self.await_answer(1 - host, locate, |node| node == NODES[1 - host])
            })?;
            if self.inits[host].try_wait().during("checking a host")?.is_some() {
                self.inits[host] = boot(&self.site, host, &self.group)?;
            }
            Ok(wait)
        };
        (0..rounds).map(round).collect()
    }
}
