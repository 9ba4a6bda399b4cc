//! Carries the kit's serial link in UDP datagrams. The link itself repeats what is lost, and drops duplicates.

use embassy_net::IpEndpoint;
use embassy_net::udp::UdpSocket;
use ostrakon_kit::asynch::embedded_io_async::{ErrorKind, ErrorType, Read, Write};

/// Both halves of an `AsyncPort`. That reads as many bytes at once as it writes, so no datagram is truncated.
#[derive(Clone, Copy)]
pub(crate) struct UdpLine<'a> {
    pub(crate) socket: &'a UdpSocket<'a>,
    pub(crate) peer: IpEndpoint,
}

impl ErrorType for UdpLine<'_> {
    type Error = ErrorKind;
}

impl Read for UdpLine<'_> {
    async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ErrorKind> {
        loop {
            // Another host's datagram would corrupt a frame, and an empty one would mean the end of the line.
            if let Ok((length @ 1.., sender)) = self.socket.recv_from(buffer).await
                && sender.endpoint == self.peer
            {
                return Ok(length);
            }
        }
    }
}

impl Write for UdpLine<'_> {
    async fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        match self.socket.send_to(bytes, self.peer).await {
            Ok(()) => Ok(bytes.len()),
            Err(_) => Err(ErrorKind::NotConnected),
        }
    }

    async fn flush(&mut self) -> Result<(), ErrorKind> {
        Ok(())
    }
}
