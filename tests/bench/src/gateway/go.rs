//! The loads of `tests/bench/go`, which use etcd's own client.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ostrakon_harness::cargo::{target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result};
use ostrakon_harness::processes::output;

/// Where Debian keeps the sources of Go's libraries.
const LIBRARIES: &str = "/usr/share/gocode";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Puts each key once.
    Fill,
    Put,
    Get,
    /// The transaction of Kubernetes, under a watch.
    Update,
    /// Checks the number of keys.
    Count,
    /// Each client resumes a watch of a quiet key, after many changes of other keys.
    Resume,
    /// All keys, as they were before many changes.
    Old,
    /// A put by a user other than root, on a lease that all keys have.
    Leased,
    /// The first 20 pages of 500 keys.
    List,
    /// All keys in one response.
    Range,
    /// From a put until each client has its event.
    Watch,
    /// The keys of a lease that all keys have.
    Attached,
    /// The list of as many leases as there are keys.
    Leases,
    /// The number of keys, at a revision before each was changed.
    OldCount,
    /// The longest put, while the deletion of all keys is compacted.
    Compact,
}

/// Keys with a common prefix, and the length of their values.
#[derive(Clone, Copy)]
pub(super) struct Keys {
    pub(super) prefix: &'static str,
    pub(super) count: usize,
    pub(super) value_bytes: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) kind: Kind,
    pub(super) clients: usize,
    pub(super) connections: usize,
    pub(super) keys: Keys,
}

/// The time of a whole run, and of each of its requests.
#[derive(Default)]
pub(super) struct Times {
    pub(super) total: Duration,
    pub(super) each: Vec<Duration>,
}

pub(super) struct Client(PathBuf);

impl Client {
    pub(super) fn build() -> Result<Self> {
        let program = target_dir().join("bench-load");
        let mut go = Command::new("go");
        go.args(["build", "-o"]).arg(&program);
        go.arg(workspace().join("tests/bench/go/load.go"));
        output(go.env("GOPATH", LIBRARIES).env("GO111MODULE", "off"))
            .during("building the client (Debian 12: apt-get install golang-go golang-etcd-server-dev)")?;
        Ok(Self(program))
    }

    fn output(&self, addr: SocketAddr, load: Load, time: Duration) -> Result<String> {
        output(Command::new(&self.0).args([
            format!("-endpoint=http://{addr}"),
            format!("-kind={:?}", load.kind).to_lowercase(),
            format!("-clients={}", load.clients),
            format!("-connections={}", load.connections),
            format!("-prefix={}", load.keys.prefix),
            format!("-keys={}", load.keys.count),
            format!("-value-bytes={}", load.keys.value_bytes),
            format!("-time={}ms", time.as_millis()),
        ]))
    }

    pub(super) fn fill(&self, addr: SocketAddr, keys: Keys) -> Result<()> {
        self.untimed(addr, Kind::Fill, keys)
    }

    pub(super) fn expect_count(&self, addr: SocketAddr, keys: Keys) -> Result<()> {
        self.untimed(addr, Kind::Count, keys)
    }

    fn untimed(&self, addr: SocketAddr, kind: Kind, keys: Keys) -> Result<()> {
        let load = Load {
            kind,
            clients: 1,
            connections: 1,
            keys,
        };
        self.output(addr, load, Duration::ZERO).map(drop)
    }

    pub(super) fn run(&self, addr: SocketAddr, load: Load, time: Duration) -> Result<Times> {
        let text = self.output(addr, load, time)?;
        let times = text.lines().map(|line| line.parse().map(Duration::from_micros));
        let times: Vec<_> = times
            .collect::<std::result::Result<_, _>>()
            .during("reading the times")?;
        let (&total, each) = times
            .split_first()
            .ok_or_else(|| Failure::new("found no times"))?;
        Ok(Times {
            total,
            each: each.to_vec(),
        })
    }
}
