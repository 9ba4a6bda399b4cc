//! An impostor voter knows the volume's key, but has no access to the device. It claims to be another
//! mount.

use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::thread;
use std::time::Duration;

use ostrakon_core::HostId;
use ostrakon_core::bounds::VOTERS_MAX;
use ostrakon_core::format::hello::CHALLENGE_BYTES;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::node::{Fence, Options};
use ostrakon_harness::failure::{Failure, Result, ensure};

use crate::common::insider::{Insider, Target, until_closed};
use crate::common::support::{leader, volume, voters, without};

/// The test uses an old copy of the device: a backup, a snapshot, or the disk of a host that has
/// left.
#[test]
fn old_device_copy_grants_no_access_after_new_election() -> Result<()> {
    let (mut cluster, ids) = voters("old-copy", 2, 1)?;
    let port = |cluster: &Cluster| -> Result<SocketAddr> {
        cluster
            .status()?
            .server_addr
            .ok_or_else(|| Failure::new("no server"))
    };
    let mut copy = Target::read(port(&cluster)?, cluster.image())?;
    Insider::greet(&copy)?;
    let first = leader(&cluster)?;
    let from = cluster.log().mark();
    cluster.kill(first)?;
    cluster.wait_connected(&without(&ids, first), from)?;
    copy.port = port(&cluster)?;
    let io = |error: std::io::Error| Failure::new(error.to_string());
    let mut stream = copy.connect()?;
    let mut challenge = [0; CHALLENGE_BYTES];
    stream.read_exact(&mut challenge).map_err(io)?;
    let (_, hello) = copy.hello(&mut challenge)?;
    stream.write_all(&hello).map_err(io)?;
    let received = until_closed(&mut stream)?;
    ensure(received.is_empty(), || {
        format!("expected no reply to the key from the old copy, received {received:?}")
    })?;
    Insider::greet(&Target::read(copy.port, cluster.image())?).map(drop)
}

/// No healthy host may be silent for half a second.
mod timed {
    use super::*;

    /// Short, so that the impostors are evicted soon.
    const TIMES: [&str; 4] = ["--silence-ms", "500", "--recovery-ms", "1500"];

    /// Impostors claim the address of a healthy host, take every free slot, and leave. Then a real voter
    /// comes and finds no slot.
    #[test]
    #[ignore = "needs an idle machine"]
    fn impostor_voters_cannot_get_healthy_host_fenced() -> Result<()> {
        let mut cluster = volume("false-voters", 1)?;
        let io = |error: std::io::Error| Failure::new(error.to_string());
        // The agent only records its victims.
        let agent = cluster.dir().join("agent");
        let called = cluster.dir().join("called");
        fs::write(
            &agent,
            format!("#!/bin/sh\nenv | grep OSTRAKON_VICTIM >>{}\n", called.display()),
        )
        .map_err(io)?;
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).map_err(io)?;
        let mut voters = Vec::new();
        for name in ["leader", "healthy"] {
            let addr = cluster.free_addr()?;
            let options = Options {
                server_addr: Some(addr),
                fence: Some(Fence::Other(format!("script:{}", agent.display()))),
                more: Vec::new(),
            };
            let param = ["--fence-param", name];
            let id = cluster.mount(name, options.with(&TIMES).with(&param))?;
            cluster.wait_connected(&[id], Mark::START)?;
            voters.push((id, addr));
        }
        let (_, healthy) = voters[1];
        let port = cluster
            .status()?
            .server_addr
            .ok_or_else(|| Failure::new("no server"))?;
        let target = Target::read(port, cluster.image())?;
        let mut impostors = Vec::new();
        for number in 0..VOTERS_MAX {
            impostors.push(Insider::greet_as(&target, |greeting| {
                (greeting.voter, greeting.addr) = (true, Some(healthy));
                greeting.host = HostId(number as u64 + 1);
            })?);
        }
        let from = cluster.log().mark();
        drop(impostors);
        cluster.wait_event(voters[0].0, Kind::Other("client_evicted".to_owned()), from)?;
        let late = cluster.voter("late")?;
        cluster.wait_connected(&[late], from)?;
        // The server would ask for a fence as soon as a voter finds no slot.
        thread::sleep(Duration::from_secs(3));
        let reported = fs::read_to_string(&called).unwrap_or_default();
        ensure(reported.is_empty(), || {
            format!("somebody was to be fenced:\n{reported}")
        })?;
        cluster.expect_undisturbed(from)
    }
}
