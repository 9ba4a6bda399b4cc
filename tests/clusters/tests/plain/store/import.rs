//! An import is whole, or says what it lacks.

use std::fs;

use ostrakon_harness::wait::until;

use super::maintenance::lines;
use super::{Running, Site, words};

/// A store whose import of the returned file was killed after its first keys.
fn interrupted_import() -> (Site, String) {
    let mut site = Site::of_size("8M");
    site.leader.expect_clean_stop();
    site.leader = site.fixture.voter(&["--io-delay-ms", "50"]);
    let file = site.fixture.image().with_file_name("keys");
    fs::write(&file, lines(20_000, 10)).unwrap();
    let import = format!("kv import IMAGE {}", file.display());

    let store = site.connect();
    let running = Running::start(&mut site.fixture.command(&words(&import)));
    until("the first key", || store.get(b"k000000").unwrap().is_some());
    drop(running);
    assert_eq!(store.get(b"k019999").unwrap(), None);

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
