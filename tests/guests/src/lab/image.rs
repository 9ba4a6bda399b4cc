//! What the guests boot: a cached Debian filesystem with its kernels, and a command's own files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{target_dir, workspace};
use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::processes::{output, succeed};

use super::machine::Machine;

#[derive(Clone)]
pub(crate) struct Image {
    /// The output of `build-image.sh`.
    pub(super) dir: PathBuf,
    /// Files of this machine, and their paths in each guest.
    pub(crate) files: Vec<(PathBuf, String)>,
}

impl Image {
    /// Builds the image unless it is up to date. QEMU gets the kernel in `kernel_root`, or else Debian's.
    pub(crate) fn build(kernel_root: Option<&Path>) -> Result<Self> {
        let name = kernel_root.map_or("guests/image", |_| "guests/image-with-kernel");
        let dir = std::path::absolute(target_dir().join(name)).during("finding target/guests")?;
        let script = source("lab/build-image.sh");
        succeed(Command::new("sh").arg(script).arg(&dir).args(kernel_root))?;
        let files = Vec::new();
        Ok(Self { dir, files })
    }

    /// Creates a machine's disk in `dir`.
    pub(super) fn create_disk(&self, machine: &Machine, dir: &Path) -> Result<()> {
        let disk = machine.disk(dir);
        let root = self.dir.join("root.img");
        output(Command::new("cp").arg("--sparse=always").arg(root).arg(&disk))?;
        let mut files = self.files.clone();
        for (path, text) in &machine.files {
            let source = dir.join(path.replace('/', "-"));
            fs::write(&source, format!("{text}\n")).during(format!("writing {}", source.display()))?;
            files.push((source, path.to_string()));
        }
        let writes: String = files
            .iter()
            .map(|(source, path)| format!("write \"{}\" {path}\n", source.display()))
            .collect();
        let script = dir.join("debugfs");
        fs::write(&script, writes).during("writing the debugfs script")?;
        let ended = Command::new("debugfs")
            .arg("-wf")
            .arg(script)
            .arg(disk)
            .output()
            .during("running debugfs")?;
        // debugfs exits with 0 even if a command fails. Its first line is its version.
        let errors = String::from_utf8_lossy(&ended.stderr);
        ensure(errors.lines().count() == 1, || {
            format!("cannot prepare the disk of guest {}: {errors}", machine.name)
        })
    }
}

/// A file in this crate's `src`.
pub(crate) fn source(path: &str) -> PathBuf {
    workspace().join("tests/guests/src").join(path)
}
