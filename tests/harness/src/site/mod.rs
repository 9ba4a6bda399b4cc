//! Two hosts and a client in network namespaces, with a shared data disk. The hosts run a service
//! file. Each host has its own loop device for the disk, and so its own cache.

pub mod recipes;

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use serde_json::Value;

use crate::cluster::{Cluster, Options, TEST_TIMEOUT};
use crate::failure::{During, Failure, Result};
use crate::lan::{self, Lan};
use crate::loop_device::LoopDevice;
use crate::processes::{output, run};

/// The names of the two hosts.
pub const NODES: [&str; 2] = ["a", "b"];

/// The number of the client in the network.
pub const CLIENT: usize = 2;

/// The address of the service.
pub const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));

const DISK_BYTES: u64 = 1 << 30;

/// Each host has its own `/srv`, with a directory for the service.
const OWN_SRV: &str = "mount -t tmpfs -o mode=755 none /srv && mkdir /srv/$0";

/// The hosts of one service.
pub struct Site {
    name: String,
    cluster: Cluster,
    /// Each host's view of the data disk.
    pub disks: Vec<LoopDevice>,
    /// The network.
    pub lan: Lan,
}

impl Site {
    /// Makes the hosts, and an empty filesystem. This needs root.
    pub fn new(binary: &Path, parent: &Path, name: &str) -> Result<Self> {
        let lan = Lan::new(3)?;
        let cluster = Cluster::format(binary, parent, name, 1)?;
        let data = cluster.dir().join("data");
        File::create(&data)
            .and_then(|file| file.set_len(DISK_BYTES))
            .during("creating the disk")?;
        output(
            Command::new("mkfs.ext4")
                .args(["-q", "-E", "lazy_journal_init"])
                .arg(&data),
        )?;
        let disks = NODES
            .iter()
            .map(|_| LoopDevice::attach(&data, &[]))
            .collect::<Result<_>>()?;
        Ok(Self {
            name: name.to_owned(),
            cluster,
            disks,
            lan,
        })
    }

    /// The directory of this site. It is removed at the end.
    pub fn dir(&self) -> &Path {
        self.cluster.dir()
    }

    fn file(&self, host: usize) -> PathBuf {
        self.dir().join(format!("{}/{}.toml", NODES[host], self.name))
    }

    /// Gives both hosts this service file. Only the directory of the devices and the network are changed.
    /// Each host's own file replaces the fence by one that kills processes.
    pub fn install(&self, service: &str) -> Result<()> {
        let write = |path: &Path, text: &str| {
            fs::write(path, text).and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o600)))
        };
        let map = self.dir().join("fences");
        write(&map, "10.77.0.1 plug=a\n10.77.0.2 plug=b\n").during("writing the fence map")?;
        for (host, node) in NODES.iter().enumerate() {
            let dir = self.dir().join(node);
            let own = format!(
                "node = {node:?}\nserver-addr = \"{}\"\nfence = [\"agent:ostrakon fence-kill\"]\nfence-map = {map:?}\n",
                self.lan.addr(host)
            );
            let service = local(service).replace("/dev/disk/by-id", &dir.to_string_lossy());
            let install = || {
                fs::create_dir(&dir)?;
                symlink(self.cluster.image(), dir.join("VOTES"))?;
                symlink(&self.disks[host].path, dir.join("DATA"))?;
                write(&self.file(host), &service)?;
                write(&self.file(host).with_extension("host.toml"), &own)
            };
            install().during("installing the service")?;
        }
        Ok(())
    }

    /// Runs a script in the mounted filesystem, and returns its output. No host may run.
    pub fn on_disk(&self, script: &str) -> Result<String> {
        let disk = &self.disks[0].path;
        let script = local(script);
        run("blockdev", &["--flushbufs", disk])?;
        let script = format!("{OWN_SRV} && mount {disk} /srv/$0 && cd /srv/$0 && {script}");
        run("unshare", &["--mount", "sh", "-ec", &script, &self.name])
    }

    /// `ostrakon VERB SERVICE MORE...` on a host.
    pub fn command(&self, host: usize, verb: &str, more: &[&str]) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("{OWN_SRV} && exec \"$@\""), &self.name])
            .arg(self.cluster.tool().command(&[]).get_program())
            .arg(verb)
            .arg(self.file(host))
            .args(more)
            .envs(
                ["OSTRAKON_RUNTIME_DIR", "OSTRAKON_STATE_DIR", "OCF_ROOT", "SITE"]
                    .map(|name| (name, self.dir())),
            )
            .env("NODE", NODES[host])
            .env("DISK", &self.disks[host].path);
        let mut command = self.lan.within(host, &command);
        command.stdin(Stdio::null());
        command
    }

    /// Starts `ostrakon run` on a host.
    pub fn start(&mut self, host: usize) -> Result<()> {
        let mut command = self.command(host, "run", &[]);
        command.stdout(Stdio::null());
        self.cluster
            .start(NODES[host], Options::client(), command)
            .map(drop)
    }

    /// Starts both hosts, and returns the one on which the service then works.
    pub fn start_both(&mut self) -> Result<usize> {
        (0..2).try_for_each(|host| self.start(host))?;
        self.settled()
    }

    /// Runs a command of the operator on a host.
    pub fn try_admin(&self, host: usize, verb: &str, more: &[&str]) -> Result<Output> {
        self.command(host, verb, more)
            .output()
            .during(format!("running ostrakon {verb}"))
    }

    /// Runs a command of the operator, which must succeed.
    pub fn admin(&self, host: usize, verb: &str, more: &[&str]) -> Result<String> {
        output(&mut self.command(host, verb, more)).map_err(|error| self.failed(&error.to_string()))
    }

    /// Waits until this host sees a status as expected, and returns it.
    pub fn await_status(&self, host: usize, expected: impl Fn(&Value) -> bool) -> Result<Value> {
        let started_at = Instant::now();
        loop {
            let status = serde_json::from_slice(&self.try_admin(host, "status", &["--json"])?.stdout)
                .unwrap_or_default();
            if expected(&status) {
                return Ok(status);
            }
            if started_at.elapsed() > TEST_TIMEOUT {
                return Err(self.failed(&format!("the status stays {status}")));
            }
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    /// Waits until the service works on this host.
    pub fn await_service(&self, host: usize) -> Result<Value> {
        self.await_status(host, |status| {
            status["works"] == true && status["node"] == NODES[host]
        })
    }

    /// Waits until the service works and both hosts may run it. Returns the host that does.
    pub fn settled(&self) -> Result<usize> {
        let status = self.await_status(0, |status| {
            let hosts = status["hosts"].as_array().map_or(&[][..], Vec::as_slice);
            status["works"] == true && hosts.len() == 2 && hosts.iter().all(|host| host["obstacle"].is_null())
        })?;
        Ok(usize::from(status["node"] == NODES[1]))
    }

    /// The newest `ostrakon run` of a host.
    pub fn ostrakon(&self, host: usize) -> Option<Pid> {
        let mut nodes = self.cluster.nodes().iter();
        Pid::from_raw(nodes.rfind(|node| node.name() == NODES[host])?.pid() as i32)
    }

    /// Kills only `ostrakon run` of a host. Its other processes exit by themselves.
    pub fn kill_ostrakon(&self, host: usize) -> Result<()> {
        lan::signal(self.ostrakon(host).as_slice(), Signal::KILL)
    }

    /// Stops all processes of a host.
    pub fn freeze(&self, host: usize) -> Result<()> {
        lan::signal(&self.lan.pids(host)?, Signal::STOP)
    }

    /// Whether the kernel of this host has the address of the service.
    pub fn has_address(&self, host: usize) -> Result<bool> {
        let addresses = run("ip", &["-n", &self.lan.namespace(host), "address"])?;
        Ok(addresses.contains(&format!(" {ADDRESS}/")))
    }

    /// Runs a function in a thread of the client.
    pub fn as_client<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        let lan = &self.lan;
        let done = std::thread::scope(|scope| scope.spawn(|| lan.enter(CLIENT).map(|()| work())).join());
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Everything that this host has logged.
    pub fn log(&self, host: usize) -> String {
        fs::read_to_string(self.dir().join(format!("{}.stderr", NODES[host]))).unwrap_or_default()
    }

    /// An error with this message and the tail of both logs.
    pub fn failed(&self, message: &str) -> Failure {
        let tail = |host| {
            let log = self.log(host);
            let lines: Vec<_> = log.lines().collect();
            format!(
                "{}:\n{}",
                NODES[host],
                lines[lines.len().saturating_sub(40)..].join("\n")
            )
        };
        Failure::new(format!("{message}\n{}\n{}", tail(0), tail(1)))
    }

    /// Kills all hosts, and checks the filesystem.
    pub fn check_filesystem(&self) -> Result<()> {
        (0..2).rev().try_for_each(|host| self.freeze(host))?;
        (0..2).try_for_each(|host| self.lan.kill(host))?;
        let started_at = Instant::now();
        // The kernel unmounts after the last process has ended.
        for disk in &self.disks {
            while disk.is_in_use() && started_at.elapsed() < TEST_TIMEOUT {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        self.disks[0].check_ext4()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for host in 0..=CLIENT {
            let _ = self.lan.kill(host);
        }
    }
}

/// Changes the network of the examples to that of the site.
fn local(text: &str) -> String {
    text.replace("10.0.0.", "10.77.0.")
}
