//! Takes the seat of this host for one mount (F1, F2).

use std::time::{Duration, Instant};

use ostrakon_core::format::ids::Rid;
use ostrakon_core::store::{SeatHolder, SeatNumber};

use super::{Node, failed};
use crate::clock;
use crate::complain::complain;
use crate::offline::Volume;
use crate::offline::exclusive::write_durably;
use crate::offline::seats::{Seats, Signature};
use crate::offline::store::{Source, StoreError};
use crate::runtime::{LastMount, RuntimeDir, SeatLock};
use crate::setup::{Cause, Failure};

/// How often a mount looks whether the requests of an earlier one have ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// After this time, the mount says what it waits for.
const PATIENCE: Duration = Duration::from_secs(1);

/// The seat of one mount.
pub(super) struct HeldSeat {
    pub(super) number: SeatNumber,
    pub(super) holder: SeatHolder,
    lock: SeatLock,
    signature: Signature,
    /// When no write of an earlier mount can land.
    quiet_at: Instant,
}

impl HeldSeat {
    pub(super) fn is_quiet(&self) -> bool {
        Instant::now() >= self.quiet_at
    }

    /// The mount has ended, and no write of it can land.
    pub(super) fn end_quietly(&self) {
        if self.is_quiet() {
            self.lock.end_quietly(self.signature.0);
        }
    }
}

impl Node {
    /// `None` if the order to leave came first.
    pub(super) fn take_seat(
        &self,
        (number, holder): (SeatNumber, SeatHolder),
        volume: &Volume,
        rid: Rid,
    ) -> Result<Option<HeldSeat>, Failure> {
        let id = volume.state().volume;
        let lock = RuntimeDir::default_dir().lock_seat(id, number);
        let lock = lock.map_err(failed("cannot lock the seat"))?.ok_or_else(|| {
            Cause::Unusable.because(format_args!(
                "--seat {number}: another process of this host uses this seat. End it first"
            ))
        })?;
        if !self.outwait(&lock) {
            return Ok(None);
        }
        let of_store =
            |error: StoreError| Cause::Host.because(format_args!("cannot take seat {number}: {error}"));
        let source = Source::open(volume).map_err(of_store)?;
        let seats = Seats::read(&source).map_err(of_store)?;
        // The examination has refused a seat of another host.
        let recorded: Option<SeatHolder> = seats.tenant(number).map_err(of_store)?.name_of(holder);
        let (holder, is_new) = (recorded.unwrap_or(holder), recorded.is_none());
        if is_new
            && !seats
                .claim(number, holder, &mut write_durably)
                .map_err(of_store)?
        {
            return Err(Cause::Unusable.because(format_args!(
                "--seat {number}: another host has asked for this seat at the same moment. Give each host a seat of \
                 its own. If `ostrakon status` then names no host for this one, run `ostrakon seat`"
            )));
        }
        let last = seats.signature(number).map_err(of_store)?;
        let wait = match is_new || last.is_some_and(|last| lock.last_mount() == LastMount::Quiet(last.0)) {
            true => Duration::ZERO,
            false => clock::std_duration(self.setup.options.io_timeout),
        };
        lock.begin(rid)
            .map_err(failed("cannot note the mount of the seat"))?;
        let signature = seats.sign(number, holder, &mut write_durably).map_err(of_store)?;
        Ok(Some(HeldSeat {
            number,
            holder,
            lock,
            signature,
            quiet_at: Instant::now() + wait,
        }))
    }

    /// Waits while a request of the last mount hangs. `false` if the order to leave came first.
    fn outwait(&self, lock: &SeatLock) -> bool {
        let mut tell_at = Some(Instant::now() + PATIENCE);
        while lock.last_mount() == LastMount::Hangs {
            if tell_at.take_if(|at| Instant::now() >= *at).is_some() {
                complain(
                    "a disk request of the last mount with this seat hangs. This mount waits for its end",
                );
            }
            if !self.stays() {
                return false;
            }
            std::thread::sleep(LOOK_INTERVAL);
        }
        true
    }
}
