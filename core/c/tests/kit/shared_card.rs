//! Electors with pin boards on one card: failed writes, a swap during a wait for the bus, a cut reset wire,
//! and the heartbeat wire.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::ptr::null_mut;
use std::slice;

use ::ostrakon_kit::{Clock, Driver};
use ostrakon_c::*;
use ostrakon_core::Duration;
use ostrakon_fakes::{RamDisk, VirtualClock};

struct Hardware {
    card: RamDisk,
    slot: u8,
    leads: bool,
    is_reset_wire_cut: bool,
    drives_reset: bool,
    is_heartbeat_high: bool,
    is_off: bool,
    /// The context of the board at the other end of the heartbeat wire.
    peer: Option<*mut c_void>,
    fails_every_other_write: bool,
    fails_reads: bool,
    writes: u32,
    /// After this many more holds of the bus, the peer takes it for 2 s, and the card is swapped.
    swaps_after: Option<u32>,
    peer_holds_until_us: u64,
    warnings: Vec<i32>,
    faults: u32,
}

fn hardware<'a>(context: *mut c_void) -> &'a mut Hardware {
    // SAFETY: each context is a leaked `Hardware`, and no reference is kept across a call.
    unsafe { &mut *context.cast() }
}

extern "C" fn set(context: *mut c_void, pin: ostrakon_pin, level: u32) {
    let board = hardware(context);
    if pin == ostrakon_pin::Reset {
        board.drives_reset = level == 0;
    }
    if pin == ostrakon_pin::Heartbeat {
        board.is_heartbeat_high = level == 1;
    }
    if (pin, level) == (ostrakon_pin::BufferEnable, 1) {
        if board.swaps_after == Some(0) {
            board.card.bytes.borrow_mut().fill(0x5a);
            board.peer_holds_until_us = board.card.time.now().0 + 2_000_000;
        }
        board.swaps_after = board.swaps_after.and_then(|holds| holds.checked_sub(1));
    }
}

extern "C" fn get(context: *mut c_void, pin: ostrakon_pin) -> u32 {
    let board = hardware(context);
    let peer = board.peer.map(hardware);
    let is_peer_off = peer.as_ref().is_some_and(|peer| peer.is_off);
    u32::from(match pin {
        ostrakon_pin::Reset => !board.is_reset_wire_cut && !board.drives_reset && !is_peer_off,
        ostrakon_pin::PeerHeartbeat => peer.is_some_and(|peer| peer.is_heartbeat_high) && !is_peer_off,
        ostrakon_pin::PeerRequest => board.card.time.now().0 < board.peer_holds_until_us,
        _ => false,
    })
}

extern "C" fn delay_us(context: *mut c_void, time_us: u32) {
    hardware(context).card.time.advance(Duration(time_us.into()));
}

extern "C" fn on_leadership(context: *mut c_void, is_leader: u32) {
    hardware(context).leads = is_leader == 1;
}

extern "C" fn counter(context: *mut c_void) -> u64 {
    hardware(context).card.time.now().0
}

unsafe extern "C" fn random(context: *mut c_void, bytes: *mut u8, length: usize) -> u32 {
    for at in 0..length {
        // SAFETY: the kit passes a buffer of this length.
        unsafe { bytes.add(at).write(at as u8 + hardware(context).slot) };
    }
    0
}

unsafe extern "C" fn read(
    context: *mut c_void,
    sector: u64,
    bytes: *mut u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    if hardware(context).fails_reads {
        return ostrakon_disk_outcome::Failed as u32;
    }
    // SAFETY: the kit passes a buffer of this length.
    let bytes = unsafe { slice::from_raw_parts_mut(bytes, length) };
    hardware(context)
        .card
        .read(sector, bytes, Duration(limit_us))
        .unwrap();
    ostrakon_disk_outcome::Done as u32
}

unsafe extern "C" fn write(
    context: *mut c_void,
    sector: u64,
    bytes: *const u8,
    length: usize,
    limit_us: u64,
) -> u32 {
    let board = hardware(context);
    board.writes += 1;
    if board.fails_every_other_write && board.writes % 2 == 1 {
        return ostrakon_disk_outcome::Failed as u32;
    }
    // SAFETY: the kit passes a buffer of this length.
    let bytes = unsafe { slice::from_raw_parts(bytes, length) };
    board.card.write(sector, bytes, Duration(limit_us)).unwrap();
    ostrakon_disk_outcome::Done as u32
}

extern "C" fn flush(_: *mut c_void, _: u64) -> u32 {
    ostrakon_disk_outcome::Done as u32
}

extern "C" fn warn(context: *mut c_void, error: i32) {
    hardware(context).warnings.push(error);
}

unsafe extern "C" fn tell(context: *mut c_void, event: *const ostrakon_event) {
    // SAFETY: the kit passes an event.
    hardware(context).faults += u32::from(unsafe { (*event).kind } == ostrakon_event_kind::Fault);
}

fn zeroed_static<T>() -> *mut T {
    Box::into_raw(Box::new(MaybeUninit::<T>::zeroed())).cast()
}

struct Controller {
    context: *mut c_void,
    pin_board: *mut ostrakon_pin_board,
    kit: *mut ostrakon_kit,
}

impl Controller {
    fn boot(card: &RamDisk, slot: u8) -> Self {
        const BUFFER_BYTES: usize = 64 * OSTRAKON_BLOCK_BYTES;
        let context: *mut c_void = Box::into_raw(Box::new(Hardware {
            card: card.clone(),
            slot,
            leads: false,
            is_reset_wire_cut: false,
            drives_reset: false,
            is_heartbeat_high: false,
            is_off: false,
            peer: None,
            fails_every_other_write: false,
            fails_reads: false,
            writes: 0,
            swaps_after: None,
            peer_holds_until_us: 0,
            warnings: Vec::new(),
            faults: 0,
        }))
        .cast();
        let pins = ostrakon_pins {
            context,
            set,
            get,
            delay_us,
            on_leadership,
            slot: slot.into(),
            hold_max_us: 6_000_000,
            is_drained: 1,
            reset_pulse_us: 0,
        };

        let board: *mut ostrakon_board = zeroed_static();
        let config: *mut ostrakon_config = zeroed_static();
        let memory: *mut [u64; OSTRAKON_KIT_ELECTOR_BYTES / 8] = zeroed_static();
        let pin_board = zeroed_static();
        let mut kit = null_mut();
        // SAFETY: all pointers are valid forever, except that of the pins, which are copied.
        unsafe {
            ((*board).context, (*board).counter_bits, (*board).counter_hz) = (context, 64, 1_000_000);
            ((*board).sectors, (*board).sector_bytes) = (card.sectors(), 512);
            (*board).disk_buffer = vec![0; BUFFER_BYTES].leak().as_mut_ptr();
            (*board).disk_buffer_bytes = BUFFER_BYTES;
            (*board).counter = counter;
            (*board).random = random;
            (*board).disk_read = read;
            (*board).disk_write = write;
            (*board).disk_flush = flush;
            (*board).warn = Some(warn);
            (*board).tell = Some(tell);
            assert_eq!(ostrakon_pin_board_init(pin_board, &pins, board), 0);
            assert_eq!(
                ostrakon_kit_init_elector(memory.cast(), OSTRAKON_KIT_ELECTOR_BYTES, board, &mut kit),
                0
            );
            assert_eq!(ostrakon_elector_config_default(config), ostrakon_error::None);
            assert_eq!(ostrakon_kit_start(kit, config), 0);
        }
        Self {
            context,
            pin_board,
            kit,
        }
    }

    fn use_heartbeat_wire(&self, peer: &Self) {
        self.hardware().peer = Some(peer.context);
        // SAFETY: the pin board lives forever.
        let error = unsafe { ostrakon_pin_board_use_heartbeat_wire(self.pin_board) };
        assert_eq!(error, 0);
    }

    fn hardware(&self) -> &'static mut Hardware {
        hardware(self.context)
    }
}

/// The other boards hang meanwhile.
fn run(boards: &[&Controller], seconds: u64) {
    let time = boards[0].hardware().card.time.clone();
    let end = time.now() + Duration::from_secs(seconds);
    while time.now() < end {
        turn(boards);
    }
}

fn turn(boards: &[&Controller]) {
    for board in boards {
        // SAFETY: the kit lives forever.
        unsafe { ostrakon_kit_turn(board.kit, &mut 0, null_mut()) };
    }
    boards[0].hardware().card.time.advance(Duration::from_millis(2));
}

fn leader() -> (RamDisk, Controller) {
    let card = RamDisk::formatted(&VirtualClock::default(), 0);
    let leader = Controller::boot(&card, 1);
    run(&[&leader], 2);
    assert!(leader.hardware().leads);
    (card, leader)
}

#[test]
fn failed_write_to_a_drained_card_is_repeated() {
    let board = Controller::boot(&RamDisk::formatted(&VirtualClock::default(), 0), 1);
    board.hardware().fails_every_other_write = true;
    run(&[&board], 2);
    assert_eq!((board.hardware().leads, board.hardware().faults), (true, 0));
}

#[test]
fn write_that_waits_for_the_bus_does_not_reach_a_swapped_card() {
    for holds in 0..6 {
        let (card, leader) = leader();
        leader.hardware().swaps_after = Some(holds);
        run(&[&leader], 4);
        assert!(card.bytes.borrow().iter().all(|&byte| byte == 0x5a), "{holds}");
    }
}

#[test]
fn cut_reset_wire_confirms_no_fence_until_it_is_repaired() {
    let (card, leader) = leader();
    let standby = Controller::boot(&card, 2);
    standby.hardware().is_reset_wire_cut = true;
    run(&[&leader, &standby], 2);
    assert_eq!(
        standby.hardware().warnings,
        [ostrakon_kit_error::ResetLine as i32]
    );

    run(&[&standby], 5);
    assert!(!standby.hardware().leads);
    standby.hardware().is_reset_wire_cut = false;
    run(&[&standby], 5);
    assert!(standby.hardware().leads);
}

#[test]
fn heartbeat_wire_replaces_most_writes_and_shows_a_power_loss_at_once() {
    let (card, leader) = leader();
    let standby = Controller::boot(&card, 2);
    leader.use_heartbeat_wire(&standby);
    standby.use_heartbeat_wire(&leader);
    run(&[&leader, &standby], 3);

    let writes = || leader.hardware().writes + standby.hardware().writes;
    let before = writes();
    run(&[&leader, &standby], 10);
    assert!(writes() - before < 10, "{before}, {}", writes());

    // The power fails between two pulses.
    while !(leader.hardware().is_heartbeat_high && standby.hardware().is_heartbeat_high) {
        turn(&[&leader, &standby]);
    }
    turn(&[&leader, &standby]);
    leader.hardware().is_off = true;
    let deadline = card.time.now() + Duration::from_millis(450);
    while !standby.hardware().leads {
        assert!(card.time.now() < deadline);
        turn(&[&standby]);
    }
    assert!(standby.hardware().warnings.is_empty());
}

#[test]
fn leader_without_the_heartbeat_wire_is_reported_and_not_fenced() {
    let (card, leader) = leader();
    let standby = Controller::boot(&card, 2);
    standby.use_heartbeat_wire(&leader);
    run(&[&leader, &standby], 5);

    assert_eq!(
        standby.hardware().warnings,
        [ostrakon_kit_error::HeartbeatWire as i32]
    );
    assert!(leader.hardware().leads && !standby.hardware().leads);
}

#[test]
fn leader_outlasts_the_card_unless_it_opts_out() {
    for opts_out in [false, true] {
        let (_, leader) = leader();
        if opts_out {
            // SAFETY: the pin board lives forever.
            let error = unsafe { ostrakon_pin_board_stop_without_disk(leader.pin_board) };
            assert_eq!(error, 0);
        }
        run(&[&leader], 11);

        leader.hardware().fails_reads = true;
        run(&[&leader], 20);
        assert_eq!(leader.hardware().leads, !opts_out);
    }
}
