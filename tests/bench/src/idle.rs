//! I/O, CPU time and memory of idle hosts. All systems are measured in one window.

use std::time::Duration;

use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId};
use ostrakon_harness::failure::{During, Failure, Result};
use ostrakon_harness::loop_device::LoopDevice;

use crate::peers::{Etcd, Sanlock, fill};
use crate::report::number;
use crate::{Bench, server};

const TEXT: &str = "\
Resource usage per idle host, with fencing. The leader's row counts all operations on the shared disk.";

/// A new disk in the directory of a cluster.
fn disk(cluster: &Cluster, mebibytes: usize) -> Result<LoopDevice> {
    let file = cluster.dir().join("disk");
    fill(&file, mebibytes)?;
    LoopDevice::attach(&file, &["--direct-io=on"]).during("creating a loop device, which needs root")
}

/// Reads and writes that a device has completed.
fn operations(device: &LoopDevice) -> Result<u64> {
    let path = device.path.replace("/dev/", "/sys/block/") + "/stat";
    let text = std::fs::read_to_string(&path).during(format!("reading {path}"))?;
    let numbers: Vec<u64> = text.split_whitespace().flat_map(str::parse).collect();
    Ok(numbers[0] + numbers[4])
}

/// The kernel's counters of a process.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// CPU time.
    pub(crate) cpu: Duration,
    /// Bytes read from and written to storage.
    storage: u64,
    /// Resident memory in MiB.
    pub(crate) memory: f64,
}

impl Usage {
    pub(crate) fn of(cluster: &Cluster, id: NodeId) -> Result<Self> {
        let (read_bytes, written) = cluster.get(id).storage_bytes()?;
        let (cpu, memory) = cpu_and_memory(cluster.get(id).pid()).during(cluster.name(id))?;
        let storage = read_bytes + written;
        Ok(Self { cpu, storage, memory })
    }
}

/// The CPU time of one process, and its resident memory in MiB.
pub(crate) fn cpu_and_memory(pid: u32) -> Result<(Duration, f64)> {
    let read = |name: &str| {
        let path = format!("/proc/{pid}/{name}");
        std::fs::read_to_string(&path).during(format!("reading {path}"))
    };
    let stat = read("stat")?;
    let status = read("status")?;
    // CPU time in ticks, in the 12th and 13th field after the name in brackets.
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let ticks: u64 = fields
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<u64>().ok())
        .sum();
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    let kib: Option<f64> = resident.and_then(|text| text.parse().ok());
    Ok((
        Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64),
        kib.ok_or_else(|| Failure::new(format!("process {pid} has ended")))? / 1024.0,
    ))
}

/// Hosts of one kind, and their shared device if it is counted.
struct Kind<'a> {
    label: &'a str,
    cluster: &'a Cluster,
    hosts: Vec<NodeId>,
    device: Option<&'a LoopDevice>,
}

impl Kind<'_> {
    /// Usage of each host, and operations on the device.
    fn sample(&self) -> Result<(Vec<Usage>, u64)> {
        let usages = self.hosts.iter().map(|&id| Usage::of(self.cluster, id));
        Ok((
            usages.collect::<Result<_>>()?,
            self.device.map_or(Ok(0), operations)?,
        ))
    }
}

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let mut cluster = bench.sandbox("idle")?;
    let device = disk(&cluster, 64)?;
    std::os::unix::fs::symlink(&device.path, cluster.image()).during("linking the device")?;
    cluster.tool().format(2, None)?;
    let client = cluster.client("client")?;
    let mut all = vec![client];
    for name in ["one", "two", "three"] {
        all.push(cluster.voter(name)?);
    }
    cluster.wait_connected(&all, Mark::START)?;
    let (leader, _) = server(&cluster)?;
    let voters = all[1..].iter().copied().filter(|&id| id != leader).collect();
    let sanlock = sanlock(bench, 1);
    let sanlock = bench.report.optional("sanlock", sanlock);
    let etcd = Etcd::start(bench, false);
    let etcd = bench.report.optional("etcd", etcd);
    let kind = |label, cluster, hosts, device| Kind {
        label,
        cluster,
        hosts,
        device,
    };
    let mut kinds = vec![
        kind("leader", &cluster, vec![leader], Some(&device)),
        kind("voter", &cluster, voters, None),
        kind("non-voting client", &cluster, vec![client], None),
    ];
    if let Some((peer, device)) = &sanlock {
        kinds.push(kind(
            "sanlock, I/O timeout 1 s",
            &peer.cluster,
            peer.daemons.clone(),
            Some(device),
        ));
    }
    if let Some(etcd) = &etcd {
        kinds.push(kind("etcd, member", &etcd.cluster, etcd.members.clone(), None));
    }
    // Let the work that follows an election or a join finish.
    std::thread::sleep(Duration::from_secs(5));
    let before: Vec<_> = kinds.iter().map(Kind::sample).collect();
    let seconds = if bench.quick { 5.0 } else { 20.0 };
    std::thread::sleep(Duration::from_secs_f64(seconds));
    let mut rows = Vec::new();
    for (kind, before) in kinds.iter().zip(before) {
        let (before, operations) = before?;
        let (after, later) = kind.sample()?;
        // The mean of one host.
        let hosts = kind.hosts.len() as f64;
        let mean = |value: &dyn Fn(&Usage, &Usage) -> f64| {
            before
                .iter()
                .zip(&after)
                .map(|(before, after)| value(before, after))
                .sum::<f64>()
                / hosts
        };
        let operations = (later - operations) as f64 / seconds / hosts;
        let memory = mean(&|_, after| after.memory);
        rows.push(vec![
            kind.label.to_owned(),
            kind.device.map_or(String::new(), |_| number(operations)),
            number(mean(&|before, after| (after.storage - before.storage) as f64) / seconds / 1e3),
            format!(
                "{:.2}",
                mean(&|before, after| (after.cpu - before.cpu).as_secs_f64()) / seconds * 100.0
            ),
            number(memory),
        ]);
    }
    let head = [
        "host",
        "I/O operations/s",
        "storage I/O, kB/s",
        "CPU, %",
        "resident memory, MiB",
    ];
    bench.report.table("Idle hosts", TEXT, &head, &rows);
    Ok(())
}

fn sanlock(bench: &Bench, io_timeout: u32) -> Result<(Sanlock, LoopDevice)> {
    let cluster = bench.sandbox("sanlock")?;
    let device = disk(&cluster, 16)?;
    Ok((
        Sanlock::on(cluster, device.path.clone().into(), io_timeout)?,
        device,
    ))
}
