//! Whether the store has an unfinished import. Its mark is a private value, which only a client of the store
//! can read.

use std::path::Path;
use std::time::Duration;

use ostrakon_host::kv::{Connection, UNFINISHED_IMPORT};
use ostrakon_placement::ClusterView;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq)]
pub(super) enum Import {
    None,
    Unfinished,
    /// The store has not responded, for this reason.
    Unknown(String),
}

impl Import {
    /// Asks only a store that serves. Any other has its own finding.
    pub(super) fn query(device: &Path, view: &ClusterView<'_>) -> Self {
        let leader = view.leader().and_then(|host| host.voter);
        let serves = leader.is_some_and(|voter| voter.store.is_some() && voter.write_failure.is_none());
        if !serves || view.is_leader_stopping() {
            return Self::None;
        }

        match Connection::open_with_timeout(device, TIMEOUT).and_then(|store| store.import_mark()) {
            Ok(mark) if mark.is_empty() => Self::None,
            Ok(_) => Self::Unfinished,
            Err(error) => Self::Unknown(error.to_string()),
        }
    }

    pub(super) fn advice(&self) -> Option<String> {
        match self {
            Self::None => None,
            Self::Unfinished => Some(UNFINISHED_IMPORT.to_owned()),
            Self::Unknown(why) => Some(format!("a read from the store has failed: {why}")),
        }
    }
}
