//! Has the platform save the writes that a promotion or corruption has lost, before a resync overwrites them (C21).
//!
//! When an operator promotes one replica, the other may hold acknowledged writes that exist nowhere else.
//! Its host accepts no resync until its keys are in a file.
//!
//! Nothing about the export is stored: after a crash, the two histories show again that it is due.

use ostrakon_core::{Duration, Instant};

use crate::io::{ExportName, Io, Output, Verification};
use crate::message::Ticket;

const RETRY_DELAY: Duration = Duration::from_secs(3);

/// A leader's latest verification, which decides whether its peer is exported. It may outlive its session and role.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verifier {
    Idle,
    Running(Ticket),
    Ended(Ticket, Verification),
}

#[derive(Debug, Default)]
pub(crate) struct Export {
    /// The export that a resync from the connected peer needs, and that has not been written.
    due: Option<ExportName>,
    running: Option<ExportName>,
    written: Option<ExportName>,
    /// Set from a failure until the export is written or no longer due.
    retry_at: Option<Instant>,
}

impl Export {
    pub(crate) fn poll(&mut self, now: Instant, io: &mut Io, needed: Option<ExportName>) {
        self.due = if needed == self.written { None } else { needed };
        match self.due {
            None => self.retry_at = None,
            Some(name) if self.running.is_none() && self.retry_at.is_none_or(|at| now >= at) => {
                self.running = Some(name);
                io.outputs.push_back(Output::Export(name));
            }
            Some(_) => {}
        }
    }

    pub(crate) fn handle_end(&mut self, now: Instant, is_written: bool) {
        let name = self.running.take();
        if is_written {
            self.written = name;
        } else {
            self.retry_at = Some(now + RETRY_DELAY);
        }
    }

    /// Whether the replica must stay as it is. A running export still reads it, even if it is no longer
    /// due.
    pub(crate) const fn blocks_resync(&self) -> bool {
        self.due.is_some() || self.running.is_some()
    }

    pub(crate) const fn has_failed(&self) -> bool {
        self.retry_at.is_some()
    }
}
