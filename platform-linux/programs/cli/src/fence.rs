//! `ostrakon fence`: fences a former leader (the *victim*) by hand, or takes the operator's confirmation
//! that it is off. The result is recorded in the runtime directory, where this host's nodes find it. The
//! victim is identified by its *rid*, the random ID that a node picks when it joins.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use ostrakon_core::durable::{FencedClient, Label, Spec};
use ostrakon_core::{FenceParam, FenceRequest, LogEntry, Rid};
use ostrakon_fence::{Chain, FenceAgent, FenceConfig, FenceMap, Fencer, How, client_as_victim, host_at};
use ostrakon_host::application::Connection;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::machine;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::state::read_state;
use ostrakon_offline::{Region, Table, Volume};
use ostrakon_sys::runtime::{Found, RuntimeDir};

use super::show::print_line;
use super::target::Configured;
use super::{Exit, fence_kill, mount_args};

/// How long the confirmation of a client's fence waits for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Fence a former leader or a lost client manually, or confirm that it is off.
///
/// Use this when a new leader cannot fence its predecessor (event fence_failed), and run it on the new
/// leader's host. The confirmation stays in that host's runtime directory until reboot. Once a node
/// there has used it, it is valid on all hosts.
///
/// With --fence, the command runs the given agents as a node would. With --confirmed, you assert that
/// the former leader's host (the victim) is off or permanently cut off from the device. Verify that
/// first: a false confirmation can cause split brain.
///
/// For an application's quarantined client, run it on any host. The leader then frees what that client holds.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device, image file, or the name or file of a service
    device: PathBuf,
    /// ID (rid) of the node to fence, in hexadecimal. TERM.RID, as shown in the log, is also accepted
    #[arg(value_name = "RID", value_parser = parse_victim)]
    victim: (Option<u64>, Rid),
    /// Confirm that the former leader can no longer write
    #[arg(long, conflicts_with = "fence")]
    confirmed: bool,
    /// Fence agent: agent:PROGRAM or script:PROGRAM, as for `ostrakon mount`
    #[arg(long, value_name = "agent:PROGRAM|script:PROGRAM", value_parser = mount_args::parse_agent, required_unless_present = "confirmed")]
    fence: Vec<FenceAgent>,
    /// File with per-host fence agent parameters, as for `ostrakon mount`
    #[arg(long, value_name = "FILE")]
    fence_map: Option<PathBuf>,
    /// Timeout for all agents together [default: what the agents declare, at least 30000]
    #[arg(long, value_name = "MS")]
    fence_timeout_ms: Option<u64>,
}

/// Parses `[TERM.]RID`.
fn parse_victim(text: &str) -> Result<(Option<u64>, Rid), String> {
    let ballot = text
        .split_once('.')
        .and_then(|(term, rid)| Some((Some(term.parse().ok()?), rid)));
    let (term, rid) = ballot.unwrap_or((None, text));
    Ok((term, fence_kill::parse_rid(rid)?))
}

pub(super) fn run(args: &Args) -> Exit {
    let device = match Configured::existing(&args.device) {
        Ok(configured) => configured.device,
        Err(exit) => return exit,
    };
    let volume = match Volume::open(&device, Access::Read) {
        Ok(volume) => volume,
        Err(error) => return Exit::of(&error).because(error),
    };

    let (term, rid) = args.victim;
    // Only a former leader has a term, so without one the ID may also be that of a fenced client.
    let Some(victim) = find_leader(&volume, rid) else {
        if let (None, Some((label, client))) = (term, find_client(&volume, rid)) {
            return fence_client(args, volume, label, &client);
        }
        return Exit::Refused.because(format_args!(
            "node {} is not in the election log of {}. Either it was never the leader, or it stopped \
             cleanly, or it was fenced. Nor is it an application's fenced client. `ostrakon status --offline` \
             shows the log",
            rid,
            args.device.display()
        ));
    };
    if let Some(term) = term.filter(|&term| term != victim.ballot.term.0) {
        return Exit::Refused.because(format_args!(
            "node {rid} was elected in term {}, expected term {term}. It may be alive: see \
             `ostrakon status --offline`",
            victim.ballot.term
        ));
    }

    let id = volume.state().volume;
    let runtime = RuntimeDir::default_dir();
    if args.confirmed && runtime.confirm_agent_stop(id, rid) {
        return print_line(&format!(
            "node {rid} died on this host, and its OCF resource is now recorded as stopped; the next node \
             to start on this host runs --on-deposed for it"
        ));
    }

    let how = if args.confirmed {
        How::Operator
    } else {
        match run_agents(args, &volume, &runtime, victim) {
            Ok(how) => how,
            Err(why) => return Exit::Failed.because(format_args!("node {} is not fenced: {why}", rid)),
        }
    };
    if matches!(how, How::DeadProcess | How::EarlierBoot) {
        // Record no confirmation: the nodes must still wait for the victim's in-flight writes, and only
        // they know how long those can take.
        return print_line(&format!(
            "node {} at {}: {how}; nodes on this host detect this automatically",
            rid, victim.addr
        ));
    }

    if let Err(error) = runtime.confirm(id, victim.ballot) {
        return Exit::Failed.because(format_args!("the confirmation cannot be stored: {error}"));
    }
    if runtime.hooked(id, rid).exists() {
        log_error(format_args!(
            "--on-deposed will not run for node {rid}. Run that command manually on this host now, or two \
             hosts may write at once"
        ));
    }

    // The confirmation does not recall a request that a fence device has already accepted.
    let effect = match local_fence_wait(&volume, &runtime) {
        Some(why) => format!("this is recorded, and takes effect after a wait: {why}"),
        None => "nodes on this host now treat it as fenced".to_owned(),
    };
    print_line(&format!("node {rid} at {}: {how}; {effect}", victim.addr))
}

/// Why a candidate on this host waits before its first fence, and until when.
fn local_fence_wait(volume: &Volume, runtime: &RuntimeDir) -> Option<String> {
    let id = volume.state().volume;
    let log = Region::read(volume).live_entries(volume.view().silent_up_to());
    (log.keys())
        .filter(|candidate| matches!(runtime.look(id, candidate.rid), Found::Alive(_)))
        .find_map(|candidate| runtime.fence_wait(id, candidate.rid))
}

fn find_client(volume: &Volume, rid: Rid) -> Option<(Label, FencedClient)> {
    let state = read_state(volume).ok()??;
    let client = state.fenced_clients().find(|client| client.rid == rid)?;
    Some((state.label(), client))
}

fn fence_client(args: &Args, volume: Volume, label: Label, client: &FencedClient) -> Exit {
    let name = format!("client {} at {}", client.rid, client.address);
    let table = Table::read(&volume);
    let mut records = table.records(volume.state().unmount_barrier);
    if records.any(|record| record.rid == client.rid && !record.evicted) {
        return Exit::Refused.because(format_args!(
            "{name} is still mounted, so it may be alive; expected a lost client. Check the ID in \
             `ostrakon status`, or wait until the leader has evicted it"
        ));
    }
    drop(records);

    let how = if args.confirmed {
        How::Operator
    } else {
        match run_agents(
            args,
            &volume,
            &RuntimeDir::default_dir(),
            client_as_victim(client),
        ) {
            Ok(how) => how,
            Err(why) => return Exit::Failed.because(format_args!("{name} is not fenced: {why}")),
        }
    };

    match Connection::confirm_fences(volume, Spec::of_label(label), &[client.rid], LEADER_TIMEOUT) {
        Ok(()) => print_line(&format!(
            "{name}: {how}; the leader frees what it holds after its io-timeout"
        )),
        Err(error) => Exit::Failed.because(format_args!("the fence of {name} is not recorded: {error}")),
    }
}

/// Makes one fencing attempt with the given agents, and returns how the victim was fenced.
fn run_agents(args: &Args, volume: &Volume, runtime: &RuntimeDir, victim: LogEntry) -> Result<How, String> {
    args.fence.iter().try_for_each(FenceAgent::check)?;

    let (wake, woken) = mpsc::channel();
    let map = args.fence_map.as_deref().map(FenceMap::open).transpose()?;
    let needed = || Chain::new(&args.fence, map.as_ref()).time_needed();
    let time_max = args.fence_timeout_ms.map_or_else(needed, Duration::from_millis);
    let config = FenceConfig {
        agents: args.fence.clone(),
        reservation: None,
        map,
        time_max,
        // No need to wait for in-flight writes: this command does not take over. The node that does runs
        // its own fence request.
        write_time_max: Duration::ZERO,
        // This command is not a node, so it has no address or plug that could match the victim's.
        own: LogEntry {
            host: machine::host_id(),
            boot: machine::boot_id(),
            ..host_at((Ipv4Addr::UNSPECIFIED, 0).into(), FenceParam::default())
        },
        device: volume.device().path().to_owned(),
        volume: volume.state().volume,
        runtime: runtime.clone(),
        on_deposed: None,
        disks: ostrakon_sys::leftovers::Disks::All,
    };

    let wake = move || {
        // The receiver is dropped once the result is known.
        let _ = wake.send(());
    };
    let mut fencer = Fencer::new(config, Arc::new(wake));
    fencer.start(&FenceRequest { victim, attempt: 1 });

    loop {
        if let Some(report) = fencer.next_report() {
            // After an agent's success, wait for its thread, which may still be powering the victim on.
            if matches!(report.how, Some(How::Agent(_))) {
                fencer.finish();
            }
            return match report.how {
                Some(how) => Ok(how),
                None => Err(report.failures.join("; ")),
            };
        }
        woken
            .recv()
            .map_err(|_| "the fencing threads exited unexpectedly".to_owned())?;
    }
}

/// The leader with this rid. Only leaders in the election log are fenced.
fn find_leader(volume: &Volume, rid: Rid) -> Option<LogEntry> {
    let region = Region::read(volume);
    let log = region.live_entries(volume.view().silent_up_to());
    log.values().rev().find(|entry| entry.ballot.rid == rid).copied()
}
