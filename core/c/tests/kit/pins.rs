//! The pin board and the FRAM drivers. `tests/pair.rs` runs them from C, on two boards.

use std::ffi::c_void;
use std::mem::{MaybeUninit, zeroed};
use std::ptr::null_mut;
use std::slice;

use ostrakon_c::*;

const LIMIT_US: u64 = 200_000;

#[derive(Default)]
struct Hardware {
    now_us: u64,
    levels: [u32; 8],
    resets: u32,
    is_reset_shorted: bool,
    /// The clocks for which the chip still holds SDA low.
    stuck_clocks: u32,
    /// The address and the sent bytes of each transfer.
    sent: Vec<(u32, Vec<u8>)>,
    write_result: u32,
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
        (ostrakon_pin::Reset, 0) if board.is_reset_shorted => return,
        (ostrakon_pin::Reset, 0) => {
            board.resets += 1;
            board.levels[ostrakon_pin::PeerRequest as usize] = 0;
        }
        (ostrakon_pin::Scl, 0) => board.stuck_clocks -= 1,
        _ => {}
    }
    board.levels[pin as usize] = level;
}

extern "C" fn get(context: *mut c_void, pin: ostrakon_pin) -> u32 {
    let board = hardware(context);
    board.levels[pin as usize] * u32::from(pin != ostrakon_pin::Sda || board.stuck_clocks == 0)
}

extern "C" fn delay_us(context: *mut c_void, time_us: u32) {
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

/// Replies with the first byte of the previous transfer, which imitates an SPI chip's write latch.
unsafe extern "C" fn transfer(context: *mut c_void, transfer: *const ostrakon_transfer) -> u32 {
    let board = hardware(context);
    assert!(board.holds_bus() && board.stuck_clocks == 0);
    // SAFETY: the driver passes a transfer with its buffers.
    unsafe {
        let transfer = &*transfer;
        let reply = board.sent.last().and_then(|(_, bytes)| bytes.first());
        transfer
            .reply
            .write_bytes(*reply.unwrap_or(&0), transfer.reply_length);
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
fn spi_driver_sends_write_enable_before_each_write() {
    let port = Port::new();
    assert_eq!(port.init(), 0);
    // SAFETY: all pointers are valid forever.
    let error = unsafe { ostrakon_spi_fram_init(port.pin_board, Some(transfer), port.chip) };
    assert_eq!((error, port.write()), (0, 0));
    let expected: [Vec<u8>; 5] = [vec![6], vec![5], vec![2, 1, 2, 3, 9], vec![4], vec![5]];
    assert_eq!(hardware(port.pins.context).sent, expected.map(|bytes| (0, bytes)));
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
    for (configured_us, expected_us) in [(0, 1_000), (30_000, 30_000)] {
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
