//! Invalid calls from C return errors.

use std::ffi::{CStr, c_void};
use std::ptr;

use crate::board::{Board, CLIENTS, Memory, voter};
use ostrakon_c::*;
use ostrakon_error as E;

const FIFTY_DAYS_US: u64 = 50 * 86_400 * 1_000_000;

#[test]
fn validates_each_config_field() {
    type Change = fn(&mut ostrakon_config);
    let cases: [(Change, E); 15] = [
        (|_| {}, E::None),
        (|config| config.rid = 0, E::ConfigRid),
        (|config| config.seed = [0; 32], E::ConfigSeed),
        (|config| config.transfer_blocks = 0, E::ConfigTransferBlocks),
        (|config| config.transfer_blocks = 129, E::ConfigTransferBlocks),
        (|config| config.write_time_max_us = 0, E::ConfigTime),
        (|config| config.fence_time_max_us = 0, E::ConfigTime),
        (|config| config.write_time_max_us = FIFTY_DAYS_US, E::ConfigTime),
        (|config| config.lease_us = FIFTY_DAYS_US, E::ConfigTime),
        (|config| config.server_addr.family = 5, E::ConfigAddress),
        (|config| config.server_addr.port = 0, E::ConfigAddress),
        (|config| config.can_fence = 0, E::ConfigFence),
        (|config| config.can_fence = 2, E::UnknownValue),
        (|config| config.voter = 2, E::UnknownValue),
        (|config| config.voter = 0, E::ConfigClients),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let mut config = voter();
        change(&mut config);
        assert_eq!(Memory::new().start(&config).0, expected, "case {index}");
    }
    let mut lease = voter();
    (lease.can_fence, lease.lease_us) = (0, 3_000_000);
    assert_eq!(Memory::new().start(&lease).0, E::None);
}

#[test]
fn rejects_null_misaligned_small_or_used_memory() {
    let mut memory = Memory::new();
    let config = voter();
    assert_eq!(
        memory.start_with(Memory::BYTES - 1, CLIENTS, &config).0,
        E::MemoryTooSmall
    );
    assert_eq!(
        memory.start_with(Memory::BYTES, CLIENTS + 1, &config).0,
        E::MemoryTooSmall
    );
    assert_eq!(
        memory.start_with(Memory::BYTES, u32::MAX, &config).0,
        E::MemoryTooSmall
    );
    assert_eq!(memory.start_with(Memory::BYTES, 0, &config).0, E::ConfigClients);
    let mut mount = ptr::null_mut();
    let at = memory.0.as_mut_ptr();
    // SAFETY: whatever is passed here is our own memory, or null.
    unsafe {
        let askew = at.byte_add(4).cast();
        assert_eq!(
            ostrakon_start(askew, Memory::BYTES - 8, CLIENTS, 0, &config, &mut mount),
            E::Misaligned
        );
        assert_eq!(
            ostrakon_start(ptr::null_mut(), Memory::BYTES, CLIENTS, 0, &config, &mut mount),
            E::NullPointer
        );
        assert_eq!(
            ostrakon_start(at.cast(), Memory::BYTES, CLIENTS, 0, ptr::null(), &mut mount),
            E::NullPointer
        );
        assert_eq!(
            ostrakon_start(at.cast(), Memory::BYTES, CLIENTS, 0, &config, ptr::null_mut()),
            E::NullPointer
        );
    }
    assert_eq!(memory.start(&config).0, E::None);
    assert_eq!(memory.start(&config).0, E::AlreadyStarted);
}

#[test]
fn rejects_invalid_mount_handle() {
    let mut memory = Memory::new();
    let config = voter();
    // SAFETY: our own memory, larger than anything that is read of it.
    unsafe {
        assert_eq!(ostrakon_resign(ptr::null_mut(), 0), E::NullPointer);
        assert_eq!(ostrakon_resign(memory.0.as_mut_ptr().cast(), 0), E::NotAMount);
        let (error, mount) = memory.start(&config);
        assert_eq!(error, E::None);
        assert_eq!(ostrakon_resign(mount.byte_add(1), 0), E::Misaligned);
        assert_eq!(ostrakon_resign(mount, 0), E::None);

        let mut copy = Memory(memory.0.clone());
        assert_eq!(
            ostrakon_resign(copy.0.as_mut_ptr().cast(), 0),
            E::NotAMount,
            "a mount does not move"
        );

        assert_eq!(ostrakon_release(mount), E::NotEnded);
        assert_eq!(ostrakon_force(mount), E::None);
        let mut board = Board::new();
        let mut deadline = 0;
        assert_eq!(ostrakon_turn(mount, &board.platform(), &mut deadline), E::Nothing);
        assert_eq!(deadline, u64::MAX);
        let last = board.events.last().map(|event| event.detail);
        assert_eq!(last, Some(ostrakon_detail::Forced));
        assert_eq!(ostrakon_release(mount), E::None);
        assert_eq!(ostrakon_resign(mount, 2), E::NotAMount);
        assert_eq!(ostrakon_release(mount), E::NotAMount);
    }
    assert_eq!(memory.start(&config).0, E::None, "released memory serves again");
}

#[test]
fn validates_arguments_and_buffers() {
    let mut memory = Memory::new();
    let mut config = voter();
    config.transfer_blocks = 2;
    let (error, mount) = memory.start(&config);
    assert_eq!(error, E::None);
    let mut bytes = vec![0; OSTRAKON_BLOCK_BYTES];
    let at = bytes.as_mut_ptr();
    let mut conn = 0;
    let mut length = 0;
    let mut id = 0;
    let nobody = ostrakon_ballot { term: 1, rid: 0 };
    let somebody = ostrakon_ballot { term: 1, rid: 1 };
    // SAFETY: each pointer is null, or points to our own memory of the stated size.
    unsafe {
        assert_eq!(
            ostrakon_handle_disk(mount, 0, 0, 4, ptr::null(), 0),
            E::UnknownValue
        );
        assert_eq!(
            ostrakon_handle_disk(mount, 0, 0, 0, ptr::null(), usize::MAX),
            E::None,
            "no bytes: a failure"
        );
        assert_eq!(
            ostrakon_handle_fence(mount, 0, somebody, 0),
            E::UnknownValue,
            "pending is no outcome"
        );
        assert_eq!(ostrakon_handle_fence(mount, 0, nobody, 1), E::UnknownValue);
        assert_eq!(
            ostrakon_handle_bytes(mount, 0, 99, ptr::null_mut(), 5, &mut length),
            E::NullPointer
        );
        assert_eq!(
            ostrakon_handle_bytes(mount, 0, 99, at, usize::MAX, &mut length),
            E::UnknownValue
        );
        assert_eq!(
            ostrakon_handle_accept(mount, 0, &mut conn),
            E::Nothing,
            "nobody was told to listen"
        );
        assert_eq!(ostrakon_submit(mount, 2, at, 0, &mut id), E::ReservedCommand);
        assert_eq!(ostrakon_submit(mount, 0x100, at, 57, &mut id), E::BodyTooLong);
    }
}

/// The context of a service that calls its own mount back.
struct Caller {
    mount: *mut ostrakon_mount,
    found: Option<E>,
}

unsafe extern "C" fn calls_back(context: *mut c_void, server: ostrakon_ballot) {
    assert_eq!(server, ostrakon_ballot { term: 1, rid: 7 });
    // SAFETY: the context is the `Caller` of the test below, which touches it only between two calls.
    unsafe {
        let caller = context.cast::<Caller>();
        (*caller).found = Some(ostrakon_resign((*caller).mount, 0));
    }
}

unsafe extern "C" fn stopped(_context: *mut c_void) {}
unsafe extern "C" fn client_gone(_context: *mut c_void, _client: u64) {}
unsafe extern "C" fn handle(
    _context: *mut c_void,
    _request: *const ostrakon_request,
    _answer: *mut u8,
    _room: usize,
    _length: *mut usize,
) -> u32 {
    2
}

fn service(context: *mut Caller) -> ostrakon_service {
    ostrakon_service {
        context: context.cast(),
        started: Some(calls_back),
        stopped: Some(stopped),
        handle: Some(handle),
        client_gone: Some(client_gone),
    }
}

#[test]
fn service_without_one_of_its_callbacks_is_rejected() {
    let mut incomplete = service(ptr::null_mut());
    incomplete.handle = None;
    let mut config = voter();
    config.service = &incomplete;
    assert_eq!(Memory::new().start(&config).0, E::ServiceCallback);
}

#[test]
fn rejects_reentrant_call_from_callback() {
    let mut caller = Caller {
        mount: ptr::null_mut(),
        found: None,
    };
    let context = &raw mut caller;
    let mut memory = Memory::new();
    let mut board = Board::new();
    let service = service(context);
    let mut config = voter();
    config.service = &service;
    let (error, mount) = memory.start(&config);
    assert_eq!(error, E::None);
    board.leaves = true;
    // SAFETY: the mount is alive, and the caller is touched before and after it only.
    unsafe {
        (*context).mount = mount;
        assert_eq!(ostrakon_run(mount, &board.platform(), ptr::null_mut()), E::None);
        assert_eq!((*context).found, Some(E::Reentered));
    }
}

#[test]
fn every_error_has_its_own_text() {
    let text = |code| {
        // SAFETY: a NUL-terminated constant.
        unsafe { CStr::from_ptr(ostrakon_error_text(code)) }
    };
    let unused = E::NotEnded as i32 + 1;
    let codes = (0..=E::DiskStale as i32).filter(|&code| code != unused);
    let known: Vec<_> = codes.map(text).collect();
    for (code, found) in known.iter().enumerate() {
        assert!(
            !found.is_empty() && !known[..code].contains(found),
            "{code}: {found:?}"
        );
    }
    assert_eq!(text(-1), text(E::DiskStale as i32 + 1));
    assert!(
        !known.contains(&text(-1)),
        "an unknown code has a text that says so"
    );
}

#[test]
fn format_rejects_invalid_volume_parameters() {
    type Change = fn(&mut ostrakon_new_volume);
    let cases: [(Change, E); 6] = [
        (|_| {}, E::None),
        (|volume| volume.quorum_count = 0, E::VolumeGeometry),
        (|volume| volume.quorum_count = 17, E::VolumeGeometry),
        (|volume| volume.clients_max = u32::MAX, E::VolumeGeometry),
        (|volume| volume.id = [0; 16], E::VolumeSecret),
        (|volume| volume.key = [0; 32], E::VolumeSecret),
    ];
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let mut volume = ostrakon_new_volume {
            id: [1; 16],
            key: [2; 32],
            device_blocks: 4096,
            clients_max: CLIENTS,
            quorum_count: 1,
            reserved: 0,
        };
        change(&mut volume);
        let mut block = vec![0; OSTRAKON_BLOCK_BYTES];
        // SAFETY: our own memory, of the stated size.
        let found =
            unsafe { ostrakon_format(&volume, block.as_mut_ptr(), ptr::null_mut(), Some(takes_block)) };
        assert_eq!(found, expected, "case {index}");
    }
}

unsafe extern "C" fn takes_block(_context: *mut c_void, _at: u64, _block: *const u8) -> u32 {
    0
}

#[test]
fn every_event_has_a_description() {
    let mut kind = ptr::null();
    let mut detail = ptr::null();
    for code in 0..=ostrakon_detail::VolumeForMounts as u32 {
        // SAFETY: NUL-terminated constants.
        let texts = unsafe {
            ostrakon_event_text(code, code, &mut kind, &mut detail);
            [CStr::from_ptr(kind), CStr::from_ptr(detail)]
        };
        assert_eq!(
            texts[0] == c"unknown",
            code > ostrakon_event_kind::VoterAfterAll as u32
        );
        assert_ne!(texts[1], c"unknown");
    }
}
