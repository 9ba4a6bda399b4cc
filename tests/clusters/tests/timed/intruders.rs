//! Tests with unauthenticated peers on the leader's port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_core::Rid;
use ostrakon_core::format::hello::{CHALLENGE_BYTES, Offer};
use ostrakon_core::format::wire::{Command, Greeting, Status};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Failure, Result, ensure};

use crate::common::insider::{Insider, Target, until_closed};
use crate::common::support::{Rng, voters};

/// How long the port is attacked. This is longer than the server tolerates an unauthenticated peer, and
/// longer than a peer may be silent.
const ATTACK: Duration = Duration::from_secs(6);

/// Longest wait for a response of the server on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Connections that one attacker keeps open.
const HELD_OPEN: usize = 100;

/// An attacker. It works until it is told to stop, and counts the connections that it has opened.
type Attacker = fn(&Target, &AtomicBool, Rng) -> u32;

fn tolerates_attack(name: &str, attackers: &[Attacker]) -> Result<()> {
    let (mut cluster, ids) = voters(name, 3, 2)?;
    let client = cluster.client("client")?;
    cluster.wait_connected(&[client], Mark::START)?;
    let before = cluster.status()?;
    let port = before
        .server_addr
        .ok_or_else(|| Failure::new("no server's address"))?;
    let target = Target::read(port, cluster.image())?;
    let from = cluster.log().mark();
    let over = AtomicBool::new(false);
    let rng = attackers.iter().map(|_| Rng::new()).collect::<Vec<_>>();
    let (opened, late) = thread::scope(|scope| {
        let stop = &over;
        let threads: Vec<_> = attackers
            .iter()
            .zip(rng)
            .map(|(attack, rng)| scope.spawn(move || attack(&target, stop, rng)))
            .collect();
        thread::sleep(ATTACK);
        // Another client must be able to mount during the attack.
        let started = Instant::now();
        let late = cluster
            .client("late")
            .and_then(|late| cluster.wait_connected(&[late], from));
        println!("a client mounted amid the attack: {:?}", started.elapsed());
        over.store(true, Ordering::Relaxed);
        let opened: u32 = threads
            .into_iter()
            .map(|thread| thread.join().expect("an attack that found nothing"))
            .sum();
        (opened, late)
    });
    println!("{opened} connections");
    late?;
    ensure(opened > 0, || "no attack took place".to_owned())?;
    cluster.expect_undisturbed(from)?;
    let after = cluster.status()?;
    ensure(before.server == after.server, || {
        format!("served before: {before:?}, now: {after:?}")
    })?;
    ids.iter().try_for_each(|&id| {
        ensure(cluster.get(id).is_running(), || {
            cluster.failed(&format!("{} ended", cluster.name(id))).to_string()
        })
    })
}

/// Opens connections and sends nothing. Keeps as many open as it may.
fn silence(target: &Target, over: &AtomicBool, _rng: Rng) -> u32 {
    let mut held = Vec::new();
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        if let Ok(stream) = TcpStream::connect_timeout(&target.port, Duration::from_secs(1)) {
            opened += 1;
            held.push(stream);
        }
        if held.len() >= HELD_OPEN {
            held.remove(0);
        }
        thread::sleep(Duration::from_millis(5));
    }
    opened
}

/// Sends random bytes.
fn garbage(target: &Target, over: &AtomicBool, mut rng: Rng) -> u32 {
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        if let Ok(mut stream) = TcpStream::connect_timeout(&target.port, Duration::from_secs(1)) {
            opened += 1;
            let length = 1 + rng.below(8_192);
            let bytes = rng.bytes(usize::try_from(length).unwrap_or(1));
            // The server may close the connection at any time.
            let _ = stream.write_all(&bytes);
        }
    }
    opened
}

/// Opens and closes connections as fast as it can.
fn flood(target: &Target, over: &AtomicBool, _rng: Rng) -> u32 {
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        opened += u32::from(TcpStream::connect_timeout(&target.port, Duration::from_secs(1)).is_ok());
    }
    opened
}

/// Sends only a part of a valid hello, as fast as it can and on many connections.
fn half_open(target: &Target, over: &AtomicBool, mut rng: Rng) -> u32 {
    let mut held = Vec::new();
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        let Ok(mut stream) = target.connect() else {
            continue;
        };
        let mut challenge = [0; CHALLENGE_BYTES];
        if stream.read_exact(&mut challenge).is_ok()
            && let Ok((_, hello)) = target.hello(&mut challenge)
        {
            let part = rng.below(hello.len() as u64) as usize;
            let _ = stream.write_all(&hello[..part]);
            opened += 1;
            held.push(stream);
        }
        if held.len() >= HELD_OPEN {
            held.remove(0);
        }
    }
    opened
}

/// Sends a valid hello, but only one byte now and then.
fn slow_bytes(target: &Target, over: &AtomicBool, _rng: Rng) -> u32 {
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        let Ok(mut stream) = target.connect() else {
            continue;
        };
        let mut challenge = [0; CHALLENGE_BYTES];
        if stream.read_exact(&mut challenge).is_err() {
            continue;
        }
        let Ok((_, hello)) = target.hello(&mut challenge) else {
            continue;
        };
        opened += 1;
        for byte in hello {
            thread::sleep(Duration::from_millis(100));
            if stream.write_all(&[byte]).is_err() {
                break;
            }
        }
    }
    opened
}

/// Repeats what another client sent in its session: all of it or a part, in any order, and changed.
fn replay(target: &Target, over: &AtomicBool, mut rng: Rng) -> u32 {
    let Ok(mut insider) = Insider::greet(target) else {
        return 0;
    };
    let pinged = insider.send(Command::PING, false, 0, &[]);
    let asked = insider.send(Command::SERVICE, false, 1, &[1]);
    assert!(pinged.and(asked).is_ok(), "there is a session to record");
    let sent = std::mem::take(&mut insider.sent);
    let mut opened = 0;
    while !over.load(Ordering::Relaxed) {
        let Ok(mut stream) = target.connect() else {
            continue;
        };
        let mut words = match rng.below(3) {
            0 => sent.concat(),
            1 => sent[rng.below(sent.len() as u64) as usize].clone(),
            _ => sent.iter().rev().flatten().copied().collect(),
        };
        if rng.below(2) == 0 {
            let at = rng.below(words.len() as u64) as usize;
            words[at] ^= 1 << rng.below(8);
        }
        // The server may close the connection at any time.
        let _ = stream.write_all(&words);
        let received = until_closed(&mut stream).expect("the server closes the connection");
        assert!(
            received.len() <= CHALLENGE_BYTES,
            "{} bytes to an unauthenticated peer",
            received.len()
        );
        opened += 1;
    }
    opened
}

/// Greets, and then does things that no real client does.
fn misbehave(target: &Target, over: &AtomicBool, mut rng: Rng) -> u32 {
    let mut opened = 0;
    let mut kinds = 0..;
    while !over.load(Ordering::Relaxed) {
        let Ok(mut insider) = Insider::greet(target) else {
            continue;
        };
        opened += 1;
        let kind = kinds.next().unwrap_or(0) % 7;
        let words = match kind {
            0 => insider.sealed(Command::SERVICE, false, 0, &[1]),
            1 => insider.sealed(Command::SERVICE, false, u64::MAX, &[1]),
            2 => insider.sealed(Command::SERVICE, true, 1, &[]),
            3 => vec![0xff; 2_000],
            4 => insider.sent[1].clone(),
            5 => {
                let _left_out = insider.sealed(Command::PING, false, 0, &[]);
                insider.sealed(Command::PING, false, 0, &[])
            }
            _ => {
                let mut changed = insider.sealed(Command::PING, false, 0, &[]);
                let at = 2 + rng.below(changed.len() as u64 - 2) as usize;
                changed[at] ^= 1 << rng.below(8);
                changed
            }
        };
        let _ = insider.send_raw(&words);
        let closed = until_closed(&mut insider.stream);
        assert!(closed.is_ok(), "misbehaviour {kind}: {closed:?}");
        // Each of them is mounted until it is evicted. There are slots for a few thousand.
        thread::sleep(Duration::from_millis(20));
    }
    opened
}

/// `Insider::handshake` fails if it does not get this build's offer. So both sides can show that they
/// differ.
#[test]
#[ignore = "needs an idle machine"]
fn version_mismatch_is_rejected_and_reported_to_both_sides() -> Result<()> {
    let (cluster, _) = voters("release", 2, 1)?;
    let from = cluster.log().mark();
    let status = cluster.status()?;
    let port = status
        .server_addr
        .ok_or_else(|| Failure::new("no server's address"))?;
    let target = Target::read(port, cluster.image())?;
    let older = Offer {
        oldest: 0,
        newest: 0,
        ..Offer::OURS
    };
    let incompatible = Offer {
        needed: 1 << 15,
        ..Offer::OURS
    };
    for offer in [older, incompatible] {
        let mut peer = Insider::handshake(&target, offer)?;
        let after = until_closed(&mut peer.stream)?;
        ensure(after.is_empty(), || format!("{offer}: it received {after:?}"))?;
        let shown = offer.to_string();
        cluster.wait(
            from,
            TEST_TIMEOUT,
            "the server to show what the peer speaks",
            |record| {
                let reported = record.event.object.to_string();
                (record.event.kind == Kind::Error
                    && reported.contains("peer_speaks")
                    && reported.contains(&shown))
                .then_some(())
            },
        )?;
    }
    ensure(Insider::greet(&target).is_ok(), || {
        "one of this release is welcome all the same".to_owned()
    })?;
    let lost = |kind: &Kind| matches!(kind, Kind::Disconnected | Kind::Superseded);
    let records = cluster.log().since(from);
    ensure(!records.iter().any(|record| lost(&record.event.kind)), || {
        format!("{records:#?}")
    })
}

/// A peer with the key greets with the rid of each real node, to stay and to leave.
#[test]
#[ignore = "needs an idle machine"]
fn nodes_cannot_be_impersonated() -> Result<()> {
    let (mut cluster, _) = voters("impostor", 2, 1)?;
    let client = cluster.client("client")?;
    cluster.wait_connected(&[client], Mark::START)?;
    let from = cluster.log().mark();
    let before = cluster.status()?;
    let port = before
        .server_addr
        .ok_or_else(|| Failure::new("no server's address"))?;
    let target = Target::read(port, cluster.image())?;
    ensure(before.clients.len() == 3, || format!("{before:?}"))?;
    for victim in &before.clients {
        let rid = u64::from_str_radix(&victim.rid, 16).ok().and_then(Rid::new);
        let rid = rid.ok_or_else(|| Failure::new(format!("no rid: {victim:?}")))?;
        for leaves in [false, true] {
            let claims = |greeting: &mut Greeting| (greeting.rid, greeting.farewell) = (rid, leaves);
            let (_, status) = Insider::claim(&target, claims)?;
            ensure(status == Status::Taken, || {
                format!("{victim:?}, leaves: {leaves}: {status:?}")
            })?;
        }
        cluster.wait(
            from,
            TEST_TIMEOUT,
            "the server to report the impostor",
            |record| {
                let reported = record.event.object.to_string();
                (reported.contains("impostor") && reported.contains(&victim.rid)).then_some(())
            },
        )?;
    }
    cluster.expect_undisturbed(from)?;
    let after = cluster.status()?.clients;
    ensure(after == before.clients, || format!("{before:?}, then {after:?}"))
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_half_open_and_slow_connections() -> Result<()> {
    tolerates_attack("half-open", &[half_open, slow_bytes])
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_replayed_sessions() -> Result<()> {
    tolerates_attack("replay", &[replay, replay])
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_misbehaving_authenticated_peers() -> Result<()> {
    tolerates_attack("insiders", &[misbehave])
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_idle_connections() -> Result<()> {
    tolerates_attack("silence", &[silence])
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_garbage_input() -> Result<()> {
    tolerates_attack("garbage", &[garbage])
}

#[test]
#[ignore = "needs an idle machine"]
fn tolerates_connection_flood() -> Result<()> {
    tolerates_attack("flood", &[flood, silence])
}
