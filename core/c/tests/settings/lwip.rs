//! The example `lwip` on the real lwIP, in virtual time. `lwip/script.c` has the faults and the checks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::skipped;

use crate::common::{SOURCE, has_programs, succeed};
use crate::{build, compiler};

const TEST: &str = "the store on lwIP";

fn c_files(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "c"))
}

#[test]
#[ignore = "builds the C library, and needs lwIP"]
fn lwip_example_survives_failover_cable_pulls_and_exhausted_buffers() {
    let lwip = std::env::var_os("LWIP_DIR").map_or_else(|| workspace().join("target/lwip"), PathBuf::from);
    let lwip = lwip.join("src");
    if !lwip.is_dir() {
        return skipped::note(TEST, "no lwIP here (set LWIP_DIR to its sources, or run .ci/run)");
    }
    if !has_programs(TEST, &["cmake", "make"], "cmake make") {
        return;
    }
    let folder = build(&[]);
    let [example, rig, board] =
        ["examples/lwip", "tests/settings/lwip", "examples/pair"].map(|path| Path::new(SOURCE).join(path));
    let compile = |mut command: Command| {
        command.current_dir(folder.path());
        for headers in [&example, &rig, &board] {
            command.arg("-I").arg(headers);
        }
        succeed(command.arg("-isystem").arg(lwip.join("include")))
    };

    // lwIP's own warnings are not ours to fix.
    let mut stack = Command::new("cc");
    stack.args(["-w", "-fPIC", "-r", "-o", "lwip.o"]);
    stack.args(c_files(&lwip.join("core")).chain(c_files(&lwip.join("core/ipv4"))));
    stack.arg(lwip.join("netif/ethernet.c"));
    compile(stack);

    let mut firmware = compiler();
    firmware.args(["-fPIC", "-shared", "-Dmain=firmware_main", "-o", "a.so"]);
    firmware.args(c_files(&example)).arg(rig.join("nic.c"));
    firmware.args([
        "lwip.o",
        "ostrakon/libostrakon_c.a",
        "-Wl,-Bsymbolic,--gc-sections",
    ]);
    compile(firmware);
    fs::copy(folder.path().join("a.so"), folder.path().join("b.so")).unwrap();

    // ISO C cannot convert the result of `dlsym` to a function.
    let mut chassis = compiler();
    chassis.args(["chassis.c", "script.c"].map(|name| rig.join(name)));
    chassis.args(["-Wno-pedantic", "-rdynamic", "-ldl", "-o", "pair"]);
    compile(chassis);

    let mut pair = Command::new(folder.path().join("pair"));
    print!(
        "{}",
        succeed(pair.current_dir(folder.path()).args(["./a.so", "./b.so"]))
    );
}
