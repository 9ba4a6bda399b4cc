//! Reads and writes that tolerate a noisy bus. All other modules reach the chip through these.
//!
//! A read counts once its content proves it right, for example by a checksum, or once repeated reads agree.
//! A write counts once it has been read back.

use ostrakon_core::{DiskError, Duration, Instant};

use super::bus::{Bus, Chip, Direction};
use super::hash::hash;
use super::layout::LABEL_BYTES;
use crate::Clock;
use crate::retry::{Effect, Retry};

/// Any content counts after this many equal reads in a row.
const EQUAL_READS: u8 = 3;
/// A read fails if this many transfers bring no agreement.
const TRANSFERS_MAX: u8 = 64;
/// The chip refuses a write if this many attempts in a row leave the same wrong content.
const REFUSALS: u8 = 5;

/// Decides whether a read counts early, given its bytes and how often in a row they were read.
pub(super) type Proof<'a> = &'a (dyn Proves + Sync);

/// Has one method where `Fn` has three, which takes less code for each closure.
pub(super) trait Proves {
    fn holds(&self, bytes: &[u8], reads: u8) -> bool;
}

impl<F: Fn(&[u8], u8) -> bool> Proves for F {
    fn holds(&self, bytes: &[u8], reads: u8) -> bool {
        self(bytes, reads)
    }
}

/// Counts how often in a row the same content was seen.
#[derive(Clone, Copy)]
pub(super) struct Streak {
    hash: u32,
    length: u8,
}

impl Streak {
    pub(super) const NEW: Self = Self { hash: 0, length: 0 };

    /// Returns the streak's new length.
    pub(super) const fn extend(&mut self, hash: u32) -> u8 {
        let before = if hash == self.hash { self.length } else { 0 };
        self.hash = hash;
        self.length = before.saturating_add(1);
        self.length
    }
}

/// The deadline and the retry state that the transfers of one request, or of one chunk, share.
pub(super) struct Operation {
    deadline: Instant,
    retry: Retry,
    /// The read-backs that have not shown the current write.
    refusals: Streak,
}

impl Operation {
    pub(super) const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            retry: Retry::NEW,
            refusals: Streak::NEW,
        }
    }

    pub(super) fn time_left(&self, clock: &impl Clock) -> Result<Duration, DiskError> {
        match self.deadline.since(clock.now()) {
            time if time == Duration::ZERO || clock.has_failed() => Err(DiskError::TimedOut),
            time => Ok(time),
        }
    }

    /// Whether the chip responds to reads, but keeps refusing the write.
    pub(super) const fn is_refused(&self) -> bool {
        self.refusals.length >= REFUSALS
    }

    /// See [`Retry::pause_after`].
    pub(super) fn pause_after(
        &mut self,
        error: DiskError,
        effect: Effect,
        time_left: Duration,
    ) -> Result<Duration, DiskError> {
        self.retry.pause_after(error, effect, time_left)
    }

    /// Returns `error` unless a retry is due at once. Only the event loop can pause.
    fn retry_at_once(
        &mut self,
        error: DiskError,
        effect: Effect,
        time_left: Duration,
    ) -> Result<(), DiskError> {
        match self.pause_after(error, effect, time_left) {
            Ok(Duration::ZERO) => Ok(()),
            _ => Err(error),
        }
    }
}

/// The progress of one read.
struct Agreement {
    streak: Streak,
    /// What the next transfer reads: `None` for the requested bytes, or else the index of a label.
    ///
    /// The reads of a dead bus agree too. The area's two labels have known content, so reading one in
    /// between tests the bus.
    label: Option<usize>,
}

impl<M: Bus> Chip<'_, M> {
    /// Reads into the start of the buffer, until `proof` holds or the reads agree.
    pub(super) fn read(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        offset: u32,
        length: usize,
        proof: Proof<'_>,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let mut agreement = Agreement {
                streak: Streak::NEW,
                label: None,
            };
            for _ in 0..TRANSFERS_MAX {
                let limit = operation.time_left(clock)?;
                let (at, bytes) = match agreement.label {
                    Some(index) => (self.area.label_offsets()[index % 2], LABEL_BYTES),
                    None => (offset, length),
                };
                let result = self.transfer(Direction::Read, at, bytes, limit).await;
                match result.and_then(|()| self.evaluate(&mut agreement, length, proof)) {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) => {
                        if operation.retry_at_once(error, Effect::Harmless, limit).is_ok() {
                            continue;
                        }

                        // A dead bus is not write protection. A timeout proves nothing, because the retries
                        // of a refused write end with one too.
                        if error != DiskError::TimedOut {
                            operation.refusals.length = 0;
                        }
                        return Err(error);
                    }
                }
            }
            Err(DiskError::Failed)
        }
    }

    /// Returns whether the transfer in the buffer completes a read. Fails if the bus is dead.
    fn evaluate(
        &self,
        agreement: &mut Agreement,
        length: usize,
        proof: Proof<'_>,
    ) -> Result<bool, DiskError> {
        // `label` says what this transfer has read. `take` clears it, so the next transfer reads the
        // requested bytes unless an arm sets it again. The order of the arms matters.
        match agreement.label.take() {
            // A label is intact, so the bus works.
            Some(_) if self.area.has_label(self.buffer) => {}
            // The first label may just be damaged. The bus counts as dead only if the second fails too.
            Some(0) => agreement.label = Some(1),
            Some(_) => {
                agreement.streak = Streak::NEW;
                return Err(DiskError::Failed);
            }
            // The requested bytes prove themselves in one read. Otherwise, the last arm counts equal reads.
            None if proof.holds(self.received(length), 1) => return Ok(true),
            None => {
                let bytes = self.received(length);
                let reads = agreement.streak.extend(hash(bytes));
                // A bus that alternates between dead and working must not pass with a single check.
                agreement.label = self.is_formatted.then_some(0);
                return Ok(reads >= EQUAL_READS || proof.holds(bytes, reads));
            }
        }
        Ok(false)
    }

    /// Whether the chip holds anything but `bytes`. Its content is then in the buffer.
    pub(super) fn differs(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        offset: u32,
        bytes: &[u8],
    ) -> impl Future<Output = Result<bool, DiskError>> {
        async move {
            self.read(clock, operation, offset, bytes.len(), &|found: &[u8], _| {
                found == bytes
            })
            .await?;
            Ok(self.received(bytes.len()) != bytes)
        }
    }

    /// Writes `bytes`, and reads them back, because SPI reports no error for a missing or protected chip.
    /// A write that the chip ignores is a medium error. `effect` says whether the write may be repeated: the
    /// driver transfers nothing after it returns, so no earlier attempt can land.
    pub(super) fn write(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        offset: u32,
        bytes: &[u8],
        effect: Effect,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            // A dead bus could read uniform bytes back without having written them.
            let proof: Proof<'_> = &|found: &[u8], _| found == bytes && !is_dead_bus_pattern(bytes);
            loop {
                let limit = operation.time_left(clock)?;
                self.buffer[..bytes.len()].copy_from_slice(bytes);
                let result = self.transfer(Direction::Write, offset, bytes.len(), limit).await;

                // Even a failed write may have landed. A retry could then tear what the peer has already
                // read.
                self.read(clock, operation, offset, bytes.len(), proof).await?;
                let found = self.received(bytes.len());
                if found == bytes {
                    operation.refusals = Streak::NEW;
                    return Ok(());
                }

                operation.refusals.extend(hash(found));
                // Noise can spoil one attempt. Only repeated refusals count as a medium error.
                let error = match result {
                    Ok(()) | Err(DiskError::Medium) if operation.is_refused() => DiskError::Medium,
                    Ok(()) | Err(DiskError::Medium) => DiskError::Failed,
                    Err(error) => error,
                };
                operation.retry_at_once(error, effect, limit)?;
            }
        }
    }
}

fn is_dead_bus_pattern(bytes: &[u8]) -> bool {
    bytes
        .iter()
        .all(|&byte| matches!(byte, 0 | 0xff | super::bus::UNREAD))
}
