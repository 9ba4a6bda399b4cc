//! Opens a fenced client's connection, after the preflight checks of its data disks.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use clap::ValueEnum;
use ostrakon_core::Duration;

use super::{Connection, Spec};
use crate::cli;
use crate::problem::Problem;
use crate::setup::{Hazard, Options, examine_client_disks};

/// A hazard is a property of the host, so its operator accepts it, and not the program.
const ACCEPT_VARIABLE: &str = "OSTRAKON_ACCEPT_HAZARD";

impl Connection {
    /// Joins as a [fenced client](Spec::with_fenced_clients) that writes to these shared `disks`, and waits until
    /// the leader has registered it. `address` is this host's, as the voters' fence maps list it.
    ///
    /// The program must write to shared storage only through [`write_at`](Self::write_at). If all `disks` are
    /// block devices, the end of its process then proves that its writes have ended, and its host needs no fence.
    /// Each voter and fenced client reports such proof for its host, so all of them must use the same runtime
    /// directory.
    ///
    /// The disks must have no hazard of a voter's storage. The variable `OSTRAKON_ACCEPT_HAZARD` accepts hazards by
    /// their names, which commas separate. Every leader waits for these disks' last write before a reclaim.
    ///
    /// Fenced clients are **experimental**: keep backups.
    ///
    /// # Errors
    /// As for [`open`](Self::open). Also if a disk cannot be opened or has a hazard, or if this host lacks the
    /// address or has artificial boot IDs. A failed registration has a [`CallError`](super::CallError) as its inner
    /// error. A report can delay the error by 2 s.
    pub fn open_with_disks(
        device: impl AsRef<Path>,
        spec: Spec,
        address: IpAddr,
        disks: &[impl AsRef<Path>],
        timeout: std::time::Duration,
    ) -> io::Result<Self> {
        let device = device.as_ref();
        let address = address.to_canonical();
        Self::join_fenced(device, spec, address, disks, timeout, || {
            check_disks(device, address, disks)
        })
    }

    /// Like [`open_with_disks`](Self::open_with_disks), for a program that makes its own writes. One of those could
    /// outlive it, so **its host is fenced if it ends without a [`close`](Self::close)**.
    ///
    /// # Errors
    /// As for `open_with_disks`.
    pub fn open_fenced(
        device: impl AsRef<Path>,
        spec: Spec,
        address: IpAddr,
        timeout: std::time::Duration,
    ) -> io::Result<Self> {
        Self::open_with_disks(device, spec, address, &[] as &[&Path], timeout)
    }
}

fn check_disks(device: &Path, address: IpAddr, disks: &[impl AsRef<Path>]) -> io::Result<Duration> {
    let options = Options {
        device: device.to_owned(),
        server_addr: Some((address, 0).into()),
        named_disks: Some(disks.iter().map(|disk| disk.as_ref().to_owned()).collect()),
        accepted_hazards: accepted_hazards()?,
        ..cli::default_options()
    };

    examine_client_disks(options).map_err(|finding| {
        let remedy = finding.remedy.as_deref().unwrap_or_default();
        let accept = finding
            .hazard
            .map(|hazard| format!(". To start despite this risk, set {ACCEPT_VARIABLE}={hazard}"));
        let problem = Problem::new(finding.message(), remedy.to_owned() + &accept.unwrap_or_default());
        io::Error::new(io::ErrorKind::InvalidInput, problem.to_string())
    })
}

fn accepted_hazards() -> io::Result<Vec<Hazard>> {
    let names = std::env::var(ACCEPT_VARIABLE).unwrap_or_default();
    let parse = |name| {
        Hazard::from_str(name, false).map_err(|_| {
            let why = format!("{ACCEPT_VARIABLE}: found {name:?}, expected a name from docs/hazards.md");
            io::Error::new(io::ErrorKind::InvalidInput, why)
        })
    };
    names
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(parse)
        .collect()
}
