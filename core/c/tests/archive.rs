//! The static library exports only its API symbols, and does not override the program's own routines.
//!
//! The library is built here with the guide's commands for a build without CMake. `package.rs` and
//! `pair.rs` check that of CMake. With `OSTRAKON_ALL_TARGETS`, more targets are checked.

mod common;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::{
    SOURCE, assert_exports_only_the_interface, assert_only_the_mount_has_cryptography, build_archive,
    has_programs, has_target, succeed,
};

const CORTEX_M4: &str = "thumbv7em-none-eabi";

/// Calls ostrakon, and uses runtime routines that Rust also defines.
const PROGRAM: &str = "#include \"ostrakon.h\"\n\
    void *memcpy(void *, const void *, size_t);\n\
    double sqrt(double);\n\
    void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) { for (;;) {} }\n\
    volatile double number;\n\
    char bytes[64];\n\
    void _start(void) {\n\
        memcpy(bytes, ostrakon_error_text(0), (size_t)number);\n\
        number = sqrt(number * number);\n\
        ostrakon_run(0, 0, 0);\n\
        ostrakon_start(0, 0, 0, 0, 0, 0);\n\
    }\n";

/// Stands for the firmware's C library.
const LIBRARY: &str = "#include <stddef.h>\n\
    void *memcpy(void *to, const void *from, size_t length) { return to; }\n\
    double sqrt(double number) { return number; }\n";

/// Links a firmware without a warning. Its routines must come from its own libraries, although these
/// follow ostrakon on the command line.
fn links_with_its_own_routines(archive: &Path, tools: &str, flags: &[&str], multiply: Option<&str>) {
    let folder = archive.parent().unwrap();
    fs::write(folder.join("main.c"), PROGRAM).unwrap();
    fs::write(folder.join("own.c"), LIBRARY).unwrap();
    let tool = |name: &str| {
        let mut command = Command::new(format!("{tools}-{name}"));
        command.current_dir(folder);
        command
    };
    let mut compile = tool("gcc");
    compile
        .args(flags)
        .args(["-ffreestanding", "-c", "main.c", "own.c"]);
    succeed(compile.arg(format!("-I{SOURCE}/include")));
    succeed(tool("ar").args(["rc", "libown.a", "own.o"]));
    let mut link = tool("gcc");
    link.args(flags)
        .args(["-nostdlib", "-static", "main.o"])
        .arg(archive);
    link.args(["libown.a", "-lgcc", "-Wl,--gc-sections,--fatal-warnings"]);
    succeed(&mut link);
    // The linker counts each line of a trace as a warning.
    link.arg("-Wl,--no-fatal-warnings");
    let expected = [("memcpy", "libown.a"), ("sqrt", "libown.a")].into_iter();
    let expected: Vec<_> = expected.chain(multiply.map(|name| (name, "libgcc.a"))).collect();
    let trace = succeed(
        link.args(
            expected
                .iter()
                .map(|(name, _)| format!("-Wl,--trace-symbol={name}")),
        ),
    );
    for (name, library) in expected {
        let defines = |line: &&str| line.ends_with(&format!(": definition of {name}"));
        let definitions: Vec<_> = trace.lines().filter(defines).collect();
        assert!(
            matches!(definitions[..], [line] if line.contains(library)),
            "{name}: {trace}"
        );
    }
}

fn checked_archive(folder: &Path, options: &[&str]) -> PathBuf {
    let archive = build_archive(folder, options);
    assert_exports_only_the_interface(&archive);
    archive
}

#[test]
#[ignore = "builds the optimized C library"]
fn archive_does_not_override_host_libm() {
    if !has_programs("the archive on the host", &["gcc", "readelf"], "gcc") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let archive = checked_archive(folder.path(), &[]);
    // Rust's routines do not set errno.
    let program = "#include <errno.h>\n#include <math.h>\n#include \"ostrakon.h\"\n\
        void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {}\n\
        int main(void) {\n\
            volatile double zero = 0, result = fmod(1, zero);\n\
            int fmod_errno = errno;\n\
            errno = 0;\n\
            result = sqrt(zero - 1);\n\
            return !(fmod_errno == EDOM && errno == EDOM && ostrakon_run(0, 0, 0));\n\
        }\n";
    fs::write(folder.path().join("main.c"), program).unwrap();
    let mut link = Command::new("gcc");
    link.current_dir(&folder).arg(format!("-I{SOURCE}/include"));
    succeed(
        link.arg("main.c")
            .arg(archive)
            .args(["-lm", "-Wl,--fatal-warnings"]),
    );
    succeed(&mut Command::new(folder.path().join("a.out")));
}

/// Each target takes a build of its own, so CI checks only the first.
#[test]
#[ignore = "builds the optimized C library"]
fn archive_does_not_override_firmware_runtime_routines() {
    let test = "the archive on a Cortex-M4";
    if !has_target(test, CORTEX_M4) || !has_programs(test, &["arm-none-eabi-gcc"], "gcc-arm-none-eabi") {
        return;
    }
    // The default script of the linker for RISC-V makes one segment of code and data.
    let riscv = ["-march=rv32imac", "-mabi=ilp32", "-Wl,--no-warn-rwx-segments"];
    let hard_float = ["-mcpu=cortex-m4", "-mfloat-abi=hard"];
    let targets: [(&str, &str, &[&str], _); 5] = [
        (
            CORTEX_M4,
            "arm-none-eabi",
            &["-mcpu=cortex-m4"],
            Some("__aeabi_dmul"),
        ),
        (
            "riscv32imac-unknown-none-elf",
            "riscv64-unknown-elf",
            &riscv,
            Some("__muldf3"),
        ),
        (
            "thumbv7em-none-eabihf",
            "arm-none-eabi",
            &hard_float,
            Some("__aeabi_dmul"),
        ),
        ("aarch64-unknown-none", "aarch64-linux-gnu", &[], None),
        (
            "thumbv6m-none-eabi",
            "arm-none-eabi",
            &["-mcpu=cortex-m0"],
            Some("__aeabi_dmul"),
        ),
    ];
    let count = std::env::var_os("OSTRAKON_ALL_TARGETS").map_or(1, |_| targets.len());
    for (target, tools, flags, multiply) in targets.into_iter().take(count) {
        let folder = tempfile::tempdir().unwrap();
        let archive = checked_archive(folder.path(), &["--target", target, "--features", "kit"]);
        links_with_its_own_routines(&archive, tools, flags, multiply);
    }
}

#[test]
#[ignore = "builds the optimized C library"]
fn archive_builds_with_gnu_binutils() {
    let test = "the archive with the tools of GNU";
    if !has_target(test, CORTEX_M4) || !has_programs(test, &["arm-none-eabi-gcc"], "gcc-arm-none-eabi") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let tools = [
        ("OSTRAKON_LD", "arm-none-eabi-ld"),
        ("OSTRAKON_OBJCOPY", "arm-none-eabi-objcopy"),
    ];
    let archive = common::build_archive_with(
        folder.path(),
        &["--target", CORTEX_M4, "--features", "kit"],
        &tools,
    );
    assert_exports_only_the_interface(&archive);
    links_with_its_own_routines(
        &archive,
        "arm-none-eabi",
        &["-mcpu=cortex-m4"],
        Some("__aeabi_dmul"),
    );
}

/// The symbols of a program in `examples/without_kit`, after linking.
fn symbols_of_example(archive: &Path, file: &str) -> String {
    let folder = archive.parent().unwrap();
    let source = format!("{SOURCE}/examples/without_kit/{file}");
    let mut link = Command::new("gcc");
    link.current_dir(folder).arg(format!("-I{SOURCE}/include"));
    // The example leaves the functions of the platform to the reader.
    link.args(["-no-pie", "-Wl,--gc-sections,--unresolved-symbols=ignore-all"]);
    succeed(link.arg(source).arg(archive));
    succeed(Command::new("nm").arg(folder.join("a.out")))
}

#[test]
#[ignore = "builds the optimized C library"]
fn program_with_an_elector_links_no_cryptography() {
    if !has_programs("the symbols of an elector", &["gcc", "nm"], "gcc") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let archive = build_archive(folder.path(), &[]);
    let mount = symbols_of_example(&archive, "mount.c");
    let elector = symbols_of_example(&archive, "elector.c");
    assert!(elector.contains("T ostrakon_elector_run"));
    assert_only_the_mount_has_cryptography(&mount, &elector);
    assert!(mount.contains("noise_protocol") && !elector.contains("noise_protocol"));
    // The library was built without that feature.
    assert!(!succeed(Command::new("nm").arg(archive)).contains("ostrakon_kit"));
}
