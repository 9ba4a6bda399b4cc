//! Buffers the requests of a streaming RPC while its handler is busy, as during a failover.
//!
//! h2 keeps each unread frame separately, and closes the connection if there are many small ones. So a
//! task moves them here as they arrive. The stream's window reopens only when the handler reads, which
//! throttles the client.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::Stream;
use h2::{FlowControl, RecvStream};
use tokio::task::AbortHandle;

use super::transport_error;
use crate::error::Result;
use crate::limits::{Account, Claim, Resource};

/// Frames are joined into chunks of about this size.
const CHUNK_BYTES: usize = 8 << 10;

#[derive(Default)]
struct Queue {
    chunks: VecDeque<(Vec<u8>, Claim)>,
    /// How the body has ended.
    end: Option<Result<()>>,
    reader: Option<Waker>,
}

impl Queue {
    fn push(&mut self, data: &[u8], account: &Arc<Account>) -> Result<()> {
        match self.chunks.back_mut() {
            Some((chunk, claim)) if chunk.len() + data.len() <= CHUNK_BYTES => {
                claim.grow(data.len())?;
                chunk.extend_from_slice(data);
            }
            _ => {
                let claim = account.claim(Resource::StreamBytes, data.len())?;
                self.chunks.push_back((data.to_vec(), claim));
            }
        }

        if let Some(waker) = self.reader.take() {
            waker.wake();
        }
        Ok(())
    }
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn receive(mut body: RecvStream, queue: &Mutex<Queue>, account: &Arc<Account>) -> Result<()> {
    while let Some(data) = body.data().await {
        lock(queue).push(&data.map_err(transport_error)?, account)?;
    }
    Ok(())
}

/// The body of a stream, in chunks.
pub(in crate::http) struct BufferedBody {
    queue: Arc<Mutex<Queue>>,
    window: FlowControl,
    receiver: AbortHandle,
}

impl BufferedBody {
    pub(in crate::http) fn new(mut body: RecvStream, account: Arc<Account>) -> Self {
        let queue: Arc<Mutex<Queue>> = Arc::default();
        let window = body.flow_control().clone();
        let shared = Arc::clone(&queue);
        let receive_all = async move {
            let end = receive(body, &shared, &account).await;
            let mut queue: MutexGuard<'_, Queue> = lock(&shared);
            queue.end = Some(end);
            if let Some(waker) = queue.reader.take() {
                waker.wake();
            }
        };

        Self {
            queue,
            window,
            receiver: tokio::spawn(receive_all).abort_handle(),
        }
    }
}

impl Stream for BufferedBody {
    type Item = Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let mut queue: MutexGuard<'_, Queue> = lock(&this.queue);
        if let Some((chunk, _claim)) = queue.chunks.pop_front() {
            // This fails only if the stream has ended.
            let _ = this.window.release_capacity(chunk.len());
            return Poll::Ready(Some(Ok(chunk.into())));
        } else if let Some(end) = &mut queue.end {
            return Poll::Ready(std::mem::replace(end, Ok(())).err().map(Err));
        }

        queue.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for BufferedBody {
    fn drop(&mut self) {
        self.receiver.abort();
    }
}
