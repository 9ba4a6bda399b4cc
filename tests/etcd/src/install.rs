//! Finds the programs of the long tests, or installs them below the target directory.
//!
//! Each function returns the directory of the programs. A directory that the user has chosen comes first.

use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::{run, succeed};

const SYSTEM_PYTHON: &str = "/usr/bin/python3";

pub(crate) fn kubernetes(chosen: Option<PathBuf>) -> Result<PathBuf> {
    let prefix = target_dir().join("kubernetes");
    find(chosen, &["kube-apiserver", "kubectl"], prefix.join("bin"), || {
        let mut command = Command::new("micromamba");
        command.args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
        ]);
        command.arg("--prefix").arg(&prefix);
        succeed(command.args(["kubernetes-server=1.34", "kubernetes-client=1.34"]))
            .during("installing Kubernetes (or name its directory with --bin)")
    })
}

pub(crate) fn patroni(chosen: Option<PathBuf>) -> Result<PathBuf> {
    let prefix = target_dir().join("patroni");
    find(chosen, &["patroni"], prefix.join("bin"), || {
        // The Python in PATH may lie in a home directory, where the user postgres cannot run it.
        let python = if Path::new(SYSTEM_PYTHON).exists() {
            SYSTEM_PYTHON
        } else {
            "python3"
        };
        succeed(
            Command::new(python)
                .args(["-m", "venv", "--without-pip"])
                .arg(&prefix),
        )?;
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "--python"]).arg(prefix.join("bin/python"));
        succeed(pip.args([
            "install",
            "--quiet",
            "patroni[etcd3]==4.1.*",
            "psycopg[binary]==3.*",
        ]))
    })
}

pub(crate) fn postgres(chosen: Option<PathBuf>) -> Result<PathBuf> {
    match chosen {
        Some(dir) => std::path::absolute(&dir).during(dir.display()),
        None => run("pg_config", &["--bindir"])
            .map(PathBuf::from)
            .during("looking for PostgreSQL (apt-get install postgresql, or use --postgres-bin)"),
    }
}

fn find(
    chosen: Option<PathBuf>,
    programs: &[&str],
    own: PathBuf,
    install: impl FnOnce() -> Result<()>,
) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_all = |dir: &PathBuf| programs.iter().all(|program| dir.join(program).is_file());
    let dir = match chosen.or_else(|| std::env::split_paths(&path).find(has_all)) {
        Some(dir) => dir,
        None if has_all(&own) => own,
        None => install().map(|()| own)?,
    };
    std::path::absolute(&dir).during(dir.display())
}
