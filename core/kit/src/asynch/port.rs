//! Runs a mount whose serial link uses an `embedded-io-async` port.
//!
//! `Link` needs non-blocking reads and writes, so `AsyncPort` gives it two byte queues. Two futures move
//! bytes between these queues and the real port, alongside the event loop.

use core::convert::Infallible;
use core::future::poll_fn;
use core::ops::ControlFlow;
use core::pin::pin;
use core::task::Poll;

use embedded_io::{ErrorKind, ErrorType, ReadReady, WriteReady};
use embedded_io_async::{Read, Write};
use heapless::Deque;
use ostrakon_core::{Duration, Instant, Memory, Mount, Service, Unmounted};

use super::{AsyncDisk, AsyncDriver, RunState, wait_until};
use crate::link::Link;
use crate::{Board, Clock, Error, Kit};

/// Capacity of each queue: one window of frames, plus the acknowledgements for one.
const QUEUE_BYTES: usize = 512;
/// Maximum bytes per read or write on the port.
const CHUNK_BYTES: usize = 64;
/// Maximum wait for a mount's final output. The slowest supported line drains a full queue in this time.
const LINGER: Duration = Duration::from_millis(600);
/// Poll interval during that wait.
const LINGER_STEP: Duration = Duration::from_millis(10);

/// Adapts the two halves of an async serial port for a [`Link`]. It transfers data only inside
/// [`Kit::run_mount_async`].
///
/// No port operation is dropped while the mount runs, so the operations need not be cancel-safe.
pub struct AsyncPort<R, W> {
    /// `None` during a run, and after a run that was dropped.
    halves: Option<(R, W)>,
    /// An error that the link has not counted yet.
    error: Option<ErrorKind>,
    /// A write or flush is in progress on the real port.
    is_sending: bool,
    incoming: Deque<u8, QUEUE_BYTES>,
    outgoing: Deque<u8, QUEUE_BYTES>,
}

impl<R: Read, W: Write> AsyncPort<R, W> {
    /// Takes the receive and transmit halves, as returned by a UART's `split`.
    pub const fn new(receiver: R, sender: W) -> Self {
        Self {
            halves: Some((receiver, sender)),
            error: None,
            is_sending: false,
            incoming: Deque::new(),
            outgoing: Deque::new(),
        }
    }
}

/// Returns the number of bytes dequeued.
fn dequeue(queue: &mut Deque<u8, QUEUE_BYTES>, bytes: &mut [u8]) -> usize {
    bytes
        .iter_mut()
        .map_while(|byte| queue.pop_front().map(|next| *byte = next))
        .count()
}

/// Returns the number of bytes enqueued.
fn enqueue(queue: &mut Deque<u8, QUEUE_BYTES>, bytes: &[u8]) -> usize {
    bytes
        .iter()
        .take_while(|&&byte| queue.push_back(byte).is_ok())
        .count()
}

impl<R, W> ErrorType for AsyncPort<R, W> {
    type Error = ErrorKind;
}

impl<R, W> ReadReady for AsyncPort<R, W> {
    fn read_ready(&mut self) -> Result<bool, ErrorKind> {
        Ok(!self.incoming.is_empty() || self.error.is_some())
    }
}

/// Reads and writes cannot block, so they fail unless the port is ready.
impl<R, W> embedded_io::Read for AsyncPort<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        match dequeue(&mut self.incoming, bytes) {
            0 if !bytes.is_empty() => Err(self.error.take().unwrap_or(ErrorKind::Other)),
            length => Ok(length),
        }
    }
}

impl<R, W> WriteReady for AsyncPort<R, W> {
    fn write_ready(&mut self) -> Result<bool, ErrorKind> {
        Ok(!self.outgoing.is_full())
    }
}

impl<R, W> embedded_io::Write for AsyncPort<R, W> {
    fn write(&mut self, bytes: &[u8]) -> Result<usize, ErrorKind> {
        match enqueue(&mut self.outgoing, bytes) {
            0 if !bytes.is_empty() => Err(ErrorKind::Other),
            length => Ok(length),
        }
    }

    /// Does nothing: the send future flushes the real port whenever the queue drains.
    fn flush(&mut self) -> Result<(), ErrorKind> {
        Ok(())
    }
}

impl<C: Clock, D: AsyncDriver, B: Board, R: Read, W: Write>
    RunState<'_, '_, C, D, B, Link<'_, AsyncPort<R, W>>>
{
    fn port<T>(&self, work: impl FnOnce(&mut AsyncPort<R, W>) -> T) -> T {
        self.with(|kit| work(kit.network.port()))
    }

    async fn receive(&self, receiver: &mut R) -> Infallible {
        let mut bytes = [0; CHUNK_BYTES];
        let mut has_failed = false;
        loop {
            // Read only if a whole chunk fits, because `enqueue` would drop the excess.
            wait_until(|| self.port(|port| port.incoming.len() + CHUNK_BYTES <= QUEUE_BYTES)).await;
            let error = match receiver.read(&mut bytes).await {
                Ok(0) => ErrorKind::BrokenPipe,
                Ok(length) => {
                    self.port(|port| enqueue(&mut port.incoming, &bytes[..length.min(CHUNK_BYTES)]));
                    self.has_input.set(true);
                    has_failed = false;
                    continue;
                }
                Err(error) => embedded_io::Error::kind(&error),
            };

            self.port(|port| port.error = Some(error));
            // After repeated errors, retry only once per event loop iteration. A broken port that fails
            // immediately would otherwise keep the task spinning.
            if core::mem::replace(&mut has_failed, true) {
                wait_until(|| self.port(|port| port.error.is_none())).await;
            }
        }
    }

    async fn send(&self, sender: &mut W) -> Infallible {
        let mut bytes = [0; CHUNK_BYTES];
        loop {
            wait_until(|| self.port(|port| !port.outgoing.is_empty())).await;
            self.port(|port| port.is_sending = true);

            let mut sent = Ok(());
            // The link retransmits any bytes that an error loses.
            while let length @ 1.. = self.port(|port| dequeue(&mut port.outgoing, &mut bytes)) {
                sent = sent.and(write(sender, &bytes[..length]).await);
            }
            sent = sent.and(
                sender
                    .flush()
                    .await
                    .map_err(|error| embedded_io::Error::kind(&error)),
            );

            self.port(|port| {
                port.is_sending = false;
                port.error = port.error.or(sent.err());
            });
        }
    }
}

/// Like `write_all`, but returns an error instead of panicking if the port accepts 0 bytes.
async fn write(sender: &mut impl Write, mut bytes: &[u8]) -> Result<(), ErrorKind> {
    while !bytes.is_empty() {
        match sender
            .write(bytes)
            .await
            .map_err(|error| embedded_io::Error::kind(&error))?
        {
            0 => return Err(ErrorKind::WriteZero),
            length => bytes = bytes.get(length..).unwrap_or_default(),
        }
    }
    Ok(())
}

impl<C: Clock, D: AsyncDriver, B: Board, R: Read, W: Write>
    Kit<C, AsyncDisk<'_, D>, B, Link<'_, AsyncPort<R, W>>>
{
    /// [`run_mount`](Self::run_mount) for an async task. `sleep` and cancellation work as in
    /// [`run_elector_async`](Kit::run_elector_async).
    ///
    /// [Driving a node](crate::Kit#driving-a-node) compares the alternatives.
    ///
    /// # Errors
    /// If the disk or the clock has failed. Reset the machine.
    pub async fn run_mount_async<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<Unmounted, Error> {
        self.run_with_link(sleep, |kit| kit.poll_mount(mount)).await
    }

    /// Calls `poll` for each event loop iteration, and drives the disk and the port in between.
    pub(crate) async fn run_with_link(
        &mut self,
        mut sleep: impl AsyncFnMut(Duration),
        mut poll: impl FnMut(&mut Self) -> ControlFlow<Result<Unmounted, Error>, Duration>,
    ) -> Result<Unmounted, Error> {
        // The halves are missing after a run that was dropped. That has made the disk unusable too.
        let (mut receiver, mut sender) = self.network.port().halves.take().ok_or(Error::DiskLost)?;
        let shared = RunState::new(self);

        let turns = async {
            let how = loop {
                match shared.with(&mut poll) {
                    ControlFlow::Continue(time) => shared.wait_for_input(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome?,
                }
            };

            let end = shared.with(|kit| kit.now()) + LINGER;
            let port_until = |link: &mut Link<'_, AsyncPort<R, W>>, now: Instant| {
                let port = link.port();
                let sends = port.is_sending || !port.outgoing.is_empty();
                (sends && now < end).then(|| now + LINGER_STEP)
            };
            shared.drain_io(&mut sleep, port_until).await?;
            Ok(how)
        };

        let port = async {
            let mut input = pin!(shared.receive(&mut receiver));
            let mut output = pin!(shared.send(&mut sender));
            poll_fn(|context| {
                // This pattern cannot fail, because the future's output is `Infallible`.
                let Poll::Pending = output.as_mut().poll(context);
                input.as_mut().poll(context)
            })
            .await
        };

        let outcome = shared.drive(turns, port).await;
        let port = self.network.port();
        port.halves = Some((receiver, sender));
        port.is_sending = false;
        outcome
    }
}
