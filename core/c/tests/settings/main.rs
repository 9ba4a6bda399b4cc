//! The store from C: the example `settings` on the Cortex-M4 and on TCP, and each call in `calls.c`
//! and `servicing.c`.

#[path = "../common/mod.rs"]
mod common;
mod lwip;

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use common::{SOURCE, cargo_folder, from_guide, has_programs, has_target, succeed};
use ostrakon_harness::released::stored;
use ostrakon_harness::settings::play;
use tempfile::{TempDir, tempdir};

fn build(options: &[&str]) -> TempDir {
    let folder = tempdir().unwrap();
    let mut configure = Command::new("cmake");
    configure
        .arg("-S")
        .arg(Path::new(SOURCE).join("examples/settings"));
    succeed(
        configure
            .arg("-B")
            .arg(folder.path())
            .arg(cargo_folder())
            .args(options),
    );
    succeed(Command::new("cmake").arg("--build").arg(folder.path()));
    folder
}

fn compiler() -> Command {
    let mut command = Command::new("cc");
    command.args([
        "-std=c99",
        "-pedantic",
        "-Wall",
        "-Werror",
        "-DOSTRAKON_KIT",
        "-DOSTRAKON_STORE",
    ]);
    command.arg(format!("-I{SOURCE}/include"));
    command
}

#[test]
#[ignore = "needs an idle machine"]
fn each_call_works_and_setting_survives_failover_over_tcp() {
    if !has_programs("the store in C over TCP", &["cmake", "make"], "cmake make") {
        return;
    }
    let folder = build(&[]);
    let [archive, example] = ["ostrakon/libostrakon_c.a", "settings"].map(|name| folder.path().join(name));
    let updating = c_blocks(include_str!("../../../../docs/firmware/updating.md"));
    std::fs::write(folder.path().join("updating_guide.h"), updating).unwrap();
    let card = stored("0.10.0/import-card.img").unwrap();
    std::fs::write(folder.path().join("import-card.img"), card).unwrap();
    for name in ["calls", "servicing"] {
        let program = folder.path().join(name);
        succeed(
            compiler()
                .arg(format!("{SOURCE}/tests/settings/{name}.c"))
                .arg("-I")
                .arg(folder.path())
                .arg(&archive)
                .args(["-Wl,--gc-sections", "-o"])
                .arg(&program),
        );
        succeed(Command::new(program).current_dir(folder.path()));
    }
    run_tasks(folder.path());
    let board = |slot: &str| {
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut command = Command::new(&example);
        command.env("SLOT", slot).env("PORT", free.port().to_string());
        command
    };
    play(folder.path(), &board).unwrap();
}

/// Runs `tasks.c`, which includes the example of that name, on the library in `folder`.
fn run_tasks(folder: &Path) {
    // Lazy binding would use the small stacks.
    succeed(
        compiler()
            .current_dir(folder)
            .arg(format!("{SOURCE}/tests/settings/tasks.c"))
            .args(["ostrakon/libostrakon_c.a", "-pthread"])
            .args(["-Wl,--gc-sections,-z,now", "-o", "tasks"]),
    );
    print!("{}", succeed(&mut Command::new(folder.join("tasks"))));
}

/// The compiler's diagnostics, if any.
fn diagnostics(code: &str) -> Option<String> {
    let folder = tempdir().unwrap();
    let source = folder.path().join("code.c");
    std::fs::write(&source, code).unwrap();
    let output = compiler()
        .args(["-fsyntax-only", "-fno-diagnostics-show-caret"])
        .arg(source)
        .output()
        .unwrap();
    (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
#[ignore = "needs an idle machine"]
fn invalid_memory_declaration_does_not_compile() {
    for (sizes, words) in [
        ("1 << 20, 256, 1, OSTRAKON_KV_SERIAL", "volume_bytes_must"),
        ("2 << 20, 4097, 1, OSTRAKON_KV_SERIAL", "value_bytes_must"),
        ("2 << 20, 256, 5, OSTRAKON_KV_SERIAL", "watches_must"),
        ("2 << 20, 256, 1, OSTRAKON_KV_TCP(2)", "network_must"),
    ] {
        let found = diagnostics(&format!(
            "#include \"ostrakon.h\"\nOSTRAKON_KV_MEMORY(memory, {sizes});\n"
        ));
        assert!(
            found.as_ref().is_some_and(|text| text.contains(words)),
            "{sizes}: {found:?}"
        );
    }
}

#[test]
#[ignore = "builds the C library"]
fn header_of_another_version_does_not_link() {
    if !has_programs("the version in the link names", &["cmake", "make"], "cmake make") {
        return;
    }
    let folder = build(&[]);
    let header = include_str!("../../include/ostrakon.h");
    let program = "void ostrakon_platform_panic(const uint8_t *file, size_t length, uint32_t line) {}\n\
        int main(void) { return ostrakon_kv_start_serial(0, 0, 0, 1, 0, 0); }\n";
    let link = |header: &str| {
        std::fs::write(folder.path().join("app.c"), format!("{header}{program}")).unwrap();
        let arguments = ["app.c", "ostrakon/libostrakon_c.a", "-Wl,--gc-sections"];
        compiler()
            .current_dir(folder.path())
            .args(arguments)
            .output()
            .unwrap()
    };

    assert!(link(header).status.success());

    let other = link(&header.replace(
        "#define OSTRAKON_VERSION_MAJOR ",
        "#define OSTRAKON_VERSION_MAJOR 9",
    ));
    let errors = String::from_utf8_lossy(&other.stderr);
    assert!(
        !other.status.success() && errors.contains("ostrakon_kv_start_serial_9"),
        "{errors}"
    );
}

fn c_blocks(page: &str) -> String {
    page.split("```")
        .filter_map(|block| block.strip_prefix("c\n"))
        .collect()
}

/// The program of the store's guide in C.
const GUIDE_CODE: &str = include_str!("../../examples/store.c");

#[test]
#[ignore = "needs an idle machine"]
fn guide_c_code_compiles() {
    assert_eq!(diagnostics(GUIDE_CODE), None);
}

#[test]
#[ignore = "needs an idle machine"]
fn guide_application_survives_store_errors() {
    if !has_programs("the guide's application in C", &["cmake", "make"], "cmake make") {
        return;
    }
    let folder = build(&[]);
    let [source, archive, program] =
        ["app.c", "ostrakon/libostrakon_c.a", "app"].map(|name| folder.path().join(name));
    std::fs::write(&source, GUIDE_CODE).unwrap();
    succeed(
        compiler()
            .arg(format!("{SOURCE}/tests/settings/guide.c"))
            .args([source, archive])
            .args(["-Wl,--gc-sections", "-o"])
            .arg(&program),
    );
    succeed(&mut Command::new(program));
}

/// This needs a build of the library for one more target.
mod slow {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn setting_survives_a_failover_on_a_cortex_m4() {
        let test = "the settings application in C";
        let programs = ["cmake", "make", "arm-none-eabi-gcc", "qemu-system-arm"];
        if !has_programs(test, &programs, "cmake make gcc-arm-none-eabi qemu-system-arm")
            || !has_target(test, "thumbv7em-none-eabi")
        {
            return;
        }
        let folder = build(&["-DCMAKE_TOOLCHAIN_FILE=../pair/cortex-m4.cmake"]);
        let sizes = succeed(Command::new("arm-none-eabi-size").arg(folder.path().join("settings.elf")));
        let data_bytes: u32 = sizes.split_whitespace().nth(7).unwrap().parse().unwrap();
        assert!(data_bytes < 256, "the memory must take no flash: {sizes}");
        let board = |slot: &str| {
            let line = from_guide("sh", "qemu-system-arm")
                .replace("\\\n", "")
                .replace("$SLOT", slot);
            let mut words = line.split_whitespace().take_while(|&word| word != "-kernel");
            let mut qemu = Command::new(words.next().unwrap());
            qemu.args(words).args(["-kernel", "settings.elf"]);
            qemu
        };
        play(folder.path(), &board).unwrap();
    }
}
