//! A systemd unit as the program of a service. A real systemd runs as PID 1 in its own namespaces.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::fixture::Node;
use ostrakon_harness::fixture::disk_rig::{DiskRig, command};
use ostrakon_harness::processes::{Wrapper, children};
use ostrakon_harness::skipped;

/// Joins the control group `$0`, and makes the namespaces for the script `$1`.
const OUTER: &str =
    "echo $$ >$0/cgroup.procs && exec unshare -pfmnuiC --mount-proc --kill-child sh -ec \"$@\"";

/// Hides everything that systemd could change on this machine, and all units but ours. The unit writes to the
/// directory `$1`, where the disk `$0` must be mounted.
const INNER: &str = r#"
set -f
mount -t tmpfs -o mode=755 none /run && mkdir /run/dev /run/units /run/up /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/up,workdir=/run/work /etc
umount -l /sys && mount -t sysfs -o ro none /sys && mount -t cgroup2 none /sys/fs/cgroup
mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys
cp -a /dev/null /dev/zero /dev/random /dev/urandom $0 /run/dev && mkdir /run/dev/shm
mount --bind /dev/shm /run/dev/shm && mount --rbind /run/dev /dev
for target in sysinit basic shutdown multi-user; do
    printf '[Unit]\nDefaultDependencies=no\n' >/run/units/$target.target
done
printf '[Service]\nExecStartPre=/bin/mountpoint %s\nWorkingDirectory=%s\nExecStart=/bin/sleep 999\n' $1 $1 \
    >/run/units/demo.service
unit() { name=$1; shift; printf '%s\n' "$@" >/run/units/$name.service; }
sleeps='ExecStart=/bin/sleep 999'
unit leaky [Service] KillMode=process "$sleeps"
unit wrapper [Unit] Wants=part.service [Service] Type=oneshot RemainAfterExit=yes ExecStart=/bin/true
unit part [Unit] PartOf=wrapper.service [Service] "$sleeps"
unit compose [Service] Type=oneshot RemainAfterExit=yes ExecStart=/bin/true ExecStop=/bin/true
unit stuck [Service] "$sleeps" ExecStop=/bin/false
unit crashes [Service] "$sleeps" ExecStopPost=/bin/false
unit stubborn [Service] KillMode=mixed SendSIGKILL=no "ExecStart=/bin/sh -c 'sleep 999 & exec sleep 998'" TimeoutStopSec=1
unit mounts [Service] "ExecStartPre=/bin/mount $0 $1" "$sleeps"
ip link set lo up
exec env -i container=other SYSTEMD_UNIT_PATH=/run/units \
    setpriv --bounding-set -sys_time,-sys_module,-sys_boot /lib/systemd/systemd --system --unit=multi-user.target
"#;

/// The reload erases the result of the unit's stop command before ostrakon looks.
const CRASH_AND_RELOAD: &str = "systemctl kill --signal=KILL crashes; \
    until systemctl is-failed crashes; do sleep 0.02; done; systemctl daemon-reload && pkill -o -x ostrakon";

pub(crate) struct Systemd {
    unshare: Child,
    group: String,
}

impl Systemd {
    fn boot(rig: &DiskRig) -> Result<Self, String> {
        let root = command(
            "findmnt",
            &[
                "--noheadings",
                "--first-only",
                "--types",
                "cgroup2",
                "--output",
                "TARGET",
            ],
        )?;
        let group = format!("{root}/ostrakon-{}", rig.disks[0].replace('/', "-"));
        fs::create_dir_all(&group).map_err(|error| format!("{group}: {error}"))?;
        let mut sh = Command::new("sh");
        sh.args(["-c", OUTER, &group, INNER, &rig.disks[0], &rig.path("folder0")]);
        let unshare = sh
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| error.to_string())?;
        let mut systemd = Self { unshare, group };
        let started_at = Instant::now();
        while !systemd.succeeds("systemctl is-system-running") {
            if systemd.unshare.try_wait().is_ok_and(|ended| ended.is_some())
                || started_at.elapsed().as_secs() > 20
            {
                return Err("it does not start".to_owned());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(systemd)
    }

    /// `None` until the namespaces exist.
    pub(crate) fn inside(&self) -> Option<Command> {
        let first = children(self.unshare.id()).pop()?.as_raw_nonzero().to_string();
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--all", "--target", &first]);
        Some(nsenter)
    }

    /// Runs a unit under ostrakon.
    fn run(&self, rig: &DiskRig, more: &[&str]) -> Node {
        let options = "run IMAGE --json --server-addr=127.0.0.1:340 --fence=agent:false --io-timeout-ms=300";
        let inner = rig
            .fixture
            .command(&[&options.split(' ').collect::<Vec<_>>(), more].concat());
        let mut outer = self.inside().unwrap();
        // Commands write to the same stream as the events.
        let only_events = r#"exec 3>&2; exec "$@" 2> >(exec grep --line-buffered '^{' >&3)"#;
        outer.args(["bash", "-c", only_events, "bash"]);
        outer.wrap(&inner);
        Node::start_run(outer)
    }

    pub(crate) fn succeeds(&self, line: &str) -> bool {
        let run = |mut inside: Command| inside.args(["sh", "-c", line]).output();
        self.inside()
            .is_some_and(|inside| run(inside).is_ok_and(|output| output.status.success()))
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        let _ = self.unshare.kill();
        let _ = self.unshare.wait();
        let remove = || {
            command(
                "find",
                &[&self.group, "-depth", "-type", "d", "-exec", "rmdir", "{}", "+"],
            )
        };
        // A group can be removed when its last process has ended.
        (0..100).find(|_| {
            remove()
                .inspect_err(|_| std::thread::sleep(Duration::from_millis(20)))
                .is_ok()
        });
    }
}

pub(crate) fn booted() -> Option<(DiskRig, Systemd)> {
    let rig = DiskRig::new("a systemd unit")?;
    let systemd = Systemd::boot(&rig)
        .inspect_err(|why| skipped::note("a systemd unit", &format!("no systemd of its own: {why}")));
    Some((rig, systemd.ok()?))
}

#[test]
#[ignore = "needs root"]
fn rejects_unit_whose_stop_leaves_writers_running() {
    let Some((_rig, systemd)) = booted() else { return };
    for (unit, words) in [
        ("basic.target", "expected a service"),
        ("wrapper", "part.service"),
        ("leaky", "KillMode=process"),
        ("compose", "skips its ExecStop"),
    ] {
        let check = format!(
            "{} check IMAGE --server-addr=127.0.0.1:340 --fence=agent:false --unit={unit}",
            binary_under_test().display()
        );
        assert!(
            systemd.succeeds(&format!("{check} 2>&1 | grep '{words}'")),
            "{unit}"
        );
    }
}

/// On a host that does not lead, nothing would stop it.
#[test]
#[ignore = "needs root"]
fn unit_that_already_runs_is_rejected() {
    let Some((_rig, systemd)) = booted() else { return };
    assert!(systemd.succeeds("systemctl start part"));
    assert!(systemd.succeeds(&format!(
        "{} run IMAGE --server-addr=127.0.0.1:340 --fence=agent:false --unit=part 2>&1 | grep 'systemctl stop part'",
        binary_under_test().display()
    )));
}

/// `systemctl stop` succeeds in all cases.
#[test]
#[ignore = "needs root"]
fn failed_stop_command_or_leftover_process_prevents_clean_stop() {
    for (unit, end) in [
        ("--unit=stuck", "pkill -o -x ostrakon"),
        ("--unit=stubborn", "pkill -o -x ostrakon"),
        (
            "--unit=crashes",
            "systemctl kill --signal=KILL crashes && pkill -o -x ostrakon",
        ),
        ("--unit=crashes", CRASH_AND_RELOAD),
    ] {
        let Some((rig, systemd)) = booted() else { return };
        let mut host = systemd.run(&rig, &[unit]);
        host.wait("program_ready");
        assert!(systemd.succeeds(end));
        assert_eq!(host.wait_exit().code(), Some(5), "{unit}");
    }
}

#[test]
#[ignore = "needs root"]
fn disk_left_in_use_by_unit_prevents_clean_stop_across_restart() {
    let Some((rig, systemd)) = booted() else { return };
    let options = ["--unit=mounts", "--disk", &rig.disks[0]];
    let dir = rig.path("folder0");
    let mut host = systemd.run(&rig, &options);
    host.wait("program_ready");
    // No mount table shows the filesystem any more.
    assert!(systemd.succeeds(&format!(
        "cd {dir}; sleep 999 >/dev/null 2>&1 & cd /; umount --lazy {dir}"
    )));
    assert!(systemd.succeeds("pkill -o -x ostrakon"));
    assert_eq!(host.wait_exit().code(), Some(5));
    let mut again = systemd.run(&rig, &options);
    let report = again.wait("fence_report").to_string();
    assert!(report.contains("is still in use"), "{report}");
}

#[test]
#[ignore = "needs root"]
fn unit_stops_when_its_filesystem_is_unmounted() {
    let Some((rig, systemd)) = booted() else { return };
    let dir = rig.path("folder0");
    let filesystem = format!("--filesystem={}={dir}", rig.disks[0]);
    let mut host = systemd.run(&rig, &["--unit=part", &filesystem, "--on-exit=restart"]);
    host.wait("program_ready");
    assert!(systemd.succeeds(&format!("! umount {dir} && umount --lazy {dir}")));
    // The second failure is the next start. A check may also report that the unit is gone.
    for _ in 0..2 {
        while !host
            .wait("service_failed")
            .to_string()
            .contains("no longer mounted")
        {}
        assert!(systemd.succeeds("! systemctl is-active part"));
    }
    assert!(systemd.succeeds("pkill -o -x ostrakon"));
    host.wait_exit();
}

#[test]
#[ignore = "needs root"]
fn unit_stops_with_leadership_even_after_kill() {
    let Some((rig, systemd)) = booted() else { return };
    let start = || {
        let filesystem = format!("--filesystem={}={}", rig.disks[0], rig.path("folder0"));
        let mut host = systemd.run(&rig, &["--unit=demo", "--check-interval-ms=50", &filesystem]);
        host.wait("program_ready");
        assert!(systemd.succeeds("systemctl is-active demo"));
        host
    };
    let sandboxed = format!(
        "unshare --mount {} check IMAGE --server-addr=127.0.0.1:340 --fence=agent:false --unit=demo --filesystem={}={}",
        binary_under_test().display(),
        rig.disks[0],
        rig.path("folder0")
    );
    assert!(systemd.succeeds(&format!("{sandboxed} 2>&1 | grep 'mount namespace of its own'")));
    let mut killed = start();
    assert!(systemd.succeeds("pkill -KILL -x ostrakon"));
    killed.wait_exit();

    let mut host = start();
    assert!(systemd.succeeds("systemctl stop demo"));
    assert!(
        host.wait("service_failed")
            .to_string()
            .contains("program is not running")
    );
    host.wait("program_ready");
    if systemd.succeeds("command -v fuser") {
        assert!(systemd.succeeds(&format!(
            "cd {}; sleep 999 >/dev/null 2>&1 &",
            rig.path("folder0")
        )));
    }
    assert!(systemd.succeeds("pkill -x ostrakon"));
    assert_eq!(host.wait_exit().code(), Some(0));
    assert!(systemd.succeeds("! systemctl is-active demo"));
    assert!(systemd.succeeds(&format!("! mountpoint {}", rig.path("folder0"))));
}
