//! Fencing for the image's `Board`: sends each request to the power switch on the serial control line,
//! and tracks it until a result arrives or it times out.

use heapless::Vec;
use ostrakon_core::bounds::LOG_ENTRIES_MAX;
use ostrakon_core::{Ballot, BootId, Duration, FenceOutcome, FenceRequest, HostId, Instant};

use crate::control::Control;
use crate::log::{info, warning};

/// Maximum number of pending fences: one per election log entry.
const PENDING_MAX: usize = LOG_ENTRIES_MAX;

struct Pending {
    /// The former leader that is being fenced.
    victim: Ballot,
    deadline: Instant,
}

/// The pending fence requests.
pub(crate) struct Fencer {
    host: HostId,
    boot: BootId,
    limit: Duration,
    pending: Vec<Pending, PENDING_MAX>,
}

impl Fencer {
    /// A fencer for this machine and boot. Requests time out after `limit`.
    pub(crate) const fn new(host: HostId, boot: BootId, limit: Duration) -> Self {
        Self {
            host,
            boot,
            limit,
            pending: Vec::new(),
        }
    }

    /// Starts a fence. Returns its outcome if that is known at once.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        request: &FenceRequest,
        control: &mut Control,
    ) -> Option<FenceOutcome> {
        let victim = &request.victim;
        // The victim is an earlier boot of this machine. QEMU completes all disk requests before a
        // reset.
        let is_earlier_boot =
            self.host != HostId(0) && victim.host == self.host && victim.boot.differs_from(&self.boot);
        if is_earlier_boot {
            info!("fence: {} was an earlier boot of this machine", victim.ballot);
            return Some(FenceOutcome::Drained);
        }

        self.pending.retain(|pending| pending.victim != victim.ballot);
        let pending = Pending {
            victim: victim.ballot,
            deadline: now + self.limit,
        };
        if self.pending.push(pending).is_err() {
            return Some(FenceOutcome::Failed);
        }

        control.write_line(format_args!(
            "fence {} {} {} {}",
            victim.ballot.term, victim.ballot.rid, victim.addr, request.attempt
        ));
        None
    }

    /// Removes a fence whose result has arrived. Returns whether it was pending.
    pub(crate) fn complete(&mut self, victim: Ballot) -> bool {
        let position = self.pending.iter().position(|pending| pending.victim == victim);
        if position.is_none() {
            warning!("fence: unexpected response for {}", victim);
        }
        position.map(|index| self.pending.swap_remove(index)).is_some()
    }

    /// Removes a fence that has timed out, and returns its victim.
    pub(crate) fn next_timed_out(&mut self, now: Instant) -> Option<Ballot> {
        let late = self.pending.iter().position(|pending| now >= pending.deadline)?;
        Some(self.pending.swap_remove(late).victim)
    }

    /// When the next fence times out.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.pending.iter().map(|pending| pending.deadline).min()
    }
}
