//! C bindings for [`Kit`](::ostrakon_kit::Kit): a ready-made platform built from a wrapping counter, a
//! blocking disk and a serial link. A *turn* is one iteration of its event loop.
//!
//! A kit runs an `elector` (no network), a `mount` (serial link) or a `kv` node (key-value store), each
//! behind the `Controller` trait. Only its constructor references each kind, so the linker drops the
//! unused ones. `board` and `link` adapt the firmware's callbacks.

mod board;
mod elector;
mod error;
mod formatting;
#[cfg(feature = "store")]
mod kv;
mod link;
mod mount;
mod peer;
mod pins;
mod servicing;
mod shared_memory;

use core::ffi::c_void;
use core::ops::ControlFlow;

use ::ostrakon_kit::TickRate;
use ostrakon_core::platform::handover::HandoverBackoff;
use ostrakon_core::{Ballot, Config, Duration, FenceOutcome, Instant, Unmounted};

use crate::convert::{Outcome, check_pointer, write_out};
use crate::guard::{self, Guarded, Opaque, enter_body};
use crate::input::fence_outcome;
use crate::peer_signal::read_signal;
use crate::{OSTRAKON_MOUNT_ALIGN, ostrakon_ballot, ostrakon_config, ostrakon_detail, ostrakon_error};
pub use board::ostrakon_board;
pub use elector::*;
pub use error::ostrakon_kit_error;
use error::{ErrorCode, KitOutcome, code};
pub use formatting::*;
#[cfg(feature = "store")]
pub use kv::*;
pub use link::{ostrakon_link, ostrakon_link_counters, ostrakon_link_state};
pub use mount::*;
pub use peer::*;
pub use pins::*;
pub use servicing::*;
pub use shared_memory::*;

/// Size of a kit, excluding its elector, mount and link.
pub const OSTRAKON_KIT_BASE_BYTES: usize = 672;

/// A kit with its elector or its mount, in the caller's memory. The type is opaque. A kit lives
/// until the machine is reset.
pub struct ostrakon_kit {
    _inside: [u8; 0],
}

impl Opaque for ostrakon_kit {
    type Body = KitBody;
    const KIND: u64 = 2;
    const BASE_BYTES: usize = OSTRAKON_KIT_BASE_BYTES;

    fn has_ended(body: &KitBody) -> bool {
        !matches!(body.state, RunState::Running)
    }
}

/// The result of a turn: the run's final result, or the maximum time to sleep.
type PollResult = ControlFlow<Result<Unmounted, ::ostrakon_kit::Error>, Duration>;

/// The operations that differ between elector, mount and key-value kits.
trait Controller {
    fn now(&self) -> Instant;
    fn board(&mut self) -> &mut board::BoardCalls;
    /// Starts a new elector or mount, replacing the previous one. Fails for a key-value node, which
    /// cannot be started again.
    ///
    /// # Safety
    /// `service` of `config` is null or valid.
    unsafe fn start(&mut self, config: &ostrakon_config) -> KitOutcome;
    fn poll(&mut self) -> Outcome<PollResult>;
    /// `poll`, for a controller whose run can also end with other errors than the Rust kit's.
    fn turn(&mut self) -> Outcome<ControlFlow<KitOutcome<Unmounted>, Duration>> {
        Ok(self.poll()?.map_break(|outcome| outcome.map_err(ErrorCode::from)))
    }
    fn handle_fence(&mut self, victim: Ballot, outcome: FenceOutcome) -> Outcome;
    fn unmount(&mut self) -> Outcome;
    fn elector(&self) -> Option<*mut crate::ostrakon_elector> {
        None
    }
    fn mount(&self) -> Option<*mut crate::ostrakon_mount> {
        None
    }
    fn is_catching_up(&self) -> bool {
        false
    }
    /// Whether `ostrakon_kv_result` has something new to return. This is so only once until it is called.
    fn announce_polled_result(&mut self) -> bool {
        false
    }
    fn settings(&mut self) -> Option<&mut dyn Settings> {
        None
    }
    fn reformat_peer(&mut self) -> Option<&mut Option<ostrakon_core::FenceParam>> {
        None
    }
    fn link_counters(&mut self) -> Option<ostrakon_link_counters> {
        None
    }
    #[cfg(feature = "store")]
    fn engine(&mut self) -> Option<&mut ::ostrakon_kit::kv::raw::Engine> {
        None
    }
    #[cfg(feature = "store")]
    fn polled_call(&mut self) -> Option<&mut Option<PolledCall>> {
        None
    }
    /// Takes effect in the next turn of the engine.
    #[cfg(feature = "store")]
    fn set_reachable(&mut self, _is_reachable: bool) {}
}

#[derive(Clone, Copy)]
enum RunState {
    NotStarted,
    Running,
    Ended(KitOutcome<Unmounted>),
}

/// A kit's state, which one call at a time may borrow.
pub(crate) struct KitBody {
    state: RunState,
    /// Stored after this body, in the same caller-provided memory.
    controller: &'static mut dyn Controller,
    context: *mut c_void,
    sleep: Option<unsafe extern "C" fn(context: *mut c_void, time_max_us: u64)>,
    /// For an elector. The Rust kit's own is behind the `Controller`, whose methods every firmware links.
    handover_backoff: HandoverBackoff,
}

impl KitBody {
    /// Runs one turn, and further ones while a key-value node catches up for a polled call.
    fn turn_and_catch_up(&mut self) -> KitOutcome<ControlFlow<Unmounted, Duration>> {
        loop {
            let turned = self.turn()?;
            if !self.controller.is_catching_up() {
                let has_result = self.controller.announce_polled_result();
                return Ok(turned.map_continue(|sleep| if has_result { Duration::ZERO } else { sleep }));
            }
        }
    }

    /// Runs one turn. Once the run has ended, every call returns the same result.
    fn turn(&mut self) -> KitOutcome<ControlFlow<Unmounted, Duration>> {
        let outcome = match self.state {
            RunState::NotStarted => Err(ostrakon_kit_error::NotStarted.into()),
            RunState::Ended(outcome) => outcome,
            RunState::Running => match self.controller.turn()? {
                ControlFlow::Continue(sleep) => return Ok(ControlFlow::Continue(sleep)),
                ControlFlow::Break(outcome) => {
                    self.state = RunState::Ended(outcome);
                    outcome
                }
            },
        };
        outcome.map(ControlFlow::Break)
    }
}

/// Where the controller begins in a kit's memory.
const CONTROLLER_OFFSET: usize = size_of::<Guarded<ostrakon_kit>>();

/// Constructs a kit that needs `needed` bytes in total. The controller must end before offset `END`.
/// `make` receives the address at that offset, where an elector or mount is stored.
///
/// # Safety
/// `memory` is null or valid for reading and writing `bytes` bytes forever, and `kit` is null or valid.
/// `needed` exceeds `END` by at least 8 bytes, and covers all memory that `make` uses.
unsafe fn init<const END: usize, C: Controller + 'static>(
    memory: *mut c_void,
    bytes: usize,
    needed: usize,
    board: &ostrakon_board,
    kit: *mut *mut ostrakon_kit,
    make: impl FnOnce(*mut c_void) -> KitOutcome<C>,
) -> KitOutcome {
    const {
        assert!(CONTROLLER_OFFSET + size_of::<C>() <= END);
        assert!(align_of::<C>() <= OSTRAKON_MOUNT_ALIGN);
        assert!(CONTROLLER_OFFSET.is_multiple_of(OSTRAKON_MOUNT_ALIGN));
        assert!(END.is_multiple_of(OSTRAKON_MOUNT_ALIGN));
    }

    check_pointer(kit)?;
    let build = |body: *mut KitBody| -> KitOutcome {
        if bytes < needed {
            return Err(ostrakon_error::MemoryTooSmall.into());
        }

        // SAFETY: `guard::start` has checked the alignment, and all offsets lie within `needed`.
        unsafe {
            let rest = memory.byte_add(END);
            let controller = memory.byte_add(CONTROLLER_OFFSET).cast::<C>();
            controller.write(make(rest)?);
            // Clear the magic, so that an elector or mount from before a warm restart is not seen as live.
            rest.cast::<u64>().write_volatile(0);
            body.write(KitBody {
                state: RunState::NotStarted,
                controller: &mut *controller,
                context: board.context,
                sleep: board.sleep,
                handover_backoff: HandoverBackoff::NEW,
            });
        }
        Ok(())
    };

    // SAFETY: the caller guarantees the pointers, and `build` writes the whole body.
    unsafe {
        guard::start(memory.cast::<ostrakon_kit>(), bytes, 0, build)?;
        Ok(write_out(kit, memory.cast())?)
    }
}

/// # Safety
/// As for [`enter_body`].
unsafe fn enter<R>(kit: *mut ostrakon_kit, act: impl FnOnce(&mut KitBody) -> KitOutcome<R>) -> KitOutcome<R> {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        #[cfg(feature = "store")]
        // This locks only a kit that RTOS tasks share, and holds the lock until the call ends.
        let _lock: tasks::NodeLock = tasks::lock(kit);
        enter_body(kit, act)?
    }
}

/// Like [`enter`], for work that needs the node's stack, or returns pointers that the next turn invalidates.
///
/// # Safety
/// As for [`enter_body`].
unsafe fn enter_on_node_task<R>(
    kit: *mut ostrakon_kit,
    act: impl FnOnce(&mut KitBody) -> KitOutcome<R>,
) -> KitOutcome<R> {
    // SAFETY: the caller guarantees the pointer.
    unsafe {
        #[cfg(feature = "store")]
        tasks::require_node_task(kit)?;
        enter(kit, act)
    }
}

/// Fills in placeholders for the fields that the kit chooses, so that validation passes. The fence
/// parameter defaults to the board's. The kit rejects any other later.
fn with_kit_defaults(config: &ostrakon_config, board: &board::BoardHooks) -> ostrakon_config {
    let has_param = config.fence_param != [0; _];
    ostrakon_config {
        rid: 1,
        seed: [1; _],
        transfer_blocks: 1,
        fence_param: if has_param {
            config.fence_param
        } else {
            board.fence_param
        },
        ..*config
    }
}

/// Overwrites `config` with `wanted`, but keeps the rid and transfer size that the kit chose.
fn apply_config(config: &mut Config, wanted: Config) {
    *config = Config {
        rid: config.rid,
        transfer_blocks: config.transfer_blocks,
        ..wanted
    };
}

/// Starts the kit's elector or mount, with a new rid. Call it again after a run has ended as
/// WAS_EVICTED or WAS_SUPERSEDED. Returns IN_USE during a run.
///
/// The kit ignores `rid`, `seed` and `transfer_blocks` in `config`. Leave `fence_param` all 0: it is
/// taken from the board.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `config` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_start(kit: *mut ostrakon_kit, config: *const ostrakon_config) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            let config = ostrakon_config::borrow(config)?;
            if !ostrakon_kit::has_ended(body) {
                return Err(ostrakon_error::AlreadyStarted.into());
            }

            body.controller.start(config)?;
            body.state = RunState::Running;
            Ok(())
        })
    })
}

/// # Safety
/// `how` is null or valid.
unsafe fn write_end_reason(how: *mut ostrakon_detail, ended: Unmounted) -> KitOutcome {
    if how.is_null() {
        return Ok(());
    }
    // SAFETY: the caller guarantees the pointer.
    Ok(unsafe { write_out(how, ended.into()) }?)
}

/// Runs one event loop iteration, for firmware with its own loop or task. It never sleeps, but may block
/// for one disk request. Call it again after `*sleep_us`, when the link receives a byte, or after any
/// other call to the kit, its elector or its mount. Only during a call of `ostrakon_kv_begin` does an
/// overdue turn catch up, as `ostrakon_kv_wait` always does. `*sleep_us` is 0 once for each new result of
/// that call. A store node may block for two requests, and a leader on shared memory also checks the chip.
///
/// Returns NOTHING once the run has ended. `*how`, if not null, then receives the UNMOUNTED event's
/// `detail`. After DISK_LOST or CLOCK_LOST, reset the machine. Later turns return the same result.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_turn(
    kit: *mut ostrakon_kit,
    sleep_us: *mut u64,
    how: *mut ostrakon_detail,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { turn_kit(kit, sleep_us, how) })
}

/// # Safety
/// As for [`ostrakon_kit_turn`].
unsafe fn turn_kit(kit: *mut ostrakon_kit, sleep_us: *mut u64, how: *mut ostrakon_detail) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(sleep_us, 0)?;
        match enter_on_node_task(kit, KitBody::turn_and_catch_up)? {
            ControlFlow::Continue(sleep) => Ok(write_out(sleep_us, sleep.0)?),
            ControlFlow::Break(ended) => {
                write_end_reason(how, ended).and(Err(ostrakon_error::Nothing.into()))
            }
        }
    }
}

/// Runs the event loop until the run ends, and idles in the board's `sleep`. Returns 0 where
/// `ostrakon_kit_turn` returns NOTHING.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `how` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_run(kit: *mut ostrakon_kit, how: *mut ostrakon_detail) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { run_kit(kit, how) })
}

/// # Safety
/// As for [`ostrakon_kit_run`].
unsafe fn run_kit(kit: *mut ostrakon_kit, how: *mut ostrakon_detail) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers. The kit is not borrowed during `sleep`.
    unsafe {
        loop {
            match enter_on_node_task(kit, |body| Ok((body.turn()?, body.sleep, body.context)))? {
                (ControlFlow::Break(ended), ..) => return write_end_reason(how, ended),
                (ControlFlow::Continue(time), Some(sleep), context) => sleep(context, time.0),
                (ControlFlow::Continue(_), None, _) => {}
            }
        }
    }
}

/// Completes a fence for which the board's `fence` returned PENDING.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_handle_fence(
    kit: *mut ostrakon_kit,
    victim: ostrakon_ballot,
    outcome: u32,
) -> i32 {
    let handle =
        |body: &mut KitBody| Ok((body.controller).handle_fence(victim.read()?, fence_outcome(outcome)?)?);
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { enter(kit, handle) })
}

/// Starts a clean shutdown, so that no fencing is needed. Keep running turns until the run ends.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_unmount(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { enter(kit, |body| Ok(body.controller.unmount()?)) })
}

/// Reads the kit's clock, for the calls of its elector or its mount that take `now_us`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...`; `now_us` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_now(kit: *mut ostrakon_kit, now_us: *mut u64) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { enter(kit, |body| Ok(write_out(now_us, body.controller.now().0)?)) })
}

/// Sets the `ostrakon_peer_signal` for the next turns, and for later starts. Call it between turns or
/// from `sleep`, never from an interrupt.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kit_init_...` or `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kit_set_peer_signal(kit: *mut ostrakon_kit, level: u32) -> i32 {
    let set = |body: &mut KitBody| {
        body.controller.board().peer_signal = Some(read_signal(level)?);
        Ok(())
    };
    // SAFETY: the caller guarantees the pointer.
    code(unsafe { enter(kit, set) })
}

/// Converts a sleep time to scheduler ticks, rounded up and capped at 65,534. Do not block for a result
/// of 0, and do not add a tick, which would delay every disk request. Returns 0 if `tick_hz` is 0.
#[unsafe(no_mangle)]
pub extern "C" fn ostrakon_kit_ticks(time_max_us: u64, tick_hz: u32) -> u32 {
    TickRate::new(tick_hz).map_or(0, |rate| rate.ticks(Duration(time_max_us)))
}
