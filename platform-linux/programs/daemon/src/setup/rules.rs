//! Rejects invalid or unsafe combinations of options, such as a service that its fence could not stop.
//! These preflight checks depend only on the options, and make no system calls.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use ostrakon_core::Duration;
use ostrakon_linux_shim::clock;
use ostrakon_supervisor::service::{Address, Launch, Ready, Service};
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::problem::Culprit;

use super::{Cause, Findings, Options, ServiceOptions, Topic, commands};

/// The shortest share of --fence-timeout-ms that an agent may have.
const AGENT_TIME_MIN: Duration = Duration::from_millis(100);

pub(super) const WATCHDOG_OR_AGENT: &str = "Add --watchdog, or use a fence agent without a lease";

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
        findings.about(Topic::Options).good("the options are consistent");
    }
}

struct Rules<'a> {
    options: &'a Options,
    findings: &'a mut Findings,
    all_hold: bool,
}

impl Rules<'_> {
    /// `option` is the one whose line in a configuration file the message names.
    fn refuse_if(&mut self, option: &str, is_broken: bool, text: impl Display, remedy: &str) {
        if is_broken {
            self.all_hold = false;
            self.findings
                .about(Topic::Options)
                .on(option)
                .refuse(Cause::Options, text, remedy);
        }
    }

    fn launch(&mut self, service: &ServiceOptions) {
        let parts = &service.parts;
        let has_filesystem = !parts.filesystems.is_empty();
        self.refuse_if(
            "ready",
            parts.launch != Launch::Exec && parts.health.ready == Ready::Notify,
            "--ready notify does not apply to an OCF agent or systemd unit, which is ready once its start \
             action completes",
            "Remove this option",
        );
        self.refuse_if(
            "user",
            parts.launch != Launch::Exec && service.user.is_some(),
            "--user does not apply to an OCF agent or systemd unit, which sets its own user",
            "Remove this option",
        );
        self.refuse_if(
            "filesystem",
            parts.launch.is_open_agent() && has_filesystem,
            "--filesystem with --ocf: a host daemon, such as docker, would not see the filesystem, and \
             would write to the local disk",
            "If the agent starts its processes itself, set contained = true in [program], or use \
             --ocf-contained. Otherwise mount with on-elected and on-deposed",
        );
        // Among other commands, the client may serve another purpose. That is a hazard, which can be accepted.
        if let Some(client) = commands::daemon_client(&service.command, &service.process.environment) {
            self.refuse_if(
                "filesystem",
                has_filesystem && client.is_only_command,
                format_args!(
                    "--filesystem with {}: its daemon would not see the filesystem, and would write to the \
                     local disk",
                    client.name
                ),
                "Start the service in a systemd unit, and use --unit. See docs/services.md#containers",
            );
        }
    }

    /// The fence must cover all that the service does.
    fn fence_of_service(&mut self, service: &Service) {
        let options = self.options;
        if !options.is_voter() {
            self.all_hold = false;
            self.findings.about(Topic::Options).blame(Culprit::MissingHostKey).refuse(Cause::Options,
            "run needs --server-addr and --fence, because PROGRAM runs only on the leader, and only a voter \
             can lead",
            "With a service file, set server-addr in NAME.host.toml", );
        }

        self.refuse_if(
            "fence",
            options.is_scsi() && service.launch != Launch::Exec,
            "--unit or --ocf with --fence scsi: their processes could outlive ostrakon, and write when this \
             host registers its reservation key again",
            "Specify PROGRAM instead, or --fence agent:PROGRAM",
        );
        self.refuse_if(
            "fence",
            options.is_scsi() && options.disks() == Disks::All,
            "--fence scsi without data disks: a reservation protects only the configured disks",
            "List all shared disks of the service with --filesystem or --disk, or use `--disk none`",
        );
        self.refuse_if(
            "filesystem",
            options.is_lease_alone() && !service.filesystems.is_empty(),
            "--filesystem with --fence lease and no --watchdog: the kernel could write to the filesystem \
             after the lease expires",
            WATCHDOG_OR_AGENT,
        );
        self.refuse_if(
            "fence",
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
        self.refuse_if("seat", 
            options.lacks_fence && (options.service.is_some() || hooks.iter().any(|hook| hook.is_some())),
            "a voter without fencing cannot run a program, service or hook: a former leader may still be \
             running, which is safe only for the store",
            "Use `ostrakon mount` or `ostrakon etcd` without hooks. A service needs a volume of its own, with --fence",
        );
        self.refuse_if(
            "seat",
            options.lacks_fence
                && (!options.fences.is_empty()
                    || options.fence_param.is_some()
                    || options.named_disks.is_some()),
            "--fence, --fence-param and --disk do not apply to a volume with seats, which uses no fencing",
            "Use either these options or --seat",
        );

        let is_usable = |addr: SocketAddr| {
            addr.port() > 0 && !addr.ip().is_unspecified() && Some(addr) != options.server_addr
        };
        self.refuse_if(
            "copy-addr",
            options.replica.is_some() && !options.replica_addr().is_some_and(is_usable),
            "the replication link needs an address that the other host can reach, and a port of its own",
            "Set --copy-addr to an address of this host, with a different port from --server-addr",
        );
        // A link-local address needs an interface index, which differs on the other host.
        let is_link_local =
            |addr: SocketAddr| matches!(addr.ip(), IpAddr::V6(ip) if ip.is_unicast_link_local());
        self.refuse_if(
            "copy-addr",
            options.replica_addr().is_some_and(is_link_local),
            "the other replica cannot reach this host at a link-local address",
            "Set --copy-addr to another address of this host, such as one from fd00::/8",
        );
    }

    fn scsi(&mut self) {
        let options = self.options;
        if !options.is_scsi() {
            return;
        }

        self.refuse_if(
            "fence",
            options.fences.len() > 1,
            "--fence scsi cannot be combined with another --fence",
            "Remove the other --fence options",
        );
        self.refuse_if(
            "fence",
            options.on_elected.is_some(),
            "--fence scsi does not stop processes that --on-elected started on the fenced host",
            "Use --fence agent:PROGRAM instead, or omit --on-elected",
        );
        self.refuse_if(
            "on-deposed",
            options.on_deposed.is_some() && options.disks() != Disks::All,
            "--on-deposed with --fence scsi and data disks: the command could outlive a fenced node, and \
             write when this host registers its reservation key again",
            "Omit --on-deposed, or use --fence agent:PROGRAM instead",
        );
        self.refuse_if(
            "fence-param",
            options.fence_param.is_some(),
            "--fence-param is for fence agents, and --fence scsi uses none",
            "Remove this option",
        );
    }

    fn hooks(&mut self) {
        let options = self.options;
        self.refuse_if(
            "on-elected",
            options.on_elected.is_some() && options.is_lease_alone(),
            "--on-elected with --fence lease alone: processes that the command starts could outlive the \
             lease",
            "Add --watchdog, or use `ostrakon run`",
        );
        self.refuse_if(
            "on-elected",
            options.on_elected.is_some() && options.on_deposed.is_none() && options.unit().is_none(),
            "--on-elected without --on-deposed: whatever the command starts would keep running after a \
             failover",
            "Add an --on-deposed command that stops it, or `--on-deposed true` if it starts nothing",
        );
    }

    fn voter(&mut self) {
        let options = self.options;
        let agents = options.agents().len() as u64;
        let can_fence = !options.fences.is_empty() || options.fence_param.is_some();
        self.refuse_if(
            "fence",
            can_fence && !options.is_voter() && options.service.is_none(),
            "--fence and --fence-param apply only to voters",
            "Add --server-addr, or omit them for a plain client",
        );
        self.refuse_if(
            "fence",
            options.is_voter() && options.fences.is_empty() && !options.lacks_fence,
            "a voter needs --fence, which selects how former leaders are prevented from writing",
            "Use --fence agent:PROGRAM for a fence agent, --fence scsi for a disk with reservations, or \
             --fence lease for hosts without either. `ostrakon mount --help` explains what each covers. A \
             volume from `format --no-fence` needs --seat instead. For a plain client, omit --server-addr",
        );

        if let Some(addr) = options.server_addr {
            self.refuse_if(
                "server-addr",
                addr.ip().is_unspecified() || addr.ip().is_multicast() || addr.port() == 0,
                format_args!(
                    "--server-addr {addr}: expected the address and port by which all other hosts reach \
                     this one"
                ),
                "Choose an address from `ip address`, and a port such as 340",
            );
        }
        self.refuse_if(
            "fence-timeout-ms",
            AGENT_TIME_MIN.times(agents) > options.fence_time(),
            "--fence-timeout-ms is too short for this many agents: expected at least 100 ms per agent",
            "Raise it, or omit it to use the default",
        );
        self.refuse_if(
            "fence-map",
            options.fence_map.is_some() && agents == 0,
            "--fence-map applies only to fence agents",
            "Add --fence agent:PROGRAM or script:PROGRAM",
        );
    }

    fn lease(&mut self) {
        let options = self.options;
        self.refuse_if(
            "watchdog",
            options.watchdog.is_some() && options.lease().is_none(),
            "--watchdog works only with lease fencing",
            "Add --fence lease, or omit --watchdog",
        );
        if let (Some(service), Some(lease)) = (&options.service, options.lease()) {
            let takeover_delay = clock::std_duration(lease + options.io_timeout);
            self.refuse_if(
                "address",
                !service.parts.addresses.is_empty() && takeover_delay < Address::LINGERS,
                format_args!(
                    "--address: two hosts could hold the floating IP at once, because it takes {:?} to \
                     expire on a failed host",
                    Address::LINGERS
                ),
                "Make --lease-ms plus --io-timeout-ms at least that long",
            );
        }
    }
}
