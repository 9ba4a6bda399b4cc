//! Replicas and witnesses on storage that is unmounted, too small, volatile, hung or encrypted.

mod encrypted;

use std::fs;
use std::process::{Command, Stdio};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::event::Record;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::Result;
use ostrakon_harness::fixture::namespace::{Namespace, within};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::output;
use ostrakon_harness::skipped;

/// Host 0 serves. Host 1 has its own mount namespace, and keeps its replica in `data`.
struct Pair {
    hosts: Mirrored,
    namespace: Namespace,
}

impl Pair {
    fn new() -> Result<Option<Self>> {
        if output(Command::new("unshare").args([
            "--mount",
            "test",
            "-w",
            "/dev/loop-control",
            "-a",
            "-w",
            "/dev/fuse",
        ]))
        .is_err()
        {
            skipped::note("replica storage", "needs root, loop devices and FUSE");
            return Ok(None);
        }
        let mut hosts = Mirrored::new(binary_under_test(), None)?;
        hosts.replicas[1] = "data/replica".into();
        hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
        hosts.boot(0)?;
        let pair = Self {
            hosts,
            namespace: Namespace::new(),
        };
        pair.sh("mkdir data").map(|_| Some(pair))
    }

    fn enter(&self, command: &Command) -> Command {
        let dir = self.hosts.cluster.dir().to_str().unwrap();
        let mut command = self.namespace.enter(&within(&["env", "-C", dir], command));
        command.stdout(Stdio::piped());
        command
    }

    fn sh(&self, script: &str) -> Result<String> {
        output(&mut self.enter(Command::new("sh").args(["-ec", script])))
    }

    #[track_caller]
    fn expect_output(&self, code: i32, line: &str, expected: &str) {
        let command = within(&["timeout", "--signal=KILL", "120"], &self.hosts.command(1, line));
        // Not a pipe, which a process that is stuck in the kernel would keep open.
        let log = tempfile::NamedTempFile::new().unwrap();
        let [stdout, stderr] = [(); 2].map(|()| log.as_file().try_clone().unwrap());
        let status = self
            .enter(&command)
            .stdout(stdout)
            .stderr(stderr)
            .status()
            .unwrap();
        let printed = fs::read_to_string(&log).unwrap();
        assert!(
            status.code() == Some(code) && printed.contains(expected),
            "{line}: {status}: {printed}"
        );
    }

    fn start(&mut self) -> Result<NodeId> {
        let command = self.enter(&self.hosts.command(1, "mount WITNESS VOTER --json"));
        self.hosts.cluster.start("host1", Options::default(), command)
    }

    /// Waits for an event that contains all these texts.
    fn await_log(&self, voter: NodeId, texts: &[&str]) -> Result<()> {
        self.hosts
            .cluster
            .wait(Mark::START, TEST_TIMEOUT, &texts.join(" "), |record: &Record| {
                let event = record.event.object.to_string();
                (record.node == voter && texts.iter().all(|text| event.contains(text))).then_some(())
            })
    }

    fn await_sync(&self, voter: NodeId) -> Result<()> {
        self.await_log(voter, &["\"count\":2"])
    }
}

#[test]
#[ignore = "needs root"]
fn replica_requires_mounted_disk_and_adopts_new_one() -> Result<()> {
    let Some(mut pair) = Pair::new()? else {
        return Ok(());
    };
    pair.sh("mount -t tmpfs old data")?;
    let voter = pair.start()?;
    pair.await_sync(voter)?;
    pair.sh("umount --lazy data")?;
    pair.await_log(voter, &["impaired", "is not mounted"])?;
    pair.hosts.cluster.kill(voter)?;
    // A reboot clears the runtime directory.
    pair.sh("rm -r run1")?;
    pair.expect_output(1, "check WITNESS VOTER", "is not mounted");
    let voter = pair.start()?;
    pair.await_log(voter, &["impaired", "is not mounted"])?;
    assert_eq!(pair.sh("ls data; mount -t tmpfs new data")?, "");
    pair.await_sync(voter)?;
    // The other remedy gives up the separate filesystem.
    pair.hosts.cluster.kill(voter)?;
    pair.sh("umount --lazy data; rm state1/ostrakon-mounts/*")?;
    pair.start().and_then(|voter| pair.await_sync(voter))
}

#[test]
#[ignore = "needs root"]
fn unmounted_fstab_mount_point_is_rejected_for_replica_and_witness() -> Result<()> {
    let Some(pair) = Pair::new()? else { return Ok(()) };
    pair.sh("echo \"LABEL=data $(pwd -P)/data ext4 nofail\" >fstab; mount --bind fstab /etc/fstab")?;
    for (code, line) in [
        (1, "check WITNESS VOTER"),
        (3, "mirror create other --copy COPY --size 16M"),
        (3, "mirror witness data/witness --copy copy0"),
    ] {
        pair.expect_output(code, line, "line 1 of /etc/fstab");
    }
    assert_eq!(pair.sh("ls data")?, "");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn small_and_volatile_storage_is_reported_and_never_filled() -> Result<()> {
    let Some(mut pair) = Pair::new()? else {
        return Ok(());
    };
    pair.sh("mount -t tmpfs -o size=8M small data; truncate -s 8M disk")?;
    let disk = LoopDevice::attach(&pair.hosts.cluster.dir().join("disk"), &[])?;
    pair.sh(&format!("ln -s {} data/replica", disk.path))?;
    pair.expect_output(1, "check WITNESS VOTER", "is too small");
    pair.sh("rm data/replica")?;
    pair.expect_output(1, "check WITNESS VOTER", "does not fit");
    pair.expect_output(3, "mirror create other --copy COPY --size 16M", "does not fit");
    let voter = pair.start()?;
    pair.await_log(voter, &["impaired", "does not fit"])?;
    assert_eq!(pair.sh("ls data; mount -o remount,size=64M data")?, "");
    pair.await_sync(voter)?;
    pair.expect_output(1, "check WITNESS VOTER", "replica is in memory (tmpfs)");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn btrfs_replicas_disable_copy_on_write() -> Result<()> {
    let Some(mut pair) = Pair::new()? else {
        return Ok(());
    };
    if let Err(why) = pair.sh("truncate -s 256M disk; mkfs.btrfs -q disk; mount -o loop disk data") {
        skipped::note("btrfs", &why.to_string());
        return Ok(());
    }
    pair.expect_output(0, "mirror create other --copy data/first --size 16M", "volume");
    pair.sh("truncate -s 16M data/replica")?;
    // The check of a blank file is CPU-bound, and can outlast the default timeout on a busy machine.
    pair.expect_output(1, "check WITNESS VOTER --io-timeout-ms 60000", "copy-on-write");
    pair.sh("rm data/replica")?;
    pair.start().and_then(|voter| pair.await_sync(voter))?;
    assert_eq!(
        pair.sh("lsattr -l data/first data/replica | grep -c No_COW")?,
        "2"
    );
    for attribute in ["c", "m"] {
        let directory = format!("data/{attribute}");
        pair.sh(&format!("mkdir {directory}; chattr +{attribute} {directory}"))?;
        for command in [
            format!("mirror create {attribute} --copy {directory}/replica --size 16M"),
            format!("format {directory}/volume --size 4M --quorum-count 1"),
        ] {
            pair.expect_output(0, &command, "volume");
        }
        assert_eq!(pair.sh(&format!("lsattr -l {directory} | grep -c No_COW"))?, "2");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn detects_witness_on_replica_filesystem_behind_bind_mount() -> Result<()> {
    let Some(pair) = Pair::new()? else {
        return Ok(());
    };
    pair.sh("mount --bind data data")?;
    pair.expect_output(0, "mirror create other --copy COPY --size 16M", "volume");
    // Loopback would make it a trial. The address exists only in a private network namespace.
    const VOTER: &str = r#"ip link set lo up; ip address add 10.0.0.1/32 dev lo
        "$0" mount other --copy data/replica --seat 1 --server-addr 10.0.0.1:340 >/dev/null &
        trap "kill $!; wait" EXIT
        for try in $(seq 120); do "$0" status other | grep 'share a filesystem' && exit; sleep 0.5; done; false"#;
    let voter = within(
        &["unshare", "--net", "sh", "-ec", VOTER],
        &pair.hosts.command(1, ""),
    );
    output(&mut pair.enter(&voter)).map(drop)
}

#[test]
#[ignore = "needs root"]
fn hung_witness_blocks_neither_a_start_nor_a_command() -> Result<()> {
    let Some(mut pair) = Pair::new()? else {
        return Ok(());
    };
    let voter = pair.start()?;
    pair.await_sync(voter)?;
    pair.hosts.cluster.kill(voter)?;
    // This filesystem has no server, so every call blocks until the descriptor is closed.
    let server = fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/fuse")
        .unwrap();
    let mut mount = Command::new("mount");
    mount.args("-i -t fuse -o fd=0,rootmode=40000,user_id=0,group_id=0 hung nas".split(' '));
    pair.sh("mkdir nas; rm -r run1; touch backup")?;
    let witness = pair.hosts.path(1, Device::Witness);
    let target = pair.hosts.cluster.dir().join("nas/witness");
    fs::rename(&witness, &target).unwrap();
    std::os::unix::fs::symlink(target, witness).unwrap();
    assert!(
        pair.enter(&mount)
            .stdin(server.try_clone().unwrap())
            .status()
            .unwrap()
            .success()
    );

    pair.expect_output(1, "check WITNESS VOTER", "the store needs both hosts");
    let voter = pair.start()?;
    pair.await_log(voter, &["the store needs both hosts"])?;
    pair.await_sync(voter)?;
    pair.await_log(voter, &["impaired", "witness"])?;
    for (code, line, expected) in [
        (0, "kv put WITNESS town Athens", ""),
        (0, "kv export WITNESS --output backup", ""),
        (0, "status WITNESS", "leads in term"),
        (1, "check WITNESS", "the witness"),
        (1, "dump WITNESS", "no response within"),
        (1, "grow WITNESS --voters-are-stopped", "no response within"),
        (1, "mirror witness WITNESS --copy COPY", "no response within"),
    ] {
        pair.expect_output(code, line, expected);
    }
    pair.sh("grep Athens backup")?;
    pair.hosts.cluster.kill(voter)?;
    pair.hosts.kill(0)?;
    pair.expect_output(
        0,
        "mirror promote WITNESS --copy COPY --accept-loss",
        "Start its voter",
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn file_that_nobody_owns_and_can_reach_is_refused() -> Result<()> {
    let Some(pair) = Pair::new()? else { return Ok(()) };
    pair.sh(
        "mount -t tmpfs -o mode=755 top /mnt; install -d -o 65534 -g 65534 /mnt/nas
         touch /mnt/nas/old; chown 65534 /mnt/nas/old; truncate -s 16M /mnt/nas/old",
    )?;
    let refusal = "hazard nobody-owner";
    pair.expect_output(3, "format /mnt/nas/old --quorum-count 1", refusal);
    pair.expect_output(3, "mirror create /mnt/nas/old --copy other --size 16M", refusal);
    pair.expect_output(
        0,
        "format /mnt/nas/old --quorum-count 1 --accept-hazard nobody-owner",
        "",
    );

    let voter = "/mnt/nas/old --fence script:true --server-addr 192.0.2.1:340";
    pair.expect_output(1, &format!("mount {voter}"), refusal);
    pair.expect_output(1, &format!("check {voter}"), refusal);

    pair.sh("chmod 700 /mnt")?;
    pair.expect_output(0, "format /mnt/nas/old --quorum-count 1 --force", "");
    Ok(())
}
