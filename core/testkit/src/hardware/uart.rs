//! The serial port.

use std::convert::Infallible;
use std::future::poll_fn;
use std::task::Poll;

use ostrakon_kit::Duration;
use ostrakon_kit::asynch::embedded_io_async;
use ostrakon_kit::link::embedded_io::{ErrorType, Read, ReadReady, Write, WriteReady};

use crate::boot::{self, with_world};

/// A port of `embedded-io` and `embedded-io-async`. For two halves, pass it twice. Writes never wait.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Uart;

/// Takes the bytes that have arrived, and returns their number.
fn receive(bytes: &mut [u8]) -> usize {
    with_world(|world, slot| {
        let now = world.now;
        let line = &mut world.board(slot).session.incoming;

        let mut length = 0;
        while let count @ 1.. = line.receive(now, &mut bytes[length..]) {
            length += count;
        }
        length
    })
}

impl ErrorType for Uart {
    type Error = Infallible;
}

impl ReadReady for Uart {
    fn read_ready(&mut self) -> Result<bool, Infallible> {
        boot::count_poll();
        Ok(with_world(|world, slot| {
            world.board(slot).session.incoming.next_arrival() <= world.now
        }))
    }
}

impl Read for Uart {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, Infallible> {
        loop {
            let length = receive(bytes);
            if length > 0 || bytes.is_empty() {
                return Ok(length);
            }
            boot::sleep(Duration::from_secs(1));
        }
    }
}

impl WriteReady for Uart {
    fn write_ready(&mut self) -> Result<bool, Infallible> {
        Ok(true)
    }
}

impl Write for Uart {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        with_world(|world, slot| world.send(slot, bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}

impl embedded_io_async::Read for Uart {
    async fn read(&mut self, bytes: &mut [u8]) -> Result<usize, Infallible> {
        poll_fn(|context| {
            let length = receive(bytes);
            if length > 0 || bytes.is_empty() {
                return Poll::Ready(Ok(length));
            }

            let waker = context.waker().clone();
            with_world(|world, slot| world.board(slot).session.reader.replace(waker));
            Poll::Pending
        })
        .await
    }
}

impl embedded_io_async::Write for Uart {
    async fn write(&mut self, bytes: &[u8]) -> Result<usize, Infallible> {
        Write::write(self, bytes)
    }

    async fn flush(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
}
