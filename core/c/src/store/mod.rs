//! The `ostrakon_store_...` calls: the low-level, asynchronous store client, with transactions and
//! leases. `request` encodes requests, and `response` converts responses for the C callbacks.
//!
//! A *lane* is a slot for one outstanding request. A response arrives as a sequence of *pieces*.

mod request;
mod response;

use core::ffi::c_void;
use core::mem::offset_of;

use ostrakon_core::server::stream::Caller;
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::store::{Application, Client, Failure, Lane, LeaseId, Piece};
use ostrakon_core::{Ballot, Rid, Service};

use crate::convert::{Outcome, bytes, read_callbacks, write_out};
use crate::memory::enter;
use crate::service::ServiceCallbacks;
use crate::{ostrakon_error, ostrakon_mount};
pub use request::*;
pub use response::*;

/// Maximum number of outstanding store requests per mount. Each occupies a lane (request slot), numbered
/// from 0.
pub const OSTRAKON_STORE_LANES: usize = 8;

/// The application's store callbacks. All are required. None may call into the mount: defer such work to
/// `wait`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_store_user {
    /// Passed to every callback; may be null.
    pub context: *mut c_void,
    /// Receives the next piece of a response. The piece and its data are valid only during the call.
    pub piece: unsafe extern "C" fn(context: *mut c_void, lane: u32, piece: *const ostrakon_store_piece),
    /// Reports that a request has completed or failed, which frees its lane. The meaning of `number`
    /// depends on `end`.
    pub ended: unsafe extern "C" fn(context: *mut c_void, lane: u32, end: ostrakon_store_end, number: u64),
    /// Flow control: returns 1 if `send` can accept one large message and a few short ones on `conn`.
    /// Otherwise returns 0, and you must run a turn once space is available.
    pub has_room: unsafe extern "C" fn(context: *mut c_void, conn: u32) -> u32,
}

/// Offsets of the callbacks that must not be null.
const REQUIRED: [usize; 3] = [
    offset_of!(ostrakon_store_user, piece),
    offset_of!(ostrakon_store_user, ended),
    offset_of!(ostrakon_store_user, has_room),
];

/// The mount's service, combined with the store client.
pub(crate) struct MountService {
    pub(crate) service: ServiceCallbacks,
    pub(crate) caller: Client<Requests, OSTRAKON_STORE_LANES>,
    /// Takes the stream from the store client.
    #[cfg(feature = "durable")]
    pub(crate) durable: Option<&'static mut crate::durable::Endpoints>,
}

impl Service for MountService {
    fn started(&mut self, server: Ballot) {
        self.service.started(server);
    }
    fn stopped(&mut self) {
        self.service.stopped();
    }
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        self.service.handle(request, answer)
    }
    fn client_gone(&mut self, client: Rid) {
        self.service.client_gone(client);
    }
    fn tolerates_late_writes(&self) -> bool {
        self.service.tolerates_late_writes()
    }
    #[cfg(feature = "durable")]
    fn backend(&mut self) -> Option<&mut dyn ostrakon_core::server::stream::Backend> {
        Some(&mut self.durable.as_mut()?.server)
    }
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        #[cfg(feature = "durable")]
        if let Some(durable) = &mut self.durable {
            return Some(&mut durable.client);
        }
        Some(&mut self.caller)
    }
}

/// The application's callbacks, and each lane's encoded request in the application's memory.
pub(crate) struct Requests {
    pub(crate) user: Option<ostrakon_store_user>,
    lanes: [*const [u8]; OSTRAKON_STORE_LANES],
}

/// Adds a store client to `service`. It has no callbacks until `ostrakon_store_attach`.
pub(crate) const fn mount_service(service: ServiceCallbacks) -> MountService {
    let none: &[u8] = &[];
    MountService {
        service,
        #[cfg(feature = "durable")]
        durable: None,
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

/// Registers a copy of the store callbacks. Call it before the first request. Returns PLATFORM_FUNCTION
/// if a callback is null.
///
/// Encode a request with `ostrakon_store_encode_...`, and send it with `ostrakon_store_begin`. This is only a
/// client: such a mount cannot serve or format a store, so requests fail with NO_STORE while it leads. The kit
/// never calls your `has_room`, because its link tracks buffer space.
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
            // A mount has one caller, and a durable application's client has already taken that place.
            #[cfg(feature = "durable")]
            if mount.service().durable.is_some() {
                return Err(ostrakon_error::NotNow);
            }
            mount.service().caller.application.user = Some(read_callbacks(user, &REQUIRED)?);
            Ok(())
        })
    }
}

/// Sends an encoded request on a free lane. The store executes it at most once, even across failovers.
/// Run a turn right afterwards. Returns NOT_NOW if the lane is busy, and PLATFORM_FUNCTION before
/// `ostrakon_store_attach`.
///
/// If the mount ends first, `ended` is not called, and the request may or may not have been executed.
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
            let client = &mut mount.service().caller;
            let lane = read_lane(lane)?;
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

/// Frees a lane immediately, without calling `ended`. Use it to end a watch. Any other request may still
/// be executed. Run a turn right afterwards.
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

/// Returns the lease that expires when this mount shuts down or is evicted. A key with this lease can
/// serve as a lock.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `lease` is null or points to a `uint64_t`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_store_mount_lease(
    mount: *mut ostrakon_mount,
    lease: *mut u64,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe { enter(mount, |mount| write_out(lease, LeaseId::of_mount(mount.rid()).0)) }
}
