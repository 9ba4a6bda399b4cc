//! Puts two hosts without a fence under full load. Their short timeouts must cause no election.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::{Gateways, Role};

use crate::client::Client;
use crate::requests::{get, put};

const ROLES: [Role; 2] = [Role::Both, Role::Both];
const CLIENTS: usize = 64;
const KEYS: u32 = 100_000;
const VALUE_BYTES: usize = 256;

/// Returns the number of responses, and the longest wait for one. Fails at the first error of a
/// client, or if a voter has lost its server or was elected.
pub fn run(binary: &Path, time: Duration) -> Result<(u64, Duration)> {
    let hosts = Gateways::start_with_seats(binary, &target_dir(), "1G", &ROLES, &[])?;
    let mark = hosts.cluster.log().mark();
    let until = Instant::now() + time;
    let outcomes = std::thread::scope(|scope| {
        let addrs = (0..CLIENTS).map(|client| hosts.addr(client % ROLES.len()));
        let threads: Vec<_> = addrs.map(|addr| scope.spawn(move || work(addr, until))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no client panics"))
            .collect::<Result<Vec<_>>>()
    });
    hosts.cluster.expect_undisturbed(mark)?;
    let add = |(responses, longest): (u64, Duration), (more, wait)| (responses + more, longest.max(wait));
    Ok(hosts
        .with_logs(outcomes)?
        .into_iter()
        .fold((0, Duration::ZERO), add))
}

/// Three puts and a get in turn, without a pause.
fn work(addr: SocketAddr, until: Instant) -> Result<(u64, Duration)> {
    let client = Client::connect(addr)?;
    let value = "v".repeat(VALUE_BYTES);
    let mut responses = 0_u64;
    let mut longest = Duration::ZERO;
    while let Some(started_at) = Some(Instant::now()).filter(|&now| now < until) {
        let key = fastrand::u32(..KEYS).to_string();
        if responses.is_multiple_of(4) {
            client.call(&get(&key))?;
        } else {
            client.call(&put(&key, &value))?;
        }
        (responses, longest) = (responses + 1, longest.max(started_at.elapsed()));
    }
    Ok((responses, longest))
}
