//! Two hosts, each with a voter, a gateway, Patroni and PostgreSQL.
//!
//! A failover of the store must not move the primary. The loss of the primary's host must move it.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::messages::KeyValue;
use ostrakon_etcd_tests::requests::get;
use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::gateways::{Fault, Gateways, Role};
use ostrakon_harness::http;
use ostrakon_harness::processes::{self, output};
use ostrakon_harness::wait::retry;
use serde_json::json;

const LEADER_KEY: &str = "/service/test/leader";

/// The primary writes its position in the log here, in each round of its loop.
const STATUS_KEY: &str = "/service/test/status";

/// Each poll costs a process or a request to Python.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(crate) fn run(binary: &Path, patroni_bin: &Path, postgres_bin: &Path) -> Result<()> {
    let mut gateways = Gateways::start(binary, &target_dir(), "64M", &[])?;
    let mut databases = Databases::new(binary, patroni_bin, postgres_bin)?;
    let option = databases.owner.map(|_| "--allow-local-users=postgres");
    for _ in 0..2 {
        gateways.add(Role::Both, option.as_slice())?;
    }

    let played = play(&mut gateways, &mut databases);
    gateways.with_logs(played.map_err(|failure| databases.cluster.failed(&failure.to_string())))
}

fn play(gateways: &mut Gateways, databases: &mut Databases) -> Result<()> {
    databases.add(gateways.addr(0))?;
    databases.wait_role(0, "/primary")?;
    databases.add(gateways.addr(1))?;
    databases.wait_role(1, "/replica")?;
    databases.sql(0, "create table numbers (number serial)")?;
    let leader_key = read(gateways.addr(0), LEADER_KEY)?;

    // The store's leader alternates, so each fault meets each of the two hosts.
    let faults = [Fault::Kill, Fault::Kill, Fault::Freeze, Fault::Freeze];
    for (rows, fault) in (1..).zip(faults) {
        let victim = gateways.leader()?;
        gateways.fail_over(fault)?;
        let status = read(gateways.addr(0), STATUS_KEY)?;
        databases.sql(0, "insert into numbers default values")?;
        databases.wait_rows(1, rows)?;
        poll("the primary to write its status", || {
            ensure(read(gateways.addr(0), STATUS_KEY)? != status, || {
                "it is unchanged".to_owned()
            })
        })?;
        let now = read(gateways.addr(1), LEADER_KEY)?;
        ensure(
            now.value == leader_key.value && now.create_revision == leader_key.create_revision,
            || format!("expected the leader key {leader_key:?}, found {now:?}"),
        )?;
        // A primary that was demoted and promoted again writes on a later timeline.
        let timeline = databases.sql(0, "select left(pg_walfile_name(pg_current_wal_lsn()), 8)")?;
        ensure(timeline == "00000001", || {
            format!("the primary is on timeline {timeline}")
        })?;
        println!("{fault:?} of the store's leader on host {victim}: the primary stays, and replicates");
    }

    databases.stop(0)?;
    gateways.inject(0, Fault::Kill)?;
    databases.wait_role(1, "/primary")?;
    poll("the promotion", || {
        databases.sql(1, "insert into numbers default values")
    })?;
    databases.wait_rows(1, faults.len() + 1)?;
    println!("Loss of the primary's host: the replica is promoted, and has all rows");
    Ok(())
}

fn read(gateway: SocketAddr, key: &str) -> Result<KeyValue> {
    poll(key, || {
        let found = Client::connect(gateway)?.call(&get(key))?.kvs.pop();
        found.ok_or_else(|| Failure::new("there is no such key"))
    })
}

fn poll<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry(what, || {
        attempt().inspect_err(|_| std::thread::sleep(POLL_INTERVAL))
    })
}

struct Member {
    patroni: NodeId,
    rest: SocketAddr,
    postgres: SocketAddr,
    data: PathBuf,
}

/// Patroni and PostgreSQL of both hosts. They end when this value is dropped.
struct Databases {
    cluster: Cluster,
    members: Vec<Member>,
    patroni: PathBuf,
    postgres_bin: PathBuf,
    password: String,
    /// The user and the group that run them, if root runs the test. PostgreSQL refuses root.
    owner: Option<(u32, u32)>,
}

impl Databases {
    fn new(binary: &Path, patroni_bin: &Path, postgres_bin: &Path) -> Result<Self> {
        let id = |arguments: &[&str]| {
            processes::run("id", arguments)?
                .parse::<u32>()
                .during("reading an id")
        };
        let owner = match id(&["-u"])? {
            0 => Some((id(&["-u", "postgres"])?, id(&["-g", "postgres"])?)),
            _ => None,
        };
        // The user postgres may be unable to reach the target directory.
        let cluster = Cluster::unformatted(binary, &std::env::temp_dir(), "ostrakon-patroni")?;
        std::os::unix::fs::chown(cluster.dir(), owner.map(|(user, _)| user), None)
            .during("changing a directory's owner")?;
        let databases = Self {
            cluster,
            members: Vec::new(),
            patroni: patroni_bin.join("patroni"),
            postgres_bin: postgres_bin.to_owned(),
            password: format!("{:x}", fastrand::u128(..)),
            owner,
        };
        let version = output(databases.command(&databases.patroni).arg("--version"));
        println!(
            "{}",
            version.during("the PostgreSQL user cannot run Patroni (see --bin)")?
        );
        Ok(databases)
    }

    /// A command that sees none of the user's settings for Patroni or PostgreSQL.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.cluster.dir());
        command.current_dir(self.cluster.dir()).stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }

    /// Starts a member that knows only this gateway.
    fn add(&mut self, gateway: SocketAddr) -> Result<()> {
        let name = format!("patroni{}", self.members.len());
        let dir = self.cluster.dir();
        let rest = self.cluster.free_addr()?;
        let postgres = self.cluster.free_addr()?;
        let data = dir.join(&name);
        let account = |user: &str| json!({"username": user, "password": self.password});
        let settings = json!({
            "scope": "test",
            "name": name,
            "etcd3": {"hosts": [gateway.to_string()], "use_proxies": true},
            "restapi": {"listen": rest.to_string(), "connect_address": rest.to_string()},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": 30, "loop_wait": 2, "retry_timeout": 10}, "initdb": ["no-sync"]},
            "postgresql": {
                "listen": postgres.to_string(),
                "connect_address": postgres.to_string(),
                "bin_dir": self.postgres_bin.to_str(),
                "data_dir": data.to_str(),
                "pgpass": data.with_extension("pgpass").to_str(),
                "authentication": {"superuser": account("postgres"), "replication": account("replica")},
                "parameters": {"unix_socket_directories": ""},
                "pg_hba": ["host all all 127.0.0.0/8 md5", "host replication all 127.0.0.0/8 md5"],
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        });
        // JSON is also YAML.
        let file = data.with_extension("yml");
        fs::write(&file, settings.to_string()).during(file.display())?;
        let mut command = self.command(&self.patroni);
        command.arg(file).stdout(Stdio::null());
        let patroni = self.cluster.start(&name, Options::default(), command)?;
        self.members.push(Member {
            patroni,
            rest,
            postgres,
            data,
        });
        Ok(())
    }

    /// Waits until Patroni answers `/primary` or `/replica` with 200.
    fn wait_role(&self, member: usize, path: &str) -> Result<()> {
        poll(path, || {
            let (status, body) = http::get(self.members[member].rest, path, TEST_TIMEOUT)?;
            ensure(status == 200, || body)
        })
    }

    fn sql(&self, member: usize, statement: &str) -> Result<String> {
        let addr = self.members[member].postgres;
        let mut psql = self.command(&self.postgres_bin.join("psql"));
        psql.args([
            "--host",
            &addr.ip().to_string(),
            "--port",
            &addr.port().to_string(),
        ])
        .args([
            "--username",
            "postgres",
            "--no-align",
            "--tuples-only",
            "--command",
            statement,
        ]);
        output(psql.env("PGPASSWORD", &self.password))
    }

    fn wait_rows(&self, member: usize, rows: usize) -> Result<()> {
        poll("the rows", || {
            let found = self.sql(member, "select count(*) from numbers")?;
            ensure(found == rows.to_string(), || {
                format!("expected {rows}, found {found}")
            })
        })
    }

    /// Kills a member as a power loss would: Patroni does not release its lease.
    fn stop(&mut self, member: usize) -> Result<()> {
        let killed = self.cluster.kill(self.members[member].patroni);
        // PostgreSQL has left the process group of Patroni.
        let mut pg_ctl = self.command(&self.postgres_bin.join("pg_ctl"));
        pg_ctl
            .args(["stop", "--mode=immediate", "--pgdata"])
            .arg(&self.members[member].data);
        killed.and(output(&mut pg_ctl)).map(drop)
    }
}

impl Drop for Databases {
    fn drop(&mut self) {
        for member in 0..self.members.len() {
            // This fails for a member that has ended already.
            let _ = self.stop(member);
        }
    }
}
