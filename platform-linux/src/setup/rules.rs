//! Rejects invalid or unsafe combinations of options, such as a service that its fence could not stop.
//! These preflight checks depend only on the options, and make no system calls.

use std::ffi::OsString;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use ostrakon_core::platform::time::Duration;

use super::{Cause, Findings, Options, ServiceOptions, Topic};
use crate::clock;
use crate::program::Disks;
use crate::program::service::{Address, Launch, Ready, Service};

/// The shortest share of --fence-timeout-ms that an agent may have.
const AGENT_TIME_MIN: Duration = Duration::from_millis(100);

const WATCHDOG_OR_AGENT: &str = "Give --watchdog too, or a fence agent without a lease";

pub(super) fn apply(options: &Options, findings: &mut Findings) {
    let mut rules = Rules {
        options,
        findings,
        all_hold: true,
    };
    rules.seats();
    if let Some(service) = &options.service {
        rules.launch(service);
        rules.fence_of_service(&service.parts);
    }
    rules.scsi();
    rules.hooks();
    rules.voter();
    rules.lease();
    if rules.all_hold {
        findings.about(Topic::Options).good("the options fit together");
    }
}

struct Rules<'a> {
    options: &'a Options,
    findings: &'a mut Findings,
    all_hold: bool,
}

impl Rules<'_> {
    fn refuse_if(&mut self, is_broken: bool, text: impl Display, remedy: &str) {
        if is_broken {
            self.all_hold = false;
            self.findings
                .about(Topic::Options)
                .refuse(Cause::Options, text, remedy);
        }
    }

    fn launch(&mut self, service: &ServiceOptions) {
        let parts = &service.parts;
        let has_filesystem = !parts.filesystems.is_empty();
        self.refuse_if(
            parts.launch != Launch::Exec && parts.health.ready == Ready::Notify,
            "--ready notify: an agent or unit is ready when its start has ended",
            "Leave it out",
        );
        self.refuse_if(
            parts.launch != Launch::Exec && service.user.is_some(),
            "--user: an agent or unit chooses its own user",
            "Leave it out",
        );
        self.refuse_if(
            parts.launch.is_open_agent() && has_filesystem,
            "--filesystem with --ocf: a daemon of the host, such as docker, would not see the filesystem, \
             and would write to the local disk",
            "If the agent starts its processes itself, write contained = true in [program], or give \
             --ocf-contained. Otherwise mount with on-elected and on-deposed",
        );
        if let Some(client) = daemon_client(&service.command) {
            self.refuse_if(
                has_filesystem,
                format_args!(
                    "--filesystem with {client}: its daemon would not see the filesystem, and would write \
                     to the local disk"
                ),
                "Start it in a systemd unit, and give --unit. See docs/services.md#containers",
            );
        }
    }

    /// The fence must cover all that the service does.
    fn fence_of_service(&mut self, service: &Service) {
        let options = self.options;
        self.refuse_if(
            !options.is_voter(),
            "run needs --server-addr and --fence, because PROGRAM runs only on the host that leads, and \
             only a voter can lead",
            "With a service file, server-addr belongs in NAME.host.toml",
        );
        self.refuse_if(
            options.is_scsi() && service.launch != Launch::Exec,
            "--unit or --ocf with --fence scsi: what they start could outlive ostrakon, and write when \
             this host registers again",
            "Give PROGRAM instead, or --fence agent:PROGRAM",
        );
        self.refuse_if(
            options.is_scsi() && options.disks() == Disks::All,
            "--fence scsi without data disks: a reservation protects only the disks that are named",
            "Name all shared disks of the service with --filesystem or --disk, or give `--disk none`",
        );
        self.refuse_if(
            options.is_lease_alone() && !service.filesystems.is_empty(),
            "--filesystem with --fence lease and no --watchdog: the kernel could write to the filesystem \
             after the lease",
            WATCHDOG_OR_AGENT,
        );
        self.refuse_if(
            options.is_lease_alone() && service.launch != Launch::Exec,
            "--unit or --ocf with --fence lease and no --watchdog: nothing stops the program if ostrakon \
             is killed",
            WATCHDOG_OR_AGENT,
        );
    }

    /// The rules for a `--no-fence` volume, whose two leader slots are called seats, and for its replicas.
    fn seats(&mut self) {
        let options = self.options;
        let hooks = [&options.on_elected, &options.on_deposed, &options.on_connected];
        self.refuse_if(
            options.lacks_fence && (options.service.is_some() || hooks.iter().any(|hook| hook.is_some())),
            "a voter without a fence runs no program, service or hook: an earlier leader may still run beside it, \
             which only the store can bear",
            "Use `ostrakon mount` or `ostrakon etcd` without hooks. A service needs a volume of its own, with --fence",
        );
        self.refuse_if(
            options.lacks_fence
                && (!options.fences.is_empty()
                    || options.fence_param.is_some()
                    || options.named_disks.is_some()),
            "--fence, --fence-param and --disk are not for a volume with seats, where nobody is fenced",
            "Give either these or --seat",
        );
        let is_usable = |addr: SocketAddr| {
            addr.port() > 0 && !addr.ip().is_unspecified() && Some(addr) != options.server_addr
        };
        self.refuse_if(
            options.replica.is_some() && !options.replica_addr().is_some_and(is_usable),
            "the other replica needs an address and a port of its own to reach this one",
            "Give --copy-addr with an address of this host, and another port than that of --server-addr",
        );
        // A link-local address needs an interface index, which differs on the other host.
        let is_link_local =
            |addr: SocketAddr| matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
        self.refuse_if(
            options.replica_addr().is_some_and(is_link_local),
            "the other replica cannot reach this one at a link-local address",
            "Give --copy-addr with another address of this host, such as one from fd00::/8",
        );
    }

    fn scsi(&mut self) {
        let options = self.options;
        if !options.is_scsi() {
            return;
        }
        self.refuse_if(
            options.fences.len() > 1,
            "--fence scsi stands alone: it cannot be combined with another --fence",
            "Leave out the others",
        );
        self.refuse_if(
            options.on_elected.is_some(),
            "--fence scsi ends nothing that --on-elected has started on the old host",
            "Give --fence agent:PROGRAM instead, or leave out --on-elected",
        );
        self.refuse_if(
            options.on_deposed.is_some() && options.disks() != Disks::All,
            "--on-deposed with --fence scsi and data disks: the command could outlive a barred mount, and \
             write when this host registers again",
            "Leave out --on-deposed, or give --fence agent:PROGRAM instead",
        );
        self.refuse_if(
            options.fence_param.is_some(),
            "--fence-param is for fence agents, and --fence scsi has none",
            "Leave it out",
        );
    }

    fn hooks(&mut self) {
        let options = self.options;
        self.refuse_if(
            options.on_elected.is_some() && options.is_lease_alone(),
            "--on-elected with --fence lease alone: nothing ends in time what the command has started",
            "Give --watchdog too, or use `ostrakon run`",
        );
        self.refuse_if(
            options.on_elected.is_some() && options.on_deposed.is_none() && options.unit().is_none(),
            "--on-elected alone: what the command starts would go on when another host leads",
            "Give a command that ends it with --on-deposed, or `--on-deposed true` if it starts nothing",
        );
    }

    fn voter(&mut self) {
        let options = self.options;
        let agents = options.agents().len() as u64;
        let can_fence = !options.fences.is_empty() || options.fence_param.is_some();
        self.refuse_if(
            can_fence && !options.is_voter() && options.service.is_none(),
            "--fence and --fence-param are for voters",
            "Give --server-addr too, or leave them out for a plain client",
        );
        self.refuse_if(
            options.is_voter() && options.fences.is_empty() && !options.lacks_fence,
            "a voter needs --fence, which says how earlier leaders are kept from writing",
            "Give --fence agent:PROGRAM for a fence agent, --fence scsi for a disk with reservations, or \
             --fence lease for hosts without either. `ostrakon mount --help` says what each covers. A \
             volume from `format --no-fence` needs --seat instead. For a plain client, leave out --server-addr",
        );
        if let Some(addr) = options.server_addr {
            self.refuse_if(
                addr.ip().is_unspecified() || addr.ip().is_multicast() || addr.port() == 0,
                format_args!(
                    "--server-addr {addr}: expected the address and port by which all other hosts reach \
                     this one"
                ),
                "Choose an address from `ip address`, and a port such as 340",
            );
        }
        self.refuse_if(
            AGENT_TIME_MIN.times(agents) > options.fence_time(),
            "--fence-timeout-ms is too short for so many agents: expected at least 100 for each",
            "Raise it, or leave it out",
        );
        self.refuse_if(
            options.fence_map.is_some() && agents == 0,
            "--fence-map is for fence agents",
            "Give --fence agent:PROGRAM or script:PROGRAM too",
        );
    }

    fn lease(&mut self) {
        let options = self.options;
        self.refuse_if(
            options.watchdog.is_some() && options.lease().is_none(),
            "--watchdog guards a lease",
            "Give --fence lease too, or leave out --watchdog",
        );
        if let (Some(service), Some(lease)) = (&options.service, options.lease()) {
            let takeover_delay = clock::std_duration(lease + options.io_timeout);
            self.refuse_if(
                !service.parts.addresses.is_empty() && takeover_delay < Address::LINGERS,
                format_args!(
                    "--address: two hosts could have it at once, because it expires only after {:?}",
                    Address::LINGERS
                ),
                "Make --lease-ms plus --io-timeout-ms at least that long",
            );
        }
    }
}

/// The program's name, if it is a known client such as `docker`, whose daemon starts the real process.
pub(super) fn daemon_client(command: &[OsString]) -> Option<&str> {
    let name = Path::new(command.first()?).file_name()?.to_str()?;
    let is_client = match name {
        "podman" => command.iter().any(|word| word == "--remote"),
        "docker" | "docker-compose" | "nerdctl" | "podman-remote" | "systemd-run" | "virsh" => true,
        _ => false,
    };
    is_client.then_some(name)
}
