//! Static descriptions of events, so that a C program can log what its `tell` callback receives. The
//! tables are indexed by the enumerators in `event.rs`.

use core::ffi::{CStr, c_char};

use crate::convert::{check_pointer, write_out};
use crate::{
    OSTRAKON_FAULT_STORE_FORMAT, OSTRAKON_NEWS_SPARES_LACK, OSTRAKON_SUPER_INVALID, ostrakon_detail,
    ostrakon_event, ostrakon_event_kind,
};

const KIND_TEXTS: [&CStr; 24] = [
    c"mounting",
    c"connected",
    c"disconnected",
    c"not voting",
    c"requesting votes",
    c"elected",
    c"sealed",
    c"candidacy abandoned",
    c"fencing a former leader",
    c"a former leader can no longer write",
    c"fencing failed",
    c"serving",
    c"recovered",
    c"superseded",
    c"stopped serving",
    c"a client was evicted",
    c"evicted",
    c"unmounting",
    c"shutdown needs a quorum",
    c"unmounted",
    c"response received",
    c"fault",
    c"status",
    c"now a voter",
];

const DETAIL_TEXTS: [&CStr; 40] = [
    c"no details",
    c"too few votes",
    c"a higher ballot exists",
    c"overtaken",
    c"cannot fence a former leader",
    c"cannot fence a former leader that has no lease",
    c"a leader is reachable",
    c"shutting down",
    c"cannot start as leader",
    c"it abandoned its candidacy",
    c"it stopped cleanly",
    c"its fence was confirmed",
    c"the lease expired",
    c"acknowledged by the leader",
    c"stopped with the last voters",
    c"it never joined",
    c"still in the client table",
    c"forced",
    c"it was evicted",
    c"cannot read the superblock",
    c"disk I/O error",
    c"corrupt block in the quorum region",
    c"invalid term",
    c"the election log is full",
    c"the election log is almost full",
    c"too many voters",
    c"the client table is corrupt",
    c"the client table needs more memory",
    c"cannot listen",
    c"rejected by the leader",
    c"other fault (count 1: clock went backwards, 2: rid in use, 3 to 6: disk)",
    c"it could not stop cleanly or withdraw its ballot",
    c"the leader's protocol version is unsupported",
    c"a client's protocol version is unsupported",
    c"the peer failed authentication",
    c"its fence was confirmed before",
    c"its leader tasks may still be running",
    c"a peer impersonated another client",
    c"the volume is for electors",
    c"the volume is for networked nodes",
];

const _: () = assert!(KIND_TEXTS.len() == ostrakon_event_kind::VoterAfterAll as usize + 1);
const _: () = assert!(DETAIL_TEXTS.len() == ostrakon_detail::VolumeForMounts as usize + 1);

/// Returns descriptions of an event kind and detail, as static C strings. Accepts any values. Some events
/// differ only in `count`, so prefer `ostrakon_event_describe`.
///
/// # Safety
/// `kind_text` and `detail_text` are null or point to a `const char *`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_event_text(
    kind: u32,
    detail: u32,
    kind_text: *mut *const c_char,
    detail_text: *mut *const c_char,
) {
    let find = |texts: &[&'static CStr], code: u32| {
        let text = usize::try_from(code).ok().and_then(|code| texts.get(code));
        text.copied().unwrap_or(c"unknown").as_ptr()
    };

    // SAFETY: the caller guarantees the pointers; a null pointer is skipped.
    unsafe {
        let _ = write_out(kind_text, find(&KIND_TEXTS, kind));
        let _ = write_out(detail_text, find(&DETAIL_TEXTS, detail));
    }
}

/// This table and the next two are indexed by `count - 1`.
const STATUS_TEXTS: [&CStr; OSTRAKON_NEWS_SPARES_LACK as usize] = [
    c"the disk has recovered",
    c"the leader's writes became visible",
    c"unreachable, so handing over",
    c"a standby is ready to take over",
    c"no standby can take over",
];

const FAULT_TEXTS: [&CStr; OSTRAKON_FAULT_STORE_FORMAT as usize] = [
    c"the clock went backwards",
    c"the rid is in use",
    c"the disk is slow",
    c"the disk is not responding",
    c"disk reads are failing",
    c"the disk is a copy of the leader's",
    c"the store has format 4, which firmware cannot lead",
];

const SUPER_TEXTS: [&CStr; OSTRAKON_SUPER_INVALID as usize] =
    [c"cannot read the superblock", c"the disk has no valid superblock"];

/// Describes an event with two static C strings. `*detail_text` is empty if there is no detail.
///
/// # Safety
/// `event` is null or valid; `kind_text` and `detail_text` are null or point to a `const char *`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ostrakon_event_describe(
    event: *const ostrakon_event,
    kind_text: *mut *const c_char,
    detail_text: *mut *const c_char,
) {
    // An invalid pointer becomes the kind `u32::MAX`, which no table has, so its text is "unknown".
    // SAFETY: the caller guarantees the pointer. The enums are read as integers, because C may have
    // stored any value.
    let (kind, detail, count): (u32, u32, u32) = check_pointer(event).map_or((u32::MAX, 0, 0), |()| unsafe {
        (
            *(&raw const (*event).kind).cast(),
            *(&raw const (*event).detail).cast(),
            (*event).count,
        )
    });

    let by_count: &[&CStr] = if kind == ostrakon_event_kind::Other as u32 {
        &STATUS_TEXTS
    } else if detail == ostrakon_detail::OtherFault as u32 {
        &FAULT_TEXTS
    } else if detail == ostrakon_detail::SuperDamaged as u32 {
        &SUPER_TEXTS
    } else {
        &[]
    };
    let empty = (detail == ostrakon_detail::None as u32).then_some(c"");

    // SAFETY: the caller guarantees the pointers; a null pointer is skipped.
    unsafe {
        // Write the general texts first, and then replace the detail if `count` selects a better one.
        // A `count` of 0 wraps to an index beyond every table.
        ostrakon_event_text(kind, detail, kind_text, detail_text);
        if let Some(text) = by_count.get((count as usize).wrapping_sub(1)).copied().or(empty) {
            let _ = write_out(detail_text, text.as_ptr());
        }
    }
}
