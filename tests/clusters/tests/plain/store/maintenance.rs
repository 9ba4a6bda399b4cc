//! Command-line tests of corruption, capacity, imports and leases.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::{processes, skipped};

use super::{Running, Site, until, words};
use ostrakon_harness::fixture::free_addr;

pub(super) fn lines(keys: usize, value_bytes: usize) -> String {
    (0..keys)
        .rev()
        .map(|number| format!("{{\"key\":\"k{number:06}\",\"value\":\"{number:0value_bytes$}\"}}\n"))
        .collect()
}

#[test]
fn corrupt_leaf_is_shown_and_repaired() {
    let mut site = Site::of_size("8M");
    assert!(
        site.feed("kv import IMAGE -", lines(1000, 300).as_bytes())
            .status
            .success()
    );
    site.stdout(0, "kv verify IMAGE");
    site.leader.expect_clean_stop();
    // The quick check of `status` does not reach this leaf.
    let mut bytes = fs::read(site.fixture.image()).unwrap();
    let has_key = |block: &&mut [u8]| {
        block[10] == 10 && block[68] == 0 && block.windows(8).any(|row| row == b"\x02k000900")
    };
    for block in bytes.chunks_mut(4096).filter(has_key) {
        block[100] ^= 1;
    }
    fs::write(site.fixture.image(), bytes).unwrap();
    assert!(!site.stdout(0, "status IMAGE").contains("damaged"));

    let metrics = site.fixture.image().with_file_name("metrics");
    site.leader = site.fixture.voter(&["--metrics-file", metrics.to_str().unwrap()]);
    assert_eq!(
        site.leader.wait("store_ready")["records"],
        0,
        "a clean stop leaves no log"
    );
    site.expect_error(1, "kv put IMAGE k000900 again", "kv verify");
    until("the status", || {
        site.stdout(0, "status IMAGE").contains("damaged")
    });
    let is_set = |line: &str| line.starts_with("ostrakon_store_damaged") && line.ends_with(" 1");
    until("the metric", || {
        fs::read_to_string(&metrics).unwrap().lines().any(is_set)
    });
    assert!(site.stdout(1, "kv verify IMAGE").contains("excluding \"k0009"));
    site.leader.expect_clean_stop();

    assert!(site.stdout(10, "kv repair IMAGE").contains("excluding \"k0009"));
    assert!(!site.stdout(0, "status IMAGE").contains("damaged"));
    site.leader = site.fixture.voter(&[]);
    let left: u32 = site
        .stdout(0, "kv get IMAGE k --prefix --count")
        .trim()
        .parse()
        .unwrap();
    assert!((989..1000).contains(&left), "{left}");
    site.stdout(0, "kv put IMAGE k000900 again");
    site.expect_error(3, "kv watch IMAGE k000900 --from 3", "compacted");
    site.stdout(0, "kv verify IMAGE");
}

#[test]
fn restored_store_never_reuses_revisions_or_ids() {
    let mut old = Site::of_size("4M");
    for _ in 0..2 {
        let export = old.stdout(0, "kv export IMAGE");
        let numbers = |site: &Site| {
            [
                site.connect().put(b"k", b"").unwrap(),
                site.connect().grant(60_000).unwrap().id.0,
            ]
        };
        let before = numbers(&old);
        let new = Site::of_size("4M");
        let edited = export.replacen("{\"keys\":", &format!("{}{{\"keys\":", lines(1, 1)), 1);
        assert_eq!(
            new.feed("kv import IMAGE", edited.as_bytes()).status.code(),
            Some(1)
        );
        assert!(
            new.feed("kv import IMAGE --edited", edited.as_bytes())
                .status
                .success()
        );
        assert!(
            numbers(&new)
                .iter()
                .zip(before)
                .all(|(&now, before)| now > before)
        );
        new.expect_error(3, &format!("kv watch IMAGE k --from {}", before[0]), "compacted");
        old = new;
    }
}

#[test]
fn image_is_preallocated_and_full_filesystem_is_reported() {
    const SCRIPT: &str = r#"
        mkdir fs; mount -t tmpfs -o size=8M none fs
        "$0" format whole --size 4M --quorum-count 1 --store; cp --sparse=always whole fs/v
        "$0" mount fs/v --server-addr "$1" --fence lease --lease-ms 600000 >/dev/null 2>&1 &
        "$0" kv put fs/v first one; cat /dev/zero >fs/filler
        timeout 60 "$0" kv put fs/v second two 2>&1; kill -9 $!"#;
    let site = Site::of_size("4M");
    assert!(fs::metadata(site.fixture.image()).unwrap().blocks() * 512 > 4_000_000);
    if let Err(why) = processes::run("unshare", &["-rm", "true"]) {
        return skipped::note("a full filesystem", &why.to_string());
    }
    let mut command = Command::new("unshare");
    let dir = site.fixture.image().with_file_name("");
    command
        .args(["-rm", "sh", "-c", SCRIPT])
        .arg(binary_under_test())
        .arg(free_addr());
    let printed = processes::output(command.env("OSTRAKON_RUNTIME_DIR", &dir).current_dir(&dir)).unwrap();
    assert!(printed.contains("the image's filesystem is full"), "{printed}");
}

/// The test must see the lease within a second of its renewal.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn lease_with_chosen_id_is_kept_alive_until_revoked() {
        let site = Site::of_size("4M");
        assert_eq!(site.stdout(0, "kv lease grant IMAGE 8s --id cafe"), "cafe\n");
        let mut keeper = Running::start(
            &mut site
                .fixture
                .command(&words("kv lease keep-alive IMAGE cafe --until-ended")),
        );
        site.expect_error(3, "kv lease grant IMAGE 1h --id cafe", "exists");
        site.expect_error(2, "kv lease grant IMAGE 10M", "10m");
        site.stdout(0, "kv put IMAGE job 1 --lease cafe");
        assert_eq!(site.stdout(0, "kv lease keys IMAGE cafe"), "job\n");
        let left_ms = || {
            site.fixture.json(&words("kv lease list IMAGE --json"))["left_ms"]
                .as_u64()
                .unwrap()
        };
        until("a second has passed", || left_ms() < 7000);
        until("the next keep-alive", || left_ms() > 7000);
        site.stdout(0, "kv lease revoke IMAGE cafe");
        assert_eq!(keeper.wait_exit(), Some(3));
        site.expect_error(
            2,
            &format!("kv get IMAGE {}", "k".repeat(4097)),
            "4097 bytes, expected at most 4096",
        );
        site.expect_error(
            2,
            &format!("kv txn IMAGE{}", " --else get k".repeat(1025)),
            "--else 1025 times",
        );
    }
}

#[test]
fn dropping_recent_history_emits_event() {
    let mut site = Site::of_size("4M");
    let store = site.connect();
    for _ in 0..60 {
        store.put(b"busy", &[7; 60_000]).unwrap();
    }
    let revisions = site.leader.wait("history_dropped")["revisions"].as_u64().unwrap();
    assert!((1..=store.status().unwrap().young_revisions_dropped).contains(&revisions));
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn import_either_fits_or_is_rejected_up_front() {
        for value_bytes in [250, 1000, 20_000] {
            let site = Site::of_size("4M");
            let room = site.connect().usage().unwrap().used_bytes_max;
            let mut keys = room as usize / value_bytes;
            while site
                .feed("kv import IMAGE", lines(keys, value_bytes).as_bytes())
                .status
                .code()
                == Some(3)
            {
                assert_eq!(
                    site.stdout(0, "kv get IMAGE k --prefix --count"),
                    "0\n",
                    "{keys} of {value_bytes}"
                );
                keys -= keys.div_ceil(40);
            }
            assert_eq!(
                site.stdout(0, "kv get IMAGE k --prefix --count"),
                format!("{keys}\n")
            );
            assert!(site.connect().usage().unwrap().used_bytes > room * 8 / 10);
        }
    }
}
