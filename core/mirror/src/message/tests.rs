//! Pins the bytes that release 0.9.1 sends and expects.

use core::num::NonZeroU64;

use super::*;
use crate::rules::Standing;

const ID: NonZeroU64 = NonZeroU64::new(7).unwrap();

const HEADER: Head = Head {
    standing: Standing::Paired,
    epoch: 5,
    pair: Some(ID),
    witness: None,
};

/// A status up to its history, which is also the whole status of release 0.7.0.
const STATUS: [u8; 19] = [0, 0, 10, 0, 0, 1, 99, 0, 0, 5, 1, 0, 1, 1, 0, 1, 2, 0, 77];

fn status(update: HistoryUpdate, policy: UndoPolicy) -> Body {
    let status = Status {
        addr: ([10, 0, 0, 1], 99).into(),
        header: None,
        is_slow: false,
        highest_rank: Rank {
            epoch: 5,
            is_alone: true,
        },
        record: None,
        can_use_witness: true,
        is_serving: true,
        resync_percent: None,
        fallback: Fallback::UndoFailed,
        is_shutting_down: false,
        extent: 77,
    };
    Body::Status(status, update, policy)
}

#[track_caller]
fn assert_bytes(body: Body, expected: &[u8]) {
    let encode = |message: &Message| postcard::to_vec(message).unwrap();
    assert_eq!(encode(&Message(body)), expected);
    assert_eq!(encode(&Message::decode(expected).unwrap()), expected);
}

fn history() -> (History, [u8; 9]) {
    let position = Position {
        committed: 1,
        logged: 2,
        revision: 3,
    };
    let history = History {
        tip: ID,
        rank: HEADER.rank().unwrap(),
        position,
        is_open: true,
        depth: 4,
        ancestors: Vec::new(),
    };
    (history, [7, 5, 0, 1, 2, 3, 1, 4, 0])
}

#[test]
fn statuses_and_election_blocks_keep_their_bytes() {
    let (history, history_bytes) = history();
    assert_bytes(
        status(HistoryUpdate::Absent, UndoPolicy::Optional),
        &[&STATUS[..], &[1, 1, 0]].concat(),
    );
    assert_bytes(
        status(HistoryUpdate::Advanced(history.position), UndoPolicy::Required),
        &[&STATUS[..], &[2, 1, 2, 3, 1, 1]].concat(),
    );
    assert_bytes(
        status(HistoryUpdate::Changed(history), UndoPolicy::Optional),
        &[&STATUS[..], &[3], &history_bytes, &[1, 0]].concat(),
    );

    let write = ShadowWrite {
        ticket: Some(9),
        first: 8,
        bytes: vec![6],
        is_on_witness: true,
    };
    assert_bytes(Body::ShadowWrite(write), &[1, 1, 9, 8, 1, 6, 1]);
    assert_bytes(Body::ShadowAck(9), &[2, 9]);
}

#[test]
fn commands_keep_their_bytes() {
    let (history, history_bytes) = history();
    let consent = SessionRequest::RequestConsent {
        pair: ID,
        ballot: (5, 6),
    };
    let invite = SessionRequest::Invite(Invitation { epoch: 5, pair: ID });
    let operation = |operation| Command::Operation(8, operation);
    let (first, count) = (20, 2);

    let commands: [(Command, &[u8]); 10] = [
        (Command::Open(consent, UndoPolicy::Optional), &[0, 0, 7, 5, 6, 0]),
        (Command::Open(invite, UndoPolicy::Required), &[0, 2, 5, 7, 1]),
        (
            operation(Operation::Write {
                first,
                bytes: vec![6],
                durable: true,
            }),
            &[1, 8, 0, 20, 1, 6, 1],
        ),
        (operation(Operation::Flush), &[1, 8, 1]),
        (operation(Operation::Confirm), &[1, 8, 2]),
        (operation(Operation::Fetch { first, count }), &[1, 8, 4, 20, 2]),
        (
            operation(Operation::Digest {
                first,
                count,
                seed: 6,
            }),
            &[1, 8, 5, 20, 2, 6],
        ),
        (
            operation(Operation::SyncPoint(SyncPoint {
                id: ID,
                previous: None,
            })),
            &[1, 8, 6, 7, 0],
        ),
        (Command::End, &[3]),
        (
            Command::Pair(Some(ID), history),
            &[&[4, 1, 7][..], &history_bytes].concat(),
        ),
    ];
    for (command, bytes) in commands {
        assert_bytes(Body::Command(9, command), &[&[3, 9], bytes].concat());
    }
}

#[test]
fn replies_keep_their_bytes() {
    let summary = BitmapSummary {
        points: [None, Some(ID)],
        since: [Regions::from([3]), Regions::new()],
        was_in_sync: true,
    };
    let blocks = Blocks {
        bytes: vec![6],
        unreadable: 2,
    };
    let digests = OperationResult::Digests(vec![Some(6)], vec![None]);

    let replies: [(Reply, &[u8]); 7] = [
        (Reply::MarkedOutOfDate, &[0]),
        (Reply::Done(8, OperationResult::Nothing), &[1, 8, 0]),
        (
            Reply::Done(8, OperationResult::Blocks(blocks)),
            &[1, 8, 2, 1, 6, 2],
        ),
        (Reply::Done(8, digests), &[1, 8, 3, 1, 1, 6, 1, 0]),
        (Reply::End, &[2]),
        (Reply::Accepted(summary.clone()), &[3, 0, 1, 7, 1, 3, 0, 1]),
        (Reply::UndoFailed(summary), &[4, 0, 1, 7, 1, 3, 0, 1]),
    ];
    for (reply, bytes) in replies {
        assert_bytes(Body::Reply(9, reply), &[&[4, 9], bytes].concat());
    }
}

#[test]
fn messages_of_older_releases_are_refused() {
    let messages: [(&str, &[u8]); 4] = [
        ("status of 0.5.0", &STATUS[..15]),
        ("status of 0.7.0", &STATUS),
        ("status of 0.9.0", &[&STATUS[..], &[1]].concat()),
        ("invitation of 0.9.0", &[3, 9, 0, 2, 5, 7]),
    ];
    for (name, bytes) in messages {
        assert_eq!(
            Message::decode(bytes).err(),
            Some(Refusal::OlderRelease),
            "{name}"
        );
    }
}

#[test]
fn reserved_and_unknown_variants_are_refused() {
    let messages: [&[u8]; 7] = [
        &[&STATUS[..], &[0, 1, 0]].concat(),
        &[&STATUS[..], &[1, 0]].concat(),
        &[3, 9, 0, 1, 5, 7, 0],
        &[3, 9, 1, 8, 3, 20, 2, 6],
        &[3, 9, 2, 1, 7],
        &[4, 9, 1, 8, 1, 1, 0],
        &[5],
    ];
    for bytes in messages {
        assert_eq!(
            Message::decode(bytes).err(),
            Some(Refusal::UnknownMessage),
            "{bytes:?}"
        );
    }
}
