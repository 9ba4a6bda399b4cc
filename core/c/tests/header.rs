//! The checked-in header matches the sources, and compiles without warnings as C and C++.

use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::skipped;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

fn generate() -> String {
    let config = cbindgen::Config::from_file(folder().join("cbindgen.toml")).expect("cbindgen.toml");
    let builder = cbindgen::Builder::new().with_config(config).with_crate(folder());
    let mut header = Vec::new();
    builder
        .generate()
        .expect("the sources of this crate parse")
        .write(&mut header);
    let header = String::from_utf8(header).expect("a header of plain text");
    // Drop rustdoc's heading for the caller's obligations, which C headers do not use.
    let header = header.replace("// # Safety\n", "");
    let conditions = [
        "defined(OSTRAKON_DURABLE)",
        "defined(OSTRAKON_KIT)",
        "defined(OSTRAKON_STORE)",
        "(defined(OSTRAKON_KIT) && defined(OSTRAKON_STORE))",
    ];
    conditions.into_iter().fold(header, without_inner_conditions)
}

/// cbindgen repeats the condition of an enumeration around each of its enumerators.
fn without_inner_conditions(header: String, condition: &str) -> String {
    let condition = &format!("#if {condition}\n");
    let mut parts = header.split(condition);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        if part.starts_with("    ") {
            text + &part.replacen("#endif\n", "", 1)
        } else {
            text + condition + part
        }
    })
}

#[test]
fn header_is_up_to_date() {
    let path = folder().join("include/ostrakon.h");
    let generated = generate();
    if std::env::var_os("OSTRAKON_BLESS").is_some() {
        std::fs::write(&path, &generated).expect("the header can be written");
    }
    let found = std::fs::read_to_string(&path).expect("include/ostrakon.h");
    assert!(
        found == generated,
        "include/ostrakon.h is not what the sources give; OSTRAKON_BLESS=1 cargo test -p ostrakon-c writes it anew"
    );
}

/// Uses a few names of the header.
const SAMPLE_PROGRAM: &str = "#include \"ostrakon.h\"\n\
    static uint64_t memory[OSTRAKON_MOUNT_BYTES(8) / 8];\n\
    int main(void) {\n\
        ostrakon_mount *mount = 0;\n\
        ostrakon_config config;\n\
        ostrakon_error error = ostrakon_config_default(&config);\n\
        if (error != OSTRAKON_ERROR_NONE) return 1;\n\
        return ostrakon_start(memory, sizeof memory, 8, 0, &config, &mount) == OSTRAKON_ERROR_CONFIG_RID ? 0 : 1;\n\
    }\n";

/// Compiles a source that needs nothing but the header.
fn compiles(text: &str, compiler: &str, arguments: &[&str]) {
    if Command::new(compiler).arg("--version").output().is_err() {
        return skipped::note(
            &format!("the header under {compiler} {}", arguments.join(" ")),
            &format!("no {compiler} here (on Debian: apt-get install gcc g++)"),
        );
    }
    let scratch = tempfile::tempdir().expect("a scratch folder");
    let source = scratch.path().join("uses_header.c");
    std::fs::write(&source, text).expect("the source can be written");
    let output = Command::new(compiler)
        .args(arguments)
        .args(["-Wall", "-Wextra", "-Werror", "-pedantic", "-c", "-o"])
        .arg(scratch.path().join("uses_header.o"))
        .arg("-I")
        .arg(folder().join("include"))
        .arg(&source)
        .output()
        .expect("the compiler runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{compiler} {arguments:?}:\n{errors}");
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn header_compiles_as_c99() {
    compiles(SAMPLE_PROGRAM, "gcc", &["-std=c99"]);
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn header_compiles_as_c99_with_store() {
    let begin = "int begin(ostrakon_mount *mount) { return ostrakon_store_begin(mount, 0, 0, 0); }\n";
    compiles(
        &format!("{SAMPLE_PROGRAM}{begin}"),
        "gcc",
        &["-std=c99", "-DOSTRAKON_STORE"],
    );
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn header_compiles_as_cxx() {
    compiles(SAMPLE_PROGRAM, "g++", &["-x", "c++", "-std=c++11"]);
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn header_compiles_as_cxx_with_all_features() {
    let flags = [
        "-x",
        "c++",
        "-std=c++11",
        "-DOSTRAKON_KIT",
        "-DOSTRAKON_STORE",
        "-DOSTRAKON_DURABLE",
    ];
    compiles(SAMPLE_PROGRAM, "g++", &flags);
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn header_compiles_with_short_enums() {
    // What AAPCS compilers do by default.
    compiles(SAMPLE_PROGRAM, "gcc", &["-std=c99", "-fshort-enums"]);
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn porting_guide_c_code_compiles() {
    // The guide's blocks are the parts of one program.
    let guide: String = include_str!("../../../docs/firmware/c.md")
        .split("```")
        .filter_map(|block| block.strip_prefix("c\n"))
        .collect();
    assert!(guide.contains("ostrakon_kit_run"));

    for program in [
        guide.as_str(),
        include_str!("../examples/without_kit/mount.c"),
        include_str!("../examples/without_kit/elector.c"),
    ] {
        compiles(program, "gcc", &["-std=c99", "-DOSTRAKON_KIT"]);
    }
}

#[test]
#[ignore = "needs C and C++ compilers"]
fn durable_counter_example_compiles() {
    compiles(
        include_str!("../examples/counter.c"),
        "gcc",
        &["-std=c99", "-DOSTRAKON_STORE", "-DOSTRAKON_DURABLE"],
    );
}
