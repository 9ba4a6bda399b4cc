//! A server with many clients.

extern crate std;

use std::vec::Vec;

use super::hostile::hello;
use crate::bounds::{
    AUTHENTICATED_TIMEOUT, PING_INTERVAL_PER_CLIENT, UNAUTHENTICATED_LIMIT, UNAUTHENTICATED_MAX,
};
use crate::format::FenceParam;
use crate::format::hello::REPLY_BYTES;
use crate::platform::config::VoterConfig;
use crate::platform::event::Event;
use crate::platform::time::Duration;
use crate::server::unauthenticated_for;
use crate::testing::sessions::{CLIENTS, World};
use crate::testing::{Wire, addr, rid};

/// Clients of the crowd. They fit in the table together with the server's own mount.
const CROWD: usize = CLIENTS - 10;

/// A silence limit so short that this crowd counts as large.
const SILENCE: Duration = Duration::from_millis(90);

/// A server, and many clients that connect at once.
fn with_many_clients() -> World {
    let mut world = World::new(1);
    world.plain_with(|config| {
        config.voter = Some(VoterConfig::fencing(addr(0), FenceParam::default()));
        config.silence_max = SILENCE;
    });
    world.serve(0, 1);
    world.settle();
    for _ in 0..CROWD {
        world.plain_with(|config| config.silence_max = SILENCE);
    }
    world.pass(Duration::from_secs(3));
    assert!((1..=CROWD).all(|node| world.is_connected(node)));
    world
}

#[test]
fn many_idle_clients_ping_less_often_without_eviction() {
    let mut world = with_many_clients();
    let told: Vec<_> = world.hosts.iter().map(|host| host.events.len()).collect();
    world.pass(Duration::from_secs(5));
    let share = PING_INTERVAL_PER_CLIENT.times(CROWD as u64);
    assert!(share > SILENCE, "as often as before would be too rare");
    let latest = (1..=CROWD).filter_map(|node| world.nodes[node].client.next_deadline());
    let rarest = latest.map(|at| at.since(world.now)).max().unwrap();
    assert!(rarest > share.divided(2), "{rarest:?}");
    for (node, told) in told.into_iter().enumerate() {
        let news = &world.hosts[node].events[told..];
        assert!(news.is_empty(), "{node}: {news:?}");
    }
    let own = world.nodes[0].client.next_deadline().unwrap().since(world.now);
    assert!(
        own <= SILENCE.divided(3),
        "those who elect are in a hurry: {own:?}"
    );
}

#[test]
fn frozen_client_among_many_is_evicted() {
    let mut world = with_many_clients();
    world.hosts[5].frozen = true;
    world.pass(Duration::from_secs(12));
    assert!(world.told(0, &Event::ClientEvicted(rid(5))));
    assert_eq!(world.recorded().len(), CROWD);
}

#[test]
fn recovery_time_grows_with_client_count() {
    let mut world = with_many_clients();
    world.kill_server(0);
    for node in 1..=CROWD {
        world.kill(node);
    }
    world.serve(0, 2);
    let share = crate::bounds::RETURN_TIME_PER_CLIENT.times(CROWD as u64);
    world.pass(Duration::from_secs(10) + share - Duration::from_millis(1));
    let gone = |world: &World| (1..=CROWD).any(|node| world.told(0, &Event::ClientEvicted(rid(node))));
    assert!(!gone(&world));
    world.pass(Duration::from_secs(1));
    assert!(gone(&world));
}

#[test]
fn mass_eviction_does_not_shorten_recovery_time() {
    let mut world = World::with_voters(1, 1);
    world.crowd(CROWD);
    for node in 1..=CROWD {
        world.kill(node);
    }
    let lately = |world: &mut World| {
        world
            .server(0)
            .run
            .as_ref()
            .map(|run| run.client_counts.recent_peak)
    };
    world.pass(Duration::from_secs(12));
    assert_eq!(world.server(0).mounted(), 1, "all of them are gone");
    let left = lately(&mut world).unwrap();
    // The count has decayed at most three times since the first eviction.
    assert!(left as usize >= CROWD + 1 - 3 * 2, "{left}");
    world.pass(Duration::from_secs(120));
    assert_eq!(lately(&mut world), Some(1), "it falls in the end");
}

#[test]
fn admission_wait_does_not_count_as_client_inactivity() {
    let mut world = World::with_voters(1, 1);
    world.disk.hung = true;
    let plain = world.informed();
    world.settle();
    let place = |world: &World| world.wires.last().map(Wire::place);
    let before = place(&world);
    // Writing the record takes longer than the silence limit. Then the client is slow to read its
    // welcome. It could not have sent anything in that time.
    let silence = world.nodes[plain].config.silence_max;
    world.hosts[plain].frozen = true;
    world.pass(silence.times(2));
    world.disk.hung = false;
    world.pass(silence.divided(2));
    assert_eq!(place(&world), before, "it is not closed");
    world.hosts[plain].frozen = false;
    world.settle();
    assert!(world.is_connected(plain), "it is welcome");
    // A client that is silent after its welcome loses its connection.
    world.hosts[plain].frozen = true;
    world.pass(silence.times(2));
    assert_ne!(place(&world), before);
}

#[test]
fn server_handshake_delay_does_not_time_out_client() {
    let mut world = World::with_voters(1, 1);
    let raw = world.raw(0).unwrap();
    world.settle();
    // The server answers nothing, as if thousands of handshakes came first.
    world.nodes[0].may_act = false;
    let hello = hello(&mut world, raw);
    world.say_raw(raw, &hello);
    world.pass(AUTHENTICATED_TIMEOUT.times(2));
    // The server's own client has reconnected, so the index of the wire has changed.
    let raw = world.wires.iter().position(|wire| wire.raw).unwrap();
    assert!(!world.wires[raw].is_closed());
    world.nodes[0].may_act = true;
    world.settle();
    assert_eq!(world.heard(raw).len(), REPLY_BYTES);
}

#[test]
fn unauthenticated_limit_scales_with_clients_within_bounds() {
    assert_eq!(unauthenticated_for(0), UNAUTHENTICATED_MAX);
    assert_eq!(unauthenticated_for(8 * UNAUTHENTICATED_MAX), UNAUTHENTICATED_MAX);
    assert_eq!(
        unauthenticated_for(8 * (UNAUTHENTICATED_MAX + 5)),
        UNAUTHENTICATED_MAX + 5
    );
    assert_eq!(
        unauthenticated_for(8 * (UNAUTHENTICATED_LIMIT + 5)),
        UNAUTHENTICATED_LIMIT
    );
    assert_eq!(unauthenticated_for(usize::MAX), UNAUTHENTICATED_LIMIT);
}
