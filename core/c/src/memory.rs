//! Lays out and constructs a mount (a node) in caller-provided memory: the guard header, the body, the
//! client slots, and then the connection slots. Compile-time assertions check the sizes that the C header
//! publishes.

use core::mem::MaybeUninit;
use core::slice;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::server::{ClientSlot, ConnSlot};
use ostrakon_core::{Config, Instant, Memory, Mount, SEED_BYTES};

use crate::convert::Outcome;
use crate::guard::{self, Guarded, Opaque, enter_body};
use crate::ostrakon_error;
use crate::service::ServiceCallbacks;
#[cfg(feature = "store")]
use crate::store::{MountService, mount_service};
#[cfg(not(feature = "store"))]
use {ServiceCallbacks as MountService, core::convert::identity as mount_service};

/// Extra slots for unauthenticated connections. Further connections wait to be accepted.
const UNAUTHENTICATED_SLOTS: usize = 4;

/// Connections that a leader has in addition to one per client. See `OSTRAKON_CONNS`.
pub const OSTRAKON_SPARE_CONNS: u32 = 3;

// The last slot is for the leader's internal connection to itself, which the platform never sees.
const _: () = assert!(OSTRAKON_SPARE_CONNS as usize == UNAUTHENTICATED_SLOTS - 1);

/// Alignment of a mount's memory.
pub const OSTRAKON_MOUNT_ALIGN: usize = 8;

/// Bytes that the store client adds to a mount.
#[cfg(feature = "store")]
pub const OSTRAKON_MOUNT_STORE_BYTES: usize = 832;

/// Without the `store` feature there is no store client.
#[cfg(not(feature = "store"))]
pub const OSTRAKON_MOUNT_STORE_BYTES: usize = 0;

/// Size of a mount without clients, on 64-bit targets. See `OSTRAKON_MOUNT_BYTES`.
#[cfg(target_pointer_width = "64")]
pub const OSTRAKON_MOUNT_BASE_BYTES: usize = 16608 + OSTRAKON_MOUNT_STORE_BYTES;

/// Size of a mount without clients, on smaller targets. See `OSTRAKON_MOUNT_BYTES`.
#[cfg(not(target_pointer_width = "64"))]
pub const OSTRAKON_MOUNT_BASE_BYTES: usize = 16352 + OSTRAKON_MOUNT_STORE_BYTES;

/// Bytes that each client of the volume adds.
pub const OSTRAKON_MOUNT_CLIENT_BYTES: usize = 512;

/// An opaque handle to a mount: one node on a volume. Unrelated to file system mounts.
pub struct ostrakon_mount {
    _inside: [u8; 0],
}

impl Opaque for ostrakon_mount {
    type Body = MountBody;
    const KIND: u64 = 0;
    const BASE_BYTES: usize = OSTRAKON_MOUNT_BASE_BYTES;

    fn has_ended(body: &MountBody) -> bool {
        body.mount.has_ended()
    }
}

/// A mount's state, which one call at a time may borrow.
pub(crate) struct MountBody {
    pub(crate) mount: Mount<Slots, MountService>,
    /// The outgoing message buffer, passed to `send`.
    pub(crate) message: [u8; MESSAGE_BYTES_MAX],
    /// Bytes of one disk buffer.
    pub(crate) transfer_bytes: usize,
    /// The last value of `ostrakon_set_reachable`.
    #[cfg(feature = "kit")]
    pub(crate) is_reachable: bool,
}

/// The slot arrays that follow the body in the caller's memory.
pub(crate) struct Slots {
    clients: *mut ClientSlot,
    conns: *mut ConnSlot,
    clients_count: usize,
    conns_count: usize,
}

impl Memory for Slots {
    fn slots(&mut self) -> (&mut [ClientSlot], &mut [ConnSlot]) {
        // SAFETY: `start` initialized these slots, and only this mount uses them. The two ranges do
        // not overlap, and `&mut self` makes the borrow exclusive.
        unsafe {
            (
                slice::from_raw_parts_mut(self.clients, self.clients_count),
                slice::from_raw_parts_mut(self.conns, self.conns_count),
            )
        }
    }
}

const CLIENTS_OFFSET: usize = size_of::<Guarded<ostrakon_mount>>();

const _: () = assert!(align_of::<ClientSlot>() <= OSTRAKON_MOUNT_ALIGN);
const _: () = assert!(align_of::<ConnSlot>() <= OSTRAKON_MOUNT_ALIGN);
const _: () = assert!(CLIENTS_OFFSET.is_multiple_of(OSTRAKON_MOUNT_ALIGN));
const _: () = assert!(size_of::<ClientSlot>().is_multiple_of(OSTRAKON_MOUNT_ALIGN));
const _: () = assert!(
    CLIENTS_OFFSET + UNAUTHENTICATED_SLOTS * size_of::<ConnSlot>() <= OSTRAKON_MOUNT_BASE_BYTES,
    "the header promises enough for a mount without clients"
);
const _: () = assert!(
    OSTRAKON_MOUNT_BASE_BYTES - (CLIENTS_OFFSET + UNAUTHENTICATED_SLOTS * size_of::<ConnSlot>()) < 512,
    "and wastes next to nothing"
);
/// RAM budget on small targets, for a mount with eight clients and a one-block disk buffer.
const SMALL_RAM_BYTES: usize = 24 * 1024;
const _: () = assert!(
    size_of::<usize>() == 8
        || OSTRAKON_MOUNT_BASE_BYTES + 8 * OSTRAKON_MOUNT_CLIENT_BYTES + BLOCK_BYTES
            <= SMALL_RAM_BYTES + OSTRAKON_MOUNT_STORE_BYTES
);
const _: () = assert!(size_of::<ClientSlot>() + size_of::<ConnSlot>() == OSTRAKON_MOUNT_CLIENT_BYTES);

/// The checksum routine of this build.
pub(crate) fn checksum(bytes: &[u8]) -> u32 {
    #[cfg(not(feature = "platform-checksum"))]
    {
        ostrakon_core::platform::checksum::compact(bytes)
    }
    #[cfg(feature = "platform-checksum")]
    {
        unsafe extern "C" {
            /// CRC-32C of these bytes.
            fn ostrakon_platform_crc32c(bytes: *const u8, length: usize) -> u32;
        }
        // SAFETY: the platform reads the bytes of the slice and nothing else, as the header asks.
        unsafe { ostrakon_platform_crc32c(bytes.as_ptr(), bytes.len()) }
    }
}

/// Constructs a mount in the caller's memory. `make` runs only once the memory has passed its checks.
///
/// # Safety
/// `memory` is null or valid for reading and writing `bytes` bytes for as long as the mount lives.
pub(crate) unsafe fn start<E: From<ostrakon_error>>(
    memory: *mut ostrakon_mount,
    bytes: usize,
    clients: u32,
    make: impl FnOnce() -> Result<(Instant, Config, [u8; SEED_BYTES], ServiceCallbacks), E>,
) -> Result<(), E> {
    let clients_count = clients as usize;
    let build = |body: *mut MountBody| {
        let (now, config, seed, service) = make()?;
        // Only a leader uses client slots, so a voter needs some, and a plain client must have none.
        if config.voter.is_some() != (clients > 0) {
            return Err(ostrakon_error::ConfigClients.into());
        }

        let conns_count = if clients == 0 {
            0
        } else {
            clients_count + UNAUTHENTICATED_SLOTS
        };
        // SAFETY: everything is aligned and lies within the memory that `guard::start` has checked,
        // as the assertions above say.
        unsafe {
            let first = memory.cast::<u8>().add(CLIENTS_OFFSET).cast::<ClientSlot>();
            let conns = first.add(clients_count).cast::<ConnSlot>();
            for index in 0..clients_count {
                first.add(index).write(ClientSlot::default());
            }
            for index in 0..conns_count {
                conns.add(index).write(ConnSlot::default());
            }

            let slots = Slots {
                clients: first,
                conns,
                clients_count,
                conns_count,
            };
            (&raw mut (*body).transfer_bytes).write(config.transfer_blocks as usize * BLOCK_BYTES);
            #[cfg(feature = "kit")]
            (&raw mut (*body).is_reachable).write(true);
            (&raw mut (*body).message).write_bytes(0, 1);
            build_mount(
                &mut *(&raw mut (*body).mount).cast(),
                now,
                config,
                seed,
                slots,
                service,
            );
        }
        Ok(())
    };

    // SAFETY: the caller guarantees the memory, and `build` writes every field of the body.
    unsafe { guard::start(memory, bytes, clients, build) }
}

/// With the kit there are two callers. Inlining into both makes the compiler build the mount on the stack.
#[cfg_attr(feature = "kit", inline(never))]
#[cfg_attr(not(feature = "kit"), inline(always))]
fn build_mount(
    place: &mut MaybeUninit<Mount<Slots, MountService>>,
    now: Instant,
    config: Config,
    seed: [u8; SEED_BYTES],
    slots: Slots,
    service: ServiceCallbacks,
) {
    place.write(Mount::new(now, config, seed, slots, mount_service(service)));
}

/// Like [`enter_body`], for a call that needs only the mount.
///
/// # Safety
/// As for [`enter_body`].
pub(crate) unsafe fn enter(
    mount: *mut ostrakon_mount,
    act: impl FnOnce(&mut Mount<Slots, MountService>) -> Outcome,
) -> ostrakon_error {
    // SAFETY: the caller guarantees the pointers.
    let outcome = unsafe { enter_body(mount, |body| act(&mut body.mount)) };
    outcome.flatten().err().unwrap_or(ostrakon_error::None)
}
