//! What a guest boots: a kernel of this machine, and an archive of programs, scripts and kernel
//! modules.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::failure::{During, Failure, Result};
use ostrakon_harness::processes::output;

/// Kernel modules of a guest, as far as the kernel has them. The first watchdog becomes
/// `/dev/watchdog0`: that of QEMU, or else that of the kernel's own timers.
const MODULES: [&str; 10] = [
    "virtio_pci",
    "virtio_net",
    "crc32c_generic",
    "iscsi_tcp",
    "sd_mod",
    "sg",
    "dm_round_robin",
    "nbd",
    "i6300esb",
    "softdog",
];

/// Intel's watchdog, filesystems, LIO and the two sides of NVMe over TCP. Their modules are in
/// `/optional/NAME`. A guest loads them only when it needs them.
const OPTIONAL_MODULES: [&str; 9] = [
    "lpc_ich",
    "iTCO_wdt",
    "ext4",
    "xfs",
    "nfsv4",
    "nvme_tcp",
    "nvmet_tcp",
    "iscsi_target_mod",
    "target_core_iblock",
];

/// Programs that a guest runs, beside ostrakon.
pub(super) const PROGRAMS: [&str; 7] = [
    "busybox",
    "iscsid",
    "iscsiadm",
    "dmsetup",
    "nbd-client",
    "sg_persist",
    "debugfs",
];

/// Scripts of a guest, and where they belong.
const SCRIPTS: [(&str, &str); 10] = [
    ("init", include_str!("guest_files/init")),
    ("bin/append", include_str!("guest_files/append")),
    ("bin/write_once", include_str!("guest_files/write_once")),
    ("bin/fence_qemu", include_str!("guest_files/fence_qemu")),
    ("bin/fence_moody", include_str!("guest_files/fence_moody")),
    ("marking/mount", include_str!("guest_files/mount")),
    ("bin/prepare", include_str!("guest_files/prepare")),
    ("bin/use_lio", include_str!("guest_files/use_lio")),
    ("bin/use_nvme", include_str!("guest_files/use_nvme")),
    ("bin/service", include_str!("guest_files/service")),
];

/// Programs of a guest that are in C, because their system calls would need `unsafe`.
const SOURCES: [(&str, &str); 2] = [
    ("abandon", include_str!("guest_files/abandon.c")),
    ("scribe", include_str!("guest_files/scribe.c")),
];

/// Directories of a guest. The last two are for open-iscsi.
const DIRS: [&str; 9] = [
    "bin",
    "dev",
    "proc",
    "sys",
    "tmp",
    "marking",
    "run",
    "run/lock/iscsi",
    "etc/iscsi",
];

/// A kernel, and its modules by name.
pub(super) struct Kernel {
    pub(super) image: PathBuf,
    modules: BTreeMap<String, PathBuf>,
}

impl Kernel {
    pub(super) fn find(root: &Path) -> std::result::Result<Self, String> {
        let none = || format!("no boot/vmlinuz-* with matching modules in {}", root.display());
        let entries = fs::read_dir(root.join("boot")).map_err(|_| none())?;
        for entry in entries.flatten() {
            let name = entry.file_name();
            let Some(version) = name.to_str().and_then(|name| name.strip_prefix("vmlinuz-")) else {
                continue;
            };
            let mut modules = BTreeMap::new();
            for dir in ["lib/modules", "usr/lib/modules"] {
                collect(&root.join(dir).join(version), &mut modules);
            }
            if modules.contains_key("iscsi_tcp") {
                return Ok(Self {
                    image: entry.path(),
                    modules,
                });
            }
        }
        Err(none())
    }

    /// Adds a module after all modules that it needs.
    fn add(&self, name: &str, command: &mut Vec<PathBuf>) -> Result<()> {
        let Some(path) = self.modules.get(&name.replace('-', "_")) else {
            // The module is built in.
            return Ok(());
        };
        if command.contains(path) {
            return Ok(());
        }
        let bytes = read_module(path)?;
        let mark = b"\0depends=";
        if let Some(at) = bytes.windows(mark.len()).position(|bytes| bytes == mark) {
            let names = bytes[at + mark.len()..]
                .split(|&byte| byte == 0)
                .next()
                .unwrap_or_default();
            for needed in String::from_utf8_lossy(names)
                .split(',')
                .filter(|name| !name.is_empty())
            {
                self.add(needed, command)?;
            }
        }
        command.push(path.clone());
        Ok(())
    }
}

fn collect(dir: &Path, modules: &mut BTreeMap<String, PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        // Follows no links: the directory of modules links to that of the kernel's sources.
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&path, modules);
        } else if let Some(name) = module_name(&path) {
            modules.insert(name.replace('-', "_"), path);
        }
    }
}

/// The name of the module in `NAME.ko`, or in a compressed file such as `NAME.ko.xz`.
fn module_name(path: &Path) -> Option<&str> {
    Some(path.file_name()?.to_str()?.split_once(".ko")?.0)
}

/// Reads a module, and decompresses it if necessary.
fn read_module(path: &Path) -> Result<Vec<u8>> {
    let program = match path.extension().and_then(OsStr::to_str) {
        Some("gz") => "gzip",
        Some("xz") => "xz",
        Some("zst") => "zstd",
        _ => return fs::read(path).during(format!("reading {}", path.display())),
    };
    let action = format!("decompressing {} with {program}", path.display());
    let ended = Command::new(program)
        .arg("-dc")
        .arg(path)
        .output()
        .during(&action)?;
    if !ended.status.success() {
        let error = String::from_utf8_lossy(&ended.stderr);
        return Err(Failure::new(format!("{action}: {error}")));
    }
    Ok(ended.stdout)
}

/// Finds a program in PATH, or in the sbin directories.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    dirs.map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// A tool that makes or checks filesystems.
pub(super) fn tool(name: &str) -> Result<Command> {
    let found = find(name).map(Command::new);
    found.ok_or_else(|| Failure::new(format!("{name} is not installed; install e2fsprogs and xfsprogs")))
}

/// Packs the archive.
pub(super) fn initrd(kernel: &Kernel, ostrakon: &Path, dir: &Path) -> Result<PathBuf> {
    let root = dir.join("root");
    for name in DIRS {
        fs::create_dir_all(root.join(name)).during("creating the guests' directories")?;
    }
    let found = PROGRAMS.iter().filter_map(|&name| Some((name, find(name)?)));
    let mut programs: Vec<_> = found.chain([("ostrakon", ostrakon.to_owned())]).collect();
    for (name, source) in SOURCES {
        programs.push((name, compile(dir, name, source)?));
    }
    for (name, program) in programs {
        copy(&program, &root.join("bin").join(name))?;
        for library in libraries(&program)? {
            let inside = root.join(library.strip_prefix("/").unwrap_or(&library));
            if let Some(parent) = inside.parent() {
                fs::create_dir_all(parent).during("creating the guests' directories")?;
            }
            copy(&library, &inside)?;
        }
    }
    let mut command = Vec::new();
    for name in MODULES {
        kernel.add(name, &mut command)?;
    }
    copy_modules(&command, &root.join("modules"))?;
    for name in OPTIONAL_MODULES {
        let mut more = command.clone();
        kernel.add(name, &mut more)?;
        copy_modules(&more[command.len()..], &root.join("optional").join(name))?;
    }
    for (name, text) in SCRIPTS {
        let script = root.join(name);
        let written = fs::write(&script, text)
            .and_then(|()| fs::set_permissions(&script, fs::Permissions::from_mode(0o755)));
        written.during(format!("writing {name}"))?;
    }
    let pack = "find . | busybox cpio -o -H newc >../initrd";
    output(Command::new("sh").args(["-c", pack]).current_dir(root))?;
    Ok(dir.join("initrd"))
}

/// Copies modules, with names that keep their order.
fn copy_modules(modules: &[PathBuf], dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).during("creating the guests' directories")?;
    for (number, module) in modules.iter().enumerate() {
        let name = format!("{number:02}-{}.ko", module_name(module).unwrap_or_default());
        fs::write(dir.join(&name), read_module(module)?).during(format!("writing {name}"))?;
    }
    Ok(())
}

fn compile(dir: &Path, name: &str, source: &str) -> Result<PathBuf> {
    let file = format!("{name}.c");
    fs::write(dir.join(&file), source).during(format!("writing {file}"))?;
    output(Command::new("cc").args(["-o", name, &file]).current_dir(dir))?;
    Ok(dir.join(name))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to)
        .map(drop)
        .during(format!("copying {}", from.display()))
}

/// Libraries that the program is linked with, and the loader. A static program has none.
fn libraries(program: &Path) -> Result<Vec<PathBuf>> {
    let listed = Command::new("ldd").arg(program).output().during("running ldd")?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    let paths = listed.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(PathBuf::from).collect())
}
