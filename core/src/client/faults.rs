//! Deduplicates the faults that a client meets while it reconnects, so that the platform gets each one
//! once rather than at every attempt.

use crate::format::wire::Status;
use crate::platform::event::Fault;
use crate::superblock::SuperError;

/// Failed handshakes before a fault is reported. A single one may only mean that the server has stopped.
const AUTH_FAILURES_MAX: u8 = 3;

/// The faults since the client started, or lost its server.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Faults {
    /// The superblock error that was reported last, until a read succeeds.
    error: Option<SuperError>,
    /// The refusal that was reported last.
    refusal: Option<Status>,
    /// Failed handshakes so far. Stays at the maximum once the fault was reported.
    auth_failures: u8,
}

impl Faults {
    pub(super) const NONE: Self = Self {
        error: None,
        refusal: None,
        auth_failures: 0,
    };

    /// The superblock could not be read. Returns the fault if it is new.
    pub(super) fn unreadable(&mut self, error: SuperError) -> Option<Fault> {
        if self.error.as_ref() == Some(&error) {
            return None;
        }
        self.error = Some(error);
        Some(Fault::Super(error))
    }

    /// The superblock was read, so the next error is new.
    pub(super) const fn readable(&mut self) {
        self.error = None;
    }

    /// A server refused the greeting. Returns the fault if it is new.
    pub(super) fn refused(&mut self, status: Status) -> Option<Fault> {
        (self.refusal.replace(status) != Some(status)).then_some(Fault::Refused(status))
    }

    /// A server failed to authenticate. Returns whether to report that now.
    pub(super) const fn auth_failed(&mut self, certain: bool) -> bool {
        if self.auth_failures == AUTH_FAILURES_MAX {
            return false;
        }
        self.auth_failures = if certain {
            AUTH_FAILURES_MAX
        } else {
            self.auth_failures + 1
        };
        self.auth_failures == AUTH_FAILURES_MAX
    }
}
