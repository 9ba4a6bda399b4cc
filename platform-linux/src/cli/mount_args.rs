//! The arguments of `ostrakon mount`, and the checks of their combinations.

use std::net::SocketAddr;
use std::path::PathBuf;

use ostrakon_core::bounds::DEAD_AFTER_MIN;
use ostrakon_core::format::FenceParam;
use ostrakon_core::format::ids::Rid;
use ostrakon_core::platform::config::{Config, VoterConfig};
use ostrakon_core::platform::time::Duration;

use super::exit::Exit;
use crate::disk::is_block_device;
use crate::fence::coverage::Silencing;
use crate::fence::{FenceAgent, FenceMap, Volatile, fence_param};
use crate::host::{Guard, HookCommands, Watchdog, WatchdogError};
use crate::program::{Disks, restore_link};
use crate::runtime::RuntimeDir;
use crate::{clock, machine, offline};

/// Join the cluster of a volume, until a signal ends this command.
///
/// A mount with --server-addr is a voter. When no server can be reached, it takes part in the
/// election. If it is elected, it serves at that address. A mount without --server-addr is a plain
/// client.
///
/// SIGTERM or ctrl-c makes the mount leave cleanly. A second signal makes it leave at once, and the
/// server then removes its record. A leader then kills its program, and the program's filesystems
/// lose what was not synced, as in a power cut. SIGHUP and SIGQUIT also make the mount leave
/// cleanly. A mount that was evicted mounts again under a new identity.
///
/// WHO MAY JOIN. The device holds the key that a host needs to join. Each backup and snapshot of
/// the device holds it too. Use a firewall, so that only the hosts of the cluster can reach the
/// port of --server-addr.
///
/// FENCING. Before a new leader serves, it makes sure that an earlier leader (the victim) can issue
/// no more writes. Programs and hooks also wait for a write that may still be under way. --fence
/// says how, and every voter needs it. The option may be given several times, and agents are tried
/// in order.
///
/// agent:PROGRAM[,key=value...]: a ClusterLabs fence agent (fence_ipmilan, fence_apc, fence_virt,
/// ...). Exit code 0 means that the victim is off. After any other code, or no answer in time, the
/// fence is tried again. The agent gets key=value lines on standard input: action=off, the pairs of
/// --fence-map for the victim, the pairs after the program's name, and ostrakon_volume,
/// ostrakon_rid, ostrakon_boot and ostrakon_addr. A plug is the name of a host at its power switch.
/// The default plug is the victim's --fence-param, or else its address.
///
/// A mount never asks an agent to switch off its own host. If the victim was a process of the same
/// host, or ran there before the last boot, the new leader waits until the victim's writes are
/// over. agent:'ostrakon fence-kill' kills a process of this host, for demonstrations.
///
/// script:PROGRAM [ARGS]: a program of your own. Exit code 0 means that the victim is off. The
/// environment describes the victim: OSTRAKON_VICTIM_RID, _TERM, _ADDR, _IP, _HOST, _BOOT and
/// _PARAM, and OSTRAKON_MAP_KEY for each pair of --fence-map.
///
/// scsi: persistent reservations of SCSI or NVMe disks. Each voter registers a key on the volume
/// and on the data disks (--disk, --filesystem), on each of their paths. A new leader removes the
/// key of the old one, and the disks then refuse the old host's writes. This also covers a frozen
/// or paused host. It needs root, and the same disks on all voters. If a disk lacks something, this
/// command ends with an error. A reservation covers a whole disk with all its partitions, so the
/// disk must hold nothing else. The disks tell hosts apart, but not processes, so a host can have
/// only one mount of the volume. The fence ends no program: a barred host may answer clients with
/// old data until it notices the fence. So scsi does not work with --on-elected or --unit. It
/// cannot be combined with other ways, because these could confirm a fence while the disks still
/// accept writes of the victim.
///
/// scsi:volatile: like scsi, but also accepts disks that may forget a fence when the storage
/// restarts. These are disks without APTPL, and those of Linux's target LIO. You must then switch
/// all hosts off before the storage starts, also after a crash. Otherwise TWO HOSTS MAY WRITE.
/// A mount knows LIO by its vendor or its WWID. If both were changed, LIO is accepted and NOT safe.
///
/// lease: time instead of a fence. While this mount leads, it writes only if it has read the device
/// within --lease-ms. A new leader waits until the lease of the victim is over. This covers a
/// crash and a cut network. It covers a cut path to the disk, if no failed write arrives when the
/// path returns: see docs/storage.md#how-long-a-write-may-hang. It does NOT cover a process or
/// host that freezes just before a write, and continues after the lease. It does NOT cover a
/// virtual machine that is paused, migrated or restored from a snapshot, because its clock stops
/// too. Where these can happen, use an agent. A voter with only a lease cannot take over from a
/// leader without a lease.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Block device or image file
    pub(crate) device: PathBuf,
    /// Take part in elections, and serve at this address. All other hosts must reach this host by
    /// it. Choose a port below 512, because other users and the NFS client do not take these
    #[arg(long, value_name = "IP:PORT", value_parser = parse_server_addr)]
    server_addr: Option<SocketAddr>,
    /// How to make sure that earlier leaders write no more: agent:PROGRAM, script:PROGRAM, scsi,
    /// scsi:volatile or lease. Required for a voter, may be repeated
    #[arg(long, value_name = "agent:PROGRAM|script:PROGRAM|scsi|lease", value_parser = parse_fence)]
    fence: Vec<Fence>,
    /// Plug of this host at its power switch or hypervisor, for agents that need one: NAME,
    /// plug=NAME, port=NAME or nodename=NAME, at most 40 bytes. Everything else that an agent needs
    /// belongs in the --fence-map of the other hosts
    #[arg(long, value_name = "STR", value_parser = fence_param)]
    fence_param: Option<FenceParam>,
    /// File with parameters of fence agents for each host. Other users must not be able to read it.
    /// Each line is a server address, a rid or param:TEXT, followed by key=value pairs. The first
    /// line that matches counts. The pairs of * apply to every host
    #[arg(long, value_name = "FILE")]
    fence_map: Option<PathBuf>,
    /// Longest time for a fence, all agents together. After that this leader gives up and lets
    /// another one try
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = milliseconds(100))]
    fence_timeout_ms: u64,
    /// Length of the lease: how long this mount may act as leader after one look at the device
    #[arg(long, value_name = "MS", default_value_t = 2_500, value_parser = milliseconds(200))]
    lease_ms: u64,
    /// Watchdog device, such as /dev/watchdog0, for --fence lease. It resets this host if the host
    /// freezes while it leads, and also if ostrakon is killed. Other hosts wait for
    /// the lease and then for up to 4.5 time-outs of the watchdog. The kernel needs the parameter
    /// watchdog.stop_on_reboot=0. Test the reset once on each host, as docs/lease-and-watchdog.md shows
    #[arg(long, value_name = "DEVICE")]
    watchdog: Option<PathBuf>,
    /// Use a file in place of the watchdog, with this time-out
    #[arg(long, value_name = "MS", hide = true, requires = "watchdog")]
    watchdog_pretend_ms: Option<u64>,
    /// Longest time of a write. An I/O that takes longer has failed. Must be the same on all hosts
    #[arg(long, value_name = "MS", default_value_t = 4_000, value_parser = milliseconds(50))]
    io_timeout_ms: u64,
    /// Silence after which a peer counts as disconnected. Plain clients get more time if there are
    /// thousands of them. A leader may be fenced if it stands still for 1.2 s plus an eighth of
    /// this time
    #[arg(long, value_name = "MS", default_value_t = 3_000, value_parser = milliseconds(100))]
    silence_ms: u64,
    /// How long a server waits for absent clients before it evicts them. It waits at least
    /// --silence-ms plus 1 s, and adds 5 ms for each client
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = milliseconds(100))]
    recovery_ms: u64,
    /// Longest time to leave. Leaving can take long if clients stay, or if there are too few voters
    /// to elect a server. After this time the mount ends without an answer, and the next server
    /// removes its record. A leader then has as long again to stop its server. If it needs longer,
    /// it may be fenced. Choose less than the time after which your service manager kills a process
    #[arg(long, value_name = "MS", default_value_t = 25_000, value_parser = milliseconds(1))]
    unmount_timeout_ms: u64,
    /// Run this command with the shell when this mount begins to serve. If the command fails,
    /// another host takes over. The next leader waits until --on-deposed has ended, this host is
    /// fenced, or its lease is over. Sets OSTRAKON_TERM, OSTRAKON_RID, OSTRAKON_SERVER_RID,
    /// OSTRAKON_SERVER_ADDR, OSTRAKON_VOLUME and OSTRAKON_HOOK. Needs --on-deposed, and with
    /// --fence lease also --watchdog
    #[arg(long, value_name = "COMMAND", requires = "server_addr")]
    on_elected: Option<String>,
    /// Run this command with the shell when this mount no longer leads. If the command fails, this
    /// host has not stopped cleanly: the next leader fences it, or waits until its lease has ended.
    /// If ostrakon was killed, its next mount on this host runs the command first, or --watchdog
    /// resets the host. With --fence lease and no --watchdog, the command may then never run
    #[arg(long, value_name = "COMMAND", requires = "server_addr")]
    on_deposed: Option<String>,
    /// Run this command with the shell whenever this mount connects to a server, also to its own
    #[arg(long, value_name = "COMMAND")]
    on_connected: Option<String>,
    /// A shared disk that the service writes to, or "none". May be repeated, and must then name all
    /// of them. Before the start and after the end, ostrakon checks that these disks have no
    /// request under way, and are not in use. --fence scsi reserves them. If the volume is a block
    /// device, a program or --on-elected needs this option or --filesystem, except with a lease
    /// alone. On an image file without either option, ostrakon waits for every disk of this host
    #[arg(long, value_name = "DEVICE", requires = "server_addr")]
    disk: Vec<PathBuf>,
    /// The devices of --filesystem, which are checked elsewhere.
    #[arg(skip)]
    more_disks: Vec<PathBuf>,
    /// Keep this file up to date with metrics for Prometheus
    #[arg(long, value_name = "FILE")]
    pub(crate) metrics_file: Option<PathBuf>,
    /// Print events as JSON, one object a line, with event, rid, at_ms and, where they apply, term
    /// and server_addr
    #[arg(long)]
    pub(crate) json: bool,
    /// Make each disk operation take this much longer
    #[arg(long, value_name = "MS", default_value_t = 0, hide = true)]
    pub(crate) io_delay_ms: u64,
    /// Read what sysfs says of the device from this folder
    #[arg(long, value_name = "FOLDER", hide = true)]
    pub(crate) pretend_sysfs: Option<PathBuf>,
    /// Make each disk operation hang while this file exists. If its text is "writes", only writes
    /// hang. If it is "one write", only the next write hangs
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) io_stall_file: Option<PathBuf>,
}

/// A way to silence earlier leaders.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Fence {
    Agent(FenceAgent),
    Scsi,
    ScsiVolatile,
    Lease,
}

fn parse_server_addr(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "expected an IP address and a port, as in 10.0.0.1:340 or [fd00::1]:340; host names are not accepted"
            .to_owned()
    })
}

fn parse_fence(text: &str) -> Result<Fence, String> {
    match text {
        "lease" => Ok(Fence::Lease),
        "scsi" => Ok(Fence::Scsi),
        "scsi:volatile" => Ok(Fence::ScsiVolatile),
        _ if !text.contains(':') || text.starts_with("scsi:") => {
            Err("expected agent:PROGRAM, script:PROGRAM, scsi, scsi:volatile or lease".to_owned())
        }
        _ => parse_agent(text).map(Fence::Agent),
    }
}

/// Parses a fence agent or a script.
pub(crate) fn parse_agent(text: &str) -> Result<FenceAgent, String> {
    match text.split_once(':') {
        Some(("agent", command_line)) => FenceAgent::parse(command_line),
        Some(("script", command_line)) => FenceAgent::parse_script(command_line),
        _ => Err("expected agent:PROGRAM or script:PROGRAM".to_owned()),
    }
}

pub(crate) fn milliseconds(least: u64) -> clap::builder::RangedU64ValueParser<u64> {
    // At most a day. A longer time is a typing error, and days are far from any overflow.
    clap::value_parser!(u64).range(least..=86_400_000)
}

/// The checked configuration of a mount.
#[derive(Clone)]
pub(crate) struct Plan {
    /// Configuration of the mount. Its rid is replaced for each mount instance.
    pub(crate) config: Config,
    /// Fence agents, in order.
    pub(crate) agents: Vec<FenceAgent>,
    /// Time for all of them together.
    pub(crate) agents_time_max: Duration,
    /// Whether the device's reservation bars victims.
    pub(crate) scsi: bool,
    /// Parameters of fence agents for each victim, once they were read.
    pub(crate) map: Option<FenceMap>,
    /// How others silence this mount when it led, if it is a voter.
    pub(crate) silencing: Option<Silencing>,
    /// The guard of the lease, once it was started.
    pub(crate) guard: Option<Guard>,
    watchdog: Option<(PathBuf, Option<u64>)>,
}

impl Plan {
    /// The configuration of a mount instance with this rid.
    pub(crate) const fn config_for(&self, rid: Rid) -> Config {
        Config { rid, ..self.config }
    }

    /// Starts the watchdog, if there is one. Others then wait for its reset too.
    pub(crate) fn start_watchdog(&mut self) -> Result<Option<Watchdog>, WatchdogError> {
        let (Some((path, pretend)), Some(voter)) = (&self.watchdog, &mut self.config.voter) else {
            return Ok(None);
        };
        let (now, lease) = (clock::now(), voter.lease.unwrap_or_default());
        let runtime = RuntimeDir::default_dir();
        let watchdog = match pretend {
            None => Watchdog::start(path, &runtime, lease, now),
            Some(ms) => Watchdog::pretend(path, &runtime, Duration::from_millis(*ms), lease, now),
        }?;
        voter.linger = watchdog.linger();
        Ok(Some(watchdog))
    }

    /// Looks for the fence agents and reads the fence map. What is missing may appear later, for
    /// example on a file system that is not mounted yet.
    pub(crate) fn look_at_host(&mut self, args: &Args) -> Result<(), String> {
        self.agents.iter().try_for_each(FenceAgent::check)?;
        if let Some(disk) = args.named_disks().find(|disk| !is_block_device(disk)) {
            return Err(format!(
                "--disk {}: no such block device; expected a name from /dev/disk/by-id, or \"none\"",
                disk.display()
            ));
        }
        let map = args.fence_map.as_deref().map(FenceMap::open).transpose();
        self.map = map.map_err(|error| format!("--fence-map {error}"))?;
        Ok(())
    }

    pub(crate) fn server_addr(&self) -> Option<SocketAddr> {
        self.config.voter.map(|voter| voter.server_addr)
    }
}

impl Args {
    pub(crate) fn hooks(&self) -> HookCommands {
        HookCommands {
            elected: self.on_elected.clone(),
            deposed: self.on_deposed.clone(),
            connected: self.on_connected.clone(),
            disks: self.disks(),
            volume: self.device.clone(),
        }
    }

    /// Adds disks to those of --disk.
    pub(crate) fn add_disks(&mut self, disks: impl Iterator<Item = PathBuf>) {
        self.more_disks.extend(disks);
    }

    /// Adds commands that run inside the hooks of the operator: after --on-elected, and before
    /// --on-deposed.
    pub(crate) fn add_hooks(&mut self, (elected, deposed): (String, String)) {
        let own = |hook: &Option<String>| format!("(\n{}\n)", hook.as_deref().unwrap_or("true"));
        self.on_elected = Some(format!("{} && {elected}", own(&self.on_elected)));
        self.on_deposed = Some(format!("{deposed} && {}", own(&self.on_deposed)));
    }

    pub(crate) fn disks(&self) -> Disks {
        match self.disk.is_empty() && self.more_disks.is_empty() {
            true => Disks::All,
            false => Disks::Named(self.named_disks().chain(&self.more_disks).cloned().collect()),
        }
    }

    /// Refuses a service on shared storage whose disks are unknown. Nobody could tell a forgotten
    /// mount of its disk from a mount of another service. With a lease alone, a program has no disks.
    pub(crate) fn check_disks_are_named(&self) -> Result<(), Exit> {
        if self.disks() == Disks::All && is_block_device(&self.device) && !self.is_lease_alone() {
            return Err(Exit::Usage.because(
                "the service names no disk; expected --disk (`disk` in a service file) for each shared disk that it \
                 writes to, or `--disk none`. ostrakon checks only named disks for a filesystem that is still mounted",
            ));
        }
        Ok(())
    }

    /// Calls [`restore_link`] for the volume and for each named disk.
    pub(crate) fn restore_links(&self) {
        restore_link(&self.device);
        self.disks().restore_links();
    }

    fn named_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.disk.iter().filter(|disk| disk.as_os_str() != "none")
    }

    pub(crate) const fn is_voter(&self) -> bool {
        self.server_addr.is_some()
    }

    /// Checks the arguments. The error says why they cannot work together.
    pub(crate) fn plan(&self) -> Result<Plan, String> {
        let agents = self.agents();
        let lease = self.fence.contains(&Fence::Lease);
        let scsi = self.is_scsi();
        self.check_scsi(scsi)?;
        if self.is_lease_alone() && self.on_elected.is_some() {
            return Err(
                "--on-elected with --fence lease alone: nothing ends in time what the command has started. Give \
                 --watchdog too, or use `ostrakon run`"
                    .to_owned(),
            );
        }
        if self.on_elected.is_some() && self.on_deposed.is_none() {
            return Err(
                "--on-elected alone: what the command starts would go on when another host leads. Give a command that ends \
                 it with --on-deposed, or `--on-deposed true` if it starts nothing"
                    .to_owned(),
            );
        }
        let voter = self.voter(&agents, lease)?;
        if self.watchdog.is_some() && !lease {
            return Err(
                "--watchdog guards a lease: give --fence lease too, or leave out --watchdog".to_owned(),
            );
        }
        let ms = Duration::from_millis;
        let any = Rid::new(1).expect("1 is not 0");
        let config = Config {
            host: machine::host_id(),
            boot: machine::boot_id(),
            voter,
            write_time_max: self.io_timeout(),
            silence_max: ms(self.silence_ms),
            recovery_time: ms(self.recovery_ms),
            unmount_time_max: Some(ms(self.unmount_timeout_ms)),
            checksum: offline::checksum,
            ..Config::client(any)
        };
        if self.fence_map.is_some() && agents.is_empty() {
            return Err(
                "--fence-map is for fence agents: give --fence agent:PROGRAM or script:PROGRAM too"
                    .to_owned(),
            );
        }
        let silencing = voter.map(|_| Silencing {
            agent: !agents.is_empty(),
            kill: agents.iter().any(FenceAgent::is_kill),
            scsi,
            lease,
            watchdog: self.watchdog.is_some(),
        });
        let watchdog = self.watchdog.clone().map(|path| (path, self.watchdog_pretend_ms));
        Ok(Plan {
            config,
            agents,
            agents_time_max: ms(self.fence_timeout_ms),
            scsi,
            map: None,
            silencing,
            guard: None,
            watchdog,
        })
    }

    fn check_scsi(&self, scsi: bool) -> Result<(), String> {
        if scsi && self.fence.len() > 1 {
            return Err(
                "--fence scsi stands alone: it cannot be combined with another --fence. Leave out the others"
                    .to_owned(),
            );
        }
        if scsi && self.on_elected.is_some() {
            return Err(
                "--fence scsi ends nothing that --on-elected has started on the old host: give --fence agent:PROGRAM \
                 instead, or leave out --on-elected"
                    .to_owned(),
            );
        }
        if scsi && self.on_deposed.is_some() && self.disks() != Disks::All {
            return Err(
                "--on-deposed with --fence scsi and data disks: the command could outlive a barred mount, and write when \
                 this host registers again. Leave out --on-deposed, or give --fence agent:PROGRAM instead"
                    .to_owned(),
            );
        }
        if scsi && self.fence_param.is_some() {
            return Err(
                "--fence-param is for fence agents, and --fence scsi has none: leave it out".to_owned(),
            );
        }
        Ok(())
    }

    /// Whether only time silences this host: it has a lease, but no watchdog that would reset it.
    pub(crate) fn is_lease_alone(&self) -> bool {
        self.fence.contains(&Fence::Lease) && self.watchdog.is_none()
    }

    /// Whether a reservation bars victims.
    pub(crate) fn is_scsi(&self) -> bool {
        self.fence.contains(&Fence::Scsi) || self.fence.contains(&Fence::ScsiVolatile)
    }

    /// Whether the operator accepts disks that may forget a fence when the storage restarts.
    pub(crate) fn volatile_disks(&self) -> Volatile {
        match self.fence.contains(&Fence::ScsiVolatile) {
            true => Volatile::Accepted,
            false => Volatile::Refused,
        }
    }

    pub(crate) const fn io_timeout(&self) -> Duration {
        Duration::from_millis(self.io_timeout_ms)
    }

    fn agents(&self) -> Vec<FenceAgent> {
        let agents = self.fence.iter().filter_map(|fence| match fence {
            Fence::Agent(agent) => Some(agent.clone()),
            Fence::Scsi | Fence::ScsiVolatile | Fence::Lease => None,
        });
        agents.collect()
    }

    fn voter(&self, agents: &[FenceAgent], lease: bool) -> Result<Option<VoterConfig>, String> {
        let Some(server_addr) = self.server_addr else {
            return match (self.fence.is_empty(), self.fence_param) {
                (true, None) => Ok(None),
                _ => Err(
                    "--fence and --fence-param are for voters: give --server-addr too, or leave them out for a plain \
                     client"
                        .to_owned(),
                ),
            };
        };
        if self.fence.is_empty() {
            return Err("a voter needs --fence, which says how earlier leaders are kept from writing. Give --fence \
             agent:PROGRAM for a fence agent, --fence scsi for a disk with reservations, or --fence lease for hosts \
             without either. `ostrakon mount --help` says what each covers. For a plain client, leave out \
             --server-addr"
                .to_owned());
        }
        let ip = server_addr.ip();
        if ip.is_unspecified() || ip.is_multicast() || server_addr.port() == 0 {
            return Err(format!(
                "--server-addr {server_addr}: expected the address and port by which all other hosts reach this one"
            ));
        }
        if agents.len() as u64 * 100 > self.fence_timeout_ms {
            return Err(
                "--fence-timeout-ms is too short for so many agents: expected at least 100 for each"
                    .to_owned(),
            );
        }
        let param = self.fence_param.unwrap_or_default();
        // A victim on this host is not fenced: the fencer waits for W, and for the silence of an
        // earlier boot. Core's time limit must cover that, or core would repeat the request for
        // ever.
        let outwait = self.io_timeout() + DEAD_AFTER_MIN.times(2);
        Ok(Some(VoterConfig {
            can_fence: !agents.is_empty() || self.is_scsi(),
            lease: lease.then_some(Duration::from_millis(self.lease_ms)),
            fence_time_max: Duration::from_millis(self.fence_timeout_ms).max(outwait),
            ..VoterConfig::fencing(server_addr, param)
        }))
    }
}

#[cfg(test)]
#[path = "mount_args_tests.rs"]
mod tests;
