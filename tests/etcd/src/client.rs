//! A blocking gRPC client with one connection. It never repeats a request, so it hides no error.

use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::failure::Failure;
use prost::Message;
use tokio::runtime::Runtime;

use crate::messages::{Call, Event, Progress, Watch, WatchOp, WatchRequest, WatchResponse};

/// A stream that nobody reads yet must not block the others.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// Each message is prefixed with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// gRPC's code for a thing that does not exist.
pub const NOT_FOUND: u32 = 5;
/// gRPC's code for a revision that is compacted, or in the future.
pub const OUT_OF_RANGE: u32 = 11;
/// gRPC's code for a server that cannot answer now.
pub const UNAVAILABLE: u32 = 14;

/// Why a call has no response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    /// The server has ended the call with this code and this text.
    Status(u32, String),
    /// The connection broke, the server took too long, or its bytes were not gRPC.
    Broken(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(format!("a call has failed: {error:?}"))
    }
}

fn broken(error: impl Display) -> Error {
    Error::Broken(error.to_string())
}

/// A connection. It makes progress only while a call waits on it.
pub struct Client {
    runtime: Rc<Runtime>,
    timeout: Duration,
    sender: SendRequest<Bytes>,
    addr: SocketAddr,
    needs_leader: bool,
    /// Each later call sends this token.
    pub token: Option<String>,
}

impl Client {
    /// Connects to a gateway or to etcd.
    pub fn connect(addr: SocketAddr) -> Result<Self, Error> {
        Self::with_timeout(addr, TEST_TIMEOUT)
    }

    /// Like [`connect`](Self::connect), but a call fails once the server has been silent for `timeout`.
    pub fn with_timeout(addr: SocketAddr, timeout: Duration) -> Result<Self, Error> {
        Self::new(addr, timeout, STREAM_WINDOW_BYTES)
    }

    /// Like [`connect`](Self::connect), but a stream stalls once this many of its bytes are unread.
    pub fn with_window(addr: SocketAddr, window_bytes: u32) -> Result<Self, Error> {
        Self::new(addr, TEST_TIMEOUT, window_bytes)
    }

    fn new(addr: SocketAddr, timeout: Duration, window_bytes: u32) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = Rc::new(runtime.map_err(broken)?);
        let sender = wait(&runtime, timeout, async {
            let socket = tokio::net::TcpStream::connect(addr).await.map_err(broken)?;
            socket.set_nodelay(true).map_err(broken)?;
            let handshake = h2::client::Builder::new()
                .initial_window_size(window_bytes)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .handshake(socket);
            let (sender, connection) = handshake.await.map_err(broken)?;
            tokio::spawn(connection);
            Ok(sender)
        })?;
        Ok(Self {
            runtime,
            timeout,
            sender,
            addr,
            needs_leader: false,
            token: None,
        })
    }

    /// Sends the metadata `hasleader` with each later call.
    #[must_use]
    pub fn needing_leader(self) -> Self {
        Self {
            needs_leader: true,
            ..self
        }
    }

    /// Lets the connection send what is queued, without waiting for the server.
    pub fn flush(&self) {
        const TURNS: usize = 1_000;
        self.runtime.block_on(async {
            for _ in 0..TURNS {
                tokio::task::yield_now().await;
            }
        });
    }

    /// Sends a request, and waits for its response.
    pub fn call<C: Call>(&self, request: &C) -> Result<C::Response, Error> {
        self.call_method(C::METHOD, request)
    }

    /// The same for a message that several methods take.
    pub fn call_method<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Error> {
        let mut stream = self.open(method)?;
        stream.send(request, true)?;
        let response = stream
            .receive()?
            .ok_or_else(|| broken("a call without a response"))?;
        match stream.receive::<A>()? {
            None => Ok(response),
            Some(_) => Err(broken("a call with two responses")),
        }
    }

    /// Begins a watch on a stream of its own. Returns it with its first response.
    pub fn watch(&self, watch: Watch) -> Result<(Watcher, WatchResponse), Error> {
        let mut watcher = Watcher(self.open("Watch/Watch")?);
        watcher.send(WatchOp::Create(watch))?;
        let first = watcher.response()?;
        Ok((watcher, first))
    }

    /// Opens a streaming call, such as `Lease/LeaseKeepAlive`.
    pub fn open(&self, method: &str) -> Result<Stream, Error> {
        let mut request = http::Request::post(format!("http://{}/etcdserverpb.{method}", self.addr))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if self.needs_leader {
            request = request.header("hasleader", "true");
        }
        if let Some(token) = &self.token {
            request = request.header("token", token);
        }
        let request = request.body(()).map_err(broken)?;
        let (response, requests) = wait(&self.runtime, self.timeout, async {
            let mut sender = self.sender.clone().ready().await.map_err(broken)?;
            sender.send_request(request, false).map_err(broken)
        })?;
        Ok(Stream {
            runtime: Rc::clone(&self.runtime),
            timeout: self.timeout,
            requests,
            response,
            body: None,
            received: BytesMut::new(),
        })
    }
}

/// A stream with one watch.
pub struct Watcher(Stream);

impl Watcher {
    /// Waits for the next response.
    pub fn response(&mut self) -> Result<WatchResponse, Error> {
        self.0
            .receive()?
            .ok_or_else(|| broken("the stream of a watch has ended"))
    }

    /// Waits for the next response that has events. A canceled watch is an error.
    pub fn events(&mut self) -> Result<Vec<Event>, Error> {
        loop {
            let response = self.response()?;
            if response.canceled {
                return Err(broken(format!("a watch was canceled: {response:?}")));
            }
            if !response.events.is_empty() {
                return Ok(response.events);
            }
        }
    }

    /// Asks which revision the stream has reached.
    pub fn request_progress(&mut self) -> Result<(), Error> {
        self.send(WatchOp::Progress(Progress {}))
    }

    fn send(&mut self, op: WatchOp) -> Result<(), Error> {
        self.0.send(&WatchRequest { op: Some(op) }, false)
    }
}

/// A streaming call.
pub struct Stream {
    runtime: Rc<Runtime>,
    timeout: Duration,
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    /// `None` until the headers have arrived.
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Stream {
    /// Queues a message as its own frame, without waiting for the server.
    pub fn send(&mut self, message: &impl Message, is_last: bool) -> Result<(), Error> {
        self.send_repeated(message, 1, is_last)
    }

    /// Queues copies of a message in as few frames as possible, so that they arrive together.
    pub fn send_repeated(
        &mut self,
        message: &impl Message,
        count: usize,
        is_last: bool,
    ) -> Result<(), Error> {
        let length = u32::try_from(message.encoded_len()).map_err(broken)?;
        let frame = [&[0][..], &length.to_be_bytes(), &message.encode_to_vec()]
            .concat()
            .repeat(count);
        self.requests.send_data(frame.into(), is_last).map_err(broken)
    }

    /// The next message, or `None` after the status OK.
    pub fn receive<M: Message + Default>(&mut self) -> Result<Option<M>, Error> {
        let message = wait(&Rc::clone(&self.runtime), self.timeout, self.receive_bytes())?;
        message.map(M::decode).transpose().map_err(broken)
    }

    async fn receive_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        let body = match &mut self.body {
            Some(body) => body,
            empty => {
                let (head, body) = (&mut self.response).await.map_err(broken)?.into_parts();
                if head.headers.contains_key("grpc-status") {
                    return status(&head.headers).map(|()| None);
                }
                empty.insert(body)
            }
        };
        loop {
            if let Some(mut length) = self.received.get(1..PREFIX_BYTES) {
                let end = PREFIX_BYTES + length.get_u32() as usize;
                if self.received.len() >= end {
                    return Ok(Some(self.received.split_to(end).freeze().slice(PREFIX_BYTES..)));
                }
            }
            let Some(data) = body.data().await.transpose().map_err(broken)? else {
                let trailers = body.trailers().await.map_err(broken)?;
                return status(&trailers.unwrap_or_default()).map(|()| None);
            };
            body.flow_control().release_capacity(data.len()).map_err(broken)?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn wait<T>(
    runtime: &Runtime,
    timeout: Duration,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let outcome = runtime.block_on(async { tokio::time::timeout(timeout, work).await });
    outcome.unwrap_or_else(|_| Err(broken(format!("no response within {timeout:?}"))))
}

fn status(headers: &HeaderMap) -> Result<(), Error> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").and_then(|code| code.parse().ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(Error::Status(
            code,
            unescape(text("grpc-message").unwrap_or_default()),
        )),
        None => Err(broken("a call has ended without a status")),
    }
}

/// Servers differ in which characters of a status they write as `%20`.
fn unescape(text: &str) -> String {
    let mut parts = text.split('%');
    let mut plain = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => plain.extend([byte].into_iter().chain(part.bytes().skip(2))),
            None => plain.extend(format!("%{part}").bytes()),
        }
    }
    String::from_utf8_lossy(&plain).into_owned()
}
