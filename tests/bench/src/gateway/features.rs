//! Commands and requests beyond gets and puts, each beside its counterpart in etcd.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::gateways::Role;
use ostrakon_harness::processes::output;

use super::go::{Client, Keys, Kind, Load};
use super::stores::{Stores, time};
use crate::Bench;
use crate::peers::{etcd_program, until};

const TEXT: &str = "\
In ms. Two ostrakon hosts without a fence, and one etcd member. A ratio below 1 means that ostrakon is faster.";

const LEASED: Keys = Keys {
    prefix: "/leased/",
    count: 10_000,
    value_bytes: 100,
};

const LARGE: Keys = Keys {
    prefix: "/large/",
    count: 1,
    value_bytes: 1_000_000,
};

/// How long a short request is repeated.
const REPEAT_TIME: Duration = Duration::from_millis(300);

/// The time that each waiter of a lock gets to start and to begin waiting.
const START_TIME: Duration = Duration::from_millis(50);

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let client = Client::build()?;
    let keys = Keys {
        prefix: "/features/",
        count: if bench.quick { 10_000 } else { 100_000 },
        value_bytes: 100,
    };
    let mut stores = Stores::start(bench, &client, keys)?;
    let standby = stores.ours.add(Role::Both, &[])?;
    until("a ready standby", || {
        output(stores.command(&["status"]).arg("--require-successor")).ok()
    })?;

    stores.compare_commands()?;
    stores.compare_requests()?;

    let node = stores.ours.node(standby);
    stores.ours.cluster.get_mut(node).terminate()?;
    stores.ours.wait_down(standby)?;
    stores.compare_status("`status` with a stopped standby")?;

    let rows = stores.rows;
    let head = [
        "ostrakon",
        "keys in the store",
        "ms",
        "counterpart",
        "ms",
        "ratio",
    ];
    bench.report.table("Other features", TEXT, &head, &rows);
    Ok(())
}

impl Stores<'_> {
    fn compare_commands(&mut self) -> Result<()> {
        self.compare_status("`status`")?;
        self.compare(
            ("`etcdctl snapshot save`", |stores| {
                let mut save = etcdctl(stores.ours.addr(0));
                time(save.args(["snapshot", "save"]).arg(stores.snapshot()))
            }),
            ("the same", |stores| stores.save_etcd_snapshot()),
        )?;
        self.compare(
            ("online `grow` by 256 MiB", |stores| stores.grow(&[])),
            ("`fallocate` and `sync`", |stores| stores.allocate()),
        )?;

        self.compare(
            ("`lock`: a handover among 8 waiters", |stores| {
                stores.our_handover(8)
            }),
            ("`etcdctl lock`", |stores| stores.etcd_handover(8)),
        )?;
        self.compare(
            ("`lock`: a handover among 64 waiters", |stores| {
                stores.our_handover(64)
            }),
            ("`etcdctl lock`", |stores| stores.etcd_handover(64)),
        )
    }

    fn compare_status(&mut self, name: &str) -> Result<()> {
        self.compare(
            (name, |stores| time(&mut stores.command(&["status"]))),
            ("`etcdctl endpoint status`", |stores| {
                time(etcdctl(stores.etcd.addrs[0]).args(["endpoint", "status"]))
            }),
        )
    }

    fn compare_requests(&mut self) -> Result<()> {
        let client = self.client;
        let addrs = [self.ours.addr(0), self.etcd.addrs[0]];
        for (name, kind, keys) in [
            ("a get of 1 MB", Kind::Get, LARGE),
            ("the 10,000 keys of a lease", Kind::Attached, LEASED),
            ("a list of 10,000 leases", Kind::Leases, LEASED),
            (
                "a count of all keys, before each was changed",
                Kind::OldCount,
                self.keys,
            ),
            (
                "the longest put while those keys' deletion is compacted",
                Kind::Compact,
                self.keys,
            ),
        ] {
            let load = Load {
                kind,
                clients: 1,
                connections: 1,
                keys,
            };
            self.compare_in_turn([name, "the same"], |_, side| {
                client.fill(addrs[side], keys)?;
                let mut times = client.run(addrs[side], load, REPEAT_TIME)?.each;
                times.sort();
                times
                    .get(times.len() / 2)
                    .copied()
                    .ok_or_else(|| Failure::new("found no times"))
            })?;
        }
        Ok(())
    }

    fn our_handover(&self, waiters: u32) -> Result<Duration> {
        self.handover(waiters, || {
            let mut lock = self.command(&["lock"]);
            lock.args(["job", "--"]);
            lock
        })
    }

    fn etcd_handover(&self, waiters: u32) -> Result<Duration> {
        self.handover(waiters, || {
            let mut lock = etcdctl(self.etcd.addrs[0]);
            lock.args(["lock", "--ttl=300", "job", "--"]);
            lock
        })
    }

    /// The mean time for which each waiter has the lock, when its program ends at once.
    fn handover(&self, waiters: u32, lock: impl Fn() -> Command) -> Result<Duration> {
        let gate = self.etcd.cluster.dir().join("gate");
        output(Command::new("mkfifo").arg(&gate))?;
        let mut holder = spawn(lock().args(["sh", "-c", "echo; read line <\"$0\""]).arg(&gate))?;
        let has_lock = holder
            .stdout
            .take()
            .and_then(|out| BufReader::new(out).lines().next());
        ensure(has_lock.is_some(), || "the first holder has failed".to_owned())?;

        let mut commands = vec![holder];
        for _ in 0..waiters {
            commands.push(spawn(lock().arg("true"))?);
        }
        std::thread::sleep(START_TIME * waiters);

        let began = Instant::now();
        std::fs::write(&gate, "\n").during("releasing the lock")?;
        for mut command in commands {
            let status = command.wait().during("waiting for a lock")?;
            ensure(status.success(), || {
                format!("a lock's command has ended with {status}")
            })?;
        }
        let elapsed = began.elapsed();

        std::fs::remove_file(&gate).during("removing a file")?;
        Ok(elapsed / waiters)
    }
}

fn spawn(command: &mut Command) -> Result<Child> {
    command
        .stdout(Stdio::piped())
        .spawn()
        .during("starting a lock's command")
}

fn etcdctl(addr: SocketAddr) -> Command {
    let mut command = Command::new(etcd_program("etcdctl"));
    command.arg(format!("--endpoints=http://{addr}"));
    command
}
