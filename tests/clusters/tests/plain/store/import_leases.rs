//! Imported keys end with their own lease, and with no other.

use std::fs;
use std::process::{Output, Stdio};

use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::wait::until;
use ostrakon_host::kv::IMPORT_SLOT;
use ostrakon_linux::kv::LeaseId;
use serde_json::{Value, json};

use super::{Running, Site, words};

const HOUR_MS: u64 = 3_600_000;

/// An export that needs `--edited`. A lease is its ID and TTL, and a key its name and lease.
fn export(leases: &[(u64, u64)], keys: &[(impl AsRef<str>, u64)]) -> String {
    let mut lines = vec![
        json!({ "ostrakon_export": 3, "revision": 9 }),
        json!({ "users_hex": "", "authentication": false }),
    ];
    for (id, ttl_ms) in leases {
        lines.push(json!({ "lease": format!("{id:x}"), "ttl_ms": ttl_ms }));
    }
    for (created, (key, id)) in keys.iter().enumerate() {
        let lease = format!("{id:x}");
        lines.push(json!({ "key": key.as_ref(), "value": "new", "lease": lease, "created": created }));
    }
    lines.push(json!({ "crc32c": 0 }));
    Value::from(lines).to_string()
}

fn assert_names_lease(output: &Output, id: &str) {
    let is_named = String::from_utf8_lossy(&output.stderr).contains(&format!("lease {id} must end"));
    assert!(output.status.code() == Some(3) && is_named, "{output:?}");
}

#[test]
fn unrelated_lease_with_the_same_id_must_end_first() {
    let input = export(&[(0x1f, HOUR_MS)], &[("a", 0x1f), ("b", 0x1f), ("plain", 0)]);
    for stored_keys in [&[][..], &["own"], &["a", "own"], &["plain"]] {
        let site = Site::of_size("4M");
        site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
        for key in stored_keys {
            site.stdout(0, &format!("kv put IMAGE {key} old --lease 1f"));
        }
        let before = site.stdout(0, "kv export IMAGE");
        let import = || site.feed("kv import IMAGE --edited --force", input.as_bytes());

        assert_names_lease(&import(), "1f");
        assert_eq!(site.stdout(0, "kv export IMAGE"), before);

        site.stdout(0, "kv lease revoke IMAGE 1f");
        assert!(import().status.success());
        assert_eq!(site.stdout(0, "kv lease keys IMAGE 1f"), "a\nb\n");
    }
}

#[test]
fn offline_import_refuses_an_unrelated_lease() {
    let mut site = Site::of_size("4M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    site.leader.expect_clean_stop();
    let input = export(&[(0x1f, HOUR_MS)], &[("a", 0x1f)]);

    let output = site.feed("kv import IMAGE --edited --offline", input.as_bytes());

    assert_names_lease(&output, "1f");
    site.stdout(7, "kv get IMAGE a --offline");
}

#[test]
fn lease_is_reused_if_the_input_has_all_its_keys() {
    let site = Site::of_size("4M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    site.stdout(0, "kv put IMAGE b old --lease 1f");
    let input = export(&[(0x1f, HOUR_MS)], &[("a", 0x1f), ("b", 0x1f)]);

    let output = site.feed("kv import IMAGE --edited --force", input.as_bytes());

    assert!(output.status.success(), "{output:?}");
    assert_eq!(site.stdout(0, "kv lease keys IMAGE 1f"), "a\nb\n");
}

#[test]
fn lease_without_a_key_must_end_first() {
    let site = Site::of_size("4M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    let input = export(&[(0x1f, HOUR_MS)], &[("plain", 0)]);
    let import = || site.feed("kv import IMAGE --edited", input.as_bytes());

    assert_names_lease(&import(), "1f");

    site.stdout(0, "kv lease revoke IMAGE 1f");
    assert!(import().status.success());
}

#[test]
fn advice_to_raise_the_ttl_of_an_ended_lease_works() {
    let mut site = Site::of_size("4M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    let revision = site.stdout(0, "kv put IMAGE a precious --lease 1f");
    site.stdout(0, "kv lease revoke IMAGE 1f");
    let past = site.stdout(0, &format!("kv export IMAGE --revision {}", revision.trim()));
    let raised = past.replace("\"ttl_ms\":1000", &format!("\"ttl_ms\":{HOUR_MS}"));
    site.leader.expect_clean_stop();

    let first = site.feed("kv import IMAGE --offline", past.as_bytes());
    assert_eq!(first.status.code(), Some(10), "{first:?}");
    let second = site.feed("kv import IMAGE --offline --edited --force", raised.as_bytes());
    assert_names_lease(&second, "1f");

    site.leader = site.fixture.voter(&[]);
    site.leader.wait("store_ready");
    let store = site.connect();
    until("the lease expires", || store.get(b"a").unwrap().is_none());
    let third = site.feed("kv import IMAGE --edited --force", raised.as_bytes());
    assert!(third.status.success(), "{third:?}");
    assert_eq!(store.keep_alive(LeaseId(0x1f)).unwrap().time_ms, HOUR_MS);
    assert_eq!(site.stdout(0, "kv lease keys IMAGE 1f"), "a\n");

    let new = Site::of_size("4M");
    assert!(
        new.feed("kv import IMAGE --edited", raised.as_bytes())
            .status
            .success()
    );
    assert_eq!(new.connect().keep_alive(LeaseId(0x1f)).unwrap().time_ms, HOUR_MS);
}

#[test]
fn key_whose_lease_the_input_lacks_joins_no_other() {
    let site = Site::of_size("4M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    let input = export(&[(7, HOUR_MS)], &[("a", 7), ("b", 0x1f)]);

    let output = site.feed("kv import IMAGE --edited", input.as_bytes());

    assert_eq!(output.status.code(), Some(10), "{output:?}");
    assert_eq!(site.stdout(0, "kv get IMAGE a --below z"), "a\tnew\n");
}

/// Kills the import of a lock's holder on lease 1, its waiter on lease 2, and many more keys. Returns its
/// command line.
fn kill_import(site: &mut Site) -> String {
    site.leader.expect_clean_stop();
    site.leader = site.fixture.voter(&["--io-delay-ms", "50"]);
    let mut keys = vec![("holder".to_owned(), 1), ("waiter".to_owned(), 2)];
    keys.extend((0..8_000).map(|number| (format!("k{number}"), 2)));
    let file = site.fixture.image().with_file_name("keys");
    fs::write(&file, export(&[(1, HOUR_MS), (2, HOUR_MS)], &keys)).unwrap();
    let import = format!("kv import IMAGE {} --edited", file.display());

    let store = site.connect_despite_import();
    let running = Running::start(&mut site.fixture.command(&words(&import)));
    until("the waiter", || store.get(b"waiter").unwrap().is_some());
    drop(running);
    assert!(!store.private(IMPORT_SLOT).unwrap().is_empty());
    drop(store);

    site.kill_leader(|| {});
    import
}

#[test]
fn rerun_reuses_its_own_leases_even_without_their_keys() {
    for has_other_lease in [false, true] {
        let mut site = Site::of_size("8M");
        if has_other_lease {
            site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
        }
        let import = kill_import(&mut site);
        site.fixture.expect(0, &["kv", "del", "IMAGE", "", "--prefix"]);

        site.stdout(0, &import);

        assert_eq!(site.stdout(0, "kv lease keys IMAGE 1"), "holder\n");
    }
}

#[test]
fn rerun_applies_an_edited_ttl_and_keeps_the_order_of_a_lock() {
    let mut site = Site::of_size("8M");
    let import = kill_import(&mut site);
    let file = site.fixture.image().with_file_name("keys");
    let [old, new] = [HOUR_MS, 2 * HOUR_MS].map(|ttl_ms| format!("\"ttl_ms\":{ttl_ms}"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replacen(&old, &new, 1)).unwrap();

    site.stdout(0, &import);

    let store = site.connect();
    assert_eq!(store.keep_alive(LeaseId(1)).unwrap().time_ms, 2 * HOUR_MS);
    let created = |key: &[u8]| store.get(key).unwrap().unwrap().created;
    assert!(created(b"holder") < created(b"waiter"));
}

#[test]
fn another_input_replaces_the_leases_of_an_unfinished_import() {
    let mut site = Site::of_size("8M");
    kill_import(&mut site);
    site.fixture.expect(0, &["kv", "del", "IMAGE", "", "--prefix"]);
    let input = export(&[(1, 2 * HOUR_MS)], &[("a", 1)]);

    let output = site.feed("kv import IMAGE --edited", input.as_bytes());

    assert!(output.status.success(), "{output:?}");
    assert_eq!(
        site.connect().keep_alive(LeaseId(1)).unwrap().time_ms,
        2 * HOUR_MS
    );
}

#[test]
fn lease_from_before_an_unfinished_import_must_still_end_first() {
    let mut site = Site::of_size("8M");
    site.stdout(0, "kv lease grant IMAGE 1h --id 1f");
    kill_import(&mut site);
    site.fixture.expect(0, &["kv", "del", "IMAGE", "", "--prefix"]);
    let input = export(&[(0x1f, HOUR_MS)], &[("a", 0x1f)]);
    let import = || site.feed("kv import IMAGE --edited", input.as_bytes());

    assert_names_lease(&import(), "1f");

    site.stdout(0, "kv lease revoke IMAGE 1f");
    assert!(import().status.success());
}

#[test]
fn ttl_needs_a_unit() {
    let site = Site::of_size("4M");
    site.expect_error(2, "kv lease grant IMAGE 60", "60s or 60ms");
}

#[test]
fn help_says_that_only_admitted_clients_gain_access() {
    let help = Fixture::empty().expect(0, &["kv", "disable-auth", "--help"]).0;
    assert!(help.contains("admitted"), "{help}");
}

mod slow {
    use super::*;

    /// Each lease takes a transaction, and scattered IDs make each of them copy other pages.
    #[test]
    #[ignore = "slow"]
    fn offline_import_keeps_no_replaced_page_in_memory() {
        let fixture = Fixture::empty();
        fixture.expect(0, &words("format IMAGE --size 512M --quorum-count 1 --store"));
        let scattered = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2;
        let leases: Vec<_> = (1..=50_000).map(|number| (scattered(number), HOUR_MS)).collect();
        let keys: Vec<_> = (leases.iter().map(|&(id, _)| (format!("{:x}", scattered(id)), id))).collect();
        let file = fixture.image().with_file_name("keys");
        fs::write(&file, export(&leases, &keys)).unwrap();

        let line = format!("kv import IMAGE {} --edited --offline", file.display());
        let limit = ["sh", "-c", r#"ulimit -d 160000 && exec "$@""#, "sh"];
        let mut import = within(&limit, &fixture.command(&words(&line)));
        let output = import.stdout(Stdio::piped()).output().unwrap();

        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.starts_with(b"keys imported: 50000;"), "{output:?}");
    }
}
