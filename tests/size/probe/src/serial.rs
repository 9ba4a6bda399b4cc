//! The size probe's `network` module with the `link` feature: the kit's serial link. The port is a trait
//! object, so the link is measured but no UART driver is.

use embedded_io::{ErrorKind, ErrorType, Read, ReadReady, Write, WriteReady};
use ostrakon_kit::Error;
use ostrakon_kit::link::{Link, LinkMemory};

/// The buffers of the link.
pub type Buffers = LinkMemory;

/// A serial port.
pub trait Port: ErrorType<Error = ErrorKind> + Read + ReadReady + Write + WriteReady {}

/// The link.
pub type Net = Link<'static, &'static mut dyn Port>;

/// The parts that a firmware supplies.
pub struct Hardware(&'static mut dyn Port, &'static mut Buffers);

impl Hardware {
    #[inline(always)]
    pub(crate) fn network(self) -> Result<Net, Error> {
        Link::new(self.0, 115_200, self.1)
    }
}
