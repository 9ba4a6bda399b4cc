//! The client of the store. `request` encodes requests, and `answer` converts their answers.

mod answer;
mod request;

use core::ffi::c_void;
use core::mem::offset_of;

use ostrakon_core::store::{Application, Client, Failure, Lane, LeaseId, Piece, WithStreams};

use crate::convert::{Outcome, bytes, put, read_functions};
use crate::memory::enter;
use crate::service::Callbacks;
use crate::{ostrakon_error, ostrakon_mount};
pub use answer::*;
pub use request::*;

/// Requests to the store that a mount can have under way. Each takes a lane, counted from 0.
pub const OSTRAKON_STORE_LANES: usize = 8;

/// The functions that a user of the store provides. All are required. None may call the mount: note
/// what to do, and do it in `wait`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_user {
    /// Handed to every function; may be null.
    pub context: *mut c_void,
    /// Takes the next piece of an answer. The piece and its bytes are valid only during the call.
    pub piece: unsafe extern "C" fn(context: *mut c_void, lane: u32, piece: *const ostrakon_store_piece),
    /// The answer is complete, or the request has failed. The lane is free again. `end` says what
    /// `number` means.
    pub ended: unsafe extern "C" fn(context: *mut c_void, lane: u32, end: ostrakon_store_end, number: u64),
    /// Returns 1 if `send` can take a long message on `conn` now, and a few short ones after it.
    /// Otherwise returns 0. Then a turn is due when there is room again.
    pub has_room: unsafe extern "C" fn(context: *mut c_void, conn: u32) -> u32,
}

const NEEDED: [usize; 3] = [
    offset_of!(ostrakon_store_user, piece),
    offset_of!(ostrakon_store_user, ended),
    offset_of!(ostrakon_store_user, has_room),
];

/// The service of a mount, with the client of the store.
pub(crate) type Ends = WithStreams<Callbacks, (), Client<Requests, OSTRAKON_STORE_LANES>>;

/// The user, and the requests in the user's memory.
pub(crate) struct Requests {
    pub(crate) user: Option<ostrakon_store_user>,
    lanes: [*const [u8]; OSTRAKON_STORE_LANES],
}

/// Adds a client without a user to this service.
pub(crate) const fn ends(service: Callbacks) -> Ends {
    let none: &[u8] = &[];
    WithStreams {
        service,
        backend: (),
        caller: Client::new(Requests {
            user: None,
            lanes: [none; OSTRAKON_STORE_LANES],
        }),
    }
}

impl Application for Requests {
    fn request(&self, lane: Lane) -> &[u8] {
        // SAFETY: the client asks only for a busy lane, whose bytes the caller of
        // `ostrakon_store_begin` keeps unchanged.
        unsafe { &*self.lanes[usize::from(lane.0)] }
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        if let (Some(user), Some(piece)) = (&self.user, ostrakon_store_piece::of(piece)) {
            // SAFETY: the function takes this context, and the piece lives for the call.
            unsafe { (user.piece)(user.context, lane.0.into(), &piece) }
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        let (end, number) = ostrakon_store_end::of(result);
        if let Some(user) = &self.user {
            // SAFETY: the function takes this context.
            unsafe { (user.ended)(user.context, lane.0.into(), end, number) }
        }
    }
}

fn read_lane(lane: u32) -> Outcome<Lane> {
    let exists = lane < OSTRAKON_STORE_LANES as u32;
    exists
        .then_some(Lane(lane as u8))
        .ok_or(ostrakon_error::UnknownValue)
}

/// Copies the functions of `user` into the mount. Call it before the first request. Returns
/// PLATFORM_FUNCTION if a function is null.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `user` is null or points to an
/// `ostrakon_store_user`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_attach(
    mount: *mut ostrakon_mount,
    user: *const ostrakon_store_user,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.service().caller.application.user = Some(read_functions(user, &NEEDED)?);
            Ok(())
        })
    }
}

/// Sends an encoded request on a free lane. The store carries it out once, across any number of
/// fail-overs. A turn is due at once. Returns NOT_NOW if the lane is busy, and PLATFORM_FUNCTION
/// without `ostrakon_store_attach`.
///
/// If the mount ends first, `ended` is not called, and the request may have been carried out.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `request` is null or points to `length` bytes.
/// These bytes are not copied. They must stay unchanged until `ended`, `ostrakon_store_cancel` or
/// `ostrakon_release`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_begin(
    mount: *mut ostrakon_mount,
    lane: u32,
    request: *const u8,
    length: usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            let (client, lane) = (&mut mount.service().caller, read_lane(lane)?);
            client.application.user.ok_or(ostrakon_error::PlatformFunction)?;
            if client.is_busy(lane) {
                return Err(ostrakon_error::NotNow);
            }
            client.application.lanes[usize::from(lane.0)] = bytes(request, length)?;
            client.begin(lane);
            Ok(())
        })
    }
}

/// Frees a lane at once, without a call of `ended`. This is how a watch ends. Any other request may
/// still be carried out. A turn is due at once.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_cancel(mount: *mut ostrakon_mount, lane: u32) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        enter(mount, |mount| {
            mount.service().caller.cancel(read_lane(lane)?);
            Ok(())
        })
    }
}

/// The lease that ends when this mount leaves or is evicted. A lock is a key with this lease.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `lease` is null or points to a `uint64_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_mount_lease(
    mount: *mut ostrakon_mount,
    lease: *mut u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe { enter(mount, |mount| put(lease, LeaseId::of_mount(mount.rid()).0)) }
}
