//! `tgtd`, an iSCSI target in userspace, with two disks: the volume, and the data of the program.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::lan::signal;
use ostrakon_harness::processes::output;
use rustix::process::{Pid, Signal};

use crate::lab::{Scratch, free_port};

pub(super) const DISK_BYTES: u64 = 16 << 20;

pub(super) const NFS_SERVER: &str = "ganesha.nfsd";

pub(super) struct Target {
    /// `tgtd`, and one other server if it was started.
    children: Vec<Child>,
    pub(super) port: u16,
    dir: PathBuf,
    socket: PathBuf,
    reaper: Reaper,
}

impl Target {
    /// Starts the target on the loopback address that guests reach as their gateway.
    pub(super) fn start(scratch: &Scratch, data_bytes: u64) -> Result<Self> {
        let dir = scratch.dir();
        let port = free_port()?;
        // The path must be short: a socket's path has at most 108 bytes.
        let socket = std::env::temp_dir().join(format!("ostrakon-tgt-{port}"));
        let log = File::create(dir.join("tgtd.log")).during("creating tgtd.log")?;
        let child = Command::new("tgtd")
            .args(["-f", "--iscsi", &format!("portal=127.0.0.1:{port}")])
            .env("TGT_IPC_SOCKET", &socket)
            .stdin(Stdio::null())
            .stdout(log.try_clone().during("for tgtd")?)
            .stderr(log)
            .spawn()
            .during("starting tgtd")?;
        scratch.reaper.watch(child.id())?;
        let target = Self {
            children: vec![child],
            port,
            dir: dir.to_owned(),
            socket,
            reaper: scratch.reaper.clone(),
        };
        let started_at = Instant::now();
        while let Err(error) = target.admin("sys --op show") {
            if started_at.elapsed() > TEST_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        for (number, name, bytes) in [(1, "volume", DISK_BYTES), (2, "data", data_bytes)] {
            let disk = target.disk(name);
            let made = File::create(&disk).and_then(|file| file.set_len(bytes));
            made.during("creating a disk")?;
            let disk = disk.display();
            for command in [
                format!("target --op new --tid {number} --targetname iqn.2026-01.ostrakon:{name}"),
                format!("logicalunit --op new --tid {number} --lun 1 -b {disk}"),
                format!("target --op bind --tid {number} -I ALL"),
            ] {
                target.admin(&command)?;
            }
        }
        Ok(target)
    }

    /// Starts an NBD server for the data disk, and returns its port. It may not listen yet.
    pub(super) fn export_by_nbd(&mut self) -> Result<u16> {
        let port = free_port()?;
        let child = Command::new("qemu-nbd")
            .args([
                "--format=raw",
                "--export-name=data",
                "--persistent",
                "--bind=127.0.0.1",
            ])
            .arg(format!("--port={port}"))
            .arg(self.disk("data"))
            .spawn()
            .during("starting qemu-nbd")?;
        let watched = self.reaper.watch(child.id());
        self.children.push(child);
        watched.map(|()| port)
    }

    /// Offers an empty directory as `/nas`, by NFS 4, and returns the port. The server may not listen yet.
    pub(super) fn serve_nfs(&mut self) -> Result<u16> {
        let port = free_port()?;
        let [nas, state, config] = ["nas", "nfs", "nfs.conf"].map(|name| self.dir.join(name));
        let text = format!(
            "NFS_CORE_PARAM {{ Bind_addr = 127.0.0.1; NFS_Port = {port}; Protocols = 4; Enable_RQUOTA = false; }}\n\
             NFSV4 {{ Graceless = true; RecoveryRoot = {state:?}; }}\n\
             EXPORT {{ Export_Id = 1; Path = {nas:?}; Pseudo = /nas; Access_Type = RW; Squash = None; SecType = sys; \
             FSAL {{ Name = VFS; }} }}\n"
        );
        for dir in [&nas, &state] {
            std::fs::create_dir(dir).during("preparing the NFS server")?;
        }
        std::fs::write(&config, text).during("preparing the NFS server")?;
        let mut server = Command::new(NFS_SERVER);
        server
            .args(["-F", "-f"])
            .arg(config)
            .arg("-L")
            .arg(state.join("log"))
            .arg("-p")
            .arg(state.join("pid"));
        let child = server.spawn().during("starting the NFS server")?;
        let watched = self.reaper.watch(child.id());
        self.children.push(child);
        watched.map(|()| port)
    }

    /// Freezes that server, or thaws it.
    pub(super) fn freeze_nfs(&self, is_frozen: bool) -> Result<()> {
        let pids: Vec<_> = self.children[1..].iter().map(Pid::from_child).collect();
        signal(&pids, if is_frozen { Signal::STOP } else { Signal::CONT })
    }

    /// The file behind a disk.
    pub(super) fn disk(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.img"))
    }

    /// Switches the write cache of the data disk. The hosts are not told.
    pub(super) fn set_write_cache(&self, is_on: bool) -> Result<()> {
        // WCE is bit 2 in the first of the 18 bytes of the caching page.
        let page = format!("8:0:18:{}{}", u8::from(is_on) << 2, ":0".repeat(17));
        self.admin(&format!(
            "logicalunit --op update --tid 2 --lun 1 --params mode_page={page}"
        ))
    }

    /// Runs `tgtadm` in a mode, with arguments that contain no blanks.
    fn admin(&self, command: &str) -> Result<()> {
        let mut tgtadm = Command::new("tgtadm");
        tgtadm.args(["--lld", "iscsi", "--mode"]).args(command.split(' '));
        output(tgtadm.env("TGT_IPC_SOCKET", &self.socket)).map(drop)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        for child in &mut self.children {
            self.reaper.forget(child.id());
            let _ = child.kill();
            let _ = child.wait();
        }
        for suffix in [".0", ".0.lock", ""] {
            let name = format!("{}{suffix}", self.socket.display());
            // Removes the sockets and files that tgtd made from this name.
            let _ = std::fs::remove_file(name);
        }
    }
}
