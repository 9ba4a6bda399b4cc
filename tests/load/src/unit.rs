//! One client: core's mount, its socket, and the bytes between them.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::{Closed, ConnId, Instant, Mount, NetRequest, NoService};
use ostrakon_linux::clock;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, ipproto, socket_with};

/// Bytes of one read.
const READ_BYTES: usize = 4 * MESSAGE_BYTES_MAX;

type LoadMount = Mount<(), NoService>;

/// A client and its socket.
pub(super) struct Unit {
    pub(super) mount: LoadMount,
    pub(super) socket: Socket,
}

/// A connection and its buffers.
#[derive(Default)]
pub(super) struct Socket {
    source: Option<Ipv4Addr>,
    stream: Option<TcpStream>,
    connecting: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Reported to core at the next poll.
    closed: bool,
    connected: bool,
}

impl Unit {
    pub(super) fn new(mount: LoadMount, source: Option<Ipv4Addr>) -> Self {
        let socket = Socket {
            source,
            ..Socket::default()
        };
        Self { mount, socket }
    }

    /// Whether core must be polled at once.
    pub(super) const fn has_events(&self) -> bool {
        self.socket.closed || self.socket.connected
    }

    /// Tells core how its connection changed.
    pub(super) fn report_events(&mut self, now: Instant) {
        if std::mem::take(&mut self.socket.closed) {
            self.mount.handle_closed(now, ConnId::CLIENT);
        }
        if std::mem::take(&mut self.socket.connected) {
            self.mount.handle_connected(now, ConnId::CLIENT);
        }
    }

    /// Reads and writes as the socket allows.
    pub(super) fn ready(&mut self, is_ending: bool, scratch: &mut [u8]) {
        if self.socket.connecting {
            let Some(stream) = &self.socket.stream else { return };
            match (stream.take_error(), stream.peer_addr()) {
                (Ok(Some(_)) | Err(_), _) => return self.socket.lose(),
                (Ok(None), Ok(_)) => {
                    self.socket.connecting = false;
                    self.socket.connected = true;
                }
                (Ok(None), Err(error)) if error.kind() == ErrorKind::NotConnected => return,
                (Ok(None), Err(_)) => return self.socket.lose(),
            }
        }
        // Core must learn of the connection before it gets a message from it.
        self.report_events(clock::now());
        self.socket.flush();
        self.read(is_ending, scratch);
    }

    fn read(&mut self, is_ending: bool, scratch: &mut [u8]) {
        while let Some(stream) = &mut self.socket.stream {
            match stream.read(scratch) {
                Ok(0) => self.socket.lose(),
                Ok(count) => {
                    self.socket.input.extend_from_slice(&scratch[..count]);
                    let used = self
                        .mount
                        .handle_bytes(clock::now(), ConnId::CLIENT, &mut self.socket.input);
                    self.socket.input.drain(..used);
                    if count < scratch.len() && !is_ending {
                        // The system reports later input, so a second read is not needed.
                        return;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.socket.lose(),
            }
        }
    }
}

impl Socket {
    /// Executes what core asks of the network.
    pub(super) fn request(
        &mut self,
        request: NetRequest,
        registry: &Registry,
        token: Token,
    ) -> Result<(), Closed> {
        match request {
            NetRequest::Connect(_, addr) => self.connect(addr, registry, token).map_err(|_| Closed)?,
            NetRequest::Close(_) => self.drop_stream(),
            // Only servers listen.
            NetRequest::Listen(_) | NetRequest::Unlisten => {}
        }
        Ok(())
    }

    fn connect(&mut self, addr: SocketAddr, registry: &Registry, token: Token) -> std::io::Result<()> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let family = match addr {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let socket = socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?;
        if let (Some(source), true) = (self.source, addr.is_ipv4()) {
            bind(&socket, &SocketAddrV4::new(source, 0))?;
        }
        match connect(&socket, &addr) {
            Ok(()) | Err(rustix::io::Errno::INPROGRESS) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut stream = TcpStream::from_std(std::net::TcpStream::from(socket));
        // Works without it too, but slower.
        let _ = stream.set_nodelay(true);
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        self.stream = Some(stream);
        self.connecting = true;
        Ok(())
    }

    fn drop_stream(&mut self) {
        self.flush();
        self.stream = None;
        self.connecting = false;
        self.input.clear();
        self.output.clear();
    }

    fn lose(&mut self) {
        if self.stream.take().is_some() {
            self.drop_stream();
            self.closed = true;
        }
    }

    /// Takes a message to be sent.
    pub(super) fn transmit(&mut self, message: &[u8]) {
        if self.stream.is_some() {
            self.output.extend_from_slice(message);
        }
    }

    /// Sends what the socket takes.
    pub(super) fn flush(&mut self) {
        if self.connecting {
            return;
        }
        while let (Some(stream), false) = (&mut self.stream, self.output.is_empty()) {
            match stream.write(&self.output) {
                Ok(count) if count > 0 => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The next read returns the reason.
                Ok(_) | Err(_) => self.output.clear(),
            }
        }
        if self.output.is_empty() {
            // Frees the buffer: thousands of idle clients must not keep one each.
            self.output = Vec::new();
        }
    }
}

/// Buffer for one read, shared by all clients.
pub(super) fn scratch() -> Vec<u8> {
    vec![0; READ_BYTES]
}
