//! The log backend with the `defmt` feature: writes defmt frames to QEMU's debug port. The host decodes
//! them with the image's symbols.

use spin::Mutex;

use super::{DEBUG_PORT, microseconds};

/// Interrupt handlers do not log, so this lock is never contended.
static ENCODER: Mutex<defmt::Encoder> = Mutex::new(defmt::Encoder::new());

fn send(bytes: &[u8]) {
    for &byte in bytes.iter() {
        DEBUG_PORT.write8(byte);
    }
}

fn with_encoder(act: impl FnOnce(&mut defmt::Encoder)) {
    // After a panic or a fault in the middle of a message, the lock is still taken. The message is
    // then lost, but the exit code is not.
    if let Some(mut encoder) = ENCODER.try_lock() {
        act(&mut encoder);
    }
}

#[defmt::global_logger]
struct DebugPort;

// SAFETY: there is one CPU and no interrupt handler logs, so nothing intervenes between `acquire` and
// `release`.
unsafe impl defmt::Logger for DebugPort {
    fn acquire() {
        with_encoder(|encoder| encoder.start_frame(send));
    }
    unsafe fn flush() {}
    unsafe fn release() {
        with_encoder(|encoder| encoder.end_frame(send));
    }
    unsafe fn write(bytes: &[u8]) {
        with_encoder(|encoder| encoder.write(bytes, send));
    }
}

defmt::timestamp!("{=u64:us}", microseconds());
