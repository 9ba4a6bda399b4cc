//! The header, the guide and the command line.

use std::fs;
use std::path::Path;

use crate::{FAULTY, Firmware, GUIDE, SOURCE, assert_contains, exits_with, sim};

#[test]
fn program_exports_each_call_of_both_headers() {
    let headers = [
        include_str!("../../include/ostrakon_sim.h"),
        include_str!("../../../include/ostrakon.h"),
    ]
    .concat();
    let is_declaration = |line: &&str| {
        line.starts_with(|first: char| first.is_alphabetic() || first == '_') && !line.starts_with("typedef")
    };
    let calls: Vec<_> = (headers.lines().filter(is_declaration))
        .filter_map(|line| {
            line.split([' ', '*'])
                .find_map(|word| word.strip_prefix("ostrakon_")?.split_once('('))
        })
        .map(|(name, _)| format!("(void *)ostrakon_{name},"))
        .filter(|call| !call.contains("ostrakon_platform_"))
        .collect();
    assert!(calls.len() > 120, "{}", calls.len());

    let table = format!(
        "__attribute__((used)) static void *calls[] = {{{}}};",
        calls.concat()
    );
    let firmware = Firmware::build(&[FAULTY, &table], &["-DFAULT=do_nothing", "-DOSTRAKON_DURABLE"]);
    assert_contains(&firmware.fails("--idle-max 1"), &["the firmware returns"]);
}

#[test]
fn manual_shows_the_tested_files() {
    let cmake = include_str!("../../../examples/guide/CMakeLists.txt");
    for (page, language, source) in [
        ("docs/firmware/c.md", "c", GUIDE[0]),
        ("docs/firmware/testing.md", "c", GUIDE[1]),
        ("docs/firmware/testing.md", "cmake", cmake),
    ] {
        let text = fs::read_to_string(format!("{SOURCE}/../../../{page}")).unwrap();
        let start = format!("{language}\n");
        let blocks: Vec<_> = text
            .split("```")
            .filter_map(|block| block.strip_prefix(&start))
            .collect();

        assert!(!blocks.is_empty());
        for block in blocks {
            assert!(
                source.contains(block),
                "the example lacks this code of {page}:\n{block}"
            );
        }
    }
}

#[test]
fn unusable_firmware_is_refused() {
    let refusal = |path: &Path| exits_with(2, &mut sim(path, ""));
    assert_contains(&refusal(Path::new("missing.so")), &["cannot read missing.so"]);
    assert_contains(
        &refusal(&Path::new(SOURCE).join("build.rs")),
        &["build.rs", "Expected a shared object"],
    );

    let without_drivers = Firmware::build(&GUIDE[..1], &["-Wl,--undefined-version"]);
    assert_contains(&refusal(&without_drivers.path()), &["undefined symbol: hal_"]);
    let without_main = Firmware::build(&["int x;"], &["-Wl,--undefined-version"]);
    assert_contains(
        &refusal(&without_main.path()),
        &["undefined symbol: ostrakon_sim_main"],
    );
    let pinned = Firmware::build(&GUIDE, &["-Wl,-z,nodelete"]);
    assert_contains(&refusal(&pinned.path()), &["cannot be unloaded"]);
}

#[test]
fn card_starts_with_the_image_if_that_fits() {
    let firmware = Firmware::build(&GUIDE, &[]);
    fs::write(firmware.directory.path().join("card.img"), vec![b'x'; 2 << 20]).unwrap();
    let run = |code, options| exits_with(code, firmware.command(options).current_dir(&firmware.directory));

    assert_contains(
        &run(2, "--card card.img --card-mib 1"),
        &["2097152 bytes", "--card-mib"],
    );
    // The firmware must refuse to format a card with other data.
    assert_contains(&run(1, "--card card.img --idle-max 5"), &["the firmware returns"]);
}
