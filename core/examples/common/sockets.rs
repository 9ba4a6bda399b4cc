//! Implements the kit's `Network` trait on `std` sockets, for the examples. Firmware with smoltcp or a
//! serial line uses the kit's own adapters instead.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Duration, Instant, NetRequest, NetSink};
use ostrakon_kit::Network;

/// How often the sockets are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const CONNECT_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Sockets {
    listener: Option<TcpListener>,
    /// The outgoing connection, while a thread runs the blocking connect.
    connecting: Option<(ConnId, Receiver<io::Result<TcpStream>>)>,
    /// Each connection, with the input that core has not consumed.
    conns: HashMap<ConnId, (TcpStream, Vec<u8>)>,
    message: Vec<u8>,
}

impl Sockets {
    fn add(&mut self, conn: ConnId, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        self.conns.insert(conn, (stream, Vec::new()));
        Ok(())
    }
}

impl Network for Sockets {
    fn restart(&mut self, _seed: u64) {
        *self = Self::default();
        self.message.resize(MESSAGE_BYTES_MAX, 0);
    }

    fn request(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(addr) => {
                let listener = TcpListener::bind(addr).map_err(|_| Closed)?;
                listener.set_nonblocking(true).map_err(|_| Closed)?;
                self.listener = Some(listener);
            }
            NetRequest::Unlisten => self.listener = None,
            NetRequest::Connect(conn, addr) => {
                let (report, result) = channel();
                std::thread::spawn(move || report.send(TcpStream::connect_timeout(&addr, CONNECT_TIME_MAX)));
                self.connecting = Some((conn, result));
            }
            NetRequest::Close(conn) => {
                self.connecting.take_if(|(other, _)| *other == conn);
                self.conns.remove(&conn);
            }
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    /// The kernel queues the output. A peer that lets this queue fill up loses its connection.
    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let (mut stream, input) = self.conns.remove(&conn).ok_or(Closed)?;
        stream.write_all(&self.message[..length]).map_err(|_| Closed)?;
        self.conns.insert(conn, (stream, input));
        Ok(())
    }

    fn has_room(&mut self, _conn: ConnId) -> bool {
        true
    }

    fn flush(&mut self, now: Instant) -> Option<Instant> {
        Some(now + POLL_INTERVAL)
    }

    fn receive(&mut self, now: Instant, sink: &mut impl NetSink) {
        let connecting = self.connecting.as_ref();
        if let Some((conn, stream)) =
            connecting.and_then(|(conn, result)| Some((*conn, result.try_recv().ok()?)))
        {
            self.connecting = None;
            match stream.and_then(|stream| self.add(conn, stream)) {
                Ok(()) => sink.connected(now, conn),
                Err(_) => sink.closed(now, conn),
            }
        }
        if let Some(Ok((stream, _))) = self.listener.as_ref().map(TcpListener::accept)
            && let Some(conn) = sink.accept(now)
            && self.add(conn, stream).is_err()
        {
            sink.closed(now, conn);
        }
        self.conns.retain(|&conn, (stream, input)| {
            let mut bytes = [0; MESSAGE_BYTES_MAX];
            match stream.read(&mut bytes) {
                Ok(length @ 1..) => input.extend(&bytes[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Ok(0) | Err(_) => {
                    sink.closed(now, conn);
                    return false;
                }
            }
            let consumed = sink.bytes(now, conn, input);
            input.drain(..consumed);
            true
        });
    }
}
