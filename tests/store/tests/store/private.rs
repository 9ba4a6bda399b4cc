//! Private values, their precondition, and the guard.

use ostrakon_core::Duration;
use ostrakon_core::store::*;
use ostrakon_store_tests::machine::Machine;
use ostrakon_store_tests::responses::Call;
use ostrakon_store_tests::world::World;

use crate::corruption::{leaves_with, read_all};
use crate::scenarios::{key, put, second_format, world};

fn bytes_of(version: Option<u64>, encode: impl Fn(&mut [u8]) -> Result<usize, usize>) -> Vec<u8> {
    let mut bytes = vec![0; encode(&mut []).unwrap_err()];
    encode(&mut bytes).unwrap();
    version.into_iter().flat_map(precondition).chain(bytes).collect()
}

fn execute(world: &mut World, request: Vec<u8>) -> Call {
    let call = world.begin_bytes(0, request);
    world.run_until(|world| world.call(0, call).result.is_some());
    world.call(0, call).clone()
}

pub(crate) fn extension(world: &mut World, request: Extension<'_>) -> Call {
    execute(world, bytes_of(None, |bytes| request.encode(bytes)))
}

fn set(world: &mut World, slot: u8, value: &[u8]) {
    let call = extension(world, Extension::SetPrivate { slot, value });
    assert_eq!(call.result, Some(Ok(())));
}

fn get(world: &mut World, slot: u8) -> Vec<u8> {
    let call = extension(world, Extension::GetPrivate { slot });
    assert_eq!((call.result, call.lines.len()), (Some(Ok(())), 1));
    call.value
}

pub(crate) fn status(world: &mut World) -> StoreStatus {
    StoreStatus::decode(&extension(world, Extension::Status).value).unwrap()
}

#[test]
fn private_value_is_not_listed_and_adds_no_revision() {
    let mut world = world(1000, Machine::SMALLEST);
    let revision = put(&mut world, b"k", b"");
    set(&mut world, 0, b"secret");
    let all = read_all(&mut world, 0, false);
    assert_eq!((all.outcome, all.lines.len()), (Some((revision, true)), 2));
    let keys = Keys::From(&[]);
    world.execute(
        0,
        &Request::of(&[Op::Delete {
            keys,
            previous: false,
        }]),
    );
    assert_eq!(
        (get(&mut world, 0), get(&mut world, 1)),
        (b"secret".to_vec(), Vec::new())
    );
}

#[test]
fn private_value_is_atomic_across_leader_crash() {
    let mut world = world(1000, Machine::SMALLEST);
    set(&mut world, 2, b"neighbour");
    for round in 0..60 {
        let length = [0, 1, 944, 945, 100_000, 30_000][round % 6];
        let value: Vec<_> = (0..length).map(|index| (index / 7 + round) as u8).collect();
        let request = Extension::SetPrivate {
            slot: 1,
            value: &value,
        };
        let before = status(&mut world).private_version;
        let call = world.begin_bytes(0, bytes_of(before, |bytes| request.encode(bytes)));
        for _ in 0..world.rng.usize(..40 + length / 100) {
            world.step();
        }
        world.fail_over();
        world.run_until(|world| world.call(0, call).result.is_some());
        assert_eq!(
            world.call(0, call).result,
            Some(Ok(())),
            "the precondition is checked once"
        );
        assert!(
            get(&mut world, 1) == value && status(&mut world).private_version > before,
            "{round}"
        );
    }
    assert_eq!(get(&mut world, 2), b"neighbour");
}

#[test]
fn request_with_stale_private_value_version_changes_nothing() {
    let mut world = world(1000, Machine::LARGE);
    let put_if = |world: &mut World, version| {
        let request = bytes_of(version, |bytes| Request::of(&[Op::put(b"k", b"")]).encode(bytes));
        execute(world, request).result.unwrap()
    };
    for change in [
        Extension::SetPrivate { slot: 7, value: b"" },
        Extension::Guard(false),
    ] {
        let version = status(&mut world).private_version;
        assert_eq!(put_if(&mut world, version), Ok(()));
        let (revision, _) = extension(&mut world, change).outcome.unwrap();
        assert_eq!(put_if(&mut world, version), Err(Failure::STALE));
        assert_eq!(read_all(&mut world, 0, false).outcome, Some((revision, true)));
    }
}

#[test]
fn read_never_mixes_two_private_value_versions() {
    let mut world = world(1000, Machine::LARGE);
    set(&mut world, 0, &[1; 50_000]);
    world.nodes[1].is_receive_paused = true;
    let call = world.begin_bytes(
        1,
        bytes_of(None, |bytes| Extension::GetPrivate { slot: 0 }.encode(bytes)),
    );
    world.run_for(Duration::from_millis(100));
    set(&mut world, 0, &[2; 50_000]);
    world.nodes[1].is_receive_paused = false;
    world.run_until(|world| world.call(1, call).result.is_some());
    assert_eq!(world.call(1, call).result, Some(Err(Failure::STALE)));
}

#[test]
fn store_guard_flag_rejects_legacy_clients_and_cancels_their_watches() {
    let mut world = world(1000, Machine::LARGE);
    world.legacy_node = Some(1);
    let old_get = |world: &mut World| world.execute(1, &Request::of(&[Op::get(b"k")])).result.unwrap();
    let keys = Keys::One(b"other");
    let watch = world.begin(
        1,
        &Request::Watch(Watch {
            keys,
            from: 0,
            previous: false,
        }),
    );
    assert_eq!(old_get(&mut world), Ok(()));
    extension(&mut world, Extension::Guard(true));
    world.run_for(Duration::from_millis(100));
    assert_eq!(world.call(1, watch).result, Some(Err(Failure::NoStore)));
    for seconds in [0, 6] {
        world.run_for(Duration::from_secs(seconds));
        world.fail_over();
        let old_put = world.execute(1, &Request::of(&[Op::put(b"k", b"")])).result;
        assert_eq!(
            (old_put, old_get(&mut world)),
            (Some(Err(Failure::NoStore)), Err(Failure::NoStore))
        );
        assert!(status(&mut world).is_guarded && read_all(&mut world, 0, false).lines.len() == 1);
    }
    extension(&mut world, Extension::Guard(false));
    assert_eq!(old_get(&mut world), Ok(()));
}

#[test]
fn store_of_format_2_has_a_status_and_no_private_values() {
    let mut world = second_format(1000, Machine::LARGE);
    assert_eq!(status(&mut world).private_version, None);
    for (version, request) in [(None, Extension::Guard(true)), (Some(0), Extension::Status)] {
        let call = execute(&mut world, bytes_of(version, |bytes| request.encode(bytes)));
        assert_eq!(call.result, Some(Err(Failure::Malformed)));
    }
}

#[test]
fn status_reports_corruption_found_by_scrub() {
    let mut world = world(1000, Machine::LARGE);
    for number in 0..30 {
        put(&mut world, &key(number), &[1; 300]);
    }
    world.run_for(Duration::from_secs(6));
    assert_eq!(status(&mut world).damaged, None);
    world
        .device
        .unreadable
        .extend(leaves_with(&world, b"\x02key000001"));
    world.run_until(|world| matches!(world.notices.last(), Some(Notice::Damaged(_))));
    assert_eq!(
        status(&mut world).damaged.map(Notice::Damaged),
        world.notices.last().copied()
    );
}

#[test]
fn full_store_still_accepts_private_value() {
    let mut world = world(1000, Machine::LARGE);
    let mut keys = (0..).map(key);
    while world
        .execute(0, &Request::of(&[Op::put(&keys.next().unwrap(), &[1; 9000])]))
        .result
        == Some(Ok(()))
    {
        assert!(!status(&mut world).is_full);
    }
    set(&mut world, 0, &[1; 20_000]);
    assert!(status(&mut world).is_full);
}
