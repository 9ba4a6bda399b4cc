//! The library is installed with CMake. Then the example is built outside the checkout, with the
//! lines that the guide shows for CMake and for a Makefile, and runs until it leads.

mod common;

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use common::{SOURCE, assert_exports_only_the_interface, cargo_folder, from_guide, has_programs, succeed};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;

/// An election takes a second. The rest is margin for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const BOARD: &str = "thumbv7em-none-eabi";

fn has_tools(test: &str) -> bool {
    has_programs(
        test,
        &["cmake", "make", "pkg-config", "gcc"],
        "cmake make pkgconf gcc",
    )
}

fn cmake(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("cmake");
    command.current_dir(folder).args(arguments);
    command
}

/// Installs the library, and returns the prefix. The prefix is moved, as into a sysroot.
fn install(folder: &Path, options: &[&str]) -> PathBuf {
    succeed(cmake(folder, &["-S", SOURCE, "-B", "library", &cargo_folder()]).args(options));
    succeed(&mut cmake(folder, &["--build", "library"]));
    succeed(&mut cmake(
        folder,
        &["--install", "library", "--prefix", "installed"],
    ));
    fs::rename(folder.join("installed"), folder.join("moved")).unwrap();
    fs::remove_dir_all(folder.join("library")).unwrap();
    assert_exports_only_the_interface(&folder.join("moved/lib/libostrakon_c.a"));
    folder.join("moved")
}

/// Copies the example, and the guide's two files that build it.
fn write_project(folder: &Path) {
    let example = Path::new(SOURCE).join("examples/two_controllers.c");
    fs::copy(example, folder.join("two_controllers.c")).unwrap();
    fs::write(
        folder.join("CMakeLists.txt"),
        from_guide("cmake", "two_controllers"),
    )
    .unwrap();
    fs::write(folder.join("Makefile"), from_guide("make", "pkg-config")).unwrap();
}

/// Builds the example in both ways, and returns the two programs.
fn build_examples(folder: &Path, prefix: &Path, compiler: &str) -> [PathBuf; 2] {
    write_project(folder);
    let found = format!("-DCMAKE_PREFIX_PATH={}", prefix.display());
    succeed(cmake(folder, &["-S", ".", "-B", "build", &found]).env("CC", compiler));
    succeed(&mut cmake(folder, &["--build", "build"]));
    let mut make = Command::new("make");
    // Flags on the command line replace those of the Makefile.
    make.arg("CFLAGS=-O1").current_dir(folder).env("CC", compiler);
    succeed(make.env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig")));
    ["build/two_controllers", "two_controllers"].map(|name| folder.join(name))
}

/// Runs an example until it leads. `launcher` is the command line before the program.
fn leads(launcher: &[&str], program: &Path) {
    let command = |verb: &str| {
        let mut command = Command::new(launcher[0]);
        command.args(&launcher[1..]).arg(program).arg(verb);
        command.arg(program.with_extension("img"));
        command
    };
    succeed(&mut command("format"));
    let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut run = command("run");
    run.arg(addr.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = run.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (report, result) = std::sync::mpsc::channel();
    std::thread::spawn(move || report.send(lines.any(|line| line.is_ok_and(|line| line.contains("ACTIVE")))));
    let has_led = result.recv_timeout(TIMEOUT);
    let _ = child.kill();
    child.wait().unwrap();
    assert_eq!(has_led, Ok(true), "{}", program.display());
}

#[test]
#[ignore = "builds the optimized C library"]
fn installed_library_builds_example_with_cmake_and_with_make() {
    if !has_tools("installed_library_builds_example_with_cmake_and_with_make") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let prefix = install(folder.path(), &[]);
    let file = prefix.join("lib/pkgconfig/ostrakon.pc");
    let version = succeed(Command::new("pkg-config").arg("--modversion").arg(file));
    assert_eq!(version.trim(), env!("CARGO_PKG_VERSION"));
    for program in build_examples(folder.path(), &prefix, "gcc") {
        leads(&["env"], &program);
    }
}

#[test]
#[ignore = "builds the optimized C library"]
fn example_is_built_with_add_subdirectory() {
    if !has_tools("example_is_built_with_add_subdirectory") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    write_project(folder.path());
    let lines = from_guide("cmake", "two_controllers");
    let find = "find_package(ostrakon 0.5 REQUIRED)";
    let lines = lines.replace(find, &format!("add_subdirectory(\"{SOURCE}\" ostrakon)"));
    fs::write(folder.path().join("CMakeLists.txt"), lines).unwrap();
    succeed(&mut cmake(
        folder.path(),
        &["-S", ".", "-B", "build", &cargo_folder()],
    ));
    succeed(&mut cmake(folder.path(), &["--build", "build"]));
    leads(&["env"], &folder.path().join("build/two_controllers"));
}

#[test]
#[ignore = "builds the optimized C library"]
fn host_project_rejects_embedded_package() {
    if !has_tools("host_project_rejects_embedded_package") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    write_project(folder.path());
    let target = format!("-DOSTRAKON_RUST_TARGET={BOARD}");
    succeed(&mut cmake(
        folder.path(),
        &["-S", SOURCE, "-B", "library", &target],
    ));
    let found = format!("-Dostrakon_DIR={}", folder.path().join("library").display());
    let output = cmake(folder.path(), &["-S", ".", "-B", "build", &found])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("(32bit)"), "{text}");
}

#[test]
#[ignore = "builds the optimized C library"]
fn cross_build_without_a_rust_target_is_rejected() {
    if !has_tools("cross_build_without_a_rust_target_is_rejected") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let mut command = cmake(
        folder.path(),
        &["-S", SOURCE, "-B", ".", "-DCMAKE_SYSTEM_NAME=Generic"],
    );
    let output = command.output().unwrap();
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("OSTRAKON_RUST_TARGET"));
}

#[test]
#[ignore = "builds the optimized C library"]
fn cross_built_example_runs_under_qemu() {
    let test = "the example on s390x";
    let target = "s390x-unknown-linux-gnu";
    if let Some(reason) = skipped::without_target(target).unwrap() {
        return skipped::note(test, &reason);
    }
    let emulator = ["qemu-s390x-static", "qemu-s390x"]
        .into_iter()
        .find(|name| is_installed(name));
    let emulator = match emulator {
        Some(emulator) if is_installed("s390x-linux-gnu-gcc") && has_tools(test) => emulator,
        _ => return skipped::note(test, "apt-get install qemu-user-static gcc-s390x-linux-gnu"),
    };
    let folder = tempfile::tempdir().unwrap();
    let prefix = install(folder.path(), &[&format!("-DOSTRAKON_RUST_TARGET={target}")]);
    for program in build_examples(folder.path(), &prefix, "s390x-linux-gnu-gcc") {
        leads(&[emulator, "-L", "/usr/s390x-linux-gnu"], &program);
    }
}

#[test]
#[ignore = "builds the optimized C library"]
fn library_with_all_options_is_installed_for_a_bare_target() {
    let test = "library_with_all_options_is_installed_for_a_bare_target";
    if let Some(reason) = skipped::without_target(BOARD).unwrap() {
        return skipped::note(test, &reason);
    }
    if !has_tools(test) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let options = [
        "-DCMAKE_SYSTEM_NAME=Generic",
        &format!("-DOSTRAKON_RUST_TARGET={BOARD}"),
        "-DOSTRAKON_KIT=ON",
        "-DOSTRAKON_STORE=ON",
        "-DOSTRAKON_PLATFORM_CHECKSUM=ON",
    ];
    let prefix = install(folder.path(), &options);
    let library = succeed(
        Command::new("readelf")
            .arg("-hsW")
            .arg(prefix.join("lib/libostrakon_c.a")),
    );
    assert!(library.contains(" ARM\n") && library.contains(" ostrakon_store_begin\n"));
    assert!(library.contains(" UND ostrakon_platform_crc32c\n"));
    let flags = succeed(
        Command::new("pkg-config")
            .arg("--cflags")
            .arg(prefix.join("lib/pkgconfig/ostrakon.pc")),
    );
    assert!(flags.contains("-DOSTRAKON_KIT -DOSTRAKON_STORE"), "{flags}");
}
