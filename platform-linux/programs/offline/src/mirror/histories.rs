//! Reads what a replica contains, its [history](ostrakon_mirror::history::History), and what both hosts have
//! published on the witness. Nothing here writes.
//!
//! Commands and clients use this to tell which replica is up to date, whether the two have diverged (split
//! brain), and whether the other voter still runs.
//!
//! The *witness* is a third device that both hosts reach. A *label* is the block that marks a device as a
//! replica or a witness. C10, C14 and C17 are rules in `docs/internals/two-copies.md`.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{BlockNo, Term};
use ostrakon_linux_shim::disk::DeviceFile;
use ostrakon_mirror::blocks::{
    LABELS, Label, ReplicaHistories, WitnessView, history_blocks, identify, seat_history_block,
    status_record_block,
};
use ostrakon_mirror::history::{LogTracker, Position};
use ostrakon_mirror::rules::Standing;

use super::make::new_id;
use super::{codec, read};
use crate::{Volume, checksum};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// What the witness has shown of a voter for a while.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Heartbeat {
    Seen,
    Absent,
    /// The witness has become unreadable.
    Unknown,
}

/// What a device shows of a competing history: split brain, or an operator's forced failover (a *promotion*).
#[derive(Clone, Copy, Debug, Default)]
pub struct Rivalry {
    pub is_witness: bool,
    pub is_split: bool,
    /// See [`WitnessView::pending_promotion`].
    pub promotion: Option<Term>,
}

impl Rivalry {
    /// Uses a single read, because a client calls this during a failover.
    pub fn of(device: &DeviceFile) -> Self {
        let first = LABELS[0];
        let Ok(bytes) = read(device, first, seat_history_block(SeatNumber::Two).0 + 1 - first.0) else {
            return Self::default();
        };

        let block = |at: BlockNo| &bytes[(at.0 - first.0) as usize * BLOCK_BYTES..][..BLOCK_BYTES];
        // The read covers only the first copy of the label, so the second is passed as empty.
        match identify([block(first), &[]], checksum) {
            Some((identity, Label::Witness(_))) => {
                let view = codec(identity).read_witness(block);
                Self {
                    is_witness: true,
                    is_split: view.shows_split_brain(),
                    promotion: view.pending_promotion(),
                }
            }
            Some((_, Label::Copy(label))) => Self {
                is_split: label.has_diverged,
                ..Self::default()
            },
            None => Self::default(),
        }
    }
}

impl Volume {
    /// The end of the store's log on this device.
    #[doc(hidden)]
    pub fn log_position(&self) -> Position {
        let block = |at: u64| {
            let at = BlockNo(self.state().geometry.reserved.0 + at);
            // An unreadable block is passed on as empty, so the scan cannot fail.
            Ok::<Vec<u8>, Infallible>(read(self.device(), at, 1).unwrap_or_default())
        };
        let Ok(log) = LogTracker::scan(self.state(), checksum, block);
        log.position
    }

    /// A replica's histories as of its label. Any other device has none.
    fn recorded_histories(&self) -> ReplicaHistories {
        let (Some((identity, _)), Some(label)) = (self.mirror(), self.replica_label()) else {
            return ReplicaHistories::default();
        };
        let [first, second] =
            history_blocks(label.seq).map(|at| read(self.device(), at, 1).unwrap_or_default());
        codec(identity).read_replica_histories(&label, [&first, &second], new_id())
    }

    fn is_marked_current(&self) -> bool {
        self.replica_label()
            .is_some_and(|label| label.head.standing != Standing::Behind)
    }

    /// Whether the log ends before a record that the label lists as committed. The replica is then out of date,
    /// although no voter has marked it yet (C10).
    pub(crate) fn has_lost_writes(&self) -> bool {
        let own = self.recorded_histories().own;
        self.is_marked_current() && own.is_some_and(|own| self.log_position().falls_short_of(own.position))
    }

    /// A replica's histories, with its current position. Any other device has none.
    #[doc(hidden)]
    pub fn histories(&self) -> ReplicaHistories {
        let mut histories = self.recorded_histories();
        // The recorded position dates from the last label write, so the store's log has the current one
        // (C10). But the log of an out-of-date replica may hold blocks of an unfinished resync.
        if let Some(own) = &mut histories.own
            && self.is_marked_current()
        {
            own.end_at(self.log_position().or_recorded(own.position));
        }
        histories
    }

    /// `None` unless this is a witness, and can be read.
    #[doc(hidden)]
    pub fn witness_view(&self) -> Option<WitnessView> {
        let (identity, _) = self.mirror()?;
        if !self.is_witness() {
            return None;
        }

        let first = status_record_block(SeatNumber::One);
        let last = seat_history_block(SeatNumber::Two);
        let bytes = read(self.device(), first, last.0 + 1 - first.0).ok()?;
        let block = |at: BlockNo| &bytes[(at.0 - first.0) as usize * BLOCK_BYTES..][..BLOCK_BYTES];
        Some(codec(identity).read_witness(block))
    }

    /// Whether this device shows that the replicas have diverged (C14).
    #[doc(hidden)]
    pub fn shows_split_brain(&self) -> bool {
        self.replica_label().is_some_and(|label| label.has_diverged)
            || self.witness_view().is_some_and(|view| view.shows_split_brain())
    }

    /// Watches this witness for up to `time`, for a write of the voter of `seat` since `before`.
    #[doc(hidden)]
    pub fn await_heartbeat(&self, before: &WitnessView, seat: SeatNumber, time: Duration) -> Heartbeat {
        let until = Instant::now() + time;
        loop {
            // The clock is read before the witness. So `Absent` rests on a read that began after the full
            // time, even if this process was paused in between (C17).
            let is_last = Instant::now() >= until;
            match self.witness_view() {
                Some(view) if view.has_acted_since(before, seat) => return Heartbeat::Seen,
                Some(_) if is_last => return Heartbeat::Absent,
                None if is_last => return Heartbeat::Unknown,
                _ => std::thread::sleep(WATCH_INTERVAL),
            }
        }
    }
}
