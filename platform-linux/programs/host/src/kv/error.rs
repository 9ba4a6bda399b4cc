//! The store client's error type, with the messages that `ostrakon kv` prints.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ostrakon_core::store::Failure;
use ostrakon_offline::OfflineError;

use super::UNFINISHED_IMPORT;

/// Why a connection or a request has failed.
///
/// After `NoServer`, `NoRoom`, `Evicted` and `Closed` the connection has ended. An unacknowledged request
/// may or may not have been applied.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The volume cannot be opened.
    Volume(Arc<OfflineError>),
    /// An operating system error, as a message.
    System(String),
    /// The store has rejected the request, or cannot execute it.
    Store(Failure),
    /// Timeout: no leader was reachable, or none responded, for this long.
    NoServer(Duration),
    /// The leader has evicted this client, because it was unreachable for too long.
    Evicted,
    /// The connection was closed.
    Closed,
    /// The response does not match the request.
    BadAnswer,
    /// Out of space: no leader can write, because the image is sparse and its filesystem is full.
    #[doc(alias = "ENOSPC")]
    NoRoom,
    /// An import into the store is running or was interrupted, so the leader has refused the request.
    UnfinishedImport,
}

impl Error {
    pub(super) fn system(error: impl fmt::Display) -> Self {
        Self::System(error.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNKNOWN: &str = "if the request was a write, it may or may not have been applied";
        match self {
            Self::Volume(error) => write!(f, "{error}"),
            Self::System(message) => f.write_str(message),
            Self::Store(Failure::Stuck { block, .. }) if *block != Failure::NO_FREE_PAGE => write!(
                f,
                "block {block} is corrupt, so the store cannot continue. Run `ostrakon kv verify DEVICE`, \
                 which shows how to repair it, and which keys that would lose"
            ),
            Self::Store(failure) => write!(f, "{failure}"),
            Self::NoServer(time) => write!(
                f,
                "no leader has responded for {} ms; {UNKNOWN}. See `ostrakon status`",
                time.as_millis()
            ),
            Self::Evicted => write!(
                f,
                "the leader evicted this client, because it was unreachable for too long; {UNKNOWN}"
            ),
            Self::NoRoom => write!(
                f,
                "the image's filesystem is full, so no leader can write; {UNKNOWN}. Free some space, and \
                 preallocate the whole image with `fallocate`"
            ),
            Self::UnfinishedImport => f.write_str(UNFINISHED_IMPORT),
            Self::Closed => write!(f, "the connection was closed; {UNKNOWN}"),
            Self::BadAnswer => f.write_str("the leader's response does not match the request"),
        }
    }
}

impl std::error::Error for Error {}
