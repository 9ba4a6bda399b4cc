//! `cargo xtask bench`: ostrakon, etcd and sanlock in one run on one machine.

#![forbid(unsafe_code)]

mod failover;
mod frozen;
mod idle;
mod peers;
mod report;
mod scale;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lexopt::{Arg, ValueExt};
use ostrakon_harness::cluster::{Cluster, Fence, MountId, Options};
use ostrakon_harness::failure::{During, Failure, Result};
use report::Report;

const HELP: &str = "\
cargo xtask bench [--quick] [--only PART …] [--before BINARY]

Measures ostrakon on this machine and on the disk of the target folder. Also measures etcd and sanlock,
where they are installed. Writes tables, and the reason for everything that could not be measured.

A whole run takes about fifteen minutes and writes BENCHMARKS.md. A quick run, or one of some parts,
writes target/bench.md.

--before BINARY  also measure the fail-over of an earlier build, in the same run. The file must have the
                 name ostrakon

Parts: failover, frozen, idle, scale

A whole run needs root (for loop devices), 30,000 open files, and on Debian:
apt-get install etcd-server etcd-client sanlock
";

/// A part: its name, and what measures it.
type Part = (&'static str, fn(&mut Bench) -> Result<()>);

const PARTS: [Part; 4] = [
    ("failover", failover::run),
    ("frozen", frozen::run),
    ("idle", idle::run),
    ("scale", scale::run),
];

/// What all parts share.
struct Bench {
    /// The `ostrakon` binary, and the folder for clusters.
    binary: PathBuf,
    folder: PathBuf,
    /// An earlier build of `ostrakon`, to compare with.
    before: Option<PathBuf>,
    /// Makes fewer and shorter measurements.
    quick: bool,
    report: Report,
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run() -> Result<()> {
    let (mut quick, mut only, mut before) = (false, Vec::new(), None);
    let mut parser = lexopt::Parser::from_env();
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                return Ok(());
            }
            Arg::Long("quick") => quick = true,
            Arg::Long("only") => only.push(parser.value()?.string()?),
            Arg::Long("before") => before = Some(PathBuf::from(parser.value()?)),
            other => return Err(other.unexpected().into()),
        }
    }
    if let Some(name) = only
        .iter()
        .find(|name| PARTS.iter().all(|(part, _)| part != *name))
    {
        return Err(Failure::usage(format!("there is no part {name}\n\n{HELP}")));
    }
    let binary = std::env::var_os("OSTRAKON_BINARY").map(PathBuf::from);
    let binary = binary.ok_or_else(|| Failure::new("this program is run by cargo xtask bench"))?;
    // The binary is target/release/ostrakon.
    let folder = binary.ancestors().nth(2).unwrap_or(&binary).to_owned();
    let file = match quick || !only.is_empty() {
        true => folder.join("bench.md"),
        false => PathBuf::from("BENCHMARKS.md"),
    };
    let mut bench = Bench {
        binary,
        folder,
        before,
        quick,
        report: Report::default(),
    };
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
    std::fs::write(&file, bench.report.document()).during(format!("writing {}", file.display()))?;
    println!("{}", file.display());
    match failed[..] {
        [] => Ok(()),
        _ => Err(Failure::new(format!("failed: {}", failed.join(", ")))),
    }
}

impl Bench {
    /// A folder for the processes of other systems.
    fn sandbox(&self, name: &str) -> Result<Cluster> {
        Cluster::unformatted(&self.binary, &self.folder, &format!("bench-{name}"))
    }

    /// Starts three voters and a plain client with these arguments, and waits until all are connected.
    fn cluster(&self, binary: &Path, fence: &Fence, arguments: &[&str]) -> Result<(Cluster, MountId)> {
        let mut cluster = Cluster::format(binary, &self.folder, "bench", 2)?;
        let client = cluster.mount("client", Options::client().with(arguments))?;
        let mut all = vec![client];
        for number in 0..3 {
            all.push(voter(&mut cluster, &format!("voter{number}"), fence, arguments)?);
        }
        cluster.wait_connected(&all, ostrakon_harness::cluster::log::Mark::START)?;
        Ok((cluster, client))
    }
}

fn voter(cluster: &mut Cluster, name: &str, fence: &Fence, arguments: &[&str]) -> Result<MountId> {
    let options = Options {
        fence: Some(fence.clone()),
        ..Options::voter(cluster.free_addr()?)
    };
    cluster.mount(name, options.with(arguments))
}

/// The mount that the device names as server, and its term.
fn server(cluster: &Cluster) -> Result<(MountId, u64)> {
    let status = cluster.status()?;
    let found = status
        .server
        .as_ref()
        .and_then(|server| Some((cluster.by_rid(&server.rid)?, server.term)));
    found.ok_or_else(|| cluster.failed(&format!("expected a server of ours; the device shows {status:?}")))
}
