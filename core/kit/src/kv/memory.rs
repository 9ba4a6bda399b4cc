//! Static memory for a store node. One `kv::memory!` declaration determines both the buffer sizes and the
//! volume layout, so the two always match. The C API computes the same `Sizes` at run time.

use core::mem::MaybeUninit;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::store::{Block, CALLS_MIN, CallSlot, Frame, LOG_BLOCKS_MIN, Layout, SeatSlot};
use ostrakon_core::volume::VolumePlan;

use super::engine::{Engine, StoreMount};
use super::{KEY_BYTES_MAX, VALUE_BYTES_MAX, WATCHES_MAX};

/// Capacity of the volume's client table: the pair, plus a few tools.
pub(super) const CLIENTS: usize = 8;

/// Upper bound on the encoding overhead of the largest request, a compare-and-swap with two keys and two
/// values.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// Expands to the type of a node's [`Memory`](crate::kv::Memory). The parameters also determine how a
/// blank disk is formatted.
///
/// | parameter | meaning | default |
/// |---|---|---|
/// | `volume_bytes` | Volume size, from the start of the disk: 2 MiB to 1 GiB | |
/// | `value_bytes` | Maximum value size, up to 16 KiB and 1/512 of the volume. It also sizes a [transaction](crate::kv::Node::transaction) | 256 |
/// | `watches` | Concurrent watches per controller, up to 4 | 1 |
///
/// ```
/// use ostrakon_kit::kv;
/// use static_cell::ConstStaticCell;
///
/// static MEMORY: ConstStaticCell<kv::memory!(volume_bytes: 4 << 20, watches: 2)> =
///     ConstStaticCell::new(kv::Memory::EMPTY);
/// ```
///
/// Invalid sizes are a compile error:
///
/// ```compile_fail,E0080
/// # use ostrakon_kit::kv;
/// let memory: kv::memory!(volume_bytes: 1 << 20) = kv::Memory::EMPTY;
/// ```
///
/// # Changing the declaration
///
/// A volume keeps its size and its *request limit*, the size of the largest write or transaction. At each boot,
/// a node divides its memory to suit the volume.
///
/// | change | result |
/// |---|---|
/// | A larger `volume_bytes` | The node serves. The capacity stays the same |
/// | A larger `value_bytes` | The node serves if its memory suffices. A write above the request limit fails with `VolumeMismatch` |
/// | A smaller `volume_bytes` or `value_bytes` | The node serves the whole volume if its memory still suffices. Any `value_bytes` up to 368 needs the same memory |
/// | `watches` | The node serves. A watch waits while the leader has no slot for it |
///
/// A stored value can exceed a lowered `value_bytes`, so handle `BufferTooSmall`. If the value does not fit the
/// node's own buffer, its `get` fails with `VolumeMismatch`. You can still overwrite or delete the key.
///
/// If its memory is too small, a node on a serial link fails each call at once with `VolumeMismatch`, and never
/// becomes active. A node on TCP joins any volume of up to 8 clients and the declared size, because a Linux host
/// may serve a store that the pair cannot. With too little memory, or on a store of a newer release, it votes and
/// makes calls, but does not serve the store. Its calls fail if it has found no leader 10 s after its start.
#[doc(hidden)]
#[macro_export]
macro_rules! __kv_memory {
    (volume_bytes: $volume:expr $(, value_bytes: $value:expr)? $(, watches: $watches:expr)? $(,)?) => {
        // Index 0 is the argument if it was given, and otherwise the default after it.
        $crate::__kv_memory!(@all $volume, [$($value,)? 256][0], [$($watches,)? 1][0])
    };
    (@all $volume:expr, $value:expr, $watches:expr) => {
        $crate::kv::Memory<
            { $volume },
            { $value },
            { $watches },
            { $crate::kv::raw::Sizes::declared($volume, $value, $watches).pages },
            { $crate::kv::raw::Sizes::declared($volume, $value, $watches).calls },
            { $crate::kv::raw::Sizes::declared($volume, $value, $watches).bytes },
        >
    };
}

/// The volume layout and buffer sizes derived from a declaration.
#[derive(Clone, Copy)]
pub struct Sizes {
    pub(super) plan: VolumePlan,
    pub(super) layout: Layout,
    pub(super) value_bytes: usize,
    /// Size of the buffer of one call or watch.
    pub(super) job_bytes: usize,
    /// Number of cache pages: the length of [`Parts::frames`], which holds their descriptors.
    pub pages: usize,
    /// Number of request slots on the leader: the length of [`Parts::calls`].
    pub calls: usize,
    /// The length of [`Parts::bytes`], which holds the cache, log, page maps and request buffers.
    pub bytes: usize,
}

impl Sizes {
    /// Computes the sizes. The error names the invalid parameter.
    pub const fn new(volume_bytes: u64, value_bytes: usize, watches: usize) -> Result<Self, &'static str> {
        const VOLUME: &str = "volume_bytes must be from 2 MiB to 1 GiB, and at least 512 times value_bytes";
        if value_bytes > VALUE_BYTES_MAX {
            return Err("value_bytes must be at most 16384");
        }
        if watches > WATCHES_MAX {
            return Err("watches must be at most 4");
        }
        if volume_bytes < 2 << 20 || volume_bytes > 1 << 30 || volume_bytes < 512 * value_bytes as u64 {
            return Err(VOLUME);
        }

        let Ok(plan) = VolumePlan::new(volume_bytes / BLOCK_BYTES as u64, CLIENTS as u32) else {
            return Err(VOLUME);
        };
        let Ok(plan) = plan.with_store(2 * (KEY_BYTES_MAX + value_bytes) + REQUEST_OVERHEAD_BYTES) else {
            return Err(VOLUME);
        };
        let Some(layout) = plan.layout() else {
            return Err(VOLUME);
        };

        // A job's buffer holds a read request, followed by the largest entry that the volume allows.
        let job_bytes = layout.request_bytes() + MESSAGE_BYTES_MAX;
        let pages = layout.cache_pages_min();
        let store_bytes =
            (pages + LOG_BLOCKS_MIN) * size_of::<Block>() + 2 * layout.map_bytes() + layout.request_bytes();
        Ok(Self {
            plan,
            layout,
            value_bytes,
            job_bytes,
            pages,
            // Watches may use three quarters of the server's slots, which must cover both controllers'
            // `2 * watches`. That takes 8/3 slots for each declared watch, which is rounded up to 3 here.
            calls: if watches == 0 { CALLS_MIN } else { 3 * watches + 1 },
            bytes: store_bytes + (1 + watches) * job_bytes,
        })
    }

    /// Like `new`, for const contexts, where the panic becomes a compile error.
    pub const fn declared(volume_bytes: u64, value_bytes: usize, watches: usize) -> Self {
        match Self::new(volume_bytes, value_bytes, watches) {
            Ok(sizes) => sizes,
            Err(text) => panic!("{}", text),
        }
    }
}

/// The memory whose size does not depend on the declaration. It needs no initialization.
pub struct Fixed {
    pub(super) engine: MaybeUninit<Engine>,
    #[cfg(feature = "async-link")]
    pub(super) shared: MaybeUninit<super::handle::SharedEngine>,
    /// The leader's store state for each client table entry.
    pub(super) seats: MaybeUninit<[SeatSlot; CLIENTS]>,
    pub(super) mount: MaybeUninit<Option<StoreMount>>,
}

/// A node's memory as slices, with the lengths given by `sizes`.
#[allow(missing_docs)]
pub struct Parts {
    pub sizes: Sizes,
    pub fixed: &'static mut Fixed,
    pub frames: &'static mut [Frame],
    pub calls: &'static mut [CallSlot],
    pub bytes: &'static mut [u8],
}

/// All memory of a [`Node`](super::Node). Name this type only through [`memory!`](super::memory!),
/// which computes its parameters.
#[repr(C)]
pub struct Memory<
    const VOLUME_BYTES: u64,
    const VALUE_BYTES: usize,
    const WATCHES: usize,
    const PAGES: usize,
    const CALLS: usize,
    const BYTES: usize,
> {
    fixed: Fixed,
    frames: MaybeUninit<[Frame; PAGES]>,
    calls: MaybeUninit<heapless::Vec<CallSlot, CALLS>>,
    bytes: [u8; BYTES],
}

impl<
    const VOLUME_BYTES: u64,
    const VALUE_BYTES: usize,
    const WATCHES: usize,
    const PAGES: usize,
    const CALLS: usize,
    const BYTES: usize,
> Memory<VOLUME_BYTES, VALUE_BYTES, WATCHES, PAGES, CALLS, BYTES>
{
    /// The initial value. A static with this value is placed in `.bss` and uses no flash.
    #[allow(
        clippy::declare_interior_mutable_const,
        reason = "each use is meant to be a new value"
    )]
    pub const EMPTY: Self = Self {
        fixed: Fixed {
            engine: MaybeUninit::uninit(),
            #[cfg(feature = "async-link")]
            shared: MaybeUninit::uninit(),
            seats: MaybeUninit::uninit(),
            mount: MaybeUninit::uninit(),
        },
        frames: MaybeUninit::uninit(),
        calls: MaybeUninit::uninit(),
        bytes: [0; BYTES],
    };
}

impl<
    const VOLUME_BYTES: u64,
    const VALUE_BYTES: usize,
    const WATCHES: usize,
    const PAGES: usize,
    const CALLS: usize,
    const BYTES: usize,
> From<&'static mut Memory<VOLUME_BYTES, VALUE_BYTES, WATCHES, PAGES, CALLS, BYTES>> for Parts
{
    #[inline(never)]
    fn from(memory: &'static mut Memory<VOLUME_BYTES, VALUE_BYTES, WATCHES, PAGES, CALLS, BYTES>) -> Self {
        let sizes = const {
            let sizes = Sizes::declared(VOLUME_BYTES, VALUE_BYTES, WATCHES);
            assert!(
                sizes.pages == PAGES && sizes.calls == CALLS && sizes.bytes == BYTES,
                "declare the type with kv::memory!"
            );
            sizes
        };

        // One by one, because an array would be built on the stack, at 2 KiB per slot.
        let calls = memory.calls.write(heapless::Vec::new());
        for _ in 0..CALLS {
            let _ = calls.push(CallSlot::EMPTY);
        }

        Self {
            sizes,
            fixed: &mut memory.fixed,
            frames: memory.frames.write([Frame::EMPTY; PAGES]),
            calls,
            bytes: &mut memory.bytes,
        }
    }
}
