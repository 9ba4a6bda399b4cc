//! Two hosts and a gateway in network namespaces, a service manager, and monitoring.

mod certificates;
mod inject;
mod prepare;
mod sampler;
mod site;
mod stops;
mod verdict;

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::{http, processes};
use serde_json::{Value, json};

use super::table::{Fault, Program, Row, Symptom};
use super::{WAIT_TIME, within};

/// The hosts, by their roles before the fault.
pub(super) const LEADER: usize = 0;
pub(super) const STANDBY: usize = 1;
pub(super) const GATEWAY: usize = 2;

const IMAGE_SECTORS: &str = "16384";
const WITNESS_BYTES: usize = 8 << 20;
const CLIENT_PORT: u16 = 2379;
const ETCD_GATEWAY: &str = "127.0.0.1:2379";

/// The fence agent. It kills every process in the namespace of its victim, and records if there was one.
const POWER_SWITCH: &str = r#"#!/bin/sh
host=${OSTRAKON_VICTIM_PARAM#*=}
while pids=$(ip netns pids "$host") || exit 1; [ "$pids" ]; do
    : >"${0%/*}/powered-off.$host"
    kill -s KILL $pids 2>/dev/null
    sleep 0.01
done
"#;

/// A host counts as serving steadily once it has responded for this long.
const STEADY_TIME: Duration = Duration::from_secs(6);

/// A request that takes longer counts as failed. A slow disk needs longer for each.
const REQUEST_TIME: Duration = Duration::from_millis(1_500);
const SLOW_REQUEST_TIME: Duration = Duration::from_secs(12);

/// What the service manager's thread shares with the test.
struct Site {
    lan: Lan,
    binary: PathBuf,
    dir: PathBuf,
    row: Row,
    /// The device of each host.
    devices: [String; 3],
    replicas: [String; 3],
    is_on: [AtomicBool; 3],
    /// The process ID of each voter, or 0.
    pids: [AtomicU32; 3],
    has_exited: AtomicBool,
}

pub(super) struct Pair {
    site: Arc<Site>,
    manager: Option<JoinHandle<()>>,
    loops: Vec<LoopDevice>,
    witness: Option<LoopDevice>,
    /// The keys whose puts were acknowledged.
    confirmed: Mutex<Vec<String>>,
    taken_port: Mutex<Option<TcpListener>>,
    keeps_logs: AtomicBool,
}

fn unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn is_healthy(status: &Output) -> bool {
    let verdict = status.stdout.split(|&byte| byte == b'\n').next();
    verdict.is_some_and(|line| line.ends_with(b": healthy"))
}

impl Pair {
    /// Returns when the first host serves, and the second one is started.
    pub(super) fn start(binary: &Path, row: Row) -> Result<Self> {
        // /tmp may be in memory, where a replica is never healthy.
        let dir = Path::new("/var/tmp").join(format!("ostrakon-faults-{}-{}", std::process::id(), unique()));
        for host in 0..row.voters() {
            fs::create_dir_all(dir.join(format!("run.{host}"))).during("creating a directory")?;
        }
        fs::write(dir.join("switch"), POWER_SWITCH).during("writing the fence agent")?;
        fs::set_permissions(dir.join("switch"), fs::Permissions::from_mode(0o755))
            .during("the fence agent")?;
        fs::create_dir(dir.join("shared")).during("creating a directory")?;
        let image = dir.join("shared/volume.img");
        let mut format = Command::new(binary);
        format.arg("format").arg(&image).args([
            "--size=8M",
            &format!("--quorum-count={}", row.voters() - 1),
            "--store",
        ]);
        let is_replicated = row.program == Program::Replicas;
        if !is_replicated {
            processes::output(format.args((row.program == Program::Etcd).then_some("--no-fence")))?;
        }
        fs::write(
            dir.join("cluster.toml"),
            format!("device = \"{}\"\n", image.display()),
        )
        .during("writing the configuration")?;
        let mut replicas = [0, 1, 2].map(|host| format!("{}/replica.{host}", dir.display()));
        let mut devices = [(); 3].map(|()| image.display().to_string());
        let mut loops = Vec::new();
        // A partition can be shrunk while it is open.
        let disks: &mut [String; 3] = if is_replicated {
            &mut replicas
        } else {
            &mut devices
        };
        let removable_disks = match row.fault {
            Fault::DiskGone | Fault::DiskGoneOfThreeHosts | Fault::DiskFlaps => row.voters(),
            _ => 0,
        };
        for device in disks.iter_mut().take(removable_disks) {
            if is_replicated {
                fs::write(&*device, vec![0; 8 << 20]).during("creating a replica's disk")?;
            }
            let disk = LoopDevice::attach(Path::new(device), &["--partscan", "--direct-io=on"])?;
            processes::run("addpart", &[&disk.path, "1", "0", IMAGE_SECTORS])?;
            *device = format!("{}p1", disk.path);
            within(WAIT_TIME, "a partition", || {
                fs::metadata(&*device).map(drop).during(&*device)
            })?;
            loops.push(disk);
        }
        let mut witness: Option<LoopDevice> = None;
        if is_replicated {
            let file = dir.join("shared/witness.img");
            fs::write(&file, vec![0; WITNESS_BYTES]).during("creating the witness")?;
            witness = Some(LoopDevice::attach(&file, &["--direct-io=on"])?);
        }
        let site = Arc::new(Site {
            lan: Lan::new(3)?,
            binary: binary.to_owned(),
            dir,
            row,
            devices,
            replicas,
            is_on: Default::default(),
            pids: Default::default(),
            has_exited: AtomicBool::new(false),
        });
        let managed = Arc::clone(&site);
        let pair = Self {
            site,
            manager: Some(thread::spawn(move || managed.manage())),
            loops,
            witness,
            confirmed: Mutex::default(),
            taken_port: Mutex::default(),
            keeps_logs: AtomicBool::new(false),
        };
        if row.fault == Fault::SecondNetworkFlaps {
            for host in 0..row.voters() {
                pair.ip(host, "link add eth1 up type veth peer name port1")?;
                pair.set_second_link(host, true)?;
            }
        }
        if row.has_tls() {
            pair.create_certificates()?;
        }
        if is_replicated {
            pair.link_witness(false)?;
            let mut words: Vec<&str> = vec!["--copy", &pair.site.replicas[LEADER]];
            words.extend(pair.loops.is_empty().then_some("--size=8M"));
            pair.admin("mirror create", &words)?;
        }
        pair.set_hook(LEADER, true)?;
        pair.set_hook(STANDBY, true)?;
        pair.set_power(LEADER, true)?;
        pair.set_power(GATEWAY, row.voters() > 2)?;
        let leads = || {
            if row.voters() > 2 {
                pair.admin("move", &["h0"])?;
            }
            pair.serves(LEADER)
        };
        within(WAIT_TIME, "the first host", leads).map_err(|why| pair.keep_logs(why))?;
        pair.set_power(STANDBY, true)?;
        Ok(pair)
    }

    pub(super) fn keep_logs(&self, failure: Failure) -> Failure {
        self.keeps_logs.store(true, Ordering::Relaxed);
        Failure::new(format!(
            "{failure}\n(the logs are in {})",
            self.site.dir.display()
        ))
    }

    fn ip(&self, host: usize, line: &str) -> Result<()> {
        let mut ip = Command::new("ip");
        processes::output(
            ip.args(["-n", &self.site.lan.namespace(host)])
                .args(line.split(' ')),
        )
        .map(drop)
    }

    fn try_admin(&self, host: usize, verb: &str, words: &[&str]) -> Result<Output> {
        self.site.command(host, verb).args(words).output().during(verb)
    }

    pub(super) fn admin(&self, verb: &str, words: &[&str]) -> Result<String> {
        processes::output(self.site.command(LEADER, verb).args(words))
    }

    /// A number from `ostrakon kv usage`.
    fn usage(&self, name: &str) -> Result<u64> {
        let text = self.admin("kv usage", &["--json"])?;
        let number = text
            .lines()
            .find_map(|line| serde_json::from_str::<Value>(line).ok()?[name].as_u64());
        number.ok_or_else(|| Failure::new(format!("no {name} in {text}")))
    }

    /// Fills the store beyond the warning, or until it refuses a put.
    fn fill(&self, completely: bool) -> Result<()> {
        let value = "x".repeat(120_000);
        for number in 0..100 {
            let is_enough =
                !completely && self.usage("used_bytes")? * 100 >= self.usage("used_bytes_max")? * 81;
            if is_enough
                || !self
                    .try_admin(LEADER, "kv put", &[&format!("fill/{number}"), &value])?
                    .status
                    .success()
            {
                return Ok(());
            }
        }
        Err(Failure::new("the store has not filled up"))
    }

    pub(super) fn empty(&self) -> Result<()> {
        self.admin("kv del", &["fill/", "--prefix"])?;
        self.admin("kv compact", &[&self.usage("revision")?.to_string()])
            .map(drop)
    }

    fn call_gateway(&self, host: usize, call: &str, body: &Value) -> Result<Value> {
        let limit = if self.site.row.fault == Fault::DiskSlow {
            SLOW_REQUEST_TIME
        } else {
            REQUEST_TIME
        };
        self.on_host(host, || {
            let addr = ETCD_GATEWAY.parse().during("the gateway's address")?;
            let mut response = String::new();
            let mut stream = http::send(addr, &format!("POST /v3/{call}"), &body.to_string(), limit)?;
            stream
                .read_to_string(&mut response)
                .during("the gateway's response")?;
            let body: Value =
                serde_json::from_str(response.split("\r\n\r\n").last().unwrap_or("")).during(&response)?;
            ensure(body["header"].is_object(), || response.clone()).map(|()| body)
        })
    }

    /// Runs `work` in a host's network namespace.
    fn on_host<T: Send>(&self, host: usize, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let call = || -> Result<T> { self.site.lan.enter(host).and_then(|()| work()) };
        thread::scope(|scope| scope.spawn(call).join().expect("a call does not panic"))
    }

    /// One request to a host's gateway, or one check of its program.
    fn serves(&self, host: usize) -> Result<()> {
        let key = BASE64_STANDARD.encode(format!("key/{}", unique()));
        match (self.site.row.program, self.site.row.fault) {
            (Program::Etcd | Program::Replicas, Fault::RoomGone) => self
                .call_gateway(host, "kv/range", &json!({ "key": key }))
                .map(drop),
            (Program::Etcd | Program::Replicas, _) => {
                self.call_gateway(host, "kv/put", &json!({ "key": key }))?;
                self.confirmed.lock().expect("the lock is not poisoned").push(key);
                Ok(())
            }
            (Program::Mount, _) => {
                let limit = format!("--timeout-ms={}", REQUEST_TIME.as_millis());
                processes::output(self.site.command(host, "kv put").args([&key, "", &limit])).map(drop)
            }
            (Program::Run, _) => {
                let written = fs::metadata(self.site.file("work", host)).and_then(|file| file.modified());
                let age = written
                    .during("the program's file")?
                    .elapsed()
                    .unwrap_or_default();
                ensure(age < Duration::from_secs(1), || {
                    format!("no program has run on host {host} for {age:?}")
                })
            }
        }
    }

    /// The time from `begun` until this host, or any, has begun to serve without a further gap.
    pub(super) fn serves_steadily(
        &self,
        host: Option<usize>,
        started_at: Instant,
        stated: Duration,
    ) -> Result<Duration> {
        let mut since = None;
        loop {
            let served = match host {
                Some(host) => self.serves(host),
                None => (STANDBY..self.site.row.voters()).fold(self.serves(LEADER), |served, host| {
                    served.or_else(|_| self.serves(host))
                }),
            };
            match served {
                Ok(()) => {
                    let since = *since.get_or_insert(started_at.elapsed());
                    if started_at.elapsed() >= since.max(stated) + STEADY_TIME {
                        return Ok(since);
                    }
                }
                Err(why) if started_at.elapsed() > stated + WAIT_TIME => {
                    return Err(why).during("no steady service");
                }
                Err(_) => since = None,
            }
            thread::sleep(Duration::from_millis(200));
        }
    }

    fn text(&self, name: &str, host: usize) -> String {
        fs::read_to_string(self.site.file(name, host)).unwrap_or_default()
    }

    pub(super) fn log_marks(&self) -> [usize; 2] {
        [LEADER, STANDBY].map(|host| self.text("log", host).len())
    }

    /// Whether a series whose line has these words has this value.
    fn has_gauge(&self, host: usize, words: &str, value: u8) -> bool {
        let has = |line: &str| line.contains(words) && line.ends_with(&format!("}} {value}"));
        self.text("metrics", host).lines().any(has)
    }

    /// Whether the log, the metrics and `status` have each shown the warning, now or as `reported` says.
    pub(super) fn check_reported(
        &self,
        symptom: &Symptom,
        marks: [usize; 2],
        reported: &mut [bool; 3],
    ) -> Result<()> {
        let logs = |host: usize, words: &str| self.text("log", host)[marks[host]..].contains(words);
        let witness = self.site.row.server().unwrap_or(STANDBY);
        let lacks_successor =
            |host| self.has_gauge(host, "ostrakon_leads{", 1) && self.has_gauge(host, "_successors{", 0);
        let is_alone = [LEADER, STANDBY]
            .into_iter()
            .any(|host| logs(host, r#""nodes":[]"#) && lacks_successor(host));
        let (log, metrics) = match *symptom {
            Symptom::NoSuccessor => (is_alone, is_alone),
            Symptom::Unfit(host) => (
                logs(host, "cannot be written"),
                self.has_gauge(host, "ostrakon_unfit{", 1),
            ),
            Symptom::Impaired(host, part) | Symptom::Degraded(host, part, _) => (
                logs(host, &format!(r#""part":"{part}","message""#)),
                self.has_gauge(host, &format!(r#"part="{part}""#), 1),
            ),
            Symptom::Room(words) => (logs(LEADER, words), self.has_gauge(LEADER, r#"part="room""#, 1)),
        };
        // `status` is the expensive part, so it waits for a first sign.
        ensure(log || metrics || reported.contains(&true), || {
            "no warning in the log or the metrics".to_owned()
        })?;
        let status = self.try_admin(witness, "status", &["--require-successor"])?;
        let text = String::from_utf8_lossy(&status.stdout);
        let shows = match symptom {
            Symptom::Room(words) | Symptom::Degraded(_, _, words) => text.contains(words),
            // A leader with a slow disk may continue, and have a successor.
            Symptom::Impaired(_, "disk") if text.contains("the shared disk") => true,
            Symptom::NoSuccessor | Symptom::Unfit(_) | Symptom::Impaired(..) => {
                status.status.code() == Some(6)
            }
        };
        let shows = shows && !is_healthy(&status);
        *reported = [reported[0] || log, reported[1] || metrics, reported[2] || shows];
        ensure(*reported == [true; 3], || {
            format!("log, metrics, status: {reported:?}; status says: {text}")
        })
    }

    /// Whether a host leads, each other one could take over, and nothing is impaired.
    pub(super) fn is_recovered(&self) -> Result<()> {
        let successors = self.site.row.voters() as u8 - 1 - u8::from(self.site.row.has_plain_voter());
        for host in [LEADER, STANDBY] {
            let host_is_healthy = !self.has_gauge(host, "ostrakon_impaired{", 1)
                && self.has_gauge(host, "_successors{", successors);
            ensure(host_is_healthy, || {
                format!("host {host} is impaired, or knows of no successor")
            })?;
        }
        let status = self.try_admin(LEADER, "status", &["--require-successor"])?;
        ensure(status.status.success() && is_healthy(&status), || {
            format!("status says: {}", String::from_utf8_lossy(&status.stdout))
        })
    }

    /// Reads all keys through each gateway.
    pub(super) fn has_every_key(&self) -> Result<()> {
        if matches!(self.site.row.program, Program::Run | Program::Mount) {
            return Ok(());
        }
        let confirmed = self.confirmed.lock().expect("the lock is not poisoned").clone();
        let range =
            json!({ "key": BASE64_STANDARD.encode("key/"), "range_end": BASE64_STANDARD.encode("key0") });
        for host in [LEADER, STANDBY] {
            let mut response = Value::Null;
            within(WAIT_TIME, "each gateway", || {
                self.call_gateway(host, "kv/range", &range)
                    .map(|all| response = all)
            })?;
            let found = response["kvs"].as_array().cloned().unwrap_or_default();
            let lost = confirmed
                .iter()
                .find(|key| found.iter().all(|entry| entry["key"] != **key));
            ensure(lost.is_none(), || {
                format!("the acknowledged key {lost:?} is lost")
            })?;
        }
        Ok(())
    }

    pub(super) fn drill(&self) -> Result<()> {
        self.admin("drill", &["--wait-ms", &WAIT_TIME.as_millis().to_string()])
            .map(drop)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.site.has_exited.store(true, Ordering::Relaxed);
        let _ = self.manager.take().map(JoinHandle::join);
        if !self.keeps_logs.load(Ordering::Relaxed) {
            let _ = fs::remove_dir_all(&self.site.dir);
        }
    }
}
