//! The preflight checks of a fenced client's data disks. They are those of a voter with default options.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use clap::ValueEnum;
use ostrakon_core::Duration;
use ostrakon_daemon::setup::{Hazard, Options, examine_client_disks};
use ostrakon_sys::problem::Problem;

/// A hazard is a property of the host, so its operator accepts it, and not the program.
const ACCEPT_VARIABLE: &str = "OSTRAKON_ACCEPT_HAZARD";

/// Returns how long a write to these disks can take to land.
pub fn check_client_disks(
    device: &Path,
    address: IpAddr,
    disks: &[impl AsRef<Path>],
) -> io::Result<Duration> {
    let options = Options {
        device: device.to_owned(),
        server_addr: Some((address, 0).into()),
        named_disks: Some(disks.iter().map(|disk| disk.as_ref().to_owned()).collect()),
        accepted_hazards: accepted_hazards()?,
        ..super::default_options()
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
    names
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .map(parse_hazard)
        .collect()
}

fn parse_hazard(name: &str) -> io::Result<Hazard> {
    Hazard::from_str(name, false).map_err(|_| {
        let why = format!("{ACCEPT_VARIABLE}: found {name:?}, expected a name from docs/hazards.md");
        io::Error::new(io::ErrorKind::InvalidInput, why)
    })
}
