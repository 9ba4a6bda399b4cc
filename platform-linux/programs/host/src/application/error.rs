//! The errors of a connection.

use std::{fmt, io};

use ostrakon_core::durable::{Error, Problem};

/// Why a call has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum CallError {
    /// The request has failed.
    Request(Error),
    /// No response came in time, perhaps for this reason. The request may still be applied.
    TimedOut(Option<Problem>),
    /// The client was evicted or has lost its device, or this process's voter has stopped. What it held is
    /// reclaimed, and the request may have been applied. Open a new connection.
    Ended,
    /// A fenced client was evicted, and the request may have been applied. Stop writing, and
    /// `close` the connection before this host is fenced.
    Evicted,
    /// A write to a data disk has failed, and may still land. No request may free its blocks, so
    /// `close` the connection.
    WriteFailed,
    /// `close` could not flush this host's dirty pages in time.
    NotFlushed,
    /// This process is a forked child of the one that has opened the connection.
    Forked,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(error) => error.fmt(f),
            Self::TimedOut(Some(problem)) => write!(f, "timed out, because {problem}"),
            Self::TimedOut(None) => f.write_str("no leader has responded in time: see `ostrakon status`"),
            Self::Ended => f.write_str(
                "this client was evicted or has lost its device, or its voter has stopped, so it no longer \
                 holds any resources",
            ),
            Self::Evicted => f.write_str(
                "this client was evicted, because the leader could not reach it for its recovery time: stop \
                 writing and close the connection, or this host is fenced",
            ),
            Self::WriteFailed => f.write_str(
                "a write to a data disk has failed, and may still land: close the connection, and open a new one",
            ),
            Self::NotFlushed => f.write_str(
                "this host's dirty pages were not written in time, so it may be fenced: look for a hung disk or \
                 mount in `dmesg`",
            ),
            Self::Forked => {
                f.write_str("this connection belongs to the parent process: open a new one after the fork")
            }
        }
    }
}

impl std::error::Error for CallError {}

pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why.into())
}
