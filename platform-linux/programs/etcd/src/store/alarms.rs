//! etcd's NOSPACE and CORRUPT alarms, for the `Maintenance` service and the health probes. They are not
//! stored: each gateway derives them from its own failed requests and the leader's status.

use std::fmt::Display;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ostrakon_cli::front::{log, warn};
use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_host::kv::{StoreStatus, Usage};

use crate::proto::AlarmType;

/// The free space that the store requires for the smallest put.
const PUT_SPACE_BYTES: u64 = 2 * BLOCK_BYTES as u64;

#[derive(Debug, Default)]
pub(crate) struct Alarms(Mutex<Causes>);

#[derive(Debug, Default)]
struct Causes {
    has_seen_corruption: bool,
    /// The corrupt block that the leader reports. It raises the alarm only once, so that it can be disarmed.
    corrupt_block: Option<BlockNo>,
    /// This gateway's last request that was rejected for lack of space.
    refusal: Option<Refusal>,
    /// The leader rejected the most recent put, from whichever client.
    has_leader_refused: bool,
    is_out_of_space: bool,
}

#[derive(Clone, Copy, Debug)]
struct Refusal {
    request_bytes: u64,
    free_bytes: u64,
}

const fn free_bytes(usage: Usage) -> u64 {
    usage.used_bytes_max.saturating_sub(usage.used_bytes)
}

impl Causes {
    const fn is_full(&self) -> bool {
        self.refusal.is_some() || self.has_leader_refused || self.is_out_of_space
    }
}

impl Alarms {
    fn causes(&self) -> MutexGuard<'_, Causes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_corruption(&self, what: impl Display) {
        if !std::mem::replace(&mut self.causes().has_seen_corruption, true) {
            warn(format_args!("alarm CORRUPT: {what}"));
        }
    }

    fn clear_corruption(&self) {
        let mut causes = self.causes();
        causes.corrupt_block = None;
        if std::mem::take(&mut causes.has_seen_corruption) {
            log("alarm CORRUPT is cleared");
        }
    }

    fn update_space_alarm(&self, change: impl FnOnce(&mut Causes)) {
        let mut causes = self.causes();
        let was_full = causes.is_full();
        change(&mut causes);

        match (was_full, causes.is_full()) {
            (false, true) => warn(
                "alarm NOSPACE: the store is full, and refuses puts. Delete keys, or expand the store with \
                 `ostrakon grow`",
            ),
            (true, false) => log("alarm NOSPACE is cleared"),
            _ => {}
        }
    }

    /// The alarm lasts until free space exceeds both its current value and this request's size.
    pub(super) fn note_refusal(&self, request_bytes: usize, usage: Usage) {
        let refusal = Refusal {
            request_bytes: request_bytes as u64,
            free_bytes: free_bytes(usage),
        };
        self.update_space_alarm(|causes| causes.refusal = Some(refusal));
    }

    pub(super) fn note_usage(&self, usage: Usage) {
        let free_bytes = free_bytes(usage);
        self.update_space_alarm(|causes| {
            causes.is_out_of_space = free_bytes < PUT_SPACE_BYTES;
            causes
                .refusal
                .take_if(|refusal| free_bytes > refusal.free_bytes.max(refusal.request_bytes));
        });
    }

    /// A successful put of at least the rejected size clears the rejection too. Usage may not show the
    /// space yet, because the store frees compacted history lazily.
    pub(super) fn note_put(&self, request_bytes: usize) {
        self.update_space_alarm(|causes| {
            causes
                .refusal
                .take_if(|refusal| request_bytes as u64 >= refusal.request_bytes);
        });
    }

    pub(super) fn note_status(&self, status: StoreStatus) {
        self.update_space_alarm(|causes| causes.has_leader_refused = status.is_full);

        // The leader remembers a corrupt page until it reads it intact or frees it, and a stuck one gives no status.
        let Some(block) = status.damaged else {
            return self.clear_corruption();
        };
        if self.causes().corrupt_block.replace(block) != Some(block) {
            self.note_corruption(format_args!(
                "block {block} of the store is corrupt. Run `ostrakon kv verify DEVICE`, which shows how to repair \
                 it, and which keys that would lose"
            ));
        }
    }

    pub(crate) fn raised(&self) -> Vec<AlarmType> {
        let causes = self.causes();
        let corrupt = causes.has_seen_corruption.then_some(AlarmType::Corrupt);
        corrupt
            .into_iter()
            .chain(causes.is_full().then_some(AlarmType::NoSpace))
            .collect()
    }

    /// Returns whether the alarm was raised. A store that is still full raises it again.
    pub(crate) fn disarm(&self, alarm: AlarmType) -> bool {
        let was_raised = self.raised().contains(&alarm);
        match alarm {
            AlarmType::None => {}
            AlarmType::NoSpace => self.update_space_alarm(|causes| causes.refusal = None),
            AlarmType::Corrupt => self.causes().has_seen_corruption = false,
        }
        was_raised
    }
}
