//! Clusters of released programs, upgraded as an operator would do it.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use ostrakon_harness::cargo::{build_with_gateway, cargo, target_dir};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{NodeId, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::gateways::wait_healthy;
use ostrakon_harness::http;
use ostrakon_harness::processes::{children, output, succeed};
use ostrakon_harness::released::{self, FIRST_LAYOUT, PREVIOUS, VERSION_0_9_0};
use ostrakon_harness::wait::{find, retry};
use ostrakon_released::Trial;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// The pause between two puts at one gateway.
const PUT_INTERVAL: Duration = Duration::from_millis(10);

/// Each gateway acknowledges this many puts between two restarts.
const PUTS_PER_STEP: usize = 20;

pub(crate) fn check() -> Result<()> {
    let new = build_with_gateway(false)?;
    let previous = build_commit(PREVIOUS)?;
    for mode in [Mode::Seats, Mode::Fence, Mode::Replicas] {
        let puts = rolling_upgrade(mode, &previous, &new)?;
        println!("{mode:?}: a rolling upgrade from {PREVIOUS} keeps all {puts} acknowledged puts");
    }
    new_gateway_under_old_voter(&previous, &new)?;
    service_on_both(&previous, &new)?;
    for leader in [&previous, &new] {
        crate::locks::check(leader, [&previous, &new])?;
    }

    let refused = build_commit(VERSION_0_9_0)?;
    for old_host in 0..2 {
        older_replica_is_refused(&refused, &new, old_host)?;
    }
    println!("a replica of {VERSION_0_9_0} is refused");

    first_layout(&build_commit(FIRST_LAYOUT)?, &new)
}

/// Returns the program `ostrakon` of a commit. A commit never changes, so it is built only once.
fn build_commit(commit: &str) -> Result<PathBuf> {
    let dir = target_dir().join("released");
    let built = dir.join("build");
    let kept = dir.join(format!("{commit}-programs"));
    if !kept.exists() {
        let mut build = cargo("install --debug --locked --path platform-linux --target-dir");
        build.arg(built).arg("--root").arg(kept.with_extension("new"));
        succeed(build.current_dir(released::sources(commit)?))?;
        fs::rename(kept.with_extension("new"), &kept).during("keeping the programs")?;
    }
    Ok(kept.join("bin/ostrakon"))
}

/// How two voters keep a former leader from the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    Seats,
    Fence,
    Replicas,
}

/// A store with two voting hosts, each of which can run any release.
struct Hosts {
    trial: Trial,
    mode: Mode,
    /// The options of each host's voter.
    options: [String; 2],
}

impl Hosts {
    fn format(mode: Mode, program: &Path) -> Result<Self> {
        let trial = Trial::new(program)?;
        trial.run(match mode {
            Mode::Seats => "format IMAGE --size 16M --quorum-count 1 --store --no-fence",
            Mode::Fence => "format IMAGE --size 16M --quorum-count 1 --store",
            Mode::Replicas => "mirror create IMAGE --copy copy1 --size 16M",
        })?;

        let options = |seat: u8| -> Result<String> {
            let common = format!("--json --server-addr {}", trial.cluster.free_addr()?);
            Ok(match mode {
                Mode::Seats => format!("{common} --seat {seat}"),
                Mode::Fence => common,
                Mode::Replicas => {
                    let addr = trial.cluster.free_addr()?;
                    format!("{common} --seat {seat} --copy copy{seat} --copy-addr {addr}")
                }
            })
        };
        let options = [options(1)?, options(2)?];
        Ok(Self { trial, mode, options })
    }

    fn command(&mut self, host: usize, program: &Path, line: &str) -> Command {
        program.clone_into(&mut self.trial.program);
        let mut command = self.trial.command(line);
        if self.mode == Mode::Replicas {
            let own = self.trial.cluster.dir().join(format!("host{host}"));
            command
                .env("OSTRAKON_RUNTIME_DIR", own.join("runtime"))
                .env("OSTRAKON_STATE_DIR", own.join("state"));
        }
        command
    }

    /// Starts a line of `mount` or `etcd` as the voter of this host, and waits until it has joined.
    fn boot(&mut self, host: usize, program: &Path, line: &str) -> Result<NodeId> {
        let mut command = self.command(host, program, &format!("{line} {}", self.options[host]));
        if self.mode == Mode::Fence {
            command.args(["--fence", "agent:ostrakon fence-kill"]);
        }
        let node = self.trial.start(command)?;
        self.trial.wait(node, Kind::Connected).map(|_| node)
    }

    fn wait_for_successor(&mut self, program: &Path) -> Result<()> {
        let mut status = self.command(0, program, "status IMAGE --require-successor");
        retry("a successor", || output(&mut status)).map(drop)
    }
}

/// A client that keeps putting new keys at one gateway.
struct Writer {
    gateway: SocketAddr,
    acknowledged: Mutex<Vec<String>>,
}

impl Writer {
    /// Runs until the sender of `stop` is dropped.
    fn run(&self, host: usize, stop: &Receiver<()>) {
        for number in 0.. {
            if stop.recv_timeout(PUT_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }

            // Any eight digits are valid base64.
            let key = format!("{host}{number:07}");
            if call(self.gateway, "put", &json!({ "key": key, "value": key })).is_ok() {
                self.acknowledged.lock().expect("no writer panics").push(key);
            }
        }
    }

    fn keys(&self) -> Vec<String> {
        self.acknowledged.lock().expect("no writer panics").clone()
    }

    fn wait_for_progress(&self) -> Result<()> {
        let expected = self.keys().len() + PUTS_PER_STEP;
        retry("acknowledged puts", || {
            let found = self.keys().len();
            ensure(found >= expected, || {
                format!("{} has {found}, expected {expected}", self.gateway)
            })
        })
    }
}

/// A call of etcd's JSON gateway.
fn call(gateway: SocketAddr, verb: &str, request: &Value) -> Result<Value> {
    let (status, body) = http::post(
        gateway,
        &format!("/v3/kv/{verb}"),
        &request.to_string(),
        TEST_TIMEOUT,
    )?;
    ensure(status == 200, || format!("{verb} at {gateway}: {status}, {body}"))?;
    serde_json::from_str(&body).during(format!("reading the response to {verb}"))
}

/// Checks that each gateway returns all acknowledged puts, and returns their number.
fn has_acknowledged_puts(writers: &[Writer; 2]) -> Result<usize> {
    let acknowledged: Vec<String> = writers.iter().flat_map(Writer::keys).collect();
    let all_keys = json!({ "key": "AA==", "range_end": "AA==" });

    for writer in writers {
        let range = retry("a read", || call(writer.gateway, "range", &all_keys))?;
        let found: BTreeSet<&str> = (range["kvs"].as_array().into_iter().flatten())
            .filter(|pair| pair["key"] == pair["value"])
            .filter_map(|pair| pair["key"].as_str())
            .collect();
        let lost: Vec<_> = acknowledged
            .iter()
            .filter(|key| !found.contains(key.as_str()))
            .collect();
        ensure(lost.is_empty(), || {
            format!("{} lacks the acknowledged keys {lost:?}", writer.gateway)
        })?;
    }
    Ok(acknowledged.len())
}

/// Upgrades one host at a time, while clients write at both. In between, each release takes over from a killed
/// leader of the other. Then rolls both hosts back. Returns the number of acknowledged puts.
fn rolling_upgrade(mode: Mode, old: &Path, new: &Path) -> Result<usize> {
    let mut hosts = Hosts::format(mode, old)?;
    let gateways = [hosts.trial.cluster.free_addr()?, hosts.trial.cluster.free_addr()?];
    let boot = |hosts: &mut Hosts, host: usize, program: &Path| {
        let line = format!("etcd IMAGE --listen-client-urls http://{}", gateways[host]);
        let node = hosts.boot(host, program, &line)?;
        wait_healthy(gateways[host]).map(|()| node)
    };
    let mut nodes = [boot(&mut hosts, 0, old)?, boot(&mut hosts, 1, old)?];
    let writers = gateways.map(|gateway| Writer {
        gateway,
        acknowledged: Mutex::default(),
    });

    std::thread::scope(|scope| -> Result<()> {
        let _stop_on_drop = [0, 1].map(|host| {
            let (sender, stop) = mpsc::channel();
            let writer = &writers[host];
            scope.spawn(move || writer.run(host, &stop));
            sender
        });

        // Host 0 leads first, so each step but the first restarts the leader.
        let upgrade = [(1, false, new), (0, true, old), (1, true, new), (0, false, new)];
        let rollback = [(1, false, old), (0, false, old)];
        for (host, is_killed, next) in upgrade.into_iter().chain(rollback) {
            writers.iter().try_for_each(Writer::wait_for_progress)?;
            hosts.wait_for_successor(old)?;
            hosts.wait_for_successor(new)?;

            if is_killed {
                hosts.trial.cluster.kill(nodes[host])?;
            } else {
                hosts.trial.leave(&[nodes[host]])?;
            }
            writers[1 - host].wait_for_progress()?;

            nodes[host] = boot(&mut hosts, host, next)?;
            has_acknowledged_puts(&writers)?;
        }

        writers.iter().try_for_each(Writer::wait_for_progress)?;
        hosts.wait_for_successor(new)
    })?;
    has_acknowledged_puts(&writers)
}

/// An upgrade replaces the programs under a running voter. If its gateway dies, it starts the new one, with the
/// arguments of its own release.
fn new_gateway_under_old_voter(old: &Path, new: &Path) -> Result<()> {
    let mut hosts = Hosts::format(Mode::Seats, old)?;
    let installed = hosts.trial.cluster.dir().join("ostrakon");
    let gateway_of = |program: &Path| program.with_file_name("ostrakon-etcd");
    fs::copy(old, &installed).during("installing the old program")?;
    fs::copy(gateway_of(old), gateway_of(&installed)).during("installing the old gateway")?;

    let gateway = hosts.trial.cluster.free_addr()?;
    let line =
        format!("etcd IMAGE --listen-client-urls http://{gateway} --name one --auto-compaction-retention 1h");
    let node = hosts.boot(0, &installed, &line)?;
    let pair = json!({ "key": "AAAA", "value": "AAAA" });
    retry("a put", || call(gateway, "put", &pair))?;

    fs::remove_file(gateway_of(&installed)).during("removing the old gateway")?;
    fs::copy(gateway_of(new), gateway_of(&installed)).during("installing the new gateway")?;
    let voter = hosts.trial.cluster.get(node).pid();
    let running = || children(voter).into_iter().find(|&child| is_gateway(child));
    let old_gateway = find("the old gateway", running);
    kill_process(old_gateway, Signal::KILL).during("killing the old gateway")?;

    find("the new gateway", || {
        running().filter(|&child| child != old_gateway)
    });
    let range = retry("a read", || call(gateway, "range", &json!({ "key": "AAAA" })))?;
    ensure(range["kvs"][0]["value"] == "AAAA", || {
        format!("the new gateway has returned {range}")
    })?;
    println!("a voter of {PREVIOUS} restarts the new gateway");
    Ok(())
}

fn is_gateway(process: Pid) -> bool {
    let name = fs::read_to_string(format!("/proc/{}/comm", process.as_raw_nonzero()));
    name.is_ok_and(|name| name.trim_end() == "ostrakon-etcd")
}

/// One host of an older pair is upgraded. It names the cause both as the standby and as the leader, and its
/// peer is resynced only once that is upgraded too.
fn older_replica_is_refused(old: &Path, new: &Path, old_host: usize) -> Result<()> {
    const CAUSE: &str =
        "runs release 0.9.0 or older, which cannot replicate with this one. Upgrade that host";

    let new_host = 1 - old_host;
    let mut hosts = Hosts::format(Mode::Replicas, old)?;
    let mut nodes = [
        hosts.boot(0, old, "mount IMAGE")?,
        hosts.boot(1, old, "mount IMAGE")?,
    ];
    hosts.wait_for_successor(old)?;
    output(&mut hosts.command(0, old, "kv put IMAGE paired value"))?;

    let expect_refusal = |hosts: &mut Hosts, node: NodeId, from: Mark| -> Result<()> {
        let mut status = hosts.command(new_host, new, "status IMAGE --require-successor");
        retry("the cause in the status", || {
            let result = status.output().during("running status")?;
            let text = String::from_utf8_lossy(&result.stdout);
            ensure(!result.status.success() && text.contains(CAUSE), || {
                text.to_string()
            })
        })?;

        retry("the cause in the log", || {
            let found = hosts.trial.cluster.log().find(from, |record| {
                (record.node == node && record.event.object.to_string().contains(CAUSE)).then_some(())
            });
            ensure(found.is_some(), || hosts.trial.cluster.tail(20))
        })
    };

    // The older host leads.
    hosts.trial.leave(&[nodes[new_host]])?;
    nodes[new_host] = hosts.boot(new_host, new, "mount IMAGE")?;
    expect_refusal(&mut hosts, nodes[new_host], Mark::START)?;
    output(&mut hosts.command(new_host, new, "kv put IMAGE under-old value"))?;

    hosts.trial.leave(&[nodes[old_host]])?;
    nodes[old_host] = hosts.boot(old_host, new, "mount IMAGE")?;
    hosts.wait_for_successor(new)?;

    // It is rolled back, and the upgraded host leads.
    hosts.trial.leave(&[nodes[old_host]])?;
    let mark = hosts.trial.cluster.log().mark();
    nodes[old_host] = hosts.boot(old_host, old, "mount IMAGE")?;
    expect_refusal(&mut hosts, nodes[new_host], mark)?;
    output(&mut hosts.command(new_host, new, "kv put IMAGE under-new value"))?;

    hosts.trial.leave(&[nodes[old_host]])?;
    hosts.boot(old_host, new, "mount IMAGE")?;
    hosts.wait_for_successor(new)?;

    hosts.trial.cluster.kill(nodes[new_host])?;
    let found = output(&mut hosts.command(old_host, new, "kv get IMAGE '' --prefix --count"))?;
    ensure(found == "3", || format!("found {found} keys, expected 3"))
}

/// The commands of each release move a service to a host of each release.
fn service_on_both(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 1")?;
    let image = trial.cluster.image().display();
    trial.write(
        "a.toml",
        format!("device = '{image}'\ndisk = ['none']\n[program]\nexec = ['sleep', '600']\n"),
    )?;
    let mut hosts = Vec::new();
    for (node, program) in [("old", old), ("new", new)] {
        program.clone_into(&mut trial.program);
        let host = trial.voter(&format!("run a.toml --node {node} --events /dev/stdout"))?;
        hosts.push(trial.wait(host, Kind::Connected)?.node);
    }
    for (program, node) in [(old, "new"), (old, "old"), (new, "new"), (new, "old")] {
        program.clone_into(&mut trial.program);
        trial.run(&format!("move a.toml {node}"))?;
        let status = trial.run("status a.toml")?;
        let has_other_file = (status.lines().filter(|line| !line.starts_with("Not checked")))
            .any(|line| line.contains("differ") || line.contains("another service file"));
        ensure(
            status.contains(&format!("on {node} for")) && !has_other_file,
            || format!("expected the service on {node}, and equal files:\n{status}"),
        )?;
    }
    trial.leave(&hosts)
}

fn first_layout(old: &Path, new: &Path) -> Result<()> {
    let mut trial = Trial::new(old)?;
    trial.run("format IMAGE --size 4M --quorum-count 2")?;
    let (voters, before) = trial.elect(2)?;
    new.clone_into(&mut trial.program);
    ensure(trial.run("upgrade IMAGE").is_err(), || {
        "a mounted volume was converted".to_owned()
    })?;
    trial.leave(&voters)?;
    trial.run("upgrade IMAGE")?;
    let before = before.event.term;
    let after = trial.elect(2)?.1.event.term;
    ensure(after > before, || {
        format!("term {after:?} follows term {before:?}")
    })?;
    old.clone_into(&mut trial.program);
    ensure(trial.status().is_err(), || {
        "the first release opens a converted volume".to_owned()
    })
}
