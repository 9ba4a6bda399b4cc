//! The checks that `ostrakon check` adds for the etcd gateway: the volume has a store with sufficient
//! limits, the certificates are usable, its clients are admitted, and the client ports are free.

use std::cell::LazyCell;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};

use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::StoreHead;
use ostrakon_offline::store::limit::Limit;
use ostrakon_placement::roster::{AdminClient, ClientAccess, Role, Roster, Voter};
use ostrakon_sys::problem::Problem;

use super::finding::TopicFindings;
use super::gateway_clients::{GatewayClients, is_auth_enabled};
use super::{Cause, Findings, Level, Options, Topic, dry_run};

/// The facts about the gateway that `cli` has collected.
pub struct GatewaySetup {
    /// Each listen address, with its option.
    pub listeners: Vec<(&'static str, SocketAddr)>,
    /// Whether the gateway program is installed, and can load its certificates.
    pub files: Result<GatewayFiles, Problem>,
    pub clients: GatewayClients,
    /// The options that set a limit, with their values.
    pub limits: Vec<(&'static str, Limit, usize)>,
    /// Warnings about options that have no effect.
    pub notes: Vec<Problem>,
}

/// What follows from the gateway's options and certificates.
pub struct GatewayFiles {
    pub access: ClientAccess,
    /// Why no client can connect with TLS.
    pub fault: Option<Problem>,
    /// A finding that only degrades the verdict.
    pub risk: Option<Problem>,
    /// Advice for `ostrakon check`.
    pub warnings: Vec<Problem>,
}

/// Compares this host's files with the running gateways of the other hosts.
fn access_gap(
    report: &GatewayFiles,
    options: &Options,
    is_auth_enabled: impl Fn() -> bool,
) -> Option<(Level, Problem)> {
    // On a volume without fencing, only a host with a seat (a leader slot) can lead.
    let may_lead = !options.lacks_fence || options.seat.is_some();
    if !may_lead {
        return None;
    }

    let addr = options.server_addr?;
    let roster = AdminClient::of(&options.device).query().ok()??.roster?;

    // A gap that exists with authentication on counts in any case. One that exists only with it off needs
    // `is_auth_enabled`, which asks the leader, so call that last.
    let gap = |is_auth_off| gap_to_peers(&roster, &report.access, addr, is_auth_off);
    gap(false).or_else(|| gap(true).filter(|_| !is_auth_enabled()))
}

/// Why a gateway with `access`, on the voter at `addr`, would reject clients that another host admits.
fn gap_to_peers(
    roster: &Roster,
    access: &ClientAccess,
    addr: SocketAddr,
    is_auth_off: bool,
) -> Option<(Level, Problem)> {
    let mut access = access.clone();
    access.admitted.is_auth_off = is_auth_off;
    // The roster compares voters' reports, so build the report that this host would send.
    let own = Voter {
        access: Some(access),
        ..Voter::new(String::new(), addr, Role::Server)
    };
    let gap = roster.access_gap(&own)?;
    let level = if gap.is_restriction() {
        Level::Warning
    } else {
        Level::NoFailover
    };
    Some((level, gap.problem()))
}

fn examine_access(report: &GatewayFiles, gap: Option<(Level, Problem)>, about: &mut TopicFindings<'_>) {
    let fault = report.fault.clone().map(|why| (Level::NoFailover, why));
    match fault.or(gap) {
        Some((level, why)) => about.add_error(level, why, "Correct that file"),
        None => about.good("the gateway is installed, and its configured files are valid"),
    }

    for why in report.risk.iter().chain(&report.warnings) {
        about.warn_error(why.clone(), "Correct that file");
    }
}

impl GatewaySetup {
    pub fn examine(&self, options: &Options, findings: &mut Findings) {
        let mut about = findings.about(Topic::Front);
        let volume = options
            .open(Access::Read, || true)
            .ok()
            .flatten()
            .map(|(volume, _)| volume);

        if volume
            .as_ref()
            .is_some_and(|volume| StoreHead::read(volume).is_none())
        {
            about.refuse(
                Cause::NoVolume,
                format!(
                    "{} has no store, so the gateway would have nothing to serve",
                    options.device.display()
                ),
                "Format a volume with --store",
            );
        } else {
            match &self.files {
                Ok(report) => {
                    let has_leader = volume
                        .as_ref()
                        .is_some_and(|volume| volume.view().live_server().is_some());
                    let has_auth = LazyCell::new(|| has_leader && is_auth_enabled(&options.device));
                    let gap = if has_leader {
                        access_gap(report, options, || *has_auth)
                    } else {
                        None
                    };
                    examine_access(report, gap, &mut about);
                    self.clients.examine(|| *has_auth, &mut about);
                }
                Err(why) => about.refuse_error(
                    Cause::Host,
                    why.clone(),
                    "Correct the file, or the option that refers to it",
                ),
            }
        }

        let layout = volume
            .as_ref()
            .and_then(|volume| StoreHead::read(volume)?.layout());
        for &(option, limit, asked) in &self.limits {
            if let Some(warning) = layout.and_then(|layout| limit.warning(option, asked, &layout)) {
                about.on(option).warn_error(warning, "Lower this option");
            }
        }
        for note in &self.notes {
            about.warn_error(note.clone(), "Remove this option");
        }

        let runs_here = dry_run::runs_here(options, volume.map(|volume| volume.state().volume));
        for (option, addr) in &self.listeners {
            about.on(option);
            let taken = format!("{option}: another program listens at {addr}");
            let end_it = "Unless that program is this host's gateway, stop it or choose another port. `ss -tanp` \
                 shows the program";
            match TcpListener::bind(addr) {
                Ok(_) => about.good(format!("the gateway can listen at {addr}")),
                Err(error) if error.kind() != ErrorKind::AddrInUse => about.refuse(
                    Cause::Host,
                    format!("{option}: the gateway cannot listen at {addr}: {error}"),
                    "Choose an address from `ip address`",
                ),
                Err(_) if runs_here => about.good(format!(
                    "{addr} is in use, as expected while the voter runs on this host"
                )),
                Err(_) if options.is_voter() => about.refuse(Cause::Host, taken, end_it),
                Err(_) => about.warn(taken, end_it),
            }
        }
    }
}
