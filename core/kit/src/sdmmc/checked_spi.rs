//! Makes `SdCard` notice that the card has rejected a read or write command, and notes why an initialization
//! has failed.
//!
//! Version 0.10 ignores that response. It would send the sector anyway, and the card would take its bytes for
//! commands.

use embedded_hal::spi::{ErrorKind, ErrorType, Operation, SpiDevice};

const COMMAND_BYTES: usize = 6;
/// The first byte of a command is its index plus this.
const COMMAND_START: u8 = 0x40;
/// The commands that read or write one sector, or several.
const TRANSFER_COMMANDS: [u8; 4] = [17, 18, 24, 25];
/// The command that turns on the card's CRC checks.
const CRC_COMMAND: u8 = 59;
/// The bit of a response that says that the card does not know the command.
const ILLEGAL_COMMAND: u8 = 0x04;
/// A response is the first byte without this bit. Any other bit is an error, or the idle state.
const NO_RESPONSE: u8 = 0x80;

/// An SPI device that fails the transaction in which a rejection arrives. `SdCard` sends a command in one write,
/// and then polls for the response with single bytes.
pub(super) struct CheckedSpi<S> {
    /// The command whose response has not arrived yet.
    awaited: Option<u8>,
    pub(super) has_rejected_crc: bool,
    pub(super) device: S,
}

impl<S> CheckedSpi<S> {
    pub(super) const fn new(device: S) -> Self {
        Self {
            awaited: None,
            has_rejected_crc: false,
            device,
        }
    }
}

impl<S> ErrorType for CheckedSpi<S> {
    type Error = ErrorKind;
}

impl<S: SpiDevice> SpiDevice for CheckedSpi<S> {
    fn transaction(&mut self, operations: &mut [Operation<'_, u8>]) -> Result<(), ErrorKind> {
        let awaited = self.awaited.take();
        self.device
            .transaction(operations)
            .map_err(|_| ErrorKind::Other)?;

        match (operations, awaited) {
            ([Operation::Write(command)], _) if command.len() == COMMAND_BYTES => {
                self.awaited = Some(command[0] ^ COMMAND_START);
            }
            ([Operation::Transfer([response], _)], Some(command)) => match *response {
                0 => {}
                NO_RESPONSE.. => self.awaited = awaited,
                _ if TRANSFER_COMMANDS.contains(&command) => return Err(ErrorKind::Other),
                bits => self.has_rejected_crc = command == CRC_COMMAND && bits & ILLEGAL_COMMAND != 0,
            },
            _ => {}
        }
        Ok(())
    }
}
