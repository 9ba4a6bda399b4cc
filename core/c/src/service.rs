//! Adapts C callbacks to core's `Service` trait. A service is an application-defined request handler that
//! runs on the leader. Clients call it with `ostrakon_submit`.

use core::ffi::c_void;

use ostrakon_core::format::wire::Status;
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::{Ballot, Rid, Service};

use crate::convert::Outcome;
use crate::memory::enter;
use crate::{ostrakon_ballot, ostrakon_error, ostrakon_mount};

/// A service request, as received by the leader.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_request {
    /// The client's node ID (rid).
    pub client: u64,
    /// The request's ID within its session.
    pub id: u64,
    /// This leader's ballot. Its term is the fencing token.
    pub server: ostrakon_ballot,
    /// The body of the request. It is valid only during the callback.
    pub body: *const u8,
    /// Length of `body`.
    pub length: usize,
    /// The command number, at least `OSTRAKON_COMMAND_SERVICE`.
    pub command: u16,
    /// 0.
    pub reserved: [u8; 6],
}

/// A request handler that runs on the leader. All callbacks are required, and none may call into the
/// mount (REENTERED).
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_service {
    /// Passed to every callback.
    pub context: *mut c_void,
    /// This mount leads, and no write of a former leader can still land, so the service may start. After
    /// a fence, that takes up to W: see `ostrakon_tolerate_late_writes`.
    pub started: Option<unsafe extern "C" fn(context: *mut c_void, server: ostrakon_ballot)>,
    /// This mount has stopped leading. The service must stop all its work.
    pub stopped: Option<unsafe extern "C" fn(context: *mut c_void)>,
    /// Executes a request. Writes a response of at most `room` bytes to `answer`, and its size to
    /// `*length`. Returns 0 for success, 1 for a service error (described in the response), or 2 for an
    /// unknown command. If `*length` exceeds `OSTRAKON_RESPONSE_BYTES`, which is less than `room`, the
    /// client receives a service error without a body.
    pub handle: Option<
        unsafe extern "C" fn(
            context: *mut c_void,
            request: *const ostrakon_request,
            answer: *mut u8,
            room: usize,
            length: *mut usize,
        ) -> u32,
    >,
    /// A client has unmounted or been evicted. Release its resources.
    pub client_gone: Option<unsafe extern "C" fn(context: *mut c_void, client: u64)>,
}

/// The service of a mount: C's callbacks, or none.
pub(crate) struct ServiceCallbacks(Option<CheckedCallbacks>);

/// An `ostrakon_service` whose callbacks are known not to be null.
struct CheckedCallbacks {
    context: *mut c_void,
    started: unsafe extern "C" fn(*mut c_void, ostrakon_ballot),
    stopped: unsafe extern "C" fn(*mut c_void),
    handle: unsafe extern "C" fn(*mut c_void, *const ostrakon_request, *mut u8, usize, *mut usize) -> u32,
    client_gone: unsafe extern "C" fn(*mut c_void, u64),
    tolerates_late_writes: bool,
}

impl ServiceCallbacks {
    /// Copies the callbacks, if there are any.
    ///
    /// # Safety
    /// `service` is null or points to an `ostrakon_service` whose callbacks may be called with its
    /// context for as long as the mount lives.
    pub(crate) unsafe fn read(service: *const ostrakon_service) -> Outcome<Self> {
        if service.is_null() {
            return Ok(Self(None));
        }
        if !service.is_aligned() {
            return Err(ostrakon_error::Misaligned);
        }

        // SAFETY: not null, aligned, and a service as the caller promises.
        let service = unsafe { *service };
        let (Some(started), Some(stopped), Some(handle), Some(client_gone)) = (
            service.started,
            service.stopped,
            service.handle,
            service.client_gone,
        ) else {
            return Err(ostrakon_error::ServiceCallback);
        };

        Ok(Self(Some(CheckedCallbacks {
            context: service.context,
            started,
            stopped,
            handle,
            client_gone,
            tolerates_late_writes: false,
        })))
    }
}

impl Service for ServiceCallbacks {
    fn started(&mut self, server: Ballot) {
        if let Some(service) = &self.0 {
            // SAFETY: the caller of `read` guarantees that the callbacks take this context.
            unsafe { (service.started)(service.context, server.into()) }
        }
    }

    fn stopped(&mut self) {
        if let Some(service) = &self.0 {
            // SAFETY: as in `started`.
            unsafe { (service.stopped)(service.context) }
        }
    }

    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        let Some(service) = &self.0 else {
            return Reply::Unknown;
        };

        let c_request = ostrakon_request {
            client: request.client.value(),
            id: request.id.0,
            server: request.server.into(),
            body: request.body.as_ptr(),
            length: request.body.len(),
            command: request.command.0,
            reserved: [0; 6],
        };

        let mut length = 0;
        let bytes = answer.as_mut_ptr();
        let capacity = answer.len();
        // SAFETY: as in `started`; the request and the buffers live for the call.
        let status = unsafe { (service.handle)(service.context, &c_request, bytes, capacity, &mut length) };
        match status {
            0 => Reply::Now(Status::Ok, length),
            1 => Reply::Now(Status::ServiceError, length),
            _ => Reply::Unknown,
        }
    }

    fn tolerates_late_writes(&self) -> bool {
        // Without a service, there is nothing that a fenced leader's late write could disturb.
        self.0
            .as_ref()
            .is_none_or(|service| service.tolerates_late_writes)
    }

    fn client_gone(&mut self, client: Rid) {
        if let Some(service) = &self.0 {
            // SAFETY: as in `started`.
            unsafe { (service.client_gone)(service.context, client.value()) }
        }
    }
}

/// Declares that the mount's service may start while a fenced leader's last write can still land, for
/// example because it stores nothing. That shortens a failover by up to W. Call it after each start, before
/// the first turn. Returns NOT_NOW once the mount has read the volume.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_tolerate_late_writes(mount: *mut ostrakon_mount) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        enter(mount, |mount| {
            if mount.super_view().is_some() {
                return Err(ostrakon_error::NotNow);
            }

            let service = mount.service();
            // With the store, `MountService` wraps the C service, so unwrap one more level.
            #[cfg(feature = "store")]
            let service = &mut service.service;
            if let Some(callbacks) = &mut service.0 {
                callbacks.tolerates_late_writes = true;
            }
            Ok(())
        })
    }
}
