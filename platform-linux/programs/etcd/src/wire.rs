//! Message encoding, as protobuf for gRPC or as JSON, and backpressure for streamed responses. It lets
//! the handlers in `api` ignore which transport a client uses.
//!
//! Each response gets its own buffer, so that it counts against a memory limit until it is sent.

use std::future::poll_fn;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use memmap2::{Advice, MmapMut};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::unconstrained;

use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Resource};
use crate::proto::json::{Field, Message};

/// A stream blocks while this many bytes are unsent. A larger message is queued by itself. Watch events
/// have a separate window of this size, so that they never block the responses to requests.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// The bookkeeping overhead that is charged per message.
const OVERHEAD_BYTES: usize = 256;

/// Messages from this size use huge pages, because page faults would cost more than the encoding.
const HUGE_BYTES_MIN: usize = 4 << 20;

/// The address space that a large message reserves at least while it grows.
const HUGE_GROWTH_BYTES: usize = 64 << 20;

/// gRPC's message prefix: a compression flag, and a 32-bit length.
pub(crate) const GRPC_PREFIX_BYTES: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wire {
    Grpc,
    Json,
}

/// A request that is not decoded yet.
pub(crate) enum Incoming {
    Protobuf(Bytes),
    Json(serde_json::Value),
}

pub(crate) type Inbound = BoxStream<'static, Result<Incoming>>;

impl Incoming {
    pub(crate) fn decode<M: Message>(self) -> Result<M> {
        match self {
            Self::Protobuf(bytes) => M::decode(bytes).map_err(|error| Error::Malformed(error.to_string())),
            Self::Json(value) => M::read(value, &[]).map_err(Error::Invalid),
        }
    }
}

/// Reads the single request of a server-streaming RPC.
pub(crate) async fn single_request<M: Message>(mut requests: Inbound) -> Result<M> {
    let none = Error::Unimplemented("this call takes exactly one request");
    requests.next().await.unwrap_or(Err(none))?.decode()
}

/// The bytes of a response.
pub(crate) enum Encoded {
    Heap(Vec<u8>),
    /// The mapping, and its used length. The rest is untouched, and takes no memory.
    HugePages(MmapMut, usize),
}

impl Deref for Encoded {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Heap(bytes) => bytes,
            Self::HugePages(bytes, length) => &bytes[..*length],
        }
    }
}

/// Encodes one gRPC message from parts. In protobuf, concatenated messages merge their fields.
pub(crate) struct GrpcWriter(Encoded);

impl GrpcWriter {
    pub(crate) fn new() -> Self {
        Self::starting_with(&[0; GRPC_PREFIX_BYTES], 0)
    }

    fn starting_with(start: &[u8], spare_bytes: usize) -> Self {
        let capacity = start.len() + spare_bytes;
        if capacity >= HUGE_BYTES_MIN
            && let Ok(mut bytes) = MmapMut::map_anon(capacity)
        {
            // Small pages work too.
            let _ = bytes.advise(Advice::HugePage);
            bytes[..start.len()].copy_from_slice(start);
            return Self(Encoded::HugePages(bytes, start.len()));
        }

        let mut bytes: Vec<u8> = Vec::with_capacity(capacity.min(HUGE_BYTES_MIN));
        bytes.extend_from_slice(start);
        Self(Encoded::Heap(bytes))
    }

    pub(crate) fn append(&mut self, part: &impl Message) {
        let end = self.0.len() + part.encoded_len();
        let must_move = match &self.0 {
            // Move only when crossing the limit. A longer heap buffer means that mapping has failed.
            Encoded::Heap(bytes) => bytes.len() < HUGE_BYTES_MIN && end >= HUGE_BYTES_MIN,
            Encoded::HugePages(bytes, _) => end > bytes.len(),
        };
        if must_move {
            *self = Self::starting_with(&self.0, end.max(HUGE_GROWTH_BYTES));
        }

        self.write(part);
    }

    fn write(&mut self, part: &impl Message) {
        match &mut self.0 {
            Encoded::Heap(bytes) => part.encode(bytes),
            Encoded::HugePages(bytes, length) => {
                let capacity = bytes.len();
                let mut spare = &mut bytes[*length..];
                part.encode(&mut spare).map(|()| *length = capacity - spare.len())
            }
        }
        .expect("the length was measured");
    }

    pub(crate) fn finish(mut self) -> Encoded {
        let length = (self.0.len() - GRPC_PREFIX_BYTES) as u32;
        let bytes: &mut [u8] = match &mut self.0 {
            Encoded::Heap(bytes) => {
                // The quota is charged by length, so keep no spare capacity.
                bytes.shrink_to_fit();
                bytes
            }
            Encoded::HugePages(bytes, _) => bytes,
        };
        bytes[1..GRPC_PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        self.0
    }
}

impl Wire {
    /// Each message gets its own buffer, so that it can be charged to a quota until it is sent.
    pub(crate) fn encode(self, message: &impl Message) -> Encoded {
        match self {
            Self::Grpc => {
                let mut writer = GrpcWriter::starting_with(&[0; GRPC_PREFIX_BYTES], message.encoded_len());
                writer.write(message);
                writer.finish()
            }
            Self::Json => {
                let mut text = String::new();
                message.write(&mut text, &[]);
                // The quota is charged by length, so keep no spare capacity.
                text.shrink_to_fit();
                Encoded::Heap(text.into_bytes())
            }
        }
    }
}

/// Ties a guard, such as a quota claim, to a buffer. It is released when the bytes are sent or dropped.
pub(crate) fn with_guard(bytes: Encoded, held: impl Send + 'static) -> Bytes {
    struct Holding<T>(Encoded, #[allow(dead_code)] T);
    impl<T> AsRef<[u8]> for Holding<T> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Holding(bytes, held))
}

/// The unsent watch events of one stream.
#[derive(Default)]
struct EventWindow {
    bytes: AtomicUsize,
    reopened: Notify,
}

/// One response's part of an `EventWindow`.
struct UnsentEvents {
    window: Arc<EventWindow>,
    bytes: usize,
}

impl Drop for UnsentEvents {
    fn drop(&mut self) {
        if self.window.bytes.fetch_sub(self.bytes, Ordering::Relaxed) >= UNSENT_BYTES_MAX {
            self.window.reopened.notify_one();
        }
    }
}

/// The bounded response queue of one streaming RPC.
pub(crate) struct Outbox {
    wire: Wire,
    account: Arc<Account>,
    window: Arc<Semaphore>,
    events: Arc<EventWindow>,
    queue: mpsc::UnboundedSender<Result<Bytes>>,
}

impl Outbox {
    pub(crate) fn new(
        wire: Wire,
        account: Arc<Account>,
        queue: mpsc::UnboundedSender<Result<Bytes>>,
    ) -> Self {
        let window = Arc::new(Semaphore::new(UNSENT_BYTES_MAX));
        Self {
            wire,
            account,
            window,
            events: Arc::default(),
            queue,
        }
    }

    /// Waits while the client is slow, or memory is short.
    pub(crate) async fn send(&self, response: impl Message) -> Result<()> {
        let cost = response.encoded_len() + OVERHEAD_BYTES;
        let permit = self.acquire_window(cost).await;
        let claim = self.account.reserve(Resource::ResponseBytes, cost).await;
        self.enqueue(response, claim, permit)
    }

    /// Like `send`. Returns how long it has waited.
    pub(crate) async fn send_timed(&self, response: impl Message) -> Result<Duration> {
        // Without `unconstrained`, tokio's forced yields would be mistaken for a slow client.
        let mut send = pin!(unconstrained(self.send(response)));
        let mut blocked_at = None::<Instant>;
        poll_fn(|context| {
            let sent = send.as_mut().poll(context);
            blocked_at = blocked_at.or_else(|| sent.is_pending().then(Instant::now));
            sent
        })
        .await?;
        Ok(blocked_at.map_or(Duration::ZERO, |at| at.elapsed()))
    }

    /// Whether another batch of events may be queued.
    pub(crate) fn accepts_events(&self) -> bool {
        self.events.bytes.load(Ordering::Relaxed) < UNSENT_BYTES_MAX
    }

    /// Waits until `accepts_events`.
    pub(crate) async fn event_window(&self) {
        while !self.accepts_events() {
            self.events.reopened.notified().await;
        }
    }

    /// Never waits: the caller checks `accepts_events` before it reads a batch. The events already hold a
    /// claim, and waiting for more memory while holding it could deadlock.
    pub(crate) fn send_events(&self, response: impl Message) -> Result<()> {
        let window = Arc::clone(&self.events);
        let bytes = response.encoded_len() + OVERHEAD_BYTES;
        window.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.enqueue(
            response,
            self.account.open(Resource::EventBytes),
            UnsentEvents { window, bytes },
        )
    }

    async fn acquire_window(&self, cost: usize) -> Option<OwnedSemaphorePermit> {
        // A message larger than the window takes all of it, because it could never get more.
        let permits = cost.min(UNSENT_BYTES_MAX) as u32;
        Arc::clone(&self.window).acquire_many_owned(permits).await.ok()
    }

    fn enqueue(&self, response: impl Message, mut claim: Claim, permit: impl Send + 'static) -> Result<()> {
        let bytes = match self.wire {
            Wire::Grpc => self.wire.encode(&response),
            // As in etcd, each message of a JSON stream is wrapped in a "result" object, on its own line.
            Wire::Json => {
                Encoded::Heap([&b"{\"result\":"[..], &self.wire.encode(&response), b"}\n"].concat())
            }
        };

        claim.overdraw((bytes.len() + OVERHEAD_BYTES).saturating_sub(claim.amount()));
        self.queue
            .send(Ok(with_guard(bytes, (claim.into_unsent(), permit))))
            .map_err(|_| Error::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::proto::{KeyValue, RangeResponse};

    #[test]
    fn incremental_encoding_matches_one_shot_encoding() {
        let response = |count: usize| RangeResponse {
            kvs: vec![
                KeyValue {
                    value: vec![7; 3 << 20].into(),
                    ..KeyValue::default()
                };
                count
            ],
            ..RangeResponse::default()
        };
        for count in [0, 1, 2, 24] {
            let mut writer = GrpcWriter::new();
            for _ in 0..count {
                writer.append(&response(1));
            }
            let whole = response(count).encode_to_vec();
            let expected = [&[0][..], &(whole.len() as u32).to_be_bytes(), &whole].concat();
            assert!(*writer.finish() == expected && *Wire::Grpc.encode(&response(count)) == expected);
        }
    }
}
