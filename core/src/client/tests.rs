//! Scenarios of the client. `server/tests` has more.

extern crate std;

mod played;
mod waiting;

use std::vec::Vec;

use super::{Link, Parting};
use crate::bounds::{LOST_TIME, LOST_WAIT_DIVISOR, LOST_WAIT_MAX, LOST_WAIT_MIN, MESSAGE_BYTES_MAX};
use crate::format::ids::{Ballot, Mark, Term, VolumeKey};
use crate::platform::disk::DiskError;
use crate::platform::event::{Event, Fault, Unmounted};
use crate::platform::net::{ConnId, NetRequest};
use crate::platform::time::Duration;
use crate::testing::insider::identity;
use crate::testing::sessions::{ADD, World};
use crate::testing::{Io, KEY, Trouble, addr};

const fn ballot(term: u64) -> Ballot {
    let Some(rid) = crate::format::ids::Rid::new(1) else {
        unreachable!()
    };
    Ballot {
        term: Term(term),
        rid,
    }
}

#[test]
fn session_keys_are_dropped_on_disconnect() {
    type Way = fn(&mut World, usize);
    let ways: [(&str, Way); 5] = [
        ("it breaks", World::cut),
        ("nothing is heard of the server", |world, plain| {
            // The client attributes the first timeout to a pause of its own host.
            for times in [1, 2] {
                let later = world.now + world.nodes[plain].config.silence_max.times(times);
                world.nodes[plain].client.poll(later);
            }
        }),
        ("its keys are worn out", |world, plain| {
            let client = &mut world.nodes[plain].client;
            client.wear_out();
            let ping_at = client.next_deadline().unwrap();
            client.poll(ping_at);
            let sent = client.poll_transmit(ping_at, &mut [0; MESSAGE_BYTES_MAX]);
            assert_eq!(sent, None);
        }),
        ("the mount leaves", |world, plain| {
            world.unmount(plain);
            world.settle();
        }),
        ("the mount ends at once", |world, plain| {
            world.nodes[plain].client.force();
        }),
    ];
    for (way, go) in ways {
        let mut world = World::with_voters(1, 1);
        let plain = world.plain();
        world.settle();
        let has_keys = |world: &World| world.nodes[plain].client.connection.channel.is_open();
        assert!(world.is_connected(plain) && has_keys(&world), "{way}");
        go(&mut world, plain);
        assert!(!world.is_connected(plain) && !has_keys(&world), "{way}");
    }
}

#[test]
fn never_connected_client_unmounts_immediately() {
    let mut world = World::new(2);
    let plain = world.plain();
    world.pass(Duration::from_secs(5));
    assert!(matches!(
        world.nodes[plain].client.link(),
        Link::Seeking { lost: None, .. }
    ));
    world.unmount(plain);
    world.settle();
    assert_eq!(world.ended(plain), Some(Unmounted::NeverMounted));
    assert_eq!(world.nodes[plain].client.link(), Link::Ended);
}

#[test]
fn unmount_removes_record_of_unanswered_join_request() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.mute(plain);
    world.unmount(plain);
    world.disk.hung = false;
    world.settle();
    assert_eq!(world.recorded(), [1, 2]);
    assert_eq!(world.ended(plain), None, "it may have a record");
    world.cut(plain);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.ended(plain), Some(Unmounted::Farewell));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn next_server_confirms_that_join_request_left_no_record() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.unmount(plain);
    world.settle();
    world.kill_server(0);
    world.disk.hung = false;
    world.serve(0, 2);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.ended(plain), Some(Unmounted::NeverMounted));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn unmount_removes_record_still_being_written() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    world.unmount(plain);
    // The client reconnects to leave, while the record of its first greeting is being written.
    world.cut(plain);
    world.inform(plain);
    world.pass(Duration::from_millis(100));
    world.disk.hung = false;
    world.settle();
    assert_eq!(world.ended(plain), Some(Unmounted::Farewell));
    assert_eq!(world.recorded(), [1]);
}

#[test]
fn unmount_without_quorum_honors_timeout() {
    let mut world = World::with_voters(1, 1);
    let patient = world.plain();
    let hurried = world.plain_with(|config| config.unmount_time_max = Some(Duration::from_secs(20)));
    world.settle();
    world.kill_server(0);
    world.unmount(patient);
    world.unmount(hurried);
    world.pass(Duration::from_millis(19_999));
    assert_eq!(world.ended(hurried), None);
    world.pass(Duration::from_secs(60));
    assert_eq!(world.ended(hurried), Some(Unmounted::LeftRecord));
    assert_eq!(world.ended(patient), None);
    world.nodes[patient].client.force();
    assert_eq!(world.ended(patient), Some(Unmounted::Forced));
}

#[test]
fn reconnects_immediately_then_backs_off() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill_server(0);
    let lost_at = world.now;
    let client = &mut world.nodes[plain].client;
    client.poll(world.now);
    let at_once = client.poll_net();
    assert_eq!(at_once, Some(NetRequest::Connect(ConnId::CLIENT, addr(0))));
    client.handle_closed(world.now, ConnId::CLIENT);
    let Link::Seeking {
        lost,
        parting,
        failures,
        ..
    } = client.link()
    else {
        panic!("it looks for a server")
    };
    assert_eq!((lost, parting, failures), (Some(ballot(1)), Parting::Broke, 1));
    let mut tries = 0;
    let reads = world.disk.reads;
    while world.now.since(lost_at) < Duration::from_secs(8) {
        let next = world.nodes[plain].client.next_deadline().unwrap();
        let lasted = Duration(world.now.since(lost_at).0 / LOST_WAIT_DIVISOR);
        let wait = next.since(world.now);
        let longest = lasted.clamp(LOST_WAIT_MIN, LOST_WAIT_MAX);
        // Each mount shortens this wait by its own random fraction.
        assert!(
            wait <= longest && wait.0 * 4 >= longest.0 * 3,
            "{wait:?} {longest:?}"
        );
        world.pass(wait);
        tries += 1;
    }
    assert!((50..90).contains(&tries), "{tries}");
    let reads = world.disk.reads - reads;
    assert!(reads >= 2 * (tries - 1), "each looks at both copies: {reads}");
    let lost_for = world.now.since(lost_at);
    world.pass(LOST_TIME - lost_for + Duration::from_secs(4));
    let next = world.nodes[plain].client.next_deadline().unwrap();
    assert!(
        next.since(world.now) > LOST_WAIT_MAX,
        "whoever waits for an operator reads less often"
    );
    world.kill(0);
    world.serve(0, 2);
    world.pass(Duration::from_secs(1));
    assert!(world.is_connected(plain));
}

#[test]
fn reconnects_promptly_after_clock_jump() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    let client = &mut world.nodes[plain].client;
    client.handle_closed(world.now, ConnId::CLIENT);
    client.poll(world.now);
    let tried = Some(NetRequest::Connect(ConnId::CLIENT, addr(0)));
    assert_eq!(client.poll_net(), tried);
    world.now += Duration::from_secs(3600);
    client.poll(world.now);
    assert_eq!(client.poll_net(), Some(NetRequest::Close(ConnId::CLIENT)));
    world.pass(Duration::from_secs(3));
    assert!(world.is_connected(plain));
}

#[test]
fn reconnect_times_are_jittered_across_clients() {
    let mut world = World::with_voters(1, 1);
    let crowd = [(); 8].map(|()| world.plain());
    world.settle();
    world.kill_server(0);
    world.pass(Duration::from_millis(300));
    let mut due: Vec<_> = crowd
        .iter()
        .map(|&plain| world.nodes[plain].client.next_deadline())
        .collect();
    due.sort();
    due.dedup();
    assert_eq!(due.len(), crowd.len());
}

#[test]
fn connect_timeout_is_not_treated_as_refusal() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill_server(0);
    let client = &mut world.nodes[plain].client;
    client.poll(world.now);
    assert!(client.poll_net().is_some());
    let timeout = client.next_deadline().unwrap();
    // A dying server may have dropped this request, so its successor must not wait for long.
    assert!(timeout.since(world.now) + LOST_WAIT_MAX < Duration::from_millis(400));
    client.poll(timeout);
    assert_eq!(client.poll_net(), Some(NetRequest::Close(ConnId::CLIENT)));
    assert!(matches!(
        client.link(),
        Link::Seeking {
            parting: Parting::Broke,
            failures: 1,
            ..
        }
    ));
    let again = client.next_deadline().unwrap();
    let view = world.view();
    let client = &mut world.nodes[plain].client;
    client.see_super(again, &view);
    client.poll(again);
    assert!(matches!(client.poll_net(), Some(NetRequest::Connect(..))));
    assert_eq!(
        client.next_deadline(),
        Some(again + crate::bounds::CONNECT_TIMEOUT)
    );
}

#[test]
fn client_never_returns_to_superseded_server() {
    let mut world = World::with_voters(1, 2);
    let plain = world.plain();
    world.settle();
    let old = world.view();
    world.kill_server(0);
    world.serve(1, 2);
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(plain));
    world.cut(plain);
    let client = &mut world.nodes[plain].client;
    client.see_super(world.now, &old);
    client.poll(world.now);
    assert_eq!(
        client.poll_net(),
        Some(NetRequest::Connect(ConnId::CLIENT, addr(1)))
    );
}

#[test]
fn ignores_welcome_from_superseded_server() {
    let mut world = World::with_voters(1, 1);
    let view = world.view();
    let plain = world.informed();
    // The client reads of a newer server before the old one answers.
    world.nodes[0].may_act = false;
    world.settle();
    let mut newer = view;
    newer.state.server = Some(ballot(5));
    newer.state.server_addr = None;
    world.nodes[plain].client.see_super(world.now, &newer);
    world.nodes[0].may_act = true;
    world.settle();
    assert!(!world.is_connected(plain));
    let connected = |event: &Event| matches!(event, Event::Connected { .. });
    assert!(!world.hosts[plain].events.iter().any(connected));
}

#[test]
fn trusts_newer_ballot_only_from_superblock() {
    let mut world = World::with_voters(1, 1);
    let named = world.disk.super_block();
    // The peer at the server's address knows the key, and claims a term that is a thousand higher.
    world.kill_server(0);
    world.serve(0, 1_000);
    world.settle();
    world.disk.change_super(|state| {
        (state.server, state.silent_up_to) = (named.server, named.silent_up_to);
        state.server_addr = named.server_addr;
    });
    let plain = world.plain();
    for _ in 0..3 {
        world.pass(Duration::from_secs(1));
        assert!(!world.is_connected(plain));
    }
    // For the election, this server counts as unreachable.
    assert!(
        matches!(world.nodes[plain].client.link(), Link::Seeking { failures, .. } if failures > 1),
        "{:?}",
        world.nodes[plain].client.link()
    );
    world.voter();
    world.serve(2, 2);
    world.pass(Duration::from_secs(2));
    assert!(world.is_connected(plain), "the real one is believed");
}

#[test]
fn rejects_old_server_at_address_of_successor() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.disk.change_super(|state| {
        state.silent_up_to = Mark::below(ballot(5));
        state.server = Some(ballot(5));
    });
    world.pass(Duration::from_secs(2));
    assert_eq!(world.hosts[plain].events, []);
    assert!(matches!(
        world.nodes[plain].client.link(),
        Link::Seeking {
            lost: None,
            failures: 1..,
            ..
        }
    ));
}

#[test]
fn client_given_superblock_updates_skips_disk_reads() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill(0);
    let reads = world.disk.reads;
    for _ in 0..100 {
        world.inform(plain);
        world.pass(Duration::from_millis(20));
    }
    assert_eq!(world.disk.reads, reads);
    world.pass(Duration::from_secs(2));
    assert!(world.disk.reads > reads, "left alone it does");
}

#[test]
fn connects_to_local_server_without_network() {
    let mut world = World::with_voters(1, 1);
    assert_eq!(world.nodes[0].client.link(), Link::Connected);
    assert_eq!(world.nodes[0].client.connected_to(), Some((ballot(1), None)));
    assert!(world.told(
        0,
        &Event::Connected {
            server: ballot(1),
            addr: None
        }
    ));
    world.kill_server(0);
    assert!(matches!(
        world.nodes[0].client.link(),
        Link::Seeking { lost: None, .. }
    ));
    world.pass(Duration::from_secs(3));
    assert!(
        !world.is_connected(0),
        "it does not call itself through the network"
    );
}

#[test]
fn new_leader_disconnects_from_old_server() {
    let mut world = World::with_voters(1, 2);
    assert!(world.is_connected(1));
    world.nodes[1].client.set_local_server(world.now, Some(ballot(9)));
    assert!(!world.is_connected(1));
    let first = world.nodes[1].client.poll_net();
    assert_eq!(first, Some(NetRequest::Close(ConnId::CLIENT)));
    world.nodes[1].client.poll(world.now);
    let second = world.nodes[1].client.poll_net();
    assert_eq!(second, Some(NetRequest::Connect(ConnId::LOCAL, addr(1))));
}

#[test]
fn unreadable_superblock_is_reported_once() {
    let mut world = World::new(1);
    for at in crate::format::SUPER_COPIES {
        world.disk.block(at).fill(0);
    }
    let plain = world.plain();
    world.pass(Duration::from_secs(5));
    let faults = world.hosts[plain]
        .events
        .iter()
        .filter(|event| matches!(event, Event::Fault(Fault::Super(_))));
    assert_eq!(faults.count(), 1);
}

#[test]
fn recurring_superblock_fault_is_reported_again() {
    let mut world = World::new(1);
    let plain = world.plain();
    for _ in 0..2 {
        world.fault = Trouble::Fails(DiskError::Failed).on(Io::is_read);
        world.pass(Duration::from_secs(5));
        world.fault = None;
        world.pass(Duration::from_secs(5));
    }
    let news = &world.hosts[plain].events;
    assert!(matches!(
        news[..],
        [Event::Fault(Fault::Super(_)), Event::Fault(Fault::Super(_))]
    ));
}

#[test]
fn leave_request_waits_for_pending_responses() {
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    for _ in 0..2 {
        world.submit(plain, ADD, &[1]);
    }
    world.unmount(plain);
    let now = world.now;
    let client = &mut world.nodes[plain].client;
    client.poll(now);
    let mut buffer = [0; crate::bounds::MESSAGE_BYTES_MAX];
    let sent = core::iter::from_fn(|| client.poll_transmit(now, &mut buffer)).count();
    assert_eq!(sent, 2);
}

/// A client connected to a scripted server.
fn greeted_by(world: &mut World, offer: crate::format::hello::Offer, key: VolumeKey) -> usize {
    let plain = world.informed();
    answered_by(world, plain, offer, key);
    plain
}

/// Connects a client to a scripted server with these versions and this key.
fn answered_by(world: &mut World, plain: usize, offer: crate::format::hello::Offer, key: VolumeKey) {
    use crate::session::handshake::{Arrived, Entropy, Responder, Secret};
    let state = world.disk.super_block();
    let secret = Secret {
        key: &key,
        ..Secret::from(&state)
    };
    let now = world.now;
    let client = &mut world.nodes[plain].client;
    client.poll(now);
    assert!(matches!(
        client.poll_net(),
        Some(NetRequest::Connect(ConnId::CLIENT, _))
    ));
    client.handle_connected(now, ConnId::CLIENT);
    let mut server = Responder::default();
    let mut entropy = Entropy::new([5; 32]);
    let mut buffer = [0; crate::bounds::MESSAGE_BYTES_MAX];
    let length = server.challenge(&mut entropy, &mut buffer).unwrap();
    client.handle_bytes(now, ConnId::CLIENT, &mut buffer[..length]);
    let (_, length) = client.poll_transmit(now, &mut buffer).unwrap();
    match server.take(&secret, &mut buffer[..length]) {
        Ok((Arrived::Hello, _)) => {
            let (length, _) = server
                .reply(&secret, &identity(7), offer, &mut entropy, &mut buffer)
                .unwrap();
            client.handle_bytes(now, ConnId::CLIENT, &mut buffer[..length]);
        }
        _ => {
            let mut noise = [0x55; crate::format::hello::REPLY_BYTES];
            client.handle_bytes(now, ConnId::CLIENT, &mut noise);
        }
    }
    let news: Vec<_> = core::iter::from_fn(|| client.poll_event()).collect();
    world.hosts[plain].events.extend(news);
}

#[test]
fn version_mismatch_is_reported_once_without_election() {
    let mut world = World::with_voters(1, 1);
    let newer = crate::format::hello::Offer {
        oldest: 7,
        newest: 9,
        ..crate::format::hello::Offer::OURS
    };
    world
        .disk
        .change_super(|state| state.server_fingerprint = identity(7).fingerprint());
    let plain = greeted_by(&mut world, newer, KEY);
    let told = Event::Fault(Fault::ServerSpeaks(newer));
    assert_eq!(world.hosts[plain].events, [told]);
    for again in 0..3 {
        assert!(matches!(
            world.nodes[plain].client.link(),
            Link::Seeking {
                lost: None,
                failures: 0,
                ..
            }
        ));
        let client = &mut world.nodes[plain].client;
        assert_eq!(client.poll_net(), Some(NetRequest::Close(ConnId::CLIENT)));
        world.now = client.next_deadline().unwrap();
        world.inform(plain);
        answered_by(&mut world, plain, newer, KEY);
        assert_eq!(
            world.hosts[plain].events.len(),
            1,
            "told once, and not {again} times more"
        );
    }
}

#[test]
fn rejects_impostor_server() {
    // Without the volume's key, and with it.
    for key in [VolumeKey([0x77; 32]), KEY] {
        let mut world = World::with_voters(1, 1);
        let plain = greeted_by(&mut world, crate::format::hello::Offer::OURS, key);
        assert!(
            world.told(plain, &Event::Fault(Fault::Unproven(addr(0)))),
            "right key: {}",
            key == KEY
        );
        // A voter whose connections end like this joins the election.
        let link = world.nodes[plain].client.link();
        assert!(matches!(link, Link::Seeking { failures: 1, .. }), "{link:?}");
        // The client still finds the real server.
        world.pass(Duration::from_secs(2));
        assert!(world.is_connected(plain));
    }
}

/// The leader may have died between the two writes, and its successor may not have seen the first
/// one.
#[test]
fn unmount_barrier_requires_both_superblock_copies() {
    use crate::superblock::Copies;
    let mut world = World::with_voters(1, 1);
    let plain = world.plain();
    world.settle();
    world.kill_server(0);
    world.unmount(plain);
    let mut view = world.view();
    view.state.seq += 1;
    view.state.unmount_barrier += 1;
    view.copies = Copies::Newer(0);
    let now = world.now;
    world.nodes[plain].client.see_super(now, &view);
    assert_eq!(world.ended(plain), None);
    view.copies = Copies::Equal;
    world.nodes[plain].client.see_super(now, &view);
    assert_eq!(world.ended(plain), Some(Unmounted::Barrier));
}
