//! `ostrakon grow` while a store with a fence serves.

use std::fs::{self, File};

use ostrakon_harness::fixture::Fixture;
use ostrakon_linux::kv::Op;

use super::{Site, words};

fn image_mib(site: &Site) -> u64 {
    fs::metadata(site.fixture.image()).unwrap().len() >> 20
}

#[test]
fn store_grows_twice_under_load_and_fails_over() {
    let site = Site::of_size("8M");
    let mut standby = site.fixture.voter(&[]);
    let store = site.connect();
    standby.wait("connected");
    let long = vec![b'x'; 600_000];
    assert!(!site.feed("kv put IMAGE long", &long).status.success());
    File::options()
        .write(true)
        .open(site.fixture.image())
        .unwrap()
        .set_len(16 << 20)
        .unwrap();
    let mut puts: u64 = 0;
    for line in ["grow IMAGE", "grow IMAGE --size 40M"] {
        let mut command = super::Running::start(&mut site.fixture.command(&words(line)));
        while command.0.try_wait().unwrap().is_none() {
            store.put(b"count", b"").unwrap();
            puts += 1;
        }
        assert!(command.0.wait().unwrap().success(), "{line}");
    }
    assert!(site.feed("kv put IMAGE long", &long).status.success());
    assert!(site.stdout(0, "grow IMAGE").contains("unchanged"));
    site.leader.signal(super::Signal::KILL);
    standby.wait("store_ready");
    assert_eq!(store.get(b"count").unwrap().unwrap().version, puts);
    assert_eq!(store.get(b"long").unwrap().unwrap().value, long);
    assert!(site.stdout(0, "kv verify IMAGE").contains("the store is whole"));
    assert_eq!(image_mib(&site), 40);
}

#[test]
fn rejected_growth_changes_nothing_and_gives_advice() {
    let site = Site::of_size("8M");
    for (options, expected) in [
        ("--size 4M", "cannot shrink"),
        ("--size 9M", "enlarge the device to at least"),
        (
            "--size 16M --store-request-max 64K",
            "can only be lowered offline",
        ),
    ] {
        site.expect_error(3, &format!("grow IMAGE {options}"), expected);
    }
    assert_eq!(image_mib(&site), 8);

    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &words("format IMAGE --size 8M --quorum-count 1 --store --store-for-firmware"),
    );
    let mut leader = fixture.voter(&[]);
    leader.wait("store_ready");
    assert!(
        fixture
            .expect(3, &words("grow IMAGE --size 16M"))
            .1
            .contains("Stop all nodes")
    );
}

/// A large store may lack the space for a second copy of them.
#[test]
fn offline_growth_rewrites_few_inner_pages() {
    let mut site = Site::of_size("8M");
    let store = site.connect();
    // Separators are as long as the shared prefix, so an inner page has few children.
    let fits = |batch: &u32| {
        let keys: Vec<_> = (0..32)
            .map(|index: u32| format!("{:0>590}", batch * 32 + index))
            .collect();
        let puts: Vec<_> = keys.iter().map(|key| Op::put(key.as_bytes(), b"")).collect();
        store.txn(&[], &puts, &[]).is_ok()
    };
    let keys = 32 * (0..2000).take_while(fits).count();
    assert!(store.status().unwrap().is_full);
    store.close();
    site.leader.expect_clean_stop();
    let before = fs::read(site.fixture.image()).unwrap();
    site.stdout(0, "grow IMAGE --size 16M");
    let after = fs::read(site.fixture.image()).unwrap();
    let changed = before
        .chunks(4096)
        .zip(after.chunks(4096))
        .filter(|(old, new)| old != new)
        .count();
    assert!(changed < 60, "{changed}");
    site.stdout(0, "kv verify IMAGE");
    site.leader = site.fixture.voter(&[]);
    assert_eq!(
        site.stdout(0, "kv get IMAGE 0 --prefix --count"),
        format!("{keys}\n")
    );
}

#[test]
fn growth_preserves_custom_request_limit() {
    use ostrakon_harness::fixture::Fixture;
    let fixture = Fixture::formatted("1");
    std::fs::remove_file(fixture.image()).unwrap();
    for line in [
        "format IMAGE --size 16M --quorum-count 1 --store --store-request-max 65549",
        "grow IMAGE --size 48M",
    ] {
        let (out, err) = fixture.expect(0, &line.split(' ').collect::<Vec<_>>());
        let text = out + &err;
        assert!(text.contains("up to 65550 bytes"), "{text}");
    }
}
