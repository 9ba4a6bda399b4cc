//! `cargo xtask etcd`: the long tests of the etcd gateway.

#![forbid(unsafe_code)]

mod install;
mod kubernetes;
mod patroni;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use ostrakon_etcd_tests::compare::{self, Mix};
use ostrakon_etcd_tests::history::{self, Faults, Freeze, Injection, Plan};
use ostrakon_etcd_tests::steady;
use ostrakon_harness::cargo::{build_with_gateway, target_dir};
use ostrakon_harness::failure::{During, Result, exit};
use ostrakon_harness::gateways::Fault;

/// Tests the etcd gateway as a black box. All servers listen on loopback addresses.
#[derive(Parser)]
#[command(bin_name = "cargo xtask etcd")]
struct Arguments {
    /// Test this binary instead of building one. ostrakon-etcd must be in the same directory
    #[arg(long, global = true, value_name = "BINARY")]
    program: Option<PathBuf>,
    #[command(subcommand)]
    test: Test,
}

#[derive(Subcommand)]
enum Test {
    /// Send random requests to the gateway and to the etcd in PATH, and compare the responses
    Compare {
        /// The first seed
        #[arg(long, default_value_t = 0)]
        seed: u64,
        /// The number of seeds. Each has 100 random requests
        #[arg(long, default_value_t = 500)]
        seeds: u64,
        /// The kinds of requests
        #[arg(long, value_enum, default_value_t = Mix::All)]
        mix: Mix,
    },
    /// Check concurrent clients and watches through failovers, and count failed requests
    History {
        /// The number of failovers
        #[arg(long, value_name = "N", default_value_t = 200)]
        fail_overs: usize,
        /// Freeze each Nth leader, and kill the others. With 0, kill all
        #[arg(long, value_name = "N", default_value_t = 4)]
        freeze_every: usize,
        /// Seed of the requests [default: a random one]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// The same without a fence: freeze the leader, and thaw it after one to ten further leaders
    Freezes {
        /// The number of freezes
        #[arg(long, value_name = "N", default_value_t = 1000)]
        count: usize,
        /// Seed of the requests and the freezes [default: a random one]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// The same with two replicas: kill, freeze, partition and wipe each host, each replica and the witness
    ///
    /// Needs root, because each host is a network namespace.
    Copies {
        /// The number of faults
        #[arg(long, value_name = "N", default_value_t = 200)]
        count: usize,
        /// Skip this many faults at the start
        #[arg(long, value_name = "N", default_value_t = 0)]
        skip: usize,
        /// Seed of the requests [default: a random one]
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Put two hosts without a fence under full load, and fail at any election
    Steady {
        /// The duration
        #[arg(long, default_value_t = 60)]
        minutes: u32,
    },
    /// Run a Kubernetes API server on each of two hosts, and kubectl through failovers
    ///
    /// Needs openssl. Takes kube-apiserver and kubectl from PATH, or else installs version 1.34
    /// below the target directory with micromamba.
    Kubernetes {
        /// The directory of kube-apiserver and kubectl
        #[arg(long, value_name = "FOLDER")]
        bin: Option<PathBuf>,
    },
    /// Migrate a Kubernetes API server from etcd to the gateway and back, by snapshots
    ///
    /// Needs etcd and etcdctl, and what `kubernetes` needs.
    Move {
        /// The directory of kube-apiserver and kubectl
        #[arg(long, value_name = "FOLDER")]
        bin: Option<PathBuf>,
    },
    /// Run Patroni with PostgreSQL on each of two hosts, through failovers and the loss of a host
    ///
    /// Needs PostgreSQL. Takes patroni from PATH, or else installs it below the target directory with
    /// pip. If root runs this command, the user postgres runs both, and must be able to read them.
    Patroni {
        /// The directory of patroni
        #[arg(long, value_name = "FOLDER")]
        bin: Option<PathBuf>,
        /// The directory of postgres, pg_ctl and psql [default: the one that pg_config names]
        #[arg(long, value_name = "FOLDER")]
        postgres_bin: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    exit(run(Arguments::parse()))
}

fn run(arguments: Arguments) -> Result<()> {
    let binary = match &arguments.program {
        Some(program) => std::path::absolute(program).during(program.display())?,
        None => build_with_gateway(!cfg!(debug_assertions))?,
    };
    match arguments.test {
        Test::Compare { seed, seeds, mix } => {
            let stats = compare::run(&binary, seed..seed.saturating_add(seeds), mix)?;
            println!(
                "identical: {} responses, {} events, and these errors:",
                stats.responses, stats.events
            );
            for (text, count) in stats.refusals {
                println!("{count:8}  {text}");
            }
        }
        Test::History {
            fail_overs,
            freeze_every,
            seed,
        } => {
            let fault = |number: usize| {
                if number.is_multiple_of(freeze_every) {
                    Fault::Freeze
                } else {
                    Fault::Kill
                }
            };
            let plan = Plan {
                seed: seed.unwrap_or_else(|| fastrand::u64(..)),
                faults: Faults::Fenced((1..=fail_overs).map(fault).collect()),
                workers: 3,
                late_watchers: 1,
            };
            println!(
                "linearizable through {fail_overs} failovers: {}",
                history::run(&binary, &target_dir(), &plan)?
            );
        }
        Test::Freezes { count, seed } => {
            let seed = seed.unwrap_or_else(|| fastrand::u64(..));
            let freezes = Freeze::draw(count, &mut fastrand::Rng::with_seed(seed));
            let short = freezes.len() - count;
            let leaders = freezes.iter().map(|freeze| freeze.leaders).sum::<usize>();
            let plan = Plan {
                seed,
                faults: Faults::Unfenced(freezes),
                workers: 2,
                late_watchers: 1,
            };
            let stats = history::run(&binary, &target_dir(), &plan)?;
            println!(
                "linearizable through {count} freezes with {leaders} further leaders, and {short} short ones: {stats}"
            );
        }
        Test::Copies { count, skip, seed } => {
            let plan = Plan {
                seed: seed.unwrap_or_else(|| fastrand::u64(..)),
                faults: Faults::Mirrored(Injection::cycle().skip(skip).take(count).collect()),
                workers: 1,
                late_watchers: 0,
            };
            println!(
                "linearizable through {count} faults: {}",
                history::run(&binary, &target_dir(), &plan)?
            );
        }
        Test::Steady { minutes } => {
            let (responses, longest) = steady::run(&binary, Duration::from_secs(60) * minutes)?;
            println!(
                "no election in {minutes} minutes: {responses} requests completed, longest wait {longest:.0?}"
            );
        }
        Test::Kubernetes { bin } => kubernetes::run(&binary, &install::kubernetes(bin)?)?,
        Test::Move { bin } => kubernetes::move_in_and_out(&binary, &install::kubernetes(bin)?)?,
        Test::Patroni { bin, postgres_bin } => {
            patroni::run(
                &binary,
                &install::patroni(bin)?,
                &install::postgres(postgres_bin)?,
            )?;
        }
    }
    Ok(())
}
