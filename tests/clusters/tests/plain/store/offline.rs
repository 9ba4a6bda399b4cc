//! The `kv` commands with `--offline`, compared with the same commands on a leader.

use ostrakon_harness::fixture::namespace::within;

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
    let usage = site.stdout(0, "kv usage IMAGE");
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
    // The used space depends on which departed clients the leader had already forgotten.
    let found = site.stdout(0, "kv usage IMAGE --offline");
    let is_stable = |line: &&str| !line.starts_with("used");
    assert!(
        found
            .lines()
            .filter(is_stable)
            .eq(usage.lines().filter(is_stable)),
        "{found}{usage}"
    );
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

/// Runs a command, and returns the read and the write system calls of its process.
fn count_io(fixture: &Fixture, line: &str) -> (u64, u64) {
    // A process inherits the counts of the children that it has waited for.
    let script = r#""$@" >/dev/null && cat /proc/$$/io"#;
    let mut shell = within(&["sh", "-c", script, "sh"], &fixture.command(&words(line)));
    let output = shell.stdout(Stdio::piped()).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");

    let text = String::from_utf8(output.stdout).unwrap();
    let count = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.parse().ok())
    };
    (count("syscr: ").unwrap(), count("syscw: ").unwrap())
}

#[test]
fn offline_tools_need_few_disk_requests() {
    // The leaves and the log rings each have over 2,000 blocks. With seats, a replay also replaces the labels.
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &words("format IMAGE --size 128M --quorum-count 1 --store --no-fence"),
    );
    let keys = fixture.image().with_file_name("keys.jsonl");
    let line = |number: usize| {
        let value = "v".repeat(if number.is_multiple_of(2) { 600 } else { 3000 });
        json!({ "key": format!("{number:05}"), "value": value }).to_string() + "\n"
    };
    fs::write(&keys, (0..4_000).map(line).collect::<String>()).unwrap();

    let import = format!(
        "kv import IMAGE {} --offline --voters-are-stopped",
        keys.display()
    );
    for (line, reads_max, writes_max) in [
        // An import also reads and writes temporary files.
        (&*import, 3_000, 300),
        ("kv verify IMAGE", 700, 10),
        ("kv repair IMAGE --voters-are-stopped", 700, 10),
        ("kv export IMAGE --salvage", 700, 100),
        ("kv export IMAGE --offline", 700, 100),
        ("kv get IMAGE 02000 --offline", 400, 10),
        ("kv usage IMAGE --offline", 400, 10),
        ("grow IMAGE --size 256M --voters-are-stopped", 1_500, 100),
    ] {
        let (reads, writes) = count_io(&fixture, line);
        assert!(
            reads <= reads_max && writes <= writes_max,
            "{line}: {reads} reads, {writes} writes"
        );
    }
}
