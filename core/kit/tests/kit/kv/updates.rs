//! Transactions, `put_if_changed`, and the calls of a superloop.

use ostrakon_kit::kv::{Found, KEY_BYTES_MAX, Request, STEPS_MAX, Step};

use super::*;

#[test]
fn transaction_checks_conditions_then_writes_in_order() {
    let (chassis, _, standby) = Chassis::pair();
    let run = |steps: &[Step<'_>]| -> bool { chassis.node(standby).transaction(steps).unwrap() };
    assert!(run(&[]));
    assert!(run(&[
        Step::Put(b"a", b"1"),
        Step::Put(b"b/old", b""),
        Step::IfMissing(b"a")
    ]));
    for unmet in [
        Step::IfMissing(b"b/old"),
        Step::IfExists(b"c"),
        Step::IfEqual(b"a", b"2"),
        Step::IfEqual(b"c", b""),
    ] {
        assert!(
            !run(&[Step::IfExists(b"a"), Step::Delete(b"a"), unmet]),
            "{unmet:?}"
        );
    }
    assert!(run(&[
        Step::IfEqual(b"a", b"1"),
        Step::IfExists(b"b/old"),
        Step::Delete(b"a"),
        Step::Delete(b"c"),
        Step::DeletePrefix(b"b/"),
        Step::Put(b"b/new", b"1"),
        Step::Put(b"b/new", b"2"),
    ]));
    assert_eq!(
        chassis.list(standby, b""),
        Ok(vec![(b"b/new".into(), b"2".into())])
    );
}

#[test]
fn smallest_store_takes_the_most_small_puts_in_one_transaction() {
    let (chassis, active, _) = Chassis::pair();
    let keys: Vec<String> = (0..STEPS_MAX).map(|number| format!("cfg/{number:03}")).collect();
    let steps: Vec<Step<'_>> = keys.iter().map(|key| Step::Put(key.as_bytes(), b"1")).collect();

    for count in [44, STEPS_MAX] {
        assert_eq!(chassis.node(active).transaction(&steps[..count]), Ok(true));
        assert_eq!(chassis.list(active, b"cfg/").unwrap().len(), count);
    }
}

#[test]
fn transaction_may_reach_each_limit_but_not_exceed_it() {
    let (chassis, _, standby) = Chassis::pair();
    let run = |steps: &[Step<'_>]| -> Result<bool, Error> { chassis.node(standby).transaction(steps) };
    let long: &[u8] = &[7; VALUE_BYTES];
    let max = 2 * VALUE_BYTES + 320;
    let steps = |extra: usize| -> [Step<'_>; 3] {
        [
            Step::Put(b"a", long),
            Step::Put(b"b", long),
            Step::Put(b"c", &long[..320 - 9 - 3 * 18 + extra]),
        ]
    };
    assert_eq!(
        run(&steps(1)),
        Err(Error::TransactionLength { found: max + 1, max })
    );
    assert_eq!(
        run(&[Step::Put(b"a", b""); STEPS_MAX + 1]),
        Err(Error::TooManySteps { found: 129 })
    );
    assert_eq!(
        run(&[Step::Put(b"a", b""), Step::IfExists(b"")]),
        Err(Error::KeyLength { found: 0 })
    );
    assert!(matches!(
        run(&[Step::Put(b"a", &[0; VALUE_BYTES + 1])]),
        Err(Error::ValueLength { .. })
    ));
    assert_eq!(chassis.list(standby, b""), Ok(Vec::new()));
    assert_eq!(run(&[Step::Put(b"a", b""); STEPS_MAX]), Ok(true));
    assert_eq!(run(&[Step::Delete(b"a"); STEPS_MAX]), Ok(true));
    assert_eq!(run(&steps(0)), Ok(true));
}

#[test]
fn put_if_changed_distinguishes_missing_empty_and_long_values() {
    let (chassis, _, standby) = Chassis::pair();
    let key: &[u8] = &[b'k'; KEY_BYTES_MAX];
    for value in [&[][..], &[7; VALUE_BYTES], &[7; VALUE_BYTES - 1]] {
        assert_eq!(chassis.node(standby).put_if_changed(key, value), Ok(true));
        assert_eq!(chassis.node(standby).put_if_changed(key, value), Ok(false));
        assert_eq!(chassis.get(standby, key), Ok(Some(value.into())));
    }
}

#[test]
fn pending_call_blocks_new_calls_until_result_is_taken() {
    let (chassis, active, standby) = Chassis::pair();
    chassis.node(active).put(b"a", b"1").unwrap();
    chassis.node(standby).begin(Request::Get(b"a")).unwrap();
    assert_eq!(chassis.node(standby).result(|_| ()), None);
    chassis.run(standby, 1);
    let node = &mut chassis.node(standby);
    let mut entries: u32 = 0;
    assert_eq!(node.poll(), Ok(Duration::ZERO));
    assert_eq!(node.put(b"a", b"2"), Err(Error::Busy));
    assert_eq!(
        node.result(|found| entries += u32::from(found == Found::Entry(b"a", b"1"))),
        Some(Ok(true))
    );
    assert_eq!((entries, node.result(|_| ())), (1, Some(Err(Error::NoCall))));
}
