//! A client's socket, with write coalescing like `TCP_CORK`: it buffers what is written during one poll of
//! the connection, and sends it in one system call. h2 would make one per response.
//!
//! It also counts the bytes in both directions, so that the `stall` module can detect a client that is stuck.
//!
//! One write has up to 64 KiB. The acknowledgement of a ping that arrives with a request waits up to 10 ms
//! for the response, because gRPC clients ping after each one.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::Transport;
use crate::limits::{Account, Claim, Direction, Resource};

const UNSENT_BYTES_MAX: usize = 64 << 10;

/// How long output that is not urgent may wait for a response. See `Corked::expect_response`.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// Whether this output can wait.
type CanWait = fn(&[u8]) -> bool;

/// A stream that ignores flushes. `Corked::drive`, called on a clone, sends the bytes.
#[derive(Clone)]
pub(super) struct Corked(Arc<Mutex<Inner>>);

struct Inner {
    stream: Box<dyn Transport>,
    /// Input that `starts_with` has read ahead.
    peeked: Vec<u8>,
    unsent: Vec<u8>,
    account: Arc<Account>,
    /// Charges `unsent` to the connection's quota while the socket is blocked.
    claim: Option<Claim>,
    /// The inner stream may have buffered bytes of its own, as TLS does.
    needs_flush: bool,
    /// While this is set, a read at the end of the input stays pending. See `Corked::defer_eof`.
    defers_eof: bool,
    /// Set from a request until the next write.
    can_wait: Option<CanWait>,
    /// Ends the wait. A busy connection lets it run on, because a new timer for each request costs more.
    delay: Option<Pin<Box<Sleep>>>,
}

impl Corked {
    pub(super) fn new(stream: Box<dyn Transport>, account: Arc<Account>) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            stream,
            peeked: Vec::new(),
            unsent: Vec::new(),
            account,
            claim: None,
            needs_flush: false,
            defers_eof: false,
            can_wait: None,
            delay: None,
        })))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Hides a half-close from the reader, which would take it for a disconnect. The reader must poll again
    /// after this ends.
    pub(super) fn defer_eof(&self, defers: bool) {
        self.inner().defers_eof = defers;
    }

    /// Lets output that `can_wait` share a write with the response to a request that has just arrived.
    pub(super) fn expect_response(&self, can_wait: CanWait) {
        self.inner().can_wait = Some(can_wait);
    }

    /// Whether the input starts with `prefix`. Consumes nothing.
    pub(super) async fn starts_with(&self, prefix: &[u8]) -> io::Result<bool> {
        let mut bytes: Vec<u8> = vec![0; prefix.len()];
        let mut buffer: ReadBuf<'_> = ReadBuf::new(&mut bytes);
        while buffer.remaining() > 0 && prefix.starts_with(buffer.filled()) {
            let before = buffer.remaining();
            poll_fn(|context| Pin::new(&mut self.inner().stream).poll_read(context, &mut buffer)).await?;
            if buffer.remaining() == before {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        self.inner().peeked = buffer.filled().to_vec();
        Ok(buffer.filled() == prefix)
    }

    /// Polls the future that writes to this stream, and flushes after each poll.
    ///
    /// This returns as soon as the writer ends, even if bytes are unsent. A writer that succeeds has already
    /// shut the stream down, which sends everything. One that fails may still hold one of the slots for store
    /// requests, which all clients share, so it must not be kept waiting for a slow client.
    pub(super) async fn drive<E: From<io::Error>>(
        &self,
        writer: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let mut writer = pin!(writer);
        poll_fn(|context| {
            let ended = writer.as_mut().poll(context);
            let mut inner = self.inner();
            if ended.is_pending() && inner.awaits_response(context) {
                return Poll::Pending;
            }

            match (ended, inner.flush(context)) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
                (ended, _) => ended,
            }
        })
        .await
    }
}

impl Inner {
    /// Whether the unsent bytes should wait. If so, the task is woken when their time is up.
    fn awaits_response(&mut self, context: &mut Context<'_>) -> bool {
        if self.needs_flush || !self.can_wait.is_some_and(|can_wait| can_wait(&self.unsent)) {
            return false;
        }

        let delay = self
            .delay
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(DELAY_MAX)));
        if delay.as_mut().poll(context).is_pending() {
            return true;
        }
        self.delay = None;
        false
    }

    fn send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => {
                    self.account.note_moved(Direction::ToClient, sent);
                    self.unsent.drain(..sent);
                }
            }
            self.needs_flush = true;
            self.can_wait = None;
        }
        Poll::Ready(Ok(()))
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.send(context)?.is_pending() {
            let claim = self
                .claim
                .get_or_insert_with(|| self.account.open(Resource::ResponseBytes));
            // The claim covers the buffer's whole allocation, so add only what that has grown by.
            claim.overdraw(self.unsent.capacity() - claim.amount());
            return Poll::Pending;
        }

        // An idle connection keeps no memory.
        self.unsent = Vec::new();
        self.claim = None;

        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Corked {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inner: MutexGuard<'_, Inner> = self.inner();
        let before = buffer.remaining();
        if inner.peeked.is_empty() {
            ready!(Pin::new(&mut inner.stream).poll_read(context, buffer))?;
            // A read of no bytes is the end of the input. No waker is registered for this `Pending`, which
            // is why the reader must poll again by itself after `defer_eof(false)`.
            if inner.defers_eof && buffer.remaining() == before {
                return Poll::Pending;
            }
        } else {
            let length = inner.peeked.len().min(before);
            buffer.put_slice(inner.peeked.drain(..length).as_slice());
        }

        inner
            .account
            .note_moved(Direction::FromClient, before - buffer.remaining());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut inner = self.inner();
        if inner.unsent.len() == UNSENT_BYTES_MAX {
            ready!(inner.send(context))?;
        }

        let before = inner.unsent.len();
        for part in parts {
            let free = UNSENT_BYTES_MAX - inner.unsent.len();
            inner.unsent.extend_from_slice(&part[..part.len().min(free)]);
        }
        Poll::Ready(Ok(inner.unsent.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner();
        ready!(inner.flush(context))?;
        Pin::new(&mut inner.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Records each write, and accepts only as many bytes as it has space for.
    #[derive(Clone, Default)]
    struct Socket(Arc<Mutex<(usize, Vec<Vec<u8>>)>>);

    impl AsyncRead for Socket {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Socket {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let (room, writes) = &mut *self.0.lock().unwrap();
            let taken = bytes.len().min(*room);
            if taken == 0 {
                return Poll::Pending;
            }
            *room -= taken;
            writes.push(bytes[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes and flushes each response, while the socket gets this much room before each poll. Returns the
    /// writes of the socket.
    fn writes(answers: &[Vec<u8>], room: usize) -> Vec<Vec<u8>> {
        let socket = Socket::default();
        let account = Account::new(Arc::default());
        let cork = Corked::new(Box::new(socket.clone()), Arc::clone(&account));
        let mut stream = cork.clone();
        let writer = pin!(async move {
            for mut rest in answers.iter().map(Vec::as_slice) {
                while !rest.is_empty() {
                    let write = |context: &mut Context<'_>| Pin::new(&mut stream).poll_write(context, rest);
                    rest = &rest[std::future::poll_fn(write).await?..];
                }
                std::future::poll_fn(|context| Pin::new(&mut stream).poll_flush(context)).await?;
            }
            std::future::poll_fn(|context| Pin::new(&mut stream).poll_shutdown(context)).await
        });
        let mut sent = pin!(cork.drive(writer));
        let is_sent = (0..1000).any(|_| {
            socket.0.lock().unwrap().0 = room;
            let polled = sent.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(cork.inner().unsent.len() <= UNSENT_BYTES_MAX);
            assert_eq!(
                account.used(Resource::ResponseBytes),
                cork.inner().unsent.capacity()
            );
            matches!(polled, Poll::Ready(Ok(())))
        });
        assert!(is_sent && cork.inner().unsent.capacity() == 0);
        std::mem::take(&mut socket.0.lock().unwrap().1)
    }

    #[test]
    fn responses_of_one_poll_are_coalesced() {
        let answers: Vec<_> = (0..100).map(|number| vec![number; 300]).collect();
        assert_eq!(writes(&answers, usize::MAX), [answers.concat()]);
    }

    /// Lets a single byte wait after a request. Writes each part in a poll of its own, and returns the socket's
    /// writes once it has all bytes.
    async fn writes_after_request(parts: &[&[u8]]) -> Vec<Vec<u8>> {
        let socket = Socket::default();
        socket.0.lock().unwrap().0 = usize::MAX;
        let cork = Corked::new(Box::new(socket.clone()), Account::new(Arc::default()));
        cork.expect_response(|output| output.len() == 1);

        let mut sent = pin!(cork.drive(std::future::pending::<io::Result<()>>()));
        for part in parts {
            cork.inner().unsent.extend_from_slice(part);
            assert!(
                sent.as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
        }

        let all_sent = poll_fn(|context| {
            assert!(sent.as_mut().poll(context).is_pending());
            if cork.inner().unsent.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        all_sent.await;
        std::mem::take(&mut socket.0.lock().unwrap().1)
    }

    #[tokio::test]
    async fn only_output_that_can_wait_joins_the_first_response() {
        // The runtime's timers advance only while this task waits, so a slow machine changes nothing.
        assert_eq!(
            writes_after_request(&[b"a", b"bc", b"d"]).await,
            [&b"abc"[..], b"d"]
        );
        assert_eq!(writes_after_request(&[b"ab", b"c"]).await, [&b"ab"[..], b"c"]);
    }

    #[tokio::test]
    async fn waiting_output_is_sent_without_a_response() {
        assert_eq!(writes_after_request(&[b"a"]).await, [b"a"]);
    }

    #[test]
    fn response_writer_error_is_returned_without_waiting_for_client() {
        let cork = Corked::new(Box::new(Socket::default()), Account::new(Arc::default()));
        cork.inner().unsent.push(1);
        let writer = pin!(async { Err(io::Error::other("broken")) });
        let ended = pin!(cork.drive(writer)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(ended, Poll::Ready(Err(_))));
    }

    #[test]
    fn slow_client_gets_all_bytes_in_order_before_close() {
        let answers: Vec<_> = (0..9).map(|number| vec![number; 50_001]).collect();
        assert!(writes(&answers, 7_000).concat() == answers.concat());
    }
}
