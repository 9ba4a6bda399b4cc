//! A volume and a disk that two hosts share. The programs of `ostrakon run` use that disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::RwLock;

use super::{Bench, Mount, free_addr};
use crate::skipped;
use crate::wait::until;

/// Options of a voter that fences by killing, after a short delay.
pub const AGENT: &[&str] = &["--fence", "agent:ostrakon fence-kill", "--silence-ms", "500"];

/// `sync` flushes the disks of all tests. A test that counts writes without `sync` takes this lock for
/// writing.
pub static SYNCS: RwLock<()> = RwLock::new(());

/// Size of the disk.
const DISK_BYTES: u64 = 64 << 20;

/// A volume, and a disk with a filesystem. Two hosts see that disk, each as its own device.
pub struct Stage {
    /// The volume.
    pub bench: Bench,
    /// Each host's device for the disk.
    pub disks: Vec<String>,
}

impl Stage {
    /// `None` if this machine has no loop devices, or this user may not mount. The reason is noted.
    pub fn new(test: &str) -> Option<Self> {
        let mut stage = Self {
            bench: Bench::on_disk().with_image("1"),
            disks: Vec::new(),
        };
        match stage.make_disks() {
            Ok(()) => Some(stage),
            Err(why) => {
                skipped::note(test, &format!("no filesystem on loop devices here: {why}"));
                None
            }
        }
    }

    fn make_disks(&mut self) -> Result<(), String> {
        let beneath = self.path("beneath");
        File::create(&beneath).unwrap().set_len(DISK_BYTES).unwrap();
        fs::write(self.path("witness"), "").unwrap();
        command("mkfs.ext4", &["-q", "-F", &beneath])?;
        for folder in ["folder0", "folder1"] {
            fs::create_dir(self.path(folder)).unwrap();
            let device = command("losetup", &["--find", "--show", &beneath])?;
            self.disks.push(device);
        }
        // Not in the host's namespace: another test could copy this mount, and keep the disk busy.
        let (folder, script) = (self.path("folder0"), "mount $0 $1 && umount $1");
        command(
            "unshare",
            &["--mount", "sh", "-c", script, &self.disks[0], &folder],
        )
        .map(drop)
    }

    /// The path of a file beside the image.
    pub fn path(&self, name: &str) -> String {
        let path = self.bench.image().with_file_name(name);
        path.to_str().unwrap().to_owned()
    }

    /// Runs a script on the host with this number. `$DISK` is its disk, and `$FOLDER` is for the
    /// mount.
    pub fn host(&self, number: usize, options: &[&str], script: &str) -> Mount {
        Mount::start_run(self.command(number, options, script))
    }

    /// The command that [`host`](Self::host) starts.
    pub fn command(&self, number: usize, options: &[&str], script: &str) -> Command {
        let addr = free_addr();
        let own = ["run", "IMAGE", "--json", "--server-addr", &addr];
        let script = format!("exec 2>/dev/null; {script}");
        let program = ["--", "sh", "-c", &script];
        let mut command = self.bench.command(&[&own, options, &program].concat());
        command
            .env("W", self.path("witness"))
            .env("DISK", &self.disks[number])
            .env("FOLDER", self.path(&format!("folder{number}")))
            .stdout(Stdio::null());
        command
    }

    /// The lines that the scripts have written to `$W`.
    pub fn said(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path("witness")).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until a script has written this line.
    #[track_caller]
    pub fn wait_for(&self, line: &str) {
        until(&format!("the line {line:?}"), || {
            self.said().iter().any(|said| said == line)
        });
    }

    /// Limits the disk to 4 MB a second, if this machine's control groups can do that. Returns
    /// whether they can.
    pub fn throttle(&self, number: usize, slow: bool) -> bool {
        let name = Path::new(&self.disks[number]).file_name().unwrap();
        let device = fs::read_to_string(PathBuf::from("/sys/block").join(name).join("dev")).unwrap();
        let limit = format!("{} {}", device.trim(), if slow { 4_000_000 } else { 0 });
        let set = fs::write("/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device", limit);
        if let (Err(error), true) = (&set, slow) {
            skipped::note("a slow disk", &format!("no throttle here: {error}"));
        }
        set.is_ok()
    }

    /// Sectors that the kernel has written for the host with this number.
    pub fn written(&self, number: usize) -> u64 {
        let name = Path::new(&self.disks[number]).file_name().unwrap();
        let stat = fs::read_to_string(PathBuf::from("/sys/block").join(name).join("stat")).unwrap();
        stat.split_whitespace().nth(6).unwrap().parse().unwrap()
    }

    /// Checks that nothing more is written for that host.
    pub fn assert_silent(&self, number: usize) {
        let before = self.written(number);
        let _syncs = SYNCS.read();
        command("sync", &[]).unwrap();
        assert_eq!(self.written(number), before, "the host before still writes");
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        for (number, disk) in self.disks.iter().enumerate() {
            self.throttle(number, false);
            // A program may have left loop devices on the disk.
            let above = command(
                "losetup",
                &["--associated", disk, "--noheadings", "--output", "NAME"],
            );
            for device in above.unwrap_or_default().lines().chain([disk.as_str()]) {
                let _ = Command::new("losetup").args(["--detach", device]).status();
            }
        }
    }
}

/// The trimmed stdout of a program, or its stderr if it fails.
pub fn command(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Flushes the page cache. Closing the device does not while another test has it open.
pub fn write_out(disk: &str, text: &str) {
    fs::write(disk, text).unwrap();
    fs::File::open(disk).unwrap().sync_all().unwrap();
}
