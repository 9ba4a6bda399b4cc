//! Which store format `format`, `grow --store` and `upgrade` choose. Firmware leads only up to format 3.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_released::Trial;

fn store_format(trial: &Trial) -> Option<u64> {
    trial.status().unwrap()["store"]["label"]["version"].as_u64()
}

fn after(lines: &[&str]) -> Trial {
    let trial = Trial::new(binary_under_test()).unwrap();
    for line in lines {
        trial.run(line).unwrap();
    }
    trial
}

#[test]
fn small_fenced_store_defaults_to_firmware_format() {
    for (volume, store, expected) in [
        ("--size 8M --clients-max 8", "", 3),
        ("--size 128M --clients-max 64", "", 3),
        ("--size 132M --clients-max 8", "--store-size 8M", 3),
        ("--size 8M", "--store-for-firmware", 3),
        ("--size 8M --clients-max 8", "--store-for-linux", 4),
        ("--size 8M --clients-max 65", "", 4),
        ("--size 8M", "", 4),
        ("--size 132M --clients-max 8", "", 4),
        ("--size 64M --clients-max 8", "--store-request-max 2M", 4),
    ] {
        let format = format!("format IMAGE --quorum-count 1 {volume}");
        let formatted = store_format(&after(&[&format!("{format} --store {store}")]));
        let added = store_format(&after(&[&format, &format!("grow IMAGE --store {store}")]));
        assert_eq!([formatted, added], [Some(expected); 2], "{volume} {store}");
    }
    let format = "format IMAGE --quorum-count 1 --size 8M --clients-max 8 --store";
    assert_eq!(store_format(&after(&[&format!("{format} --no-fence")])), Some(4));
    let contradiction = format!("{format} --store-for-linux --store-request-max 32K");
    assert_eq!(
        after(&[]).command(&contradiction).output().unwrap().status.code(),
        Some(2)
    );
}

#[test]
fn growth_and_plain_upgrade_keep_format_that_was_chosen() {
    let format = "format IMAGE --quorum-count 1 --size 8M --clients-max 8 --store";
    for (option, expected) in [("", 3), ("--store-for-linux", 4)] {
        let trial = after(&[
            &format!("{format} {option}"),
            "grow IMAGE --size 140M",
            "upgrade IMAGE",
        ]);
        assert_eq!(store_format(&trial), Some(expected));
    }
}

#[test]
fn only_explicit_upgrade_drops_firmware_compatibility() {
    for name in ["c2783ba9/store", "0.2.0/store", "e92dfa57/fenced"] {
        let trial = Trial::of_stored(binary_under_test(), &format!("{name}.img")).unwrap();
        let was_current = store_format(&trial) == Some(3);
        let before = fs::read(trial.cluster.image()).unwrap();
        let output = trial.command("upgrade IMAGE").output().unwrap();
        assert!(output.status.success(), "{name}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("--store-for-linux"));
        assert_eq!(store_format(&trial), Some(3), "{name}");
        assert_eq!(before == fs::read(trial.cluster.image()).unwrap(), was_current);
        trial.run("upgrade IMAGE --store-for-linux").unwrap();
        assert_eq!(store_format(&trial), Some(4), "{name}");
    }
}

#[test]
fn only_volumes_for_firmware_get_version_5() {
    for (options, version, voters_max) in [
        ("--clients-max 8 --store", 1, 16),
        ("--clients-max 0", 5, 16),
        ("--clients-max 0 --pair", 5, 4),
        ("--kv-volume-bytes 4M", 5, 16),
        ("--kv-volume-bytes 4M --pair", 5, 4),
    ] {
        let trial = after(&[&format!("format IMAGE --size 8M --quorum-count 1 {options}")]);
        let status = trial.status().unwrap();
        assert_eq!(
            [&status["format_version"], &status["voters_max"]],
            [version, voters_max]
        );
    }

    for options in [
        "--quorum-count 1 --pair",
        "--quorum-count 5 --clients-max 0 --pair",
    ] {
        let trial = after(&[]);
        let output = trial
            .command(&format!("format IMAGE --size 8M {options}"))
            .output();
        assert_eq!(output.unwrap().status.code(), Some(2), "{options}");
    }
}

/// The kit's `Sdmmc` has written this card. Its short blocks have stale tails, and its leader has lost power.
#[test]
fn card_with_short_blocks_opens_on_linux() {
    let trial = Trial::of_stored(binary_under_test(), "0.11.0/pair-card.img").unwrap();
    assert_eq!(trial.status().unwrap()["voters_max"], 4);
    assert_eq!(trial.run("kv get IMAGE fan --offline").unwrap().trim(), "70");
}
