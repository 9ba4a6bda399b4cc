//! Command-line tests of lost checkpoint records (roots) and lost private values.

use std::fs;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::Kind;

use super::Site;

fn is_of(block: &[u8], kind: Kind) -> bool {
    block[4..8] == *b"OSTR" && block[10] == kind as u8
}

/// Stops the leader, and gives the store's blocks these bytes. So the volume is idle, and its store
/// is as after a kill.
fn stop_with(site: &mut Site, store: &[u8]) {
    site.leader.expect_clean_stop();
    let mut bytes = fs::read(site.fixture.image()).unwrap();
    let first = bytes
        .chunks(BLOCK_BYTES)
        .position(|block| is_of(block, Kind::StoreLabel));
    let first = first.unwrap() * BLOCK_BYTES;
    bytes[first..].copy_from_slice(&store[first..]);
    fs::write(site.fixture.image(), bytes).unwrap();
}

#[test]
fn repair_recovers_puts_after_checkpoint_record_loss() {
    let mut site = Site::of_size("4M");
    site.stdout(0, "kv put IMAGE town Delphi");
    site.leader.expect_clean_stop();
    let before = fs::read(site.fixture.image()).unwrap();
    site.leader = site.fixture.voter(&[]);
    let store = site.connect();
    let revision = (0..9)
        .map(|number| store.put(&[b'k', b'0' + number], b"").unwrap())
        .last();
    let mut killed = fs::read(site.fixture.image()).unwrap();
    drop(store);
    for (block, old) in killed.chunks_mut(BLOCK_BYTES).zip(before.chunks(BLOCK_BYTES)) {
        if is_of(block, Kind::StoreRoot) {
            block.copy_from_slice(old);
        }
    }
    stop_with(&mut site, &killed);
    assert!(site.stdout(1, "kv verify IMAGE").contains("checkpoint record"));
    site.leader = site.fixture.voter(&[]);
    site.expect_error(1, "kv put IMAGE next x", "kv verify");
    site.leader.expect_clean_stop();
    // A slow machine has made a second checkpoint, which costs the history.
    let repaired = site.feed("kv repair IMAGE", b"");
    assert!(matches!(repaired.status.code(), Some(0 | 10)), "{repaired:?}");
    site.leader = site.fixture.voter(&[]);
    assert_eq!(site.stdout(0, "kv get IMAGE k --prefix --count"), "9\n");
    assert!(Some(site.connect().put(b"next", b"").unwrap()) > revision);
}

#[test]
fn repair_keeps_access_guard_and_reports_incomplete_private_value() {
    let mut site = Site::of_size("4M");
    let store = site.connect();
    let long = [[1; 20_000], [0xee; 20_000], [2; 20_000]].concat();
    store.set_private(0, &long).unwrap();
    store.set_private(1, b"members").unwrap();
    store.set_guard(true).unwrap();
    let version = store.status().unwrap().private_version;
    assert!(store.private(0).unwrap() == long);
    drop(store);
    site.leader.expect_clean_stop();
    let mut bytes = fs::read(site.fixture.image()).unwrap();
    let is_inner_part = |block: &[u8]| block.iter().filter(|&&byte| byte == 0xee).count() > 3000;
    let is_lost = |block: &&mut [u8]| {
        is_of(block, Kind::StoreRoot) || is_of(block, Kind::StorePage) && is_inner_part(block)
    };
    for block in bytes.chunks_mut(BLOCK_BYTES).filter(is_lost) {
        block.fill(0);
    }
    // Without its log, nothing brings the value back.
    for block in bytes
        .chunks_mut(BLOCK_BYTES)
        .filter(|block| is_of(block, Kind::StoreLog))
    {
        block.fill(0);
    }
    fs::write(site.fixture.image(), bytes).unwrap();
    assert!(site.stdout(10, "kv repair IMAGE").contains("internal record 0"));
    site.leader = site.fixture.voter(&[]);
    let store = site.connect();
    let status = store.status().unwrap();
    assert!(status.is_guarded && status.private_version > version);
    assert_eq!(
        [0, 1].map(|slot| store.private(slot).unwrap()),
        [&b""[..], b"members"]
    );
}
