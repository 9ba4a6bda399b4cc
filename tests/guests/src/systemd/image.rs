//! What the guests boot: a Debian root filesystem, Debian's User-Mode Linux, and the package under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::{output, run, succeed};

use super::machine::Node;

const PACKAGES: &str = "systemd-sysv,dbus,udev,kmod,ifupdown,iproute2,e2fsprogs,xfsprogs,\
nfs-common,nfs-kernel-server,open-iscsi,tgt,etcd-client,user-mode-linux";

/// Runs in the new filesystem. Only the NAS enables the two servers again.
const CUSTOMIZE: &str = "mkdir -p /lib/modules; mv /usr/lib/uml/modules/* /lib/modules; depmod $(ls /lib/modules); \
systemctl disable nfs-server tgt; : >/etc/machine-id; : >/etc/resolv.conf; \
rm -f /var/lib/dbus/machine-id /etc/hostname /etc/hosts /etc/iscsi/initiatorname.iscsi /etc/systemd/journald.conf";

/// A getty would take the shell's terminal. The others cost CPU time, and no scenario needs them.
const MASKED_UNITS: &[&str] = &[
    "getty.target",
    "timers.target",
    "e2scrub_reap.service",
    "modprobe@.service",
    "systemd-logind.service",
    "systemd-udev-trigger.service",
    "dev-mqueue.mount",
    "ifupdown-pre.service",
    "kmod-static-nodes.service",
    "nfs-blkmap.service",
    "systemd-binfmt.service",
    "systemd-journal-flush.service",
    "systemd-modules-load.service",
    "systemd-random-seed.service",
    "systemd-sysusers.service",
    "systemd-tmpfiles-setup-dev.service",
    "systemd-update-utmp.service",
    "systemd-update-utmp-runlevel.service",
];

/// These would run at each boot and reload, and find nothing to do.
const REMOVED_GENERATORS: [&str; 10] = [
    "cryptsetup",
    "getty",
    "gpt-auto",
    "hibernate-resume",
    "integritysetup",
    "rc-local",
    "run",
    "system-update",
    "sysv",
    "veritysetup",
];

/// The package's path in each guest.
pub(super) const PACKAGE: &str = "/root/ostrakon.deb";

pub(super) struct Image {
    pub(super) kernel: PathBuf,
    root: PathBuf,
    package: PathBuf,
}

impl Image {
    /// Reuses or builds the filesystem in `cache`, and packages `ostrakon` in `scratch`.
    pub(super) fn prepare(cache: &Path, scratch: &Path, ostrakon: &Path) -> Result<Self> {
        let image: Self = Self {
            kernel: cache.join("linux.uml"),
            root: cache.join("root.img"),
            package: build_package(scratch, ostrakon)?,
        };
        let suite: String = run("sh", &["-c", ". /etc/os-release; echo $VERSION_CODENAME"])?;
        let recipe: String = format!("{suite}\n{PACKAGES}\n{CUSTOMIZE}\n");
        let stamp: PathBuf = cache.join("recipe");
        if !fs::read_to_string(&stamp).is_ok_and(|found| found == recipe) {
            println!("building a Debian {suite} image in {}", cache.display());
            fs::create_dir_all(cache)
                .and_then(|()| fs::write(&stamp, ""))
                .during(format!("writing {}", stamp.display()))?;
            image.bootstrap(&suite)?;
            fs::write(&stamp, recipe).during(format!("writing {}", stamp.display()))?;
        }
        Ok(image)
    }

    /// The guests get this machine's Debian release, because the package needs its libc.
    fn bootstrap(&self, suite: &str) -> Result<()> {
        let codename: String = format!("Codename: {suite}");
        let mirrors: String = run(
            "apt-get",
            &[
                "indextargets",
                "--format=$(REPO_URI)",
                "Origin: Debian",
                &codename,
            ],
        )?;
        let mirror: &str = mirrors.lines().next().ok_or_else(|| {
            Failure::new(format!(
                "apt has no Debian mirror for {suite}: use Debian, and run apt-get update"
            ))
        })?;
        let apt_options: String = run(
            "apt-config",
            &[
                "dump",
                "--no-empty",
                "Acquire::http",
                "Acquire::Check-Date",
                "Acquire::Check-Valid-Until",
            ],
        )?;
        let tree = tempfile::tempdir().during("creating a temporary directory")?;
        let root: PathBuf = tree.path().join("root");
        succeed(
            Command::new("unshare")
                .args([
                    "--mount",
                    "mmdebstrap",
                    "--variant=apt",
                    "--dpkgopt=force-unsafe-io",
                ])
                .args(apt_options.lines().map(|option| format!("--aptopt={option}")))
                .arg(format!("--include={PACKAGES}"))
                .arg(format!("--customize-hook=chroot \"$1\" sh -ec '{CUSTOMIZE}'"))
                .arg(suite)
                .arg(&root)
                .arg(mirror),
        )?;
        fs::copy(root.join("usr/bin/linux.uml"), &self.kernel).during("copying the kernel")?;
        let mut format: Command = Command::new("mke2fs");
        format.args(["-F", "-t", "ext4", "-E", "lazy_itable_init=0", "-d"]);
        output(format.arg(root).arg(&self.root).arg("3G")).map(drop)
    }

    /// Creates a guest's disk in `dir`, with its identity, the package and the lab's units.
    pub(super) fn create_disk(&self, node: Node, dir: &Path) -> Result<()> {
        output(
            Command::new("cp")
                .arg("--sparse=always")
                .arg(&self.root)
                .arg(node.disk(dir)),
        )?;
        let sources: PathBuf = workspace().join("tests/guests/src/systemd/guest_files");
        let mut files: Vec<(PathBuf, String)> = vec![
            (self.package.clone(), PACKAGE.to_owned()),
            (sources.join("app"), "/usr/local/bin/app".to_owned()),
        ];
        for unit in ["lab-shell.service", "lab-gateway.socket", "lab-gateway.service"] {
            files.push((sources.join(unit), format!("/etc/systemd/system/{unit}")));
        }
        for (path, text) in configuration(node) {
            let source: PathBuf = dir.join(path.replace('/', "-"));
            fs::write(&source, text + "\n").during(format!("writing {}", source.display()))?;
            files.push((source, path.to_owned()));
        }
        let writes = files
            .iter()
            .map(|(source, path)| format!("write \"{}\" {path}\n", source.display()));
        let masks = MASKED_UNITS
            .iter()
            .map(|unit| format!("symlink /etc/systemd/system/{unit} /dev/null\n"));
        let removals = REMOVED_GENERATORS
            .map(|name| format!("rm /lib/systemd/system-generators/systemd-{name}-generator\n"));
        let script: PathBuf = dir.join("debugfs");
        fs::write(&script, writes.chain(masks).chain(removals).collect::<String>())
            .during("writing the debugfs script")?;
        let ended = Command::new("debugfs")
            .arg("-wf")
            .arg(script)
            .arg(node.disk(dir))
            .output();
        // debugfs exits with 0 even if a command fails. Its first line is its version.
        let errors: String = String::from_utf8_lossy(&ended.during("running debugfs")?.stderr).into_owned();
        ensure(errors.lines().count() == 1, || {
            format!("cannot prepare the disk of {node}: {errors}")
        })
    }
}

fn configuration(node: Node) -> [(&'static str, String); 5] {
    let names: String = Node::ALL.map(|node| format!("\n{} {node}", node.ip())).concat();
    let interface: String = format!("auto eth0\niface eth0 inet static\naddress {}/24", node.ip());
    [
        ("/etc/hostname", node.to_string()),
        ("/etc/hosts", format!("127.0.0.1 localhost{names}")),
        ("/etc/network/interfaces.d/eth0", interface),
        (
            "/etc/iscsi/initiatorname.iscsi",
            format!("InitiatorName=iqn.2026-01.ostrakon:{node}"),
        ),
        (
            "/etc/systemd/journald.conf",
            "[Journal]\nStorage=volatile\nForwardToConsole=yes".to_owned(),
        ),
    ]
}

fn build_package(dir: &Path, ostrakon: &Path) -> Result<PathBuf> {
    let mut build: Command = Command::new("sh");
    build.arg(workspace().join("platform-linux/packaging/build-deb.sh"));
    // Each guest would spend seconds on decompression.
    output(
        build
            .arg(dir)
            .arg(ostrakon)
            .env("DPKG_DEB_COMPRESSOR_TYPE", "none"),
    )?;
    let entries = fs::read_dir(dir).during("looking for the package")?.flatten();
    entries
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .ok_or_else(|| Failure::new("build-deb.sh has built no package"))
}
