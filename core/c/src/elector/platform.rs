//! Adapts a table of C callbacks to core's `ElectorPlatform` trait, and runs the event loop of an elector
//! (a voter without a network). A *turn* is one iteration. Mounts reuse this adapter for their
//! non-network callbacks.

use core::ffi::c_void;
use core::mem::offset_of;
use core::slice;

use ostrakon_core::{
    DiskRequest, Elector, ElectorPlatform, Event, FenceOutcome, FenceRequest, Instant, Leadership, Remains,
    Unmounted,
};

use crate::convert::{Outcome, read_callbacks, write_out};
use crate::guard::enter_body;
use crate::input::immediate_fence_outcome;
use crate::leadership::read_remains;
use crate::{
    ostrakon_detail, ostrakon_disk_request, ostrakon_elector, ostrakon_error, ostrakon_event,
    ostrakon_fence_request, ostrakon_leadership,
};

/// The callbacks of a port without a network. Each has the same contract as in `ostrakon_platform`.
/// Deliver completions with `ostrakon_elector_handle_...`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_elector_platform {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Reads the clock.
    pub now: unsafe extern "C" fn(context: *mut c_void) -> u64,
    /// Waits for completions and delivers them. May be null with `ostrakon_elector_turn`.
    pub wait:
        Option<unsafe extern "C" fn(context: *mut c_void, elector: *mut ostrakon_elector, deadline_us: u64)>,
    /// Starts or stops acting as leader.
    pub follow: unsafe extern "C" fn(context: *mut c_void, leadership: *const ostrakon_leadership) -> u32,
    /// Sets a watchdog, as `guard` of `ostrakon_platform` does. May be null without a lease.
    pub guard: Option<unsafe extern "C" fn(context: *mut c_void, until_us: u64)>,
    /// Receives an event.
    pub tell: unsafe extern "C" fn(context: *mut c_void, event: *const ostrakon_event),
    /// Starts fencing a former leader.
    pub fence: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_fence_request) -> u32,
    /// Returns the buffer for the next disk request.
    pub disk_buffer: unsafe extern "C" fn(context: *mut c_void) -> *mut u8,
    /// Submits a disk request.
    pub disk: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_disk_request),
    /// 1 if no fence can act after the call or the process that has begun it.
    pub is_fence_immediate: u32,
}

/// Offsets of the callbacks that must not be null.
const REQUIRED: [usize; 6] = [
    offset_of!(ostrakon_elector_platform, now),
    offset_of!(ostrakon_elector_platform, follow),
    offset_of!(ostrakon_elector_platform, tell),
    offset_of!(ostrakon_elector_platform, fence),
    offset_of!(ostrakon_elector_platform, disk_buffer),
    offset_of!(ostrakon_elector_platform, disk),
];

// This fails if a callback is added but not listed above. The 3 counts `context`, `wait` and `guard`.
const _: () = assert!(
    offset_of!(ostrakon_elector_platform, is_fence_immediate) == (REQUIRED.len() + 3) * size_of::<usize>(),
    "every function is needed, but `wait` and `guard`"
);

impl ostrakon_elector_platform {
    /// One turn. `Some` once the elector has ended.
    ///
    /// # Safety
    /// `elector` as for `enter_body`; the functions take this context, and behave as documented.
    unsafe fn turn(&self, elector: *mut ostrakon_elector, deadline: &mut u64) -> Outcome<Option<Unmounted>> {
        // SAFETY: the caller guarantees the pointers.
        unsafe {
            enter_body(elector, |body| {
                if body.elector.has_lease() && self.guard.is_none() {
                    return Err(ostrakon_error::PlatformFunction);
                }

                let ended = body.elector.turn(&mut ElectorAdapter {
                    platform: self,
                    transfer_bytes: body.transfer_bytes,
                });
                *deadline = body.elector.next_deadline().map_or(u64::MAX, |at| at.0);
                Ok(ended)
            })?
        }
    }
}

/// Adapts an `ostrakon_elector_platform` to core. Calling the callbacks is sound because the C caller
/// guarantees that structure's contract.
pub(crate) struct ElectorAdapter<'a> {
    pub(crate) platform: &'a ostrakon_elector_platform,
    pub(crate) transfer_bytes: usize,
}

impl ElectorPlatform for ElectorAdapter<'_> {
    fn now(&self) -> Instant {
        // SAFETY: see `ElectorAdapter`.
        Instant(unsafe { (self.platform.now)(self.platform.context) })
    }

    /// Never called: `ostrakon_elector_run` waits between turns, while the elector is not borrowed.
    fn wait(&mut self, _elector: &mut Elector, _deadline: Option<Instant>) {}

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        let leadership = ostrakon_leadership::from(leadership);
        // SAFETY: see `ElectorAdapter`.
        read_remains(unsafe { (self.platform.follow)(self.platform.context, &leadership) })
    }

    fn guard(&mut self, until: Option<Instant>) {
        if let Some(guard) = self.platform.guard {
            // SAFETY: see `ElectorAdapter`.
            unsafe { guard(self.platform.context, until.map_or(0, |until| until.0)) }
        }
    }

    /// The run or turn has already refused a lease without `guard`.
    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        // SAFETY: see `ElectorAdapter`.
        unsafe { (self.platform.tell)(self.platform.context, &(&event).into()) }
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        // SAFETY: see `ElectorAdapter`.
        immediate_fence_outcome(unsafe { (self.platform.fence)(self.platform.context, &request.into()) })
    }

    fn has_power_fence(&self) -> bool {
        // Any value but 1 gets the cautious answer: a new leader waits out an earlier candidate's fence.
        self.platform.is_fence_immediate != 1
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        // SAFETY: see `ElectorAdapter`. A non-null buffer has this length, is initialized, and is used
        // only by core until `disk`.
        unsafe {
            let buffer = (self.platform.disk_buffer)(self.platform.context);
            (!buffer.is_null()).then(|| slice::from_raw_parts_mut(buffer, self.transfer_bytes))
        }
    }

    fn disk(&mut self, request: DiskRequest) {
        // SAFETY: see `ElectorAdapter`.
        unsafe { (self.platform.disk)(self.platform.context, &request.into()) }
    }
}

/// Like `ostrakon_run`. Call `ostrakon_elector_release` afterwards.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_run(
    elector: *mut ostrakon_elector,
    platform: *const ostrakon_elector_platform,
    how: *mut ostrakon_detail,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { run_elector(elector, platform, how) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_elector_run`].
unsafe fn run_elector(
    elector: *mut ostrakon_elector,
    platform: *const ostrakon_elector_platform,
    how: *mut ostrakon_detail,
) -> Outcome {
    // SAFETY: the caller guarantees the pointers. The elector is not borrowed during `wait`.
    unsafe {
        let platform = read_callbacks(platform, &REQUIRED)?;
        let wait = platform.wait.ok_or(ostrakon_error::PlatformFunction)?;

        let mut deadline = 0;
        loop {
            match platform.turn(elector, &mut deadline)? {
                Some(ended) if !how.is_null() => return write_out(how, ended.into()),
                Some(_) => return Ok(()),
                None => wait(platform.context, elector, deadline),
            }
        }
    }
}

/// Like `ostrakon_turn`.
///
/// # Safety
/// `elector` is null or comes from `ostrakon_elector_start`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_elector_turn(
    elector: *mut ostrakon_elector,
    platform: *const ostrakon_elector_platform,
    deadline_us: *mut u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { turn_elector(elector, platform, deadline_us) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_elector_turn`].
unsafe fn turn_elector(
    elector: *mut ostrakon_elector,
    platform: *const ostrakon_elector_platform,
    deadline_us: *mut u64,
) -> Outcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let mut deadline = 0;
        // This first write checks the pointer, before the turn has any effect.
        write_out(deadline_us, deadline)?;
        let ended = read_callbacks(platform, &REQUIRED)?.turn(elector, &mut deadline)?;
        write_out(deadline_us, deadline)?;
        // NOTHING tells the caller that the elector has ended, and needs no more turns.
        ended.map_or(Ok(()), |_| Err(ostrakon_error::Nothing))
    }
}
