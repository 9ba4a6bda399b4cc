//! Correct firmware of each kind passes.

use crate::{Firmware, GUIDE, PIN_BOARD, STORE, exits_with};

/// All power cuts take long in an unoptimized build, so this selects one.
fn passes_with_one_cut(firmware: &Firmware, options: &str) {
    let report = exits_with(0, firmware.command(options).env("OSTRAKON_CUT", "5-both"));
    assert_eq!(report.matches(": ok\n").count(), 6, "{report}");
}

#[test]
fn program_of_the_guide_passes() {
    passes_with_one_cut(&Firmware::build(&GUIDE, &[]), "");
}

#[test]
fn pin_board_passes_on_each_kind_of_fram() {
    for bus in ["-DBUS=I2C", "-DBUS=SPI", "-DBUS=NO_BUS"] {
        passes_with_one_cut(&Firmware::build(&[PIN_BOARD], &[bus]), "");
    }
}

#[test]
fn store_passes_with_a_write_cache_and_late_writes() {
    passes_with_one_cut(
        &Firmware::build(&[STORE], &[]),
        "--write-cache --late-write-max 3000",
    );
}

#[test]
fn memory_and_open_files_do_not_grow_with_the_boots() {
    let firmware = Firmware::faulty("log_resources");
    let files_and_pages = |seconds: u32| {
        let report = firmware.fails(&format!("--idle-max {seconds}"));
        assert!(report.contains("no board has worked"), "{report}");

        let (_, figures) = report.rsplit_once("uses ").unwrap();
        let mut figures = figures
            .split_whitespace()
            .map(|word| word.parse::<u32>().unwrap());
        (figures.next().unwrap(), figures.next().unwrap())
    };

    // The longer run has 3,600 boots, each of which dirties 16 pages. The margin allows for huge pages.
    let (files, pages) = files_and_pages(30);
    let (later_files, later_pages) = files_and_pages(1000);
    assert_eq!(later_files, files);
    assert!(later_pages < pages + 3_500, "{pages} pages became {later_pages}");
}

#[test]
fn firmware_may_reuse_the_names_of_the_c_library() {
    let renamed = GUIDE.map(|source| source.replace("hal_sleep", "sleep"));
    Firmware::build(&[&renamed[0], &renamed[1]], &[]).passes("--scenario hang");
}
