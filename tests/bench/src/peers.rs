//! Other systems with a similar purpose, run on this machine.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, mpsc};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::{Cluster, NodeId, Options};
use ostrakon_harness::failure::{During, Failure, Result};
use ostrakon_harness::processes::output;
use rustix::process::Signal;
use serde_json::Value;

use crate::Bench;
use crate::failover::Times;

/// Longest wait for a system. sanlock needs minutes.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// Repeats an attempt until it succeeds, or fails after a time.
pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> Result<T> {
    let started = Instant::now();
    while started.elapsed() < TEST_TIMEOUT {
        if let Some(found) = attempt() {
            return Ok(found);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Err(Failure::new(format!(
        "timed out after {} s waiting for {what}",
        TEST_TIMEOUT.as_secs()
    )))
}

/// Starts a program of another system. It ends with the cluster.
pub(crate) fn start(cluster: &mut Cluster, name: &str, mut command: Command) -> Result<NodeId> {
    command.stdin(Stdio::null()).stdout(Stdio::null());
    cluster.start(name, Options::default(), command)
}

/// The version and the path of the newest etcd in PATH.
static NEWEST_ETCD: LazyLock<Option<(Vec<u32>, PathBuf)>> = LazyLock::new(|| {
    let with_version = |dir: PathBuf| {
        let text = output(Command::new(dir.join("etcd")).arg("--version")).ok()?;
        let numbers = text.lines().next()?.strip_prefix("etcd Version: ")?.split('.');
        Some((
            numbers.map_while(|number| number.parse().ok()).collect(),
            dir.join("etcd"),
        ))
    };
    std::env::split_paths(&std::env::var_os("PATH")?)
        .filter_map(with_version)
        .max()
});

pub(crate) fn etcd_version() -> String {
    let numbers = NEWEST_ETCD.iter().flat_map(|(numbers, _)| numbers);
    numbers.map(u32::to_string).collect::<Vec<_>>().join(".")
}

/// A program of the newest etcd's release, or else the one in PATH.
pub(crate) fn etcd_program(name: &str) -> PathBuf {
    let beside = NEWEST_ETCD.as_ref().map(|(_, path)| path.with_file_name(name));
    beside.filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

#[derive(Clone, Copy)]
pub(crate) struct EtcdOptions {
    pub(crate) members: u16,
    pub(crate) tight: bool,
    /// Added to each sync. etcd reads from memory, and its other writes do not wait for the disk.
    pub(crate) disk_delay: Duration,
}

impl EtcdOptions {
    pub(crate) const fn members(members: u16) -> Self {
        Self {
            members,
            tight: false,
            disk_delay: Duration::ZERO,
        }
    }

    fn command(self) -> Command {
        if self.disk_delay.is_zero() {
            return Command::new(etcd_program("etcd"));
        }
        let mut strace = Command::new("strace");
        // strace stops a new thread at every call until its first traced one. In Go, that is sigaltstack.
        strace.args([
            "-D",
            "-f",
            "--seccomp-bpf",
            "-o/dev/null",
            "--trace=fsync,fdatasync,sigaltstack",
        ]);
        strace.arg(format!(
            "--inject=fsync,fdatasync:delay_exit={}",
            self.disk_delay.as_micros()
        ));
        strace.arg(etcd_program("etcd"));
        strace
    }
}

/// Members of etcd on loopback addresses.
pub(crate) struct Etcd {
    pub(crate) cluster: Cluster,
    pub(crate) members: Vec<NodeId>,
    pub(crate) addrs: Vec<SocketAddr>,
    options: EtcdOptions,
}

impl Etcd {
    /// Starts three members, and waits until they accept a write. The tight times are the shortest
    /// that etcd accepts: a heartbeat of 10 ms and an election time of 100 ms.
    pub(crate) fn start(bench: &Bench, tight: bool) -> Result<Self> {
        Self::start_with(
            bench,
            EtcdOptions {
                tight,
                ..EtcdOptions::members(3)
            },
        )
    }

    pub(crate) fn start_with(bench: &Bench, options: EtcdOptions) -> Result<Self> {
        let cluster = bench.sandbox("etcd")?;
        let addrs = (0..options.members)
            .map(|number| SocketAddr::new(cluster.ip(), 2379 + 10 * number))
            .collect();
        let mut etcd = Self {
            cluster,
            members: Vec::new(),
            addrs,
            options,
        };
        for number in 0..options.members.into() {
            let member = etcd.launch(number)?;
            etcd.members.push(member);
        }
        until("etcd to accept a write", || {
            etcd.leader()?;
            first_put(&etcd.addrs).ok()
        })?;
        Ok(etcd)
    }

    fn launch(&mut self, number: usize) -> Result<NodeId> {
        let peer = |addr: &SocketAddr| format!("http://{}:{}", addr.ip(), addr.port() + 1);
        let members: Vec<String> = self
            .addrs
            .iter()
            .enumerate()
            .map(|(number, addr)| format!("m{number}={}", peer(addr)))
            .collect();
        let own = peer(&self.addrs[number]);
        let client = self.endpoint(number);
        let mut command = self.options.command();
        command
            .args([
                "--name",
                &format!("m{number}"),
                "--log-level",
                "error",
                "--data-dir",
            ])
            .arg(self.cluster.dir().join(format!("m{number}")))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args(["--listen-peer-urls", &own, "--initial-advertise-peer-urls", &own])
            .args(["--initial-cluster", &members.join(",")]);
        if self.options.tight {
            command.args(["--heartbeat-interval", "10", "--election-timeout", "100"]);
        }
        start(&mut self.cluster, &format!("etcd{number}"), command)
    }

    /// Where clients reach a member.
    pub(crate) fn endpoint(&self, number: usize) -> String {
        format!("http://{}", self.addrs[number])
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.addrs.iter().position(|&addr| {
            let status = post(addr, "/v3/maintenance/status", "{}");
            status.is_some_and(|status| {
                status["leader"] == status["header"]["member_id"] && status["leader"].is_string()
            })
        })
    }

    pub(crate) fn term(&self) -> Option<u64> {
        let status = post(self.addrs[self.leader()?], "/v3/maintenance/status", "{}")?;
        status["raftTerm"].as_str()?.parse().ok()
    }

    /// Starts a killed member again. Returns the time until it answers.
    pub(crate) fn restart(&mut self, number: usize) -> Result<Duration> {
        self.cluster.kill(self.members[number])?;
        self.relaunch(number)
    }

    fn relaunch(&mut self, number: usize) -> Result<Duration> {
        let started = Instant::now();
        self.members[number] = self.launch(number)?;
        // A read that a quorum confirms.
        let read = || post(self.addrs[number], "/v3/kv/range", r#"{"key":"YmVuY2g="}"#);
        until("a member to return", read)?;
        Ok(started.elapsed())
    }

    pub(crate) fn save(&self, snapshot: &Path) -> Result<()> {
        let mut command = Command::new(etcd_program("etcdctl"));
        output(
            command
                .args(["--endpoints", &self.endpoint(0), "snapshot", "save"])
                .arg(snapshot),
        )
        .map(drop)
    }

    /// Replaces the data of the only member. Returns the time of the restore and of the start.
    pub(crate) fn restore(&mut self, snapshot: &Path) -> Result<Duration> {
        let data = self.cluster.dir().join("m0");
        self.cluster.kill(self.members[0])?;
        std::fs::remove_dir_all(&data).during("removing etcd's data")?;
        // etcdutl came with 3.5.
        let tool = Some(etcd_program("etcdutl")).filter(|path| path.exists());
        let mut command = Command::new(tool.unwrap_or_else(|| etcd_program("etcdctl")));
        let began = Instant::now();
        output(
            command
                .args(["snapshot", "restore", "--data-dir"])
                .arg(data)
                .arg(snapshot),
        )?;
        self.relaunch(0).map(|_| began.elapsed())
    }

    /// Times from a signal to the leader until another member accepts a write.
    pub(crate) fn failovers(&mut self, rounds: usize) -> Result<Times> {
        let mut times = Times::default();
        for round in 0..2 * rounds {
            std::thread::sleep(Duration::from_millis(500));
            let leader = until("etcd to have a leader", || self.leader())?;
            let others: Vec<SocketAddr> = self
                .addrs
                .iter()
                .copied()
                .filter(|&addr| addr != self.addrs[leader])
                .collect();
            let member = self.cluster.get_mut(self.members[leader]);
            let started = Instant::now();
            if round % 2 == 0 {
                member.kill()?;
                first_put(&others)?;
                times.killed.push(started.elapsed());
                times.join.push(self.restart(leader)?);
            } else {
                member.freeze()?;
                first_put(&others)?;
                times.frozen.push(started.elapsed());
                self.cluster.get_mut(self.members[leader]).thaw()?;
            }
        }
        Ok(times)
    }
}

/// Starts one write after the other until one is accepted, without waiting for responses. A member answers late
/// if a write reached it before it detected the leader's death.
fn first_put(addrs: &[SocketAddr]) -> Result<()> {
    let (send, done) = mpsc::channel();
    until("etcd to accept a write", || {
        for &addr in addrs {
            let send = send.clone();
            std::thread::spawn(move || {
                // The receiver is gone if another member was faster.
                post(addr, "/v3/kv/put", r#"{"key":"YmVuY2g=","value":"MQ=="}"#).map(|_| send.send(()))
            });
        }
        done.recv_timeout(Duration::from_millis(10)).ok()
    })
}

/// The response of etcd's JSON gateway, if it is `200 OK`. Starting etcd's command-line client for each
/// request would take longer than the request.
fn post(addr: SocketAddr, path: &str, body: &str) -> Option<Value> {
    let limit = Duration::from_secs(5);
    let mut stream = TcpStream::connect_timeout(&addr, limit).ok()?;
    stream.set_read_timeout(Some(limit)).ok()?;
    let length = body.len();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: {addr}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
    .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    // The body may be one chunk. The JSON object lies between the outer braces.
    let object = response
        .starts_with("HTTP/1.1 200")
        .then(|| response.get(response.find('{')?..=response.rfind('}')?))??;
    serde_json::from_str(object).ok()
}

/// Two hosts of sanlock on one image, each a daemon with its own directory, without a watchdog.
pub(crate) struct Sanlock {
    pub(crate) cluster: Cluster,
    pub(crate) daemons: Vec<NodeId>,
    image: PathBuf,
    joins: Vec<Duration>,
}

impl Sanlock {
    /// Formats an image in the directory of a new cluster, and starts both hosts.
    pub(crate) fn start(bench: &Bench, io_timeout: u32) -> Result<Self> {
        let cluster = bench.sandbox("sanlock")?;
        let image = cluster.dir().join("sanlock.img");
        fill(&image, 16)?;
        Self::on(cluster, image, io_timeout)
    }

    /// The same on this image or device.
    pub(crate) fn on(cluster: Cluster, image: PathBuf, io_timeout: u32) -> Result<Self> {
        let mut sanlock = Self {
            cluster,
            daemons: Vec::new(),
            image,
            joins: Vec::new(),
        };
        let timeout = io_timeout.to_string();
        let space = |host: usize| format!("LS:{host}:{}:0", sanlock.image.display());
        let spaces = [0, 1, 2].map(space);
        for (what, which) in [("-s", &spaces[0]), ("-r", &sanlock.resource())] {
            let mut command = Command::new("sanlock");
            // The time to join a lockspace depends on the timeout that it was formatted with.
            command.args(["direct", "init", what, which, "-o", &timeout]);
            output(&mut command)?;
        }
        for host in 0..2 {
            std::fs::create_dir_all(sanlock.dir(host)).during("creating a directory for sanlock")?;
            let started = Instant::now();
            let name = format!("host{host}");
            let arguments = [
                "daemon", "-D", "-w", "0", "-h", "0", "-l", "0", "-U", "root", "-G", "root", "-e", &name,
            ];
            let daemon = sanlock.command(host, &arguments);
            sanlock.daemons.push(start(&mut sanlock.cluster, &name, daemon)?);
            until("a sanlock daemon", || {
                output(&mut sanlock.command(host, &["client", "status"])).ok()
            })?;
            let arguments = ["client", "add_lockspace", "-s", &spaces[host + 1], "-o", &timeout];
            output(&mut sanlock.command(host, &arguments))?;
            sanlock.joins.push(started.elapsed());
        }
        Ok(sanlock)
    }

    fn dir(&self, host: usize) -> PathBuf {
        self.cluster.dir().join(format!("h{host}"))
    }

    fn resource(&self) -> String {
        format!("LS:RES:{}:1048576", self.image.display())
    }

    fn command(&self, host: usize, arguments: &[&str]) -> Command {
        let mut command = Command::new("sanlock");
        command
            .args(arguments)
            .env("SANLOCK_RUN_DIR", self.dir(host))
            .env("SANLOCK_PRIVILEGED", "0");
        command
    }

    /// Runs a program on the first host that holds the lease, and waits until it has written
    /// `file`.
    pub(crate) fn hold(&mut self, program: &[&str], file: &Path) -> Result<NodeId> {
        let mut command = self.command(0, &["client", "command", "-r", &self.resource(), "-c"]);
        command.args(program);
        let holder = start(&mut self.cluster, "holder", command)?;
        until("the program that holds the lease", || {
            std::fs::read(file).ok().filter(|text| !text.is_empty())
        })?;
        Ok(holder)
    }

    /// Waits until the second host gets the lease.
    pub(crate) fn take(&self) -> Result<()> {
        let resource = self.resource();
        until("the sanlock lease", || {
            let taken = output(&mut self.command(
                1,
                &["client", "command", "-r", &resource, "-c", "/bin/echo", "taken"],
            ));
            taken
                .ok()
                .filter(|text| text.lines().any(|line| line == "taken"))
                .map(drop)
        })
    }

    /// The time from the end of the first host until the second one gets the lease.
    pub(crate) fn fail_over(mut self) -> Result<Times> {
        let file = self.cluster.dir().join("held");
        let script = format!("echo held >'{}'; exec sleep 1000", file.display());
        let holder = self.hold(&["/bin/sh", "-c", &script], &file)?;
        let started = Instant::now();
        for process in [self.daemons[0], holder] {
            self.cluster.get_mut(process).signal(Signal::KILL)?;
        }
        self.take()?;
        Ok(Times {
            killed: vec![started.elapsed()],
            join: self.joins,
            ..Times::default()
        })
    }
}

/// Writes a file of zeros in full, so that reads reach the disk.
pub(crate) fn fill(file: &Path, mebibytes: usize) -> Result<()> {
    let mut image = File::create(file).during(format!("creating {}", file.display()))?;
    image
        .write_all(&vec![0; mebibytes << 20])
        .and_then(|()| image.sync_all())
        .during("filling an image")
}
