//! An import is whole, or says what it lacks.

use std::fs;
use std::process::Stdio;

use ostrakon_harness::wait::until;
use ostrakon_linux::kv::{Connection, Error, Keys, LeaseId, Op, Part};
use serde_json::json;

use super::maintenance::lines;
use super::{Running, Site, words};

fn slow_site() -> Site {
    let mut site = Site::of_size("8M");
    site.leader.expect_clean_stop();
    site.leader = site.fixture.voter(&["--io-delay-ms", "50"]);
    site
}

/// Kills an import after its first keys, and returns its command line.
fn kill_import(site: &Site) -> String {
    let file = site.fixture.image().with_file_name("keys");
    fs::write(&file, lines(20_000, 10)).unwrap();
    let import = format!("kv import IMAGE {}", file.display());

    let store = site.connect_despite_import();
    let running = Running::start(&mut site.fixture.command(&words(&import)));
    until("the first key", || store.get(b"k000000").unwrap().is_some());
    drop(running);
    assert_eq!(store.get(b"k019999").unwrap(), None);
    import
}

/// A store with an unfinished import, and the command line that completes it.
fn interrupted_import() -> (Site, String) {
    let mut site = slow_site();
    let import = kill_import(&site);

    // The mark outlasts its leader.
    site.kill_leader(|| {});
    (site, import)
}

fn assert_down(site: &Site) {
    let status = site.stdout(6, "status IMAGE --service");
    assert!(
        status.contains(": down\n") && status.contains("kv accept-import"),
        "{status}"
    );
}

#[test]
fn killed_import_keeps_the_store_down_until_its_rerun() {
    let (site, import) = interrupted_import();
    assert_down(&site);
    site.expect_error(3, "kv export IMAGE", "an import has not finished");
    site.expect_error(10, "kv export IMAGE --salvage", "an import has not finished");

    let other = site.feed("kv import IMAGE --force", lines(1, 1).as_bytes());
    assert_eq!(other.status.code(), Some(3), "{other:?}");
    assert_down(&site);

    site.stdout(0, &import);
    assert_eq!(site.stdout(0, "kv get IMAGE k --prefix --count"), "20000\n");
    site.stdout(0, "status IMAGE --service");
    site.expect_error(3, &import, "not empty");
}

#[test]
fn verify_and_salvage_pass_on_that_an_import_is_unfinished() {
    let (mut site, _) = interrupted_import();
    site.leader.expect_clean_stop();

    let verdict = site.stdout(0, "kv verify IMAGE");
    assert!(verdict.contains("but an import has not finished"), "{verdict}");

    let export = site.stdout(10, "kv export IMAGE --salvage");
    assert_import_lacks(&export, "an unfinished import");
}

#[test]
fn repair_names_an_unfinished_import() {
    let (mut site, _) = interrupted_import();
    site.leader.expect_clean_stop();

    let verdict = site.stdout(0, "kv repair IMAGE");
    assert!(
        verdict.contains("an import has not finished") && !verdict.contains("whole"),
        "{verdict}"
    );

    for command in ["repair", "verify"] {
        let verdict = site.stdout(0, &format!("kv {command} IMAGE --json"));
        assert!(verdict.contains("\"unfinished_import\":true"), "{verdict}");
    }
}

#[test]
fn commands_refuse_the_keys_of_an_unfinished_import() {
    let (site, _) = interrupted_import();
    let store = site.connect_despite_import();
    let before = store.txn(&[], &[], &[]).unwrap().revision;

    for line in [
        "kv get IMAGE k000000",
        "kv get IMAGE k --prefix --count",
        "kv put IMAGE a b",
        "kv del IMAGE k --prefix",
        "kv txn IMAGE --then get k000000",
        "kv watch IMAGE k --prefix --from 1 --limit 1",
        "kv lease grant IMAGE 60s",
        "kv lease list IMAGE",
        "kv lease keys IMAGE 1",
        "lock IMAGE job -- true",
    ] {
        site.expect_error(3, line, "kv accept-import");
    }

    assert_eq!(store.txn(&[], &[], &[]).unwrap().revision, before);
}

#[test]
fn library_refuses_the_keys_of_an_unfinished_import() {
    let (site, import) = interrupted_import();

    let store = site.connect();
    let results = [store.put(b"a", b"b").map(drop), store.get(b"k019999").map(drop)];
    for result in results {
        assert!(matches!(result, Err(Error::UnfinishedImport)), "{result:?}");
    }

    site.stdout(0, &import);
    assert!(store.get(b"k019999").unwrap().is_some());
    assert_eq!(store.get(b"a").unwrap(), None);
}

#[test]
fn connection_and_watch_from_before_an_import_see_no_part_of_it() {
    let site = slow_site();
    let store = site.connect();
    let revision = store.txn(&[], &[], &[]).unwrap().revision;
    let mut watch = store.watch(Keys::Prefix(b""), revision + 1);
    assert!(matches!(watch.next(), Some(Ok(Part::Through(_)))));

    kill_import(&site);

    let found = store.get(b"k000000");
    assert!(matches!(found, Err(Error::UnfinishedImport)), "{found:?}");
    let end = watch.find(|part| !matches!(part, Ok(Part::Through(_))));
    assert!(matches!(end, Some(Err(Error::UnfinishedImport))), "{end:?}");
}

#[test]
fn operator_replaces_an_unfinished_import() {
    let (site, _) = interrupted_import();

    site.stdout(0, "kv usage IMAGE");
    site.stdout(0, "kv disable-auth IMAGE");
    site.fixture.expect(0, &["kv", "del", "IMAGE", "", "--prefix"]);
    let revision = site.connect_despite_import().txn(&[], &[], &[]).unwrap().revision;
    site.stdout(0, &format!("kv compact IMAGE {revision}"));
    site.expect_error(3, "kv get IMAGE k000000", "kv accept-import");

    let other = site.feed("kv import IMAGE", lines(1, 1).as_bytes());
    assert!(other.status.success(), "{other:?}");
    assert_eq!(site.stdout(0, "kv get IMAGE k --prefix --count"), "1\n");
}

fn assert_import_lacks(export: &str, cause: &str) {
    let imported = Site::of_size("8M").feed("kv import IMAGE", export.as_bytes());
    let names_cause = String::from_utf8_lossy(&imported.stderr).contains(cause);
    assert!(imported.status.code() == Some(10) && names_cause, "{imported:?}");
}

#[test]
fn import_reports_the_export_of_an_out_of_date_replica() {
    let export = Site::of_size("4M").stdout(0, "kv export IMAGE");
    let export = export.replace("\"crc32c\"", "\"out_of_date\":true,\"crc32c\"");

    assert_import_lacks(&export, "not known to be current");
}

#[test]
fn export_of_a_past_revision_has_a_lease_that_has_ended_since() {
    const ENDED: &str = "ended since the exported revision: 1.";
    let site = Site::of_size("4M");
    let store = site.connect_despite_import();
    let unleased = store.put(b"a", b"").unwrap();
    let lease = store.grant(3_600_000).unwrap().id;
    let put = Op::Put {
        key: b"b",
        value: b"",
        lease,
        previous: false,
    };
    let leased = store.txn(&[], &[put], &[]).unwrap().revision;
    store.revoke(lease).unwrap();

    for (revision, version) in [(unleased, 1), (leased, 3)] {
        let line = format!("kv export IMAGE --revision {revision}");
        let (export, warning) = site.fixture.expect(0, &words(&line));
        assert!(
            export.starts_with(&format!("{{\"ostrakon_export\":{version},")),
            "{export}"
        );
        assert_eq!(export.contains("\"ttl_ms\":1000}"), version == 3, "{export}");
        assert_eq!(warning.contains(ENDED), version == 3, "{warning}");
        if version == 3 {
            assert_import_lacks(&export, ENDED);
        }
    }
}

#[test]
fn dump_without_a_value_is_refused() {
    const KEYS_ONLY: &str = r#"{"header":{"revision":9},"kvs":[{"key":"YQ==","mod_revision":9}],"count":1}"#;
    const COMPLETE: &str = r#"{"header":{"revision":9},"kvs":[{"key":"Yg==","value":"dg=="}],"count":1}"#;
    let site = Site::of_size("4M");
    site.stdout(0, "kv put IMAGE a precious");

    for dump in [
        KEYS_ONLY,
        &format!("{COMPLETE} {KEYS_ONLY}"),
        &format!("{KEYS_ONLY} {COMPLETE}"),
        r#"{"key":"YQ==","mod_revision":9}"#,
        r#"{"header":{"revision":"9"},"count":"1"}"#,
    ] {
        let output = site.feed("kv import IMAGE --force", dump.as_bytes());
        let names_option = String::from_utf8_lossy(&output.stderr).contains("-only");
        assert!(output.status.code() == Some(1) && names_option, "{output:?}");
        assert_eq!(site.stdout(0, "kv get IMAGE a --below z"), "a\tprecious\n");
    }
}

#[test]
fn empty_values_of_an_export_import_without_a_warning() {
    let site = Site::of_size("4M");
    site.connect().put(b"a", b"").unwrap();
    let export = site.stdout(0, "kv export IMAGE");

    let output = site.feed("kv import IMAGE --force", export.as_bytes());

    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn dump_of_the_http_api_has_a_revision() {
    let site = Site::of_size("4M");
    let dump = r#"{"header":{"revision":"900"},"kvs":[{"key":"YQ==","mod_revision":"7","value":"dg=="}],"count":"1"}"#;

    let output = site.feed("kv import IMAGE", dump.as_bytes());

    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert!(site.connect().get(b"a").unwrap().unwrap().modified > 900);
}

/// Imports 8,000 keys of one lease into a slow store, and runs `meanwhile` once the first key is stored.
fn import_lease(ttl_ms: u64, meanwhile: impl FnOnce(&Connection)) -> (Site, Option<i32>, String) {
    let site = slow_site();
    let mut export = vec![
        json!({ "ostrakon_export": 3, "revision": 8_000 }),
        json!({ "users_hex": "", "authentication": false }),
        json!({ "lease": "1", "ttl_ms": ttl_ms }),
    ];
    for number in 1..=8_000 {
        export.push(json!({ "key": format!("k{number}"), "value": "v", "lease": "1", "created": number }));
    }
    export.push(json!({ "crc32c": 0 }));
    let file = site.fixture.image().with_file_name("keys");
    fs::write(&file, json!(export).to_string()).unwrap();

    let store = site.connect_despite_import();
    let line = format!("kv import IMAGE {} --edited --json", file.display());
    let mut import = site.fixture.command(&words(&line));
    let import = import.stdout(Stdio::piped()).spawn().unwrap();
    until("the first key", || store.get(b"k1").unwrap().is_some());
    meanwhile(&store);

    let output = import.wait_with_output().unwrap();
    (
        site,
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn import_counts_the_keys_of_a_lease_that_ends_meanwhile() {
    let (_, code, printed) = import_lease(3_600_000, |store| store.revoke(LeaseId(1)).unwrap());

    assert_eq!(code, Some(10), "{printed}");
    assert!(printed.contains("\"keys\":0,\"left_out\":8000}"), "{printed}");
}

/// A stall that is longer than the lease ends it.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn lease_outlasts_an_import_that_is_longer_than_its_ttl() {
        let (site, code, printed) = import_lease(3_000, |_| {});

        assert_eq!(code, Some(0), "{printed}");
        site.stdout(0, "kv get IMAGE k1");
    }
}

#[test]
fn operator_accepts_the_part_of_a_killed_import() {
    let (site, _) = interrupted_import();
    assert_down(&site);

    site.stdout(0, "kv accept-import IMAGE");

    site.stdout(0, "status IMAGE --service");
    site.stdout(0, "kv get IMAGE k000000");
}

#[test]
fn last_line_of_a_key_decides_whether_it_is_skipped() {
    let site = Site::of_size("4M");
    let input = r#"{"key":"a","value":"old"} {"key":"a","value":"new","lease":"1f"}
        {"key":"b","value":"old","lease":"1f"} {"key":"b","value":"new"}"#;

    let imported = site.feed("kv import IMAGE --json", input.as_bytes());

    assert_eq!(imported.status.code(), Some(10), "{imported:?}");
    assert_eq!(
        imported.stdout,
        b"{\"type\":\"imported\",\"keys\":1,\"left_out\":1}\n"
    );
    assert_eq!(site.stdout(0, "kv get IMAGE a --below z"), "b\tnew\n");
}

#[test]
fn oversized_file_fits_after_the_advised_growth() {
    let site = Site::of_size("4M");
    let file = site.fixture.image().with_file_name("keys");
    fs::write(&file, lines(500, 20_000)).unwrap();
    let import = format!("kv import IMAGE {}", file.display());

    let refusal = site.fixture.expect(3, &words(&import)).1;
    let advice = refusal.split('`').nth(1).expect(&refusal);
    site.stdout(0, advice.strip_prefix("ostrakon ").unwrap());

    site.stdout(0, &import);
}
