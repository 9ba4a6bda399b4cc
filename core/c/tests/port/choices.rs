//! The calls by which a port chooses who leads, and reads the state of a mount.

use std::mem::MaybeUninit;

use crate::board::{Board, CLIENTS, Memory, share, voter};
use ostrakon_c::*;
use ostrakon_error as E;
use ostrakon_event_kind as Kind;

/// A voter on its own board.
struct Host {
    mount: *mut ostrakon_mount,
    board: Board,
    _memory: Memory,
}

impl Host {
    fn new(rid: u8) -> Self {
        let mut memory = Memory::new();
        let mut config = voter();
        (config.rid, config.seed, config.server_addr.ip[3]) = (rid.into(), [rid; 32], rid);
        let (error, mount) = memory.start(&config);
        assert_eq!(error, E::None);
        Self {
            mount,
            board: Board::new(),
            _memory: memory,
        }
    }

    fn status(&self) -> ostrakon_status {
        let mut status = MaybeUninit::uninit();
        // SAFETY: the mount is alive, and the call fills the status.
        unsafe {
            let error = ostrakon_read_status(self.mount, self.board.now, status.as_mut_ptr());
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
    let mounts = hosts.each_ref().map(|host| host.mount);
    share(hosts.map(|host| &mut host.board), seconds, |index, board| {
        let now = board.now;
        let mount = mounts[index];
        // SAFETY: the mount is alive, and the board is not touched during the turn.
        unsafe {
            board.execute_request(|id, bytes, length| ostrakon_handle_disk(mount, now, id, 0, bytes, length));
            ostrakon_turn(mount, &board.platform(), &mut 0);
        }
    });
}

#[test]
fn voter_with_candidacy_disabled_leads_only_once_reenabled() {
    let mut host = Host::new(1);
    let mount = host.mount;
    // SAFETY: the mount is alive.
    let set = |eagerness| unsafe { ostrakon_set_eagerness(mount, eagerness) };
    assert_eq!(set(ostrakon_eagerness::Unwilling as u32), E::None);
    assert_eq!(set(4), E::UnknownValue);
    run([&mut host], 10);
    assert!(!host.leads());
    assert_eq!(set(ostrakon_eagerness::Usual as u32), E::None);
    run([&mut host], 10);
    assert!(host.leads());
}

#[test]
fn useful_alone_flag_keeps_isolated_leader_serving() {
    for useful in [0, 1] {
        let mut first = Host::new(1);
        let mut second = Host::new(2);
        // SAFETY: the mount is alive.
        unsafe {
            assert_eq!(ostrakon_set_useful_alone(first.mount, useful), E::None);
            assert_eq!(ostrakon_set_useful_alone(first.mount, 2), E::UnknownValue);
        }
        run([&mut first], 10);
        assert!(first.leads());
        run([&mut first, &mut second], 40);
        assert_eq!(first.board.has_event(Kind::StoppedServing), useful == 0);
    }
}

#[test]
fn unreachable_leader_hands_over_to_waiting_voter() {
    let mut first = Host::new(1);
    let mut second = Host::new(2);
    run([&mut first], 10);
    // SAFETY: the mount is alive.
    unsafe {
        assert_eq!(ostrakon_set_useful_alone(first.mount, 1), E::None);
        assert_eq!(ostrakon_set_reachable(first.mount, first.board.now, 0), E::None);
        assert_eq!(
            ostrakon_set_reachable(first.mount, first.board.now, 2),
            E::UnknownValue
        );
    }
    run([&mut first], 10);
    assert!(first.leads());
    run([&mut first, &mut second], 10);
    assert!(second.leads() && !first.leads());
}

#[test]
fn health_events_map_to_c_codes() {
    use ostrakon_core::{DiskTrouble, Event, Fault, Spares};
    let mut enough = Spares::default();
    (enough.ready, enough.needed) = (2, 1);
    let trouble = |trouble| Event::Fault(Fault::DiskTrouble(trouble));
    for (event, kind, count, length) in [
        (
            trouble(DiskTrouble::Slow),
            Kind::Fault,
            OSTRAKON_FAULT_DISK_SLOW,
            0,
        ),
        (
            trouble(DiskTrouble::Hangs),
            Kind::Fault,
            OSTRAKON_FAULT_DISK_HANGS,
            0,
        ),
        (
            trouble(DiskTrouble::Fails),
            Kind::Fault,
            OSTRAKON_FAULT_DISK_FAILS,
            0,
        ),
        (Event::DiskReturned, Kind::Other, OSTRAKON_NEWS_DISK_RETURNED, 0),
        (
            Event::Spares(enough),
            Kind::Other,
            OSTRAKON_NEWS_SPARES_SUFFICE,
            2,
        ),
        (
            Event::Spares(Spares::default()),
            Kind::Other,
            OSTRAKON_NEWS_SPARES_LACK,
            0,
        ),
    ] {
        let told = ostrakon_event::from(&event);
        assert_eq!(
            (told.kind, told.count, told.length),
            (kind, count, length),
            "{event:?}"
        );
    }
}

#[test]
fn status_tracks_mount_lifecycle() {
    let mut host = Host::new(1);
    assert_eq!(host.status().volume, ostrakon_volume::default());
    run([&mut host], 10);
    let status = host.status();
    let ballot = ostrakon_ballot { term: 1, rid: 1 };
    let volume = ostrakon_volume {
        id: [1; 16],
        leader: ballot,
        clients_max: CLIENTS,
        quorum_count: 1,
    };
    assert_eq!(Some(status.leadership), host.board.leadership);
    assert_eq!((status.volume, status.follows), (volume, ballot));
    assert_eq!(
        (status.writes_until_us, status.clients_mounted, status.ended),
        (u64::MAX, 1, 0)
    );
    // SAFETY: the mount is alive.
    assert_eq!(unsafe { ostrakon_force(host.mount) }, E::None);
    assert_eq!((host.status().writes_until_us, host.status().ended), (0, 1));
}
