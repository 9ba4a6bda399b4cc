//! The serial link on a port of `embedded-io-async`.

use core::convert::Infallible;
use core::future::poll_fn;
use core::ops::ControlFlow;
use core::pin::pin;
use core::task::Poll;

use embedded_io::{ErrorKind, ErrorType, ReadReady, WriteReady};
use embedded_io_async::{Read, Write};
use heapless::Deque;
use ostrakon_core::{Duration, Instant, Memory, Mount, Service, Unmounted};

use super::{AsyncDisk, AsyncDriver, Shared, until};
use crate::link::Link;
use crate::{Board, Clock, Error, Kit};

/// The bytes of each queue: a window of frames, and the answers to one.
const QUEUE_BYTES: usize = 512;
/// The most bytes of one call of the port.
const CALL_BYTES: usize = 64;
/// The longest wait for the last output of a mount. The slowest line empties the queue in it.
const LINGER: Duration = Duration::from_millis(600);
/// How often that wait looks at the port.
const LINGER_STEP: Duration = Duration::from_millis(10);

/// The port of a [`Link`] from the two halves of an async port. It moves bytes only within
/// [`Kit::run_mount_async`].
///
/// No call of the port is dropped while the mount runs, so the calls need not be safe to cancel.
pub struct AsyncPort<R, W> {
    /// `None` during a run, and after a run that was dropped.
    halves: Option<(R, W)>,
    /// An error that the link has not counted yet.
    error: Option<ErrorKind>,
    /// The port has bytes that it has not flushed.
    is_sending: bool,
    incoming: Deque<u8, QUEUE_BYTES>,
    outgoing: Deque<u8, QUEUE_BYTES>,
}

impl<R: Read, W: Write> AsyncPort<R, W> {
    /// Takes the halves that `split` of a UART gives.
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

/// Moves bytes out of a queue. Returns their number.
fn take(queue: &mut Deque<u8, QUEUE_BYTES>, bytes: &mut [u8]) -> usize {
    bytes
        .iter_mut()
        .map_while(|byte| queue.pop_front().map(|next| *byte = next))
        .count()
}

/// Moves bytes into a queue. Returns their number.
fn give(queue: &mut Deque<u8, QUEUE_BYTES>, bytes: &[u8]) -> usize {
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

/// A read or a write that is not ready fails, because it cannot wait.
impl<R, W> embedded_io::Read for AsyncPort<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ErrorKind> {
        match take(&mut self.incoming, bytes) {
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
        match give(&mut self.outgoing, bytes) {
            0 if !bytes.is_empty() => Err(ErrorKind::Other),
            length => Ok(length),
        }
    }

    /// The run flushes the port whenever the queue is empty.
    fn flush(&mut self) -> Result<(), ErrorKind> {
        Ok(())
    }
}

impl<C: Clock, D: AsyncDriver, B: Board, R: Read, W: Write>
    Shared<'_, '_, C, D, B, Link<'_, AsyncPort<R, W>>>
{
    fn port<T>(&self, work: impl FnOnce(&mut AsyncPort<R, W>) -> T) -> T {
        self.with(|kit| work(kit.network.port()))
    }

    async fn receive(&self, receiver: &mut R) -> Infallible {
        let (mut bytes, mut has_failed) = ([0; CALL_BYTES], false);
        loop {
            until(|| self.port(|port| (port.incoming.len() + CALL_BYTES <= QUEUE_BYTES).then_some(()))).await;
            let error = match receiver.read(&mut bytes).await {
                Ok(0) => ErrorKind::BrokenPipe,
                Ok(length) => {
                    self.port(|port| give(&mut port.incoming, &bytes[..length.min(CALL_BYTES)]));
                    self.has_news.set(true);
                    has_failed = false;
                    continue;
                }
                Err(error) => embedded_io::Error::kind(&error),
            };
            self.port(|port| port.error = Some(error));
            // A port that fails at once and for good gets one try in each turn, so the task sleeps.
            if core::mem::replace(&mut has_failed, true) {
                until(|| self.port(|port| port.error.is_none().then_some(()))).await;
            }
        }
    }

    async fn send(&self, sender: &mut W) -> Infallible {
        let mut bytes = [0; CALL_BYTES];
        loop {
            until(|| self.port(|port| (!port.outgoing.is_empty()).then(|| port.is_sending = true))).await;
            let mut sent = Ok(());
            // The link repeats the bytes that an error loses.
            while let length @ 1.. = self.port(|port| take(&mut port.outgoing, &mut bytes)) {
                sent = sent.and(write(sender, &bytes[..length]).await);
            }
            sent = sent.and(
                sender
                    .flush()
                    .await
                    .map_err(|error| embedded_io::Error::kind(&error)),
            );
            self.port(|port| (port.is_sending, port.error) = (false, port.error.or(sent.err())));
        }
    }
}

/// Like `write_all`, which panics if a port takes nothing.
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
    /// [`run_mount`](Self::run_mount) for an async task. `sleep` and a drop of this future work as in
    /// [`run_elector_async`](Kit::run_elector_async).
    ///
    /// # Errors
    /// If the disk or the clock is lost. Reset the machine then.
    pub async fn run_mount_async<M: Memory, S: Service>(
        &mut self,
        mount: &mut Mount<M, S>,
        sleep: impl AsyncFnMut(Duration),
    ) -> Result<Unmounted, Error> {
        self.run_with_link(sleep, |kit| kit.poll_mount(mount)).await
    }

    /// Calls `poll` for each turn, and serves the disk and the port in between.
    pub(crate) async fn run_with_link(
        &mut self,
        mut sleep: impl AsyncFnMut(Duration),
        mut poll: impl FnMut(&mut Self) -> ControlFlow<Result<Unmounted, Error>, Duration>,
    ) -> Result<Unmounted, Error> {
        let (mut receiver, mut sender) = self.network.port().halves.take().ok_or(Error::DiskLost)?;
        let shared = Shared::new(self);
        let turns = async {
            let how = loop {
                match shared.with(&mut poll) {
                    ControlFlow::Continue(time) => shared.rest(sleep(time)).await,
                    ControlFlow::Break(outcome) => break outcome?,
                }
            };
            let end = shared.with(|kit| kit.now()) + LINGER;
            let port_until = |link: &mut Link<'_, AsyncPort<R, W>>, now: Instant| {
                let port = link.port();
                let sends = port.is_sending || !port.outgoing.is_empty();
                (sends && now < end).then(|| now + LINGER_STEP)
            };
            shared.wind_up(&mut sleep, port_until).await?;
            Ok(how)
        };
        let port = async {
            let (mut input, mut output) = (
                pin!(shared.receive(&mut receiver)),
                pin!(shared.send(&mut sender)),
            );
            poll_fn(|context| {
                let Poll::Pending = output.as_mut().poll(context);
                input.as_mut().poll(context)
            })
            .await
        };
        let outcome = shared.drive(turns, port).await;
        let port = self.network.port();
        (port.halves, port.is_sending) = (Some((receiver, sender)), false);
        outcome
    }
}
