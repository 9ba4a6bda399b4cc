//! An impostor knows the volume's key, and takes the address of a dead leader. It claims to be
//! that leader, or to have been elected in an absurd term.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX, TERM_MAX};
use ostrakon_core::server::{Server, State};
use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::superblock::SuperWriter;
use ostrakon_core::{
    Ballot, Config, DiskOutcome, DiskRequest, FenceParam, IoId, NetRequest, NoService, Rid, Term, VoterConfig,
};
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::processes::children;
use ostrakon_host::HeapMemory;
use ostrakon_linux::disk::Access;
use ostrakon_linux::offline::Volume;
use ostrakon_linux::{clock, entropy};
use rustix::process::{Signal, kill_process};

use crate::common::support::{leader, voters, without};

type ImpostorLeader = (Server<HeapMemory, NoService>, SuperWriter);

/// A server as any host of the cluster could run it, with a ballot that nobody elected. It reads
/// the device, but writes nothing.
fn impostor_leader(volume: &Volume, image: &[u8], absurd: bool) -> ImpostorLeader {
    let elected = Ballot {
        term: Term(TERM_MAX - 1),
        rid: Rid::new(666).expect("not 0"),
    };
    let ballot = match volume.state().server {
        Some(dead) if !absurd => dead,
        _ => elected,
    };
    let addr = ([127, 0, 0, 1], 1).into();
    let config = Config {
        voter: Some(VoterConfig::fencing(addr, FenceParam::default())),
        ..Config::client(ballot.rid)
    };
    let memory = HeapMemory::clients(volume.state().geometry.clients_max);
    let mut server = Server::new(&config, memory, NoService, Entropy::new(entropy::bytes()));
    let mut writer = SuperWriter::new(volume.view());
    server.start(clock::now(), volume.state(), ballot, addr);
    let mut buffer = vec![0; config.transfer_blocks as usize * BLOCK_BYTES];
    for id in 0.. {
        let now = clock::now();
        server.poll(now, true);
        if server.state() == State::Serving {
            break;
        }
        while let Some(request) = server.poll_net() {
            assert!(matches!(request, NetRequest::Listen(_)), "{request:?}");
            server.handle_listening(now, Ok(()));
        }
        match server.poll_disk(now, true, &mut writer, IoId(id), None, &mut buffer) {
            Some(DiskRequest::Read { id, first, count, .. }) => {
                let bytes = &image[first.0 as usize * BLOCK_BYTES..][..count as usize * BLOCK_BYTES];
                server.handle_disk(now, &mut writer, id, DiskOutcome::Read(bytes));
            }
            Some(request) => server.handle_disk(now, &mut writer, request.id(), DiskOutcome::Done),
            None => {}
        }
    }
    (server, writer)
}

/// Serves one connection until it ends, or until the test is over.
fn serve(
    (mut server, mut writer): ImpostorLeader,
    mut stream: TcpStream,
    over: &AtomicBool,
) -> std::io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_millis(5)))?;
    let conn = server.handle_accept(clock::now()).expect("nobody else is there");
    let mut input = Vec::new();
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    while !over.load(Ordering::Relaxed) {
        let now = clock::now();
        server.poll(now, true);
        while let Some((_, length)) = server.poll_transmit(now, true, &mut buffer) {
            stream.write_all(&buffer[..length])?;
        }
        // Records are not written to any device.
        let mut blocks = vec![0; 64 * BLOCK_BYTES];
        while let Some(request) = server.poll_disk(now, true, &mut writer, IoId(0), None, &mut blocks) {
            server.handle_disk(now, &mut writer, request.id(), DiskOutcome::Done);
        }
        if server.poll_net().is_some() {
            return Ok(());
        }
        match stream.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => input.extend_from_slice(&buffer[..count]),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(error) => return Err(error),
        }
        let used = server.handle_bytes(clock::now(), conn, &mut input);
        input.drain(..used);
    }
    Ok(())
}

/// Answers and counts all peers that connect to the listener.
fn impersonate(
    listener: &TcpListener,
    (volume, bytes): (&Volume, &[u8]),
    over: &AtomicBool,
    connections: &AtomicU32,
) {
    thread::scope(|scope| {
        loop {
            let is_over = over.load(Ordering::Relaxed);
            match listener.accept() {
                Ok((stream, _)) => {
                    let absurd = connections.fetch_add(1, Ordering::Relaxed) % 2 == 1;
                    let server = impostor_leader(volume, bytes, absurd);
                    scope.spawn(move || drop(serve(server, stream, over)));
                }
                Err(_) if is_over => return,
                Err(_) => thread::sleep(Duration::from_millis(2)),
            }
        }
    });
}

#[test]
fn impostor_at_address_of_dead_leader_does_not_block_election() -> Result<()> {
    let (mut cluster, ids) = voters("false-server", 3, 2)?;
    let first = leader(&cluster)?;
    let port = cluster
        .status()?
        .server_addr
        .ok_or_else(|| Failure::new("no server"))?;
    let io = |error: std::io::Error| Failure::new(error.to_string());
    let from = cluster.log().mark();
    let over = AtomicBool::new(false);
    let connections = AtomicU32::new(0);
    let others = without(&ids, first);
    // The voters are frozen until the impostor listens. Otherwise they could elect another one
    // first.
    for &other in &others {
        cluster.get_mut(other).freeze()?;
    }
    // Nothing is left on the host that could prove the leader's death.
    for helper in children(cluster.get_mut(first).pid()) {
        kill_process(helper, Signal::KILL).map_err(|error| io(error.into()))?;
    }
    cluster.kill(first)?;
    // The standard library sets SO_REUSEADDR, so old connections of the leader do not block the
    // port.
    let listener = TcpListener::bind(port).map_err(io)?;
    listener.set_nonblocking(true).map_err(io)?;
    // Reading them can take longer than the election.
    let volume = Volume::open(cluster.image(), Access::Read).expect("it is formatted");
    let bytes = std::fs::read(cluster.image()).map_err(io)?;
    for &other in &others {
        cluster.get_mut(other).thaw()?;
    }
    let taken_over = thread::scope(|scope| {
        scope.spawn(|| impersonate(&listener, (&volume, &bytes), &over, &connections));
        let taken_over = cluster.wait_connected(&others, from);
        over.store(true, Ordering::Relaxed);
        taken_over
    });
    taken_over?;
    ensure(connections.load(Ordering::Relaxed) > 0, || {
        "nobody came to it".to_owned()
    })?;
    // Voters that have heard of the absurd term must still trust the real server.
    let late = cluster.client("late")?;
    cluster.wait_connected(&[late], Mark::START).map(drop)
}
