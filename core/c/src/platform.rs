//! The functions that a port in C provides, and the loop that calls them.

use core::ffi::c_void;
use core::mem::offset_of;

use ostrakon_core::ElectorPlatform;
use ostrakon_core::mount::{Leadership, Mount, Platform, Remains};
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::event::{Event, Unmounted};
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest};
use ostrakon_core::platform::net::{Closed, ConnId, NetRequest, ProofOfDeath};
use ostrakon_core::platform::time::Instant;
use ostrakon_core::server::Memory;
use ostrakon_core::server::service::Service;

use crate::convert::{Outcome, put, read_functions};
use crate::elector;
use crate::guard::enter_body;
use crate::{
    ostrakon_detail, ostrakon_disk_request, ostrakon_elector_platform, ostrakon_error, ostrakon_event,
    ostrakon_fence_request, ostrakon_leadership, ostrakon_mount, ostrakon_net_request,
};

/// The functions that a port provides. Only `wait` may block or call the mount. A call from any
/// other function returns REENTERED. No function may leave by `longjmp` or an exception.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_platform {
    /// Handed to every function; may be null.
    pub context: *mut c_void,
    /// Microseconds of one monotonic clock that goes on while the machine is suspended.
    pub now: unsafe extern "C" fn(context: *mut c_void) -> u64,
    /// Waits until something comes in, or until `deadline_us`; `UINT64_MAX` is for ever. Then hands
    /// the mount everything that has come in, by `ostrakon_handle_...`. Limit the amount if a peer
    /// can flood you. Null is allowed for `ostrakon_turn`.
    pub wait:
        Option<unsafe extern "C" fn(context: *mut c_void, mount: *mut ostrakon_mount, deadline_us: u64)>,
    /// Starts or stops acting as leader. Returns an `ostrakon_remains`, which says what is left of
    /// the leadership. Called in each turn.
    pub follow: unsafe extern "C" fn(context: *mut c_void, leadership: *const ostrakon_leadership) -> u32,
    /// Receives the time until which this mount may write as leader: 0 while it may not,
    /// `UINT64_MAX` without a lease. Use it for a watchdog that resets a frozen machine. After
    /// 0, keep the last time for as long as anything of the leadership still runs. May be null.
    pub guard: Option<unsafe extern "C" fn(context: *mut c_void, until_us: u64)>,
    /// Receives an event. UNMOUNTED is the last one.
    pub tell: unsafe extern "C" fn(context: *mut c_void, event: *const ostrakon_event),
    /// Listens, begins to connect, or closes. Returns 0, or 1 if listening or connecting failed at
    /// once.
    pub net: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_net_request) -> u32,
    /// Sends a message of at most `OSTRAKON_MESSAGE_BYTES` bytes, or copies it to be sent. Returns
    /// 0, or 1 if the connection is gone.
    pub send: unsafe extern "C" fn(context: *mut c_void, conn: u32, message: *const u8, length: usize) -> u32,
    /// Entrusts the `OSTRAKON_PROOF_BYTES` bytes of `proof` to a helper that outlives this program.
    /// The helper sends them on `conn` when the program has died for any reason, and never before.
    /// May be null: other voters then notice the death some seconds later.
    pub entrust: Option<unsafe extern "C" fn(context: *mut c_void, conn: u32, proof: *const u8)>,
    /// Begins to fence a victim, and returns an `ostrakon_fence_outcome`. After PENDING, you must
    /// call `ostrakon_handle_fence`, with FAILED if the fence takes too long. Otherwise the
    /// candidate waits for ever.
    pub fence: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_fence_request) -> u32,
    /// The buffer of the next disk request: `transfer_blocks` blocks that were initialized once, as
    /// static memory is. Null while every buffer is in use. Called in each turn, even if no request
    /// follows.
    pub disk_buffer: unsafe extern "C" fn(context: *mut c_void) -> *mut u8,
    /// Begins a disk request with the buffer that `disk_buffer` gave out last. The buffer holds the
    /// bytes of a write. It is free again when `ostrakon_handle_disk` has taken the outcome. After
    /// TIMED_OUT it is free only when the device has returned it.
    pub disk: unsafe extern "C" fn(context: *mut c_void, request: *const ostrakon_disk_request),
}

/// The required functions.
const NEEDED: [usize; 8] = [
    offset_of!(ostrakon_platform, now),
    offset_of!(ostrakon_platform, follow),
    offset_of!(ostrakon_platform, tell),
    offset_of!(ostrakon_platform, net),
    offset_of!(ostrakon_platform, send),
    offset_of!(ostrakon_platform, fence),
    offset_of!(ostrakon_platform, disk_buffer),
    offset_of!(ostrakon_platform, disk),
];

const _: () = assert!(
    size_of::<ostrakon_platform>() == (NEEDED.len() + 4) * size_of::<usize>(),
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
                #[cfg(feature = "store")]
                let user = body.mount.service().caller.application.user;
                let ended = body.mount.turn(&mut Port {
                    #[cfg(feature = "store")]
                    user,
                    platform: self,
                    message: &mut body.message,
                    shared: elector::Port {
                        platform: &self.without_network(),
                        transfer_bytes: body.transfer_bytes,
                    },
                });
                *deadline = body.mount.next_deadline().map_or(u64::MAX, |at| at.0);
                ended
            })
        }
    }
}

/// Adapts an `ostrakon_platform` to core. Its calls are safe because they follow the contract of
/// that structure.
struct Port<'a> {
    platform: &'a ostrakon_platform,
    message: &'a mut [u8],
    /// The functions that an elector has too.
    shared: elector::Port<'a>,
    #[cfg(feature = "store")]
    user: Option<crate::ostrakon_store_user>,
}

fn done(gone: u32) -> Result<(), Closed> {
    if gone == 0 { Ok(()) } else { Err(Closed) }
}

impl Platform for Port<'_> {
    fn now(&self) -> Instant {
        self.shared.now()
    }

    /// Never called: `ostrakon_run` waits between two turns, when C may call the mount.
    fn wait<M: Memory, S: Service>(&mut self, _mount: &mut Mount<M, S>, _deadline: Option<Instant>) {}

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.shared.follow(leadership)
    }

    fn guard(&mut self, until: Option<Instant>) {
        self.shared.guard(until);
    }

    fn tell(&mut self, event: Event) {
        self.shared.tell(event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        // SAFETY: see `Port`.
        done(unsafe { (self.platform.net)(self.platform.context, &request.into()) })
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let message = &self.message[..length];
        // SAFETY: see `Port`.
        done(unsafe { (self.platform.send)(self.platform.context, conn.0, message.as_ptr(), message.len()) })
    }

    /// Without a user of the store, there is no frame to send.
    #[cfg(feature = "store")]
    fn has_room(&mut self, conn: ConnId) -> bool {
        // SAFETY: the function takes this context.
        let ask = |user: crate::ostrakon_store_user| unsafe { (user.has_room)(user.context, conn.0) };
        self.user.is_some_and(|user| ask(user) != 0)
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        if let Some(entrust) = self.platform.entrust {
            // SAFETY: see `Port`.
            unsafe { entrust(self.platform.context, conn.0, proof.0.as_ptr()) }
        }
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.shared.fence(request)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.shared.disk_buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.shared.disk(request);
    }
}

/// Runs a mount until it has ended. Unless `how` is null, it receives the `detail` of the event
/// UNMOUNTED. Call `ostrakon_release` afterwards.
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
    let run = || {
        // SAFETY: the caller guarantees the pointers.
        let platform = unsafe { read_functions(platform, &NEEDED) }?;
        let wait = platform.wait.ok_or(ostrakon_error::PlatformFunction)?;
        // SAFETY: the caller guarantees the pointers.
        unsafe { enter_body(mount, |_| ()) }?;
        // The first turn is due at once.
        let mut deadline = 0;
        loop {
            // SAFETY: the caller guarantees the pointers. No other call is under way while C waits.
            let ended = unsafe {
                wait(platform.context, mount, deadline);
                platform.turn(mount, &mut deadline)?
            };
            match ended {
                // SAFETY: the caller guarantees the pointers.
                Some(ended) if !how.is_null() => return unsafe { put(how, ended.into()) },
                Some(_) => return Ok(()),
                None => {}
            }
        }
    };
    run().err().unwrap_or(ostrakon_error::None)
}

/// Runs one turn, for a platform that has its own main loop. Pass all input to the mount first. The
/// turn handles time-outs, and calls the platform's functions for all work that is due. The next
/// turn is due at `*deadline_us`, or when something comes in; `UINT64_MAX` is never. NOTHING: the
/// mount has ended.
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
    let turn = || {
        let mut deadline = 0;
        // SAFETY: the caller guarantees the pointers.
        unsafe {
            put(deadline_us, deadline)?;
            let ended = read_functions(platform, &NEEDED)?.turn(mount, &mut deadline)?;
            put(deadline_us, deadline)?;
            ended.map_or(Ok(()), |_| Err(ostrakon_error::Nothing))
        }
    };
    turn().err().unwrap_or(ostrakon_error::None)
}
