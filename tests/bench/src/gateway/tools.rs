//! The tools for backups and maintenance, each beside its counterpart in etcd, or beside plain file operations.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::gateways::{Gateways, Role};
use ostrakon_harness::processes::output;

use super::go::{Client, Keys};
use crate::Bench;
use crate::peers::{Etcd, EtcdOptions, etcd_program, fill};
use crate::report::{median, number, spread};
use crate::rotation::Rotation;

const STORE_MIB: usize = 1024;
const GROWTH_MIB: usize = 256;

const TEXT: &str = "\
In ms, for values of 100 bytes. The first three rows run beside a leader, and the others on a stopped store. A
ratio below 1 means that ostrakon is faster.";

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    let client = Client::build()?;
    let mut rows = Vec::new();
    for count in [1_000, if bench.quick { 20_000 } else { 1_000_000 }] {
        let keys = Keys {
            prefix: "/tools/",
            count,
            value_bytes: 100,
        };
        let mut stores = Stores::start(bench, &client, keys)?;
        stores.compare_running()?;
        stores.stop()?;
        stores.compare_stopped()?;
        rows.append(&mut stores.rows);
    }

    let head = ["ostrakon's command", "keys", "ms", "counterpart", "ms", "ratio"];
    bench
        .report
        .table("Backup and maintenance tools", TEXT, &head, &rows);
    Ok(())
}

/// One side of a comparison: its name, and what performs and times it once.
type Side<'a> = (&'a str, fn(&mut Stores<'_>) -> Result<Duration>);

/// One ostrakon host and one etcd member with the same keys.
struct Stores<'a> {
    bench: &'a Bench,
    client: &'a Client,
    keys: Keys,
    ours: Gateways,
    etcd: Etcd,
    size_mib: usize,
    rows: Vec<Vec<String>>,
}

impl<'a> Stores<'a> {
    fn start(bench: &'a Bench, client: &'a Client, keys: Keys) -> Result<Self> {
        let cluster = bench.sandbox("tools")?;
        fill(cluster.image(), STORE_MIB)?;
        let ours = serve_new_store(cluster, &[])?;
        let etcd = Etcd::start_with(bench, EtcdOptions::members(1))?;
        client.fill(ours.addr(0), keys)?;
        client.fill(etcd.addrs[0], keys)?;

        Ok(Self {
            bench,
            client,
            keys,
            ours,
            etcd,
            size_mib: STORE_MIB,
            rows: Vec::new(),
        })
    }

    fn stop(&mut self) -> Result<()> {
        let node = self.ours.node(0);
        self.ours.cluster.get_mut(node).terminate()?;
        self.ours.wait_down(0)?;
        self.etcd.cluster.kill(self.etcd.members[0])
    }

    fn compare_running(&mut self) -> Result<()> {
        self.compare(
            ("`kv export`", |stores| stores.export(&[])),
            ("`etcdctl snapshot save`", |stores| {
                let began = Instant::now();
                stores.etcd.save(&stores.snapshot()).map(|()| began.elapsed())
            }),
        )?;
        self.compare(
            ("`kv verify`", |stores| {
                time(&mut stores.command(&["kv", "verify"]))
            }),
            ("`etcdutl snapshot status`", |stores| {
                time(etcdutl().args(["snapshot", "status"]).arg(stores.snapshot()))
            }),
        )?;
        self.compare(
            ("`format`, start and `kv import` of the export", |stores| {
                stores.restore()
            }),
            ("`etcdutl snapshot restore` and start", |stores| {
                let snapshot = stores.snapshot();
                stores.etcd.restore(&snapshot)
            }),
        )
    }

    fn compare_stopped(&mut self) -> Result<()> {
        self.compare(
            ("`kv repair`", |stores| {
                time(stores.command(&["kv", "repair"]).arg("--voters-are-stopped"))
            }),
            ("`etcdutl defrag`", |stores| {
                time(etcdutl().args(["defrag", "--data-dir"]).arg(stores.etcd_data()))
            }),
        )?;
        self.compare(
            ("`kv export --salvage`", |stores| stores.export(&["--salvage"])),
            ("`cp` and `sync` of etcd's file", |stores| {
                stores.create_file(Command::new("cp").arg(stores.etcd_data().join("member/snap/db")))
            }),
        )?;
        self.compare(
            ("offline `grow` by 256 MiB", |stores| {
                stores.size_mib += GROWTH_MIB;
                let size = format!("--size={}M", stores.size_mib);
                time(stores.command(&["grow"]).args([&size, "--voters-are-stopped"]))
            }),
            ("`fallocate` and `sync`", |stores| {
                stores.create_file(Command::new("fallocate").arg(format!("--length={GROWTH_MIB}M")))
            }),
        )
    }

    fn compare(&mut self, ours: Side<'_>, peer: Side<'_>) -> Result<()> {
        let mut times = [Vec::new(), Vec::new()];
        let mut rotation = Rotation::default();
        for _ in 0..self.bench.rounds() {
            for side in rotation.next_order(times.len()) {
                let (_, measure) = [ours, peer][side];
                times[side].push(measure(self)?);
            }
        }

        self.rows.push(vec![
            ours.0.to_owned(),
            self.keys.count.to_string(),
            spread(&times[0]),
            peer.0.to_owned(),
            spread(&times[1]),
            number(median(&times[0]) / median(&times[1])),
        ]);
        Ok(())
    }

    fn export(&self, options: &[&str]) -> Result<Duration> {
        let mut export = self.command(&["kv", "export"]);
        time(export.args(options).arg("--output").arg(self.backup()))
    }

    fn restore(&self) -> Result<Duration> {
        let cluster = self.bench.sandbox("restored")?;
        let began = Instant::now();
        let restored = serve_new_store(cluster, &[&format!("--size={STORE_MIB}M")])?;
        output(command_on(&restored.cluster, &["kv", "import"]).arg(self.backup()))?;
        let elapsed = began.elapsed();

        self.client.expect_count(restored.addr(0), self.keys)?;
        Ok(elapsed)
    }

    /// Times a command that creates the file named in its last argument, and the sync of that file.
    fn create_file(&self, command: &mut Command) -> Result<Duration> {
        let file = self.etcd.cluster.dir().join("plain");
        let elapsed = time(command.arg(&file))? + time(Command::new("sync").arg(&file))?;
        std::fs::remove_file(&file).during("removing a file")?;
        Ok(elapsed)
    }

    fn command(&self, name: &[&str]) -> Command {
        command_on(&self.ours.cluster, name)
    }

    fn backup(&self) -> PathBuf {
        self.ours.cluster.dir().join("export.jsonl")
    }

    fn snapshot(&self) -> PathBuf {
        self.etcd.cluster.dir().join("snapshot.db")
    }

    fn etcd_data(&self) -> PathBuf {
        self.etcd.cluster.dir().join("m0")
    }
}

/// Formats the cluster's image without a fence, and starts one host with a gateway.
fn serve_new_store(cluster: Cluster, format_options: &[&str]) -> Result<Gateways> {
    let mut format = command_on(&cluster, &["format"]);
    output(
        format
            .args(["--store", "--quorum-count=1", "--no-fence"])
            .args(format_options),
    )?;

    let mut gateways = Gateways::with_seats(cluster);
    gateways.add(Role::Both, &[])?;
    Ok(gateways)
}

fn command_on(cluster: &Cluster, name: &[&str]) -> Command {
    let mut command = cluster.tool().command(name);
    command.arg(cluster.image());
    command
}

fn etcdutl() -> Command {
    Command::new(etcd_program("etcdutl"))
}

fn time(command: &mut Command) -> Result<Duration> {
    let began = Instant::now();
    output(command).map(|_| began.elapsed())
}
