//! `ostrakon kv lease`.

use super::control;
use super::print::{Output, Style};
use super::session::{Stop, Target};
use crate::cli::Exit;
use crate::kv::{Control, LeaseId, Part, Request};

/// Ten years. A longer time is a typing error.
const TIME_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// Grant, renew, end and list leases. A key with a lease is deleted when the lease ends.
#[derive(clap::Subcommand, Debug)]
pub(in crate::cli) enum Command {
    /// Make a lease, and print its id.
    Grant {
        #[command(flatten)]
        target: Target,
        /// The lease ends this many milliseconds after its last keep-alive. The time begins anew
        /// with each leader
        #[arg(value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=TIME_MS_MAX))]
        time_ms: u64,
    },
    /// Begin the time of a lease anew, once.
    KeepAlive(One),
    /// End a lease, and delete its keys.
    Revoke(One),
    /// List the leases, with the time that each has left.
    List(Target),
}

// The arguments of a command for one lease.
#[derive(clap::Args, Debug)]
pub(in crate::cli) struct One {
    #[command(flatten)]
    target: Target,
    /// The id that `grant` has printed
    #[arg(value_parser = parse_lease)]
    id: LeaseId,
}

pub(super) fn parse_lease(text: &str) -> Result<LeaseId, String> {
    let id = u64::from_str_radix(text, 16).map(LeaseId);
    id.map_err(|_| format!("{text:?} is no lease; expected the id that `kv lease grant` has printed"))
}

pub(super) fn run(command: &Command) -> Result<Exit, Stop> {
    match command {
        Command::Grant { target, time_ms } => control(target, Control::Grant(*time_ms)),
        Command::KeepAlive(One { target, id }) => control(target, Control::KeepAlive(*id)),
        Command::Revoke(One { target, id }) => control(target, Control::Revoke(*id)),
        Command::List(target) => list(target),
    }
}

/// One answer has only some leases.
fn list(target: &Target) -> Result<Exit, Stop> {
    let session = target.volume.join()?;
    let mut output = Output::new(target.json, Style::List);
    let (mut last, mut has_more) = (LeaseId::NONE, true);
    while std::mem::take(&mut has_more) {
        for part in session.send(&Request::Control(Control::Leases(last))) {
            match part? {
                Part::Done { more, .. } => has_more = more,
                part @ Part::Lease(lease) => {
                    last = lease.id;
                    output.print(&part)?;
                }
                _ => {}
            }
        }
    }
    output.finish().map(|_| Exit::Done)
}
