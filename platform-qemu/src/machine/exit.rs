//! Exit, reset and the panic handler. The image exits through QEMU's `isa-debug-exit` device, which turns
//! a code into the process status `(code << 1) | 1`.

use core::panic::PanicInfo;
use core::sync::atomic::{AtomicBool, Ordering};

use ostrakon_devices::Exit;

use super::interrupts;
use super::port::Port;
use crate::log::error;

const DEBUG_EXIT: Port = Port(0x501);

/// Exits QEMU.
pub(crate) fn exit(how: Exit) -> ! {
    DEBUG_EXIT.write32(u32::from(how as u8));
    // Without the device, just halt.
    loop {
        interrupts::halt_forever();
    }
}

/// Resets the machine with a triple fault.
pub(crate) fn reset() -> ! {
    interrupts::triple_fault();
    // Never reached.
    exit(Exit::Fault)
}

static PANICKING: AtomicBool = AtomicBool::new(false);

#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    // A second panic comes from reporting the first one, so it is not reported.
    if !PANICKING.swap(true, Ordering::Relaxed) {
        error!("panic: {}", info);
    }
    exit(Exit::Panic)
}
