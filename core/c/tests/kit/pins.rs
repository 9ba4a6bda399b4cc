//! The pin board and the FRAM drivers. `tests/pair.rs` runs them from C, on two boards.

use std::ffi::c_void;
use std::mem::{MaybeUninit, zeroed};
use std::ptr::null_mut;
use std::slice;

use ostrakon_c::*;
use ostrakon_fakes::spi_chip::{self, FILLER};

const LIMIT_US: u64 = 200_000;

#[derive(Default)]
struct Hardware {
    now_us: u64,
    levels: [u32; 8],
    resets: u32,
    turn_changes: u32,
    /// The peer changes its turn line every 100 µs until this time.
    peer_progresses_until_us: u64,
    pin_board: Option<*mut ostrakon_pin_board>,
    is_reset_shorted: bool,
    /// The clocks for which the chip still holds SDA low.
    stuck_clocks: u32,
    /// The address and the sent bytes of each transfer.
    sent: Vec<(u32, Vec<u8>)>,
    write_result: u32,
    spi_chip: spi_chip::Chip,
    /// The SPI chip sends its status only once per command.
    has_single_status: bool,
    /// The peer hangs on the bus as soon as it is out of reset.
    has_hanging_peer: bool,
    /// The next transfer gets no acknowledgement, and leaves SCL low until the one after it.
    nacks_without_stop: bool,
    holds_scl: bool,
    warnings: Vec<i32>,
    /// The `count` and `needed` of each event with the detail OTHER_FAULT.
    other_faults: Vec<(u32, u32)>,
}

impl Hardware {
    fn holds_bus(&self) -> bool {
        use ostrakon_pin::{BufferEnable, PeerRequest, Request};
        [Request, PeerRequest, BufferEnable].map(|pin| self.levels[pin as usize]) == [1, 0, 0]
    }
}

fn hardware<'a>(context: *mut c_void) -> &'a mut Hardware {
    // SAFETY: each context is a leaked `Hardware`, and no reference is kept across a call.
    unsafe { &mut *context.cast() }
}

extern "C" fn set(context: *mut c_void, pin: ostrakon_pin, level: u32) {
    let board = hardware(context);
    match (pin, level) {
        (ostrakon_pin::BufferEnable, 1) if board.has_hanging_peer => {
            board.levels[ostrakon_pin::PeerRequest as usize] = board.levels[ostrakon_pin::Reset as usize];
        }
        (ostrakon_pin::Reset, 0) if board.is_reset_shorted => return,
        (ostrakon_pin::Reset, 0) => {
            board.resets += 1;
            board.levels[ostrakon_pin::PeerRequest as usize] = 0;
        }
        (ostrakon_pin::Scl, 0) => board.stuck_clocks = board.stuck_clocks.saturating_sub(1),
        (ostrakon_pin::Turn, _) => board.turn_changes += u32::from(board.levels[pin as usize] != level),
        _ => {}
    }
    board.levels[pin as usize] = level;
}

extern "C" fn get(context: *mut c_void, pin: ostrakon_pin) -> u32 {
    let board = hardware(context);
    if pin == ostrakon_pin::PeerTurn && board.now_us < board.peer_progresses_until_us {
        return u32::from(board.now_us / 100 % 2 == 1);
    }
    if pin == ostrakon_pin::Scl && board.holds_scl {
        return 0;
    }
    board.levels[pin as usize] * u32::from(pin != ostrakon_pin::Sda || board.stuck_clocks == 0)
}

extern "C" fn delay_us(context: *mut c_void, time_us: u32) {
    assert!(time_us >= 5);
    hardware(context).now_us += u64::from(time_us);
}

extern "C" fn on_leadership(_: *mut c_void, _: u32) {}

extern "C" fn counter(context: *mut c_void) -> u64 {
    hardware(context).now_us
}

extern "C" fn sleep(context: *mut c_void, time_us: u64) {
    hardware(context).now_us += time_us;
}

extern "C" fn random(_: *mut c_void, bytes: *mut u8, length: usize) -> u32 {
    for at in 0..length {
        // SAFETY: the kit passes a buffer of this length.
        unsafe { bytes.add(at).write(at as u8) };
    }
    0
}

extern "C" fn flush(context: *mut c_void, limit_us: u64) -> u32 {
    (!hardware(context).holds_bus() || limit_us >= LIMIT_US).into()
}

extern "C" fn sectors<P>(context: *mut c_void, _: u64, _: P, _: usize, limit_us: u64) -> u32 {
    flush(context, limit_us)
}

extern "C" fn warn(context: *mut c_void, error: i32) {
    hardware(context).warnings.push(error);
}

unsafe extern "C" fn tell(context: *mut c_void, event: *const ostrakon_event) {
    // SAFETY: the kit passes an event.
    let event = unsafe { &*event };
    if event.detail == ostrakon_detail::OtherFault {
        hardware(context).other_faults.push((event.count, event.needed));
    }
}

/// Sends 0xff while it receives.
unsafe extern "C" fn spi_transfer(context: *mut c_void, transfer: *const ostrakon_transfer) -> u32 {
    let board = hardware(context);
    assert!(board.holds_bus());
    // SAFETY: the driver passes a transfer with its buffers.
    unsafe {
        let transfer = &*transfer;
        let command = slice::from_raw_parts(transfer.command, transfer.command_length);
        for &byte in command
            .iter()
            .chain(slice::from_raw_parts(transfer.data, transfer.data_length))
        {
            board.spi_chip.exchange(byte);
        }
        let reply = slice::from_raw_parts_mut(transfer.reply, transfer.reply_length);
        reply.fill_with(|| board.spi_chip.exchange(FILLER));
        if board.has_single_status && matches!(command, [5, _]) {
            reply.fill(0xff);
        }
    }
    board.spi_chip.deselect();
    0
}

unsafe extern "C" fn transfer(context: *mut c_void, transfer: *const ostrakon_transfer) -> u32 {
    let board = hardware(context);
    assert!(board.holds_bus() && board.stuck_clocks == 0);
    // SAFETY: the driver passes a transfer with its buffers.
    unsafe {
        let transfer = &*transfer;
        board.holds_scl = std::mem::take(&mut board.nacks_without_stop);
        if board.holds_scl {
            return OSTRAKON_TRANSFER_NACK;
        }
        transfer.reply.write_bytes(0, transfer.reply_length);
        let command = slice::from_raw_parts(transfer.command, transfer.command_length);
        let data = slice::from_raw_parts(transfer.data, transfer.data_length);
        board.sent.push((transfer.address, [command, data].concat()));
        board.write_result * u32::from(transfer.reply_length == 0)
    }
}

/// What a C program declares.
struct Port {
    pins: ostrakon_pins,
    pin_board: *mut ostrakon_pin_board,
    board: *mut ostrakon_board,
    chip: *mut ostrakon_shared_memory,
}

fn zeroed_static<T>() -> *mut T {
    Box::into_raw(Box::new(MaybeUninit::<T>::zeroed())).cast()
}

impl Port {
    fn new() -> Self {
        let levels: [u32; 8] = [0, 0, 0, 0, 1, 1, 1, 1];
        let context: *mut c_void = Box::into_raw(Box::new(Hardware {
            levels,
            ..Hardware::default()
        }))
        .cast();
        let board: *mut ostrakon_board = zeroed_static();
        let chip: *mut ostrakon_shared_memory = zeroed_static();
        // SAFETY: both are allocated, and only written.
        unsafe {
            ((*board).context, (*board).counter_bits, (*board).counter_hz) = (context, 32, 1_000_000);
            (*board).counter = counter;
            (*board).random = random;
            (*board).sleep = Some(sleep);
            (*board).warn = Some(warn);
            (*board).tell = Some(tell);
            (*board).disk_read = sectors;
            (*board).disk_write = sectors;
            (*board).disk_flush = flush;
            ((*board).sector_bytes, (*chip).chip_bytes) = (512, 128 << 10);
        }
        Self {
            pins: ostrakon_pins {
                context,
                set,
                get,
                delay_us,
                on_leadership,
                slot: 1,
                hold_max_us: 50_000,
                is_drained: 0,
                reset_pulse_us: 0,
            },
            pin_board: zeroed_static(),
            board,
            chip,
        }
    }

    fn init(&self) -> i32 {
        // SAFETY: all pointers are valid forever.
        unsafe { ostrakon_pin_board_init(self.pin_board, &self.pins, self.board) }
    }

    fn init_i2c(&self, address: u32) -> i32 {
        // SAFETY: all pointers are valid forever.
        unsafe { ostrakon_i2c_fram_init(self.pin_board, Some(transfer), address, self.chip) }
    }

    fn init_spi(&self) {
        assert_eq!(self.init(), 0);
        // SAFETY: all pointers are valid forever.
        let code = unsafe { ostrakon_spi_fram_init(self.pin_board, Some(spi_transfer), self.chip) };
        assert_eq!(code, 0);
        hardware(self.pins.context).spi_chip = spi_chip::Chip::new(vec![0; 128 << 10]);
    }

    fn read(&self) -> u32 {
        // SAFETY: the tests initialize the chip first.
        unsafe { ((*self.chip).read)((*self.chip).context, 0x1_0203, &mut 0, 1, LIMIT_US) }
    }

    fn write(&self) -> u32 {
        // SAFETY: the tests initialize the chip first.
        unsafe { ((*self.chip).write)((*self.chip).context, 0x1_0203, &9, 1, LIMIT_US) }
    }
}

#[test]
fn pin_board_arbitrates_only_disk_callbacks() {
    let port = Port::new();
    assert_eq!(port.init(), 0);
    hardware(port.pins.context).levels[ostrakon_pin::PeerRequest as usize] = 1;
    // SAFETY: the board is initialized, and its callbacks ignore their buffers.
    unsafe {
        let board = *port.board;
        board.sleep.unwrap()(board.context, 7);
        assert_eq!((board.counter)(board.context), 7);
        assert!(board.guard.is_none());
        assert_eq!((board.disk_read)(board.context, 0, null_mut(), 0, LIMIT_US), 0);
        assert_eq!((board.disk_write)(board.context, 0, null_mut(), 0, LIMIT_US), 0);
        assert_eq!((board.disk_flush)(board.context, LIMIT_US), 0);
        assert_eq!(
            ostrakon_pin_board_with_bus(port.pin_board, LIMIT_US, Some(flush)),
            0
        );
    }
    assert_eq!(hardware(port.pins.context).resets, 1);
    assert!(!hardware(port.pins.context).holds_bus());
}

#[test]
fn fence_succeeds_only_if_victim_is_peer_and_reset_takes_effect() {
    use ostrakon_fence_outcome::{Done, Drained, Failed};
    for (victim, is_drained, is_shorted, expected) in [
        (b'B', 0, false, Done),
        (b'B', 1, false, Drained),
        (b'B', 1, true, Failed),
        (b'C', 1, false, Failed),
    ] {
        let mut port = Port::new();
        (port.pins.is_drained, hardware(port.pins.context).is_reset_shorted) = (is_drained, is_shorted);
        assert_eq!(port.init(), 0);
        // SAFETY: a request consists of integers, and the board is initialized.
        unsafe {
            let mut request: ostrakon_fence_request = zeroed();
            request.fence_param[0] = victim;
            assert_eq!(
                ((*port.board).fence)((*port.board).context, 0, &request),
                expected as u32
            );
        }
        assert_eq!(hardware(port.pins.context).resets, u32::from(expected != Failed));
    }
}

#[test]
fn i2c_driver_clears_the_bus_and_reports_a_refused_write() {
    let port = Port::new();
    hardware(port.pins.context).stuck_clocks = 3;
    assert_eq!((port.init(), port.init_i2c(0x50), port.write()), (0, 0, 0));
    assert_eq!(
        hardware(port.pins.context).sent,
        [(0x51, vec![2, 3, 9]), (0x51, vec![])]
    );
    for (result, expected) in [
        (OSTRAKON_TRANSFER_NACK, ostrakon_disk_outcome::Medium),
        (1, ostrakon_disk_outcome::Failed),
    ] {
        hardware(port.pins.context).write_result = result;
        assert_eq!(port.write(), expected as u32);
    }
}

#[test]
fn i2c_driver_ends_a_transfer_that_the_hal_left_open() {
    let port = Port::new();
    assert_eq!((port.init(), port.init_i2c(0x50)), (0, 0));
    hardware(port.pins.context).nacks_without_stop = true;
    assert_eq!(
        [port.read(), port.read()],
        [ostrakon_disk_outcome::Failed as u32, 0]
    );
    // Someone else holds SCL now.
    hardware(port.pins.context).holds_scl = true;
    assert_eq!(port.read(), ostrakon_disk_outcome::Failed as u32);
}

#[test]
fn spi_driver_writes_whether_or_not_the_chip_repeats_its_status() {
    for has_single_status in [false, true] {
        let port = Port::new();
        port.init_spi();
        hardware(port.pins.context).has_single_status = has_single_status;
        assert_eq!(port.write(), 0);
        let chip = &hardware(port.pins.context).spi_chip;
        assert!(chip.changes == [(0x1_0203, 0)] && chip.memory[0x1_0203] == 9 && !chip.write_latch);
    }
}

#[test]
fn no_flipped_bit_changes_the_protection_of_an_spi_chip() {
    let port = Port::new();
    port.init_spi();
    for (protection, bit) in (0..256).flat_map(|bit| [(0, bit), (0x84, bit)]) {
        let chip = &mut hardware(port.pins.context).spi_chip;
        chip.memory.fill(0);
        (chip.protection, chip.flips_after) = (protection, Some(bit));
        port.write();
        let chip = &hardware(port.pins.context).spi_chip;
        assert_eq!(chip.protection, protection, "bit {bit}");
        assert!(bit < 255 || chip.flips_after.is_some(), "the call has more bits");
    }
}

#[test]
fn kit_reports_block_protection_and_a_hanging_peer() {
    let port = Port::new();
    let mut kit: *mut ostrakon_kit = null_mut();
    let memory: *mut [u64; OSTRAKON_KIT_SHARED_MEMORY_BYTES / 8] = zeroed_static();
    let config: *mut ostrakon_config = zeroed_static();
    port.init_spi();
    // SAFETY: all pointers are valid forever.
    unsafe {
        (*port.chip).area_end = 128 << 10;
        let bytes = OSTRAKON_KIT_SHARED_MEMORY_BYTES;
        assert_eq!(
            ostrakon_kit_init_shared_memory(memory.cast(), bytes, port.board, port.chip, &mut kit),
            0
        );
        assert_eq!(ostrakon_elector_config_default(config), ostrakon_error::None);
        assert_eq!(ostrakon_kit_start(kit, config), 0);
        hardware(port.pins.context).spi_chip.protection = 0x84;
        hardware(port.pins.context).has_hanging_peer = true;
        for _ in 0..20 {
            assert_eq!(ostrakon_kit_turn(kit, &mut 0, null_mut()), 0);
        }
        assert_eq!(ostrakon_spi_fram_block_protection(port.pin_board), 0x84);
    }
    let board = hardware(port.pins.context);
    assert_eq!(board.other_faults, [(OSTRAKON_FAULT_BLOCK_PROTECTION, 0x84)]);
    assert_eq!(board.warnings, [ostrakon_kit_error::PeerHangs as i32]);
    assert_eq!((board.resets, board.levels[ostrakon_pin::Reset as usize]), (3, 0));
    // SAFETY: the kit is alive.
    unsafe {
        assert_eq!(ostrakon_kit_unmount(kit), 0);
        assert_eq!(ostrakon_kit_run(kit, null_mut()), 0);
    }
    assert_eq!(
        hardware(port.pins.context).levels[ostrakon_pin::Reset as usize],
        1
    );
}

#[test]
fn rejects_incomplete_or_repeated_setup() {
    use ostrakon_kit_error::{Fram, Function, PinBoard, Pins, Slot};
    let port = Port::new();
    let init_with = |pins: ostrakon_pins| -> i32 { Port { pins, ..port }.init() };
    assert_eq!(init_with(ostrakon_pins { slot: 0, ..port.pins }), Slot as i32);
    assert_eq!(
        init_with(ostrakon_pins {
            hold_max_us: 0,
            ..port.pins
        }),
        Pins as i32
    );
    assert_eq!(
        Port {
            board: zeroed_static(),
            ..port
        }
        .init(),
        Function as i32
    );
    assert_eq!(
        Port {
            pin_board: null_mut(),
            ..port
        }
        .init(),
        ostrakon_error::NullPointer as i32
    );
    assert_eq!(port.init_i2c(0x50), Fram as i32);
    assert_eq!([port.init(), port.init()], [0, PinBoard as i32]);
    assert_eq!(
        [0xa0, 0x50, 0x51].map(|address| port.init_i2c(address)),
        [Fram as i32, 0, Fram as i32]
    );
}

#[test]
fn reset_pulse_is_configurable() {
    for (configured_us, expected_us) in [(0, 25_000), (999, 25_000), (1_000, 1_000), (30_000, 30_000)] {
        let mut port = Port::new();
        port.pins.reset_pulse_us = configured_us;
        assert_eq!(port.init(), 0);
        // SAFETY: a request consists of integers, and the board is initialized.
        unsafe {
            let mut request: ostrakon_fence_request = zeroed();
            request.fence_param[0] = b'B';
            ((*port.board).fence)((*port.board).context, 0, &request);
        }
        assert_eq!(hardware(port.pins.context).now_us, expected_us);
    }
}

#[test]
fn pin_board_rejects_lease() {
    let port = Port::new();
    let mut kit: *mut ostrakon_kit = null_mut();
    let memory: *mut [u64; OSTRAKON_KIT_ELECTOR_BYTES / 8] = zeroed_static();
    let config: *mut ostrakon_config = zeroed_static();
    // SAFETY: all pointers are valid forever.
    unsafe {
        (*port.board).disk_buffer = zeroed_static::<[u8; OSTRAKON_BLOCK_BYTES]>().cast();
        ((*port.board).disk_buffer_bytes, (*port.board).sectors) = (OSTRAKON_BLOCK_BYTES, 4096);
        assert_eq!(port.init(), 0);
        assert_eq!(
            ostrakon_kit_init_elector(memory.cast(), OSTRAKON_KIT_ELECTOR_BYTES, port.board, &mut kit),
            0
        );
        assert_eq!(ostrakon_elector_config_default(config), ostrakon_error::None);
        for (lease_us, expected) in [(1_000_000, ostrakon_kit_error::Lease as i32), (0, 0)] {
            (*config).lease_us = lease_us;
            assert_eq!(ostrakon_kit_start(kit, config), expected);
        }
    }
}

#[test]
fn progress_limit_applies_only_to_a_peer_that_has_shown_progress() {
    for (progress_us, reset_at_ms) in [(0, 50), (2_000, 12)] {
        let port = Port::new();
        let board = hardware(port.pins.context);
        board.levels[ostrakon_pin::PeerRequest as usize] = 1;
        board.peer_progresses_until_us = progress_us;

        // SAFETY: the pin board lives forever.
        unsafe {
            let set_limit = |limit_us| ostrakon_pin_board_set_progress_limit(port.pin_board, limit_us);
            let refused = ostrakon_kit_error::PinBoardOption as i32;
            assert_eq!(
                [set_limit(10_000), port.init(), set_limit(0), set_limit(10_000)],
                [refused, 0, refused, 0]
            );
            assert_eq!(
                ostrakon_pin_board_with_bus(port.pin_board, LIMIT_US, Some(flush)),
                0
            );
        }
        let pulse_ms = 25;
        assert_eq!(hardware(port.pins.context).now_us / 1_000, reset_at_ms + pulse_ms);
    }
}

#[test]
fn waits_change_the_turn_line_only_while_the_bus_is_held() {
    extern "C" fn wait(context: *mut c_void, _: u64) -> u32 {
        for _ in 0..5 {
            // SAFETY: the pin board lives forever.
            unsafe { ostrakon_pin_board_note_wait(hardware(context).pin_board.unwrap(), 1_000) };
        }
        0
    }

    let port = Port::new();
    let context = port.pins.context;
    assert_eq!(port.init(), 0);
    hardware(context).pin_board = Some(port.pin_board);
    wait(context, 0);
    assert_eq!(hardware(context).turn_changes, 0);

    // SAFETY: the pin board lives forever.
    unsafe { ostrakon_pin_board_with_bus(port.pin_board, LIMIT_US, Some(wait)) };
    // The first change gives the priority away, and the last one restores that level.
    assert_eq!(hardware(context).turn_changes, 7);
}
