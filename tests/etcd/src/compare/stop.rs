//! A clean stop of the gateway's host while puts are still on their way to it.
//!
//! The result must be that of an etcd that keeps running. etcd 3.4 would fail such puts if it were stopped.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::gateways::Gateways;

use super::random::Random;
use super::{Servers, Stats, equal};
use crate::client::{Client, Error, Stream};
use crate::messages::{Delete, PutResponse};
use crate::requests::{delete, get, put};

/// Restarts the host. Begins and ends without keys.
pub(super) fn play(servers: &mut Servers, random: &mut Random, stats: &mut Stats) -> Result<()> {
    let puts: usize = random.pick(&[1, 8, 60]);
    let delay = Duration::from_millis(random.pick(&[5, 50, 200]));
    let etcd = Client::connect(servers.etcd)?;
    let expected = |_| -> Outcome { Ok(Some(etcd.call(&put("a", "late"))?.header.revision)) };
    let outcomes = [
        (0..puts).map(expected).collect(),
        stop(&mut servers.gateways, puts, delay)?,
    ];
    equal(
        &format_args!("{puts} puts that arrive {delay:?} after SIGTERM"),
        &outcomes,
    )?;
    servers.gateways.restart_after_fault(0)?;
    let deletion = Delete {
        prev_kv: true,
        ..delete("a")
    };
    equal(
        &deletion,
        &[etcd, Client::connect(servers.gateways.addr(0))?].map(|client| client.call(&deletion)),
    )?;
    outcomes[0].iter().try_for_each(|outcome| stats.count(outcome))
}

/// The revision of a put.
type Outcome = std::result::Result<Option<i64>, Error>;

fn stop(gateways: &mut Gateways, puts: usize, delay: Duration) -> Result<Vec<Outcome>> {
    let gate: Arc<Mutex<()>> = Arc::default();
    let client = Client::connect(relay(gateways.addr(0), Arc::clone(&gate)).during("starting a relay")?)?;
    client.call(&get("a"))?;
    let closed: MutexGuard<'_, ()> = gate.lock().expect("the relay does not panic");
    let mut calls: Vec<Stream> = Vec::new();
    for _ in 0..puts {
        let mut call = client.open("KV/Put")?;
        call.send(&put("a", "late"), true)?;
        calls.push(call);
    }
    client.flush();
    let process = gateways.node(0);
    gateways.cluster.get_mut(process).terminate()?;
    std::thread::sleep(delay);
    drop(closed);
    let outcome =
        |mut call: Stream| -> Outcome { Ok(call.receive()?.map(|put: PutResponse| put.header.revision)) };
    let mut outcomes: Vec<Outcome> = calls.into_iter().map(outcome).collect();
    outcomes.sort_by_key(|outcome| outcome.clone().ok());
    Ok(outcomes)
}

/// Forwards one connection. The client's bytes wait while `gate` is locked.
fn relay(server: SocketAddr, gate: Arc<Mutex<()>>) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    std::thread::spawn(move || -> io::Result<()> {
        let client = listener.accept()?.0;
        let server = TcpStream::connect(server)?;
        std::thread::scope(|scope| {
            scope.spawn(|| forward(&server, &client, &Mutex::default()));
            forward(&client, &server, &gate)
        })
    });
    Ok(addr)
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, gate: &Mutex<()>) -> io::Result<()> {
    let mut bytes: [u8; 4096] = [0; _];
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        drop(gate.lock());
        to.write_all(&bytes[..length])?;
    }
    to.shutdown(Shutdown::Write)
}
