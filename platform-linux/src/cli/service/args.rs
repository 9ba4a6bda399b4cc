//! The options of `ostrakon run` that describe a service, and the checks of their combinations.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ostrakon_core::platform::time;

use super::file::ServiceFile;
use crate::cli::mount_args::milliseconds;
use crate::placement::Policy;
use crate::program::service::{Address, Filesystem, Health, Launch, Ocf, Ready, STOP_UNIT, Service, User};
use crate::program::{OnExit, StopSignal, find_program};
use crate::runtime::RuntimeDir;

/// Longest name of a host, as in DNS.
const NODE_BYTES_MAX: usize = 63;

#[derive(clap::Args, Debug)]
#[group(skip)]
#[command(next_help_heading = "The service")]
pub(in crate::cli) struct Args {
    /// Mount this filesystem before PROGRAM starts. Only the service sees the mount. The device
    /// counts as a --disk. May be repeated
    #[arg(long, value_name = "DEVICE=DIRECTORY[,type=TYPE][,OPTION...]")]
    pub(in crate::cli) filesystem: Vec<Filesystem>,
    /// Add this address after the filesystems, and announce it. If the interface loses its link,
    /// another host takes over. May be repeated
    #[arg(long, value_name = "IP/PREFIX@NIC")]
    address: Vec<Address>,
    /// Start, monitor and stop this OCF resource agent in place of PROGRAM
    #[arg(long, value_name = "PROVIDER:AGENT")]
    ocf: Option<Ocf>,
    /// A parameter of the agent. May be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "ocf", value_parser = parse_parameter)]
    ocf_parameter: Vec<(String, String)>,
    /// Promise that the agent starts its processes itself, as pgsql does. It must not ask a daemon
    /// of the host, such as systemd, docker or libvirt, and must not set up anything in the kernel
    #[arg(long, requires = "ocf")]
    ocf_contained: bool,
    /// Start, monitor and stop this systemd unit in place of PROGRAM. The unit runs outside the
    /// namespaces of the service, so the host mounts the filesystems. Needs a fence agent or a
    /// watchdog
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Run PROGRAM and --check as this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The sign that the service is ready
    #[arg(long, value_enum, value_name = "SIGN", default_value = "check")]
    ready: Ready,
    /// A service that is not ready after this time has failed. Leave time for its crash recovery
    #[arg(long, value_name = "MS", default_value_t = ms(Health::default().ready_time), value_parser = milliseconds(1))]
    ready_timeout_ms: u64,
    /// Run this command with the shell, again and again, beside PROGRAM. It must succeed while the
    /// service works
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Pause between two checks. These also fail the service if an error has made a --filesystem read-only
    #[arg(long, value_name = "MS", default_value_t = ms(Health::default().interval), value_parser = milliseconds(10))]
    check_interval_ms: u64,
    /// A check that takes longer has failed
    #[arg(long, value_name = "MS", default_value_t = ms(Health::default().check_time), value_parser = milliseconds(10))]
    check_timeout_ms: u64,
    /// After this many failed checks in a row, the service has failed
    #[arg(long, value_name = "N", default_value_t = Health::default().fall, value_parser = clap::value_parser!(u32).range(1..))]
    check_fall: u32,
    /// The action after a failure. The service fails if PROGRAM ends by itself, with any exit code. It
    /// also fails if its checks fail
    #[arg(long, value_enum, value_name = "POLICY", default_value = "resign")]
    pub(in crate::cli) on_exit: OnExit,
    /// After this many failures, this host does not run the service any more. 0 means no limit. The
    /// default with a service file is 3
    #[arg(long, value_name = "N", default_value_t = 0)]
    failure_limit: u32,
    /// This host forgets its failures when the service has neither failed here nor started anywhere for
    /// this long, or at `ostrakon cleanup`
    #[arg(long, value_name = "MS", default_value_t = 600_000, value_parser = milliseconds(1))]
    failure_timeout_ms: u64,
    /// The name of this host, for `ostrakon move` and --preferred-nodes. The default is the host
    /// name without its domain
    #[arg(long, value_name = "NAME", value_parser = parse_node)]
    node: Option<String>,
    /// Hosts that take over before others, the best first. A service that runs does not move back
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_node)]
    preferred_nodes: Vec<String>,
    /// How long PROGRAM may take to end when this host leaves on purpose. If another host is taking
    /// over, PROGRAM has at most 2 s plus --io-timeout-ms, because the new leader then fences this
    /// host
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = milliseconds(0))]
    stop_timeout_ms: u64,
    /// The signal that asks PROGRAM to end
    #[arg(long, value_enum, value_name = "SIGNAL", default_value = "TERM")]
    stop_signal: StopSignal,
    /// The program and its arguments
    #[arg(last = true, num_args = 1.., value_name = "PROGRAM")]
    pub(in crate::cli) command: Vec<OsString>,
}

const fn ms(time: Duration) -> u64 {
    time.as_millis() as u64
}

fn parse_parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) fn parse_node(text: &str) -> Result<String, String> {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match is_plain && (1..=NODE_BYTES_MAX).contains(&text.len()) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "expected 1 to {NODE_BYTES_MAX} letters, digits, dots, dashes or underscores"
        )),
    }
}

/// The name of this host if the operator has given none.
pub(super) fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_string_lossy();
    parse_node(name.split('.').next().unwrap_or_default()).unwrap_or_else(|_| "unnamed".to_owned())
}

impl Args {
    /// The name of the program, if it is known to have a daemon of the host start the service.
    fn daemon_client(&self) -> Option<&str> {
        let name = Path::new(self.command.first()?).file_name()?.to_str()?;
        let is_client = match name {
            "podman" => self.command.iter().any(|word| word == "--remote"),
            "docker" | "docker-compose" | "nerdctl" | "podman-remote" | "systemd-run" | "virsh" => true,
            _ => false,
        };
        is_client.then_some(name)
    }

    /// Checks the options, but not this host. The error says why they cannot work together.
    pub(in crate::cli) fn service(&self) -> Result<Service, String> {
        let launch = match (&self.command[..], &self.ocf, &self.unit) {
            ([_, ..], None, None) => Launch::Exec,
            ([], Some(ocf), None) => Launch::Ocf(ocf.with(self.ocf_parameter.clone(), self.ocf_contained)),
            ([], None, Some(unit)) => Launch::Unit(unit.clone()),
            _ => {
                return Err(
                    "expected exactly one of PROGRAM, --ocf and --unit. In a service file these are exec, \
                            ocf and unit of [program]"
                        .to_owned(),
                );
            }
        };
        if launch != Launch::Exec && self.ready == Ready::Notify {
            return Err(
                "--ready notify: an agent or unit is ready when its start has ended. Leave it out".to_owned(),
            );
        }
        if launch != Launch::Exec && self.user.is_some() {
            return Err("--user: an agent or unit chooses its own user. Leave it out".to_owned());
        }
        if launch.is_open_agent() && !self.filesystem.is_empty() {
            return Err("--filesystem with --ocf: a daemon of the host, such as docker, would not see the filesystem, and \
                        would write to the local disk. If the agent starts its processes itself, write contained = true \
                        in [program], or give --ocf-contained. Otherwise mount with on-elected and on-deposed"
                .to_owned());
        }
        if let Some(client) = self.daemon_client().filter(|_| !self.filesystem.is_empty()) {
            return Err(format!(
                "--filesystem with {client}: its daemon would not see the filesystem, and would write to the local \
                 disk. Start it in a systemd unit, and give --unit. See docs/services.md#containers"
            ));
        }
        let ms = Duration::from_millis;
        Ok(Service {
            filesystems: self.filesystem.clone(),
            addresses: self.address.clone(),
            launch,
            user: None,
            stop_signal: self.stop_signal,
            stop_time: ms(self.stop_timeout_ms),
            health: Health {
                ready: self.ready,
                ready_time: ms(self.ready_timeout_ms),
                check: self.check.clone(),
                interval: ms(self.check_interval_ms),
                check_time: ms(self.check_timeout_ms),
                fall: self.check_fall,
            },
        })
    }

    /// Checks that this host has what the service needs, and looks its user up. If `has_hook`,
    /// --on-elected may make a device, as it does when it activates a volume group.
    pub(in crate::cli) fn look_at_host(&self, service: &mut Service, has_hook: bool) -> Result<(), String> {
        // After a kill, the filesystems of a unit stay mounted until the next leadership of this
        // host.
        let is_left = self.unit.is_some() && RuntimeDir::default_dir().has_hooked();
        for (index, filesystem) in self.filesystem.iter().enumerate() {
            let comes_later = has_hook && !Path::new(&filesystem.device).exists();
            let device = if is_left || comes_later {
                Ok(())
            } else {
                filesystem.check_device()
            };
            let checked = device.and(filesystem.check_directory(&self.filesystem[..index]));
            checked.map_err(|why| format!("--filesystem {filesystem}: {why}"))?;
        }
        for address in &self.address {
            address
                .check()
                .map_err(|why| format!("--address {address}: {why}"))?;
        }
        let find = |name| User::find(name).map_err(|why| format!("--user {name}: {why}"));
        service.user = self.user.as_deref().map(find).transpose()?;
        match &service.launch {
            Launch::Exec => {
                let program = Path::new(&self.command[0]);
                let is_shared = self
                    .filesystem
                    .iter()
                    .any(|shared| program.starts_with(&shared.directory));
                let is_there = is_shared || find_program(program).is_some();
                is_there.then_some(()).ok_or(format!(
                    "{}: no such program, or not executable",
                    program.display()
                ))
            }
            Launch::Ocf(ocf) => find_program(&ocf.path()).map(drop).ok_or(format!(
                "--ocf: there is no agent {}. The package resource-agents has the usual ones",
                ocf.path().display()
            )),
            Launch::Unit(_) if !self.filesystem.is_empty() && has_own_mounts() => Err(
                "--unit with --filesystem: ostrakon has a mount namespace of its own, so the unit would not see the \
                 filesystem. Remove PrivateTmp=, TemporaryFileSystem= and the like from ostrakon's unit"
                    .to_owned(),
            ),
            Launch::Unit(unit) => check_unit(unit, is_left).map_err(|why| format!("--unit {unit}: {why}")),
        }
    }

    pub(in crate::cli) fn policy(&self, file: &ServiceFile) -> Policy {
        Policy {
            file_hash: file.hash,
            node: self.node.clone().unwrap_or_else(host_name),
            preferred: self.preferred_nodes.clone(),
            failure_limit: Some(self.failure_limit).filter(|&limit| limit > 0),
            failure_time: time::Duration::from_millis(self.failure_timeout_ms),
        }
    }
}

/// Whether this process is known to have another mount namespace than systemd.
fn has_own_mounts() -> bool {
    let of = |process| std::fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
    of("self").zip(of("1")).is_some_and(|(own, first)| own != first)
}

/// Checks that only ostrakon starts this unit, and that its stop ends all that it has started.
/// `is_left` says that another mount of this host may have started it.
fn check_unit(unit: &str, is_left: bool) -> Result<(), String> {
    let properties = "--property=Id,LoadState,UnitFileState,KillMode,CollectMode,ConsistsOf,PropagatesStopTo,\
                      Type,ExecStop,ExecStopPost,ActiveState";
    let shown = Command::new("systemctl")
        .args(["show", properties, "--", unit])
        .output();
    let shown = shown.map_err(|error| format!("systemctl cannot be run: {error}"))?;
    if !shown.status.success() {
        return Err(String::from_utf8_lossy(&shown.stderr).trim().to_owned());
    }
    let shown = String::from_utf8_lossy(&shown.stdout);
    let of = |name: &str| {
        let value = shown
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default()
    };
    let parts = [of("ConsistsOf"), of("PropagatesStopTo")].join(" ");
    Err(if of("LoadState") != "loaded" {
        "systemd has no such unit, or has masked it".to_owned()
    } else if of("UnitFileState").starts_with("enabled") {
        format!(
            "systemd starts this unit on every host. Run `systemctl disable --now {unit}`, and remove whatever else enables it"
        )
    } else if !of("Id").ends_with(".service") {
        "expected a service. The stop of another kind of unit does not wait for the processes".to_owned()
    } else if !parts.trim().is_empty() {
        format!(
            "its stop does not wait for its parts ({}), so they could run on two hosts. Name the part that writes",
            parts.trim()
        )
    } else if ["process", "none"].contains(&of("KillMode")) {
        format!(
            "with KillMode={}, processes outlive the stop, and could run on two hosts. Expected control-group or mixed",
            of("KillMode")
        )
    } else if of("Type") == "oneshot" && !of("ExecStop").is_empty() && of("ExecStopPost").is_empty() {
        "systemd skips its ExecStop if the start fails or is interrupted, so its work could run on two hosts. Make that \
         command an ExecStopPost"
            .to_owned()
    } else if of("CollectMode") == "inactive-or-failed" {
        "with CollectMode=inactive-or-failed, systemd forgets that a stop has failed. Remove it".to_owned()
    } else if !is_left && !["inactive", "failed"].contains(&of("ActiveState")) {
        format!(
            "it already runs on this host, so it could run on two hosts. Unless ostrakon has started it, run \
             `systemctl stop {unit}`"
        )
    } else {
        return Ok(());
    })
}

/// The commands for --on-elected and --on-deposed that a unit needs. As hooks, they also run after
/// ostrakon was killed, and their mounts are checked.
pub(in crate::cli) fn unit_hooks(unit: &str, filesystems: &[Filesystem]) -> (String, String) {
    // In a hook, `/proc/self/exe` is the shell.
    let itself = std::env::current_exe().unwrap_or_else(|_| "ostrakon".into());
    let rescue =
        |each: &Filesystem| shell_line(&[&*itself.to_string_lossy(), "rescue-journal", &each.device]);
    let mount = |each: &Filesystem| shell_line(&each.mount_command());
    // A rescue needs a free device, and subvolumes of a btrfs share theirs. So all rescues come first.
    let mounts = filesystems
        .iter()
        .map(rescue)
        .chain(filesystems.iter().map(mount));
    let unmounts = filesystems.iter().rev().map(|filesystem| {
        let directory = shell_line(&[&filesystem.directory]);
        // Killing the users of the filesystem does less harm than the fence that would follow.
        let by_force = format!("{{ fuser -skMm {directory}; sleep 1; umount {directory}; }}");
        // `mountpoint` does not see an XFS that has shut down.
        let is_gone = format!("{{ findmnt -M {directory} >/dev/null; [ $? = 1 ]; }}");
        format!("{{ umount {directory} 2>/dev/null || {is_gone} || {by_force}; }}")
    });
    let all = |first: String, rest: Vec<String>| [vec![first], rest].concat().join(" && ");
    // A unit that was started by hand has the wrong files open.
    let elected = all(shell_line(&["systemctl", "stop", "--", unit]), mounts.collect());
    (
        elected,
        all(shell_line(&["sh", "-c", STOP_UNIT, unit]), unmounts.collect()),
    )
}

/// These words as one command line for the shell.
pub(super) fn shell_line(words: &[impl AsRef<str>]) -> String {
    let quoter = shlex::Quoter::new().allow_nul(true);
    quoter
        .join(words.iter().map(AsRef::as_ref))
        .expect("every character is allowed")
}
