//! Takes this host's seat before a mount of a `--no-fence` volume.
//!
//! A *seat* is one of two leader slots, with blocks that only its host writes (rule F1 in
//! docs/internals/store-without-fence.md). A new mount must not lead until the seat is *quiet*, meaning
//! that no write of an earlier mount can still land (F2).

use std::time::{Duration, Instant};

use ostrakon_core::Rid;
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::await_queued_writes;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::Volume;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::seats::{Seats, Signature};
use ostrakon_offline::store::{Source, StoreError};
use ostrakon_sys::runtime::{LastMount, RuntimeDir, SeatLock};

use super::{Node, failed};
use crate::setup::{Cause, Failure};

/// The polling interval while an earlier mount has disk requests in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// After waiting this long, the node logs the reason.
const WARN_AFTER: Duration = Duration::from_secs(1);

/// The seat of one mount.
pub(super) struct HeldSeat {
    pub(super) number: SeatNumber,
    pub(super) holder: SeatHolder,
    lock: SeatLock,
    /// What this mount wrote to the device when it took the seat. Any later mount replaces it.
    signature: Signature,
    /// The time from which no write of an earlier mount can land.
    quiet_at: Instant,
}

impl HeldSeat {
    pub(super) fn is_quiet(&self) -> bool {
        Instant::now() >= self.quiet_at
    }

    /// Lets the next mount skip its wait, if the seat is quiet. Call it only after this mount has ended,
    /// and none of its own writes can still land.
    pub(super) fn end_quietly(&self) {
        if self.is_quiet() {
            self.lock.end_quietly(self.signature.0);
        }
    }
}

impl Node {
    /// Takes the seat. `None` if shutdown was requested meanwhile.
    ///
    /// 1. Lock it against other local processes, and wait for the previous mount's hung requests.
    /// 2. Claim it on the device, if it is free.
    /// 3. Work out when it is quiet: at once if it was free, or if the device still has the signature of
    ///    a local mount that ended quietly. Otherwise after one I/O timeout.
    /// 4. Write a new signature, which invalidates such records in other runtime directories.
    pub(super) fn take_seat(
        &self,
        number: SeatNumber,
        holder: SeatHolder,
        volume: &Volume,
        rid: Rid,
    ) -> Result<Option<HeldSeat>, Failure> {
        let id = volume.state().volume;
        let lock = RuntimeDir::default_dir().lock_seat(id, number);
        let lock = lock.map_err(failed("cannot lock the seat"))?.ok_or_else(|| {
            Cause::Unusable.because(format_args!(
                "--seat {number}: another process on this host uses this seat. Stop it first"
            ))
        })?;
        if !self.await_hung_requests(&lock, volume)? {
            return Ok(None);
        }

        let of_store =
            |error: StoreError| Cause::Host.because(format_args!("cannot take seat {number}: {error}"));
        let source = Source::open(volume).map_err(of_store)?;
        let seats = Seats::read(&source).map_err(of_store)?;

        // The preflight check has already rejected a seat that belongs to another host.
        let recorded = seats.owner(number).map_err(of_store)?.name_of(holder);
        let holder = recorded.unwrap_or(holder);
        let is_new = recorded.is_none();
        if is_new
            && !seats
                .claim(number, holder, &mut write_durably)
                .map_err(of_store)?
        {
            return Err(Cause::Unusable.because(format_args!(
                "--seat {number}: another host requested this seat at the same time. Give each host its own \
                 seat. If this seat is refused again, the error explains how to reassign it"
            )));
        }

        let last = seats.signature(number).map_err(of_store)?;
        let wait = if is_new || last.is_some_and(|last| lock.last_mount() == LastMount::Quiet(last.0)) {
            Duration::ZERO
        } else {
            clock::std_duration(self.setup.options.io_timeout)
        };

        lock.begin(rid)
            .map_err(failed("cannot record which node holds the seat"))?;
        let signature = seats.sign(number, holder, &mut write_durably).map_err(of_store)?;
        Ok(Some(HeldSeat {
            number,
            holder,
            lock,
            signature,
            quiet_at: Instant::now() + wait,
        }))
    }

    /// Waits while a disk request of the previous mount hangs. `false` if shutdown was requested meanwhile.
    fn await_hung_requests(&self, lock: &SeatLock, volume: &Volume) -> Result<bool, Failure> {
        if !self.wait_while(|| lock.last_mount() == LastMount::Hangs) {
            return Ok(false);
        }

        // On NFS, a request can outlive its process, so the lock does not show it. The wait for such
        // writes may hang, so it runs in a thread while this one watches for a shutdown.
        let device = volume.device().path().to_owned();
        let thread = std::thread::Builder::new().spawn(move || await_queued_writes(&device));
        let thread = thread.map_err(failed("cannot create a thread"))?;
        if !self.wait_while(|| !thread.is_finished()) {
            return Ok(false);
        }

        let waited = thread.join().expect("a panic aborts the process");
        waited.map_err(failed(
            "cannot wait for the writes of the previous node with this seat",
        ))?;
        Ok(true)
    }

    fn wait_while(&self, hangs: impl Fn() -> bool) -> bool {
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        while hangs() {
            if warn_at.take_if(|at| Instant::now() >= *at).is_some() {
                log_error("waiting for a hung disk request from the previous node with this seat");
            }
            if !self.keeps_waiting() {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }
}
