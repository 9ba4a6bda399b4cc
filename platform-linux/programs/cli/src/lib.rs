//! The `ostrakon` command line, with one module per subcommand. It may use every other crate of the programs
//! except the gateway, to which [`front`] gives its options.
//!
//! [`main`] expands a configuration name into options, parses the arguments and dispatches. The same
//! executable also runs a node's helper processes, which a special first argument selects.
//!
//! These modules serve several commands:
//!
//! - `target`: finds the volume that a NAME stands for, and completes the commands that messages advise.
//! - `daemon`, `service::file`, `mount_args`: the configuration files and the flags of a node.
//! - `exit`, `usage_error`, `help`, `show`: exit codes, and what is printed.
//! - `voter`, `client_disks`: the parts of the command line that the library's `durable` module runs.

#![allow(missing_docs, reason = "only our own crates use this interface")]

mod check;
mod clear_log;
mod client_disks;
mod daemon;
mod dump;
mod etcd;
mod exit;
mod fence;
mod fence_kill;
mod format;
mod generate;
mod grow;
mod help;
mod host_name;
mod hung_devices;
#[cfg(test)]
mod interruption;
mod kv;
mod metadata;
mod mirror;
mod mount;
mod mount_args;
mod order_unit;
mod panic;
mod rekey;
mod rescue_journal;
mod run;
mod seat;
mod service;
mod set_quorum_count;
mod show;
mod size;
mod state;
mod status;
mod target;
mod time;
mod trust_disk;
mod upgrade;
mod usage_error;
mod voter;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use ostrakon_daemon::node::OwnApplication;
use ostrakon_daemon::setup::{Cause, Failure};
use ostrakon_fence::{FenceAgent, coverage};
use ostrakon_host::application::report_before_refusal;
use ostrakon_linux_shim::net::reporter;
use ostrakon_sys::kernel;

use rustix::process::DumpableBehavior;

use daemon::Daemon;
use service::file::ServiceFile;
use target::{Configured, advice};

pub use client_disks::check_client_disks;
pub use etcd::gateway as front;
pub use exit::Exit;
pub use service::file::{ConfigKey, config_keys};
pub use voter::run_voter;

/// Exit codes, at the end of each help text that has no list of its own.
const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  system or device error
  2  invalid arguments, or an unsupported combination
  3  refused: the device contains data, is in use, or has registered nodes
  4  there is no ostrakon volume, or it cannot be read
  5  unclean exit: the node was forced to stop, or could not deregister from the volume
  6  the service is not running, or is unhealthy
 10  completed, but corrupt data was discarded, or an export may be out of date";

/// Leader election, fencing and a key-value store for high-availability clusters.
///
/// Hosts elect a leader through a shared block device. To get started, `format` a volume, then start
/// `mount`, `run` or `etcd` on each host. docs/README.md helps you choose a setup.
#[derive(Parser, Debug)]
#[command(name = "ostrakon", version, after_help = EXIT_CODES, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// Each command's help text is the documentation of its arguments.
#[derive(Subcommand, Debug)]
enum Command {
    Format(format::Args),
    Mount(Box<mount_args::Args>),
    Run(Box<run::Args>),
    /// Check this host's setup and suggest fixes.
    ///
    /// Pass the NAME of a configuration to check it as its systemd unit will see it, or
    /// the arguments of `run`, `mount` or `etcd`. Run it as root
    /// on every host.
    ///
    /// Each finding is good, a warning or a refusal. Fence agents are queried for each host's status,
    /// but nothing is powered off or changed.
    ///
    /// After a refusal, the exit code is the one that `run` would return. It is 1 if failover would not
    /// work. The cluster need not run, so 0 does not mean that it is healthy: `status` reports that.
    Check(Box<run::Args>),
    Status(status::Args),
    #[command(flatten)]
    Service(service::commands::Command),
    Drill(service::drill::Args),
    #[command(subcommand)]
    Kv(kv::Command),
    Lock(kv::lock::Args),
    Etcd(Box<etcd::Args>),
    #[command(subcommand)]
    Mirror(mirror::Command),
    #[command(subcommand)]
    State(state::Command),
    Seat(seat::Args),
    Dump(dump::Args),
    SetQuorumCount(set_quorum_count::Args),
    ClearLog(clear_log::Args),
    TrustDisk(trust_disk::Args),
    Upgrade(upgrade::Args),
    Grow(grow::Args),
    RescueJournal(rescue_journal::Args),
    Fence(fence::Args),
    FenceKill(fence_kill::Args),
    #[command(hide = true)]
    Generate(generate::Args),
    #[command(hide = true)]
    OrderUnit(order_unit::Args),
    Rekey(rekey::Args),
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    prepare_process();
    if let Some(code) = run_as_helper() {
        return ExitCode::from(code);
    }

    reporter::enable();
    FenceAgent::enable_built_in();
    if let Err(exit) = forbid_core_dumps() {
        return exit.into();
    }

    let arguments: Vec<OsString> = std::env::args_os().collect();
    hung_devices::limit_waits(&arguments);
    let code = dispatch(arguments).unwrap_or_else(ExitCode::from);
    ostrakon_daemon::node::explain_blocked_exit();
    code
}

/// Parses the command line. For `--help`, `--version` or a usage error, prints the text and returns the
/// exit code as the error. `syntax` is the result of [`syntax`].
fn parse(syntax: clap::Command, arguments: &[OsString], file: &ServiceFile) -> Result<Cli, Exit> {
    // Laying out the help takes a seventh of a short command's time, so do that only if there is text to print.
    let matches = syntax.try_get_matches_from(arguments);
    if let Ok(cli) = matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
        return Ok(cli);
    }

    let parsed = help::for_arguments(command(), arguments)
        .try_get_matches_from(arguments)
        .and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.map_err(usage_error::sanitize).map_err(|error| {
        // clap uses stderr for real errors, and stdout for help and version.
        if error.use_stderr() && file.name().is_some() {
            return check::refuse(&Cause::Options.because(file.locate(usage_error::problem(&error))));
        }
        if !error.use_stderr()
            && let Err(why) = kv::hyphens::refuse_stray_help(&command(), &arguments[1..])
        {
            return Exit::Usage.because(why);
        }

        // Help and version also come as errors. clap knows which stream each belongs on.
        let _ = error.print();
        if error.use_stderr() {
            Exit::Usage
        } else {
            Exit::Done
        }
    })
}

/// Gives paths to a command that takes no NAME itself, and notes the volume for its advice.
fn resolve_volume(syntax: &clap::Command, arguments: Vec<OsString>) -> Result<Vec<OsString>, Exit> {
    if arguments.is_empty() || asks_for_help(&arguments) {
        return Ok(arguments);
    }

    let (program, words) = arguments.split_at(1);
    let (words, subject) = target::expand(syntax, words).map_err(|why| Exit::Usage.because(why))?;
    if let Some(subject) = subject {
        advice::set_subject(subject);
    }
    Ok([program, &words].concat())
}

fn dispatch(arguments: Vec<OsString>) -> Result<ExitCode, Exit> {
    let syntax = syntax();
    let arguments = resolve_volume(&syntax, arguments)?;
    // `check` parses its own arguments, because it also accepts those of `mount` and `etcd`.
    if let [_, command, words @ ..] = &arguments[..]
        && command == "check"
        && !asks_for_help(words)
    {
        return check::run(words).map(ExitCode::from);
    }

    let (arguments, file) = expand(arguments).map_err(|failure| check::refuse(&failure))?;
    let for_clap = etcd::expand(arguments.clone())
        .map_err(|why| check::refuse(&Cause::Options.because(file.locate(why))))?;
    let cli: Cli = parse(syntax, &for_clap, &file)?;

    let exit = match cli.command {
        Command::Format(args) => format::run(&args),
        Command::Mount(args) => return Ok(mount::run(args.options(), &file)),
        Command::Run(args) => return Ok(run::run(&args, &file)),
        Command::Check(_) => check::run(&arguments[2..])?,
        Command::Service(command) => service::commands::run(&command).unwrap_or_else(|exit| exit),
        Command::Drill(args) => service::drill::run(&args).err().unwrap_or(Exit::Done),
        Command::Status(args) => status::run(&args),
        Command::Kv(command) => kv::run(&command),
        Command::Lock(args) => return Ok(kv::lock::run(&args)),
        Command::Etcd(_) => return Ok(etcd::run(&arguments[2..], &file).unwrap_or_else(|code| code)),
        Command::Mirror(command) => mirror::run(&command),
        Command::Seat(args) => seat::run(&args).unwrap_or_else(|exit| exit),
        Command::State(command) => state::run(&command).unwrap_or_else(|exit| exit),
        Command::Dump(args) => dump::run(&args),
        Command::SetQuorumCount(args) => set_quorum_count::run(&args),
        Command::ClearLog(args) => clear_log::run(&args),
        Command::TrustDisk(args) => trust_disk::run(&args)?,
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Grow(args) => grow::run(&args).unwrap_or_else(|exit| exit),
        Command::Rekey(args) => rekey::run(&args).unwrap_or_else(|exit| exit),
        Command::RescueJournal(args) => rescue_journal::run(&args),
        Command::Fence(args) => fence::run(&args),
        Command::Generate(args) => generate::run(&args),
        Command::OrderUnit(args) => order_unit::run(&args),
        Command::FenceKill(args) => return Ok(fence_kill::run(&args)),
    };
    Ok(exit.with_unfinished_writes().into())
}

/// Runs `line`, a `mount` command for a voter, with an application.
fn mount_voter(line: Vec<OsString>, application: OwnApplication) -> Result<ExitCode, Exit> {
    // Even a line with an unknown option names the device.
    let subject = line.get(2).cloned();
    parse_and_mount(line, application).inspect_err(|_| {
        if let Some(Ok(configured)) = subject.map(|subject| Configured::resolve(subject.as_ref())) {
            report_before_refusal(&configured.device, application.spec);
        }
    })
}

fn parse_and_mount(line: Vec<OsString>, application: OwnApplication) -> Result<ExitCode, Exit> {
    let (line, file) = expand(line).map_err(|failure| check::refuse(&failure))?;
    match parse(syntax(), &line, &file)?.command {
        Command::Mount(args) if args.options().is_voter() => {
            Ok(mount::run_with(args.options(), &file, Some(application)))
        }
        _ => Err(Exit::Usage.because("a voter needs --server-addr and --fence")),
    }
}

/// The options of `ostrakon mount` without any flag.
fn default_options() -> ostrakon_daemon::setup::Options {
    let syntax = <mount_args::Args as clap::Args>::augment_args(clap::Command::new("mount"));
    let matches = syntax.try_get_matches_from(["mount", "DEVICE"]);
    let args = matches.and_then(|matches| mount_args::Args::from_arg_matches(&matches));
    args.expect("only the device is required").options()
}

/// Sets the panic hook and other process-wide state. Must run before there are other threads.
fn prepare_process() {
    panic::abort_on_panic();
    // Reading /proc/PID/cmdline takes a lock that allocations need. If the kernel cannot hide the
    // arguments, local users can stall a leader that way (docs/security.md).
    let _ = kernel::hide_arguments();
    kernel::keep_exit_codes();
}

/// Keeps the volume key out of core dumps. Programs that the command executes can still dump core.
fn forbid_core_dumps() -> Result<(), Exit> {
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .map_err(|errno| Exit::Failed.because(format_args!("cannot disable core dumps: {errno}")))
}

fn asks_for_help(words: &[OsString]) -> bool {
    let mut options = words.iter().take_while(|word| *word != "--");
    options.any(|word| word == "--help" || word == "-h")
}

/// Replaces the name of a daemon's configuration by its options, and host names by their addresses.
fn expand(mut arguments: Vec<OsString>) -> Result<(Vec<OsString>, ServiceFile), Failure> {
    if let [_, command, words @ ..] = &mut arguments[..]
        && !asks_for_help(words)
    {
        if let Some(daemon) = Daemon::ALL
            .into_iter()
            .find(|daemon| *command == *daemon.to_string())
        {
            let words: &[OsString] = &daemon::subject_first(words);
            let (words, file) = daemon.expand(words, Daemon::find_file(Some(daemon), words)?)?;
            return Ok(([&arguments[..2], &words].concat(), file));
        } else if command == "seat" {
            host_name::resolve(words)?;
        }
    }
    Ok((arguments, ServiceFile::default()))
}

/// Loads a service's configuration, and returns the options that `ostrakon run` would use.
fn options_of(service: &std::ffi::OsStr) -> Result<ostrakon_daemon::setup::Options, Exit> {
    let expanded = expand(vec!["ostrakon".into(), "run".into(), service.into()]);
    let (arguments, file) = expanded.map_err(|failure| check::refuse(&failure))?;
    match Cli::try_parse_from(arguments).map(|cli| cli.command) {
        Ok(Command::Run(args)) if file.name().is_some() => args.options(&file),
        _ => Err(Exit::Usage.because(format_args!(
            "{} is not a service with a valid configuration file, which a fencing drill needs. Specify the \
             service's name, and run `ostrakon check NAME` to find errors in its file",
            service.display()
        ))),
    }
}

/// Runs a helper process if a node started this executable as one, and returns its exit code.
///
/// The supervisor kills the service when it must stop, the steward starts and monitors it, and the
/// reporter notifies the other voters if the node dies. `ostrakon lock` starts a sentinel and a supervisor.
fn run_as_helper() -> Option<u8> {
    let mut arguments = std::env::args_os().skip(1);
    let first = arguments.next()?;
    // Without a name, `ps` shows "exe". The name is not "ostrakon", so helpers survive `killall ostrakon`.
    let name = |name| rustix::thread::set_name(name).unwrap_or(());

    if first == ostrakon_supervisor::SUPERVISOR_ARGUMENT {
        name(c"supervisor");
        return Some(ostrakon_supervisor::keep(arguments));
    }
    if first == ostrakon_supervisor::SENTINEL_ARGUMENT {
        return Some(ostrakon_supervisor::run_sentinel(arguments));
    }
    if first == ostrakon_supervisor::LOCK_SUPERVISOR_ARGUMENT {
        name(c"supervisor");
        return Some(ostrakon_supervisor::run_lock_supervisor(arguments));
    }
    if first == ostrakon_supervisor::service::STEWARD_ARGUMENT {
        name(c"steward");
        return Some(ostrakon_supervisor::service::run_steward(arguments));
    }
    if first == reporter::REPORTER_ARGUMENT {
        name(c"reporter");
        return Some(reporter::report());
    }
    None
}

/// The clap definition of what the command line accepts.
fn syntax() -> clap::Command {
    target::accept_undo_dir(Cli::command())
}

/// The clap definition with all its help. Man pages and shell completions are generated from it.
pub fn command() -> clap::Command {
    let coverage = format!("{}\n\n{EXIT_CODES}", coverage::table());
    let cli = target::document_names(syntax())
        .mut_subcommand("check", |check| {
            check.mut_arg("json", |json| {
                json.help("Print the findings as JSON").long_help(None)
            })
        })
        .mut_subcommand("etcd", etcd::explain)
        .mut_subcommand("kv", explain_kv_exits);

    cli.mut_subcommands(|subcommand| match subcommand.get_after_help() {
        // Keep a command's own list. For example, a fence agent's exit codes are defined by its protocol.
        Some(_) => subcommand,
        None if ["mount", "run"].contains(&subcommand.get_name()) => subcommand
            .after_help(EXIT_CODES)
            .after_long_help(coverage.clone()),
        None => subcommand.after_help(EXIT_CODES),
    })
}

/// `kv` and all commands below it have their own exit codes.
fn explain_kv_exits(command: clap::Command) -> clap::Command {
    command
        .after_help(kv::EXIT_CODES)
        .mut_subcommands(explain_kv_exits)
}

#[cfg(test)]
mod tests {
    #[test]
    fn clap_definition_is_valid() {
        super::command().debug_assert();
    }
}
