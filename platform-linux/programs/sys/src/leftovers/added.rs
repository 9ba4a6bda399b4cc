//! Records the filesystem mounts and IP addresses that appear while --on-elected runs, so that a clean
//! stop can verify that --on-deposed has removed them. They are also saved to a file (a *note*), in case
//! this node is killed.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::addresses::Addresses;
use crate::devices::{self, Device};
use crate::runtime::write_note;
use crate::{inspect, mounted};

/// What appeared while an --on-elected command ran. The kernel does not tell who added it.
#[derive(Debug, Default)]
pub struct Added {
    pub(super) devices: BTreeSet<Device>,
    addresses: BTreeSet<IpAddr>,
}

impl Added {
    /// Runs an --on-elected command, and returns its error. Records what it has added, even if it failed,
    /// and saves that next to the marker file `hooked` for later nodes.
    pub fn watch(
        &mut self,
        hooked: Option<&Path>,
        command: impl FnOnce() -> Option<String>,
    ) -> Option<String> {
        self.run_and_record(hooked, command)
            .unwrap_or_else(|error| Some(format!("cannot record its mounts and addresses: {error}")))
    }

    /// Returns the command's error, and fails if its effects cannot be recorded.
    fn run_and_record(
        &mut self,
        hooked: Option<&Path>,
        command: impl FnOnce() -> Option<String>,
    ) -> io::Result<Option<String>> {
        let devices = mounted::mounted_here();
        let addresses = Addresses::now()?;
        let error = command();

        self.devices.extend(&mounted::mounted_here() - &devices);
        self.addresses.extend(Addresses::now()?.added_since(&addresses));
        if let Some(hooked) = hooked {
            self.write(hooked)?;
        }
        Ok(error)
    }

    pub(super) fn note(hooked: &Path) -> PathBuf {
        hooked.with_extension("added")
    }

    fn write(&self, hooked: &Path) -> io::Result<()> {
        let devices = self
            .devices
            .iter()
            .map(|(major, minor)| format!("{major}:{minor}\n"));
        let addresses = self.addresses.iter().map(|address| format!("{address}\n"));
        write_note(&Self::note(hooked), &devices.chain(addresses).collect::<String>())
    }

    /// Reads what a dead node has saved. Empty if it died while the command ran.
    pub(crate) fn read(hooked: &Path) -> Self {
        let note = inspect::read_to_string(Self::note(hooked)).unwrap_or_default();
        Self {
            devices: note.lines().filter_map(devices::number).collect(),
            addresses: note.lines().filter_map(|line| line.parse().ok()).collect(),
        }
    }

    /// Describes one of the addresses that this host may still have.
    pub(super) fn address_left(&self) -> Option<String> {
        self.addresses.iter().find_map(|&address| match Addresses::now() {
            Ok(now) => now
                .contains(address)
                .then(|| format!("address {address} is still assigned")),
            Err(error) => Some(format!("address {address} may still be assigned: {error}")),
        })
    }
}
