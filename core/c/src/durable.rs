//! The `ostrakon_durable_...` calls: an application's own server with a durable state, and its client.

use core::ffi::{CStr, c_char, c_void};
use core::mem::offset_of;

use ostrakon_core::Rid;
use ostrakon_core::durable::{Application, Buffer, Client, Error, Problem, Request, Server, Spec};

use crate::convert::{self, Outcome, check_pointer, read_callbacks, write_out};
use crate::memory::enter;
use crate::{OSTRAKON_MOUNT_ALIGN, ostrakon_error, ostrakon_mount};

/// The fixed part of `OSTRAKON_DURABLE_BYTES`. A plain client needs only this.
pub const OSTRAKON_DURABLE_BASE_BYTES: usize = 1536;

/// The fixed part for each client in `OSTRAKON_DURABLE_BYTES`.
pub const OSTRAKON_DURABLE_CLIENT_BYTES: usize = 46;

const _: () = {
    let variable = 2 * 100 + 10 + 8 * (OSTRAKON_DURABLE_CLIENT_BYTES + 2 * 10);
    let fixed = Spec::new("any", 0, 0, 0).memory_bytes(0);
    assert!(Spec::new("any", 0, 100, 10).memory_bytes(8) == fixed + variable);
    assert!(size_of::<Endpoints>() + fixed <= OSTRAKON_DURABLE_BASE_BYTES);
    assert!(align_of::<Endpoints>() <= OSTRAKON_MOUNT_ALIGN);
};

/// How a request has ended. After EVICTED, CORRUPT, OCCUPIED and VOLUME_TOO_SMALL, a former leader may have
/// applied it. The other errors have changed nothing.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_durable_result {
    /// The request was applied, and is durable.
    Ok = 0,
    /// The request exceeds the leader's `message_bytes`.
    RequestTooLarge = 1,
    /// The response would exceed `message_bytes`.
    ResponseTooLarge = 2,
    /// The state would exceed `state_bytes`.
    StateTooLarge = 3,
    /// The volume belongs to an application with another name or version.
    WrongApplication = 5,
    /// What this client held was reclaimed.
    Evicted = 6,
    /// Neither copy of the state is intact.
    Corrupt = 7,
    /// The application's area holds a store or unknown data.
    Occupied = 8,
    /// The volume is too small for the application.
    VolumeTooSmall = 9,
    /// Only for `unavailable`: the volume has another application or version. This voter hands over.
    OtherApplication = 10,
    /// Only for `unavailable`: the stored state exceeds this voter's limits, so it hands over.
    LimitsTooSmall = 11,
    /// Only for `unavailable`: the memory is too small for the volume's clients, so this voter hands over.
    MemoryTooSmall = 12,
    /// `apply` has rejected the request. Its code is added to this value.
    Rejected = 65536,
}

/// The state or a response, during a callback.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_buffer {
    /// `capacity` bytes without any alignment. Those from `length` on are zero.
    pub bytes: *mut u8,
    /// The bytes in use, which you may change. More than `capacity` fails the request as too large.
    pub length: usize,
    /// The limit.
    pub capacity: usize,
}

/// An application. Its callbacks run on the leader. They must not block or call into the mount, and should
/// change nothing but the state.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_application {
    /// Passed to every callback.
    pub context: *mut c_void,
    /// The name: 1 to 32 bytes of UTF-8, and a NUL.
    pub name: *const c_char,
    /// The volume, its leader and the clients must agree on name and version.
    pub version: u32,
    /// The limit for the state, at most 65536.
    pub state_bytes: u32,
    /// The limit for each request and response, at most 896.
    pub message_bytes: u32,
    /// 0.
    pub reserved: u32,
    /// Applies a request to the state, which is empty on a new volume. Returns 0, or a code of your own that
    /// rejects the request and discards its changes.
    pub apply: unsafe extern "C" fn(
        context: *mut c_void,
        state: *mut ostrakon_buffer,
        client: u64,
        request: *const u8,
        length: usize,
        response: *mut ostrakon_buffer,
    ) -> u16,
    /// Frees what a client held, after it has left or was evicted. An evicted client may still run.
    pub reclaim: unsafe extern "C" fn(context: *mut c_void, state: *mut ostrakon_buffer, client: u64),
    /// Reports why this leader cannot serve, as an `ostrakon_durable_result`. May be null.
    pub unavailable: Option<unsafe extern "C" fn(context: *mut c_void, result: u32)>,
}

/// Lies at the start of the caller's memory. The server has the rest.
pub(crate) struct Endpoints {
    pub(crate) server: Server<Callbacks, &'static mut [u8]>,
    pub(crate) client: Client,
}

pub(crate) struct Callbacks(ostrakon_application);

/// Lends a buffer's whole memory to C, and then applies the new length.
fn lend<R>(buffer: &mut Buffer<'_>, callback: impl FnOnce(&mut ostrakon_buffer) -> R) -> R {
    let length = buffer.len();
    let capacity = buffer.capacity();
    let _ = buffer.resize(capacity);
    let mut lent = ostrakon_buffer {
        bytes: buffer.as_mut_ptr(),
        length,
        capacity,
    };
    let result = callback(&mut lent);
    // The buffer remembers an overflow, which fails the request.
    if buffer.resize(lent.length).is_err() {
        buffer.truncate(length);
    }
    result
}

impl Application for Callbacks {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        let client = request.client.value();
        let body = request.body;
        let code = lend(state, |state| {
            // SAFETY: the callbacks take this context, and the buffers live for the call.
            lend(response, |response| unsafe {
                (self.0.apply)(self.0.context, state, client, body.as_ptr(), body.len(), response)
            })
        });
        (code == 0).then_some(()).ok_or(Error::Rejected(code))
    }

    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        // SAFETY: as in `apply`.
        lend(state, |state| unsafe {
            (self.0.reclaim)(self.0.context, state, client.value());
        });
    }

    fn unavailable(&self, problem: Problem) {
        if let Some(unavailable) = self.0.unavailable {
            // SAFETY: as in `apply`.
            unsafe { unavailable(self.0.context, Error::Unavailable(problem).number()) }
        }
    }
}

/// Lets the mount call this application, and serve it while it leads. Call it after each start, before the
/// first turn. Returns NOT_NOW if that is too late or the mount has a store client, and UNKNOWN_VALUE for an
/// invalid name or limit.
///
/// A voter needs `OSTRAKON_DURABLE_BYTES` of `memory`, for the volume's `clients_max`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `application` is null or valid, and is copied. `memory`
/// is null or has `bytes` bytes, which belong to the mount until it is released or started again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_attach(
    mount: *mut ostrakon_mount,
    application: *const ostrakon_application,
    memory: *mut c_void,
    bytes: usize,
) -> ostrakon_error {
    const REQUIRED: [usize; 2] = [
        offset_of!(ostrakon_application, apply),
        offset_of!(ostrakon_application, reclaim),
    ];
    // SAFETY: the caller guarantees the pointers. The endpoints and the server's memory do not overlap.
    unsafe {
        enter(mount, |mount| {
            let application = read_callbacks(application, &REQUIRED)?;
            let endpoints: *mut Endpoints = memory.cast();
            check_pointer(application.name).and(check_pointer(endpoints))?;
            let name = CStr::from_ptr(application.name).to_str().unwrap_or_default();
            let spec = Spec::try_new(
                name,
                application.version,
                application.state_bytes as usize,
                application.message_bytes as usize,
            )
            .ok_or(ostrakon_error::UnknownValue)?;
            if application.reserved != 0 {
                return Err(ostrakon_error::UnknownValue);
            }
            let has_caller =
                mount.service().durable.is_some() || mount.service().caller.application.user.is_some();
            if has_caller || mount.super_view().is_some() {
                return Err(ostrakon_error::NotNow);
            } else if bytes < OSTRAKON_DURABLE_BASE_BYTES {
                return Err(ostrakon_error::BufferTooSmall);
            }
            // C may pass uninitialized memory, which a slice must not cover.
            memory.cast::<u8>().write_bytes(0, bytes);
            let rest = convert::bytes_mut(endpoints.add(1).cast(), bytes - size_of::<Endpoints>())?;
            endpoints.write(Endpoints {
                server: Server::new(spec, Callbacks(application), rest),
                client: Client::new(spec),
            });
            mount.service().durable = Some(&mut *endpoints);
            Ok(())
        })
    }
}

/// # Safety
/// As for [`enter`].
unsafe fn with_client(
    mount: *mut ostrakon_mount,
    act: impl FnOnce(&mut Client) -> Outcome,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        enter(mount, |mount| {
            act(&mut mount
                .service()
                .durable
                .as_mut()
                .ok_or(ostrakon_error::ServiceCallback)?
                .client)
        })
    }
}

/// Sends a copy of the request. It is applied once, even across failovers. Run a turn right afterwards.
/// Returns NOT_NOW until the previous response was received, BODY_TOO_LONG above `message_bytes`, and
/// SERVICE_CALLBACK before `ostrakon_durable_attach`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `request` is null or points to `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_send(
    mount: *mut ostrakon_mount,
    request: *const u8,
    length: usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        with_client(mount, |client| {
            client
                .send(convert::bytes(request, length)?)
                .map_err(|error| match error {
                    Error::Busy => ostrakon_error::NotNow,
                    _ => ostrakon_error::BodyTooLong,
                })
        })
    }
}

/// Receives the response, or returns NOTHING. `*result` is an `ostrakon_durable_result`. `*response` points
/// to `*length` bytes, which stay valid until the next `ostrakon_durable_send`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_receive(
    mount: *mut ostrakon_mount,
    result: *mut u32,
    response: *mut *const u8,
    length: *mut usize,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        with_client(mount, |client| {
            // Checked first, so that a wrong pointer does not lose the response.
            check_pointer(result)
                .and(check_pointer(response))
                .and(check_pointer(length))?;
            let received = client.take_response().ok_or(ostrakon_error::Nothing)?;
            write_out(result, received.err().map_or(0, Error::number))?;
            write_out(response, received.unwrap_or_default().as_ptr())?;
            write_out(length, received.unwrap_or_default().len())
        })
    }
}

/// Stops waiting for the response. The request may still be applied, but not after a later one.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_cancel(mount: *mut ostrakon_mount) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        with_client(mount, |client| {
            client.cancel();
            Ok(())
        })
    }
}
