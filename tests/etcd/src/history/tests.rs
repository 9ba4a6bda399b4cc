//! The checker accepts a correct history, and rejects each kind of anomaly.

use std::time::Duration;

use super::check::{Rule, apply, check};
use super::record::{Action, Change, History, KEYS, Operation, Response, State, Watched};

const PUT: Action = Action::Put { key: 0, value: 1 };
const PUT_AGAIN: Action = Action::Put { key: 0, value: 2 };
const PUT_TWO: Action = Action::PutTwo { key: 0, value: 3 };
const GET: Action = Action::Get { key: 0 };
const DELETE: Action = Action::Delete { key: 0 };

const fn update(modified: i64, value: u64) -> Action {
    Action::Update {
        key: 0,
        modified,
        value,
    }
}

/// These requests one after the other from revision 1 on, and a watch of all keys.
fn serial(actions: &[Action]) -> History {
    let mut state: State = [None; KEYS];
    let mut revision: i64 = 1;
    let mut operations = Vec::new();
    let mut responses = Vec::new();
    for (second, &action) in (0..).step_by(2).zip(actions) {
        let (found, changes) = apply(action, &state, revision + 1);
        let wrote = !changes.is_empty();
        revision += i64::from(wrote);
        for change in &changes {
            state[change.key] = change.after;
        }
        responses.extend(wrote.then_some(changes));
        let started = Duration::from_secs(second);
        let ended = Duration::from_secs(second + 1);
        let response = Some(Response {
            ended,
            revision,
            wrote,
            found,
        });
        operations.push(Operation {
            action,
            started,
            response,
        });
    }
    History {
        first: 1,
        operations,
        log: responses.concat(),
        watches: vec![Watched {
            key: None,
            from: 2,
            responses,
        }],
    }
}

/// The rule that the history of these requests breaks after an anomaly is injected.
fn broken(actions: &[Action], corrupt: impl FnOnce(&mut History)) -> Option<Rule> {
    let mut history = serial(actions);
    corrupt(&mut history);
    check(&history).err().map(|(rule, _)| rule)
}

fn response(history: &mut History, index: usize) -> &mut Response {
    history.operations[index].response.as_mut().unwrap()
}

fn begin_last(history: &mut History, index: usize) {
    history.operations[index].started = Duration::from_secs(100);
    if let Some(response) = &mut history.operations[index].response {
        response.ended = Duration::from_secs(101);
    }
}

#[test]
fn correct_history_passes_with_any_response_lost() {
    let actions = [
        GET,
        PUT,
        update(2, 7),
        update(2, 8),
        PUT_TWO,
        DELETE,
        DELETE,
        Action::List,
    ];
    assert_eq!(serial(&actions).log.len(), 5);
    assert_eq!(broken(&actions, |_| ()), None);
    for index in 0..actions.len() {
        assert_eq!(
            broken(&actions, |history| history.operations[index].response = None),
            None
        );
    }
}

#[test]
fn checker_allows_old_value_only_during_write() {
    let during = |history: &mut History| {
        begin_last(history, 1);
        response(history, 2).ended = Duration::from_secs(102);
    };
    assert_eq!(broken(&[PUT, GET, PUT_AGAIN], during), None);
    let after = |history: &mut History| begin_last(history, 1);
    assert_eq!(broken(&[PUT, GET, PUT_AGAIN], after), Some(Rule::RealTime));
}

#[test]
fn checker_rejects_misordered_writes() {
    assert_eq!(
        broken(&[PUT, PUT_AGAIN], |history| begin_last(history, 0)),
        Some(Rule::RealTime)
    );
}

#[test]
fn checker_rejects_value_read_before_its_write_began() {
    let corrupt = |history: &mut History| {
        history.operations[0].response = None;
        begin_last(history, 0);
    };
    assert_eq!(broken(&[PUT, GET], corrupt), Some(Rule::RealTime));
}

#[test]
fn checker_rejects_old_value_with_new_revision() {
    let corrupt = |history: &mut History| response(history, 3).found = response(history, 1).found.clone();
    assert_eq!(broken(&[PUT, GET, PUT_AGAIN, GET], corrupt), Some(Rule::Response));
}

#[test]
fn checker_rejects_lost_write_and_partial_transaction() {
    for last in [PUT_AGAIN, PUT_TWO, DELETE] {
        let corrupt = |history: &mut History| history.log.truncate(history.log.len() - 1);
        assert_eq!(broken(&[PUT, last], corrupt), Some(Rule::Response));
    }
}

#[test]
fn checker_rejects_update_that_ignores_its_condition() {
    let corrupt = |history: &mut History| history.operations[2].action = update(2, 8);
    assert_eq!(
        broken(&[PUT, update(2, 7), update(3, 8)], corrupt),
        Some(Rule::Response)
    );
}

#[test]
fn checker_rejects_duplicate_write() {
    for is_acknowledged in [true, false] {
        let corrupt = |history: &mut History| {
            history.operations.remove(0);
            history.operations[1].started = Duration::ZERO;
            if !is_acknowledged {
                history.operations[1].response = None;
            }
        };
        assert_eq!(broken(&[PUT, PUT_AGAIN, PUT], corrupt), Some(Rule::Once));
    }
}

#[test]
fn checker_rejects_duplicate_delete() {
    let corrupt = |history: &mut History| history.operations.push(history.operations[1].clone());
    assert_eq!(broken(&[PUT, DELETE], corrupt), Some(Rule::Once));
}

#[test]
fn checker_rejects_log_gap_or_wrong_previous_value() {
    let actions = [PUT, Action::Put { key: 1, value: 9 }, PUT_AGAIN];
    assert_eq!(
        broken(&actions, |history| _ = history.log.remove(1)),
        Some(Rule::Log)
    );
    assert_eq!(
        broken(&actions, |history| history.log[2].before = None),
        Some(Rule::Log)
    );
}

#[test]
fn checker_rejects_inconsistent_watch_stream() {
    let corruptions: [fn(&mut Vec<Vec<Change>>); 5] = [
        |responses| _ = responses.remove(0),
        |responses| _ = responses.remove(1),
        |responses| responses.insert(1, responses[0].clone()),
        |responses| responses.swap(0, 1),
        |responses| {
            let half = responses[2].split_off(1);
            responses.push(half);
        },
    ];
    for corrupt in corruptions {
        let rule = broken(&[PUT, PUT_AGAIN, PUT_TWO], |history| {
            corrupt(&mut history.watches[0].responses);
        });
        assert_eq!(rule, Some(Rule::Watch));
    }
}
