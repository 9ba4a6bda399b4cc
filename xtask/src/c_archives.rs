//! `cargo xtask c-archives`: the C library, ready to link on a machine without Rust.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::{cargo, target_dir, workspace};
use ostrakon_harness::failure::{During, Failure, Result, ensure, ensure_usage};
use ostrakon_harness::processes::{is_installed, output, run, succeed};
use ostrakon_harness::skipped::without_target;

pub(crate) const HELP: &str = "\
cargo xtask c-archives [TARGET …]

Builds target/c-archives/ostrakon-c-VERSION-TARGET.tar.gz for each named Rust target, or for `host`. The default is
the host and each bare-metal target that is installed. Needs cmake, make and tar.

An archive has the static libraries, the header, files for CMake and pkg-config, the examples, the manual and the
licences. The host's also has ostrakon-sim, which tests a C firmware.
";

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The CMake options of each library. With the store's code, an elector would be a tenth larger, so there are two.
const LIBRARIES: [&[&str]; 2] = [
    &["-DOSTRAKON_KIT=ON"],
    &[
        "-DOSTRAKON_KIT=ON",
        "-DOSTRAKON_DURABLE=ON",
        "-DOSTRAKON_INSTALL_AS_STORE=ON",
    ],
];

/// Files and directories of the repository, and their places in each archive.
const FILES: [(&str, &str); 5] = [
    ("core/c/examples", "examples"),
    ("xtask/c-archives/README.md", "README.md"),
    ("docs", "docs"),
    ("LICENSE-APACHE", "LICENSE-APACHE"),
    ("LICENSE-MIT", "LICENSE-MIT"),
];

/// The same for the host's archive only.
const SIM_FILES: [(&str, &str); 3] = [
    ("core/c/sim/include/ostrakon_sim.h", "include"),
    ("core/c/sim/package/ostrakon_sim.map", "lib"),
    ("core/c/sim/package/ostrakon-part-sim.cmake", "lib/cmake/ostrakon"),
];

pub(crate) fn command(named: &[&str]) -> Result<()> {
    let host = run("rustc", &["--print", "host-tuple"])?;
    let targets = choose_targets(named, &host)?;
    for program in ["cmake", "make", "tar"] {
        ensure(is_installed(program), || {
            format!("{program} is missing (on Debian: apt-get install {program})")
        })?;
    }

    for target in targets {
        let archive = build(&target, target == host).during(format!("the archive for {target}"))?;
        println!("{}", archive.display());
    }
    Ok(())
}

fn choose_targets(named: &[&str], host: &str) -> Result<Vec<String>> {
    let known = run("rustc", &["--print", "target-list"])?;
    let mut targets = Vec::new();

    for &name in named {
        let target = if name == "host" { host } else { name };
        ensure_usage(known.lines().any(|found| found == target), || {
            format!("unknown target {target}, expected `host` or a name from `rustup target list`")
        })?;
        if let Some(reason) = without_target(target)? {
            return Err(Failure::new(reason));
        }
        targets.push(target.to_owned());
    }

    if named.is_empty() {
        targets.push(host.to_owned());
        for target in known.lines() {
            let is_bare_metal = target.split('-').any(|part| part == "none");
            if is_bare_metal && without_target(target)?.is_none() {
                targets.push(target.to_owned());
            }
        }
    }
    Ok(targets)
}

fn build(target: &str, is_host: bool) -> Result<PathBuf> {
    let name = format!("ostrakon-c-{VERSION}-{target}");
    let scratch = tempfile::tempdir().during("creating a directory")?;
    let root = scratch.path().join(&name);

    for options in LIBRARIES {
        install_library(&root, if is_host { "" } else { target }, options)?;
    }
    for (from, to) in FILES {
        copy(&workspace().join(from), &root.join(to))?;
    }
    adjust_links(&root)?;
    if is_host {
        install_sim(&root)?;
    }

    // The test program contains the whole library.
    let package = if is_host { "ostrakon-c-sim" } else { "ostrakon-c" };
    let mut notices = Command::new("sh");
    notices.current_dir(workspace()).arg("xtask/third-party.sh");
    notices.args(["--package", package, "--all-features", "--target", target]);
    fs::write(root.join("THIRD-PARTY"), output(&mut notices)? + "\n").during("writing the licences")?;

    let directory = build_dir().join("c-archives");
    fs::create_dir_all(&directory).during(directory.display())?;
    let archive = directory.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args([
        "--create",
        "--gzip",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--mode=a+rX,go-w",
    ]);
    succeed(tar.arg("--file").arg(&archive).arg(name).current_dir(&scratch))?;
    Ok(archive)
}

/// An empty `target` is the host.
fn install_library(root: &Path, target: &str, options: &[&str]) -> Result<()> {
    let build = tempfile::tempdir().during("creating a directory")?;
    let cmake = |arguments: &[&str]| {
        let mut command = Command::new("cmake");
        command.current_dir(&build).args(arguments);
        command
    };

    let mut configure = cmake(options);
    configure.arg(format!("-DOSTRAKON_RUST_TARGET={target}"));
    configure.arg(format!("-DOSTRAKON_CARGO_TARGET_DIR={}", build_dir().display()));
    output(configure.arg(workspace().join("core/c")))?;

    succeed(&mut cmake(&["--build", "."]))?;
    output(cmake(&["--install", ".", "--prefix"]).arg(root)).map(drop)
}

/// Points the manual's links to the examples and headers at their places in the archive, and back.
fn adjust_links(root: &Path) -> Result<()> {
    let script = r"s#core/c/(sim/)?(examples|include)#\2#g; s#\.\./\.\./\.\./docs/#../docs/#g";
    let mut find = Command::new("find");
    find.arg(root)
        .args(["-name", "*.md", "-exec", "sed", "-Ei", script, "{}", "+"]);
    succeed(&mut find)
}

fn install_sim(root: &Path) -> Result<()> {
    // A build of the whole workspace would give the store other features than firmware has.
    succeed(&mut cargo("build --locked --release --package ostrakon-c-sim"))?;
    fs::create_dir(root.join("bin")).during("creating bin")?;
    copy(&build_dir().join("release/ostrakon-sim"), &root.join("bin"))?;

    for (from, to) in SIM_FILES {
        copy(&workspace().join(from), &root.join(to))?;
    }
    let package =
        include_str!("../../core/c/sim/package/ostrakon-sim.pc.in").replace("@PROJECT_VERSION@", VERSION);
    fs::write(root.join("lib/pkgconfig/ostrakon-sim.pc"), package).during("writing ostrakon-sim.pc")
}

/// Absolute, because the tools run in other directories.
fn build_dir() -> PathBuf {
    workspace().join(target_dir())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    succeed(Command::new("cp").arg("-RL").arg(from).arg(to))
}
