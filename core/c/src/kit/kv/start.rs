//! `ostrakon_kv_start_...`: partitions the memory declared by `OSTRAKON_KV_MEMORY`, and constructs a
//! key-value node in it. The size constants here feed that macro, which is in `cbindgen.toml`.

use core::ffi::c_void;
use core::slice;

use ::ostrakon_kit::kv::raw::{CALL, Engine, Fixed, Parts, Sizes};
use ::ostrakon_kit::kv::{Node, Options, Slot};
use ::ostrakon_kit::link::{Link, LinkMemory};
use ::ostrakon_kit::{Clock, Network};
use ostrakon_core::store::{CallSlot, Frame};
use ostrakon_core::{Ballot, Config, FenceOutcome, Instant};

use super::polled::PolledCall;
use super::tasks::SharedKit;
use super::tcp::Sockets;
use crate::convert::{ANY_RID, Outcome, check_pointer};
use crate::kit::board::{BoardCalls, BoardKit};
use crate::kit::error::{KitOutcome, code};
use crate::kit::link::PortCalls;
use crate::kit::{Controller, PollResult, RunState, apply_config, enter, init, with_kit_defaults};
use crate::{
    OSTRAKON_MOUNT_ALIGN, ostrakon_address, ostrakon_board, ostrakon_config, ostrakon_kit, ostrakon_kv_error,
    ostrakon_link, ostrakon_link_counters, ostrakon_tcp,
};

/// Part of `OSTRAKON_KV_BYTES`: the kit and the mount, on 64-bit targets.
#[cfg(target_pointer_width = "64")]
pub const OSTRAKON_KV_BASE_BYTES: usize = 35552;

/// Part of `OSTRAKON_KV_BYTES`: the kit and the mount, on smaller targets.
#[cfg(not(target_pointer_width = "64"))]
pub const OSTRAKON_KV_BASE_BYTES: usize = 34112;

/// Part of `OSTRAKON_KV_BYTES`: one cache page.
pub const OSTRAKON_KV_PAGE_BYTES: usize = 4128;

/// Part of `OSTRAKON_KV_BYTES`: one request slot on the leader.
pub const OSTRAKON_KV_CALL_BYTES: usize = 2112;

/// The `network` of `OSTRAKON_KV_MEMORY` for a serial link.
pub const OSTRAKON_KV_SERIAL: usize = 11520;

/// End of the controller, and the place of the RTOS hooks.
pub(super) const TASKS_OFFSET: usize =
    FIXED_OFFSET - size_of::<SharedKit>().next_multiple_of(OSTRAKON_MOUNT_ALIGN);

/// End of the hooks. They are followed by [`Fixed`], the network buffers, the cache frames, the request
/// slots and the byte buffers.
const FIXED_OFFSET: usize = 1344 + LARGE_STORE_BYTES / 8;

/// Cargo's feature unification may enable core's `store-large`. The store is then larger than the header
/// says, and starting with too little memory fails.
const LARGE_STORE_BYTES: usize = if ostrakon_core::store::tools::SERVES_LARGE {
    4096
} else {
    0
};
const BASE_BYTES: usize = OSTRAKON_KV_BASE_BYTES + LARGE_STORE_BYTES;

const _: () = {
    assert!(FIXED_OFFSET + size_of::<Fixed>() <= BASE_BYTES);
    assert!(size_of::<Frame>() + crate::OSTRAKON_BLOCK_BYTES <= OSTRAKON_KV_PAGE_BYTES);
    assert!(size_of::<CallSlot>() <= OSTRAKON_KV_CALL_BYTES);
    assert!(size_of::<LinkMemory>() <= OSTRAKON_KV_SERIAL);
    assert!(align_of::<(Fixed, LinkMemory, Frame, CallSlot)>() <= OSTRAKON_MOUNT_ALIGN);
    assert!(OSTRAKON_KV_BASE_BYTES.is_multiple_of(OSTRAKON_MOUNT_ALIGN));
    assert!(size_of::<Frame>().is_multiple_of(align_of::<CallSlot>()));
};

/// The memory of a node, and the format of its volume. `OSTRAKON_KV_MEMORY` fills this structure.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_memory {
    /// Aligned to `OSTRAKON_MOUNT_ALIGN`.
    pub start: *mut c_void,
    /// At least `OSTRAKON_KV_BYTES` of the fields below.
    pub bytes: usize,
    /// Volume size, from the start of the disk: 2 MiB to 1 GiB.
    pub volume_bytes: u64,
    /// Maximum value size: up to 16 KiB, and at most 1/512 of the volume.
    pub value_bytes: usize,
    /// Concurrent watches per controller, up to 4.
    pub watches: usize,
    /// `OSTRAKON_KV_SERIAL`, or `OSTRAKON_KV_TCP(connections)`.
    pub network: usize,
}

impl ostrakon_kv_memory {
    /// `None` if the parameters are invalid or the memory is too small.
    fn sizes(&self) -> Option<Sizes> {
        let sizes = Sizes::new(self.volume_bytes, self.value_bytes, self.watches).ok()?;
        let slots = sizes.pages * size_of::<Frame>() + sizes.calls * size_of::<CallSlot>();
        let needed = self.network.checked_add(BASE_BYTES + slots + sizes.bytes)?;
        (needed <= self.bytes && self.network.is_multiple_of(OSTRAKON_MOUNT_ALIGN)).then_some(sizes)
    }

    /// # Safety
    /// `sizes` comes from `self.sizes()`. The memory is aligned, unused and valid forever.
    unsafe fn parts(&self, sizes: Sizes) -> Parts {
        // SAFETY: the parts follow one another within the memory, aligned as the assertions above
        // say. `Fixed` has only `MaybeUninit` fields.
        unsafe {
            let next = &mut self.start.byte_add(BASE_BYTES + self.network);
            Parts {
                sizes,
                fixed: &mut *self.start.byte_add(FIXED_OFFSET).cast(),
                frames: allocate_slice(next, sizes.pages, || Frame::EMPTY),
                calls: allocate_slice(next, sizes.calls, || CallSlot::EMPTY),
                bytes: allocate_slice(next, sizes.bytes, || 0),
            }
        }
    }
}

/// Bump-allocates and initializes `count` values at `next`.
///
/// # Safety
/// `next` is aligned, and points to unused memory for `count` values that stays valid forever.
unsafe fn allocate_slice<T>(next: &mut *mut c_void, count: usize, value: impl Fn() -> T) -> &'static mut [T] {
    let first = next.cast::<T>();
    // SAFETY: the caller guarantees the memory.
    unsafe {
        for index in 0..count {
            first.add(index).write(value());
        }
        *next = first.add(count).cast();
        slice::from_raw_parts_mut(first, count)
    }
}

/// A key-value node's network: TCP sockets, or the serial link, which also has statistics.
trait NodeNetwork: Network + 'static {
    fn link_counters(&self) -> Option<ostrakon_link_counters> {
        None
    }
}

impl NodeNetwork for Sockets {}

impl NodeNetwork for Link<'static, PortCalls> {
    fn link_counters(&self) -> Option<ostrakon_link_counters> {
        Some(self.counters().into())
    }
}

/// The kit variant that runs a key-value node.
struct NodeKit<C, N> {
    engine: &'static mut Engine,
    polled_call: Option<PolledCall>,
    kit: BoardKit<C, N>,
}

impl<C: Clock, N: NodeNetwork> Controller for NodeKit<C, N> {
    fn now(&self) -> Instant {
        self.kit.now()
    }

    fn board(&mut self) -> &mut BoardCalls {
        self.kit.board()
    }

    /// Reached only after the node has ended, which is permanent.
    unsafe fn start(&mut self, _: &ostrakon_config) -> KitOutcome {
        Err(ostrakon_kv_error::Stopped.into())
    }

    fn poll(&mut self) -> Outcome<PollResult> {
        Ok(self.engine.poll(&mut self.kit))
    }

    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome {
        self.engine.handle_fence(self.kit.now(), victim, outcome);
        Ok(())
    }

    fn unmount(&mut self) -> Outcome {
        self.engine.unmount();
        Ok(())
    }

    fn link_counters(&mut self) -> Option<ostrakon_link_counters> {
        self.kit.network().link_counters()
    }

    fn is_catching_up(&self) -> bool {
        self.polled_call.is_some() && self.engine.is_catching_up()
    }

    fn announce_polled_result(&mut self) -> bool {
        self.polled_call.is_some() && self.engine.announce(CALL)
    }

    fn polled_call(&mut self) -> Option<&mut Option<PolledCall>> {
        Some(&mut self.polled_call)
    }

    fn engine(&mut self) -> Option<&mut Engine> {
        Some(self.engine)
    }

    fn set_reachable(&mut self, is_reachable: bool) {
        self.kit.board().reachable = Some(is_reachable);
    }
}

/// Turns `config`, or the default, into a voter's configuration. Without a lease, fencing is forced on.
///
/// # Safety
/// `config` is null or valid.
#[inline(never)]
unsafe fn voter_config(config: *const ostrakon_config, board: &ostrakon_board) -> Outcome<ostrakon_config> {
    let default = const { ostrakon_config::with_times_of(&Config::client(ANY_RID)) };
    let config = if config.is_null() {
        &default
    } else {
        // SAFETY: the caller guarantees the pointer.
        unsafe { ostrakon_config::borrow(config) }?
    };

    Ok(ostrakon_config {
        voter: 1,
        can_fence: config.can_fence | u8::from(config.lease_us == 0),
        ..with_kit_defaults(config, &board.hooks())
    })
}

/// Constructs and starts the node. `network` receives the address and size of the network's memory.
///
/// # Safety
/// The pointers are null or valid.
unsafe fn start<N: NodeNetwork>(
    memory: *const ostrakon_kv_memory,
    board: *const ostrakon_board,
    link: Option<ostrakon_link>,
    slot: u32,
    config: *const ostrakon_config,
    kit: *mut *mut ostrakon_kit,
    network: impl FnOnce(*mut c_void, usize) -> KitOutcome<N>,
) -> KitOutcome {
    // This also serves TCP. The serial link's default address is used below only if there is a link.
    let options = Options::serial(match slot {
        1 => Slot::First,
        2 => Slot::Second,
        _ => return Err(ostrakon_kv_error::Slot.into()),
    });
    check_pointer(memory)?;

    // SAFETY: the caller guarantees the pointers. `init` checks the alignment, and that the memory
    // is unused, before its closure runs.
    unsafe {
        let memory = &*memory;
        let board = ostrakon_board::read(board)?;
        let sizes = memory.sizes().ok_or(ostrakon_kv_error::Memory)?;

        let mut config = voter_config(config, &board)?;
        if link.is_some() && config.server_addr.family == 0 {
            config.server_addr = ostrakon_address::from(options.server_addr());
        }
        let wanted = config.read()?;

        // `sizes` has already checked the memory's size, so it is passed as the needed size too.
        init::<TASKS_OFFSET, _>(memory.start, memory.bytes, memory.bytes, &board, kit, |_| {
            let network = network(memory.start.byte_add(BASE_BYTES), memory.network)?;
            let node = Node::with_config(
                board.kit(network, link)?,
                memory.parts(sizes),
                options,
                |config| apply_config(config, wanted),
            );
            let (engine, kit) = node?.into_raw();
            Ok(NodeKit {
                engine,
                polled_call: None,
                kit,
            })
        })?;

        // `Node::with_config` has started the node, so this kit needs no `ostrakon_kit_start`.
        enter(*kit, |body| {
            body.state = RunState::Running;
            Ok(())
        })
    }
}

/// Starts one controller of a pair with a serial link, and sets `*kit`. This does no I/O: the node
/// opens the volume, or formats a blank disk, once it runs. It rejoins automatically after an eviction.
///
/// `slot` is 1 on one controller and 2 on the other. `config` is null for the default timeouts, or is
/// initialized by `ostrakon_config_default`. Its `voter` and `service` are ignored.
///
/// This kit supports all `ostrakon_kv_...` calls, and `ostrakon_kit_turn`, `_run`, `_handle_fence`,
/// `_unmount`, `_now`, `_set_peer_signal` and `_link_counters`.
///
/// # Safety
/// The pointers are null or valid.
#[unsafe(export_name = link_name!("ostrakon_kv_start_serial"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_start_serial(
    memory: *const ostrakon_kv_memory,
    board: *const ostrakon_board,
    link: *const ostrakon_link,
    slot: u32,
    config: *const ostrakon_config,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { start_serial(memory, board, link, slot, config, kit) })
}

/// # Safety
/// As for [`ostrakon_kv_start_serial`].
unsafe fn start_serial(
    memory: *const ostrakon_kv_memory,
    board: *const ostrakon_board,
    link: *const ostrakon_link,
    slot: u32,
    config: *const ostrakon_config,
    kit: *mut *mut ostrakon_kit,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers, and `start` the memory of the network.
    unsafe {
        let link = ostrakon_link::read(link)?;
        start(memory, board, Some(link), slot, config, kit, |place, bytes| {
            if bytes < OSTRAKON_KV_SERIAL {
                return Err(ostrakon_kv_error::Memory.into());
            }
            place.cast::<LinkMemory>().write(LinkMemory::EMPTY);
            Ok(Link::new(
                PortCalls(link),
                link.bits_per_second,
                &mut *place.cast(),
            )?)
        })
    }
}

/// Like `ostrakon_kv_start_serial`, on your TCP stack. `config` must have the `server_addr` at which
/// this controller listens while it leads.
///
/// # Safety
/// The pointers are null or valid.
#[unsafe(export_name = link_name!("ostrakon_kv_start_tcp"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_start_tcp(
    memory: *const ostrakon_kv_memory,
    board: *const ostrakon_board,
    tcp: *const ostrakon_tcp,
    slot: u32,
    config: *const ostrakon_config,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers, and `start` the memory of the network.
    code(unsafe {
        start(memory, board, None, slot, config, kit, |place, bytes| {
            Sockets::new(tcp, place, bytes)
        })
    })
}
