//! Corrupts each block in turn, and checks what the rewrites of old stores keep.

use super::*;

#[test]
#[ignore = "slow"]
fn upgrade_of_format_2_or_3_keeps_keys_and_counters() {
    for release in ["0.2.0", "0.3.0", "0.4.0"] {
        let file = image(&killed(release).0);
        let (content, _, draft) = read(file.path());
        upgrade(file.path(), Voters::Stopped, &mut write_durably).unwrap();
        let (found, _, after) = read(file.path());
        assert!(found == content && after.checkpoint.counters == draft.checkpoint.counters);
        assert_eq!(open_layouts(file.path())[0].version(), 4);
    }
}

#[test]
#[ignore = "slow"]
fn bit_flip_loses_at_most_reported_keys_of_one_leaf() {
    let clean = released::stored("0.2.0/store.img").unwrap();
    let (killed, _) = killed("0.2.0");
    for (bytes, has_log) in [(clean, false), (killed, true)] {
        let parts = flip_each_block(&bytes);
        assert!(
            [FlawKind::Header, FlawKind::Map, FlawKind::Inner]
                .iter()
                .all(|part| parts.contains(part))
        );
        assert!(parts.iter().any(|part| part.keys().is_some()) && !parts.contains(&FlawKind::Log));
        assert_eq!(parts.contains(&FlawKind::LogCopy), has_log);
    }
}

#[test]
#[ignore = "slow"]
fn repeated_growth_adds_capacity_and_keeps_keys() {
    let file = upgraded();
    let content = read(file.path()).0;
    // The second growth writes its map into the rings of the first.
    for mib in [12, 14] {
        let before = open_layouts(file.path())[0];
        file.as_file().set_len(mib << 20).unwrap();
        grow(file.path(), GrowOptions::default(), &mut write_durably).unwrap();
        assert!(open_layouts(file.path())[0].capacity_bytes() > before.capacity_bytes());
        assert!(read(file.path()).0 == content);
    }
}

#[test]
#[ignore = "slow"]
fn corrupt_64_kib_run_loses_only_affected_keys() {
    let file = stored("0.3.0/store");
    assert!(upgrade(file.path(), Voters::Stopped, &mut write_durably).unwrap());
    let upgraded = fs::read(&file).unwrap();
    let first = killed("0.3.0").1;
    std::thread::scope(|scope| {
        for before in [upgraded, released::stored("0.2.0/store.img").unwrap()] {
            scope.spawn(move || {
                let (content, _, intact) = read(image(&before).path());
                let block = |at: usize| &before[at * BLOCK_BYTES..][..BLOCK_BYTES];
                for from in (first..before.len() / BLOCK_BYTES - 17).step_by(5) {
                    let run: Vec<_> = (from..from + 17).filter(|&at| block(at)[4] != 0).collect();
                    if !run.is_empty() {
                        let (lost, _) = cost_of(&before, (&content, intact.revision()), &run);
                        assert!(lost == 0 || run.iter().any(|&at| block(at)[10] == 10), "{run:?}");
                    }
                }
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn rekey_changes_only_secrets() {
    const TOKENS_SLOT: u8 = 2;
    let secrets = |path: &Path| {
        let volume = Volume::open(path, Access::Read).unwrap();
        let values = read(path).2.private_values(&Source::open(&volume).unwrap());
        (
            volume.state().key,
            values.unwrap().into_iter().collect::<BTreeMap<_, _>>(),
        )
    };
    let file = stored("e92dfa57/fenced");
    let (content, _, before) = read(file.path());
    let (old_key, mut private) = secrets(file.path());
    assert!(private.remove(&TOKENS_SLOT).is_some());
    rekey(file.path(), Voters::Unknown, TOKENS_SLOT, &mut write_durably).unwrap();
    let (found, _, after) = read(file.path());
    let (new_key, kept) = secrets(file.path());
    assert!(found == content && kept == private && new_key != old_key);
    let mut expected = before.checkpoint.counters;
    (expected.applied, expected.private_version) = (expected.applied + 1, expected.applied + 1);
    assert_eq!(after.checkpoint.counters, expected);
}

#[test]
#[ignore = "slow"]
fn upgrade_of_format_1_keeps_keys_and_counters() {
    let file = stored("c2783ba9/store");
    let (content, _, draft) = read(file.path());
    assert_eq!(content[&b"k/1/1"[..]].0, b"three", "this put is only in the log");
    upgrade(file.path(), Voters::Unknown, &mut write_durably).unwrap();
    let (found, _, after) = read(file.path());
    assert!(found == content && after.checkpoint.counters == draft.checkpoint.counters);
    assert_eq!(open_layouts(file.path())[0].version(), 4);
}
