//! Compares snapshots of this host's IP addresses, so that the clean-stop check can find one that the
//! program has added and not removed. A *note* is a snapshot saved to a file, in case the node is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::address::HostAddress;
use crate::inspect;
use crate::netlink::Link;

static OWN: OnceLock<IpAddr> = OnceLock::new();

/// Exempts the voter's own address, which may disappear and return with its link while a program runs.
pub fn exempt_own_address(ip: IpAddr) {
    OWN.get_or_init(|| ip.to_canonical());
}

/// Interfaces and addresses of this host, to compare two moments.
#[derive(Debug)]
pub struct Addresses {
    interfaces: BTreeSet<u32>,
    /// Each address of each interface, and whether it counts as left behind if it was added.
    addresses: BTreeMap<(u32, IpAddr), bool>,
}

impl Addresses {
    pub fn now() -> io::Result<Self> {
        let interfaces = Link::all()?.iter().map(|link| link.index).collect();
        let entry = |address: &HostAddress| ((address.interface, address.ip), can_be_leftover(address));
        let addresses = HostAddress::all()?.iter().map(entry).collect();
        Ok(Self {
            interfaces,
            addresses,
        })
    }

    /// Addresses that were added since `before`. Addresses on new interfaces do not count, because
    /// containers and virtual machines make such interfaces at any time.
    pub(crate) fn added_since(&self, before: &Self) -> Vec<IpAddr> {
        let added = |address: &&(u32, IpAddr)| {
            before.interfaces.contains(&address.0) && !before.addresses.contains_key(address)
        };
        let counting = self
            .addresses
            .iter()
            .filter_map(|(address, counts)| counts.then_some(address));
        counting.filter(added).map(|&(_, address)| address).collect()
    }

    /// Serializes this snapshot for [`added_since_note`].
    pub(crate) fn to_note(&self) -> String {
        let noted = (&self.interfaces, self.addresses.iter().collect::<Vec<_>>());
        serde_json::to_string(&noted).expect("a note has only text and numbers")
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.addresses.keys().any(|&(_, found)| found == address)
    }
}

/// The addresses that this host had before a program started.
pub enum AddressesBefore {
    Known(Addresses),
    /// The note of a dead node. If the file is missing, its program has added no address.
    Noted(PathBuf),
}

impl AddressesBefore {
    /// An address that was added since.
    pub(super) fn added(&self) -> io::Result<Option<IpAddr>> {
        match self {
            Self::Known(before) => Ok(Addresses::now()?.added_since(before).first().copied()),
            Self::Noted(note) => added_since_note(note),
        }
    }
}

/// An address added since a dead node wrote this note, which it did before it started its program.
///
/// # Errors
/// If the note or the addresses cannot be read.
fn added_since_note(note: &Path) -> io::Result<Option<IpAddr>> {
    let text = match inspect::read(note) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    // A node that died while writing the note never started its program.
    let Ok((interfaces, addresses)) = serde_json::from_slice::<(_, Vec<_>)>(&text) else {
        return Ok(None);
    };

    let before = Addresses {
        interfaces,
        addresses: addresses.into_iter().collect(),
    };
    Ok(Addresses::now()?.added_since(&before).pop())
}

/// Only permanent, global addresses can count as left behind. Addresses from router advertisements
/// do not count, because any host of the network can send these.
fn can_be_leftover(address: &HostAddress) -> bool {
    address.is_permanent()
        && address.is_global()
        && !address.is_advertised()
        && OWN.get() != Some(&address.ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_added_ip_addresses() {
        let now = Addresses::now().unwrap();
        assert!(!now.interfaces.is_empty());
        assert_eq!(now.added_since(&now).pop(), None);
        let added = IpAddr::from([10, 9, 8, 7]);
        let with = |interface, counts| Addresses {
            interfaces: now.interfaces.clone(),
            addresses: [((interface, added), counts)].into(),
        };
        let known = *now.interfaces.first().unwrap();
        assert_eq!(with(known, true).added_since(&now).pop(), Some(added));
        assert_eq!(with(known, false).added_since(&now).pop(), None, "it expires");
        assert_eq!(
            with(u32::MAX, true).added_since(&now).pop(),
            None,
            "a container's"
        );
        let renewed = with(known, true).added_since(&with(known, false)).pop();
        assert_eq!(renewed, None, "it was there, and does not expire any more");
    }
}
