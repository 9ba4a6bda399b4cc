//! Makes `SdCard` notice that the card has rejected a read or write command.
//!
//! Version 0.10 ignores that response. It would send the sector anyway, and the card would take its bytes for
//! commands.

use embedded_hal::spi::{ErrorKind, ErrorType, Operation, SpiDevice};

const COMMAND_BYTES: usize = 6;
/// The first byte of a command is its index plus this.
const COMMAND_START: u8 = 0x40;
/// The commands that read or write one sector, or several.
const TRANSFER_COMMANDS: [u8; 4] = [17, 18, 24, 25];
/// A response is the first byte without this bit. Any other bit is an error, or the idle state.
const NO_RESPONSE: u8 = 0x80;

/// An SPI device that fails the transaction in which a rejection arrives. `SdCard` sends a command in one write,
/// and then polls for the response with single bytes.
pub(super) struct CheckedSpi<S> {
    awaits_response: bool,
    pub(super) device: S,
}

impl<S> CheckedSpi<S> {
    pub(super) const fn new(device: S) -> Self {
        Self {
            awaits_response: false,
            device,
        }
    }
}

impl<S> ErrorType for CheckedSpi<S> {
    type Error = ErrorKind;
}

impl<S: SpiDevice> SpiDevice for CheckedSpi<S> {
    fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        let awaited_response = core::mem::take(&mut self.awaits_response);
        self.device
            .transaction(operations)
            .map_err(|_| ErrorKind::Other)?;

        match operations {
            [Operation::Write(command)] if command.len() == COMMAND_BYTES => {
                self.awaits_response = TRANSFER_COMMANDS.contains(&(command[0] ^ COMMAND_START));
            }
            [Operation::Transfer([response], _)] if awaited_response => match *response {
                0 => {}
                NO_RESPONSE.. => self.awaits_response = true,
                _ => return Err(ErrorKind::Other),
            },
            _ => {}
        }
        Ok(())
    }
}
