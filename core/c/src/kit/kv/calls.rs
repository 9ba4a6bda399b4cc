//! C entry points for key-value reads, writes, watches and node control. Each validates its arguments and
//! forwards to the Rust kit's `Engine`. Reads and writes block until they finish.

use core::ffi::{c_char, c_void};
use core::ops::ControlFlow;

use ::ostrakon_kit::kv::raw::{Call, Engine, Progress};
use ::ostrakon_kit::kv::{Change, KEY_BYTES_MAX, Usage};
use ostrakon_core::Duration;

use super::tasks::sharing;
use super::{engine, run_call};
use crate::convert::{Outcome, bytes, bytes_mut, check_pointer, read_bool, write_out};
use crate::kit::error::{KitOutcome, code};
use crate::kit::{KitBody, enter, enter_on_node_task};
use crate::{ostrakon_error, ostrakon_kit, ostrakon_kv_error};

/// Maximum length of a key or prefix, excluding the terminating NUL.
pub const OSTRAKON_KV_KEY_BYTES: usize = 128;

const _: () = assert!(OSTRAKON_KV_KEY_BYTES == KEY_BYTES_MAX);

/// A key and its value. Both are NUL-terminated, so text can be used as a C string. The value is not aligned.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_entry {
    /// The full key, including the prefix.
    pub key: *const c_char,
    /// Its length. A key that was not written from C may contain zero bytes.
    pub key_length: usize,
    /// The value.
    pub value: *const c_void,
    /// Its length.
    pub value_length: usize,
}

impl ostrakon_kv_entry {
    /// Both slices must be followed by a zero byte.
    pub(super) const fn new(key: &[u8], value: &[u8]) -> Self {
        Self {
            key: key.as_ptr().cast(),
            key_length: key.len(),
            value: value.as_ptr().cast(),
            value_length: value.len(),
        }
    }
}

/// How full the store is, from `ostrakon_kv_usage`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_kv_space {
    /// The 4 KiB pages in use, with history and fragmentation.
    pub used_bytes: u64,
    /// The limit of `used_bytes`. A put that reaches it compacts the history, and otherwise returns FULL.
    pub capacity_bytes: u64,
    /// The part of `used_bytes` that holds the history of changes, for watches and listings.
    pub history_bytes: u64,
}

impl From<Usage> for ostrakon_kv_space {
    fn from(usage: Usage) -> Self {
        Self {
            used_bytes: usage.used_bytes,
            capacity_bytes: usage.capacity_bytes,
            history_bytes: usage.history_bytes,
        }
    }
}

/// A watch event. Apply the events in order to maintain a local copy of the watched keys.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ostrakon_kv_change {
    /// No change is pending.
    None = 0,
    /// Discard the copy: a PUT for each existing key follows, and then SYNCED. This comes first, and
    /// again whenever the watch cannot resume, as after a factory reset.
    Reset = 1,
    /// The entry's key has this value.
    Put = 2,
    /// The entry's key was deleted.
    Delete = 3,
    /// The copy is complete. Live changes follow.
    Synced = 4,
    /// The changes since the last SYNCED or COMMITTED are one whole write, such as a put or a transaction.
    /// Stage the changes, and put them into effect at either of the two.
    Committed = 5,
}

/// Borrows a key. An overlong one is cut at `KEY_BYTES_MAX + 1` bytes, which the engine rejects.
///
/// # Safety
/// `text` is null or a C string.
pub(super) unsafe fn read_key<'a>(text: *const c_char) -> Outcome<&'a [u8]> {
    check_pointer(text)?;
    // `CStr::from_ptr` would need `strlen` from a C library.
    // SAFETY: no byte after the terminating NUL is read.
    unsafe {
        let length = (0..=KEY_BYTES_MAX)
            .take_while(|&at| text.add(at).read() != 0)
            .count();
        bytes(text.cast(), length)
    }
}

/// Like [`bytes`], but a null pointer with length 0 gives `None`, which stands for a missing key.
///
/// # Safety
/// As for [`bytes`].
unsafe fn optional_bytes<'a>(value: *const c_void, length: usize) -> Outcome<Option<&'a [u8]>> {
    // SAFETY: the caller guarantees the pointer.
    unsafe { bytes(value.cast(), length) }.map(|bytes| (!value.is_null()).then_some(bytes))
}

pub(super) fn require(holds: bool, error: ostrakon_kv_error) -> KitOutcome {
    if holds { Ok(()) } else { Err(error.into()) }
}

fn engine_with_watch(body: &mut KitBody, watch: u32) -> KitOutcome<&mut Engine> {
    let engine = engine(body)?;
    require(engine.is_watch(watch as usize), ostrakon_kv_error::NoSuchWatch).map(|()| engine)
}

/// Reads a key's value into the `capacity` bytes at `value`, or returns NOT_FOUND. `*length` receives the
/// value's length, even on BUFFER_TOO_SMALL.
///
/// Like all reads and writes, this runs the event loop until the response arrives, even across a
/// failover, and idles in the board's `sleep`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_get(
    kit: *mut ostrakon_kit,
    key: *const c_char,
    value: *mut c_void,
    capacity: usize,
    length: *mut usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { get_value(kit, key, value, capacity, length) })
}

/// # Safety
/// As for [`ostrakon_kv_get`].
unsafe fn get_value(
    kit: *mut ostrakon_kit,
    key: *const c_char,
    value: *mut c_void,
    capacity: usize,
    length: *mut usize,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(length, 0)?;
        if capacity > 0 {
            check_pointer(value)?;
        }

        // For a missing key the closure sees no `Put`, so this error remains.
        let mut outcome: KitOutcome = Err(ostrakon_kv_error::NotFound.into());
        run_call(kit, &Call::Get(read_key(key)?), &mut |progress| {
            if let Progress::Next(Change::Put { value: found, .. }) = progress {
                length.write(found.len());
                outcome = require(found.len() <= capacity, ostrakon_kv_error::BufferTooSmall);
                if outcome.is_ok() && !found.is_empty() {
                    value
                        .cast::<u8>()
                        .copy_from_nonoverlapping(found.as_ptr(), found.len());
                }
            }
        })?;
        outcome
    }
}

/// Sets the value of a key. A write that returns 0 is durable, and was applied exactly once.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_put(
    kit: *mut ostrakon_kit,
    key: *const c_char,
    value: *const c_void,
    length: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let put = Call::Put(read_key(key)?, bytes(value.cast(), length)?);
        run_call(kit, &put, &mut |_| ()).map(drop)
    };
    code(call())
}

/// Deletes a key, or returns NOT_FOUND.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_delete(kit: *mut ostrakon_kit, key: *const c_char) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let has_existed = run_call(kit, &Call::Delete(read_key(key)?), &mut |_| ())?;
        require(has_existed, ostrakon_kv_error::NotFound)
    };
    code(call())
}

/// Atomically deletes all keys that begin with `prefix`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_delete_prefix(kit: *mut ostrakon_kit, prefix: *const c_char) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe { run_call(kit, &Call::DeletePrefix(read_key(prefix)?), &mut |_| ()).map(drop) };
    code(call())
}

/// Sets a key to `new_value` if its value is `old_value`, or returns MISMATCH. A null value of length 0
/// stands for a key that does not exist.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_compare_and_swap(
    kit: *mut ostrakon_kit,
    key: *const c_char,
    old_value: *const c_void,
    old_length: usize,
    new_value: *const c_void,
    new_length: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let old = optional_bytes(old_value, old_length)?;
        let new = optional_bytes(new_value, new_length)?;
        let has_swapped = run_call(kit, &Call::CompareAndSwap(read_key(key)?, old, new), &mut |_| ())?;
        require(has_swapped, ostrakon_kv_error::Mismatch)
    };
    code(call())
}

/// Calls `visit` for each key that begins with `prefix`, in byte order and from one snapshot. `visit`
/// must not call the kit, or keep the pointers.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_list(
    kit: *mut ostrakon_kit,
    prefix: *const c_char,
    visit: Option<unsafe extern "C" fn(context: *mut c_void, entry: *const ostrakon_kv_entry)>,
    context: *mut c_void,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe { run_listing(kit, &Call::List(read_key(prefix)?), visit, context) };
    code(call())
}

/// Like `ostrakon_kv_list`, but skips the keys below `from`, and stops after `limit` keys. `from` is a full
/// key, including the prefix, and need not exist. The skipped keys cost no time.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_list_from(
    kit: *mut ostrakon_kit,
    prefix: *const c_char,
    from: *const c_char,
    limit: usize,
    visit: Option<unsafe extern "C" fn(context: *mut c_void, entry: *const ostrakon_kv_entry)>,
    context: *mut c_void,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        let listing = Call::ListFrom(read_key(prefix)?, read_key(from)?, limit);
        run_listing(kit, &listing, visit, context)
    };
    code(call())
}

/// # Safety
/// As for [`ostrakon_kv_list`].
unsafe fn run_listing(
    kit: *mut ostrakon_kit,
    listing: &Call<'_>,
    visit: Option<unsafe extern "C" fn(context: *mut c_void, entry: *const ostrakon_kv_entry)>,
    context: *mut c_void,
) -> KitOutcome {
    let visit = visit.ok_or(ostrakon_error::NullPointer)?;
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        run_call(kit, listing, &mut |progress| {
            if let Progress::Next(Change::Put { key, value }) = progress {
                visit(context, &ostrakon_kv_entry::new(key, value));
            }
        })
        .map(drop)
    }
}

/// Asks the leader how full the store is. After an error, `*space` is all 0.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; `space` is null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_usage(kit: *mut ostrakon_kit, space: *mut ostrakon_kv_space) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { get_usage(kit, space) })
}

/// # Safety
/// As for [`ostrakon_kv_usage`].
unsafe fn get_usage(kit: *mut ostrakon_kit, space: *mut ostrakon_kv_space) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(space, Usage::default().into())?;
        run_call(kit, &Call::Usage, &mut |progress| {
            if let Progress::Usage(usage) = progress {
                space.write(usage.into());
            }
        })
        .map(drop)
    }
}

/// Starts watching the keys with this prefix, without blocking, and sets `*watch`. The watch reports the
/// existing keys, and then each change.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_watch(
    kit: *mut ostrakon_kit,
    prefix: *const c_char,
    watch: *mut u32,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    let call = || unsafe {
        write_out(watch, 0)?;
        // A lane is the engine's slot for one call or watch. Its index serves as the watch's ID in C.
        let lane = enter(kit, |body| Ok(engine(body)?.watch(read_key(prefix)?)?))?;
        Ok(write_out(watch, lane as u32)?)
    };
    code(call())
}

/// Returns the next queued change, without blocking. The pointers in `*entry` are valid until the next
/// call to the kit. After an error `*change` is NONE, and the watch restarts with RESET. The exception is
/// BUFFER_TOO_SMALL, which stands for one stored value that is too long for this node's memory.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_next_change(
    kit: *mut ostrakon_kit,
    watch: u32,
    change: *mut ostrakon_kv_change,
    entry: *mut ostrakon_kv_entry,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { next_change(kit, watch, change, entry) })
}

/// # Safety
/// As for [`ostrakon_kv_next_change`].
unsafe fn next_change(
    kit: *mut ostrakon_kit,
    watch: u32,
    change: *mut ostrakon_kv_change,
    entry: *mut ostrakon_kv_entry,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(change, ostrakon_kv_change::None)?;
        check_pointer(entry)?;
        enter_on_node_task(kit, |body| {
            let (kind, key, value) = take_change(body, watch)?;
            change.write(kind);
            entry.write(ostrakon_kv_entry::new(key, value));
            Ok(())
        })
    }
}

/// Like `ostrakon_kv_next_change`, for any task of a shared kit: `*entry` points to a copy in `buffer`,
/// which needs space for the key, the value and two NULs. BUFFER_TOO_SMALL consumes the change.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`; the other pointers are null or valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_copy_change(
    kit: *mut ostrakon_kit,
    watch: u32,
    change: *mut ostrakon_kv_change,
    entry: *mut ostrakon_kv_entry,
    buffer: *mut c_void,
    capacity: usize,
) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { copy_change(kit, watch, change, entry, buffer, capacity) })
}

/// # Safety
/// As for [`ostrakon_kv_copy_change`].
unsafe fn copy_change(
    kit: *mut ostrakon_kit,
    watch: u32,
    change: *mut ostrakon_kv_change,
    entry: *mut ostrakon_kv_entry,
    buffer: *mut c_void,
    capacity: usize,
) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        write_out(change, ostrakon_kv_change::None)?;
        check_pointer(entry)?;
        let buffer = bytes_mut(buffer.cast(), capacity)?;

        enter(kit, |body| {
            let (kind, key, value) = take_change(body, watch)?;
            // The copy is the key, a NUL, the value and another NUL.
            let copy = buffer
                .get_mut(..key.len() + value.len() + 2)
                .ok_or(ostrakon_kv_error::BufferTooSmall)?;
            copy.fill(0);
            copy[..key.len()].copy_from_slice(key);
            copy[key.len() + 1..][..value.len()].copy_from_slice(value);

            change.write(kind);
            entry.write(ostrakon_kv_entry::new(
                &copy[..key.len()],
                &copy[key.len() + 1..][..value.len()],
            ));
            Ok(())
        })
    }
}

/// A watch's next event, with its key and its value.
fn take_change(body: &mut KitBody, watch: u32) -> KitOutcome<(ostrakon_kv_change, &[u8], &[u8])> {
    // Unlike `b""`, this empty slice is followed by a NUL, which `ostrakon_kv_entry::new` requires.
    let empty = c"".to_bytes();
    Ok(match engine_with_watch(body, watch)?.progress(watch as usize)? {
        Progress::Next(Change::Reset) => (ostrakon_kv_change::Reset, empty, empty),
        Progress::Next(Change::Put { key, value }) => (ostrakon_kv_change::Put, key, value),
        Progress::Next(Change::Delete { key }) => (ostrakon_kv_change::Delete, key, empty),
        Progress::Next(Change::Synced) => (ostrakon_kv_change::Synced, empty, empty),
        Progress::Next(Change::Committed) => (ostrakon_kv_change::Committed, empty, empty),
        _ => (ostrakon_kv_change::None, empty, empty),
    })
}

/// Ends a watch.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_unwatch(kit: *mut ostrakon_kit, watch: u32) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            engine_with_watch(body, watch).map(|engine| engine.free(watch as usize))
        })
    })
}

/// Keeps the node running between calls. Runs one event loop iteration, and then calls the board's
/// `sleep` for at most `time_max_us`, or for 0 while a watch or a call has results. Node errors are
/// permanent: reset the machine.
///
/// If the iteration is 1 ms or more overdue, this repeats both steps while the node has work: for twice
/// the delay, and for at most 200 ms.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_wait(kit: *mut ostrakon_kit, time_max_us: u64) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { turn_and_sleep(kit, time_max_us) })
}

/// # Safety
/// As for [`ostrakon_kv_wait`].
unsafe fn turn_and_sleep(kit: *mut ostrakon_kit, time_max_us: u64) -> KitOutcome {
    // SAFETY: the caller guarantees the pointers.
    unsafe {
        let tasks = sharing(kit);
        loop {
            let (sleep, context, time_us, is_catching_up): (Option<_>, *mut c_void, u64, bool) =
                enter_on_node_task(kit, |body| {
                    // Refuse a kit that is not a key-value node, before it gets a turn.
                    engine(body)?;
                    let ControlFlow::Continue(time) = body.turn()? else {
                        return Err(ostrakon_kv_error::Stopped.into());
                    };

                    let engine = engine(body)?;
                    let is_catching_up = engine.is_catching_up();
                    let must_not_sleep = is_catching_up
                        || match tasks {
                            Some(tasks) => tasks.has_new_changes(engine),
                            None => engine.has_changes(),
                        };
                    let time_us = if must_not_sleep {
                        0
                    } else {
                        time.0.min(time_max_us)
                    };
                    Ok((body.sleep, body.context, time_us, is_catching_up))
                })?;

            if let Some(sleep) = sleep {
                sleep(context, time_us);
            }
            if !is_catching_up {
                return Ok(());
            }
        }
    }
}

/// Sets the timeout of later calls. The default is 60 s.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_set_timeout(kit: *mut ostrakon_kit, timeout_us: u64) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            engine(body).map(|engine| engine.set_timeout(Duration(timeout_us)))
        })
    })
}

/// Converts a card that release 0.10.0 or earlier has formatted to short blocks. **Those releases cannot open it
/// afterwards,** so update both controllers first. Only the Rust kit's `Sdmmc` writes short blocks.
///
/// The call returns at once. The active controller converts the card with one handover, and a standby when it next leads.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_convert_volume(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { enter(kit, |body| engine(body).map(Engine::convert_volume)) })
}

/// Stops leading, even if no standby can take over, and returns at once. For a planned switchover, use
/// `ostrakon_kv_switch_over`.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_resign(kit: *mut ostrakon_kit) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe { enter(kit, |body| engine(body).map(Engine::resign)) })
}

/// Reports a network fault that the kit cannot see (0), or its end (1). A leader then hands over at once to a
/// controller that is reachable. Call it from the board's `sleep`, which also runs while a call blocks.
///
/// # Safety
/// `kit` is null or comes from `ostrakon_kv_start_...`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_kv_set_reachable(kit: *mut ostrakon_kit, is_reachable: u8) -> i32 {
    // SAFETY: the caller guarantees the pointers.
    code(unsafe {
        enter(kit, |body| {
            engine(body)?;
            body.controller.set_reachable(read_bool(is_reachable)?);
            Ok(())
        })
    })
}
