//! QEMU's `virt` board with one core: clock, sleep, virtio slots, serial port and exit.
//!
//! No interrupt handler ever runs. A pending interrupt only ends a sleep, and the loop then checks
//! every device.

use core::panic::PanicInfo;

use fdt::Fdt;
use ostrakon_core::{Instant, Unmounted};
use ostrakon_devices::{Exit, Plain};
use virtio_drivers::transport::{DeviceType, Transport};

/// A device that ends QEMU with a status, or resets the machine.
const FINISHER: usize = 0x10_0000;
const FINISHER_FAIL: u32 = 0x3333;
const FINISHER_RESET: u32 = 0x7777;

/// The timer interrupt becomes pending when the clock reaches this register's value.
const TIMER: usize = 0x200_4000;
/// Ticks of the clock in a microsecond.
const COUNTS_PER_US: u64 = 10;

/// Registers of the interrupt controller: priorities, enabled sources, and the pending source.
const INTERRUPTS: usize = 0xc00_0000;
const INTERRUPTS_ENABLED: usize = INTERRUPTS + 0x2000;
const INTERRUPT_DUE: usize = INTERRUPTS + 0x20_0004;
/// Interrupt sources: the virtio slots have 1 to 8, and the serial port has 10.
const SOURCES: [usize; 9] = [1, 2, 3, 4, 5, 6, 7, 8, 10];

/// Address of the first slot, size of a slot, and number of slots.
const SLOTS_AT: usize = 0x1000_1000;
const SLOT_BYTES: usize = 0x1000;
const SLOTS: usize = 8;

/// The serial port. Its registers have one byte each.
const SERIAL: usize = 0x1000_0000;
const SERIAL_INTERRUPTS: usize = SERIAL + 1;
const SERIAL_QUEUE: usize = SERIAL + 2;
const SERIAL_STATUS: usize = SERIAL + 5;
const RECEIVED: u8 = 1;
const ROOM_TO_SEND: u8 = 1 << 5;

fn read<T: Copy>(register: usize) -> T {
    // SAFETY: only the registers above are passed, each in its own width; none of them changes
    // memory.
    unsafe { (register as *const T).read_volatile() }
}

fn write<T>(register: usize, value: T) {
    // SAFETY: as for reading.
    unsafe { (register as *mut T).write_volatile(value) }
}

/// Time since power-on.
pub fn now() -> Instant {
    Instant(riscv::register::time::read64() / COUNTS_PER_US)
}

/// Halts until a device interrupts, or until `deadline`.
pub fn sleep_until(deadline: Option<Instant>) {
    let counts = deadline.map_or(u64::MAX, |deadline| deadline.0.saturating_mul(COUNTS_PER_US));
    // This order keeps the timer from being too early between the two writes.
    write(TIMER + 4, u32::MAX);
    write(TIMER, counts as u32);
    write(TIMER + 4, (counts >> 32) as u32);
    riscv::asm::wfi();
    // Reading claims a source, and writing completes it. All sources are claimed before any is
    // completed. A device that still needs service is then pending again, and ends the next sleep.
    let claimed = SOURCES.map(|_| read::<u32>(INTERRUPT_DUE));
    for source in claimed.into_iter().filter(|&source| source != 0) {
        write(INTERRUPT_DUE, source);
    }
}

/// The command line, which QEMU puts into the device tree.
///
/// # Safety
/// `at` must be the address of a device tree that nobody writes to.
///
/// # Errors
/// If there is no device tree.
pub unsafe fn command_line(at: usize) -> Result<&'static str, Exit> {
    // SAFETY: promised by the caller.
    let tree: Fdt<'static> = unsafe { Fdt::from_ptr(at as *const u8) }.map_err(|_| Exit::CommandLine)?;
    let chosen = tree.find_node("/chosen").ok_or(Exit::CommandLine)?;
    let line = chosen.property("bootargs").and_then(|line| line.as_str());
    Ok(line.unwrap_or_default())
}

/// The devices of the board.
#[derive(Default)]
pub struct Devices {
    /// The shared disk.
    pub disk: Option<Plain>,
    /// The network card.
    pub net: Option<Plain>,
    /// The source of entropy.
    pub rng: Option<Plain>,
}

/// Searches all slots for devices, and enables their interrupts, so that these end a sleep.
pub fn find_devices() -> Devices {
    for source in SOURCES {
        write(INTERRUPTS + 4 * source, 1_u32);
    }
    let enabled: u32 = SOURCES.iter().map(|source| 1 << source).sum();
    write(INTERRUPTS_ENABLED, enabled);
    // SAFETY: no interrupt is taken, because interrupts are globally disabled.
    unsafe {
        riscv::register::mie::set_mtimer();
        riscv::register::mie::set_mext();
    }
    let mut devices = Devices::default();
    for slot in 0..SLOTS {
        // SAFETY: a slot of the board, and nobody else looks at it.
        let Some(device) = (unsafe { Plain::at(SLOTS_AT + slot * SLOT_BYTES, SLOT_BYTES) }) else {
            continue;
        };
        match device.device_type() {
            DeviceType::Block => devices.disk = Some(device),
            DeviceType::Network => devices.net = Some(device),
            DeviceType::EntropySource => devices.rng = Some(device),
            _ => {}
        }
    }
    devices
}

/// Enables the queue of the serial port, and its interrupt for received bytes.
///
/// The queue has 16 bytes. QEMU keeps further ones back. A real port loses them if a turn of the
/// main loop takes longer, so a product must take them in an interrupt handler.
pub(crate) fn start_serial() {
    write(SERIAL_QUEUE, 1_u8);
    write(SERIAL_INTERRUPTS, RECEIVED);
}

/// The next byte received on the serial port.
pub(crate) fn receive_byte() -> Option<u8> {
    (read::<u8>(SERIAL_STATUS) & RECEIVED != 0).then(|| read(SERIAL))
}

/// Sends a byte. QEMU drops it if nobody reads, so this does not block for long.
pub(crate) fn send_byte(byte: u8) {
    while read::<u8>(SERIAL_STATUS) & ROOM_TO_SEND == 0 {}
    write(SERIAL, byte);
}

/// Ends QEMU. Its status is twice the code plus one, as with the x86_64 image.
pub fn end(how: Exit) -> ! {
    finish(how.status() << 16 | FINISHER_FAIL)
}

/// Ends QEMU or resets the board, after a mount or an elector has ended in this way.
pub fn end_as(how: Unmounted) -> ! {
    match how {
        Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted => end(Exit::Left),
        // Others went on without this board. It resets, and takes part again with a new rid.
        Unmounted::Evicted | Unmounted::Superseded => finish(FINISHER_RESET),
        Unmounted::LeftRecord | Unmounted::Forced | Unmounted::NotSteppedDown => end(Exit::NotClean),
    }
}

fn finish(word: u32) -> ! {
    write(FINISHER, word);
    loop {
        riscv::asm::wfi();
    }
}

/// The start-up code calls this after an exception.
#[unsafe(export_name = "ExceptionHandler")]
fn fault(_registers: &riscv_rt::TrapFrame) -> ! {
    end(Exit::Fault)
}

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    crate::line::last_words(info);
    end(Exit::Panic)
}
