//! The `ostrakon_durable_...` calls: an application's own server with a durable state, and its client.

use core::ffi::{CStr, c_char, c_void};
use core::mem::offset_of;
use core::net::SocketAddr;

use ostrakon_core::durable::{
    Application, Buffer, Client, Error, FencedClient, Problem, Request, Server, Spec,
};
use ostrakon_core::{BootId, HostId, Instant, Rid};

use crate::convert::{self, Outcome, check_pointer, read_callbacks, write_out};
use crate::input::fence_outcome;
use crate::memory::enter;
use crate::{OSTRAKON_MOUNT_ALIGN, ostrakon_address, ostrakon_error, ostrakon_mount};

/// The fixed part of `OSTRAKON_DURABLE_BYTES`. A plain client needs only this.
pub const OSTRAKON_DURABLE_BASE_BYTES: usize = 1600;

/// The fixed part for each client in `OSTRAKON_DURABLE_BYTES`.
pub const OSTRAKON_DURABLE_CLIENT_BYTES: usize = 46;

/// The part for each entry and each client in `OSTRAKON_DURABLE_FENCED_BYTES`.
pub const OSTRAKON_DURABLE_ENTRY_BYTES: usize = 49;

// The header's size macros repeat `Spec::memory_bytes`. These checks compare the two for a sample: 8 clients,
// 3 fenced clients, a state of 100 bytes and messages of 10 bytes.
const _: () = {
    let plain = Spec::new("any", 0, 0, 0);
    let more = plain.with_fenced_clients(3).memory_bytes(8) - plain.memory_bytes(8);
    assert!(more == 2 + (3 + 8) * OSTRAKON_DURABLE_ENTRY_BYTES);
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
    /// The application has fenced clients, and this one has not called `ostrakon_durable_register`.
    NotRegistered = 13,
    /// The leader's `admits` has refused the registration.
    NotFenceable = 14,
    /// The leader has refused the registration, because its table of fenced clients is full.
    TooManyFencedClients = 15,
    /// Only for `unavailable`: the state was imported, and `restored` is null. This voter hands over.
    RestoreUnsupported = 17,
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
    /// Frees what a client held, after it has left or was evicted. An evicted client may still run, unless
    /// the application has `fenced_clients`.
    pub reclaim: unsafe extern "C" fn(context: *mut c_void, state: *mut ostrakon_buffer, client: u64),
    /// Reports why this leader cannot serve, as an `ostrakon_durable_result`. May be null.
    pub unavailable: Option<unsafe extern "C" fn(context: *mut c_void, result: u32)>,
}

/// A client that writes to the shared disk itself, and is fenced before its resources are reclaimed.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_fenced_client {
    /// Its node ID.
    pub client: u64,
    /// The ID of its machine, or 0.
    pub host: u64,
    /// The ID of that machine's boot, or all 0. A client of a later boot confirms the fence of this one.
    pub boot: [u8; 16],
    /// The address of its host. The port is not used.
    pub address: ostrakon_address,
    /// 1 if it is to be fenced now. 0 while the leader hears no other voter, and so may be the one at fault.
    pub is_fence_due: u32,
    /// 0.
    pub reserved: u32,
}

impl From<&FencedClient> for ostrakon_fenced_client {
    fn from(client: &FencedClient) -> Self {
        Self {
            client: client.rid.value(),
            host: client.host.0,
            boot: client.boot.0,
            address: SocketAddr::new(client.address, 0).into(),
            is_fence_due: client.is_fence_due.into(),
            reserved: 0,
        }
    }
}

/// The optional parts of an application. Each callback may be null, and gets the application's `context`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct ostrakon_application_options {
    /// Converts the state of an earlier version, and returns 0. Any other value leaves the state unchanged,
    /// and this voter hands over.
    pub upgrade: Option<
        unsafe extern "C" fn(context: *mut c_void, state: *mut ostrakon_buffer, from_version: u32) -> u32,
    >,
    /// The state was imported from a backup. Advance IDs and tokens here. Null refuses such a state, and an
    /// empty function accepts it as it is.
    pub restored: Option<unsafe extern "C" fn(context: *mut c_void, state: *mut ostrakon_buffer)>,
    /// Returns 0 to refuse the registration of a client whose host could not be fenced.
    pub admits:
        Option<unsafe extern "C" fn(context: *mut c_void, client: *const ostrakon_fenced_client) -> u32>,
    /// The most fenced clients, up to 1024, or 0 for none. The name then has at most 23 bytes, and a voter
    /// needs `OSTRAKON_DURABLE_FENCED_BYTES` of additional memory.
    pub fenced_clients: u32,
    /// 0.
    pub reserved: u32,
}

/// Lies at the start of the caller's memory. The server has the rest.
pub(crate) struct Endpoints {
    pub(crate) server: Server<Callbacks, &'static mut [u8]>,
    pub(crate) client: Client,
}

pub(crate) struct Callbacks(ostrakon_application, ostrakon_application_options);

/// Lends a buffer's whole memory to C, and then applies the new length.
fn lend<R>(buffer: &mut Buffer<'_>, callback: impl FnOnce(&mut ostrakon_buffer) -> R) -> R {
    let length = buffer.len();
    let capacity = buffer.capacity();
    // Growing zeroes the added bytes, as `ostrakon_buffer` promises. It cannot fail within the capacity.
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

        if code == 0 {
            Ok(())
        } else {
            Err(Error::Rejected(code))
        }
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

    fn upgrade(&self, state: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        let upgrade = self.1.upgrade.ok_or(Error::WrongApplication)?;
        // SAFETY: as in `apply`.
        match lend(state, |state| unsafe {
            upgrade(self.0.context, state, from_version)
        }) {
            0 => Ok(()),
            _ => Err(Error::WrongApplication),
        }
    }

    fn restored(&self, state: &mut Buffer<'_>) {
        let Some(restored) = self.1.restored else {
            return state.refuse_restore();
        };
        // SAFETY: as in `apply`.
        lend(state, |state| unsafe { restored(self.0.context, state) });
    }

    fn admits(&self, client: &FencedClient) -> bool {
        // SAFETY: as in `apply`.
        (self.1.admits).is_none_or(|admits| unsafe { admits(self.0.context, &client.into()) } != 0)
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
    let options = ostrakon_application_options::default();
    // SAFETY: the caller guarantees the other pointers.
    unsafe { ostrakon_durable_attach_with_options(mount, application, &options, memory, bytes) }
}

/// Like `ostrakon_durable_attach`, for an application with upgrades, restores or fenced clients.
///
/// # Safety
/// As for `ostrakon_durable_attach`. `options` is null or valid, and is copied.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_attach_with_options(
    mount: *mut ostrakon_mount,
    application: *const ostrakon_application,
    options: *const ostrakon_application_options,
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
            let options = read_callbacks(options, &[])?;
            let endpoints: *mut Endpoints = memory.cast();
            check_pointer(application.name).and(check_pointer(endpoints))?;

            let name = CStr::from_ptr(application.name).to_str().unwrap_or_default();
            let spec = Spec::try_new(
                name,
                application.version,
                application.state_bytes as usize,
                application.message_bytes as usize,
            )
            .and_then(|spec| match options.fenced_clients {
                0 => Some(spec),
                count => spec.try_with_fenced_clients(count.try_into().ok()?),
            })
            .ok_or(ostrakon_error::UnknownValue)?;
            if application.reserved != 0 || options.reserved != 0 {
                return Err(ostrakon_error::UnknownValue);
            }

            // A mount has one caller: this client or the store's. A view of the superblock shows that
            // the mount has already run, so it is too late to attach.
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
                server: Server::new(spec, Callbacks(application, options), rest),
                client: Client::new(spec),
            });
            mount.service().durable = Some(&mut *endpoints);
            Ok(())
        })
    }
}

/// # Safety
/// As for [`enter`].
unsafe fn with_endpoints(
    mount: *mut ostrakon_mount,
    act: impl FnOnce(&mut Endpoints) -> Outcome,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        enter(mount, |mount| {
            act(mount
                .service()
                .durable
                .as_mut()
                .ok_or(ostrakon_error::ServiceCallback)?)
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
    unsafe { with_endpoints(mount, |endpoints| act(&mut endpoints.client)) }
}

const fn call_error(error: Error) -> ostrakon_error {
    match error {
        Error::Busy => ostrakon_error::NotNow,
        Error::RequestTooLarge => ostrakon_error::BodyTooLong,
        _ => ostrakon_error::UnknownValue,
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
            client.send(convert::bytes(request, length)?).map_err(call_error)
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

/// Sends a fenced client's first request, with the `address`, `host` and `boot` of `identity`. Receive its
/// empty response like any other. Returns CONFIG_ADDRESS without an address, and UNKNOWN_VALUE without
/// `fenced_clients`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `identity` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_register(
    mount: *mut ostrakon_mount,
    identity: *const ostrakon_fenced_client,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        with_client(mount, |client| {
            check_pointer(identity)?;
            let identity = &*identity;
            // Only the IP address is used, but `read` refuses port 0, so supply any other.
            let address = ostrakon_address {
                port: 1,
                ..identity.address
            }
            .read()?;
            (client.register(address.ip(), HostId(identity.host), BootId(identity.boot))).map_err(call_error)
        })
    }
}

/// Sends a fenced client's promise that it issues no more writes. The leader frees what it holds after the write
/// timeout. Receive the response before you unmount. `former` is 0, or this client's node ID before its eviction.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_release(mount: *mut ostrakon_mount, former: u64) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        with_client(mount, |client| {
            client.release(Rid::new(former)).map_err(call_error)
        })
    }
}

/// Gets the lost client with this index, which keeps its resources until `ostrakon_durable_confirm_fence`.
/// Returns NOTHING beyond the last one, and unless this node serves. Fence one at a time, if `is_fence_due`.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`; `client` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_quarantined(
    mount: *mut ostrakon_mount,
    now_us: u64,
    index: usize,
    client: *mut ostrakon_fenced_client,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        with_endpoints(mount, |endpoints| {
            check_pointer(client)?;
            let found = endpoints.server.quarantined(Instant(now_us)).nth(index);
            write_out(client, (&found.ok_or(ostrakon_error::Nothing)?).into())
        })
    }
}

/// Reports the `ostrakon_fence_outcome` of a quarantined client's fence. Run a turn right afterwards. Returns
/// NOT_NOW until a turn has applied the previous confirmation.
///
/// # Safety
/// `mount` is null or comes from `ostrakon_start`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_durable_confirm_fence(
    mount: *mut ostrakon_mount,
    client: u64,
    outcome: u32,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        with_endpoints(mount, |endpoints| {
            let client = Rid::new(client).ok_or(ostrakon_error::UnknownValue)?;
            (endpoints.server.confirm_fence(client, fence_outcome(outcome)?)).map_err(call_error)
        })
    }
}
