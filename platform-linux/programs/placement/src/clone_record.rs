//! Why a voter treats its disk as a clone, and what the operator can do about it.

use std::fmt;
use std::net::SocketAddr;

use ostrakon_host::Part;
use ostrakon_offline::Volume;
use ostrakon_sys::problem::Problem;
use serde::{Deserialize, Serialize};

use super::StateDir;
use super::roster::rival;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CloneRecord {
    /// The disk does not show the leader at this address, which may serve another volume.
    Unidentified(SocketAddr),
    /// Either of the others: a release before 0.8.0 recorded no cause, or core has not decided yet.
    Unexplained,
    /// The disk lacks a write of this volume's leader.
    Proven,
}

impl CloneRecord {
    /// The gravest record of this host's voters, or else what a starting voter would record. Blocks for up
    /// to a few seconds.
    pub fn find(volume: &Volume) -> Option<Self> {
        if volume.mirror().is_some() {
            return None;
        }
        (StateDir::all(volume.state().volume)
            .filter_map(|state_dir| state_dir.clone_record())
            .max())
        .or_else(|| rival(volume.device().path(), None).map(Self::Unidentified))
    }

    pub(super) const fn leader(self) -> Option<SocketAddr> {
        match self {
            Self::Unidentified(addr) => Some(addr),
            Self::Unexplained | Self::Proven => None,
        }
    }
}

impl fmt::Display for CloneRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem().fmt(f)
    }
}

impl CloneRecord {
    pub fn problem(self) -> Problem {
        let (place, flag) = match self {
            Self::Proven => return Part::copied_disk(),
            Self::Unidentified(addr) => (format!(" at {addr}"), ""),
            Self::Unexplained => (String::new(), " --accept-loss"),
        };
        Problem::new(
            format!(
                "this host does not lead, because it found a leader{place} that its disk does not show: \
                 either the disk is an outdated clone, or that leader serves another volume"
            ),
            format!(
                "Compare the volume IDs as in docs/runbooks/lost-disk.md#a-copied-disk, because trusting a \
                 clone causes split brain. If the IDs are equal, attach the leader's disk. If they differ, run \
                 `ostrakon trust-disk NAME{flag}` on this host"
            ),
        )
    }
}
