//! The tools for backups and maintenance, each beside its counterpart in etcd, or beside plain file operations.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::Result;
use ostrakon_harness::processes::output;

use super::go::{Client, Keys};
use super::stores::{STORE_MIB, Stores, command_on, serve_new_store, time};
use crate::Bench;
use crate::peers::etcd_program;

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

impl Stores<'_> {
    fn stop(&mut self) -> Result<()> {
        let node = self.ours.node(0);
        self.ours.cluster.get_mut(node).terminate()?;
        self.ours.wait_down(0)?;
        self.etcd.cluster.kill(self.etcd.members[0])
    }

    fn compare_running(&mut self) -> Result<()> {
        self.compare(
            ("`kv export`", |stores| stores.export(&[])),
            ("`etcdctl snapshot save`", |stores| stores.save_etcd_snapshot()),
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
                stores.grow(&["--voters-are-stopped"])
            }),
            ("`fallocate` and `sync`", |stores| stores.allocate()),
        )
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

    fn backup(&self) -> PathBuf {
        self.ours.cluster.dir().join("export.jsonl")
    }

    fn etcd_data(&self) -> PathBuf {
        self.etcd.cluster.dir().join("m0")
    }
}

fn etcdutl() -> Command {
    Command::new(etcd_program("etcdutl"))
}
