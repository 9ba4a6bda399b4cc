//! Hosts that serve etcd's protocol from two replicas and a witness.
//!
//! Hosts 0 and 1 have the seats 1 and 2. Host 2 has only a gateway. Each has its own runtime directory, so
//! that it finds only its own replica.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use serde_json::Value;

use crate::cargo::target_dir;
use crate::cluster::event::{Kind, Record};
use crate::cluster::log::Mark;
use crate::cluster::{Cluster, Node, NodeId, Options, TEST_TIMEOUT};
use crate::failure::{During, Failure, Result, ensure};
use crate::gateways::wait_healthy;
use crate::lan::Lan;
use crate::processes::{in_own_thread, output};
use crate::wait::retry;

/// The hosts with a replica.
pub const VOTERS: usize = 2;

/// A device of a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Device {
    /// Its own replica.
    Copy,
    /// The witness.
    Witness,
}

struct Host {
    voter: SocketAddr,
    clients: SocketAddr,
    node: Option<NodeId>,
}

/// The devices, and all processes.
pub struct Mirrored {
    /// Its image is the witness.
    pub cluster: Cluster,
    /// `None` if all hosts use loopback addresses.
    pub lan: Option<Arc<Lan>>,
    /// Extra options of each voter.
    pub options: String,
    /// Whether voters started from now on support [`stall`](Self::stall). They then use a different I/O path.
    pub can_stall: bool,
    /// The seat of each voter.
    pub seats: [usize; VOTERS],
    /// The replica of each host, relative to the cluster's directory.
    pub replicas: Vec<PathBuf>,
    hosts: Vec<Host>,
}

impl Mirrored {
    /// Makes no device, and starts no host. A LAN needs three hosts.
    pub fn new(binary: &Path, lan: Option<Lan>) -> Result<Self> {
        Self::below(binary, &target_dir(), lan)
    }

    /// The same, with the devices in a new directory below `parent`.
    pub fn below(binary: &Path, parent: &Path, lan: Option<Lan>) -> Result<Self> {
        let cluster = Cluster::unformatted(binary, parent, "copies")?;
        let host = |host: usize| {
            // The mirror uses the voter's port plus one.
            let [voter, _, clients] = match &lan {
                Some(lan) => [lan.addr(host), lan.addr(host), (Ipv4Addr::LOCALHOST, 2379).into()],
                None => [cluster.free_addr()?, cluster.free_addr()?, cluster.free_addr()?],
            };
            Ok(Host {
                voter,
                clients,
                node: None,
            })
        };
        Ok(Self {
            hosts: (0..=VOTERS).map(host).collect::<Result<_>>()?,
            lan: lan.map(Arc::new),
            options: String::new(),
            can_stall: false,
            seats: [1, 2],
            replicas: (0..=VOTERS).map(|host| format!("copy{host}").into()).collect(),
            cluster,
        })
    }

    /// Creates a store of a size such as `16M`, starts both voters, and waits until they are in sync.
    pub fn create(&mut self, size: &str) -> Result<()> {
        self.run(0, &format!("mirror create WITNESS --copy COPY --size {size}"))?;
        (0..VOTERS).try_for_each(|host| self.boot(host))?;
        self.wait_until_in_sync().map(drop)
    }

    /// The file of a device.
    pub fn path(&self, host: usize, device: Device) -> PathBuf {
        match device {
            Device::Copy => self.cluster.dir().join(&self.replicas[host]),
            Device::Witness => self.cluster.image().to_owned(),
        }
    }

    fn stall_file(&self, host: usize, device: Device) -> PathBuf {
        self.cluster.dir().join(format!("stall-{device:?}{host}"))
    }

    /// Where the gateway of a host listens. On a LAN, only that host reaches it.
    pub fn addr(&self, host: usize) -> SocketAddr {
        self.hosts[host].clients
    }

    /// The newest process of a host.
    pub fn node(&self, host: usize) -> NodeId {
        self.hosts[host].node.expect("the host was started")
    }

    /// The same, to send it a signal.
    pub fn process(&mut self, host: usize) -> &mut Node {
        self.cluster.get_mut(self.node(host))
    }

    /// A command line on a host. WITNESS, COPY and VOTER stand for its devices and its voter's options.
    pub fn command(&self, host: usize, line: &str) -> Command {
        let voter = format!(
            "--copy COPY --seat {} --server-addr {} {}",
            self.seats.get(host).unwrap_or(&0),
            self.hosts[host].voter,
            self.options
        );
        let mut command = self.cluster.tool().command(&[]);
        for word in line.replace("VOTER", &voter).split_whitespace() {
            match word {
                "WITNESS" => command.arg(self.path(host, Device::Witness)),
                "COPY" => command.arg(self.path(host, Device::Copy)),
                word => command.arg(word),
            };
        }
        for (variable, name) in [("OSTRAKON_RUNTIME_DIR", "run"), ("OSTRAKON_STATE_DIR", "state")] {
            command.env(variable, self.cluster.dir().join(format!("{name}{host}")));
        }
        let mut command = match &self.lan {
            Some(lan) => lan.within(host, &command),
            None => command,
        };
        command.current_dir(self.cluster.dir()).stdin(Stdio::null());
        command
    }

    /// Runs a command line that must succeed, and returns its output.
    pub fn run(&self, host: usize, line: &str) -> Result<String> {
        self.with_logs(output(&mut self.command(host, line)))
    }

    /// Starts a stopped host.
    pub fn start(&mut self, host: usize) -> Result<()> {
        let voter = if host < VOTERS { "VOTER" } else { "" };
        let line = format!(
            "etcd WITNESS {voter} --json --listen-client-urls http://{}",
            self.addr(host)
        );
        let mut command = self.command(host, &line);
        for (option, device) in [
            ("--copy-stall-file", Device::Copy),
            ("--io-stall-file", Device::Witness),
        ] {
            if host < VOTERS && self.can_stall {
                command.arg(option).arg(self.stall_file(host, device));
            }
        }
        command.stdout(Stdio::piped());
        self.hosts[host].node = Some(self.cluster.start(
            &format!("host{host}"),
            Options::default(),
            command,
        )?);
        Ok(())
    }

    /// The same, and waits until its gateway serves.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        self.start(host)?;
        let lan = self.lan.as_deref();
        let addr = self.addr(host);
        let wait = || {
            lan.map_or(Ok(()), |lan| lan.enter(host))
                .and_then(|()| wait_healthy(addr))
        };
        self.with_logs(in_own_thread(wait))
    }

    /// Kills a host, and waits until its gateway has ended too.
    pub fn kill(&mut self, host: usize) -> Result<()> {
        self.cluster.kill(self.node(host))?;
        match &self.lan {
            Some(lan) => lan.kill(host),
            None => retry("a gateway to exit", || {
                std::net::TcpListener::bind(self.addr(host)).during("listening")
            })
            .map(drop),
        }
    }

    /// Shuts a host down cleanly.
    pub fn stop(&mut self, host: usize) -> Result<()> {
        self.process(host).terminate()?;
        self.cluster.wait_clean_exit(self.node(host))
    }

    /// Makes a host's I/O to a device hang, until [`release`](Self::release).
    pub fn stall(&self, host: usize, device: Device) -> Result<()> {
        fs::write(self.stall_file(host, device), "").during("stalling a device")
    }

    /// Like [`stall`](Self::stall), but only for writes.
    pub fn stall_writes(&self, host: usize, device: Device) -> Result<()> {
        let path = self.stall_file(host, device);
        let draft = self.cluster.dir().join("stall");
        let made = fs::write(&draft, "writes").and_then(|()| fs::rename(draft, path));
        made.during("stalling a device")
    }

    /// Ends a stall.
    pub fn release(&self, host: usize, device: Device) -> Result<()> {
        fs::remove_file(self.stall_file(host, device)).during("ending a stall")
    }

    /// Deletes the file of a device.
    pub fn delete(&self, host: usize, device: Device) -> Result<()> {
        fs::remove_file(self.path(host, device)).during("deleting a device")
    }

    /// Zeroes a device while it is in use.
    pub fn wipe(&self, host: usize, device: Device) -> Result<()> {
        let file = File::options()
            .write(true)
            .open(self.path(host, device))
            .during("opening a device")?;
        let wipe = |bytes: u64| file.set_len(0).and_then(|()| file.set_len(bytes));
        file.metadata()
            .and_then(|found| wipe(found.len()))
            .during("wiping a device")
    }

    /// The output of `status --json` on a host, whatever its exit code.
    pub fn status(&self, host: usize) -> Result<Value> {
        let ended = self
            .command(host, "status WITNESS --json")
            .output()
            .during("running status")?;
        serde_json::from_slice(&ended.stdout).during(String::from_utf8_lossy(&ended.stderr))
    }

    /// Waits until the witness and both hosts show one pair, and nothing is impaired. Returns the leader.
    pub fn wait_until_in_sync(&self) -> Result<usize> {
        self.with_logs(retry("two copies", || {
            let status = self.status(0)?;
            let all = |list: &Value, holds: &dyn Fn(&Value) -> bool| {
                list.as_array()
                    .is_some_and(|list| list.len() == VOTERS && list.iter().all(holds))
            };
            let now = &status["leader"];
            let cards = &status["mirror"]["copies"];
            let is_intact = all(cards, &|card| card["standing"] == "paired")
                && all(&now["hosts"], &|host| {
                    host["copy"] == "paired" && host["unfit"].is_null()
                })
                && all(&now["hosts"], &|host| {
                    host["impaired"].as_object().is_some_and(|parts| parts.is_empty())
                })
                && now["copies"]["count"] == 2;
            ensure(is_intact, || format!("{cards} {now}"))?;
            let leader = status["server_addr"].as_str().and_then(|addr| addr.parse().ok());
            let leader = self.hosts.iter().position(|host| Some(host.voter) == leader);
            leader.ok_or_else(|| Failure::new(format!("no host leads: {status}")))
        }))
    }

    /// Waits for a host's event with this name whose fields match a predicate.
    pub fn wait_for(
        &self,
        host: usize,
        from: Mark,
        name: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Result<Record> {
        let node = self.node(host);
        let kind = Kind::Other(name.to_owned());
        self.cluster.wait(
            from,
            TEST_TIMEOUT,
            &format!("the event {name} of host{host}"),
            |record| {
                (record.node == node && record.event.kind == kind && holds(&record.event.object))
                    .then(|| record.clone())
            },
        )
    }

    /// Adds the last output of all hosts to a failure.
    pub fn with_logs<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|failure| self.cluster.failed(&failure.to_string()))
    }
}
