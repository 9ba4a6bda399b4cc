//! A block device whose requests hang uninterruptibly, like a LUN whose target is silent.

use std::fs;
use std::process::{Child, Command, Stdio};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::output;
use ostrakon_harness::skipped;
use ostrakon_harness::wait::{retry, until};
use rustix::process::{Pid, Signal, kill_process};

/// A loop device on a filesystem that freezes at the first input line. One write then blocks the device's
/// queue. The end of the input thaws it, even if the test is killed.
const SERVER: &str = r#"
    mkdir fs; truncate -s 48M fs.img; mkfs.ext4 -q fs.img; mount -o loop fs.img fs
    truncate -s 16M fs/lun; lun=$(losetup --find --show fs/lun); exec 3<$lun; losetup --detach $lun
    ln -s $lun "$0"
    read freeze; fsfreeze --freeze fs
    dd if=/dev/zero of=$lun bs=4k seek=4095 count=1 oflag=direct status=none &
    for try in $(seq 600); do grep -q ' 0$' /sys/block/${lun#/dev/}/inflight || break; sleep 0.1; done
    touch frozen; read thaw || :; fsfreeze --unfreeze fs; wait"#;

struct Lun {
    server: Child,
    hosts: Mirrored,
}

impl Lun {
    /// The device is the hosts' `WITNESS`.
    fn new() -> Result<Option<Self>> {
        const NEEDS: &str = "test -w /dev/loop-control && ! grep -qs 2 /proc/sys/kernel/io_uring_disabled";
        if output(Command::new("unshare").args(["--mount", "sh", "-c", NEEDS])).is_err() {
            skipped::note("a hung block device", "needs root, loop devices and io_uring");
            return Ok(None);
        }
        let hosts = Mirrored::new(binary_under_test(), None)?;
        let server = Command::new("setsid")
            .args(["unshare", "--mount", "sh", "-ec", SERVER])
            .arg(hosts.path(0, Device::Witness))
            .current_dir(hosts.cluster.dir())
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let lun = Self { server, hosts };
        until("a loop device", || lun.hosts.path(0, Device::Witness).exists());
        Ok(Some(lun))
    }

    fn hang(&mut self) {
        std::io::Write::write_all(self.server.stdin.as_mut().unwrap(), b"\n").unwrap();
        until("a frozen device", || {
            self.hosts.cluster.dir().join("frozen").exists()
        });
    }

    fn start(&self, host: usize, line: &str) -> Process {
        let log = tempfile::NamedTempFile::new().unwrap();
        let [stdout, stderr] = [(); 2].map(|()| log.as_file().try_clone().unwrap());
        let child = self
            .hosts
            .command(host, line)
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .unwrap();
        Process { child, log }
    }
}

impl Drop for Lun {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.server.wait();
    }
}

struct Process {
    child: Child,
    log: tempfile::NamedTempFile,
}

impl Process {
    fn logs(&self, expected: &str) -> Result<()> {
        retry("a log line", || {
            let log = fs::read_to_string(&self.log).unwrap();
            ensure(log.contains(expected), || format!("expected {expected:?}: {log}"))
        })
    }

    fn exits(&mut self, code: i32) -> Result<()> {
        until("an exit", || self.child.try_wait().unwrap().is_some());
        ensure(self.child.wait().unwrap().code() == Some(code), || {
            fs::read_to_string(&self.log).unwrap()
        })
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
    }
}

/// These run alone, because a voter of another test flushes every disk when it stops, and would wait for this one.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn commands_and_a_voter_exit_while_the_witness_hangs() -> Result<()> {
        let Some(mut lun) = Lun::new()? else {
            return Ok(());
        };
        "--silence-ms 8000".clone_into(&mut lun.hosts.options);
        lun.hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
        lun.hosts.boot(0)?;
        let mut standby = lun.start(1, "mount WITNESS VOTER");
        standby.logs("both replicas are in sync")?;
        lun.hang();
        standby.logs("it does not respond")?;
        lun.start(0, "kv put WITNESS town Delphi").exits(0)?;
        lun.start(0, "check WITNESS VOTER").exits(1)?;
        standby.terminate();
        standby.exits(0)?;
        lun.start(1, "mount WITNESS VOTER")
            .logs("both replicas are in sync")
    }

    #[test]
    #[ignore = "needs root"]
    fn status_and_blocked_voter_report_hung_shared_disk() -> Result<()> {
        let Some(mut lun) = Lun::new()? else {
            return Ok(());
        };
        lun.hosts
            .run(0, "format WITNESS --quorum-count 1 --store --no-fence")?;
        let addr = lun.hosts.cluster.free_addr()?;
        let voter = lun.start(
            0,
            &format!("mount WITNESS --seat 1 --server-addr {addr} --unmount-timeout-ms 600000"),
        );
        lun.hosts.run(0, "kv put WITNESS town Delphi")?;
        lun.hang();
        let device = lun.hosts.path(0, Device::Witness).display().to_string();
        let mut status = lun.start(0, "status WITNESS");
        status.exits(1)?;
        status.logs(&format!("{device} does not respond"))?;
        voter.terminate();
        voter.logs(&format!("a request to {device} hangs"))
    }
}
