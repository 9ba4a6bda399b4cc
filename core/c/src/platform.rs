//! Adapts a table of C callbacks (`ostrakon_platform`) to core's `Platform` trait, and runs the event
//! loop of a mount (a node). A *turn* is one iteration of that loop.

use core::ffi::c_void;
use core::mem::offset_of;

use ostrakon_core::{
    Closed, ConnId, DiskRequest, ElectorPlatform, Event, FenceOutcome, FenceRequest, Instant, Leadership,
    Memory, Mount, NetRequest, Platform, ProofOfDeath, Remains, Service, Unmounted,
};

use crate::convert::{Outcome, read_callbacks, write_out};
use crate::elector;
use crate::guard::enter_body;
use crate::{
    ostrakon_detail, ostrakon_disk_request, ostrakon_elector_platform, ostrakon_error, ostrakon_event,
    ostrakon_fence_request, ostrakon_leadership, ostrakon_mount, ostrakon_net_request,
};

/// The callbacks that a port provides. Only `wait` may block or call into the mount: from any other
/// callback, calls return REENTERED. No callback may exit by `longjmp` or an exception.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_platform {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Returns monotonic microseconds. The clock must keep running during suspend.
    pub now: unsafe extern "C" fn(context: *mut c_void) -> u64,
    /// Blocks until input arrives or until `deadline_us` (`UINT64_MAX` for none). Then delivers all input
    /// with `ostrakon_handle_...`. Limit the amount if a peer can flood you. May be null with
    /// `ostrakon_turn`.
    pub wait:
        Option<unsafe extern "C" fn(context: *mut c_void, mount: *mut ostrakon_mount, deadline_us: u64)>,
    /// Applies the leadership state, by starting or stopping the leader's work. Returns an
    /// `ostrakon_remains`. Called in every turn.
    pub follow: unsafe extern "C" fn(context: *mut c_void, leadership: *const ostrakon_leadership) -> u32,
    /// Arms a watchdog that resets a frozen leader. Receives the time until which this mount may write as
    /// leader: 0 if it may not, `UINT64_MAX` without a lease. After 0, keep the previous deadline until
    /// all leader work has stopped. May be null without a lease.
    pub guard: Option<unsafe extern "C" fn(context: *mut c_void, until_us: u64)>,
    /// Receives an event. UNMOUNTED is the last one.
    pub tell: unsafe extern "C" fn(context: *mut c_void, event: *const ostrakon_event),
    /// Executes a network request. Returns 0, or 1 if listening or connecting failed immediately.
    pub net: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_net_request) -> u32,
    /// Sends or queues a copy of a message of at most `OSTRAKON_MESSAGE_BYTES`. Returns 0, or 1 if the
    /// connection is closed.
    pub send: unsafe extern "C" fn(context: *mut c_void, conn: u32, message: *const u8, length: usize) -> u32,
    /// Passes a death notice of `OSTRAKON_PROOF_BYTES` to a helper that outlives this program. The helper
    /// must send it on `conn` once the program has died for any reason, and never before. May be null:
    /// other voters then detect the failure a few seconds later.
    pub entrust: Option<unsafe extern "C" fn(context: *mut c_void, conn: u32, proof: *const u8)>,
    /// Starts fencing a former leader, and returns an `ostrakon_fence_outcome`. After PENDING you must
    /// call `ostrakon_handle_fence`, with FAILED on a timeout, or the candidate waits forever.
    pub fence: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_fence_request) -> u32,
    /// Returns the buffer for the next disk request, or null if all are in use. It holds
    /// `transfer_blocks` blocks and must be initialized, as static memory is. Called in every turn, even
    /// if no request follows.
    pub disk_buffer: unsafe extern "C" fn(context: *mut c_void) -> *mut u8,
    /// Submits a disk request on the buffer that `disk_buffer` returned last, which holds a write's data.
    /// The buffer is free again after `ostrakon_handle_disk`, or after TIMED_OUT only once the device has
    /// released it.
    pub disk: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_disk_request),
    /// 1 if no fence can act after the call or the process that has begun it. With 0, the fence may be a slow
    /// power switch, which must act within `fence_time_max_us`. If a candidate dies during a takeover, its
    /// successor then waits that long, so that the two do not power each other off.
    pub is_fence_immediate: u32,
}

/// Offsets of the callbacks that must not be null.
const REQUIRED: [usize; 8] = [
    offset_of!(ostrakon_platform, now),
    offset_of!(ostrakon_platform, follow),
    offset_of!(ostrakon_platform, tell),
    offset_of!(ostrakon_platform, net),
    offset_of!(ostrakon_platform, send),
    offset_of!(ostrakon_platform, fence),
    offset_of!(ostrakon_platform, disk_buffer),
    offset_of!(ostrakon_platform, disk),
];

// This fails if a callback is added but not listed above. The 4 counts `context` and the optional three.
const _: () = assert!(
    offset_of!(ostrakon_platform, is_fence_immediate) == (REQUIRED.len() + 4) * size_of::<usize>(),
    "every function is needed, but `wait`, `guard` and `entrust`"
);

impl ostrakon_platform {
    const fn without_network(&self) -> ostrakon_elector_platform {
        ostrakon_elector_platform {
            context: self.context,
            now: self.now,
            wait: None,
            follow: self.follow,
            guard: self.guard,
            tell: self.tell,
            fence: self.fence,
            disk_buffer: self.disk_buffer,
            disk: self.disk,
            is_fence_immediate: self.is_fence_immediate,
        }
    }

    /// One turn. `Some` once the mount has ended.
    ///
    /// # Safety
    /// `mount` as for `enter`; the functions take this context, and behave as documented.
    unsafe fn turn(&self, mount: *mut ostrakon_mount, deadline: &mut u64) -> Outcome<Option<Unmounted>> {
        // SAFETY: the caller guarantees the pointers.
        unsafe {
            enter_body(mount, |body| {
                if body.mount.has_lease() && self.guard.is_none() {
                    return Err(ostrakon_error::PlatformFunction);
                }

                // The turn borrows the whole mount, so copy what `has_room` needs from its service first.
                #[cfg(feature = "store")]
                let user = body.mount.service().caller.application.user;
                #[cfg(feature = "durable")]
                let is_durable = body.mount.service().durable.is_some();
                let ended = body.mount.turn(&mut PlatformAdapter {
                    #[cfg(feature = "durable")]
                    is_durable,
                    #[cfg(feature = "store")]
                    user,
                    platform: self,
                    message: &mut body.message,
                    shared: elector::ElectorAdapter {
                        platform: &self.without_network(),
                        transfer_bytes: body.transfer_bytes,
                    },
                });

                *deadline = body.mount.next_deadline().map_or(u64::MAX, |at| at.0);
                Ok(ended)
            })?
        }
    }
}

/// Adapts an `ostrakon_platform` to core. Calling the callbacks is sound because the C caller guarantees
/// that structure's contract.
struct PlatformAdapter<'a> {
    platform: &'a ostrakon_platform,
    message: &'a mut [u8],
    /// The callbacks shared with electors.
    shared: elector::ElectorAdapter<'a>,
    #[cfg(feature = "store")]
    user: Option<crate::ostrakon_store_user>,
    #[cfg(feature = "durable")]
    is_durable: bool,
}

fn net_result(status: u32) -> Result<(), Closed> {
    if status == 0 { Ok(()) } else { Err(Closed) }
}

impl Platform for PlatformAdapter<'_> {
    fn now(&self) -> Instant {
        self.shared.now()
    }

    /// Never called: `ostrakon_run` waits between turns, while the mount is not borrowed.
    fn wait<M: Memory, S: Service>(&mut self, _mount: &mut Mount<M, S>, _deadline: Option<Instant>) {}

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.shared.follow(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.shared.guard(until);
    }

    /// The run or turn has already refused a lease without `guard`.
    fn supports_lease(&self) -> bool {
        true
    }

    fn tell(&mut self, event: Event) {
        self.shared.tell(event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        // SAFETY: see `PlatformAdapter`.
        net_result(unsafe { (self.platform.net)(self.platform.context, &request.into()) })
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let message = &self.message[..length];
        // SAFETY: see `PlatformAdapter`.
        net_result(unsafe {
            (self.platform.send)(self.platform.context, conn.0, message.as_ptr(), message.len())
        })
    }

    /// Before `ostrakon_store_attach`, there are no store frames to send.
    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool {
        // A durable application has one frame in flight per connection, so it needs no flow control.
        #[cfg(feature = "durable")]
        if self.is_durable {
            return true;
        }

        // SAFETY: the function takes this context.
        let ask = |user: crate::ostrakon_store_user| unsafe { (user.has_room)(user.context, conn.0) };
        self.user.is_some_and(|user| ask(user) != 0)
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        if let Some(entrust) = self.platform.entrust {
            // SAFETY: see `PlatformAdapter`.
            unsafe { entrust(self.platform.context, conn.0, proof.0.as_ptr()) }
        }
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.shared.fence(request)
    }

    fn has_power_fence(&self) -> bool {
        self.shared.has_power_fence()
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.shared.disk_buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.shared.disk(request);
    }
}

/// Runs a mount until it ends. `*how`, if not null, receives the UNMOUNTED event's `detail`. Call
/// `ostrakon_release` afterwards.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
/// `ostrakon_platform`, and `how` is null or points to an `ostrakon_detail`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_run(
    mount: *mut ostrakon_mount,
    platform: *const ostrakon_platform,
    how: *mut ostrakon_detail,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { run_mount(mount, platform, how) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_run`].
unsafe fn run_mount(
    mount: *mut ostrakon_mount,
    platform: *const ostrakon_platform,
    how: *mut ostrakon_detail,
) -> Outcome {
    // SAFETY: the caller guarantees the pointers.
    let platform = unsafe { read_callbacks(platform, &REQUIRED) }?;
    let wait = platform.wait.ok_or(ostrakon_error::PlatformFunction)?;
    // SAFETY: the caller guarantees the pointers.
    // Validate the handle now, so that the `wait` callback never receives an invalid one.
    unsafe { enter_body(mount, |_| ()) }?;

    // The first turn is due at once.
    let mut deadline = 0;
    loop {
        // SAFETY: the caller guarantees the pointers. The mount is not borrowed during `wait`.
        let ended = unsafe {
            wait(platform.context, mount, deadline);
            platform.turn(mount, &mut deadline)?
        };
        match ended {
            // SAFETY: the caller guarantees the pointers.
            Some(ended) if !how.is_null() => return unsafe { write_out(how, ended.into()) },
            Some(_) => return Ok(()),
            None => {}
        }
    }
}

/// Runs one event loop iteration, for a platform with its own main loop. Deliver all input first. This
/// handles timeouts, and invokes the callbacks for all pending work.
///
/// Call it again at `*deadline_us` (`UINT64_MAX` for none), or when input arrives. Returns NOTHING once
/// the mount has ended.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `platform` is null or points to an
/// `ostrakon_platform`, and `deadline_us` is null or points to a `uint64_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_turn(
    mount: *mut ostrakon_mount,
    platform: *const ostrakon_platform,
    deadline_us: *mut u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { turn_mount(mount, platform, deadline_us) };
    outcome.err().unwrap_or(ostrakon_error::None)
}

/// # Safety
/// As for [`ostrakon_turn`].
unsafe fn turn_mount(
    mount: *mut ostrakon_mount,
    platform: *const ostrakon_platform,
    deadline_us: *mut u64,
) -> Outcome {
    let mut deadline = 0;
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        // This first write checks the pointer, before the turn has any effect.
        write_out(deadline_us, deadline)?;
        let ended = read_callbacks(platform, &REQUIRED)?.turn(mount, &mut deadline)?;
        write_out(deadline_us, deadline)?;
        ended.map_or(Ok(()), |_| Err(ostrakon_error::Nothing))
    }
}
