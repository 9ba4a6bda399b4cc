//! A C port's callbacks are validated before the first call, and the poll loop hands out its requests.

use std::ffi::c_void;
use std::ptr;

use crate::board::{Board, Memory, voter};
use ostrakon_c::*;
use ostrakon_error as E;

/// The functions as C may leave them: some are null.
const WORDS: usize = size_of::<ostrakon_platform>() / size_of::<usize>();

#[test]
fn rejects_platform_with_missing_function() {
    let mut memory = Memory::new();
    let mut board = Board::new();
    let (error, mount) = memory.start(&voter());
    assert_eq!(error, E::None);
    let whole = board.platform();
    let optional = [
        std::mem::offset_of!(ostrakon_platform, context),
        std::mem::offset_of!(ostrakon_platform, guard),
        std::mem::offset_of!(ostrakon_platform, entrust),
        std::mem::offset_of!(ostrakon_platform, is_fence_immediate),
    ];
    let wait = std::mem::offset_of!(ostrakon_platform, wait);
    let mut deadline = 0;
    for word in 0..WORDS {
        let at = word * size_of::<usize>();
        if optional.contains(&at) {
            continue;
        }
        // SAFETY: our own memory; a missing function is what is tested.
        unsafe {
            let mut functions = [0_usize; WORDS];
            functions.as_mut_ptr().cast::<ostrakon_platform>().write(whole);
            functions[word] = 0;
            let missing = functions.as_ptr().cast();
            assert_eq!(ostrakon_run(mount, missing, ptr::null_mut()), E::PlatformFunction);
            let turn = ostrakon_turn(mount, missing, &mut deadline);
            assert_eq!(turn, if at == wait { E::None } else { E::PlatformFunction });
        }
    }
    // SAFETY: null, or our own memory.
    unsafe {
        assert_eq!(ostrakon_run(mount, ptr::null(), ptr::null_mut()), E::NullPointer);
        assert_eq!(
            ostrakon_run(ptr::null_mut(), &whole, ptr::null_mut()),
            E::NullPointer
        );
        assert_eq!(ostrakon_turn(mount, &whole, ptr::null_mut()), E::NullPointer);
    }
}

pub(crate) extern "C" fn arm_watchdog(_: *mut c_void, _: u64) {}

#[test]
fn lease_needs_a_guard() {
    let mut config = voter();
    config.lease_us = 3_000_000;
    let mut memory = Memory::new();
    let (error, mount) = memory.start(&config);
    assert_eq!(error, E::None);

    let mut board = Board::new();
    let mut platform = board.platform();
    let mut deadline = 0;
    // SAFETY: the mount and the board are alive.
    unsafe {
        assert_eq!(
            ostrakon_turn(mount, &platform, &mut deadline),
            E::PlatformFunction
        );
        assert_eq!(
            ostrakon_run(mount, &platform, ptr::null_mut()),
            E::PlatformFunction
        );

        platform.guard = Some(arm_watchdog);
        assert_eq!(ostrakon_turn(mount, &platform, &mut deadline), E::None);
    }
}

#[test]
fn mount_memory_is_wiped_on_release() {
    let mut memory = Memory::new();
    let mut board = Board::new();
    board.leaves = true;
    let (_, mount) = memory.start(&voter());
    let mut exit_reason = ostrakon_detail::None;
    // SAFETY: the mount is alive, and its memory is read only after the release.
    unsafe {
        assert_eq!(ostrakon_run(mount, &board.platform(), &mut exit_reason), E::None);
        assert_eq!(ostrakon_release(mount), E::None);
    }
    assert_eq!(memory.0.iter().position(|&word| word != 0), None);
}

#[test]
fn leader_unmount_completes_after_step_down() {
    let mut memory = Memory::new();
    let mut board = Board::new();
    (board.leaves, board.stepped_down_after) = (true, 5);
    let (_, mount) = memory.start(&voter());
    let mut exit_reason = ostrakon_detail::None;
    // SAFETY: the mount is alive, and the board is touched again when the mount has ended.
    unsafe {
        assert_eq!(ostrakon_run(mount, &board.platform(), &mut exit_reason), E::None);
        assert_eq!(ostrakon_release(mount), E::None);
    }
    assert!(
        matches!(exit_reason, ostrakon_detail::Farewell | ostrakon_detail::Barrier),
        "{exit_reason:?}"
    );
    assert_eq!(board.steps_down, 5);
    let stopped = |event: &&ostrakon_event| event.kind == ostrakon_event_kind::StoppedServing;
    let stopped = board.events.iter().find(stopped).expect("it served");
    assert_eq!(
        (stopped.ballot, stopped.count),
        (ostrakon_ballot { term: 1, rid: 7 }, 1)
    );
    assert_eq!(
        board.events.last().map(|event| event.kind),
        Some(ostrakon_event_kind::Unmounted)
    );
}

#[test]
fn incomplete_step_down_is_reported() {
    let mut memory = Memory::new();
    let mut board = Board::new();
    (board.leaves, board.remains) = (true, ostrakon_remains::Something as u32);
    let (_, mount) = memory.start(&voter());
    let mut exit_reason = ostrakon_detail::None;
    // SAFETY: as above.
    let error = unsafe { ostrakon_run(mount, &board.platform(), &mut exit_reason) };
    assert_eq!((error, exit_reason), (E::None, ostrakon_detail::NotSteppedDown));
}

#[test]
fn only_wait_callback_may_reenter_mount() {
    let mut memory = Memory::new();
    let mut board = Board::new();
    let (_, mount) = memory.start(&voter());
    (board.leaves, board.calls_back) = (true, mount);
    // SAFETY: as above.
    let error = unsafe { ostrakon_run(mount, &board.platform(), ptr::null_mut()) };
    assert_eq!((error, board.reentry_result), (E::None, Some(E::Reentered)));
}

/// A device with one fault or none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// Reports success without reading.
    Unread,
    /// Reports success without writing.
    Unwritten,
    Slow,
    Broken,
}

struct Disk {
    fault: Fault,
    now: u64,
    blocks: Vec<u8>,
}

unsafe extern "C" fn disk_now(disk: *mut c_void) -> u64 {
    // SAFETY: the context is the disk.
    unsafe { (*disk.cast::<Disk>()).now }
}

unsafe extern "C" fn carry_out(
    disk: *mut c_void,
    _side: u32,
    request: *const ostrakon_disk_request,
    buffer: *mut u8,
) -> u32 {
    // SAFETY: the context is the disk, and the buffer has room for the request.
    let (disk, request) = unsafe { (&mut *disk.cast::<Disk>(), &*request) };
    let bytes = request.count as usize * OSTRAKON_BLOCK_BYTES;
    disk.now += if disk.fault == Fault::Slow { 2_000 } else { 500 };
    // SAFETY: as above.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, bytes) };
    match (request.kind, disk.fault) {
        (ostrakon_disk_kind::Read, Fault::Unread) | (ostrakon_disk_kind::Write, Fault::Unwritten) => {}
        (ostrakon_disk_kind::Read, _) => buffer.copy_from_slice(&disk.blocks[..bytes]),
        (ostrakon_disk_kind::Write, Fault::Broken) => return ostrakon_disk_outcome::Failed as u32,
        (ostrakon_disk_kind::Write, _) => disk.blocks[..bytes].copy_from_slice(buffer),
        (ostrakon_disk_kind::Flush, _) => {}
    }
    ostrakon_disk_outcome::Done as u32
}

#[test]
fn disk_test_identifies_each_violation() {
    let cases = [
        (Fault::None, E::None),
        (Fault::Unread, E::DiskStale),
        (Fault::Unwritten, E::DiskStale),
        (Fault::Slow, E::DiskLate),
        (Fault::Broken, E::DiskFailed),
    ];
    for (fault, expected) in cases {
        let mut buffer = vec![0; 4 * OSTRAKON_BLOCK_BYTES];
        let mut disk = Disk {
            fault,
            now: 0,
            blocks: buffer.clone(),
        };
        let test = ostrakon_disk_test {
            context: (&raw mut disk).cast(),
            now: Some(disk_now),
            carry_out: Some(carry_out),
            buffer: buffer.as_mut_ptr(),
            first_block: 100,
            limit_us: 1_000,
            seed: 42,
            transfer_blocks: 4,
            reserved: 0,
        };
        let mut found = ostrakon_disk_violation::default();
        // SAFETY: our own memory, of the stated size.
        let error = unsafe { ostrakon_test_disk(&test, &mut found) };
        assert_eq!(error, expected, "{fault:?}");
        assert_eq!(found.took_us, if fault == Fault::Slow { 2_000 } else { 0 });
        assert_eq!(found.block, if expected == E::DiskStale { 100 } else { 0 });
    }
}
