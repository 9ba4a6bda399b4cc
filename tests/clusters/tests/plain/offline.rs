//! Tests of `format`, `status`, `dump` and `set-quorum-count` on valid and corrupt image files.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::process::Command;

use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::skipped;
use serde_json::json;

const BLOCK: u64 = 4096;

fn write_at(fixture: &Fixture, bytes: &[u8], at: u64) {
    let file = OpenOptions::new().write(true).open(fixture.image()).unwrap();
    file.write_all_at(bytes, at).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn status_shows_new_volume_parameters() {
    let fixture = Fixture::formatted("2");
    let status = fixture.status();
    for (field, value) in [
        ("quorum_count", json!(2)),
        ("clients_max", json!(100)),
        ("server", json!(null)),
        ("clients", json!([])),
        ("voters_seen", json!([])),
        ("log", json!([])),
        ("damaged", json!([])),
        ("super_copies", json!("equal")),
    ] {
        assert_eq!(status[field], value, "{field}");
    }
    let (text, _) = fixture.expect(0, &["status", "IMAGE"]);
    assert!(
        text.contains("votes needed  2") && text.contains("none has been elected yet"),
        "{text}"
    );
}

#[test]
fn image_file_has_owner_only_permissions() {
    let fixture = Fixture::formatted("1");
    let mode = || fs::metadata(fixture.image()).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);
    fs::set_permissions(fixture.image(), fs::Permissions::from_mode(0o644)).unwrap();
    let (text, _) = fixture.expect(0, &["format", "IMAGE", "--quorum-count", "1", "--force"]);
    assert!(text.contains("its mode to 0600"), "{text}");
    assert_eq!(mode(), 0o600);
}

#[test]
fn dump_shows_every_block_and_never_the_key() {
    let fixture = Fixture::formatted("3");
    let dump = fixture.json(&["dump", "IMAGE", "--json"]);
    assert_eq!(dump["super"].as_array().unwrap().len(), 2);
    assert_eq!(dump["quorum"].as_array().unwrap().len(), 64);
    assert_eq!(
        dump["clients"].as_array().unwrap().len(),
        2 * 100usize.div_ceil(36)
    );
    assert!(
        dump["quorum"]
            .as_array()
            .unwrap()
            .iter()
            .all(|block| block["empty"] == json!(true))
    );
    assert_eq!(dump["super"][1]["quorum_count"], json!(3));
    let (text, _) = fixture.expect(0, &["dump", "IMAGE", "quorum"]);
    assert_eq!(text.lines().count(), 65);
    // The key is 32 bytes of the superblock. No part of it may be printed, in hexadecimal or in any other
    // form.
    let (all, _) = fixture.expect(0, &["dump", "IMAGE", "--json"]);
    let block = fs::read(fixture.image()).unwrap()[16 * 4096..17 * 4096].to_vec();
    for window in block
        .windows(8)
        .filter(|window| window.iter().all(|&byte| byte != 0))
    {
        let hex: String = window.iter().map(|byte| format!("{byte:02x}")).collect();
        let is_volume = fixture.status()["volume"].as_str().unwrap().contains(&hex);
        assert!(is_volume || !all.contains(&hex), "{hex}");
    }
}

/// Two hosts change the volume at once, each from the state before. With one number for two states, neither
/// copy would be trusted.
#[test]
fn concurrent_changes_get_distinct_sequence_numbers() {
    let fixture = Fixture::formatted("1");
    let before = std::fs::read(fixture.image()).unwrap();
    let changed = || {
        std::fs::write(fixture.image(), &before).unwrap();
        fixture.expect(0, &["set-quorum-count", "IMAGE", "2"]);
        fixture.status()["super_seq"].as_u64().unwrap()
    };
    assert_ne!(changed(), changed());
}

#[test]
fn format_refuses_existing_volume_unless_forced() {
    let fixture = Fixture::formatted("1");
    let before = fixture.status()["volume"].clone();
    let (_, error) = fixture.expect(3, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(
        error.contains(before.as_str().unwrap()) && error.contains("quorum count 1"),
        "{error}"
    );
    let (printed, _) = fixture.expect(0, &["format", "IMAGE", "--quorum-count", "5", "--force"]);
    assert!(printed.contains("destroyed: ostrakon volume"), "{printed}");
    assert_ne!(fixture.status()["volume"], before);
    assert_eq!(fixture.status()["quorum_count"], json!(5));
}

#[test]
fn format_refuses_foreign_data_unless_forced() {
    let fixture = Fixture::empty();
    let format = ["format", "IMAGE", "--quorum-count", "1"];
    // A Ceph OSD, a VDO volume, and the last block of a device.
    let data: [(&[u8], u64); 3] = [
        (b"bluestore block device\n", 0),
        (b"dmvdo001", 0),
        (b"x", (8 << 20) - 1),
    ];
    for (mark, at) in data {
        fs::write(fixture.image(), vec![0; 8 << 20]).unwrap();
        write_at(&fixture, mark, at);
        let (_, error) = fixture.expect(3, &format);
        assert!(error.contains("--force"), "{error}");
        fixture.expect(0, &[&format[..], &["--force"]].concat());
        let image = fs::read(fixture.image()).unwrap();
        let left = &image[usize::try_from(at).unwrap()..][..mark.len()];
        assert!(
            left.iter().all(|&byte| byte == 0),
            "nobody takes it for the old content"
        );
    }
}

#[test]
fn format_names_what_it_would_destroy() {
    let fixture = Fixture::empty();
    fs::write(fixture.image(), vec![0; 8 << 20]).unwrap();
    let swap = Command::new("mkswap").arg(fixture.image()).output();
    if Command::new("wipefs").arg("--version").output().is_err()
        || !swap.is_ok_and(|made| made.status.success())
    {
        return skipped::note(
            "the names of what a device holds",
            "wipefs or mkswap is not installed",
        );
    }
    let (_, error) = fixture.expect(3, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(error.contains("swap (signature at byte 0xff6)"), "{error}");
}

#[test]
fn format_refuses_corrupt_volume() {
    let fixture = Fixture::formatted("1");
    write_at(&fixture, &[0xff; 100], 16 * BLOCK + 300);
    write_at(&fixture, &[0xff; 100], 32 * BLOCK + 300);
    let (_, error) = fixture.expect(3, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(error.contains("cannot be read"), "{error}");
}

#[test]
fn format_checks_its_arguments() {
    let fixture = Fixture::on_disk();
    fixture.expect(2, &["format", "IMAGE"]);
    fixture.expect(2, &["format", "IMAGE", "--quorum-count", "0", "--size", "8M"]);
    fixture.expect(2, &["format", "IMAGE", "--quorum-count", "1", "--size", "lots"]);
    fixture.expect(
        2,
        &[
            "format",
            "IMAGE",
            "--quorum-count",
            "1",
            "--size",
            "8M",
            "--clients-max",
            "2000000",
        ],
    );
    let (_, error) = fixture.expect(2, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(error.contains("--size"), "{error}");
    let (_, error) = fixture.expect(2, &["format", "IMAGE", "--quorum-count", "1", "--size", "64K"]);
    assert!(error.contains("clients-max"), "{error}");
    assert!(
        !fixture.image().exists(),
        "what could not be formatted is not left behind"
    );
    fixture.expect(
        1,
        &["format", "IMAGE", "--quorum-count", "1", "--size", "8000000T"],
    );
    assert!(!fixture.image().exists(), "a file that cannot be that large");
    let dir = fixture.image();
    fs::create_dir(&dir).unwrap();
    let (_, error) = fixture.expect(1, &["format", "IMAGE", "--quorum-count", "1"]);
    assert!(error.contains("expected a block device"), "{error}");
}

#[test]
fn volume_for_electors_can_be_read_but_not_mounted() {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &[
            "format",
            "IMAGE",
            "--quorum-count=1",
            "--size=8M",
            "--clients-max=0",
        ],
    );
    fixture.expect(0, &["dump", "IMAGE"]);
    assert_eq!(fixture.json(&["status", "IMAGE", "--json"])["clients_max"], 0);
    let (_, error) = fixture.expect(3, &["mount", "IMAGE"]);
    assert!(error.contains("without a network"), "{error}");
}

#[test]
fn format_never_recreates_existing_file() {
    let fixture = Fixture::empty();
    fs::write(fixture.image(), "precious").unwrap();
    let (_, error) = fixture.expect(
        3,
        &[
            "format",
            "IMAGE",
            "--quorum-count",
            "1",
            "--size",
            "8M",
            "--force",
        ],
    );
    assert!(error.contains("already exists"), "{error}");
    assert_eq!(fs::read(fixture.image()).unwrap(), b"precious");
}

#[test]
fn rejects_unformatted_device() {
    let fixture = Fixture::empty();
    fixture.expect(1, &["status", "IMAGE"]);
    for content in [
        vec![],
        vec![0; 4096],
        vec![0; 1 << 20],
        vec![0xa5; 1 << 20],
        vec![7; 65536 + 100],
    ] {
        fs::write(fixture.image(), &content).unwrap();
        for command in ["status", "dump", "mount"] {
            let (_, error) = fixture.expect(4, &[command, "IMAGE"]);
            assert!(error.contains("no ostrakon volume"), "{command}: {error}");
        }
        fixture.expect(4, &["set-quorum-count", "IMAGE", "3"]);
    }
}

#[test]
fn truncated_volume_error_shows_sizes() {
    let fixture = Fixture::formatted("1");
    let file = OpenOptions::new().write(true).open(fixture.image()).unwrap();
    file.set_len(100 * BLOCK).unwrap();
    for command in ["status", "mount"] {
        let (_, error) = fixture.expect(4, &[command, "IMAGE"]);
        assert!(
            error.contains("has 100 blocks") && error.contains("needs 2048"),
            "{error}"
        );
    }
    file.set_len(20 * BLOCK).unwrap();
    fixture.expect(4, &["status", "IMAGE"]);
    let (out, _) = fixture.expect(4, &["dump", "IMAGE", "super"]);
    assert!(
        out.contains("quorum_count=1") && out.contains("INVALID: unreadable"),
        "{out}"
    );
}

#[test]
fn tolerates_and_reports_one_corrupt_superblock() {
    let fixture = Fixture::formatted("4");
    write_at(&fixture, &[0xee; 512], 16 * BLOCK + 512);
    let status = fixture.status();
    assert_eq!(status["quorum_count"], json!(4));
    assert_eq!(status["super_copies"], json!("only second valid"));
    let dump = fixture.json(&["dump", "IMAGE", "super", "--json"]);
    assert!(
        dump["super"][0]["invalid"].as_str().unwrap().contains("checksum"),
        "{dump}"
    );
}

#[test]
fn reports_both_errors_when_both_superblocks_are_corrupt() {
    let fixture = Fixture::formatted("1");
    write_at(&fixture, &[0xee; 512], 16 * BLOCK + 512);
    write_at(&fixture, &[0; 4096], 32 * BLOCK);
    let (_, error) = fixture.expect(4, &["status", "IMAGE"]);
    assert!(
        error.contains("checksum") && error.contains("not an ostrakon block"),
        "{error}"
    );
    let (out, error) = fixture.expect(4, &["dump", "IMAGE"]);
    assert_eq!(out.matches("INVALID").count(), 2, "{out}");
    assert!(error.contains("rest of the volume cannot be located"), "{error}");
}

#[test]
fn status_and_dump_list_corrupt_blocks_with_reasons() {
    let fixture = Fixture::formatted("1");
    let quorum = fs::read(fixture.image()).unwrap()[64 * 4096..65 * 4096].to_vec();
    write_at(&fixture, &quorum, 70 * BLOCK);
    write_at(&fixture, &[1; 4096], 71 * BLOCK);
    write_at(&fixture, &[9], 129 * BLOCK + 4000);
    let status = fixture.status();
    let corrupt: Vec<_> = status["damaged"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["block"].clone())
        .collect();
    assert_eq!(corrupt, [70, 71, 129]);
    assert!(
        status["damaged"][0]["reason"]
            .as_str()
            .unwrap()
            .contains("misdirected"),
        "{status}"
    );
    assert_eq!(status["clients_lost_blocks"], json!(0), "the other copy is whole");
    let (out, _) = fixture.expect(0, &["dump", "IMAGE", "quorum"]);
    assert!(out.contains("block 71: INVALID: not an ostrakon block"), "{out}");
}

#[test]
fn garbage_in_quorum_region_causes_no_panic() {
    let fixture = Fixture::formatted("1");
    let mut noise = 0x9e37_79b9_7f4a_7c15_u64;
    let garbage: Vec<u8> = std::iter::repeat_with(|| {
        noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (noise >> 56) as u8
    })
    .take(80 * 4096)
    .collect();
    write_at(&fixture, &garbage, 64 * BLOCK);
    assert_eq!(fixture.status()["damaged"].as_array().unwrap().len(), 64 + 6);
    fixture.expect(0, &["dump", "IMAGE"]);
    let (_, error) = fixture.expect(3, &["set-quorum-count", "IMAGE", "2"]);
    assert!(error.contains("corrupt"), "{error}");
}

#[test]
fn quorum_count_changes_in_both_superblocks() {
    let fixture = Fixture::formatted("1");
    fixture.expect(2, &["set-quorum-count", "IMAGE", "0"]);
    fixture.expect(2, &["set-quorum-count", "IMAGE", "70000"]);
    let (printed, _) = fixture.expect(0, &["set-quorum-count", "IMAGE", "3"]);
    assert!(printed.contains("from 1 to 3"), "{printed}");
    let status = fixture.status();
    assert_eq!(status["quorum_count"], json!(3));
    assert!(status["super_seq"].as_u64() >= Some(2));
    assert_eq!(status["super_copies"], json!("equal"));
}

/// The key in each copy of the superblock.
fn keys(fixture: &Fixture) -> [Vec<u8>; 2] {
    let image = std::fs::read(fixture.image()).unwrap();
    [16, 32].map(|block| {
        let at = block * usize::try_from(BLOCK).unwrap() + 192;
        image[at..at + 32].to_vec()
    })
}

/// Every form in which the key could be printed by mistake.
fn spellings(key: &[u8]) -> [String; 4] {
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    [hex.to_uppercase(), hex, format!("{key:?}"), format!("{key:x?}")]
}

#[test]
fn commands_never_print_volume_key() {
    let fixture = Fixture::formatted("1");
    let [key, copy] = keys(&fixture);
    assert_eq!(key, copy);
    for command in [
        &["status", "IMAGE"][..],
        &["status", "IMAGE", "--json"],
        &["dump", "IMAGE"],
    ] {
        let printed = fixture.expect(0, command).0;
        for spelling in spellings(&key) {
            assert!(!printed.contains(&spelling), "{command:?}");
        }
    }
}

#[test]
fn help_names_every_command_and_the_exit_codes() {
    let fixture = Fixture::empty();
    let (help, _) = fixture.expect(0, &["--help"]);
    for word in [
        "format",
        "mount",
        "status",
        "dump",
        "set-quorum-count",
        "fence-kill",
        "Exit codes:",
    ] {
        assert!(help.contains(word), "{word}");
    }
    let (help, _) = fixture.expect(0, &["mount", "--help"]);
    for word in [
        "FENCING",
        "does NOT cover",
        "virtual machine",
        "SIGTERM",
        "ostrakon_rid",
    ] {
        assert!(help.contains(word), "{word}");
    }
}

#[test]
fn status_watch_repeats_until_stdout_closes() {
    use std::io::{BufRead, BufReader};
    let fixture = Fixture::formatted("2");
    let status = fixture.status();
    assert_eq!(status["carried_by"], json!(0));
    assert!(status["read_ms"].as_f64().unwrap() > 0.0);
    let watch = ["status", "IMAGE", "--watch", "--interval-ms", "10"];
    for more in [&["--json"][..], &[]] {
        let mut command = fixture.command(&[&watch, more].concat());
        let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let looks = out
            .lines()
            .map(Result::unwrap)
            .filter(|line| line.contains("quorum_count") || line.contains("votes needed"));
        assert_eq!(looks.take(3).count(), 3);
        assert_eq!(child.wait().unwrap().code(), Some(0));
    }
}

#[test]
fn full_stdout_fails_without_panic() {
    let fixture = Fixture::formatted("1");
    for (arguments, count) in [
        (&["format", "IMAGE", "--quorum-count", "2", "--force"][..], 2),
        (&["set-quorum-count", "IMAGE", "3"], 3),
    ] {
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let output = fixture.command(arguments).stdout(full).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains("cannot write to standard output"), "{error}");
        assert_eq!(fixture.status()["quorum_count"], json!(count));
    }
}
