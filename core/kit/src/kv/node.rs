//! The blocking key-value API. `Node` pairs the `Engine` state machine with a `Kit`, and each call polls
//! the engine until its result is ready. `handle.rs` has the async equivalent.

use core::ops::ControlFlow;

use ostrakon_core::store::{Block, LOG_BLOCKS_MIN, Maintenance, SeatSlot};
use ostrakon_core::{Config, Duration, FenceParam, Unmounted};

use super::engine::Engine;
use super::engine::servicing::Procedure;
use super::job::Progress;
use super::jobs::{CALL, Call, Jobs};
use super::memory::Parts;
use super::pool::Pool;
use super::results::{ValueBuffer, damage_visitor, entry_visitor, usage_visitor};
use super::update::{PutIfChanged, Transaction};
use super::{Change, Damage, Error, Options, PairState, Step, Usage};
use crate::{Board, Clock, Disk, Kit, Network};

/// One controller of a pair: a voter that serves the store while it leads, and a client of the store.
///
/// Each call runs the node until the response arrives, and idles in [`Board::sleep`]. Between calls,
/// keep the node running with [`wait`](Self::wait) or [`poll`](Self::poll). Reads are linearizable.
/// A write that returns `Ok` is durable, and was applied exactly once. [`Error`] lists the failures.
///
/// # Disks that a node refuses
///
/// | the disk | calls fail with |
/// |---|---|
/// | Has a volume that needs more memory, or is not for a pair | `VolumeMismatch` |
/// | Has a volume without a store | `VolumeMismatch` for reads, and `OutcomeUnknown` for writes |
/// | Has other data, or no valid superblock | `Volume(Foreign)` or `Volume(Corrupt)` |
/// | Is of a newer release, or is a Linux replica | `Volume(Version)` or `StoreFormat` |
/// | Cannot be read, or the driver leaves part of the buffer unfilled | `Volume(Unreadable)` |
/// | Reads as blank, but does not return what the node writes | `Volume(Unwritable)` |
///
/// The node leaves such a disk's data alone, except that it may have written one block, by which the two
/// controllers agree on who formats. No volume uses that block.
pub struct Node<C, D, B, N> {
    pub(super) engine: &'static mut Engine,
    #[cfg(feature = "async-link")]
    pub(super) shared: &'static mut core::mem::MaybeUninit<super::handle::SharedEngine>,
    pub(super) kit: Kit<C, D, B, N>,
}

/// Identifies a watch on a [`Node`]. The watch lasts until [`Node::unwatch`].
#[derive(Debug)]
#[must_use]
pub struct Watch(pub(super) usize);

impl<C: Clock, D: Disk, B: Board, N: Network> Node<C, D, B, N> {
    /// Creates a node in a `&'static mut` [`Memory`](super::Memory). This does no I/O: the node opens the
    /// volume, or formats a blank disk, once it runs.
    ///
    /// # Errors
    /// If the disk is too small, the fence parameter is all zeros, or the kit's startup checks fail.
    pub fn new(kit: Kit<C, D, B, N>, memory: impl Into<Parts>, options: Options) -> Result<Self, Error> {
        Self::with_config(kit, memory, options, |_| ())
    }

    /// Like [`new`](Self::new). `adjust` may change the voter's configuration, such as its timeouts.
    pub fn with_config(
        mut kit: Kit<C, D, B, N>,
        memory: impl Into<Parts>,
        options: Options,
        adjust: impl FnOnce(&mut Config),
    ) -> Result<Self, Error> {
        let Parts {
            sizes,
            fixed,
            frames,
            calls,
            bytes,
        } = memory.into();

        if kit
            .disk
            .capacity_blocks()
            .is_some_and(|blocks| blocks < sizes.plan.geometry().total_blocks())
        {
            return Err(Error::DiskTooSmall);
        }
        // Without a fence parameter, the kit cannot distinguish its own earlier boot from its peer.
        if crate::kit::is_empty(&kit.board.fence_param()) {
            return Err(crate::Error::FenceParam.into());
        }

        let (config, seed, ()) = kit.prepare_mount(Some(options.server_addr), adjust)?;
        // This repeats the sum in `Sizes::new`: the cache and log blocks, two page maps and one request.
        // The remaining bytes are the buffers of the call and the watches.
        let store_bytes = (sizes.pages + LOG_BLOCKS_MIN) * size_of::<Block>()
            + 2 * sizes.layout.map_bytes()
            + sizes.layout.request_bytes();
        let (store, bytes) = bytes.split_at_mut(store_bytes);
        let areas = Pool::new(store, frames, calls, fixed.seats.write([SeatSlot::EMPTY; _]));
        let jobs = Jobs::new(bytes, sizes.job_bytes, sizes.value_bytes);

        let places = (&mut fixed.engine, &mut fixed.mount);
        Ok(Self {
            engine: Engine::new_in(places, options, sizes, config, &seed, areas, jobs),
            #[cfg(feature = "async-link")]
            shared: &mut fixed.shared,
            kit,
        })
    }

    /// Reads the value of a key into `buffer`. `None` if the key does not exist.
    pub fn get<'a>(&mut self, key: &[u8], buffer: &'a mut [u8]) -> Result<Option<&'a [u8]>, Error> {
        let mut found = ValueBuffer::new(buffer);
        self.call(&Call::Get(key), &mut entry_visitor(|_, value| found.set(value)))?;
        found.finish()
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.write(&Call::Put(key, value)).map(drop)
    }

    /// Compares the key's value, and then makes a [`put`](Self::put) if it differs. Returns whether it did.
    /// An unchanged value causes no disk write and no watch event.
    pub fn put_if_changed(&mut self, key: &[u8], value: &[u8]) -> Result<bool, Error> {
        self.write(&Call::Update(&PutIfChanged(key, value)))
    }

    /// If all conditions among `steps` hold, applies all writes in order, atomically. Returns whether it
    /// did. The conditions see the store before any of the writes.
    ///
    /// # Errors
    /// [`Error::TransactionLength`] beyond 2 × `value_bytes` + 320 bytes, or 1,056 if that is more. A
    /// transaction takes 9 bytes, and each step its key, its value and at most 17 bytes.
    #[doc(alias = "txn")]
    pub fn transaction(&mut self, steps: &[Step<'_>]) -> Result<bool, Error> {
        self.write(&Call::Update(&Transaction(steps.iter().copied())))
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        self.write(&Call::Delete(key))
    }

    /// Atomically deletes all keys that begin with `prefix`.
    pub fn delete_prefix(&mut self, prefix: &[u8]) -> Result<(), Error> {
        self.write(&Call::DeletePrefix(prefix)).map(drop)
    }

    /// Sets a key to `new` if its value is `old`, and returns whether it did. `None` stands for a key
    /// that does not exist.
    ///
    /// For a shared counter, `get` and swap until this succeeds.
    pub fn compare_and_swap(
        &mut self,
        key: &[u8],
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<bool, Error> {
        self.write(&Call::CompareAndSwap(key, old, new))
    }

    /// Calls `visit` with each key that begins with `prefix`, and its value. The keys come in byte
    /// order, from one snapshot.
    ///
    /// # Errors
    /// [`Error::VolumeMismatch`] after all other keys, if a stored value was too long for this node's memory.
    pub fn list(&mut self, prefix: &[u8], visit: impl FnMut(&[u8], &[u8])) -> Result<(), Error> {
        self.call(&Call::List(prefix), &mut entry_visitor(visit))
            .map(drop)
    }

    /// Like [`list`](Self::list), but skips the keys below `from`, and stops after `limit` keys. `from` is a
    /// full key, including the prefix, and need not exist. The skipped keys cost no time.
    ///
    /// For the newest 20 entries of an event log with keys such as `log/00000042`, start 20 below its counter.
    #[doc(alias("range", "page"))]
    pub fn list_from(
        &mut self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        self.call(&Call::ListFrom(prefix, from, limit), &mut entry_visitor(visit))
            .map(drop)
    }

    /// Asks the leader how full the store is.
    pub fn usage(&mut self) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        self.call(&Call::Usage, &mut usage_visitor(&mut usage))?;
        Ok(usage)
    }

    /// Starts watching the keys with this prefix, without blocking. The watch reports the existing keys,
    /// and then each [`Change`].
    ///
    /// It resumes after a failover. It starts over with `Reset` after a factory reset, a repair or a long
    /// disconnection, and if it falls behind the store's history.
    pub fn watch(&mut self, prefix: &[u8]) -> Result<Watch, Error> {
        self.engine.watch(prefix).map(Watch)
    }

    /// Returns the next queued change, without blocking. [`Error::BufferTooSmall`] stands for one value that
    /// is too long for this node's memory. After any other error, the watch restarts with [`Change::Reset`].
    pub fn next_change(&mut self, watch: &Watch) -> Result<Option<Change<'_>>, Error> {
        Ok(match self.engine.progress(watch.0)? {
            Progress::Next(change) => Some(change),
            _ => None,
        })
    }

    /// Ends a watch.
    pub fn unwatch(&mut self, watch: Watch) {
        self.engine.free(watch.0);
    }

    /// Reads the entire store from disk, passes any corruption to `report`, and returns whether the store
    /// is intact. Requires [`Options::with_maintenance`], as do `repair` and `factory_reset`.
    pub fn verify(&mut self, report: impl FnMut(Damage<'_>)) -> Result<bool, Error> {
        self.call(&Call::Maintain(Maintenance::Verify), &mut damage_visitor(report))
    }

    /// Drops the corrupt keys, passes them to `report`, and keeps all others.
    ///
    /// # Errors
    /// [`Error::Damaged`] if the store cannot be repaired this way.
    pub fn repair(&mut self, report: impl FnMut(Damage<'_>)) -> Result<(), Error> {
        self.call(&Call::Maintain(Maintenance::Repair), &mut damage_visitor(report))
            .map(drop)
    }

    /// Deletes all keys and overwrites their blocks. Both controllers keep running. A reset interrupted
    /// by a power failure resumes automatically.
    ///
    /// A write that overlaps the reset may fail with `OutcomeUnknown`. The node never resends the reset, because a
    /// second one would erase the writes since the first.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a block could not be overwritten. [`Error::OutcomeUnknown`] if the leader
    /// changes before it has acknowledged the reset.
    pub fn factory_reset(&mut self) -> Result<(), Error> {
        self.write(&Call::Maintain(Maintenance::FactoryReset)).map(drop)
    }

    /// Takes over a disk that this pair cannot serve: fences `peer`, erases the disk and formats it. A
    /// volume that works is left untouched. The timeout starts only after formatting.
    ///
    /// | the disk | result |
    /// |---|---|
    /// | Has other data, no valid superblock, or no copy of the store's label | It is erased |
    /// | Needs more memory, or has more than 8 clients, a quorum above 2, or no fence | It is erased |
    /// | Is for electors, has no store or one of format 4, or is a replica | It is erased |
    /// | Was last led by another machine, whose fence keeps failing | It is erased. Until then, calls fail with `Unavailable` |
    /// | Has an interrupted offline layout change | `Damaged`. Complete the change on Linux |
    /// | Is in use, even without a store: by a peer with another declaration or other firmware, or by a Linux host | `VolumeMismatch` |
    ///
    /// Only the declared `volume_bytes` are overwritten.
    ///
    /// # Errors
    /// [`Error::VolumeMismatch`] if another node uses the volume. One of a newer release is refused too.
    /// After [`Error::Volume`] or [`Error::OutcomeUnknown`], the disk may be partly or fully erased.
    pub fn reformat(&mut self, peer: FenceParam) -> Result<(), Error> {
        self.write(&Call::Reformat(&peer)).map(drop)
    }

    /// Runs the node without sleeping. Returns the maximum time until the next poll, which is zero while a
    /// watch or a call has results. Also poll after any input or call.
    ///
    /// It makes at most two disk requests, so a loop with other work should use [`wait`](Self::wait). Only
    /// during a call of [`begin`](Self::begin) does it catch up in the same way.
    ///
    /// # Errors
    /// Only [`Error::Kit`] and [`Error::Stopped`], which are permanent.
    pub fn poll(&mut self) -> Result<Duration, Error> {
        loop {
            let time = self.turn()?;
            if !(self.engine.is_catching_up() && self.engine.has_call()) {
                return Ok(time);
            }
        }
    }

    /// Like [`poll`](Self::poll), but follows each event loop iteration with [`Board::sleep`], for at
    /// most `time_max`. If it is called 1 ms or more late, it catches up: it starts further disk requests
    /// for twice the delay, and for at most 200 ms.
    ///
    /// Without that, a failover or a factory reset would be very slow in a busy main loop, because each can need
    /// thousands of disk requests.
    ///
    /// After 100 ms of work, or the end of a catch-up beyond that, the node sleeps for 2 ms, so that tasks of lower
    /// priority and an idle watchdog run. This covers formatting, maintenance and back-to-back calls. To give those
    /// tasks more time, let your disk driver sleep during transfers.
    pub fn wait(&mut self, time_max: Duration) -> Result<(), Error> {
        loop {
            let time = self.turn()?;
            self.kit.board.sleep(time.min(time_max));
            if !self.engine.is_catching_up() {
                return Ok(());
            }
        }
    }

    fn turn(&mut self) -> Result<Duration, Error> {
        match self.engine.poll(&mut self.kit) {
            ControlFlow::Continue(_) if self.engine.has_changes() => Ok(Duration::ZERO),
            ControlFlow::Continue(time) => Ok(time),
            ControlFlow::Break(outcome) => Err(outcome.map_or_else(Error::Kit, Error::Stopped)),
        }
    }

    /// Whether this controller is active, and whether the standby could take over. This does no I/O.
    pub fn pair_state(&mut self) -> PairState {
        self.engine.pair_state()
    }

    /// Hands the work to the standby, and returns when that controller has worked for a second. This one stays as
    /// its standby.
    ///
    /// # Errors
    /// [`Error::NotActive`] and [`Error::PeerNotReady`] change nothing, so the work has not stopped. If the
    /// standby fails during its takeover, [`Error::SwitchoverFailed`] follows. [`Error::OutcomeUnknown`]
    /// means that this controller has stopped its work, and has seen no leader work within the timeout.
    #[doc(alias("switchover", "handover"))]
    pub fn switch_over(&mut self) -> Result<(), Error> {
        self.write(&Call::Service(Procedure::SWITCH_OVER)).map(drop)
    }

    /// Like [`unmount`](Self::unmount), but only while the other controller works. A leader first hands over, as
    /// in [`switch_over`](Self::switch_over). If both ask at once, at most one leaves. After `Ok` the node has
    /// ended, and the board may be updated or removed.
    ///
    /// After a failed handover, the next one waits for a minute, and that delay doubles up to 64 minutes.
    ///
    /// # Errors
    /// After [`Error::PeerNotReady`], [`Error::PeerTooOld`] and [`Error::Unavailable`], the node runs on: ask
    /// again. After [`Error::Stopped`] it has ended, but the other controller has failed meanwhile or may fence
    /// this one: restart without the update.
    #[doc(alias("drain", "upgrade"))]
    pub fn leave_for_update(&mut self) -> Result<(), Error> {
        self.write(&Call::Service(Procedure::LEAVE_FOR_UPDATE)).map(drop)
    }

    /// Converts a card that release 0.10.0 or earlier has formatted, so that `Sdmmc` writes only the sectors that a block
    /// uses. **Those releases cannot open it afterwards,** so update both controllers first.
    ///
    /// Call this while the node runs. It returns at once. The active controller converts the card with one handover, as
    /// after [`resign`](Self::resign), and a standby when it next leads. On a converted card, the call does nothing.
    pub fn convert_volume(&mut self) {
        self.engine.convert_volume();
    }

    /// Stops leading, even if no standby can take over, and returns at once. For a planned switchover, use
    /// [`switch_over`](Self::switch_over).
    pub fn resign(&mut self) {
        self.engine.resign();
    }

    /// Shuts down cleanly, so that the other controller takes over without fencing.
    #[doc(alias = "shutdown")]
    pub fn unmount(&mut self) -> Result<Unmounted, Error> {
        self.engine.unmount();
        loop {
            match self.engine.poll(&mut self.kit) {
                ControlFlow::Continue(time) => self.kit.board.sleep(time),
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }

    /// The board.
    pub const fn board(&mut self) -> &mut B {
        self.kit.board()
    }

    /// The network.
    pub const fn network(&mut self) -> &mut N {
        self.kit.network()
    }

    /// For the C interface.
    #[doc(hidden)]
    pub fn into_raw(self) -> (&'static mut Engine, Kit<C, D, B, N>) {
        (self.engine, self.kit)
    }

    /// Like `call`, for a call that returns no entries.
    fn write(&mut self, call: &Call<'_>) -> Result<bool, Error> {
        self.call(call, &mut |_| ())
    }

    /// Runs the node until `call` finishes. Returns whether its condition, such as a compare, succeeded.
    fn call(&mut self, call: &Call<'_>, visit: &mut dyn FnMut(Progress<'_>)) -> Result<bool, Error> {
        self.engine.begin(call)?;
        loop {
            match self.engine.poll(&mut self.kit) {
                ControlFlow::Continue(time) if !self.engine.has_progress(CALL) => self.kit.board.sleep(time),
                _ => {}
            }
            if let Some(result) = self.engine.finish(visit) {
                return result;
            }
        }
    }
}
