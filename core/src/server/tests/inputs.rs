//! Inputs at the wrong moment, from a failing device, and from clients that break the protocol.

extern crate std;

use super::hostile::{assert_still_serving, frame, greeting, world};
use crate::FixedMemory;
use crate::bounds::{BLOCK_BYTES, LOAD_RETRY_WAIT, LOAD_TRIES_MAX, MESSAGE_BYTES_MAX};
use crate::format::FenceParam;
use crate::format::ids::{Ballot, Fingerprint, Term};
use crate::format::wire::{Command, Message, RequestId, Status};
use crate::platform::config::{Config, VoterConfig};
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::event::{Event, Fault};
use crate::platform::net::{Closed, ConnId};
use crate::platform::time::{Duration, Instant};
use crate::server::service::NoService;
use crate::server::{Server, State};
use crate::session::handshake::Entropy;
use crate::superblock::SuperWriter;
use crate::testing::sessions::{ADD, CLIENTS, World};
use crate::testing::{Io, Trouble, addr, rid};

type AnyServer = Server<FixedMemory<CLIENTS, { CLIENTS + 8 }>, NoService>;

const NOW: Instant = Instant(5_000_000);

fn server() -> AnyServer {
    let mut config = Config::client(rid(0));
    config.voter = Some(VoterConfig::fencing(addr(0), FenceParam::default()));
    Server::new(&config, FixedMemory::default(), NoService, Entropy::new([0; 32]))
}

/// Checks that a server that is off ignores every input, and has no output.
fn nothing_happens(server: &mut AnyServer) {
    let mut buffer = [0; BLOCK_BYTES];
    let mut writer = SuperWriter::new(&World::new(1).view());
    server.handle_disk(NOW, &mut writer, IoId(1), DiskOutcome::Done);
    server.handle_listening(NOW, Ok(()));
    server.handle_listening(NOW, Err(Closed));
    assert_eq!(server.handle_accept(NOW), None);
    assert_eq!(server.handle_accept_local(NOW, Fingerprint::default()), None);
    assert!(server.may_accept(NOW), "it is closed at once");
    server.handle_closed(NOW, ConnId(0));
    server.handle_closed(NOW, ConnId::LOCAL);
    assert_eq!(
        server.handle_bytes(NOW, ConnId(0), &mut [1, 2, 3]),
        3,
        "they go nowhere"
    );
    server.remove_fenced(rid(4));
    server.release_silent_evicted(Instant(u64::MAX), |_, _| false);
    server.ping_voters();
    server.stop(NOW, true);
    server.poll(NOW, true);
    assert_eq!(
        server.poll_disk(NOW, true, &mut writer, IoId(2), None, &mut buffer),
        None
    );
    assert_eq!(server.poll_net(), None);
    assert_eq!(server.poll_transmit(NOW, true, &mut buffer), None);
    assert_eq!(server.poll_event(), None);
    assert_eq!(server.mounted(), 0);
    assert!(server.is_off() && server.serving().is_none());
}

#[test]
fn unstarted_server_ignores_input() {
    let mut server = server();
    nothing_happens(&mut server);
    server.abort();
    nothing_happens(&mut server);
    assert_eq!(server.state(), State::Off);
    assert_eq!(
        (server.voters_heard(NOW, |_| true), server.next_deadline()),
        (0, None)
    );
    assert!(!server.is_drained() && !server.remote_client_seen() && !server.has_released_all());
}

#[test]
fn failed_server_produces_no_output() {
    let world = World::new(1);
    let mut server = server();
    let ballot = Ballot {
        term: Term(1),
        rid: rid(0),
    };
    server.start(NOW, &world.view().state, ballot, addr(0));
    assert!(!server.is_off() || server.state() == State::Starting);
    // The server accepts nothing before it has read the table.
    server.handle_listening(NOW, Ok(()));
    assert_eq!(server.handle_accept(NOW), None);
    assert_eq!(server.handle_accept_local(NOW, Fingerprint::default()), None);
    server.abort();
    nothing_happens(&mut server);
    assert_eq!(server.state(), State::Failed);
    // A second abort changes nothing.
    server.abort();
    assert_eq!(server.state(), State::Failed);
}

/// Lets a server read its table. `reads` may replace the outcome of each read.
fn start_reading(reads: impl Fn(u32) -> Option<DiskOutcome<'static>>) -> (AnyServer, u32) {
    let mut world = World::new(1);
    let mut server = server();
    let ballot = Ballot {
        term: Term(1),
        rid: rid(0),
    };
    server.start(NOW, &world.view().state, ballot, addr(0));
    let mut buffer = std::vec![0; BLOCK_BYTES * 8];
    let mut writer = SuperWriter::new(&world.view());
    let mut now = NOW;
    let mut count = 0;
    for _ in 0..200 {
        server.poll(now, true);
        while let Some(request) = server.poll_disk(now, true, &mut writer, IoId(count), None, &mut buffer) {
            let DiskRequest::Read {
                id,
                first,
                count: blocks,
                ..
            } = request
            else {
                panic!("nothing is written before the table is known: {request:?}");
            };
            count += 1;
            match reads(count) {
                Some(outcome) => server.handle_disk(now, &mut writer, id, outcome),
                None => {
                    let bytes: std::vec::Vec<u8> = (first.0..first.0 + u64::from(blocks))
                        .flat_map(|at| world.disk.block(crate::format::ids::BlockNo(at)).to_vec())
                        .collect();
                    server.handle_disk(now, &mut writer, id, DiskOutcome::Read(&bytes));
                }
            }
        }
        if server.state() == State::Failed || server.poll_net().is_some() {
            break;
        }
        now += Duration::from_millis(25);
    }
    (server, count)
}

#[test]
fn only_persistent_table_read_errors_fail_server() {
    let (_, reads) = start_reading(|_| None);
    assert!(reads >= 2, "both copies");
    for outcome in [
        DiskOutcome::Failed(DiskError::Failed),
        DiskOutcome::Failed(DiskError::TimedOut),
        DiskOutcome::Read(&[]),
        DiskOutcome::Done,
    ] {
        let (mut server, count) = start_reading(move |nth| (nth < LOAD_TRIES_MAX).then_some(outcome));
        assert_eq!(server.state(), State::Starting, "{outcome:?}");
        assert_eq!(count, reads + LOAD_TRIES_MAX - 1);
        assert_eq!(server.poll_event(), None);

        let (mut server, count) = start_reading(move |_| Some(outcome));
        assert_eq!(server.state(), State::Failed);
        assert_eq!(count, LOAD_TRIES_MAX);
        let told = server.poll_event();
        assert!(
            matches!(told, Some(Event::Fault(Fault::Disk { write: false, .. }))),
            "{told:?}"
        );
        assert!(server.is_off(), "it wrote nothing that could still land");
    }
    // Each part of the table gets the full number of tries.
    let failing = |nth: u32| (nth % 2 == 1).then_some(DiskOutcome::Failed(DiskError::Failed));
    let (server, _) = start_reading(failing);
    assert_eq!(server.state(), State::Starting);
}

#[test]
fn table_read_is_retried_after_transient_error() {
    let mut world = World::with_voters(1, 1);
    world.kill_server(0);
    world.fault = Trouble::Fails(DiskError::TimedOut).on(Io::is_read);
    world.serve(0, 2);
    world.settle();
    let again = world.now + LOAD_RETRY_WAIT;
    assert_eq!(world.server(0).next_deadline(), Some(again));
    world.fault = None;
    world.settle();
    assert_eq!(world.server(0).state(), State::Starting);
    world.pass(LOAD_RETRY_WAIT);
    world.settle();
    assert_eq!(world.server(0).state(), State::Serving);
}

/// A frame that is marked as a response.
fn answer(command: Command, id: u64) -> std::vec::Vec<u8> {
    let message = Message {
        command,
        answer: true,
        status: Status::Ok,
        id: RequestId(id),
        released: RequestId(1),
        body: &[],
    };
    let mut bytes = std::vec![0; crate::bounds::MESSAGE_BYTES_MAX];
    let length = message.encode(&mut bytes).unwrap();
    bytes.truncate(length);
    bytes
}

#[test]
fn unsolicited_response_closes_connection() {
    let nonsense = [
        answer(Command::GREETING, 0),
        misframed_greeting(Command::GREETING, true),
        answer(ADD, 1),
        answer(Command::FAREWELL, 1),
        frame(ADD, 0, &[1]),
        frame(Command::FAREWELL, 0, &[]),
    ];
    for said in nonsense {
        let mut world = world();
        let insider = world.insider(0);
        world.say(insider, &greeting(77, |_| {}));
        world.settle();
        let executed = world.server(0).service().executed;
        world.say(insider, &said);
        world.settle();
        assert!(world.wires[insider].is_closed());
        assert_eq!(world.server(0).service().executed, executed);
        assert!(world.recorded().contains(&77), "it is away, and may return");
        assert_still_serving(&mut world);
    }
}

/// The body of a greeting, in another frame.
fn misframed_greeting(command: Command, answer: bool) -> std::vec::Vec<u8> {
    let greeting = greeting(77, |_| {});
    let message = Message::decode(&greeting).unwrap();
    let mut bytes = std::vec![0; MESSAGE_BYTES_MAX];
    let message = Message {
        command,
        answer,
        ..message
    };
    let length = message.encode(&mut bytes).unwrap();
    bytes.truncate(length);
    bytes
}

#[test]
fn first_message_must_be_join_request() {
    for said in [
        answer(Command::GREETING, 0),
        misframed_greeting(Command::GREETING, true),
        misframed_greeting(ADD, false),
        misframed_greeting(Command::PING, false),
    ] {
        let mut world = world();
        let insider = world.insider(0);
        world.say(insider, &said);
        world.settle();
        assert!(world.wires[insider].is_closed());
        assert!(!world.recorded().contains(&77));
        assert_still_serving(&mut world);
    }
}

#[test]
fn pong_gets_no_response() {
    let mut world = world();
    let insider = world.insider(0);
    world.say(insider, &greeting(77, |_| {}));
    world.settle();
    world.heard(insider);
    world.say(insider, &answer(Command::PING, 0));
    world.settle();
    assert!(world.heard(insider).is_empty());
    world.say(insider, &frame(Command::PING, 0, &[]));
    world.settle();
    assert!(!world.heard(insider).is_empty());
    assert!(!world.wires[insider].is_closed());
}

#[test]
fn duplicate_of_acknowledged_request_is_ignored() {
    let mut world = world();
    let insider = world.insider(0);
    world.say(insider, &greeting(77, |_| {}));
    world.settle();
    world.say(insider, &frame(ADD, 1, &[1]));
    world.settle();
    world.heard(insider);
    let executed = world.server(0).service().executed;
    assert_eq!(executed, 1);
    for command in [ADD, Command::FAREWELL] {
        let message = Message {
            command,
            answer: false,
            status: Status::Ok,
            id: RequestId(1),
            released: RequestId(2),
            body: &[1],
        };
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let length = message.encode(&mut bytes).unwrap();
        world.say(insider, &bytes[..length]);
        world.settle();
        assert!(world.heard(insider).is_empty(), "{command:?}");
        assert!(!world.wires[insider].is_closed(), "it may have been on its way");
    }
    assert_eq!(world.server(0).service().executed, executed);
    assert!(world.recorded().contains(&77));
}

#[test]
fn reserved_commands_never_reach_service() {
    for command in [Command::RESIGNING, Command(Command::SERVICE.0 - 1)] {
        let mut world = world();
        let insider = world.insider(0);
        world.say(insider, &greeting(77, |_| {}));
        world.settle();
        world.heard(insider);
        world.say(insider, &frame(command, 1, &[1]));
        world.settle();
        let heard = world.heard(insider);
        let answer = Message::decode(&heard).unwrap();
        assert_eq!(
            (answer.command, answer.id, answer.status),
            (command, RequestId(1), Status::UnknownCommand)
        );
        assert_eq!(world.server(0).service().executed, 0);
        assert_still_serving(&mut world);
    }
    let mut world = world();
    let insider = world.insider(0);
    world.say(insider, &greeting(77, |_| {}));
    world.settle();
    world.say(insider, &frame(Command::SERVICE, 1, &[]));
    world.settle();
    let executed = world.server(0).service().executed;
    assert_eq!(executed, 1, "the first of the others is the service's");
}

#[test]
fn duplicate_join_request_and_leave_request_are_idempotent() {
    let mut world = world();
    let insider = world.insider(0);
    world.disk.hung = true;
    world.say(insider, &greeting(77, |_| {}));
    world.settle();
    // The client sends it again while its record is being written.
    world.say(insider, &greeting(77, |_| {}));
    world.settle();
    assert!(world.heard(insider).is_empty());
    world.disk.hung = false;
    world.settle();
    world.heard(insider);
    let before = world.server(0).service().executed;
    for _ in 0..2 {
        world.say(insider, &frame(ADD, 1, &[2]));
        world.settle();
    }
    assert_eq!(world.server(0).service().executed, before + 1);
    assert!(!world.wires[insider].is_closed());
    // The server holds this farewell, because a quorum of one must remain.
    for _ in 0..2 {
        world.say(insider, &frame(Command::FAREWELL, 2, &[]));
    }
    world.settle();
    assert!(!world.recorded().contains(&77));
    assert_still_serving(&mut world);
}

/// A client without a record asks to leave.
fn leaver(world: &mut World) -> usize {
    let insider = world.insider(0);
    let server = Ballot {
        term: Term(1),
        rid: rid(0),
    };
    world.say(
        insider,
        &greeting(78, |greeting| {
            greeting.farewell = true;
            greeting.server = Some(server);
        }),
    );
    world.settle();
    assert!(!world.heard(insider).is_empty());
    insider
}

#[test]
fn departed_client_may_only_ping_or_send_leave_request() {
    for (said, closed) in [
        (frame(Command::PING, 0, &[]), false),
        (answer(Command::PING, 0), false),
        (frame(Command::FAREWELL, 1, &[]), false),
        (frame(Command::FAREWELL, 0, &[]), true),
        (answer(Command::FAREWELL, 1), true),
        (frame(ADD, 1, &[1]), true),
        (greeting(78, |_| {}), true),
    ] {
        let mut world = world();
        let insider = leaver(&mut world);
        let answered = said == frame(Command::PING, 0, &[]) || said == frame(Command::FAREWELL, 1, &[]);
        world.say(insider, &said);
        world.settle();
        assert_eq!(world.wires[insider].is_closed(), closed);
        assert_eq!(!world.heard(insider).is_empty(), answered);
        assert!(!world.recorded().contains(&78));
        assert_still_serving(&mut world);
    }
}
