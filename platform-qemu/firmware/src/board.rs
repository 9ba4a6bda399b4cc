//! Board support for QEMU's single-core RISC-V `virt` machine: clock, sleep, devices and exit.
//!
//! No interrupt handler ever runs. A pending interrupt only ends a sleep, and the loop then checks
//! every device.

use core::panic::PanicInfo;

use fdt::Fdt;
use ostrakon_devices::{Devices, Exit};
use ostrakon_kit::{Duration, Error, Unmounted};

use crate::line::write_line;
use crate::uart::Uart;

/// QEMU's test finisher device, which exits with a status or resets the machine.
const FINISHER: usize = 0x10_0000;
const FINISHER_FAIL: u32 = 0x3333;
const FINISHER_RESET: u32 = 0x7777;

/// The timer interrupt becomes pending when the clock reaches this register's value.
const TIMER: usize = 0x200_4000;
pub(crate) const COUNTER_HZ: u32 = 10_000_000;

/// Interrupt controller (PLIC) registers: priorities, enable bits and claim/complete.
const INTERRUPTS: usize = 0xc00_0000;
const INTERRUPTS_ENABLED: usize = INTERRUPTS + 0x2000;
const INTERRUPT_CLAIM: usize = INTERRUPTS + 0x20_0004;
/// Interrupt sources: the virtio slots have 1 to 8, the serial port 10, and PCI device 1 has 33.
const SOURCES: [usize; 10] = [1, 2, 3, 4, 5, 6, 7, 8, 10, 33];

/// Address of the first virtio-mmio slot, size of a slot, and number of slots.
const SLOTS_AT: usize = 0x1000_1000;
const SLOT_BYTES: usize = 0x1000;
const SLOTS: usize = 8;

/// The serial port of the control line.
pub(crate) const CONTROL: Uart = Uart(0x1000_0000);

/// Configuration space of PCI device 1: the ID, command and BAR 0 registers.
const PCI_IDS: usize = 0x3000_0000 + (1 << 15);
const PCI_COMMAND: usize = PCI_IDS + 4;
const PCI_REGION: usize = PCI_IDS + 0x10;
/// The device and vendor IDs of QEMU's `pci-serial`.
const PCI_SERIAL: u32 = 0x0002_1b36;
const PCI_PORTS_ON: u16 = 1;
/// The memory window for PCI I/O ports, and the port assigned to the UART.
const PCI_PORTS: usize = 0x300_0000;
const PCI_PORT: u32 = 0x1000;

pub(crate) fn read<T: Copy>(register: usize) -> T {
    // SAFETY: only registers of the board are passed, each in its own width; none of them changes
    // memory.
    unsafe { (register as *const T).read_volatile() }
}

pub(crate) fn write<T>(register: usize, value: T) {
    // SAFETY: as for reading.
    unsafe { (register as *mut T).write_volatile(value) }
}

/// The low 32 bits of the machine timer. It wraps after seven minutes, like a microcontroller's counter.
pub(crate) fn counter() -> u64 {
    riscv::register::time::read() as u64
}

/// The time since the board started.
pub fn uptime() -> Duration {
    Duration(riscv::register::time::read64() / u64::from(COUNTER_HZ / 1_000_000))
}

/// Halts until a device interrupts, but for at most `time_max`.
pub fn sleep(time_max: Duration) {
    let counts = time_max.0.saturating_mul(u64::from(COUNTER_HZ / 1_000_000));
    let counts = riscv::register::time::read64().saturating_add(counts);

    // Set the high half to its maximum first, so that no intermediate value fires the timer early.
    write(TIMER + 4, u32::MAX);
    write(TIMER, counts as u32);
    write(TIMER + 4, (counts >> 32) as u32);
    riscv::asm::wfi();

    // Reading claims a source, and writing completes it. All sources are claimed before any is
    // completed. A device that still needs service is then pending again, and ends the next sleep.
    let claimed = SOURCES.map(|_| read::<u32>(INTERRUPT_CLAIM));
    for source in claimed.into_iter().filter(|&source| source != 0) {
        write(INTERRUPT_CLAIM, source);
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
    let tree = unsafe { Fdt::from_ptr(at as *const u8) }.map_err(|_| Exit::CommandLine)?;
    let chosen = tree.find_node("/chosen").ok_or(Exit::CommandLine)?;
    let line = chosen.property("bootargs").and_then(|line| line.as_str());
    Ok(line.unwrap_or_default())
}

/// Initializes the control line, enables wake-up interrupts and discovers the devices. Call it once.
pub fn start() -> Devices {
    CONTROL.start();

    for source in SOURCES {
        write(INTERRUPTS + 4 * source, 1_u32);
        let word = INTERRUPTS_ENABLED + source / 32 * 4;
        write(word, read::<u32>(word) | 1 << (source % 32));
    }
    // SAFETY: no interrupt is taken, because interrupts are globally disabled.
    unsafe {
        riscv::register::mie::set_mtimer();
        riscv::register::mie::set_mext();
    }

    // SAFETY: these are the board's virtio slots, and no other code accesses them.
    unsafe { Devices::find(SLOTS_AT, SLOT_BYTES, SLOTS) }
}

/// The serial port that leads to the other board, if there is one. It is PCI device 1.
pub fn second_serial_port() -> Option<Uart> {
    if read::<u32>(PCI_IDS) != PCI_SERIAL {
        return None;
    }

    write(PCI_REGION, PCI_PORT);
    write(PCI_COMMAND, PCI_PORTS_ON);
    Some(Uart(PCI_PORTS + PCI_PORT as usize).start())
}

/// Reports an error of the kit on the control line, and returns its exit code.
pub fn report(error: Error) -> Exit {
    write_line(format_args!("event error {error}"));
    error.into()
}

/// Ends QEMU. Its status is twice the code plus one, as with the x86_64 image.
fn end(how: Exit) -> ! {
    finish(how.status() << 16 | FINISHER_FAIL)
}

/// Exits QEMU with the node's result, or resets the board if the node should rejoin.
pub fn exit_or_reset(outcome: Result<Unmounted, Exit>) -> ! {
    // An error always exits. Otherwise `Exit::after` returns `None` if the node should rejoin.
    match outcome.map_or_else(Some, Exit::after) {
        Some(exit) => end(exit),
        None => finish(FINISHER_RESET),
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
    write_line(format_args!("event error {info}"));
    end(Exit::Panic)
}
