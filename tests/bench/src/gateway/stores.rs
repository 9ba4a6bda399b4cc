//! An ostrakon cluster and an etcd member with the same keys, which take turns in a comparison.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::gateways::{Gateways, Role};
use ostrakon_harness::processes::output;

use super::go::{Client, Keys};
use crate::Bench;
use crate::peers::{Etcd, EtcdOptions, fill};
use crate::report::{median, number, spread};
use crate::rotation::Rotation;

pub(super) const STORE_MIB: usize = 1024;
pub(super) const GROWTH_MIB: usize = 256;

/// One side of a comparison: its name, and what performs and times it once.
pub(super) type Side<'a> = (&'a str, fn(&mut Stores<'_>) -> Result<Duration>);

/// One ostrakon host and one etcd member with the same keys.
pub(super) struct Stores<'a> {
    pub(super) bench: &'a Bench,
    pub(super) client: &'a Client,
    pub(super) keys: Keys,
    pub(super) ours: Gateways,
    pub(super) etcd: Etcd,
    pub(super) size_mib: usize,
    pub(super) rows: Vec<Vec<String>>,
}

impl<'a> Stores<'a> {
    pub(super) fn start(bench: &'a Bench, client: &'a Client, keys: Keys) -> Result<Self> {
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

    pub(super) fn compare(&mut self, ours: Side<'_>, peer: Side<'_>) -> Result<()> {
        self.compare_in_turn([ours.0, peer.0], |stores, side| [ours.1, peer.1][side](stores))
    }

    /// Adds a row. `measure` gets 0 for ostrakon, and 1 for its counterpart.
    pub(super) fn compare_in_turn(
        &mut self,
        names: [&str; 2],
        measure: impl Fn(&mut Self, usize) -> Result<Duration>,
    ) -> Result<()> {
        let mut times = [Vec::new(), Vec::new()];
        let mut rotation = Rotation::default();
        for _ in 0..self.bench.rounds() {
            for side in rotation.next_order(times.len()) {
                times[side].push(measure(self, side)?);
            }
        }

        self.rows.push(vec![
            names[0].to_owned(),
            self.keys.count.to_string(),
            spread(&times[0]),
            names[1].to_owned(),
            spread(&times[1]),
            number(median(&times[0]) / median(&times[1])),
        ]);
        Ok(())
    }

    /// Times a command that creates the file named in its last argument, and the sync of that file.
    pub(super) fn create_file(&self, command: &mut Command) -> Result<Duration> {
        let file = self.etcd.cluster.dir().join("plain");
        let elapsed = time(command.arg(&file))? + time(Command::new("sync").arg(&file))?;
        std::fs::remove_file(&file).during("removing a file")?;
        Ok(elapsed)
    }

    pub(super) fn grow(&mut self, options: &[&str]) -> Result<Duration> {
        self.size_mib += GROWTH_MIB;
        let size = format!("--size={}M", self.size_mib);
        time(self.command(&["grow"]).arg(size).args(options))
    }

    /// The counterpart of a growth.
    pub(super) fn allocate(&self) -> Result<Duration> {
        self.create_file(Command::new("fallocate").arg(format!("--length={GROWTH_MIB}M")))
    }

    pub(super) fn save_etcd_snapshot(&self) -> Result<Duration> {
        let began = Instant::now();
        self.etcd.save(&self.snapshot()).map(|()| began.elapsed())
    }

    pub(super) fn command(&self, name: &[&str]) -> Command {
        command_on(&self.ours.cluster, name)
    }

    pub(super) fn snapshot(&self) -> PathBuf {
        self.etcd.cluster.dir().join("snapshot.db")
    }
}

/// Formats the cluster's image without a fence, and starts one host with a gateway.
pub(super) fn serve_new_store(cluster: Cluster, format_options: &[&str]) -> Result<Gateways> {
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

pub(super) fn command_on(cluster: &Cluster, name: &[&str]) -> Command {
    let mut command = cluster.tool().command(name);
    command.arg(cluster.image());
    command
}

pub(super) fn time(command: &mut Command) -> Result<Duration> {
    let began = Instant::now();
    output(command).map(|_| began.elapsed())
}
