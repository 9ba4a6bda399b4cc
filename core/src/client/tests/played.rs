//! A scripted server sends what a real one sends rarely, late or never.

extern crate std;

use std::vec::Vec;

use super::ballot;
use crate::bounds::{
    CONNECT_TIMEOUT, EVENTS_MAX, EVICTED_FAREWELL_TIME, MESSAGE_BYTES_MAX, REQUESTS_IN_FLIGHT_MAX,
    WELCOME_TIMEOUT,
};
use crate::client::Link;
use crate::format::FenceParam;
use crate::format::ids::{Ballot, Mark};
use crate::format::wire::{Command, Greeting, Message, RequestId, Status, Welcome, encode_pong};
use crate::platform::config::{Config, VoterConfig};
use crate::platform::event::{Event, Fault, Unmounted};
use crate::platform::net::{ConnId, NetRequest};
use crate::platform::time::{Duration, Instant};
use crate::session::handshake::Entropy;
use crate::superblock::SuperView;
use crate::testing::client::TestClient;
use crate::testing::sessions::{ADD, World};
use crate::testing::{addr, rid};

/// A voter that has read the superblock. The test plays its local server, so nothing is encrypted.
struct Pair {
    client: TestClient,
    now: Instant,
}

impl Pair {
    fn new() -> Self {
        let mut config = Config::client(rid(0));
        config.voter = Some(VoterConfig::fencing(addr(0), FenceParam::default()));
        let now = Instant(1_000_000);
        let mut client = TestClient::new(now, config, Entropy::new([3; 32]));
        client.see_super(now, &World::new(1).view());
        Self { client, now }
    }

    /// The server of this term begins, and the client greets it.
    fn begin(&mut self, term: u64) -> Greeting {
        self.client.set_local_server(self.now, Some(ballot(term)));
        self.connect()
    }

    /// The client connects, and greets.
    fn connect(&mut self) -> Greeting {
        self.client.poll(self.now);
        let asked = core::iter::from_fn(|| self.client.poll_net()).last();
        assert_eq!(asked, Some(NetRequest::Connect(ConnId::LOCAL, addr(0))));
        self.client.handle_connected(self.now, ConnId::LOCAL);
        let (command, _, body) = self.receive().expect("it greets");
        assert_eq!(command, Command::GREETING);
        Greeting::decode(&body).unwrap()
    }

    /// The client's next message.
    fn receive(&mut self) -> Option<(Command, RequestId, Vec<u8>)> {
        let mut buffer = [0; MESSAGE_BYTES_MAX];
        let (conn, length) = self.client.poll_transmit(self.now, &mut buffer)?;
        assert_eq!(conn, ConnId::LOCAL);
        let message = Message::decode(&buffer[..length]).unwrap();
        Some((message.command, message.id, message.body.to_vec()))
    }

    fn send(&mut self, conn: ConnId, message: &Message<'_>) {
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let length = message.encode(&mut bytes).unwrap();
        let used = self.client.handle_bytes(self.now, conn, &mut bytes[..length]);
        assert_eq!(used, length);
    }

    fn answer(&mut self, command: Command, status: Status, id: u64, body: &[u8]) {
        self.send(
            ConnId::LOCAL,
            &Message {
                command,
                answer: true,
                status,
                id: RequestId(id),
                released: RequestId(0),
                body,
            },
        );
    }

    fn welcome(&mut self, server: Ballot, voter: bool) {
        let mut body = [0; Welcome::BYTES];
        let welcome = Welcome {
            server,
            barrier: 0,
            voter,
            known: true,
            ping_ms: 1_000,
        };
        welcome.encode(&mut body);
        self.answer(Command::GREETING, Status::Ok, 0, &body);
    }

    /// A client that was welcomed as a voter. Its events were already fetched.
    fn welcomed() -> Self {
        let mut pair = Self::new();
        pair.begin(1);
        pair.welcome(ballot(1), true);
        assert_eq!(pair.drain_events().len(), 1);
        pair
    }

    fn drain_events(&mut self) -> Vec<Event> {
        core::iter::from_fn(|| self.client.poll_event()).collect()
    }

    /// Starts and ends servers from this term on. They cause twice as many events as a client
    /// holds.
    fn cycle_servers(&mut self, from: u64) {
        for term in from..from + EVENTS_MAX as u64 {
            self.begin(term);
            self.welcome(ballot(term), true);
            self.client.set_local_server(self.now, None);
        }
    }
}

/// A superblock that names a server.
fn names(server: Ballot) -> SuperView {
    let mut view = World::new(1).view();
    view.state.server = Some(server);
    view.state.silent_up_to = Mark::below(server);
    view.state.server_addr = Some(addr(7));
    view
}

fn answered(id: u64) -> Event {
    Event::Answered {
        id: RequestId(id),
        status: Status::Ok,
        length: 1,
    }
}

#[test]
fn event_overflow_drops_oldest_events() {
    let mut pair = Pair::new();
    pair.cycle_servers(1);
    let drain_events = pair.drain_events();
    assert_eq!(drain_events.len(), EVENTS_MAX);
    let server = ballot(EVENTS_MAX as u64);
    assert_eq!(drain_events.last(), Some(&Event::Disconnected { server }));
}

#[test]
fn dropped_response_event_does_not_block_requests_or_unmount() {
    let mut pair = Pair::welcomed();
    assert_eq!(pair.client.submit(ADD, &[]), Some(RequestId(1)));
    pair.answer(ADD, Status::Ok, 1, &[7]);
    pair.cycle_servers(2);
    assert!(!pair.drain_events().contains(&answered(1)), "the case is made");
    pair.begin(20);
    pair.welcome(ballot(20), true);
    for id in 2..2 + REQUESTS_IN_FLIGHT_MAX as u64 {
        assert_eq!(pair.client.submit(ADD, &[]), Some(RequestId(id)));
        pair.answer(ADD, Status::Ok, id, &[7]);
        pair.drain_events();
    }
    pair.client.unmount(pair.now);
    pair.client.poll(pair.now);
    assert_eq!(pair.receive().map(|said| said.0), Some(Command::FAREWELL));
}

#[test]
fn duplicate_response_is_reported_once() {
    let mut pair = Pair::welcomed();
    assert_eq!(pair.client.submit(ADD, &[]), Some(RequestId(1)));
    pair.answer(ADD, Status::Ok, 1, &[7]);
    pair.answer(ADD, Status::Ok, 1, &[8]);
    assert_eq!(pair.drain_events(), [answered(1)]);
    assert_eq!(pair.client.answer(RequestId(1)), [7]);
}

#[test]
fn eviction_discards_unread_response() {
    let mut pair = Pair::welcomed();
    assert_eq!(pair.client.submit(ADD, &[]), Some(RequestId(1)));
    pair.answer(ADD, Status::Ok, 1, &[7]);
    pair.begin(2);
    pair.answer(Command::GREETING, Status::Evicted, 0, &[]);
    let disconnected = Event::Disconnected { server: ballot(1) };
    assert_eq!(pair.drain_events(), [answered(1), disconnected, Event::Evicted]);
    assert!(pair.client.answer(RequestId(1)).is_empty());
}

#[test]
fn repeated_welcome_reports_only_promotion_to_voter() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.welcome(ballot(1), false);
    let turned_down = [
        Event::Connected {
            server: ballot(1),
            addr: None,
        },
        Event::PlainClient,
    ];
    assert_eq!(pair.drain_events(), turned_down);
    for (server, voter, drain_events) in [
        (1, false, None),
        (2, true, None),
        (1, true, Some(Event::VoterAfterAll)),
        (1, true, None),
        (1, false, None),
    ] {
        pair.welcome(ballot(server), voter);
        assert_eq!(
            pair.drain_events(),
            drain_events.into_iter().collect::<Vec<_>>(),
            "{server} {voter}"
        );
    }
    assert_eq!(
        pair.client.connected_to(),
        Some((ballot(1), None)),
        "and it stays connected"
    );
}

#[test]
fn promotion_to_voter_is_reported_after_reconnect() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.welcome(ballot(1), false);
    assert!(pair.drain_events().contains(&Event::PlainClient));
    // The client got the voter slot while it was disconnected.
    pair.client.handle_closed(pair.now, ConnId::LOCAL);
    pair.connect();
    pair.welcome(ballot(1), true);
    assert!(pair.drain_events().contains(&Event::VoterAfterAll));
}

#[test]
fn repeated_unmount_keeps_deadline_and_result() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.answer(Command::GREETING, Status::Evicted, 0, &[]);
    let deadline = pair.client.leaving_deadline();
    pair.now += Duration::from_secs(2);
    pair.client.unmount(pair.now);
    assert_eq!(pair.client.leaving_deadline(), deadline);
    pair.client.poll(deadline.unwrap());
    assert_eq!(pair.client.ended(), Some(Unmounted::Evicted));
    pair.client.unmount(deadline.unwrap());
    pair.client.force();
    assert_eq!(pair.client.ended(), Some(Unmounted::Evicted));
}

#[test]
fn unmount_deadline_depends_on_admission_state() {
    let serves = names(ballot(2));
    let gone = {
        let mut view = names(ballot(2));
        view.state.silent_up_to = Mark::at(ballot(2));
        view
    };
    let recovery_time = Config::client(rid(0)).recovery_time;
    // Each case: whether the client was welcomed, the superblock, and how long the client waits.
    for (welcomed, view, waits) in [
        (true, serves, None),
        (true, gone, None),
        (false, serves, None),
        (false, gone, Some(recovery_time)),
    ] {
        let mut pair = Pair::new();
        pair.begin(1);
        if welcomed {
            pair.welcome(ballot(1), true);
        }
        pair.client.set_local_server(pair.now, None);
        pair.client.see_super(pair.now, &view);
        pair.client.unmount(pair.now);
        let waited = pair.client.leaving_deadline();
        assert_eq!(waited, waits.map(|time| pair.now + time), "{welcomed}");
    }
}

#[test]
fn plain_client_event_is_not_sent_to_nonvoter_or_unmounting_node() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.client.unmount(pair.now);
    pair.welcome(ballot(1), false);
    let connected = |addr| Event::Connected {
        server: ballot(1),
        addr,
    };
    assert_eq!(pair.drain_events(), [connected(None)]);
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    assert_eq!(world.hosts[plain].events, [connected(Some(addr(0)))]);
}

#[test]
fn duplicate_eviction_is_reported_once_and_keeps_deadline() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.answer(Command::GREETING, Status::Evicted, 0, &[]);
    assert_eq!(pair.drain_events(), [Event::Evicted]);
    let evicted_at = pair.now;
    pair.now += Duration::from_secs(2);
    assert!(pair.connect().farewell, "all that is left is to leave");
    pair.answer(Command::GREETING, Status::Evicted, 0, &[]);
    assert_eq!(pair.drain_events(), []);
    pair.client
        .poll(evicted_at + (EVICTED_FAREWELL_TIME - Duration::from_millis(1)));
    assert_eq!(pair.client.ended(), None);
    pair.client.poll(evicted_at + EVICTED_FAREWELL_TIME);
    assert_eq!(pair.client.ended(), Some(Unmounted::Evicted));
}

#[test]
fn rejected_client_unmounts_without_leave_request() {
    for (status, ended) in [
        (Status::Full, Some(Unmounted::NeverMounted)),
        (Status::Stopping, Some(Unmounted::NeverMounted)),
        (Status::Malformed, None),
    ] {
        let mut pair = Pair::new();
        pair.begin(1);
        pair.answer(Command::GREETING, status, 0, &[]);
        assert_eq!(pair.drain_events(), [Event::Fault(Fault::Refused(status))]);
        pair.client.unmount(pair.now);
        pair.client.poll(pair.now);
        assert_eq!(pair.client.ended(), ended, "{status:?}");
    }
}

#[test]
fn local_server_change_clears_previous_refusal() {
    let mut pair = Pair::new();
    for term in [1, 2] {
        pair.begin(term);
        assert!(!pair.client.has_local_response());
        pair.answer(Command::GREETING, Status::Full, 0, &[]);
        assert!(pair.client.has_local_response());
        pair.client.set_local_server(pair.now, None);
        assert!(!pair.client.has_local_response());
    }
}

#[test]
fn client_follows_server_ping_interval_and_answers_pings() {
    let mut pair = Pair::welcomed();
    let from = pair.now;
    assert_eq!(
        pair.client.next_deadline(),
        Some(from + Duration::from_millis(1_000))
    );
    pair.answer(Command::PING, Status::Ok, 0, &encode_pong(300));
    let due = from + Duration::from_millis(300);
    assert_eq!(pair.client.next_deadline(), Some(due));
    pair.now = due;
    pair.client.poll(due);
    assert_eq!(pair.receive().map(|said| said.0), Some(Command::PING));
    assert_eq!(pair.receive(), None);
    pair.send(
        ConnId::LOCAL,
        &Message {
            command: Command::PING,
            answer: false,
            status: Status::Ok,
            id: RequestId(0),
            released: RequestId(0),
            body: &[],
        },
    );
    assert_eq!(pair.receive().map(|said| said.0), Some(Command::PING));
    assert_eq!(
        pair.client.heard(),
        from,
        "a ping may have been held back on its way"
    );
    assert_eq!(pair.drain_events(), []);
    // A response without the ping interval violates the protocol.
    pair.answer(Command::PING, Status::Ok, 0, &[]);
    assert_eq!(pair.drain_events(), [Event::Disconnected { server: ballot(1) }]);
}

#[test]
fn only_expected_leave_response_completes_unmount() {
    let mut pair = Pair::welcomed();
    pair.answer(Command::FAREWELL, Status::Ok, 1, &[]);
    assert_eq!(pair.client.ended(), None, "it has not asked to leave");
    pair.client.unmount(pair.now);
    pair.client.poll(pair.now);
    let (command, id, _) = pair.receive().unwrap();
    assert_eq!((command, id), (Command::FAREWELL, RequestId(1)));
    assert_eq!(
        pair.client.submit(ADD, &[]),
        None,
        "a farewell is the last request"
    );
    for id in [0, 2, 5] {
        pair.answer(Command::FAREWELL, Status::Ok, id, &[]);
        assert_eq!(pair.client.ended(), None, "{id}");
    }
    pair.answer(Command::FAREWELL, Status::Ok, 1, &[]);
    assert_eq!(pair.client.ended(), Some(Unmounted::Farewell));
    assert_eq!(pair.client.submit(ADD, &[]), None);
}

#[test]
fn client_stays_with_local_server_until_it_stops() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.client.see_super(pair.now, &names(ballot(9)));
    pair.client.poll(pair.now);
    assert_eq!(pair.client.poll_net(), None, "it is told when its server stops");
    pair.client.set_local_server(pair.now, None);
    pair.client.poll(pair.now);
    assert_eq!(pair.client.poll_net(), Some(NetRequest::Close(ConnId::LOCAL)));
}

#[test]
fn waiting_for_local_server_needs_no_disk_reads() {
    let mut pair = Pair::new();
    pair.begin(1);
    pair.now += WELCOME_TIMEOUT.times(2);
    pair.client.poll(pair.now);
    assert!(!pair.client.wants_reading());
    assert!(matches!(
        pair.client.link(),
        Link::Seeking {
            lost: None,
            failures: 1,
            ..
        }
    ));
}

#[test]
fn ignores_connection_established_after_timeout() {
    let mut pair = Pair::new();
    let mut config = *pair.client.config();
    config.rid = rid(3);
    pair.client = TestClient::new(pair.now, config, Entropy::new([3; 32]));
    let connect = Some(NetRequest::Connect(ConnId::CLIENT, addr(7)));
    pair.client.see_super(pair.now, &names(ballot(1)));
    pair.client.poll(pair.now);
    assert_eq!(pair.client.poll_net(), connect);
    pair.now += CONNECT_TIMEOUT;
    pair.client.poll(pair.now);
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    pair.client.handle_connected(pair.now, ConnId::CLIENT);
    assert_eq!(pair.client.poll_transmit(pair.now, &mut buffer), None);
    assert_eq!(pair.client.poll_net(), Some(NetRequest::Close(ConnId::CLIENT)));
    // The next connect completes only after this mount has become the server.
    pair.client.see_super(pair.now, &names(ballot(2)));
    pair.client.poll(pair.now);
    assert_eq!(pair.client.poll_net(), connect);
    pair.client.set_local_server(pair.now, Some(ballot(9)));
    pair.client.poll(pair.now);
    pair.client.handle_connected(pair.now, ConnId::CLIENT);
    assert_eq!(pair.client.poll_transmit(pair.now, &mut buffer), None);
    pair.client.handle_connected(pair.now, ConnId::LOCAL);
    // The client discards bytes that still arrive on the old connection.
    let noise = &mut [0xff; 40];
    assert_eq!(pair.client.handle_bytes(pair.now, ConnId::CLIENT, noise), 40);
    let greeting = pair.client.poll_transmit(pair.now, &mut buffer);
    assert_eq!(greeting.map(|(conn, _)| conn), Some(ConnId::LOCAL));
}

#[test]
fn stale_close_does_not_affect_next_connection() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    let silence_max = world.nodes[plain].config.silence_max;
    let later = world.now + silence_max.times(2);
    let client = &mut world.nodes[plain].client;
    // The client attributes the first timeout to a pause of its own host.
    client.poll(world.now + silence_max);
    client.poll(later);
    assert_eq!(client.poll_net(), Some(NetRequest::Close(ConnId::CLIENT)));
    client.poll(later);
    // The other side had closed it too.
    client.handle_closed(later, ConnId::CLIENT);
    assert!(matches!(client.link(), Link::Seeking { failures: 0, .. }));
    assert_eq!(
        client.poll_net(),
        Some(NetRequest::Connect(ConnId::CLIENT, addr(0)))
    );
}

#[test]
fn forced_unmount_issues_no_needless_close_or_read() {
    let mut pair = Pair::new();
    pair.client.set_local_server(pair.now, Some(ballot(1)));
    pair.client.poll(pair.now);
    pair.client.force();
    assert_eq!(pair.client.poll_net(), None);
    // The client also stops reading the disk.
    let mut world = World::new(1);
    let plain = world.plain();
    let client = &mut world.nodes[plain].client;
    client.poll(world.now);
    client.force();
    assert!(!client.wants_reading());
}

#[test]
fn ignores_unrelated_close_and_never_closes_twice() {
    let mut pair = Pair::welcomed();
    pair.client.handle_closed(pair.now, ConnId::CLIENT);
    assert_eq!(pair.client.connected_to(), Some((ballot(1), None)));
    pair.client.set_local_server(pair.now, None);
    pair.client.handle_closed(pair.now, ConnId::LOCAL);
    assert_eq!(pair.client.poll_net(), None);
}
