//! Preflight checks of the host as a whole: its address, machine ID and watchdog, whether it
//! can be paused or suspended, and whether its fence agents depend on DNS or expose passwords.

use std::net::Ipv4Addr;
use std::path::Path;

use ostrakon_core::HostId;
use ostrakon_fence::{Chain, FenceAgent, longest_stall};
use ostrakon_linux_shim::machine::host_id_from;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::inspect::name;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::RuntimeDir;

use crate::setup::{Findings, Hazard, Options, Setup, Topic};

/// The kernel's NFS client takes no port below this one.
const SAFE_PORTS_END: u16 = 512;

/// systemd's sleep modes, each with its key in sleep.conf.
const SLEEP_MODES: [(&str, &str); 4] = [
    ("suspend", "AllowSuspend"),
    ("hibernate", "AllowHibernation"),
    ("hybrid-sleep", "AllowHybridSleep"),
    ("suspend-then-hibernate", "AllowSuspendThenHibernate"),
];

/// Agents that give ipmitool the password as an argument.
const IPMI_AGENTS: [&str; 7] = [
    "fence_ipmilan",
    "fence_ipmilanplus",
    "fence_idrac",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
];

/// Name prefixes of the other agents for physical machines.
const HARDWARE_AGENTS: [&str; 6] = [
    "fence_redfish",
    "fence_ilo",
    "fence_drac",
    "fence_apc",
    "fence_eaton",
    "fence_wti",
];

pub(super) fn network(options: &Options, findings: &mut Findings) {
    let Some(addr) = options.server_addr else { return };
    let mut about = findings.about(Topic::Port);
    if addr.ip().is_loopback() && options.is_on_image() {
        return;
    }

    if addr.ip().is_loopback() {
        about.on("server-addr").warn(
            format!("--server-addr {addr}: no other host can reach this address"),
            "Choose another address from the output of `ip address`",
        );
    }
    if addr.port() >= SAFE_PORTS_END {
        about.on("server-addr").warn(
            format!("--server-addr {addr}: another user or the NFS client could take this port first"),
            format!("Choose a port below {SAFE_PORTS_END}, such as 340"),
        );
    }
}

pub(super) fn identity(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let mut about = findings.about(Topic::Machine);
    if host_id_from(&root.path("/etc/machine-id")) == HostId(0) {
        about.warn(
            "/etc/machine-id contains no ID, so after a reboot this host cannot recognize that a former \
             leader ran here",
            "Run `systemd-machine-id-setup`",
        );
    }

    if let Some(sandbox) = root.boot_id_faker() {
        about.hazard(
            Hazard::FakeBootId,
            format!(
                "{sandbox} generates artificial boot IDs, so a restart of this container looks like a reboot"
            ),
            "Run the voter outside the container",
        );
    }

    let locks = RuntimeDir::default_dir().path().join("ostrakon");
    let mounts = root.mounts();
    let mount = mounts.holding(&locks);
    if root.is_container() && !mount.is_some_and(|mount| mount.path == locks && mount.kind == "tmpfs") {
        // The locks are certainly private only on the container's own `/` or `/run`: any other mount may
        // come from the host. Even then, only a seat holder on a shared disk is at risk. With a fence,
        // private locks only cause a needless one, and a replica has a lock of its own.
        let is_private = mount.is_some_and(|mount| ["/", "/run"].map(Path::new).contains(&&*mount.path));
        about.hazard_if(
            is_private && options.seat.is_some() && options.replica.is_none(),
            Hazard::PrivateLocks,
            if options.lacks_fence {
                "this container has a private lock directory, so after a restart the node cannot \
                    wait for its earlier hung writes"
            } else {
                "this container has a private lock directory, so every restart of a leader \
                    triggers a fence"
            },
            format!(
                "Start the container with `--init --volume /run/ostrakon:{}`",
                locks.display()
            ),
        );
    }
}

/// The kind of this virtual machine, by the names of systemd-detect-virt(1).
pub(super) fn hypervisor(root: &Root) -> Option<String> {
    // It also fails on a physical host. If it has failed for another reason, the kernel's signs decide.
    if let Ok(answer) = root.query_briefly("systemd-detect-virt", &["--vm"]) {
        return Some(answer.0);
    }

    let has_flag = root
        .text("/proc/cpuinfo")
        .split_whitespace()
        .any(|flag| flag == "hypervisor");
    // Only x86 has that flag.
    let is_guest = has_flag
        || root.has("/proc/device-tree/hypervisor")
        || root.text("/sys/class/dmi/id/sys_vendor") == "QEMU";
    is_guest.then(|| "unknown kind".to_owned())
}

pub(super) fn virtualization(options: &Options, findings: &mut Findings) {
    let mut about = findings.about(Topic::VirtualMachine);
    let Some(kind) = hypervisor(&options.root) else {
        return about.good("this host shows no sign of a hypervisor");
    };

    let examples = match &*kind {
        "kvm" | "qemu" => ", such as fence_virsh or fence_pve",
        "vmware" => ", such as fence_vmware_rest",
        "amazon" => ", fence_aws",
        "google" => ", fence_gce",
        "oracle" => ", fence_vbox",
        _ => "",
    };
    let this = format!("this host is a virtual machine ({kind})");
    let agent = format!("the hypervisor's fence agent{examples}");

    if options.lease().is_some() {
        about.on_value("fence", "lease").hazard(
            Hazard::VirtualMachine,
            format!("--fence lease: {this}, and a pause stops its clock and its watchdog. Two hosts could then write"),
            format!("Replace the lease with {agent}"),
        );
    }

    let is_on_fabric = |disk: &BlockDevice| !longest_stall(disk).is_zero();
    if options.is_scsi() && super::bottom_disks(options).iter().any(is_on_fabric) {
        about.on("fence").hazard(
            Hazard::VirtualMachine,
            format!(
                "--fence scsi: {this}, and a pause can delay an NVMe over Fabrics write until after a fence"
            ),
            format!("Use {agent}"),
        );
    } else if options.is_scsi() && !super::has_iscsi(options) {
        about.on("fence").warn(
            format!(
                "--fence scsi: {this}, and may share its initiator with other guests, or be paused \
                during a write"
            ),
            format!("Log in with iSCSI from inside the guest, or use {agent}"),
        );
    }

    for each in options.agents().iter().filter(|each| is_for_hardware(each)) {
        about.warn(
            format!(
                "{each} controls the power of physical hosts, but {this}, and may migrate to another \
                 physical host"
            ),
            format!("Unless the BMC is virtual too, use {agent}"),
        );
    }

    about.otherwise(if options.lacks_fence {
        format!("{this}, and seats do not rely on its clock")
    } else {
        format!("{this}, and its fencing method does not rely on its clock")
    });
}

fn is_for_hardware(agent: &FenceAgent) -> bool {
    let mut prefixes = IPMI_AGENTS.iter().chain(&HARDWARE_AGENTS);
    prefixes.any(|prefix| agent.name().starts_with(prefix))
}

/// Checks that this host cannot be suspended, and then resume as a second leader.
pub(super) fn sleep(options: &Options, findings: &mut Findings) {
    let root = &options.root;
    let can_sleep = root.has("/run/systemd/system") && !root.text("/sys/power/state").is_empty();
    if !can_sleep || options.is_scsi() || options.lacks_fence {
        return;
    }

    let mut about = findings.about(Topic::Machine);
    match forbids_sleep(root) {
        Ok(true) => {}
        // A container's systemd does not know the settings of its host.
        Ok(false) => about.hazard_if(
            !root.has("/run/systemd/container"),
            Hazard::Suspend,
            "this host may be suspended, and would resume as a second leader",
            "Run `systemctl mask sleep.target`",
        ),
        Err(why) => about.unanswered(Hazard::Suspend, "whether this host may be suspended", &why),
    }
}

fn forbids_sleep(root: &Root) -> Result<bool, String> {
    let is_masked = |unit: &str| {
        let shown = root.query_briefly("systemctl", &["show", "--property=LoadState", "--", unit])?;
        Ok::<_, String>(shown.value("LoadState") == "masked")
    };
    if is_masked("sleep.target")? {
        return Ok(true);
    }

    // systemd prints its files in the order in which they apply.
    let settings = root.query_briefly("systemd-analyze", &["cat-config", "systemd/sleep.conf"])?;
    let is_off = |key| {
        let value = settings.values(key).last()?.to_ascii_lowercase();
        Some(["no", "n", "false", "f", "off", "0"].contains(&&*value))
    };

    for (index, (mode, key)) in SLEEP_MODES.into_iter().enumerate() {
        // Unless it is set, a combined mode is off with either of the two basic ones.
        let is_implied = index >= 2
            && SLEEP_MODES[..2]
                .iter()
                .any(|(_, basic)| is_off(basic) == Some(true));
        if !is_off(key).unwrap_or(is_implied)
            && !is_masked(&format!("{mode}.target"))?
            && !is_masked(&format!("systemd-{mode}.service"))?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn watchdog(options: &Options, findings: &mut Findings) {
    let Some(path) = &options.watchdog else { return };
    let root = &options.root;
    let mut about = findings.about(Topic::Watchdog);
    // `/dev/watchdog`, which is also systemd's default, is an alias of the first watchdog.
    let device = |path: &Path| match name(path) {
        name if name.is_empty() || name == "watchdog" => "watchdog0".to_owned(),
        name => name,
    };

    let properties = "--property=WatchdogDevice,RuntimeWatchdogUSec,RebootWatchdogUSec,KExecWatchdogUSec";
    let shown = root.query_briefly("systemctl", &["show", properties]);
    if let Err(why) = &shown
        && root.has("/run/systemd/system")
    {
        about.unanswered(Hazard::SharedWatchdog, "whether systemd uses the watchdog", why);
    }

    let shown = shown.unwrap_or_default();
    let is_on = |key| !["", "0"].contains(&shown.value(key));
    if device(shown.value("WatchdogDevice").as_ref()) == device(path)
        && (is_on("RuntimeWatchdogUSec") || is_on("RebootWatchdogUSec") || is_on("KExecWatchdogUSec"))
    {
        about.hazard(
            Hazard::SharedWatchdog,
            format!(
                "systemd may keep feeding the watchdog {}, which would prevent a reset",
                path.display()
            ),
            "Set RuntimeWatchdogSec, RebootWatchdogSec and KExecWatchdogSec to off in /etc/systemd/system.conf, \
             and run `systemctl daemon-reexec`",
        );
    }

    if name(path) == "watchdog" && root.has("/sys/module/ipmi_watchdog") {
        // Every other driver registers a numbered device too, so without one this must be ipmi_watchdog.
        about.hazard_if(
            !root.has("/sys/class/watchdog/watchdog0"),
            Hazard::WeakWatchdog,
            format!(
                "{} may belong to ipmi_watchdog, which is disarmed during a reboot",
                path.display()
            ),
            "Use another watchdog, such as /dev/watchdog0",
        );
    }

    if root.text(format!("/sys/class/watchdog/{}/identity", device(path))) == "Software Watchdog" {
        about.hazard(
            Hazard::WeakWatchdog,
            "softdog does not reset a host whose kernel is frozen",
            "Use a hardware watchdog, or a fence agent without a lease",
        );
    }
}

/// Warns if a fence device can only be reached through DNS.
pub(super) fn name_service(setup: &Setup, findings: &mut Findings) {
    let agents = setup.options.agents();
    let hosts = setup.options.root.text("/etc/hosts");
    let known = hosts
        .lines()
        .flat_map(|line| line.split('#').take(1))
        .flat_map(str::split_whitespace);

    for device in Chain::new(&agents, setup.map.as_ref()).devices() {
        let is_address = device.contains(':') || device.parse::<Ipv4Addr>().is_ok();
        if !is_address && !known.clone().any(|name| name.eq_ignore_ascii_case(&device)) {
            findings.about(Topic::FenceMap).warn(
                format!("the fence device {device} is unreachable whenever DNS is down"),
                "Set ip= to its IP address, or add the name to /etc/hosts on all hosts",
            );
        }
    }
}

pub(super) fn passwords(options: &Options, findings: &mut Findings) {
    let agents = options.agents();
    let Some(agent) = agents.iter().find(|agent| IPMI_AGENTS.contains(&agent.name())) else {
        return;
    };

    let hiding = ["1", "2", "noaccess", "invisible", "ptraceable"].map(|how| format!("hidepid={how}"));
    if !options
        .root
        .mounts()
        .iter()
        .any(|mount| mount.path == Path::new("/proc") && hiding.iter().any(|how| mount.filesystem_has(how)))
    {
        findings.about(Topic::FenceAgent).warn(
            format!("{agent} exposes its password to all users of this host"),
            "If other people use this host, mount /proc with hidepid=invisible, or use fence_redfish",
        );
    }
}
