//! A systemd unit as the program of a service. A real systemd runs as the first process of its own
//! namespaces.

mod common;

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::Mount;
use common::stage::{Stage, command};
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::processes::children;
use ostrakon_harness::skipped;

/// Joins the control group `$0`, and makes the namespaces for the script `$1`.
const OUTER: &str =
    "echo $$ >$0/cgroup.procs && exec unshare -pfmnuiC --mount-proc --kill-child sh -ec \"$@\"";

/// Hides everything that systemd could change on this machine, and all units but ours. The unit
/// writes to the folder `$1`, where the disk `$0` must be mounted.
const INNER: &str = r#"
mount -t tmpfs -o mode=755 none /run && mkdir /run/dev /run/units /run/up /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/up,workdir=/run/work /etc
umount -l /sys && mount -t sysfs -o ro none /sys && mount -t cgroup2 none /sys/fs/cgroup
mount --bind /proc/sys /proc/sys && mount -o remount,bind,ro /proc/sys
cp -a /dev/null /dev/zero /dev/random /dev/urandom $0 /run/dev && mount --bind /run/dev /dev
for target in sysinit basic shutdown multi-user; do
    printf '[Unit]\nDefaultDependencies=no\n' >/run/units/$target.target
done
printf '[Service]\nExecStartPre=/bin/mountpoint %s\nWorkingDirectory=%s\nExecStart=/bin/sleep 999\n' $1 $1 \
    >/run/units/demo.service
ip link set lo up
exec env -i container=other SYSTEMD_UNIT_PATH=/run/units \
    setpriv --bounding-set -sys_time,-sys_module,-sys_boot /lib/systemd/systemd --system --unit=multi-user.target
"#;

struct Systemd {
    unshare: Child,
    group: String,
}

impl Systemd {
    fn boot(stage: &Stage) -> Result<Self, String> {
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
        let group = format!("{root}/ostrakon-{}", std::process::id());
        fs::create_dir(&group).map_err(|error| format!("{group}: {error}"))?;
        let mut sh = Command::new("sh");
        sh.args([
            "-c",
            OUTER,
            &group,
            INNER,
            &stage.disks[0],
            &stage.path("folder0"),
        ]);
        let unshare = sh
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| error.to_string())?;
        let (mut systemd, begun) = (Self { unshare, group }, Instant::now());
        while !systemd.does("systemctl is-system-running") {
            if systemd.unshare.try_wait().is_ok_and(|ended| ended.is_some()) || begun.elapsed().as_secs() > 20
            {
                return Err("it does not start".to_owned());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(systemd)
    }

    /// `None` until the namespaces exist.
    fn inside(&self) -> Option<Command> {
        let first = children(self.unshare.id()).pop()?.as_raw_nonzero().to_string();
        let mut nsenter = Command::new("nsenter");
        nsenter.args(["--all", "--target", &first]);
        Some(nsenter)
    }

    fn does(&self, line: &str) -> bool {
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

#[test]
fn a_unit_runs_on_its_filesystem_and_ends_with_the_leadership_also_after_a_kill() {
    let Some(stage) = Stage::new("a systemd unit") else {
        return;
    };
    let systemd = match Systemd::boot(&stage) {
        Ok(systemd) => systemd,
        Err(why) => return skipped::note("a systemd unit", &format!("no systemd of its own: {why}")),
    };
    let start = || {
        let filesystem = format!("--filesystem={}={}", stage.disks[0], stage.path("folder0"));
        let options = "run IMAGE --json --server-addr=127.0.0.1:340 --fence=agent:false --io-timeout-ms=300 \
                       --unit=demo --check-interval-ms=50";
        let inner = stage
            .bench
            .command(&Vec::from_iter(options.split(' ').chain([&*filesystem])));
        let mut outer = systemd.inside().unwrap();
        outer.arg(inner.get_program()).args(inner.get_args());
        outer.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut host = Mount::start_run(outer);
        host.wait("program_ready");
        assert!(systemd.does("systemctl is-active demo"));
        host
    };
    let sandboxed = format!(
        "unshare --mount {} check IMAGE --server-addr=127.0.0.1:340 --fence=agent:false --unit=demo --filesystem={}={}",
        binary_under_test().display(),
        stage.disks[0],
        stage.path("folder0")
    );
    assert!(systemd.does(&format!("{sandboxed} 2>&1 | grep 'mount namespace of its own'")));
    let mut killed = start();
    assert!(systemd.does("pkill -KILL -x ostrakon"));
    killed.end();

    let mut host = start();
    assert!(systemd.does("systemctl stop demo"));
    assert!(host.wait("service_failed").to_string().contains("does not run"));
    host.wait("program_ready");
    if systemd.does("command -v fuser") {
        assert!(systemd.does(&format!(
            "cd {}; sleep 999 >/dev/null 2>&1 &",
            stage.path("folder0")
        )));
    }
    assert!(systemd.does("pkill -x ostrakon"));
    assert_eq!(host.end().code(), Some(0));
    assert!(systemd.does("! systemctl is-active demo"));
    assert!(systemd.does(&format!("! mountpoint {}", stage.path("folder0"))));
}
