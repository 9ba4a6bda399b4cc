//! The arguments of `ostrakon mount`, which `run`, `etcd` and `check` share.
//! Each value is parsed here. `setup` validates their combination, as [`Options`].

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::builder::{ArgPredicate, BoolishValueParser};
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{Duration, FenceParam};
use ostrakon_daemon::setup::{Fence, Hazard, IO_TIMEOUT_DEFAULT, Options, TestDeviceOptions};
use ostrakon_fence::{FenceAgent, Volatile, fence_param};
use ostrakon_mirror::UndoPolicy;
use ostrakon_sys::root::Root;

use crate::help;
use crate::seat::parse_seat;
use crate::size::parse_size;

/// Run a node: join a volume's cluster until stopped.
///
/// With --server-addr the node is a voter: it takes part in an election when no leader is reachable,
/// and serves at that address if it wins. Otherwise it is a plain client.
///
/// SIGTERM, SIGHUP, SIGQUIT or ctrl-c makes the node leave cleanly. After a second signal it exits
/// immediately, and the leader removes its record. If the node itself leads, it then kills its program,
/// whose filesystems lose unsynced data as in a power failure. An evicted node rejoins under a new
/// identity.
///
/// WHO MAY JOIN. The key needed to join is on the device, and in every backup and snapshot of it. Use a
/// firewall to restrict the port of --server-addr to cluster hosts.
///
/// FENCING. To prevent split brain, a new leader makes sure that each former leader (the victim) can no
/// longer write. Programs and hooks also wait for in-flight writes. --fence selects the method, and
/// every voter needs it unless the volume has seats. The option may be repeated; agents are tried in
/// order.
///
/// agent:PROGRAM[,key=value...]: STONITH with a ClusterLabs fence agent (fence_ipmilan, fence_apc,
/// fence_virt, ...). Exit code 0 means that the victim is off; any other code or a timeout causes a
/// retry. The agent receives key=value lines on standard input: action=off, the victim's pairs from
/// --fence-map, the pairs after the program name, and ostrakon_volume, ostrakon_rid, ostrakon_boot and
/// ostrakon_addr. A plug identifies a host at its power switch. It defaults to the victim's
/// --fence-param, or else its address.
///
/// A node never asks an agent to power off its own host. If the victim ran on the same host, even
/// before the last boot, the new leader waits for its writes to finish. agent:'ostrakon fence-kill'
/// kills a local process, for demos.
///
/// script:PROGRAM [ARGS]: your own program. Exit code 0 means that the victim is off. The environment
/// describes the victim: OSTRAKON_VICTIM_RID, _TERM, _ADDR, _IP, _HOST, _BOOT and _PARAM, and
/// OSTRAKON_MAP_KEY for each pair of --fence-map.
///
/// scsi: SCSI or NVMe persistent reservations. Each voter registers a key on every path of the volume
/// and the data disks (--disk, --filesystem). A new leader preempts the victim's key, and the disks
/// then reject that host's writes, even if it was frozen or paused. This needs root and the same disks
/// on all voters; an unsuitable disk is an error. A reservation covers all partitions, so the disk must
/// be dedicated. Disks distinguish hosts but not processes, so each host can run only one node per
/// volume. The fence stops no program: a fenced host may serve stale data until it notices, so scsi
/// does not work with --on-elected or --unit. It cannot be combined with other methods, which could
/// confirm a fence while the disks still accept the victim's writes.
///
/// scsi:volatile: like scsi, but also accepts disks that may forget a fence when the storage restarts:
/// disks without APTPL, and Linux LIO targets. You must then power off all hosts before the storage
/// starts, even after a crash, or risk SPLIT BRAIN. LIO is detected by vendor or WWID. If both were
/// changed, it is accepted and NOT safe.
///
/// lease: time-based self-fencing. The leader writes only within --lease-ms of its last read of the
/// device, and a new leader waits for the victim's lease to expire. This covers crashes and network
/// partitions. It covers a lost disk path if no failed write arrives when the path recovers: see
/// docs/storage.md#how-long-a-write-may-hang. It does NOT cover a process or host that freezes just
/// before a write and resumes after the lease. It does NOT cover a virtual machine that is paused,
/// migrated or restored from a snapshot, because its clock stops too. Use an agent where these can
/// happen: a virtual machine refuses a lease. A voter with only a lease cannot take over from a leader without one.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A configuration name in /etc/ostrakon, a *.toml file, a block device or an image file
    #[arg(value_name = "NAME|DEVICE")]
    device: PathBuf,
    /// Take part in elections, and serve at this address.
    ///
    /// All other hosts must be able to reach this address. Choose a port below 512, because other users and
    /// the NFS client do not bind those ports. A host name is resolved at startup, and must have exactly one
    /// address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_server_addr)]
    server_addr: Option<SocketAddr>,
    /// Fencing method: agent:PROGRAM, script:PROGRAM, scsi, scsi:volatile or lease.
    ///
    /// Required for a voter, unless the volume has no fence. May be repeated.
    #[arg(long, help_heading = help::FENCING, value_name = "HOW", value_parser = parse_fence)]
    fence: Vec<Fence>,
    /// This host's seat (leader slot) on a `format --no-fence` volume: 1 or 2.
    ///
    /// Only the two hosts with a seat can lead; other voters only vote. The first host to use a seat
    /// keeps it, with its --server-addr. `ostrakon seat` reassigns it.
    #[arg(long, help_heading = help::FENCING, value_name = "N", requires = "server_addr", value_parser = parse_seat)]
    seat: Option<SeatNumber>,
    /// The file or block device with this host's replica of the store, after `ostrakon mirror`.
    ///
    /// DEVICE is then the witness. A missing file is created, and resynced from the other host.
    #[arg(long, value_name = "FILE", requires = "seat")]
    copy: Option<PathBuf>,
    /// This host's address for the replication link [default: the --server-addr port plus 1]
    #[arg(long, value_name = "HOST:PORT", requires = "copy", value_parser = parse_server_addr)]
    copy_addr: Option<SocketAddr>,
    /// Make a resync wait while its undo file cannot be written [default: true].
    ///
    /// The store stays degraded meanwhile. With --require-undo=false on both hosts the resync continues, and a
    /// failure of the leader's replica during it can lose all keys.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, requires_if("true", "copy"))]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    require_undo: Option<bool>,
    /// An existing directory for the undo file and the exports of this host's replica.
    ///
    /// They hold keys and values in plain text. By default they are beside a replica file, and in
    /// /var/lib/ostrakon for a block device. An encrypted replica refuses an unencrypted default.
    #[arg(long, value_name = "DIR", requires = "copy")]
    undo_dir: Option<PathBuf>,
    /// Maximum size of the store's page cache while this node leads, from 4M to 8G.
    ///
    /// The default is a 32nd of the host's or container's memory, and at least 30M.
    /// The cache takes that memory gradually, as pages are read or written.
    #[arg(long, value_name = "SIZE", requires = "server_addr", value_parser = parse_store_cache)]
    store_cache: Option<u64>,
    /// This host's plug (outlet or VM name) on its power switch or hypervisor.
    ///
    /// Some agents need it: NAME, plug=NAME, port=NAME or nodename=NAME, at most 40 bytes.
    /// Everything else that an agent needs belongs in the --fence-map of the other hosts.
    #[arg(long, help_heading = help::FENCING, value_name = "STR", value_parser = fence_param)]
    fence_param: Option<FenceParam>,
    /// File with per-host fence agent parameters.
    ///
    /// Other users must not be able to read it. Each line is a server address, a rid or param:TEXT, followed
    /// by key=value pairs. The first matching line is used. Pairs on a * line apply to every host. A map is
    /// limited to 1 MiB and 100 sections, and a line to 100 parameters.
    ///
    /// A parameter is a secret if its name contains password, passwd, passphrase, secret, token, community,
    /// credential, api_key, access_key, auth_key or private_key, or has the word pass, pw, pwd, psk or kg. Case
    /// and separators do not matter. A name that ends with script, file or path is no secret. The password in
    /// a URL always is. Secrets are refused in --fence, and hidden in an agent's output. That covers quoting,
    /// URLs, JSON and Python's escapes, but no other encoding, such as base64.
    #[arg(long, help_heading = help::FENCING, value_name = "FILE")]
    fence_map: Option<PathBuf>,
    /// Timeout for all fence agents together [default: what they declare, at least 30000]
    ///
    /// The candidate then gives up and lets another voter try. The default is the sum over all agents of 1.5
    /// times power_timeout, plus power_wait and delay. Raise it for a slow agent whose metadata declares no
    /// timeouts. ostrakon waits out a host's delay itself, within this time, and gives the agent delay=0. A
    /// script starts at once, and gets the value as OSTRAKON_MAP_DELAY.
    #[arg(long, help_heading = help::FENCING, value_name = "MS", value_parser = milliseconds(100))]
    fence_timeout_ms: Option<u64>,
    /// How long the leader may act after each lease renewal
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
    /// Use a file instead of the watchdog, with this timeout
    #[arg(long, value_name = "MS", hide = true, requires = "watchdog")]
    watchdog_pretend_ms: Option<u64>,
    /// Start despite this known hazard, which can lose data or cause split brain.
    ///
    /// `ostrakon check` names each hazard that it refuses, and docs/hazards.md explains them. `status` keeps
    /// showing an accepted one. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', hide_possible_values = true)]
    accept_hazard: Vec<Hazard>,
    /// Maximum write latency, the same on all hosts [default: 4000, or what the storage needs]
    ///
    /// An I/O that takes longer counts as failed. The default covers the time for which an iSCSI or NVMe
    /// over Fabrics target can still apply a dead host's write. With --fence, a lower value is refused.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", value_parser = milliseconds(50))]
    io_timeout_ms: Option<u64>,
    /// Failure-detection time. With --seat the default is 1500.
    ///
    /// A leader may be fenced if it stalls for 1.2 s plus an eighth of this time. If both it and the
    /// standby have less than 500, a stall of 0.6 times the longer setting is enough. A silent peer is
    /// disconnected after this time, but not before 500 ms, or later with thousands of plain clients.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 3_000, value_parser = milliseconds(20))]
    #[arg(default_value_if("seat", ArgPredicate::IsPresent, "1500"))]
    silence_ms: u64,
    /// How long the leader waits before evicting absent clients.
    ///
    /// It waits at least --silence-ms plus 1 s, and adds 5 ms per client.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 10_000, value_parser = milliseconds(100))]
    recovery_ms: u64,
    /// Timeout for leaving the cluster.
    ///
    /// Leaving can be slow while clients remain, or if there is no quorum. After the timeout the node exits
    /// without confirmation, and the next leader removes its record. A leader gets the same time again to
    /// stop serving, and may be fenced if it takes longer. Set this below your service manager's kill
    /// timeout.
    #[arg(long, help_heading = help::TIMES, value_name = "MS", default_value_t = 25_000, value_parser = milliseconds(1))]
    unmount_timeout_ms: u64,
    /// Shell command to run when this node becomes leader.
    ///
    /// If it fails, another host takes over. The next leader waits until --on-deposed has finished,
    /// this host is fenced, or its lease expires. Sets OSTRAKON_TERM, OSTRAKON_RID,
    /// OSTRAKON_SERVER_RID, OSTRAKON_SERVER_ADDR, OSTRAKON_VOLUME and OSTRAKON_HOOK. Requires
    /// --on-deposed, and with --fence lease also --watchdog.
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND", requires = "server_addr")]
    on_elected: Option<String>,
    /// Shell command to run when this node stops leading.
    ///
    /// If it fails, the stop is unclean: the next leader fences this host or waits for its lease to
    /// expire. If ostrakon was killed, the next node on this host runs the command first, or --watchdog
    /// resets the host. With --fence lease and no --watchdog, the command may then never run.
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND", requires = "server_addr")]
    on_deposed: Option<String>,
    /// Shell command to run whenever this node connects to a leader, including itself
    #[arg(long, help_heading = help::HOOKS, value_name = "COMMAND")]
    on_connected: Option<String>,
    /// Each shared disk that the service writes to, or "none".
    ///
    /// May be repeated, and must list all such disks. Before the service starts and after it stops, ostrakon
    /// checks that these disks have no I/O in flight, and are not in use. --fence scsi reserves them. If the
    /// volume is a block device, a program or --on-elected needs this option or --filesystem, unless it
    /// relies only on a lease. On an image file without either option, ostrakon waits for every disk of this
    /// host.
    #[arg(long, value_name = "DEVICE", requires = "server_addr")]
    disk: Vec<PathBuf>,
    /// Address that the leader must be able to ping, such as the router.
    ///
    /// A leader that gets no reply hands over to a host that does. This detects partitions that leave
    /// the link up, as behind a virtual switch. Use the same address on all hosts, and not a voter's.
    /// If repeated, every address must reply.
    #[arg(long, value_name = "IP", requires = "server_addr", value_delimiter = ',', value_parser = parse_must_reach)]
    must_reach: Vec<IpAddr>,
    /// Write Prometheus metrics to this file
    #[arg(long, help_heading = help::OUTPUT, value_name = "FILE")]
    metrics_file: Option<PathBuf>,
    /// Print events as JSON, one object per line.
    ///
    /// Each object has the fields event, rid, at_ms and, where they apply, term and server_addr.
    #[arg(long, help_heading = help::OUTPUT)]
    json: bool,
    /// Make each disk operation take this much longer
    #[arg(long, value_name = "MS", default_value_t = 0, hide = true)]
    io_delay_ms: u64,
    /// Read the device's sysfs attributes from this directory
    #[arg(long, value_name = "FOLDER", hide = true)]
    pretend_sysfs: Option<PathBuf>,
    /// Make each disk operation hang while this file exists. If its text is "writes", only writes
    /// hang. If it is "one write", only the next write hangs
    #[arg(long, value_name = "FILE", hide = true)]
    io_stall_file: Option<PathBuf>,
    /// Make the replica's disk operations hang while this file exists
    #[arg(long, value_name = "FILE", hide = true, requires = "copy")]
    copy_stall_file: Option<PathBuf>,
}

pub(super) fn parse_server_addr(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        "expected an IP address or host name and a port, as in 10.0.0.1:340, [fd00::1]:340 or db1:340"
            .to_owned()
    })
}

/// The size is capped because a new leader initializes the cache index in its event loop, which must not
/// stall.
fn parse_store_cache(text: &str) -> Result<u64, String> {
    let bytes = Some(parse_size(text)?).filter(|bytes| (4 << 20..=8 << 30).contains(bytes));
    bytes.ok_or_else(|| "expected a size from 4M to 8G, such as 256M".to_owned())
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
    if is_for_many || ip.is_unspecified() || ip.is_multicast() {
        Err("expected a unicast address that is not link-local, such as the router's".to_owned())
    } else {
        Ok(ip)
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
    // At most a day: anything longer is a typo, and the cap keeps time arithmetic far from overflow.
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
            replica: self.copy.clone(),
            named_replica_addr: self.copy_addr,
            undo_policy: if self.require_undo.unwrap_or(true) {
                UndoPolicy::Required
            } else {
                UndoPolicy::Optional
            },
            undo_dir: self.undo_dir.clone(),
            lacks_fence: false,
            fence_param: self.fence_param,
            fence_map: self.fence_map.clone(),
            fence_timeout: self.fence_timeout_ms.map(ms),
            lease_time: ms(self.lease_ms),
            watchdog: self.watchdog.clone(),
            io_timeout: self.io_timeout_ms.map_or(IO_TIMEOUT_DEFAULT, ms),
            has_explicit_io_timeout: self.io_timeout_ms.is_some(),
            accepted_hazards: self.accept_hazard.clone(),
            silence: ms(self.silence_ms),
            recovery: ms(self.recovery_ms),
            unmount_timeout: ms(self.unmount_timeout_ms),
            on_elected: self.on_elected.clone(),
            on_deposed: self.on_deposed.clone(),
            on_connected: self.on_connected.clone(),
            // `--disk none` gives an empty list, which declares that there are no disks.
            named_disks: (!self.disk.is_empty()).then(|| disks.cloned().collect()),
            store_cache_bytes: self.store_cache,
            metrics_file: self.metrics_file.clone(),
            events_file: None,
            json: self.json,
            service: None,
            root: Root::default(),
            managed_directories: Vec::new(),
            hidden_directories: Vec::new(),
            gateway_settings: None,
            client_addr: None,
            test_device: TestDeviceOptions {
                watchdog_timeout: self.watchdog_pretend_ms.map(ms),
                io_delay: std::time::Duration::from_millis(self.io_delay_ms),
                io_stall_file: self.io_stall_file.clone(),
                replica_stall_file: self.copy_stall_file.clone(),
                sysfs: self.pretend_sysfs.clone(),
            },
        }
    }
}

#[cfg(test)]
#[path = "mount_args_tests.rs"]
mod tests;
