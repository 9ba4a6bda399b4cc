//! A backup can be trusted, and a restore can be repeated.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use ostrakon_core::store::tools::Packing;
use ostrakon_harness::wait::until;
use ostrakon_linux::kv::{Keys, Op};

use super::linux::syncs_of;
use super::maintenance::lines;
use super::{Running, Site, words};

#[test]
fn export_syncs_file_and_directory() {
    let site = Site::of_size("4M");
    site.stdout(0, "kv put IMAGE town Delphi");
    let file = site.fixture.image().with_file_name("backup");
    let redirected = (words("kv export IMAGE"), File::create(&file).unwrap().into());
    let named = (
        vec!["kv", "export", "IMAGE", "--output", file.to_str().unwrap()],
        Stdio::null(),
    );
    for (arguments, stdout) in [redirected, named] {
        let Some(synced) = syncs_of(&site.fixture, &arguments, stdout) else {
            return;
        };
        assert!(
            synced.ends_with(&[file.clone(), file.parent().unwrap().to_owned()]),
            "{synced:?}"
        );
        assert!(fs::read_to_string(&file).unwrap().contains("Delphi"));
    }
}

#[test]
fn export_closes_a_redirected_file_to_other_users() {
    let site = Site::of_size("4M");
    let path = site.fixture.image().with_file_name("backup");

    for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
        let file = File::create(&path).unwrap();
        file.set_permissions(fs::Permissions::from_mode(before)).unwrap();
        let mut export = site.fixture.command(&words("kv export IMAGE"));
        assert!(export.stdout(file).status().unwrap().success());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, after);
    }
}

#[test]
fn export_restores_leases_and_the_order_of_their_keys() {
    let old = Site::of_size("4M");
    let store = old.connect();
    let [holder, waiter, unused] = [1, 2, 3].map(|hours| store.grant(hours * 3_600_000).unwrap());
    for (key, lease) in [(b"z", holder.id), (b"a", waiter.id), (b"m", store.own_lease())] {
        let put = Op::Put {
            key,
            value: b"",
            lease,
            previous: false,
        };
        store.txn(&[], &[put], &[]).unwrap();
    }

    for line in ["kv export IMAGE", "kv export IMAGE --salvage"] {
        let new = Site::of_size("4M");
        let imported = new.feed("kv import IMAGE", old.stdout(0, line).as_bytes());
        assert!(imported.status.success(), "{line}: {imported:?}");

        let restored = new.connect();
        for lease in [&holder, &waiter, &unused] {
            assert_eq!(restored.keep_alive(lease.id).unwrap().time_ms, lease.time_ms);
        }
        let [first, second] = [b"z", b"a"].map(|key| restored.get(key).unwrap().unwrap());
        assert_eq!([first.lease, second.lease], [holder.id, waiter.id]);
        assert!(first.created < second.created);
        assert_eq!(restored.get(b"m").unwrap(), None);
    }
}

#[test]
fn failed_export_leaves_the_older_backup() {
    let site = Site::of_size("4M");
    let file = site.fixture.image().with_file_name("backup");
    fs::write(&file, "older").unwrap();
    site.stdout(
        3,
        &format!("kv export IMAGE --revision 99 --output {}", file.display()),
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), "older");
    site.expect_error(1, "kv export IMAGE --output IMAGE", "the volume itself");
    site.expect_error(1, "kv export IMAGE --output /dev/null", "a regular file");
}

#[test]
fn forced_import_overwrites_changed_key_among_unchanged_ones() {
    let site = Site::of_size("4M");
    assert!(
        site.feed("kv import IMAGE", lines(5, 1).as_bytes())
            .status
            .success()
    );
    site.stdout(0, "kv put IMAGE k000002 changed");
    assert!(
        site.feed("kv import IMAGE --force", lines(5, 1).as_bytes())
            .status
            .success()
    );
    assert_eq!(site.stdout(0, "kv get IMAGE k000002"), "2");
}

#[test]
fn repeated_restore_never_reuses_revisions() {
    let export = Site::of_size("4M").stdout(0, "kv export IMAGE");
    let numbers = |site: &Site| {
        let store = site.connect();
        [store.put(b"k", b"").unwrap(), store.grant(60_000).unwrap().id.0]
    };
    let restore = || {
        let site = Site::of_size("4M");
        // This store's revision is ahead of the export's.
        site.stdout(0, "kv put IMAGE other 1");
        let imported = site.feed("kv import IMAGE --force", export.as_bytes());
        assert!(imported.status.success(), "{imported:?}");
        site
    };
    let first = restore();
    let second = restore();
    let last_of_first = [(); 5].map(|()| numbers(&first))[4];
    assert!(
        numbers(&second)
            .iter()
            .zip(last_of_first)
            .all(|(&now, before)| now > before)
    );
}

#[test]
fn compressed_input_suggests_zcat() {
    let printed = Site::of_size("4M")
        .feed("kv import IMAGE", b"\x1f\x8b\x08\0")
        .stderr;
    assert!(String::from_utf8(printed).unwrap().contains("zcat"));
}

#[test]
fn backup_of_a_full_store_is_restored_to_the_same_size() {
    const FIRMWARE: &str = "4M --store-for-firmware --store-history 4K";
    for (from, to) in [("4M", "4M"), (FIRMWARE, "4M"), (FIRMWARE, FIRMWARE)] {
        let old = Site::of_size(from);
        let new = Site::of_size(to);
        let store = old.connect();
        let fits = |number: &u32| {
            store
                .put(format!("{number:0200}").as_bytes(), &[b'v'; 9000])
                .is_ok()
        };
        let keys = (0..1000).take_while(fits).count();
        assert!(store.status().unwrap().is_full);
        let imported = new.feed("kv import IMAGE", old.stdout(0, "kv export IMAGE").as_bytes());
        assert!(imported.status.success(), "{imported:?}");
        assert_eq!(
            new.stdout(0, "kv get IMAGE 0 --prefix --count"),
            format!("{keys}\n")
        );
    }
}

#[test]
fn backup_above_the_quota_is_restored_with_a_warning() {
    let old = Site::of_size("8M");
    let new = Site::of_size("4M");
    let keys = new.connect().usage().unwrap().used_bytes_max / 20_000;
    assert!(
        old.feed("kv import IMAGE", lines(keys as usize, 20_000).as_bytes())
            .status
            .success()
    );
    let imported = new.feed("kv import IMAGE", old.stdout(0, "kv export IMAGE").as_bytes());
    let warns = String::from_utf8_lossy(&imported.stderr).contains("will refuse puts");
    assert!(imported.status.success() && warns, "{imported:?}");
    assert_eq!(
        new.stdout(0, "kv get IMAGE k --prefix --count"),
        format!("{keys}\n")
    );
    new.expect_error(3, "kv put IMAGE other 1", "full");
}

#[test]
fn import_batches_into_maximal_transactions() {
    let site = Site::of_size("128M");
    assert!(
        site.feed("kv import IMAGE", lines(3 * 1024, 10).as_bytes())
            .status
            .success()
    );
    assert_eq!(site.connect().txn(&[], &[], &[]).unwrap().revision, 1 + 3);
}

#[test]
fn import_into_nonempty_store_respects_quota_and_history() {
    let site = Site::of_size("4M");
    let store = site.connect();
    let keys = (store.usage().unwrap().used_bytes_max / 24_000) as usize;
    assert!(
        site.feed("kv import IMAGE", lines(keys, 1).as_bytes())
            .status
            .success()
    );
    for key in [b"a", b"b", b"c", b"d"] {
        store.put(key, &[0; 50_000]).unwrap();
    }
    let imported = site.feed("kv import IMAGE --force", lines(keys, 20_000).as_bytes());
    let usage = store.usage().unwrap();
    assert_eq!(
        (imported.status.code(), usage.oldest),
        (Some(3), 1),
        "{imported:?}"
    );
    assert!(usage.used_bytes <= usage.used_bytes_max);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn killed_import_completes_on_rerun_in_nearly_full_store() {
        for (value_bytes, has_other_key) in [(200, false), (2000, false), (200, true)] {
            let site = Site::of_size("4M");
            let store = site.connect_despite_import();
            let file = site.fixture.image().with_file_name("keys");
            let share = if has_other_key { 90 } else { 98 };
            let room = store.usage().unwrap().used_bytes_max * share / 100;
            let mut packing = Packing::default();
            let still_fits = |_: &usize| {
                packing.add(7, 6, value_bytes as u32);
                packing.bytes() <= room
            };
            let keys = (0..).take_while(still_fits).count();
            fs::write(&file, lines(keys, value_bytes)).unwrap();
            let import = format!("kv import IMAGE {}", file.display());
            let first = Running::start(&mut site.fixture.command(&words(&import)));
            let halfway = format!("k{:06}", keys / 2);
            until("half of the keys", || {
                store.get(halfway.as_bytes()).unwrap().is_some()
            });
            drop(first);
            // On a busy machine, the kill may have come too late.
            let late = format!("k{:06}", keys * 9 / 10);
            store.delete(Keys::From(late.as_bytes())).unwrap();
            if has_other_key {
                store.put(b"other", b"").unwrap();
            }
            site.stdout(0, &format!("{import} --force"));
            let export = site.stdout(0, "kv export IMAGE");
            let imported = export.lines().filter(|line| line.starts_with("{\"key\":\"k"));
            assert!(imported.eq(lines(keys, value_bytes).lines().rev()));
            assert_eq!(store.get(b"k000000").unwrap().unwrap().version, 1);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn excessive_duplicates_are_rejected_from_stream_but_not_file() {
        let site = Site::new();
        let line = format!("{{\"key\":\"a\",\"value\":\"{}\"}}\n", "v".repeat(200));
        let mut import = site.fixture.command(&words("kv import IMAGE"));
        let mut import = import
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = import.stdin.take().unwrap();
        let taken = (0..200_000)
            .take_while(|_| input.write_all(line.as_bytes()).is_ok())
            .count();
        drop(input);
        let printed = String::from_utf8(import.wait_with_output().unwrap().stderr).unwrap();
        assert!(
            taken < 70_000 && printed.contains("may be endless"),
            "{taken}: {printed}"
        );
        let file = site.fixture.image().with_file_name("keys");
        fs::write(&file, line.repeat(taken)).unwrap();
        site.stdout(0, &format!("kv import IMAGE {}", file.display()));
    }
}
