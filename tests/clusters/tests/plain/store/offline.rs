//! The `kv` commands with `--offline`, compared with the same commands on a leader.

use super::*;

#[test]
fn offline_commands_print_what_a_leader_prints() {
    let mut site = Site::of_size("16M");
    let store = site.connect();
    let lease = store.grant(600_000).unwrap().id;
    let first = store.put(b"a", b"old").unwrap();
    // Longer than a response that is sent without a pause.
    store.put(b"long", &vec![b'x'; 300_000]).unwrap();
    for number in 0..8 {
        store.put(&[b'b', b'0' + number], &vec![number; 200_000]).unwrap();
    }
    let leased = Op::Put {
        key: b"a",
        value: b"new",
        lease,
        previous: false,
    };
    store.txn(&[], &[leased], &[]).unwrap();
    drop(store);
    let commands = [
        (0, "kv get IMAGE long".to_owned()),
        (7, "kv get IMAGE absent".to_owned()),
        (0, format!("kv get IMAGE a --revision {first} --json")),
        (
            0,
            "kv get IMAGE b --prefix --limit 2 --keys-only --json".to_owned(),
        ),
        (0, "kv get IMAGE a --below z --count".to_owned()),
        (0, "kv export IMAGE".to_owned()),
    ];
    let online = commands.each_ref().map(|(code, line)| site.stdout(*code, line));
    let usage = site.fixture.json(&words("kv usage IMAGE --json"));
    let backup = site.fixture.image().with_file_name("backup.jsonl");
    fs::write(&backup, online.last().unwrap()).unwrap();
    let import = format!("kv import IMAGE {} --offline", backup.display());
    site.expect_error(3, &import, "is using the device");

    site.leader.signal(Signal::KILL);
    site.leader.wait_exit();
    let image = fs::read(site.fixture.image()).unwrap();
    for ((code, line), expected) in commands.iter().zip(&online) {
        assert!(
            site.stdout(*code, &format!("{line} --offline")) == *expected,
            "{line}"
        );
    }
    let found = site.fixture.json(&words("kv usage IMAGE --json --offline"));
    assert_eq!(found["oldest"], usage["oldest"]);
    assert_eq!(found["used_bytes_max"], usage["used_bytes_max"]);
    assert!(fs::read(site.fixture.image()).unwrap() == image);

    let target = Fixture::empty();
    target.expect(0, &words("format IMAGE --size 16M --quorum-count 1 --store"));
    target.expect(0, &words(&import));
    assert!(target.expect(3, &words(&import)).1.contains("not empty"));
    let mut leader = target.voter(&[]);
    leader.wait("store_ready");
    let restored = Connection::open(&target.image(), TEST_TIMEOUT).unwrap();
    assert_eq!(restored.keys_of(lease).unwrap(), [b"a"]);
    assert!(target.expect(0, &words("kv get IMAGE long")).0 == online[0]);
    assert!(target.expect(0, &words("kv get IMAGE a --below z --count")).0 == online[4]);
}
