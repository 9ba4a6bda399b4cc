//! Calls from any task of an RTOS, with the protocol of the Rust kit's `kv::Client`. One task runs the
//! node. A caller only copies its request into the engine and its result out, so it needs little stack.

use core::ffi::c_void;
use core::mem::offset_of;

use ::ostrakon_kit::kv::WATCHES_MAX;
use ::ostrakon_kit::kv::raw::{CALL, Call, CallerHooks, Engine, Progress, call_in_order};

use super::calls::require;
use super::engine;
use super::start::TASKS_OFFSET;
use crate::convert::read_callbacks;
use crate::guard::{enter_body, is_shared, mark_shared};
use crate::kit::enter;
use crate::kit::error::{ErrorCode, KitOutcome, code};
use crate::{ostrakon_kit, ostrakon_kv_error};

/// The hooks and four distinct objects of your RTOS, for one node. All are required. The kit copies this
/// structure.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_rtos {
    /// Identifies the calling task.
    pub current_task: unsafe extern "C" fn() -> *mut c_void,
    /// Locks a recursive mutex, without a timeout. It should have priority inheritance.
    pub lock: unsafe extern "C" fn(mutex: *mut c_void),
    /// Unlocks it.
    pub unlock: unsafe extern "C" fn(mutex: *mut c_void),
    /// Takes a semaphore, which may be binary or counting. It may return early.
    pub take: unsafe extern "C" fn(semaphore: *mut c_void),
    /// Gives a semaphore.
    pub give: unsafe extern "C" fn(semaphore: *mut c_void),
    /// Protects the node. It is held during disk requests and all callbacks except `sleep`.
    pub node_mutex: *mut c_void,
    /// Queues the callers. It is held for a whole call.
    pub call_mutex: *mut c_void,
    /// Wakes the node: the board's `sleep` must take it, with a timeout.
    pub node_semaphore: *mut c_void,
    /// Wakes the caller.
    pub result_semaphore: *mut c_void,
}

/// What the entry points need of a shared kit. It is a trait object, so that the linker drops the code
/// unless the firmware calls `ostrakon_kv_share_ordered`.
pub(in crate::kit) trait Sharing {
    fn is_node_task(&self) -> bool;
    fn lock(&self);
    /// Also wakes the task that has to act on what was changed under the lock.
    fn unlock(&self);
    /// Whether a watch has changes for which `ostrakon_kv_wait` has not returned yet.
    fn has_new_changes(&self, engine: &mut Engine) -> bool;
    /// Blocks until the node's task has run `call`.
    fn run_call(&self, call: &Call<'_>, visit: &mut dyn FnMut(Progress<'_>)) -> KitOutcome<bool>;
}

pub(super) type MaybeShared = Option<&'static dyn Sharing>;

/// Lies at `TASKS_OFFSET`, outside the kit's body, because tasks read it before they have the lock.
pub(super) struct SharedKit {
    /// Refers to `tasks`.
    sharing: &'static dyn Sharing,
    tasks: Tasks,
}

/// The caller of `ostrakon_kv_share_ordered` guarantees that the kit, the hooks and their objects stay valid.
struct Tasks {
    kit: *mut ostrakon_kit,
    node_task: *mut c_void,
    rtos: ostrakon_kv_rtos,
    sleep_one_tick: unsafe extern "C" fn(),
}

impl Sharing for Tasks {
    fn is_node_task(&self) -> bool {
        // SAFETY: the hooks are valid.
        unsafe { (self.rtos.current_task)() == self.node_task }
    }

    fn lock(&self) {
        // SAFETY: the hooks are valid.
        unsafe { (self.rtos.lock)(self.rtos.node_mutex) }
    }

    fn unlock(&self) {
        // SAFETY: the kit and the hooks are valid, and this task has the lock while it enters the body.
        unsafe {
            let has_result = enter_body(self.kit, |body| {
                engine(body).is_ok_and(|engine| engine.announce(CALL))
            }) == Ok(true);
            (self.rtos.unlock)(self.rtos.node_mutex);

            if has_result {
                (self.rtos.give)(self.rtos.result_semaphore);
            }
            // Another task may have given the node work, so interrupt the sleep of the node's task.
            if !self.is_node_task() {
                (self.rtos.give)(self.rtos.node_semaphore);
            }
        }
    }

    fn has_new_changes(&self, engine: &mut Engine) -> bool {
        // The engine keeps the call at index `CALL`, and the watches at the indexes after it.
        (1..=WATCHES_MAX).any(|watch| engine.announce(CALL + watch))
    }

    fn run_call(&self, call: &Call<'_>, visit: &mut dyn FnMut(Progress<'_>)) -> KitOutcome<bool> {
        if self.is_node_task() {
            // This task would wait for a node that only it can run. An invalid call gets its own error.
            self.with_engine(|engine| engine.check(call))??;
            return Err(ostrakon_kv_error::WrongTask.into());
        }

        // SAFETY: the hooks are valid.
        let sleep = || unsafe { (self.sleep_one_tick)() };
        call_in_order(self, sleep, call, visit)
    }
}

impl CallerHooks for Tasks {
    type Error = ErrorCode;

    /// This refuses a call from a callback, which would take the mutexes in the wrong order.
    fn with_engine<T>(&self, work: impl FnOnce(&mut Engine) -> T) -> KitOutcome<T> {
        // SAFETY: the kit is valid.
        unsafe { enter(self.kit, |body| engine(body).map(work)) }
    }

    fn lock_call<T>(&self, work: impl FnOnce() -> T) -> T {
        // SAFETY: the hooks are valid.
        unsafe {
            (self.rtos.lock)(self.rtos.call_mutex);
            let result = work();
            (self.rtos.unlock)(self.rtos.call_mutex);
            result
        }
    }

    fn wait_for_result(&self) {
        // SAFETY: the hooks are valid.
        unsafe { (self.rtos.take)(self.rtos.result_semaphore) }
    }
}

/// `None` unless `kit` is a valid kit that is shared.
///
/// # Safety
/// `kit` is null, or valid for reading eight bytes.
#[inline(never)]
pub(super) unsafe fn sharing(kit: *mut ostrakon_kit) -> MaybeShared {
    // SAFETY: `ostrakon_kv_share_ordered` has written the `SharedKit`, which never changes.
    unsafe { is_shared(kit).then(|| (*kit.byte_add(TASKS_OFFSET).cast::<SharedKit>()).sharing) }
}

/// Locks the node, if it is shared.
///
/// # Safety
/// As for [`sharing`].
#[inline(never)]
pub(in crate::kit) unsafe fn lock(kit: *mut ostrakon_kit) -> NodeLock {
    // SAFETY: the caller guarantees the pointer.
    NodeLock(unsafe { sharing(kit) }.inspect(|tasks| tasks.lock()))
}

pub(in crate::kit) struct NodeLock(MaybeShared);

impl Drop for NodeLock {
    fn drop(&mut self) {
        if let Some(tasks) = self.0 {
            tasks.unlock();
        }
    }
}

/// Fails if the kit is shared, and another task runs its node.
///
/// # Safety
/// As for [`sharing`].
pub(in crate::kit) unsafe fn require_node_task(kit: *mut ostrakon_kit) -> KitOutcome {
    // SAFETY: the caller guarantees the pointer.
    let tasks = unsafe { sharing(kit) };
    require(
        tasks.is_none_or(Sharing::is_node_task),
        ostrakon_kv_error::WrongTask,
    )
}

/// Lets any task use this kit. Call it once, from the task that will run the node, before another task
/// gets `kit`. The board needs a `sleep`.
///
/// From then on, only this task may call `ostrakon_kit_run`, `ostrakon_kit_turn`, `ostrakon_kv_wait` and
/// `ostrakon_kv_next_change`. Only other tasks may make the calls that wait for the store, which run one
/// at a time. Both mistakes return WRONG_TASK. Never call the kit from an interrupt.
///
/// Callers are served in order of arrival, whatever their priority. `sleep_one_tick` is required, and must block
/// the calling task briefly, so that lower priorities run. A caller that has slept 100 times overtakes the others.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`. `rtos` and `sleep_one_tick` are null or valid, and the
/// objects of `rtos` live as long as the kit.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_share_ordered(
    kit: *mut ostrakon_kit,
    rtos: *const ostrakon_kv_rtos,
    sleep_one_tick: Option<unsafe extern "C" fn()>,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { share_kit(kit, rtos, sleep_one_tick) })
}

/// # Safety
/// As for [`ostrakon_kv_share_ordered`].
unsafe fn share_kit(
    kit: *mut ostrakon_kit,
    rtos: *const ostrakon_kv_rtos,
    sleep_one_tick: Option<unsafe extern "C" fn()>,
) -> KitOutcome {
    const HOOKS: [usize; 5] = [
        offset_of!(ostrakon_kv_rtos, current_task),
        offset_of!(ostrakon_kv_rtos, lock),
        offset_of!(ostrakon_kv_rtos, unlock),
        offset_of!(ostrakon_kv_rtos, take),
        offset_of!(ostrakon_kv_rtos, give),
    ];

    // SAFETY: the caller guarantees the pointers. A kit with an engine has space at `TASKS_OFFSET`, to
    // which nothing refers until the kit is shared.
    unsafe {
        let rtos = read_callbacks(rtos, &HOOKS).map_err(|_| ostrakon_kv_error::Rtos)?;
        let sleep_one_tick = sleep_one_tick.ok_or(ostrakon_kv_error::Rtos)?;

        let objects: [*mut c_void; 4] = [
            rtos.node_mutex,
            rtos.call_mutex,
            rtos.node_semaphore,
            rtos.result_semaphore,
        ];
        let are_distinct =
            (0..objects.len()).all(|at| !objects[at].is_null() && !objects[..at].contains(&objects[at]));
        enter(kit, |body| {
            require(!engine(body)?.has_call(), ostrakon_kv_error::Busy)?;
            require(
                are_distinct && body.sleep.is_some() && sharing(kit).is_none(),
                ostrakon_kv_error::Rtos,
            )
        })?;

        let shared: *mut SharedKit = kit.byte_add(TASKS_OFFSET).cast();
        (&raw mut (*shared).tasks).write(Tasks {
            kit,
            node_task: (rtos.current_task)(),
            rtos,
            sleep_one_tick,
        });
        (&raw mut (*shared).sharing).write(&(*shared).tasks);
        mark_shared(kit);
        Ok(())
    }
}
