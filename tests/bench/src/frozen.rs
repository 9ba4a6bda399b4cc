//! What a frozen leader's program still writes after its successor has begun.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::{Cluster, NodeId};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::children;
use rustix::process::{Pid, Signal, kill_process};

use crate::Bench;
use crate::peers::{Etcd, etcd_program, start, until};
use crate::report::number;

const TEXT: &str = "\
The leader is frozen, replaced and thawed. A late write is one that its program makes after the
successor's program has started (split brain).";

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    let mut rows = Vec::new();
    for (label, measure) in [
        (
            "ostrakon run, agent",
            ostrakon as fn(&Bench, &str) -> Result<(Duration, usize)>,
        ),
        ("ostrakon run, lease", ostrakon),
        ("etcdctl lock, TTL 10 s", etcd),
    ] {
        let result = measure(bench, label);
        if let Some((took, lines)) = bench.report.optional(label, result) {
            rows.push(vec![
                label.to_owned(),
                number(took.as_secs_f64()),
                lines.to_string(),
            ]);
        }
    }
    let head = [
        "",
        "time until the successor's program starts, s",
        "late writes by the old leader's program",
    ];
    bench
        .report
        .table("Late writes of a frozen leader", TEXT, &head, &rows);
    Ok(())
}

/// The file of a host's program.
fn file(cluster: &Cluster, host: usize) -> PathBuf {
    cluster.dir().join(format!("lines{host}"))
}

fn lines(cluster: &Cluster, host: usize) -> usize {
    std::fs::read_to_string(file(cluster, host))
        .unwrap_or_default()
        .lines()
        .count()
}

/// The program, as a script in a file. A tool that runs it might take its options for its own.
fn writer(cluster: &Cluster, host: usize) -> Result<String> {
    let file = file(cluster, host);
    let script = cluster.dir().join(format!("writer{host}"));
    let text = format!("while :; do echo x >>'{}'; sleep 0.05; done\n", file.display());
    std::fs::write(&script, text).during("writing a script")?;
    Ok(script.display().to_string())
}

/// Sends a signal to a process and its descendants, from the top down.
fn signal(pid: u32, what: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        // It may have ended.
        let _ = kill_process(pid, what);
    }
    for child in children(pid) {
        signal(child.as_raw_pid().cast_unsigned(), what);
    }
}

/// Stops the first host until its successor has begun, and counts what its program writes then.
fn freeze(
    cluster: &Cluster,
    first: &[NodeId],
    successor: impl FnOnce() -> Result<()>,
) -> Result<(Duration, usize)> {
    std::thread::sleep(Duration::from_secs(1));
    let all = |what| {
        for &id in first {
            signal(cluster.get(id).pid(), what);
        }
    };
    let started = Instant::now();
    // The second pass catches processes that were spawned before their parent stopped.
    all(Signal::STOP);
    std::thread::sleep(Duration::from_millis(20));
    all(Signal::STOP);
    successor()?;
    let took = started.elapsed();
    let before = lines(cluster, 0);
    all(Signal::CONT);
    std::thread::sleep(Duration::from_secs(3));
    Ok((took, lines(cluster, 0) - before))
}

/// Starts two hosts by these commands. The first one must lead before the second one starts.
fn two_hosts(
    cluster: &mut Cluster,
    command: impl Fn(&Cluster, String) -> Result<Command>,
) -> Result<(Duration, usize)> {
    let mut hosts = Vec::new();
    for host in 0..2 {
        let script = writer(cluster, host)?;
        let command = command(cluster, script)?;
        hosts.push(start(cluster, &format!("program{host}"), command)?);
        until("the first program", || (lines(cluster, 0) > 0).then_some(()))?;
    }
    freeze(cluster, &hosts[..1], || {
        until("the next program", || (lines(cluster, 1) > 0).then_some(()))
    })
}

fn ostrakon(bench: &Bench, label: &str) -> Result<(Duration, usize)> {
    let fence = if label.ends_with("lease") {
        "lease"
    } else {
        "agent:ostrakon fence-kill"
    };
    let mut cluster = Cluster::format(&bench.binary, &target_dir(), "bench", 1)?;
    two_hosts(&mut cluster, |cluster, script| {
        let addr = cluster.free_addr()?.to_string();
        let mut command = cluster
            .tool()
            .command(&["run", "--server-addr", &addr, "--fence", fence]);
        command.arg(cluster.image()).args(["--", "sh", &script]);
        Ok(command)
    })
}

fn etcd(bench: &Bench, _: &str) -> Result<(Duration, usize)> {
    let mut etcd = Etcd::start(bench, false)?;
    let endpoint = etcd.endpoint(0);
    two_hosts(&mut etcd.cluster, |_, script| {
        let mut command = Command::new(etcd_program("etcdctl"));
        command.args([
            "--endpoints",
            &endpoint,
            "lock",
            "--ttl",
            "10",
            "bench",
            "sh",
            &script,
        ]);
        command.env("ETCDCTL_API", "3");
        Ok(command)
    })
}
