//! Two hosts with their own boots, a network switch, a power switch, and disks that can be absent.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::Result;
use ostrakon_harness::lan::{self, Lan};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::processes::{Wrapper, run};
use ostrakon_harness::{scratch, wait};
use rustix::process::Signal;
use serde_json::Value;

pub(super) const HOSTS: [usize; 2] = [0, 1];

/// The fence agent. It works only while the file `powered` exists, and records each host that it turns off.
const POWER_SWITCH: &str = r#"#!/bin/sh
cd "$(dirname "$0")" && test -e powered || exit 1
host=$(sed -n 's/^plug=//p')
echo "$host" >>cuts
while pids=$(ip netns pids "$host") || exit 1; [ "$pids" ]; do kill -s KILL $pids; done 2>/dev/null
"#;

/// Gives a command its host's boot ID. ostrakon trusts only a file in `/proc`, so the domain name holds it.
const BOOT: &str = r#"name=/proc/sys/kernel/domainname
echo "$0" >$name && mount --bind $name /proc/sys/kernel/random/boot_id && exec "$@""#;

/// Restarts ostrakon as the packaged unit does.
const UNIT: &str = r#"until "$@" || [ $? = 2 ]; do sleep 5; done"#;

/// The service. It records if another instance has the lock.
const PROGRAM: &str = r#"flock --nonblock "$0/lock" sleep 1000 || touch "$0/ran-twice""#;

/// A shared disk of a service.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disk {
    Votes,
    Data,
}

struct Service {
    cluster: Cluster,
    /// Each host's view of the data disk.
    data: Vec<LoopDevice>,
}

pub(super) struct Site {
    units: Vec<Child>,
    boots: [u32; 2],
    pub(super) lan: Lan,
    services: Vec<Service>,
}

impl Service {
    fn new() -> Result<Self> {
        let cluster = Cluster::format(binary_under_test(), &scratch::dir(), "power", 1)?;
        let image = cluster.dir().join("data.img");
        File::create(&image).unwrap().set_len(16 << 20).unwrap();
        run("mkfs.ext4", &["-q", &image.to_string_lossy()])?;
        fs::create_dir(cluster.dir().join("mounted")).unwrap();

        let data = HOSTS.iter().map(|_| LoopDevice::attach(&image, &[]));
        let data = data.collect::<Result<_>>()?;
        Ok(Self { cluster, data })
    }

    fn link(&self, disk: Disk, host: usize) -> PathBuf {
        self.cluster.dir().join(format!("{disk:?}-{host}"))
    }
}

impl Site {
    /// A site without power. Fails if this machine cannot make one.
    pub(super) fn new(services: usize) -> Result<Self> {
        let site = Self {
            units: Vec::new(),
            boots: [0; 2],
            lan: Lan::new(HOSTS.len())?,
            services: (0..services).map(|_| Service::new()).collect::<Result<_>>()?,
        };

        // A program that this process has written could still be open in a child of another thread.
        let write = r#"printf %s "$0" >"$1" && chmod 755 "$1""#;
        let switch = site.file("switch");
        run("sh", &["-c", write, POWER_SWITCH, &switch.to_string_lossy()])?;
        Ok(site)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.services[0].cluster.dir().join(name)
    }

    pub(super) fn attach(&self, service: usize, disk: Disk, host: usize) {
        let service = &self.services[service];
        let device = match disk {
            Disk::Votes => service.cluster.image(),
            Disk::Data => service.data[host].path.as_ref(),
        };
        symlink(device, service.link(disk, host)).unwrap();
    }

    pub(super) fn power_the_power_switch(&self) {
        fs::write(self.file("powered"), "").unwrap();
    }

    /// `ostrakon VERB VOLUME` on a host.
    fn command(&self, service: usize, host: usize, verb: &str) -> Command {
        let service = &self.services[service];
        let mut command = service.cluster.tool().command(&[verb]);
        command
            .arg(service.link(Disk::Votes, host))
            .env(
                "OSTRAKON_RUNTIME_DIR",
                self.file(&format!("run-{host}-{}", self.boots[host])),
            )
            .env("OSTRAKON_STATE_DIR", self.file(&format!("state-{host}")));
        command
    }

    fn on_host(&self, host: usize, command: &Command) -> Command {
        let boot_id = format!("{:08}-0000-4000-8000-{:012}", host + 1, self.boots[host]);
        let mut booted = Command::new("unshare");
        booted.args(["--uts", "sh", "-c", BOOT, &boot_id]).wrap(command);

        let mut inside = self.lan.within(host, &booted);
        inside.stdin(Stdio::null());
        inside
    }

    pub(super) fn start_unit(&mut self, index: usize, host: usize) {
        let service = &self.services[index];
        let dir = service.cluster.dir();
        let mut addr = self.lan.addr(host);
        addr.set_port(addr.port() + index as u16);

        let mut command = self.command(index, host, "run");
        command
            .arg(format!("--node={host}"))
            .arg(format!("--server-addr={addr}"))
            .arg(format!("--fence=agent:{}", self.file("switch").display()))
            .arg(format!("--fence-param={}", self.lan.namespace(host)))
            .arg(format!(
                "--filesystem={}={}",
                service.link(Disk::Data, host).display(),
                dir.join("mounted").display()
            ))
            .args(["--", "sh", "-c", PROGRAM])
            .arg(dir);

        let log = dir.join(format!("log-{host}"));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let unit = self
            .on_host(host, Command::new("sh").args(["-c", UNIT, "unit"]).wrap(&command))
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .process_group(0)
            .spawn()
            .unwrap();
        service.cluster.reaper().watch_group(unit.id()).unwrap();
        self.units.push(unit);
    }

    pub(super) fn admin(&self, service: usize, host: usize, verb: &str, more: &[&str]) -> Output {
        let mut command = self.on_host(host, self.command(service, host, verb).args(more));
        command.output().unwrap()
    }

    pub(super) fn status(&self, service: usize, host: usize) -> Value {
        let output = self.admin(service, host, "status", &["--service", "--json"]);
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Ends all processes at once. A host's kernel survives, and unmounts the data disks.
    fn kill_hosts(&mut self) {
        for host in HOSTS {
            lan::signal(&self.lan.pids(host).unwrap(), Signal::STOP).unwrap();
        }
        for host in HOSTS {
            self.lan.kill(host).unwrap();
        }

        for mut unit in self.units.drain(..) {
            unit.wait().unwrap();
            for service in &self.services {
                service.cluster.reaper().forget_group(unit.id());
            }
        }
    }

    /// Kills both hosts, and starts the units of this one again in the same boot.
    pub(super) fn restart_units(&mut self, host: usize) {
        self.kill_hosts();
        for service in 0..self.services.len() {
            self.start_unit(service, host);
        }
    }

    pub(super) fn cut_power(&mut self) {
        self.kill_hosts();
        fs::remove_file(self.file("powered")).unwrap();

        for host in HOSTS {
            self.boots[host] += 1;
            self.lan.disconnect(host).unwrap();
            for service in &self.services {
                wait::until("the unmount", || !service.data[host].is_in_use());
                for disk in [Disk::Votes, Disk::Data] {
                    fs::remove_file(service.link(disk, host)).unwrap();
                }
            }
        }
    }

    /// The hosts that a fence has powered off.
    pub(super) fn cuts(&self) -> Vec<usize> {
        let cuts = fs::read_to_string(self.file("cuts")).unwrap_or_default();
        let was_cut = |&host: &usize| cuts.lines().any(|line| line == self.lan.namespace(host));
        HOSTS.into_iter().filter(was_cut).collect()
    }

    pub(super) fn has_run_twice(&self, service: usize) -> bool {
        self.services[service].cluster.dir().join("ran-twice").exists()
    }

    pub(super) fn log(&self, service: usize, host: usize) -> String {
        let dir = self.services[service].cluster.dir();
        fs::read_to_string(dir.join(format!("log-{host}"))).unwrap_or_default()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_hosts();
        if std::thread::panicking() {
            for service in 0..self.services.len() {
                for host in HOSTS {
                    eprintln!("service {service} on host {host}:\n{}", self.log(service, host));
                }
            }
        }
    }
}
