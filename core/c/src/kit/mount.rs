//! The C kit variant that runs a mount (a node with a network) over the serial link. The mount is stored
//! after the kit as a regular handle, so calls such as `ostrakon_resign` also work on it.

use core::ffi::c_void;

use ::ostrakon_kit::Clock;
use ::ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_core::{Ballot, FenceOutcome, Instant};

use super::board::{BoardCalls, BoardKit};
use super::error::{KitOutcome, code};
use super::link::PortCalls;
use super::{Controller, OSTRAKON_KIT_BASE_BYTES, PollResult, apply_config, enter, init, with_kit_defaults};
use crate::convert::{Outcome, write_out};
use crate::guard::{self, enter_body};
use crate::service::ServiceCallbacks;
use crate::{
    OSTRAKON_MOUNT_ALIGN, OSTRAKON_MOUNT_BASE_BYTES, OSTRAKON_MOUNT_CLIENT_BYTES, memory, ostrakon_board,
    ostrakon_config, ostrakon_error, ostrakon_kit, ostrakon_kit_error, ostrakon_link, ostrakon_link_counters,
    ostrakon_mount,
};

/// Bytes that the link adds to a kit. See `OSTRAKON_KIT_MOUNT_BYTES`.
pub const OSTRAKON_KIT_LINK_BYTES: usize = 12288;

/// The link's buffers lie between the controller and the mount.
const MOUNT_OFFSET: usize = OSTRAKON_KIT_BASE_BYTES + OSTRAKON_KIT_LINK_BYTES;
const BUFFERS_OFFSET: usize = MOUNT_OFFSET - size_of::<LinkMemory>().next_multiple_of(OSTRAKON_MOUNT_ALIGN);

struct MountKit<C> {
    /// `bytes` bytes of the kit's memory.
    mount: *mut ostrakon_mount,
    bytes: usize,
    clients: u32,
    kit: BoardKit<C, Link<'static, PortCalls>>,
}

impl<C: Clock> Controller for MountKit<C> {
    fn now(&self) -> Instant {
        self.kit.now()
    }

    fn board(&mut self) -> &mut BoardCalls {
        self.kit.board()
    }

    unsafe fn start(&mut self, config: &ostrakon_config) -> KitOutcome {
        let wanted = with_kit_defaults(config, &self.kit.board().board).read()?;
        // SAFETY: the kit owns the memory, and the caller guarantees the service.
        unsafe {
            let service = ServiceCallbacks::read(config.service)?;
            // The previous run's mount may still be here, and `memory::start` refuses occupied memory.
            guard::discard(self.mount)?;
            memory::start(self.mount, self.bytes, self.clients, || {
                let (config, seed, ()) = self
                    .kit
                    .prepare_mount(None, |config| apply_config(config, wanted))?;
                Ok((self.kit.now(), config, seed, service))
            })
        }
    }

    fn poll(&mut self) -> Outcome<PollResult> {
        // SAFETY: the kit owns this memory.
        unsafe {
            enter_body(self.mount, |body| {
                // The kit sets reachability on every poll, and would otherwise undo `ostrakon_set_reachable`.
                self.kit.board().reachable = Some(body.is_reachable);
                self.kit.poll_mount(&mut body.mount)
            })
        }
    }

    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome {
        let now = self.kit.now();
        // SAFETY: the kit owns this memory.
        unsafe { enter_body(self.mount, |body| body.mount.handle_fence(now, victim, outcome)) }
    }

    fn unmount(&mut self) -> Outcome {
        // SAFETY: the kit owns this memory.
        unsafe { enter_body(self.mount, |body| body.mount.unmount(self.kit.now())) }
    }

    fn mount(&self) -> Option<*mut ostrakon_mount> {
        Some(self.mount)
    }

    fn link_counters(&mut self) -> Option<ostrakon_link_counters> {
        Some(self.kit.network().counters().into())
    }
}

/// Initializes a kit for a mount in `memory`, and sets `*kit` to the same address. The memory needs
/// `OSTRAKON_KIT_MOUNT_BYTES(clients)`, and must not move. `clients` is as for `ostrakon_start`. Call
/// `ostrakon_kit_start` next.
///
/// The link connects exactly two controllers, so format their volume with a `quorum_count` of 1.
///
/// # Safety
/// `memory` is null or points to `bytes` bytes; `board`, `link` and `kit` are null or valid pointers.
#[unsafe(export_name = link_name!("ostrakon_kit_init_mount"))]
#[allow(unused_attributes, reason = "cbindgen needs `no_mangle`")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_init_mount(
    memory: *mut c_void,
    bytes: usize,
    clients: u32,
    board: *const ostrakon_board,
    link: *const ostrakon_link,
    kit: *mut *mut ostrakon_kit,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { init_mount(memory, bytes, clients, board, link, kit) })
}

/// # Safety
/// As for [`ostrakon_kit_init_mount`].
unsafe fn init_mount(
    memory: *mut c_void,
    bytes: usize,
    clients: u32,
    board: *const ostrakon_board,
    link: *const ostrakon_link,
    kit: *mut *mut ostrakon_kit,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers. `init` has checked the memory before its closure runs.
    unsafe {
        let board = ostrakon_board::read(board)?;
        let link = ostrakon_link::read(link)?;

        let slots = (clients as usize).checked_mul(OSTRAKON_MOUNT_CLIENT_BYTES);
        let needed = slots.and_then(|slots| slots.checked_add(MOUNT_OFFSET + OSTRAKON_MOUNT_BASE_BYTES));
        let needed = needed.ok_or(ostrakon_error::MemoryTooSmall)?;

        init::<MOUNT_OFFSET, _>(memory, bytes, needed, &board, kit, |rest| {
            let buffers = memory.byte_add(BUFFERS_OFFSET).cast::<LinkMemory>();
            buffers.write(LinkMemory::EMPTY);
            let network = Link::new(PortCalls(link), link.bits_per_second, &mut *buffers)?;
            // The check takes a value, because the controller's type contains a closure and has no name.
            Ok(assert_no_overlap(MountKit {
                mount: rest.cast(),
                bytes: needed - MOUNT_OFFSET,
                clients,
                kit: board.kit(network, Some(link))?,
            }))
        })
    }
}

/// Asserts at compile time that the controller and the link's buffers do not overlap.
const fn assert_no_overlap<T>(controller: T) -> T {
    const {
        assert!(super::CONTROLLER_OFFSET + size_of::<T>() <= BUFFERS_OFFSET);
        assert!(align_of::<LinkMemory>() <= OSTRAKON_MOUNT_ALIGN);
    }
    controller
}

/// Returns the kit's mount, for calls such as `ostrakon_resign` and `ostrakon_store_...`. Its address is
/// stable across restarts. Only the kit may run its turns and deliver its disk and network input.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `mount` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_mount(kit: *mut ostrakon_kit, mount: *mut *mut ostrakon_mount) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let found = body.controller.mount().ok_or(ostrakon_kit_error::WrongKind)?;
            Ok(write_out(mount, found)?)
        })
    })
}

/// Reads the serial link's statistics. Returns WRONG_KIND if the kit has no serial link.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `counters` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_link_counters(
    kit: *mut ostrakon_kit,
    counters: *mut ostrakon_link_counters,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let found = body
                .controller
                .link_counters()
                .ok_or(ostrakon_kit_error::WrongKind)?;
            Ok(write_out(counters, found)?)
        })
    })
}
