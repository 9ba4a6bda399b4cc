//! The undo file and the exports of a replica on an encrypted block device.
//!
//! The device is a loop device, and host 1 has a mock sysfs that shows it as a mapping of cryptsetup.

use std::fs::File;

use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::wait::retry;

use super::Pair;

const CHECK: &str = "check WITNESS VOTER";
const REQUEST: &str = "Set `undo-dir`";
const WAITING: &str = "it needs the standby's undo file";

fn attach(pair: &Pair, name: &str, mebibytes: u64) -> Result<LoopDevice> {
    let path = pair.hosts.cluster.dir().join(name);
    File::create(&path).unwrap().set_len(mebibytes << 20).unwrap();
    LoopDevice::attach(&path, &[])
}

/// Host 1 has a replica on a block device, and its state directory on a filesystem of 64 MiB.
struct Site {
    pair: Pair,
    replica: LoopDevice,
    system_disk: LoopDevice,
}

impl Site {
    /// Host 1 was in sync, is stopped, and has missed a put.
    fn new() -> Result<Option<Self>> {
        let Some(mut pair) = Pair::new()? else {
            return Ok(None);
        };
        let replica = attach(&pair, "replica.disk", 16)?;
        let system_disk = attach(&pair, "system.disk", 64)?;
        pair.hosts.replicas[1] = replica.path.clone().into();
        pair.sh(&format!(
            "mkfs.ext4 -q -m 0 {0}; mkdir state1 vault; mount {0} state1; mount -t tmpfs mock /sys/dev/block",
            system_disk.path
        ))?;
        let mut site = Self {
            pair,
            replica,
            system_disk,
        };

        site.put("Athens")?;
        site.resync()?;
        site.put("Sparta")?;
        Ok(Some(site))
    }

    fn show_as_encrypted(&self, device: &LoopDevice) -> Result<()> {
        let script = format!(
            "dm=/sys/dev/block/$(cat /sys/class/block/$(basename {})/dev)/dm; mkdir -p $dm; \
             echo CRYPT-LUKS2-0123-data >$dm/uuid",
            device.path
        );
        self.pair.sh(&script).map(drop)
    }

    fn put(&self, town: &str) -> Result<()> {
        let line = format!("kv put WITNESS {town} visited");
        retry("a put", || self.pair.hosts.run(0, &line)).map(drop)
    }

    /// Runs host 1 until it has logged an event with these texts.
    fn run_until(&mut self, texts: &[&str]) -> Result<()> {
        let voter = self.pair.start()?;
        self.pair.await_log(voter, texts)?;
        self.pair.hosts.cluster.kill(voter)
    }

    fn resync(&mut self) -> Result<()> {
        self.run_until(&["\"count\":2"])
    }

    fn files_in(&self, directory: &str, pattern: &str) -> Result<usize> {
        let found = self
            .pair
            .sh(&format!("find {directory} -type f -name '{pattern}'"))?;
        Ok(found.lines().count())
    }

    /// Searches the free blocks too.
    fn assert_no_key_on_system_disk(&self) -> Result<()> {
        let found = self
            .pair
            .sh("sync -f state1; grep -c -a -e Athens -e Sparta system.disk || true")?;
        ensure(found == "0", || {
            format!("the system disk has keys in {found} places")
        })
    }

    /// Leaves 64 KiB for an undo file on the system disk, and makes the next resync need more.
    fn limit_undo_space(&self) -> Result<()> {
        for number in 0..40 {
            self.put(&format!("town{number}"))?;
        }
        let free = "$(df --output=avail -B1 state1 | tail -1)";
        let fill = format!("fallocate --length $(({free} - (16 << 20) - (64 << 10))) state1/logs");
        self.pair.sh(&fill).map(drop)
    }
}

#[test]
#[ignore = "needs root"]
fn encrypted_replica_waits_until_a_directory_is_named() -> Result<()> {
    let Some(mut site) = Site::new()? else {
        return Ok(());
    };
    site.show_as_encrypted(&site.replica)?;
    site.pair.expect_output(1, CHECK, REQUEST);
    site.run_until(&[WAITING, REQUEST])?;

    site.pair.hosts.options += " --undo-dir missing";
    site.pair.expect_output(1, CHECK, "no such directory");
    site.pair.hosts.options = "--undo-dir vault".to_owned();
    site.resync()?;
    site.assert_no_key_on_system_disk()
}

#[test]
#[ignore = "needs root"]
fn encrypted_system_disk_needs_no_named_directory() -> Result<()> {
    let Some(mut site) = Site::new()? else {
        return Ok(());
    };
    site.show_as_encrypted(&site.replica)?;
    site.show_as_encrypted(&site.system_disk)?;
    site.resync()
}

#[test]
#[ignore = "needs root"]
fn export_of_encrypted_replica_waits_until_a_directory_is_named() -> Result<()> {
    let Some(mut site) = Site::new()? else {
        return Ok(());
    };
    site.show_as_encrypted(&site.replica)?;
    site.pair.hosts.options += " --undo-dir vault";
    let voter = site.pair.start()?;
    site.pair.await_sync(voter)?;

    // Host 1 gets a key that the promotion of host 0 abandons.
    site.pair.hosts.stop(0)?;
    retry("a put", || {
        site.pair.hosts.run(1, "kv put WITNESS Delphi visited")
    })?;
    site.pair.hosts.cluster.kill(voter)?;
    site.pair
        .hosts
        .run(0, "mirror promote WITNESS --copy COPY --accept-loss")?;
    site.pair.hosts.options.clear();
    site.pair.hosts.boot(0)?;

    site.run_until(&["cannot be saved", REQUEST])?;
    site.pair.hosts.options += " --undo-dir vault";
    site.resync()?;
    assert_eq!(site.files_in("vault", "*.jsonl")?, 1);
    site.assert_no_key_on_system_disk()
}

#[test]
#[ignore = "needs root"]
fn undo_file_stays_at_its_path_until_its_resync_ends() -> Result<()> {
    // The first path is the default one, or a directory that is no longer named.
    for [first, second] in [
        ["", "--undo-dir vault"],
        ["", ""],
        ["--undo-dir state1", "--undo-dir vault"],
    ] {
        let Some(mut site) = Site::new()? else {
            return Ok(());
        };
        site.limit_undo_space()?;
        first.clone_into(&mut site.pair.hosts.options);
        site.run_until(&[WAITING])?;
        assert_eq!(site.files_in("state1", "*.undo")?, 1);
        site.pair.expect_output(10, "kv export COPY --salvage", "Athens");
        site.pair.expect_output(0, "kv verify COPY", "");

        site.show_as_encrypted(&site.replica)?;
        site.pair.sh("rm state1/logs")?;
        second.clone_into(&mut site.pair.hosts.options);
        let voter = site.pair.start()?;
        site.pair.await_sync(voter)?;
        retry("the file's deletion", || {
            let count = site.files_in("state1 vault", "*.undo")?;
            ensure(count == 0, || format!("{count} undo files"))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn import_is_spooled_only_to_encrypted_storage_or_memory() -> Result<()> {
    let Some(site) = Site::new()? else {
        return Ok(());
    };
    let replica = &site.replica.path;
    let program = site.pair.hosts.command(1, "");
    let program = program.get_program().display();

    // The import waits for its input, so its open files show where it spools. It gets no further.
    let script = format!(
        "rm -f input; mkfifo input; exec 3<>input; echo '{{\"key\":\"Corinth\",\"value\":\"a\"}}' >&3
         OSTRAKON_RUNTIME_DIR=$PWD/run1 TMPDIR=$PWD/state1 {program} kv import {replica} <input >/dev/null 2>&1 &
         trap 'kill $!' EXIT
         until ls -l /proc/$!/fd | grep deleted; do kill -0 $!; sleep 0.05; done"
    );
    let is_on_system_disk = || Ok::<_, Failure>(site.pair.sh(&script)?.contains("/state1/"));

    assert!(is_on_system_disk()?);
    site.show_as_encrypted(&site.replica)?;
    assert!(!is_on_system_disk()?);
    site.show_as_encrypted(&site.system_disk)?;
    assert!(is_on_system_disk()?);
    Ok(())
}
