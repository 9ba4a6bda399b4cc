//! `cargo xtask bench`: ostrakon and its alternatives in one run on one machine.

#![forbid(unsafe_code)]

mod failover;
mod frozen;
mod gateway;
mod idle;
mod peers;
mod report;
mod rotation;
mod scale;
mod service;
mod writes;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use ostrakon_harness::cargo::{build_with_gateway, target_dir, workspace};
use ostrakon_harness::cluster::{Cluster, Fence, NodeId, Options};
use ostrakon_harness::failure::{During, Result, ensure, exit};
use ostrakon_harness::processes::output;
use report::{CHART, Report};

/// A part: its name, and what measures it.
type Part = (&'static str, fn(&mut Bench) -> Result<()>);

const PARTS: [Part; 13] = [
    ("etcd", gateway::run),
    ("features", gateway::features::run),
    ("tools", gateway::tools::run),
    ("library", gateway::library::run),
    ("tuned", gateway::tuned::run),
    ("sweep", gateway::resync::run),
    ("operations", gateway::operations::run),
    ("failover", failover::run),
    ("frozen", frozen::run),
    ("service", service::run),
    ("writes", writes::run),
    ("idle", idle::run),
    ("scale", scale::run),
];

/// Measures ostrakon on this machine and on the disk of the target directory.
///
/// Also measures the newest etcd in PATH, sanlock and keepalived where they are installed. Writes
/// tables, and the reason for everything that could not be measured. A full run takes about 30
/// minutes, and writes docs/benchmarks.md and its chart. A run with --quick, --only or --before writes
/// target/bench.md.
///
/// A full run needs root (for loop devices), 20,000 open files, and on Debian:
/// apt-get install etcd-server etcd-client strace sanlock postgresql-15 keepalived golang-go golang-etcd-server-dev
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
struct Bench {
    /// Make fewer and shorter measurements
    #[arg(long)]
    quick: bool,
    /// Measure only these parts
    #[arg(long, value_name = "PART", num_args = 1.., value_parser = part_names())]
    only: Vec<String>,
    /// Also measure the failover of an earlier build. The file must be named ostrakon
    #[arg(long, value_name = "BINARY")]
    before: Option<PathBuf>,
    /// Minutes of load in the `tuned` part [default: 20 s, or 3 s with --quick]
    #[arg(long, value_name = "N")]
    soak_minutes: Option<u64>,
    /// Measure this binary instead of building one. The file must be named ostrakon
    #[arg(long, value_name = "BINARY")]
    program: Option<PathBuf>,
    /// The `ostrakon` binary.
    #[arg(skip)]
    binary: PathBuf,
    #[arg(skip)]
    report: Report,
}

fn part_names() -> impl TypedValueParser<Value = String> {
    // The replicas are a column of the part etcd.
    let former = PossibleValue::new("copies").hide(true);
    PossibleValuesParser::new(
        PARTS
            .iter()
            .map(|(name, _)| PossibleValue::new(name))
            .chain([former]),
    )
    .map(|name: String| name.replace("copies", "etcd"))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    if let [_, role, state_bytes, options @ ..] = &arguments[..]
        && role == gateway::library::VOTER_ARGUMENT
    {
        return gateway::library::run_counter(state_bytes, options);
    }

    exit(run(Bench::parse()))
}

fn run(mut bench: Bench) -> Result<()> {
    bench.binary = match &bench.program {
        Some(program) => std::path::absolute(program).during(program.display())?,
        None => build_with_gateway(!cfg!(debug_assertions))?,
    };
    let only = bench.only.clone();
    let file = if bench.quick || !only.is_empty() || bench.before.is_some() {
        target_dir().join("bench.md")
    } else {
        workspace().join("docs/benchmarks.md")
    };
    let version = output(Command::new(&bench.binary).arg("--version"))?;
    let options: String = std::env::args()
        .skip(1)
        .map(|option| format!(" {option}"))
        .collect();
    let origin = format!("{}, by `cargo xtask bench{options}`", version.trim());
    let mut failed = Vec::new();
    for (name, part) in PARTS
        .iter()
        .filter(|(name, _)| only.is_empty() || only.iter().any(|part| part == name))
    {
        eprintln!("== {name}");
        if let Err(failure) = part(&mut bench) {
            bench.report.missing(name, &failure);
            failed.push(*name);
        }
    }
    let old = std::fs::read_to_string(&file).unwrap_or_default();
    std::fs::write(&file, bench.report.document(&origin, &old))
        .during(format!("writing {}", file.display()))?;
    if let Some(chart) = &bench.report.chart {
        std::fs::write(file.with_file_name(CHART), chart).during("writing the chart")?;
    }
    println!("{}", file.display());
    ensure(failed.is_empty(), || format!("failed: {}", failed.join(", ")))
}

impl Bench {
    /// How often each fault is repeated.
    const fn rounds(&self) -> usize {
        if self.quick { 1 } else { 3 }
    }

    /// A directory for the processes of other systems.
    fn sandbox(&self, name: &str) -> Result<Cluster> {
        Cluster::unformatted(&self.binary, &target_dir(), &format!("bench-{name}"))
    }

    /// Starts three voters and a non-voting client with these arguments, and waits until all are
    /// connected.
    fn cluster(&self, binary: &Path, fence: &Fence, arguments: &[&str]) -> Result<(Cluster, NodeId)> {
        let mut cluster = Cluster::format(binary, &target_dir(), "bench", 2)?;
        let client = cluster.mount("client", Options::client().with(arguments))?;
        let mut all = vec![client];
        for number in 0..3 {
            all.push(voter(&mut cluster, &format!("voter{number}"), fence, arguments)?);
        }
        cluster.wait_connected(&all, ostrakon_harness::cluster::log::Mark::START)?;
        Ok((cluster, client))
    }
}

fn voter(cluster: &mut Cluster, name: &str, fence: &Fence, arguments: &[&str]) -> Result<NodeId> {
    let options = Options {
        fence: Some(fence.clone()),
        ..Options::voter(cluster.free_addr()?)
    };
    match fence {
        Fence::Other(_) => voter_behind_switch(cluster, name, options.with(arguments)),
        _ => cluster.mount(name, options.with(arguments)),
    }
}

/// A fence that gives only a confirmation, like a power switch.
fn switch() -> Result<Fence> {
    let script = target_dir().join("bench-switch");
    let text = "kill -KILL \"$(cat \"$1/$OSTRAKON_VICTIM_PARAM/pid\")\" 2>/dev/null\nexit 0\n";
    std::fs::write(&script, text).during("writing a script")?;
    Ok(Fence::Other(format!("script:sh {}", script.display())))
}

/// Starts a voter with its own runtime directory. So it cannot see that another voter has died.
fn voter_behind_switch(cluster: &mut Cluster, name: &str, mut options: Options) -> Result<NodeId> {
    let own = cluster.dir().join(name);
    std::fs::create_dir(&own).during("creating a runtime directory")?;
    if let Some(Fence::Other(script)) = &mut options.fence {
        *script += &format!(" {}", cluster.dir().display());
    }
    let options = options.with(&["--fence-param", name]);
    let mut command = cluster.tool().mount_command(&options);
    command.env("OSTRAKON_RUNTIME_DIR", &own);
    let id = cluster.start(name, options, command)?;
    std::fs::write(own.join("pid"), cluster.get(id).pid().to_string()).during("recording a pid")?;
    Ok(id)
}

/// The node that the device names as leader, and its term.
fn server(cluster: &Cluster) -> Result<(NodeId, u64)> {
    let status = cluster.status()?;
    let found = status
        .server
        .as_ref()
        .and_then(|server| Some((cluster.by_rid(&server.rid)?, server.term)));
    found.ok_or_else(|| {
        cluster.failed(&format!(
            "expected one of our nodes as leader; the device shows {status:?}"
        ))
    })
}
