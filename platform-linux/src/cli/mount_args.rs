//! The arguments of `ostrakon mount`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::builder::ArgPredicate;
use ostrakon_core::format::FenceParam;
use ostrakon_core::platform::time::Duration;
use ostrakon_core::store::SeatNumber;

use crate::cli::help;
use crate::cli::seat::parse_seat;
use crate::fence::{FenceAgent, Volatile, fence_param};
use crate::setup::{Fence, Options, Pretence};
use crate::sys::root::Root;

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
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Take part in elections, and serve at this address.
    ///
    /// All other hosts must reach this host by it. Choose a port below 512, because other users and
    /// the NFS client do not take these.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_server_addr)]
    server_addr: Option<SocketAddr>,
    /// What stops earlier leaders: agent:PROGRAM, script:PROGRAM, scsi, scsi:volatile or lease.
    ///
    /// Required for a voter, unless the volume has no fence. May be repeated.
    #[arg(long, help_heading = help::FENCING, value_name = "HOW", value_parser = parse_fence)]
    fence: Vec<Fence>,
    /// The seat of this host on a volume from `format --no-fence`: 1 or 2.
    ///
    /// Only the two hosts with a seat lead there, and further voters only vote. The first host that
    /// names a seat keeps it, with its --server-addr. `ostrakon seat` gives it to another.
    #[arg(long, help_heading = help::FENCING, value_name = "N", requires = "server_addr", value_parser = parse_seat)]
    seat: Option<SeatNumber>,
    /// The file or block device with this host's copy of the store, after `ostrakon mirror`.
    ///
    /// DEVICE is then the witness. A missing file is made, and the other host fills it.
    #[arg(long, value_name = "FILE", requires = "seat")]
    copy: Option<PathBuf>,
    /// Where the other copy reaches this one [default: the port above --server-addr]
    #[arg(long, value_name = "IP:PORT", requires = "copy", value_parser = parse_server_addr)]
    copy_addr: Option<SocketAddr>,
    /// Plug of this host at its power switch or hypervisor.
    ///
    /// Some agents need it: NAME, plug=NAME, port=NAME or nodename=NAME, at most 40 bytes.
    /// Everything else that an agent needs belongs in the --fence-map of the other hosts.
    #[arg(long, help_heading = help::FENCING, value_name = "STR", value_parser = fence_param)]
    fence_param: Option<FenceParam>,
    /// File with parameters of fence agents for each host.
    ///
    /// Other users must not be able to read it. Each line is a server address, a rid or param:TEXT,
    /// followed by key=value pairs. The first line that matches counts. The pairs of * apply to
    /// every host.
    #[arg(long, help_heading = help::FENCING, value_name = "FILE")]
    fence_map: Option<PathBuf>,
    /// Longest time for a fence, all agents together [default: what they need, at least 30000]
    ///
    /// After that this leader gives up and lets another one try.
    #[arg(long, help_heading = help::FENCING, value_name = "MS", value_parser = milliseconds(100))]
    fence_timeout_ms: Option<u64>,
    /// How long this mount may act as leader after one look at the device
    #[arg(long, help_heading = help::FENCING, value_name = "MS", default_value_t = 2_500, value_parser = milliseconds(200))]
    lease_ms: u64,
    /// Watchdog device, such as /dev/watchdog0, for --fence lease.
    ///
    /// It resets this host if the host freezes while it leads, and also if ostrakon is killed.
    /// Other hosts wait for the lease and then for the reset. The kernel needs the parameter
    /// watchdog.stop_on_reboot=0. Test the reset once on each host, as docs/lease-and-watchdog.md
    /// shows.
    #[arg(long, help_heading = help::FENCING, value_name = "DEVICE")]
    watchdog: Option<PathBuf>,
    /// Use a file in place of the watchdog, with this time-out
    #[arg(long, value_name = "MS", hide = true, requires = "watchdog")]
    watchdog_pretend_ms: Option<u64>,
    /// Longest time of a write, the same on all hosts.
    ///
    /// An I/O that takes longer has failed.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 4_000, value_parser = milliseconds(50))]
    io_timeout_ms: u64,
    /// Silence after which a peer counts as disconnected. With --seat the default is 1500.
    ///
    /// Plain clients get more time if there are thousands of them. A leader may be fenced if it
    /// stands still for 1.2 s plus an eighth of this time.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 3_000, value_parser = milliseconds(100))]
    #[arg(default_value_if("seat", ArgPredicate::IsPresent, "1500"))]
    silence_ms: u64,
    /// How long a server waits for absent clients before it evicts them.
    ///
    /// It waits at least --silence-ms plus 1 s, and adds 5 ms for each client.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 10_000, value_parser = milliseconds(100))]
    recovery_ms: u64,
    /// Longest time to leave the cluster.
    ///
    /// Leaving can take long if clients stay, or if there are too few voters to elect a server.
    /// After this time the mount ends without an answer, and the next server removes its record. A
    /// leader then has as long again to stop its server. If it needs longer, it may be fenced.
    /// Choose less than the time after which your service manager kills a process.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 25_000, value_parser = milliseconds(1))]
    unmount_timeout_ms: u64,
    /// Shell command to run when this mount begins to serve.
    ///
    /// If the command fails, another host takes over. The next leader waits until --on-deposed has
    /// ended, this host is fenced, or its lease is over. Sets OSTRAKON_TERM, OSTRAKON_RID,
    /// OSTRAKON_SERVER_RID, OSTRAKON_SERVER_ADDR, OSTRAKON_VOLUME and OSTRAKON_HOOK. Needs
    /// --on-deposed, and with --fence lease also --watchdog.
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND", requires = "server_addr")]
    on_elected: Option<String>,
    /// Shell command to run when this mount no longer leads.
    ///
    /// If the command fails, this host has not stopped cleanly: the next leader fences it, or waits
    /// until its lease has ended. If ostrakon was killed, its next mount on this host runs the
    /// command first, or --watchdog resets the host. With --fence lease and no --watchdog, the
    /// command may then never run.
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND", requires = "server_addr")]
    on_deposed: Option<String>,
    /// Shell command to run whenever this mount connects to a server, also to its own
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND")]
    on_connected: Option<String>,
    /// Each shared disk that the service writes to, or "none".
    ///
    /// May be repeated, and must then name all of them. Before the start and after the end,
    /// ostrakon checks that these disks have no request under way, and are not in use. --fence scsi
    /// reserves them. If the volume is a block device, a program or --on-elected needs this option
    /// or --filesystem, except with a lease alone. On an image file without either option, ostrakon
    /// waits for every disk of this host.
    #[arg(long, value_name = "DEVICE", requires = "server_addr")]
    disk: Vec<PathBuf>,
    /// An address that a leader must reach by ping, such as the gateway.
    ///
    /// A leader that gets no answer hands over to a host that gets one. This finds a cut that leaves
    /// the link up, as behind a virtual switch. Name the same address on all hosts, and none of a
    /// voter. May be repeated, and each address must then answer.
    #[arg(long, value_name = "IP", requires = "server_addr", value_delimiter = ',', value_parser = parse_must_reach)]
    must_reach: Vec<IpAddr>,
    /// Keep this file up to date with metrics for Prometheus
    #[arg(long, help_heading = help::OUTPUT, value_name = "FILE")]
    metrics_file: Option<PathBuf>,
    /// Print events as JSON, one object a line.
    ///
    /// Each has event, rid, at_ms and, where they apply, term and server_addr.
    #[arg(long, help_heading = help::OUTPUT)]
    json: bool,
    /// Make each disk operation take this much longer
    #[arg(long, value_name = "MS", default_value_t = 0, hide = true)]
    io_delay_ms: u64,
    /// Read what sysfs says of the device from this folder
    #[arg(long, value_name = "FOLDER", hide = true)]
    pretend_sysfs: Option<PathBuf>,
    /// Make each disk operation hang while this file exists. If its text is "writes", only writes
    /// hang. If it is "one write", only the next write hangs
    #[arg(long, value_name = "FILE", hide = true)]
    io_stall_file: Option<PathBuf>,
    /// The same for the copy
    #[arg(long, value_name = "FILE", hide = true, requires = "copy")]
    copy_stall_file: Option<PathBuf>,
}

pub(super) fn parse_server_addr(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "expected an IP address and a port, as in 10.0.0.1:340 or [fd00::1]:340; host names are not accepted"
            .to_owned()
    })
}

fn parse_must_reach(text: &str) -> Result<IpAddr, String> {
    let Ok(ip) = text.trim().parse().map(|ip: IpAddr| ip.to_canonical()) else {
        return Err(
            "expected an IP address without a port, as in 10.0.0.254; host names are not accepted".to_owned(),
        );
    };
    let is_for_many = match ip {
        IpAddr::V4(ip) => ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    match is_for_many || ip.is_unspecified() || ip.is_multicast() {
        true => Err(
            "expected the address of one machine that is not link-local, such as the gateway's".to_owned(),
        ),
        false => Ok(ip),
    }
}

fn parse_fence(text: &str) -> Result<Fence, String> {
    match text {
        "lease" => Ok(Fence::Lease),
        "scsi" => Ok(Fence::Scsi(Volatile::Refused)),
        "scsi:volatile" => Ok(Fence::Scsi(Volatile::Accepted)),
        _ if !text.contains(':') || text.starts_with("scsi:") => {
            Err("expected agent:PROGRAM, script:PROGRAM, scsi, scsi:volatile or lease".to_owned())
        }
        _ => parse_agent(text).map(Fence::Agent),
    }
}

/// Parses a fence agent or a script.
pub(super) fn parse_agent(text: &str) -> Result<FenceAgent, String> {
    match text.split_once(':') {
        Some(("agent", command_line)) => FenceAgent::parse(command_line),
        Some(("script", command_line)) => FenceAgent::parse_script(command_line),
        _ => Err("expected agent:PROGRAM or script:PROGRAM".to_owned()),
    }
}

pub(super) fn milliseconds(least: u64) -> clap::builder::RangedU64ValueParser<u64> {
    // At most a day. A longer time is a typing error, and days are far from any overflow.
    clap::value_parser!(u64).range(least..=86_400_000)
}

impl Args {
    pub(super) fn options(&self) -> Options {
        let ms = Duration::from_millis;
        let disks = self.disk.iter().filter(|disk| disk.as_os_str() != "none");
        Options {
            device: self.device.clone(),
            server_addr: self.server_addr,
            must_reach: self.must_reach.clone(),
            fences: self.fence.clone(),
            seat: self.seat,
            copy: self.copy.clone(),
            named_copy_addr: self.copy_addr,
            lacks_fence: false,
            fence_param: self.fence_param,
            fence_map: self.fence_map.clone(),
            fence_timeout: self.fence_timeout_ms.map(ms),
            lease_time: ms(self.lease_ms),
            watchdog: self.watchdog.clone(),
            io_timeout: ms(self.io_timeout_ms),
            silence: ms(self.silence_ms),
            recovery: ms(self.recovery_ms),
            unmount_timeout: ms(self.unmount_timeout_ms),
            on_elected: self.on_elected.clone(),
            on_deposed: self.on_deposed.clone(),
            on_connected: self.on_connected.clone(),
            named_disks: (!self.disk.is_empty()).then(|| disks.cloned().collect()),
            metrics_file: self.metrics_file.clone(),
            events_file: None,
            json: self.json,
            service: None,
            root: Root::default(),
            pretence: Pretence {
                watchdog_timeout: self.watchdog_pretend_ms.map(ms),
                io_delay: std::time::Duration::from_millis(self.io_delay_ms),
                io_stall_file: self.io_stall_file.clone(),
                copy_stall_file: self.copy_stall_file.clone(),
                sysfs: self.pretend_sysfs.clone(),
            },
        }
    }
}

#[cfg(test)]
#[path = "mount_args_tests.rs"]
mod tests;
