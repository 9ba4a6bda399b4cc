//! A polled driver for the board's 16550 UARTs. One is the control line. The other carries the kit's
//! serial link, through the `embedded-io` traits.

use core::convert::Infallible;

use crate::board::{read, write};

/// Offsets of the 8-bit registers: IER, FCR, LCR and LSR.
const INTERRUPTS: usize = 1;
const FIFO_CONTROL: usize = 2;
const LINE: usize = 3;
const STATUS: usize = 5;

const RECEIVED: u8 = 1;
const TX_READY: u8 = 1 << 5;
/// Enables the FIFOs. The port interrupts after 14 bytes, or when the line goes idle.
const FIFOS_ON: u8 = 0xc1;
/// DLAB: while it is set, the first two registers hold the baud rate divisor.
const DIVISOR_ACCESS: u8 = 0x80;
const EIGHT_BITS: u8 = 3;

/// The speed of both ports.
pub const BITS_PER_SECOND: u32 = 115_200;

/// A UART with a 16-byte FIFO. QEMU holds back further bytes, but real hardware overruns if the main loop
/// is slow, so a product should receive in an interrupt handler.
#[derive(Clone, Copy)]
pub struct Uart(pub(crate) usize);

impl Uart {
    /// Sets the speed, and enables the interrupt for received bytes.
    pub(crate) fn start(self) -> Self {
        let settings = [
            (LINE, DIVISOR_ACCESS),
            (0, 1),
            (1, 0),
            (LINE, EIGHT_BITS),
            (FIFO_CONTROL, FIFOS_ON),
            (INTERRUPTS, RECEIVED),
        ];
        for (register, value) in settings {
            write(self.0 + register, value);
        }
        self
    }

    fn has(self, status: u8) -> bool {
        read::<u8>(self.0 + STATUS) & status != 0
    }

    /// The next received byte.
    pub(crate) fn receive(self) -> Option<u8> {
        if self.has(RECEIVED) {
            Some(read(self.0))
        } else {
            None
        }
    }

    /// Busy-waits for the transmitter, and sends a byte.
    pub(crate) fn send(self, byte: u8) {
        while !self.has(TX_READY) {}
        write(self.0, byte);
    }
}

impl embedded_io::ErrorType for Uart {
    type Error = Infallible;
}

impl embedded_io::ReadReady for Uart {
    fn read_ready(&mut self) -> Result<bool, Infallible> {
        Ok(self.has(RECEIVED))
    }
}

impl embedded_io::Read for Uart {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, Infallible> {
        while !bytes.is_empty() && !self.has(RECEIVED) {}
        let received = bytes
            .iter_mut()
            .map_while(|byte| self.receive().map(|new| *byte = new));
        Ok(received.count())
    }
}

impl embedded_io::WriteReady for Uart {
    fn write_ready(&mut self) -> Result<bool, Infallible> {
        Ok(self.has(TX_READY))
    }
}

impl embedded_io::Write for Uart {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        Ok(bytes.first().map_or(0, |&byte| {
            self.send(byte);
            1
        }))
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        while !self.has(TX_READY) {}
        Ok(())
    }
}
