//! Tests of a voter's port while another voter serves. `../device.rs` covers a
//! port that is in use when a node starts.

use std::io::ErrorKind;
use std::net::TcpListener;

use ostrakon_harness::cluster::Options;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::{Result, ensure};

use super::watch::has_server;
use crate::common::support::{leader, volume};

/// Any user of a host can listen on a free port. That must not keep the host from serving.
#[test]
fn standby_reserves_its_server_port() -> Result<()> {
    let mut cluster = volume("taken-port", 1)?;
    let first = cluster.voter("first")?;
    cluster.wait_connected(&[first], Mark::START)?;
    let addr = cluster.free_addr()?;
    let second = cluster.mount("second", Options::voter(addr))?;
    cluster.wait_connected(&[second], Mark::START)?;
    let kind = |error: std::io::Error| error.kind();
    let bind_result = TcpListener::bind(addr).map_err(kind);
    ensure(matches!(bind_result, Err(ErrorKind::AddrInUse)), || {
        format!("expected that nobody can listen there: {bind_result:?}")
    })?;
    ensure(!has_server(&addr), || "expected no server there".to_owned())?;
    let from = cluster.log().mark();
    cluster.kill(first)?;
    cluster.wait_connected(&[second], from)?;
    ensure(leader(&cluster)? == second, || "expected the second".to_owned())?;
    ensure(has_server(&addr), || "expected a server".to_owned())
}
