//! The server wakes only the watches that a change may concern.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::world::World;

use crate::scenarios::put;

#[test]
fn each_watch_kind_gets_only_matching_changes() {
    let name = |length: usize, last: u8| {
        [&b"/registry/pods/default/a-long-name-of-a-pod"[..length], &[last]].concat()
    };
    let keys: Vec<_> = (0..40)
        .flat_map(|length| [name(length, b'!'), name(length, b'~')])
        .collect();
    let kinds = |pair| {
        let [low, high]: &[Vec<u8>; 2] = pair;
        [
            Keys::One(low),
            Keys::Prefix(&low[..low.len() - 1]),
            Keys::Between(low, high),
            Keys::From(high),
        ]
    };
    let sets: Vec<_> = keys.as_chunks().0.iter().flat_map(kinds).collect();
    let mut world = World::new(
        1,
        Layout::plan(1000).unwrap(),
        Machine {
            calls: 256,
            ..Machine::LARGE
        },
        1 + sets.len(),
    );
    for (&keys, node) in sets.iter().zip(1..) {
        world.begin(
            node,
            &Request::Watch(Watch {
                keys,
                from: 2,
                previous: false,
            }),
        );
    }
    for key in &keys {
        put(&mut world, key, b"");
        world.run_for(Duration::from_millis(20));
    }
    for (set, node) in sets.iter().zip(1..) {
        assert_eq!(
            world.call(node, 0).lines.len(),
            keys.iter().filter(|key| set.contains(key)).count(),
            "{set:?}"
        );
    }
}
