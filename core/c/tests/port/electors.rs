//! Electors in C: two of them share a disk, and have no network.

use std::mem::MaybeUninit;
use std::ptr;

use crate::board::{Board, Memory, share, voter};
use ostrakon_c::*;
use ostrakon_error as E;

fn config(rid: u8) -> ostrakon_config {
    let mut config = MaybeUninit::uninit();
    // SAFETY: filled by the call, which is checked.
    let config = unsafe {
        assert_eq!(ostrakon_elector_config_default(config.as_mut_ptr()), E::None);
        config.assume_init()
    };
    ostrakon_config {
        rid: rid.into(),
        seed: std::array::from_fn(|at| if at == 9 { rid } else { 0 }),
        ..config
    }
}

fn start(memory: &mut [u64], bytes: usize, config: &ostrakon_config) -> (E, *mut ostrakon_elector) {
    let mut elector = ptr::null_mut();
    // SAFETY: the memory is as large as `bytes` says or larger.
    let error = unsafe { ostrakon_elector_start(memory.as_mut_ptr().cast(), bytes, 0, config, &mut elector) };
    (error, elector)
}

/// An elector on its own board.
struct Host {
    elector: *mut ostrakon_elector,
    board: Board,
    memory: Vec<u64>,
}

impl Host {
    fn new(rid: u8) -> Self {
        let mut memory = vec![u64::MAX; OSTRAKON_ELECTOR_BYTES / 8];
        let (error, elector) = start(&mut memory, OSTRAKON_ELECTOR_BYTES, &config(rid));
        assert_eq!(error, E::None);
        Self {
            elector,
            board: Board::for_clients(0),
            memory,
        }
    }

    fn status(&self) -> ostrakon_status {
        let mut status = MaybeUninit::uninit();
        // SAFETY: the elector is alive, and the call fills the status.
        unsafe {
            let error = ostrakon_elector_read_status(self.elector, self.board.now, status.as_mut_ptr());
            assert_eq!(error, E::None);
            status.assume_init()
        }
    }

    fn leads(&self) -> bool {
        self.status().leadership.kind == ostrakon_leadership_kind::Lead
    }
}

/// Runs the hosts on the device of the first one.
fn run<const N: usize>(hosts: [&mut Host; N], seconds: u64) {
    let electors = hosts.each_ref().map(|host| host.elector);
    share(hosts.map(|host| &mut host.board), seconds, |index, board| {
        let now = board.now;
        let elector = electors[index];
        // SAFETY: the elector is alive, and the board is not touched during the turn.
        unsafe {
            board.execute_request(|id, bytes, length| {
                ostrakon_elector_handle_disk(elector, now, id, 0, bytes, length)
            });
            ostrakon_elector_turn(elector, &board.elector_platform(), &mut 0);
        }
    });
}

/// A leader, and an elector that follows it.
fn pair() -> (Host, Host) {
    let mut first = Host::new(1);
    let mut second = Host::new(2);
    run([&mut first], 10);
    run([&mut first, &mut second], 5);
    assert!(first.leads() && !second.leads());
    assert_eq!(second.status().follows, first.status().leadership.ballot);
    (first, second)
}

#[test]
fn elector_leads_after_fence_is_confirmed() {
    let (first, mut second) = pair();
    let victim = first.status().leadership.ballot;
    // SAFETY: the elector is alive.
    assert_eq!(unsafe { ostrakon_elector_force(first.elector) }, E::None);
    assert_eq!((first.status().ended, first.status().writes_until_us), (1, 0));
    run([&mut second], 10);
    assert!(second.board.victims == [victim] && !second.leads());
    let drained = ostrakon_fence_outcome::Drained as u32;
    // SAFETY: the elector is alive.
    let error = unsafe { ostrakon_elector_handle_fence(second.elector, second.board.now, victim, drained) };
    assert_eq!(error, E::None);
    run([&mut second], 2);
    assert!(second.leads());
}

#[test]
fn resigning_leader_hands_over_unless_peer_has_candidacy_disabled() {
    for eagerness in [ostrakon_eagerness::Invited, ostrakon_eagerness::Unwilling] {
        let (mut first, mut second) = pair();
        // SAFETY: the electors live.
        unsafe {
            assert_eq!(
                ostrakon_elector_set_eagerness(second.elector, eagerness as u32),
                E::None
            );
            assert_eq!(ostrakon_elector_resign(first.elector, first.board.now), E::None);
        }
        run([&mut first, &mut second], 5);
        assert_eq!(second.leads(), eagerness == ostrakon_eagerness::Invited);
        assert_eq!(second.board.victims, []);
    }
}

#[test]
fn elector_memory_is_wiped_on_release() {
    let mut host = Host::new(1);
    host.board.leaves = true;
    let mut exit_reason = ostrakon_detail::None;
    // SAFETY: the elector is alive, and its memory is read only after the release.
    unsafe {
        assert_eq!(ostrakon_elector_release(host.elector), E::NotEnded);
        assert_eq!(
            ostrakon_elector_run(host.elector, &host.board.elector_platform(), &mut exit_reason),
            E::None
        );
        assert_eq!(ostrakon_elector_release(host.elector), E::None);
    }
    assert_eq!(
        (exit_reason, host.board.steps_down),
        (ostrakon_detail::Farewell, 1)
    );
    assert!(host.memory.iter().all(|&word| word == 0));
}

#[test]
fn elector_and_mount_handles_are_not_interchangeable() {
    let host = Host::new(1);
    let mut memory = Memory::new();
    let (_, mount) = memory.start(&voter());
    // SAFETY: both live; the wrong casts are what is tested.
    unsafe {
        assert_eq!(ostrakon_force(host.elector.cast()), E::NotAMount);
        assert_eq!(ostrakon_elector_force(mount.cast()), E::NotAMount);
    }
    assert_eq!(
        start(&mut memory.0, Memory::BYTES, &config(1)).0,
        E::AlreadyStarted
    );
}

#[test]
fn elector_does_not_start_with_too_little_memory_or_without_fence() {
    let mut memory = Memory::new();
    let mut config = config(1);
    assert_eq!(
        start(&mut memory.0, OSTRAKON_ELECTOR_BYTES - 1, &config).0,
        E::MemoryTooSmall
    );
    config.can_fence = 0;
    assert_eq!(
        start(&mut memory.0, OSTRAKON_ELECTOR_BYTES, &config).0,
        E::ConfigFence
    );
}

#[test]
fn reports_wrong_volume_kind() {
    let mut host = Host::new(1);
    let mut memory = Memory::new();
    let mut for_mounts = Board::new();
    let (_, mount) = memory.start(&voter());
    // SAFETY: both live, and the boards are touched again when they have ended.
    unsafe {
        ostrakon_elector_run(host.elector, &for_mounts.elector_platform(), ptr::null_mut());
        ostrakon_run(mount, &host.board.platform(), ptr::null_mut());
    }
    assert_eq!(for_mounts.events[0].detail, ostrakon_detail::VolumeForMounts);
    assert_eq!(host.board.events[0].detail, ostrakon_detail::VolumeForElectors);
}

#[test]
fn duplicate_node_id_or_backward_clock_stops_elector() {
    let has_event = |host: &Host, fault| {
        let mut events = host.board.events.iter();
        events.any(|event| (event.detail, event.count) == (ostrakon_detail::OtherFault, fault))
    };
    let mut first = Host::new(1);
    let mut twin = Host::new(1);
    run([&mut first], 10);
    run([&mut first, &mut twin], 5);
    assert!(has_event(&twin, OSTRAKON_FAULT_RID_IN_USE) && first.leads() && !twin.leads());
    first.board.now = 0;
    run([&mut first], 1);
    assert!(has_event(&first, OSTRAKON_FAULT_CLOCK_WENT_BACK));
    assert_eq!((first.board.steps_down, first.status().ended), (1, 1));
}

#[test]
fn lease_needs_a_guard() {
    let mut config = config(1);
    config.lease_us = 3_000_000;
    let mut memory = vec![u64::MAX; OSTRAKON_ELECTOR_BYTES / 8];
    let (error, elector) = start(&mut memory, OSTRAKON_ELECTOR_BYTES, &config);
    assert_eq!(error, E::None);

    let mut board = Board::for_clients(0);
    let mut platform = board.elector_platform();
    let mut deadline = 0;
    // SAFETY: the elector and the board are alive.
    unsafe {
        assert_eq!(
            ostrakon_elector_turn(elector, &platform, &mut deadline),
            E::PlatformFunction
        );
        assert_eq!(
            ostrakon_elector_run(elector, &platform, std::ptr::null_mut()),
            E::PlatformFunction
        );

        platform.guard = Some(crate::platform::arm_watchdog);
        assert_eq!(ostrakon_elector_turn(elector, &platform, &mut deadline), E::None);
    }
}
