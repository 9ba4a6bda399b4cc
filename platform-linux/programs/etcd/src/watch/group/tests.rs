use std::sync::Arc;

use super::*;
use crate::limits::{Account, Resource};
use crate::proto::KeyValue;
use crate::watch::BatchSize;
use crate::watch::batch::Backlog;

const HORIZON: u64 = 300;

type Done = oneshot::Receiver<Result<Batch>>;

fn key(byte: u8) -> Bytes {
    Bytes::from(vec![byte])
}

/// Each revision changes these keys, also beyond the horizon.
fn history(keys: &[u8], value_bytes: usize) -> Vec<Event> {
    let value = Bytes::from(vec![0; value_bytes]);
    let event = |mod_revision: i64, byte: u8| Event {
        kind: 0,
        kv: KeyValue {
            key: key(byte),
            mod_revision,
            value: value.clone(),
            ..KeyValue::default()
        },
        prev_kv: Some(KeyValue::default()),
    };
    let revisions = 2..=HORIZON as i64 + 1;
    revisions
        .flat_map(|revision| keys.iter().map(move |&byte| event(revision, byte)))
        .collect()
}

fn member(span: Span, from: u64, revisions: usize) -> (Member, Done) {
    let claim = Account::new(Arc::default()).open(Resource::EventBytes);
    let batch = Batch::new(
        HORIZON,
        BatchSize {
            revisions,
            ..BatchSize::DEFAULT
        },
        claim,
    );
    let (done, result) = oneshot::channel();
    let previous = from.is_multiple_of(2);
    (
        Member {
            span,
            previous,
            from,
            batch,
            has_split: false,
            done,
        },
        result,
    )
}

fn watching(watches: impl IntoIterator<Item = (u8, u64)>) -> (Vec<Member>, Vec<Done>) {
    watches
        .into_iter()
        .map(|(byte, from)| member(Span::One(key(byte)), from, usize::MAX))
        .unzip()
}

/// Simulates the leader. Returns the number of scans, and of the events sent.
fn serve(
    members: Vec<Member>,
    history: &[Event],
    mut fault: impl FnMut(&Event) -> Option<Error>,
) -> (usize, usize) {
    let mut groups = Group::by_position(members);
    let mut scans = 0;
    let mut sent = 0;
    while let Some(mut group) = groups.pop() {
        let span = group.span.clone();
        let from = group.revision;
        let is_asked = |event: &&Event| event.revision() >= from && span.keys().contains(&event.kv.key);
        let stop = history.iter().filter(is_asked).try_for_each(|event| {
            sent += 1;
            match fault(event) {
                Some(error) => ControlFlow::Break(group.fail(&error)),
                None => group.handle_event(event),
            }
        });
        let how = stop.break_value().unwrap_or_else(|| group.complete(HORIZON + 1));
        groups.extend(group.regroup(how));
        scans += 1;
    }
    (scans, sent)
}

#[test]
fn watch_group_delivers_exact_events_across_split_scans() {
    let history = history(&[1, 3, 4, 255], 0);
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..100 {
        let watches: Vec<_> = (0..random.usize(1..8))
            .map(|_| {
                let start = key(random.choice([1, 2, 3, 4, 255]).unwrap());
                let end = key(random.u8(4..6));
                let spans = [
                    Span::One(start.clone()),
                    Span::From(start.clone()),
                    Span::Between(start, end),
                ];
                (
                    random.choice(spans).unwrap(),
                    random.u64(2..=HORIZON),
                    random.usize(1..200),
                )
            })
            .collect();
        let (members, results): (Vec<Member>, Vec<Done>) = watches
            .iter()
            .map(|(span, from, size)| member(span.clone(), *from, *size))
            .unzip();
        serve(members, &history, |_| {
            (random.u8(..) < 4).then_some(Error::ConnectionLost)
        });
        for ((span, from, _), mut result) in watches.into_iter().zip(results) {
            let batch = result.try_recv().unwrap().unwrap();
            let mut expected = history.clone();
            expected.retain_mut(|event| {
                if !from.is_multiple_of(2) {
                    event.prev_kv = None;
                }
                (from..=batch.through).contains(&event.revision()) && span.keys().contains(&event.kv.key)
            });
            assert!((from..=HORIZON).contains(&batch.through) && batch.events == expected);
        }
    }
}

#[test]
fn idle_watches_share_scan_unless_large_values_intervene() {
    let quiet = || watching((0..30).map(|number| (2 * number, 2 + u64::from(number))));
    let (members, _results) = quiet();
    assert_eq!(serve(members, &history(&[7], 300), |_| None), (1, 300));
    let (members, _results) = quiet();
    assert_eq!(serve(members, &history(&[7], 1 << 20), |_| None), (3, 3));
}

#[test]
fn watch_group_splits_only_around_busy_key_gap() {
    let run = |changed: &[u8]| {
        let (members, results) = watching([0, 100, 150, 200].map(|byte| (byte, 2)));
        let served = serve(members, &history(changed, 10), |_| None);
        let events = results
            .into_iter()
            .map(|mut result| result.try_recv().unwrap().unwrap().events.len());
        assert_eq!(events.into_iter().collect::<Vec<_>>(), [0, 299, 0, 0]);
        served
    };
    let (scans, sent) = run(&(1..=110).collect::<Vec<_>>());
    assert!(scans == 3 && sent < 5_000, "{scans} {sent}");
    assert_eq!(run(&(90..110).chain(160..170).collect::<Vec<_>>()).0, 1);
}

#[test]
fn compaction_and_corruption_fail_only_affected_watches() {
    let faults: [fn(&Event) -> Option<Error>; 2] = [
        |event| (event.revision() < 10).then_some(Error::Compacted(10)),
        |event| (event.revision() == 50 && event.kv.key == key(1)).then_some(Error::Corrupt),
    ];
    for fault in faults {
        let (members, mut results) = watching([(1, 9), (2, 10)]);
        serve(members, &history(&[1, 2], 0), fault);
        assert!(results[0].try_recv().unwrap().is_err());
        assert_eq!(results[1].try_recv().unwrap().unwrap().events.len(), 291);
    }
}

#[test]
fn watches_of_one_stream_share_batch_budget() {
    let (mut members, results) = watching([(1, 2); 50]);
    let backlog = Backlog::default();
    for member in members.iter_mut() {
        member.batch.charge_to(&backlog);
    }
    serve(members, &history(&[1], 10_000), |_| None);
    let events = results
        .into_iter()
        .flat_map(|mut result| result.try_recv().unwrap().unwrap().events);
    let bytes: usize = events.map(|event| event.bytes()).sum();
    assert!(bytes.abs_diff(BatchSize::DEFAULT.bytes) < 20_000, "{bytes}");
}

#[test]
fn scan_stops_when_its_watches_are_cancelled() {
    let (members, mut results) = watching([(1, 2), (2, 2)]);
    let mut group = Group::by_position(members).remove(0);
    for stops in [false, true] {
        results.pop();
        assert_eq!(group.drop_cancelled().is_break(), stops);
    }
    assert!(group.regroup(Resume::Together).is_empty());
}
