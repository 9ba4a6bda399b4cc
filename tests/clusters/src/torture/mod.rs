//! Injects sequential and overlapping faults into real processes, and validates what their programs wrote.
//!
//! Three hosts share a volume with a quorum of two, and a disk with a filesystem. Each host has a service
//! manager that always restarts `ostrakon run`. The program mounts the filesystem, and writes records that
//! must be durable. Each round injects faults, mostly into the leader, and the fence agent misbehaves. Then
//! all faults end, and a program must write again.

mod host;
mod witness;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::{Parser, ValueEnum};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::cluster::tool::Tool;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::lan::{self, Lan};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::processes;
use ostrakon_harness::rng::Rng;
use rustix::process::{Pid, Signal};

use host::{Host, POWER_SWITCH};
use witness::Witness;

const HOSTS: usize = 3;
const IMAGE_BYTES: u64 = 8 << 20;
const DISK_BYTES: u64 = 64 << 20;

/// The maximum number of faults per round.
const FAULTS_MAX: u64 = 4;

/// Square root of the longest pause after a fault. Pauses are squares, so that many are short.
const PAUSE_ROOT: u64 = 50;

/// Longest time until a service manager starts a service again.
const RESTART_MS_MAX: u64 = 300;

/// How long there may be no program after the last fault of a round. A host that was booted again
/// needs 7 s on an idle machine, to find that nobody leads and that its earlier boot is silent.
const RECOVERY_MAX: Duration = Duration::from_secs(20);

/// Options of `ostrakon run` that make it fail over fast.
const RUN: [&str; 5] = [
    "run",
    "--json",
    "--silence-ms=500",
    "--stop-timeout-ms=700",
    "--io-timeout-ms=1000",
];

/// How each host starts its program: ignoring SIGTERM, as a child in its own session, and in its own mount
/// namespace if it may have one.
const STARTS: [&str; HOSTS] = [
    r#"trap '' TERM; exec "$@""#,
    r#"setsid --wait "$@""#,
    r#"unshare --mount true && exec unshare --mount "$@"; exec "$@""#,
];

/// What happens to a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Fault {
    /// ostrakon is killed.
    Kill,
    /// Any process is killed: ostrakon, the supervisor, the program, or a child of it.
    KillAny,
    /// The service is restarted.
    Restart,
    /// The host loses its power, and boots again.
    PowerOff,
    /// ostrakon is frozen until the round ends.
    Freeze,
    /// Any process is frozen until the round ends. A lease does not cover that.
    FreezeAny,
    /// Every process is frozen until the round ends. A lease does not cover that.
    FreezeAll,
    /// The network is cut until the round ends.
    Sever,
}

/// What the power switch does when it is asked. Mostly it works.
const AGENT_MODES: [&str; 8] = [
    "works",
    "works",
    "works",
    "works",
    "refuses",
    "hangs",
    "acts-late",
    "answers-late",
];

/// How former leaders are fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Method {
    /// A power switch.
    Agent,
    /// A lease without a watchdog. The programs have no disk, and write to a directory that all see.
    Lease,
}

/// Three hosts run a program under `ostrakon run`, and fail repeatedly.
///
/// The program mounts a filesystem on a shared disk, and writes numbered records. In each round
/// hosts are killed, frozen, restarted and cut off, and the power switch refuses, hangs or responds
/// late. After each round a program must write. No program may write after its successor began. In
/// the end the filesystem must be consistent, and have every acknowledged record.
///
/// Hosts are network namespaces, and disks are loop devices. This needs root, iproute2 and
/// e2fsprogs.
#[derive(Parser, Debug)]
pub struct Options {
    /// Total duration. A round takes about three seconds
    #[arg(long, default_value_t = 100)]
    seconds: u64,
    /// Seed of the faults and pauses (default: the clock). Scheduling still differs
    #[arg(long, default_value_t = clock(), hide_default_value = true)]
    seed: u64,
    /// Faults to choose from, comma-separated (default: all that the method covers)
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// How former leaders are fenced
    #[arg(long, default_value = "agent")]
    method: Method,
    /// Use the debug build
    #[arg(long)]
    pub debug: bool,
}

fn clock() -> u64 {
    UNIX_EPOCH.elapsed().map_or(1, |time| time.subsec_nanos().into())
}

/// The hosts, what they share, and their witness.
struct Torture {
    options: Options,
    // Dropped in this order: the hosts end before their disks and networks are removed.
    hosts: Vec<Host>,
    disks: Vec<LoopDevice>,
    lan: Lan,
    witness: Witness,
    tool: Tool,
    reaper: Reaper,
    sandbox: Sandbox,
    rng: Rng,
    /// Separate from `rng`, because the number of draws depends on the machine's speed.
    restart_rng: Rng,
    /// Each fault so far, and its host.
    injected: Vec<(Fault, usize)>,
}

/// What this machine lacks for a run: root, network namespaces or loop devices. `None` if it has
/// everything.
pub fn is_missing(parent: &Path) -> Option<String> {
    let try_all = || {
        let sandbox = Sandbox::create(parent, "torture-tried")?;
        make_disk(&sandbox.dir().join("disk"))?;
        LoopDevice::attach(&sandbox.dir().join("disk"), &[])?;
        Lan::new(1)
    };
    try_all().err().map(|why| why.to_string())
}

/// Makes a disk with a filesystem.
fn make_disk(path: &Path) -> Result<()> {
    let made = std::fs::File::create(path).and_then(|disk| disk.set_len(DISK_BYTES));
    made.during(format!("creating {}", path.display()))?;
    processes::run("mkfs.ext4", &["-q", "-F", &path.to_string_lossy()]).map(drop)
}

/// Runs the rounds with this binary, in a new directory below `parent`.
pub fn run(binary: &Path, parent: &Path, options: Options) -> Result<()> {
    println!("{options:?}");
    let mut torture = Torture::new(binary, parent, options)?;
    torture.play().map_err(|error| torture.failed(&error))
}

impl Torture {
    fn new(binary: &Path, parent: &Path, mut options: Options) -> Result<Self> {
        if options.faults.is_empty() {
            let covers = |fault| {
                options.method == Method::Agent || ![Fault::FreezeAny, Fault::FreezeAll].contains(&fault)
            };
            options.faults = Fault::value_variants().to_vec();
            options.faults.retain(|&fault| covers(fault));
        }
        let sandbox = Sandbox::create(parent, "torture")?;
        let dir = sandbox.dir();
        let reaper = Reaper::start(dir)?;
        // Tests a copy of the binary, because a build may replace the original. `cp` and `sh` write
        // programs. If this process wrote them, a child started at that moment would inherit the
        // open file, and the kernel would refuse to run it.
        let copy = dir.join("ostrakon");
        let agent = dir.join("power-switch");
        processes::run("cp", &[&binary.to_string_lossy(), &copy.to_string_lossy()])?;
        let write = r#"printf %s "$0" >"$1" && chmod 755 "$1""#;
        processes::run("sh", &["-c", write, POWER_SWITCH, &agent.to_string_lossy()])?;
        let tool = Tool::new(&copy, &sandbox);
        tool.format(2, Some(IMAGE_BYTES))?;
        let disk = dir.join("disk");
        make_disk(&disk)?;
        let disks = match options.method {
            Method::Agent => (0..HOSTS)
                .map(|_| LoopDevice::attach(&disk, &[]))
                .collect::<Result<_>>()?,
            Method::Lease => Vec::new(),
        };
        std::fs::create_dir(dir.join("data")).during("creating a directory")?;
        let lan = Lan::new(HOSTS)?;
        for host in 0..HOSTS {
            // For the power switch.
            let path = dir.join(format!("{}.disk", lan.namespace(host)));
            let disk = disks.get(host).map_or("", |disk: &LoopDevice| &disk.path);
            std::fs::write(path, disk).during("recording a host's disk")?;
        }
        Ok(Self {
            rng: Rng::new(options.seed),
            restart_rng: Rng::new(!options.seed),
            injected: Vec::new(),
            hosts: (0..HOSTS).map(|host| Host::new(host, dir, &reaper)).collect(),
            disks,
            lan,
            witness: Witness::create(dir)?,
            tool,
            reaper,
            sandbox,
            options,
        })
    }

    fn play(&mut self) -> Result<()> {
        let mut waited: Vec<Duration> = Vec::new();
        self.set_agent_mode("works")?;
        self.wait_written()?;
        let started_at = Instant::now();
        while started_at.elapsed().as_secs() < self.options.seconds {
            let mode = AGENT_MODES[self.rng.index(AGENT_MODES.len())];
            self.set_agent_mode(mode)?;
            for _ in 0..=self.rng.below(FAULTS_MAX) {
                self.inject()?;
                let pause = self.rng.below(PAUSE_ROOT).pow(2);
                self.run_for(Duration::from_millis(pause))?;
            }
            self.set_agent_mode("works")?;
            for host in 0..HOSTS {
                self.lan.reconnect(host)?;
                lan::signal(&self.lan.pids(host)?, Signal::CONT)?;
            }
            waited.push(self.wait_written()?);
        }
        self.stop()?;
        waited.sort();
        let faults = self.injected.len();
        let rounds = waited.len();
        let programs = self.witness.programs();
        let records = self.witness.records();
        let at = |part: usize| waited.get(rounds.saturating_sub(1) * part / 100);
        let [median, most, all] = [50, 95, 100].map(|part| at(part).map_or(0.0, Duration::as_secs_f64));
        println!(
            "{rounds} rounds, {faults} faults, {programs} successive programs, \
             {records} acknowledged records, none lost\n\
             recovery time after a round: {median:.2} s (median), \
             {most:.2} s (p95), {all:.2} s (longest)"
        );
        Ok(())
    }

    fn set_agent_mode(&self, mode: &str) -> Result<()> {
        // Renamed, because an agent may read the file at this moment.
        let new = self.sandbox.dir().join("mood.new");
        let path = self.sandbox.dir().join("mood");
        let set = std::fs::write(&new, mode).and_then(|()| std::fs::rename(new, path));
        set.during("setting the power switch's mode")
    }

    /// One fault, mostly of the leader.
    fn inject(&mut self) -> Result<()> {
        let host = match self.rng.below(4) {
            0 => self.rng.index(HOSTS),
            _ => self.witness.leader(),
        };
        let service = self.hosts[host].service().map(Pid::from_child);
        let service: Vec<_> = service.into_iter().collect();
        let fault = self.options.faults[self.rng.index(self.options.faults.len())];
        self.injected.push((fault, host));
        match fault {
            Fault::Kill => lan::signal(&service, Signal::KILL),
            Fault::Restart => lan::signal(&service, Signal::TERM),
            Fault::Freeze => lan::signal(&service, Signal::STOP),
            Fault::FreezeAll => lan::signal(&self.lan.pids(host)?, Signal::STOP),
            Fault::Sever => self.lan.disconnect(host),
            Fault::PowerOff => self.power_off(host),
            Fault::KillAny => self.signal_any(host, Signal::KILL),
            Fault::FreezeAny => self.signal_any(host, Signal::STOP),
        }
    }

    fn signal_any(&mut self, host: usize, signal: Signal) -> Result<()> {
        let pids = self.lan.pids(host)?;
        let any = self.rng.index(pids.len().max(1));
        lan::signal(pids.get(any..=any).unwrap_or_default(), signal)
    }

    fn power_off(&self, host: usize) -> Result<()> {
        let script = r#"echo "plug=$1" | "$0" works"#;
        let switch = self.sandbox.dir().join("power-switch");
        processes::run(
            "sh",
            &["-c", script, &switch.to_string_lossy(), &self.lan.namespace(host)],
        )
        .map(drop)
    }

    /// Lets the hosts run for this long.
    fn run_for(&mut self, time: Duration) -> Result<()> {
        let started_at = Instant::now();
        while started_at.elapsed() < time {
            self.supervise()?;
        }
        Ok(())
    }

    /// Restarts exited services, and validates what was written.
    fn supervise(&mut self) -> Result<()> {
        for host in 0..HOSTS {
            let pause = Duration::from_millis(self.restart_rng.below(RESTART_MS_MAX));
            if self.hosts[host].has_exited(pause)? {
                let command = self.command(host);
                self.hosts[host].supervise(&self.lan, &command)?;
            }
        }
        std::thread::sleep(Duration::from_millis(1));
        self.witness.validate()
    }

    fn command(&self, host: usize) -> Command {
        let dir = self.sandbox.dir();
        let addr = self.lan.addr(host).to_string();
        let plug = self.lan.namespace(host);
        let agent = format!("agent:{}", dir.join("power-switch").display());
        let fence: &[&str] = match self.options.method {
            Method::Agent => &[
                "--fence",
                &agent,
                "--fence-param",
                &plug,
                "--fence-timeout-ms=1500",
            ],
            Method::Lease => &["--fence=lease", "--lease-ms=600"],
        };
        let mut command = self
            .tool
            .command(&[&RUN[..], &["--server-addr", &addr], fence].concat());
        command
            .arg(self.tool.image())
            .args(self.disks.get(host).map(|disk| format!("--disk={}", disk.path)))
            .args(["--", "sh", "-c", STARTS[host], "sh", "sh", "-c", witness::SCRIPT])
            .env("W", self.witness.path())
            .env("HOST", host.to_string())
            .env("FOLDER", dir.join("data"))
            .env("DISK", self.disks.get(host).map_or("", |disk| &disk.path));
        command
    }

    /// Waits until a program writes. Returns how long that took.
    fn wait_written(&mut self) -> Result<Duration> {
        let started_at = Instant::now();
        let before = self.witness.records();
        while self.witness.records() == before {
            self.supervise()?;
            ensure(started_at.elapsed() < RECOVERY_MAX, || {
                "NO LEADER: all faults are over, and no program writes".to_owned()
            })?;
        }
        Ok(started_at.elapsed())
    }

    /// Stops all services, and checks what they leave.
    fn stop(&mut self) -> Result<()> {
        for host in &self.hosts {
            lan::signal(
                &host
                    .service()
                    .map(Pid::from_child)
                    .into_iter()
                    .collect::<Vec<_>>(),
                Signal::TERM,
            )?;
        }
        let started_at = Instant::now();
        for host in &mut self.hosts {
            while !host.has_exited(Duration::ZERO)? {
                ensure(started_at.elapsed() < TEST_TIMEOUT, || {
                    format!("host {} does not exit after the stop signal", host.number)
                })?;
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        self.witness.validate()?;
        let log = match self.disks.first() {
            None => std::fs::read_to_string(self.sandbox.dir().join("data/log")).during("reading the log")?,
            Some(disk) => {
                disk.check_ext4().during("DAMAGED FILESYSTEM")?;
                processes::run("debugfs", &["-R", "cat /log", &disk.path])?
            }
        };
        self.witness.compare(&log)
    }

    fn failed(&mut self, error: &Failure) -> Failure {
        self.sandbox.keep();
        self.reaper.keep_dir();
        let dir = self.sandbox.dir().display();
        let mut text = format!("{error}\nseed {}, all logs are in {dir}\n", self.options.seed);
        let errors = self.witness.program_errors();
        text += &format!(
            "faults and hosts: {:?}\nthe programs' errors: {errors:?}\n",
            self.injected
        );
        for host in &self.hosts {
            text += &format!("host {}:\n{}\n", host.number, host.log_tail());
        }
        Failure::new(text)
    }
}
