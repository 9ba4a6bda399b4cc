//! etcd's `Watch` service: the protocol of one stream, which multiplexes many watches.
//!
//! Events come from a `Subscription`. They are delivered in rounds up to the *horizon*, the newest
//! revision that the gateway has completely received. Clients resume from the revision in a progress
//! notification, so one is sent only when its watches are exactly at the horizon.
//!
//! A round pauses while the client is slow. Requests are handled meanwhile, so they do not wait for its end.
//!
//! New watches and progress requests first fetch the leader's revision. A progress request gets no response
//! while one of the stream's watches starts in the future, because a client that resumed from it would
//! repeat events.
//!
//! A round pauses while 256 KiB of events are unsent. Responses to requests have their own window, so
//! creations and cancellations continue, except between the fragments of one response. After a pause, each
//! response merges whole revisions, up to 1 MiB. A stream's lagging watches share the size of one batch,
//! with at least 16 KiB each, which keeps a round short.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::time::{Instant, MissedTickBehavior};

use super::Caller;
use super::access::{self, AuthContext};
use super::pipeline::{Pipeline, Requests, STALL_TIME};
use super::standing::Standing;
use crate::auth::{RequiredPermission, Right};
use crate::error::{AuthError, Error, Result};
use crate::proto::{Event, Filter, WatchCreate, WatchRequest, WatchResponse};
use crate::store::{NO_END, Span};
use crate::watch::{Announcement, BatchSize, Pacer, Selection, Subscription, WatchId};
use crate::wire::{Inbound, Outbox};

/// The watch id in a rejection, and in a progress notification for the whole stream.
const NO_ID: WatchId = -1;

/// As in etcd, the revisions from before a watch was created are batched into large responses.
const BACKLOG: BatchSize = BatchSize {
    bytes: 16 << 20,
    ..BatchSize::DEFAULT
};

/// How often a stream with a truncated range bound checks whether the key length limit has changed.
const KEY_LIMIT_INTERVAL: Duration = Duration::from_secs(1);

/// Only a fragment with a single event may exceed this.
const FRAGMENT_BYTES_MAX: usize = 1 << 20;

/// A lagging watch gets several revisions per response, up to this size.
const MERGED_BYTES_MAX: usize = 1 << 20;

/// How many pipelined requests are read together. The watches that they create share one store request.
const REQUESTS_AT_ONCE: usize = 512;

/// The store's state and the client's permissions, as of some time after a batch of requests arrived.
struct Baseline {
    context: AuthContext,
    revision: u64,
    /// The compaction revision.
    oldest: u64,
}

/// One batch for each watch that is behind. All stop at the same horizon, because a client that resumes
/// from a progress notification would otherwise get later events twice.
struct Round {
    horizon: u64,
    unserved: std::vec::IntoIter<WatchId>,
    /// The round has had to wait for the client at least once.
    has_paused: bool,
}

/// The revisions that the oldest and the newest open progress request must cover.
#[derive(Clone, Copy)]
struct OwedProgress {
    oldest: u64,
    newest: u64,
}

impl OwedProgress {
    const fn at(revision: u64) -> Self {
        Self {
            oldest: revision,
            newest: revision,
        }
    }
}

struct Watch {
    /// Checked again whenever users, roles or authentication change.
    need: RequiredPermission,
    /// The first revision that the client has asked for.
    from: u64,
    /// The compaction revision when the watch was created. Events at it have no `prev_kv`.
    oldest: u64,
    /// The store's revision when the watch was created. `None` once the watch has caught up to it.
    backlog_through: Option<u64>,
    selection: Selection,
    /// The client accepts a response that is split into fragments.
    fragments: bool,
    /// The client has asked for a periodic progress notification while the watch is quiet.
    wants_progress: bool,
    /// No event was sent in the current progress interval.
    is_quiet: bool,
}

struct Stream<'a> {
    caller: &'a Caller,
    outbox: &'a Outbox,
    subscription: Subscription,
    /// Reports changes to the client's permissions.
    standing: Standing<'a>,
    /// The client has not half-closed, and so may create more watches.
    has_requests: bool,
    watches: BTreeMap<WatchId, Watch>,
    next_id: WatchId,
    /// A progress notification waits until all watches have caught up. Later requests do not postpone it.
    owed_progress: Option<OwedProgress>,
    /// The round that waits for the client to read.
    paused: Option<Round>,
    /// The current round or the previous one has paused. Responses then merge several revisions.
    is_lagging: bool,
    /// A revision that the next round must reach.
    next_horizon: Option<u64>,
    /// Shared by the creations in the current batch of requests. An error refuses them.
    baseline: Option<Result<Baseline, AuthError>>,
    /// How long responses have waited since `baseline` was read.
    stalled: Duration,
    /// The key length limit, if a watch's range bound was truncated to it.
    shortened_to: Option<usize>,
    /// Yields to other tasks during a long delivery.
    pacer: Pacer,
}

/// Keeps delivering after the client half-closes, until the stream is dropped.
pub(crate) async fn watch(caller: &Caller, requests: Inbound, outbox: &Outbox) -> Result<()> {
    let interval = caller.gateway.settings.watch_progress_notify_interval;
    let mut ticks = tokio::time::interval_at(Instant::now() + interval, interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut stream = Stream {
        caller,
        outbox,
        subscription: caller.subscribe(),
        standing: Standing::new(caller),
        has_requests: true,
        watches: BTreeMap::new(),
        next_id: 0,
        owed_progress: None,
        paused: None,
        is_lagging: false,
        next_horizon: None,
        baseline: None,
        stalled: Duration::ZERO,
        shortened_to: None,
        pacer: Pacer::default(),
    };
    let mut requests = Pipeline::new(requests, &caller.account);
    let mut changes = caller.gateway.registry.changes();

    loop {
        // The empty arms only wake the stream. `deliver` checks for events, permissions and the key limit.
        tokio::select! {
            batch = requests.next(REQUESTS_AT_ONCE), if stream.has_requests => match batch? {
                // Boxed, so that an idle stream stays small.
                Some(batch) => Box::pin(stream.handle_requests(batch)).await?,
                None => stream.has_requests = false,
            },
            () = stream.wait_for_delivery() => {}
            _ = changes.changed() => {}
            _ = ticks.tick(), if stream.paused.is_none() => stream.notify_idle_watches().await?,
            () = async { tokio::time::sleep(KEY_LIMIT_INTERVAL).await }, if stream.shortened_to.is_some() => {}
        }
        stream.deliver().await?;
    }
}

impl Stream<'_> {
    fn response(&self, watch_id: WatchId, revision: u64) -> WatchResponse {
        WatchResponse {
            header: self.caller.header(revision),
            watch_id,
            ..WatchResponse::default()
        }
    }

    /// The revision for a refusal or a cancellation. A later creation must not report an older one.
    fn current_revision(&self) -> u64 {
        match &self.baseline {
            Some(Ok(baseline)) => baseline.revision,
            _ => self.caller.store().known_revision(),
        }
    }

    /// Sends the response to a request. After a long wait for the client, the baseline is too old to share.
    async fn respond(&mut self, response: WatchResponse) -> Result<()> {
        self.stalled += self.outbox.send_timed(response).await?;
        if self.stalled >= STALL_TIME {
            self.baseline = None;
        }
        Ok(())
    }

    async fn handle_requests(&mut self, requests: Requests<WatchRequest>) -> Result<()> {
        let Requests {
            messages,
            memory: _memory,
        } = requests;
        for request in messages {
            self.handle_request(request).await?;
        }
        self.baseline = None;
        Ok(())
    }

    /// The inner error refuses the watch, and the outer one ends the stream.
    async fn read_baseline(&self) -> Result<Result<Baseline, AuthError>> {
        let read = access::permitted(self.caller, |context| async move {
            let (revision, usage) = context.caller.store().usage(context.caller.requester()).await?;
            context.registry.note_current_at(revision);
            Ok(Baseline {
                context,
                revision,
                oldest: usage.oldest,
            })
        });
        match read.await {
            Err(Error::Auth(refusal)) => Ok(Err(refusal)),
            read => read.map(Ok),
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<()> {
        if let Some(create) = request.create_request {
            self.create(create).await?;
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id, 0).await?;
        } else if request.progress_request.is_some() && !self.watches.is_empty() {
            // The notification must cover every write acknowledged so far, through any gateway.
            let (revision, _) = self.caller.store().usage(&self.caller.account).await?;
            self.owed_progress
                .get_or_insert(OwedProgress::at(revision))
                .newest = revision;
            self.next_horizon = Some(revision);
            self.baseline = None;
            self.deliver().await?;
        }
        Ok(())
    }

    async fn refuse(&mut self, cancel_reason: String) -> Result<()> {
        let response = self.response(NO_ID, self.current_revision());
        self.respond(WatchResponse {
            created: true,
            canceled: true,
            cancel_reason,
            ..response
        })
        .await
    }

    async fn create(&mut self, mut request: WatchCreate) -> Result<()> {
        let baseline = match &self.baseline {
            Some(shared) => shared,
            None => {
                // Watches that resume together can share one scan of the history, if it waits for them.
                // The announcement tells the change feed that a watch with a past start revision is coming.
                let _announcement: Option<Announcement> = if request.start_revision > 0 {
                    Some(self.subscription.announce())
                } else {
                    None
                };
                self.stalled = Duration::ZERO;
                self.baseline.insert(self.read_baseline().await?)
            }
        };

        // An empty key stands for the lowest key.
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        let need = &Right::Read.on(&request.key, &request.range_end);
        let permitted = match baseline {
            Ok(baseline) => baseline.context.rights().demand(need).map(|()| baseline),
            Err(refusal) => Err(*refusal),
        };
        let &Baseline { revision, oldest, .. } = match permitted {
            Err(refusal) => return self.refuse(denial(&refusal.into())).await,
            Ok(baseline) => baseline,
        };

        let (id, from) = match self.add(request, revision, oldest) {
            Ok(added) => added,
            Err(reason) => return self.refuse(reason).await,
        };
        self.respond(WatchResponse {
            created: true,
            ..self.response(id, revision)
        })
        .await?;

        // Check compaction here, because the event cache may still hold compacted revisions.
        if from < oldest {
            return self.cancel(id, oldest).await;
        } else if from <= revision || self.owed_progress.is_some() {
            // A pending progress notification must not report a revision from before this watch was created.
            self.owed_progress = self.owed_progress.and(Some(OwedProgress::at(revision)));
            self.next_horizon = Some(revision);
        }
        Ok(())
    }

    /// Returns the id and the first revision, or etcd's reason to refuse the watch.
    fn add(&mut self, request: WatchCreate, revision: u64, oldest: u64) -> Result<(WatchId, u64), String> {
        let reason = |error: Error| error.status().message().to_owned();
        let key = request.key;
        // Copies, which do not keep the whole request buffer alive.
        let need = Right::Read.on(
            &Bytes::copy_from_slice(&key),
            &Bytes::copy_from_slice(&request.range_end),
        );

        // A start revision of 0 means the next one, and an id of 0 lets the gateway choose.
        let from = match u64::try_from(request.start_revision) {
            Ok(0) => revision + 1,
            Ok(from) => from,
            Err(_) => return Err(reason(Error::Compacted(0))),
        };
        if !request.range_end.is_empty() && request.range_end != NO_END && key >= request.range_end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        let id = match request.watch_id {
            0 => self.unused_id(),
            id if self.watches.contains_key(&id) => {
                return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
            }
            id => id,
        };

        let key_bytes = self.caller.key_bytes();
        if key.len().max(request.range_end.len()) > key_bytes {
            self.shortened_to.get_or_insert(key_bytes);
        }
        let span = Span::new(key, request.range_end, key_bytes);
        let lacks = |filter: Filter| -> bool { !request.filters.contains(&filter.into()) };
        let selection = Selection {
            puts: lacks(Filter::NoPut),
            deletions: lacks(Filter::NoDelete),
            previous: request.prev_kv,
        };

        self.subscription
            .add(id, &span, from, selection, revision)
            .map_err(reason)?;
        let watch = Watch {
            need,
            from,
            oldest,
            backlog_through: (from <= revision).then_some(revision),
            selection,
            fragments: request.fragment,
            wants_progress: request.progress_notify,
            is_quiet: true,
        };
        self.watches.insert(id, watch);
        Ok((id, from))
    }

    fn unused_id(&mut self) -> WatchId {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// `oldest` is 0, unless the watch needs a revision that was compacted.
    async fn cancel(&mut self, id: WatchId, oldest: u64) -> Result<()> {
        self.cancel_because(id, oldest, String::new()).await
    }

    async fn cancel_because(&mut self, id: WatchId, oldest: u64, cancel_reason: String) -> Result<()> {
        if self.watches.remove(&id).is_none() {
            return Ok(());
        }

        self.subscription.remove(id);
        if self.watches.is_empty() {
            // The feed may have stopped, and would then reach no horizon.
            self.paused = None;
            self.next_horizon = None;
            self.owed_progress = None;
        }

        let response = self.response(id, self.current_revision());
        self.respond(WatchResponse {
            canceled: true,
            compact_revision: oldest as i64,
            cancel_reason,
            ..response
        })
        .await
    }

    /// Cancels the watches that a change of users, roles or authentication has denied. The stream ends too if
    /// it is of no further use, because some clients overlook a cancellation, and keep trusting their cache.
    async fn cancel_denied(&mut self, context: Result<AuthContext>) -> Result<()> {
        let verdict = |watch: &Watch| -> Result<()> {
            let context = context.as_ref().map_err(Error::clone)?;
            Ok(context.rights().demand(&watch.need)?)
        };
        let denied: Vec<(WatchId, Error)> = self
            .watches
            .iter()
            .filter_map(|(&id, watch)| Some((id, verdict(watch).err()?)))
            .collect();

        for (id, error) in &denied {
            self.cancel_because(*id, 0, denial(error)).await?;
        }

        let is_identified = context.is_ok_and(|context| context.rights().demand_authenticated().is_ok());
        match denied.into_iter().next() {
            Some((_, error)) if !is_identified || (self.watches.is_empty() && !self.has_requests) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Fails if an upgrade has raised the key length limit, because a truncated bound would then miss
    /// long keys. The client resumes on a new stream.
    async fn horizon(&self) -> Result<u64> {
        if let Some(limit) = self.shortened_to
            && self.caller.store().link.layout_for(limit + 1).await.key_bytes() != limit
        {
            return Err(Error::Unavailable(
                "the store was upgraded: resume the watch".to_owned(),
            ));
        }
        Ok(self.subscription.horizon())
    }

    /// Resolves when `deliver` can make progress.
    async fn wait_for_delivery(&self) {
        if self.paused.is_some() {
            self.outbox.event_window().await;
        } else if self.next_horizon.is_none() {
            self.subscription.wait_for_events().await;
        }
    }

    async fn begin_round(&mut self) -> Result<Round> {
        if let Some(revision) = self.next_horizon.take() {
            self.subscription.reach(revision).await;
        }

        let horizon = self.horizon().await?;
        let behind = self.subscription.behind(horizon);
        // A revoked client must get nothing that was written afterwards, so update the users first.
        if !behind.is_empty() {
            self.standing.catch_up(horizon).await?;
        }

        Ok(Round {
            horizon,
            unserved: behind.into_iter(),
            has_paused: false,
        })
    }

    /// Continues the paused round, or begins one.
    async fn deliver(&mut self) -> Result<()> {
        let mut round = match self.paused.take() {
            Some(round) => round,
            None => self.begin_round().await?,
        };
        if let Some(context) = self.standing.recheck() {
            Box::pin(self.cancel_denied(context)).await?;
        }

        let horizon = round.horizon;
        while self.outbox.accepts_events()
            && let Some(id) = round.unserved.next()
        {
            match self.deliver_batch(id, horizon).await {
                Err(Error::Compacted(oldest)) => self.cancel(id, oldest).await?,
                delivered => delivered?,
            }
        }

        // The outbox is full, so the round resumes when the client has read more.
        if round.unserved.len() > 0 && !self.watches.is_empty() {
            round.has_paused = true;
            self.is_lagging = true;
            self.paused = Some(round);
            return Ok(());
        }

        self.is_lagging = round.has_paused;
        // The round is complete. One notification answers all progress requests that its horizon covers.
        if let Some(OwedProgress { oldest, newest }) = self.owed_progress
            && oldest <= horizon
            && self.subscription.is_caught_up(horizon)
        {
            self.owed_progress = (newest > horizon).then_some(OwedProgress::at(newest));
            // Skip it if a watch starts in the future: the client would rewind that watch to this revision.
            if self.watches.values().all(|watch| watch.from <= horizon + 1) {
                self.outbox.send(self.response(NO_ID, horizon)).await?;
            }
        }
        Ok(())
    }

    /// Sends one watch's next events, up to `horizon`.
    async fn deliver_batch(&mut self, id: WatchId, horizon: u64) -> Result<()> {
        // It may have been cancelled while the round was paused.
        let Some(watch) = self.watches.get_mut(&id) else {
            return Ok(());
        };

        let backlog_through = watch.backlog_through;
        let fragments = watch.fragments;
        let size = backlog_through.map_or(BatchSize::DEFAULT, |_| BACKLOG);
        let Some(mut batch) = self.subscription.read(id, horizon, size)? else {
            return Ok(());
        };
        self.pacer.count(1 + batch.events.len()).await;

        batch.events.retain(|event| watch.selection.includes(event));
        // The backlog ends with the batch that reaches the revision at which the watch was created.
        watch
            .backlog_through
            .take_if(|&mut revision| revision <= batch.through);
        // The values from before the compaction revision are compacted, so a client must not see them.
        for event in batch
            .events
            .iter_mut()
            .take_while(|event| event.revision() <= watch.oldest)
        {
            event.prev_kv = None;
        }
        watch.is_quiet &= batch.events.is_empty();

        // The backlog goes into one response. Later revisions get one each, unless the watch lags.
        let merges = self.is_lagging || batch.through < horizon;
        let mut events = batch.events.into_iter();
        while let rest @ [_, ..] = events.as_slice() {
            // `None` is below every revision, so this count is 0 without a backlog.
            let backlog = rest.partition_point(|event| Some(event.revision()) <= backlog_through);
            // Choose the next response's events, and the revision in its header. If only backlog is left,
            // the header can report the end of the whole batch.
            let (count, revision) = if backlog == rest.len() {
                (backlog, batch.through)
            } else if backlog > 0 {
                (backlog, rest[backlog - 1].revision())
            } else {
                // With a limit of 0 bytes, this takes exactly one revision.
                let count = whole_revisions(rest, if merges { MERGED_BYTES_MAX } else { 0 });
                (count, rest[count - 1].revision())
            };
            let empty = self.response(id, revision);
            send_events(self.outbox, &empty, events.by_ref().take(count), fragments).await?;
        }
        Ok(())
    }

    /// Ends a progress interval: notifies each watch that has asked for it, was quiet, and is caught up.
    async fn notify_idle_watches(&mut self) -> Result<()> {
        let horizon = self.horizon().await?;
        let mut quiet = Vec::new();
        for (&id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.wants_progress) {
            let is_caught_up = watch.from <= horizon + 1 && !self.subscription.is_behind(id, horizon);
            if watch.is_quiet && is_caught_up {
                quiet.push(id);
            }
            watch.is_quiet = true;
        }

        for id in quiet {
            self.outbox.send(self.response(id, horizon)).await?;
        }
        Ok(())
    }
}

/// The Go client matches this exact text to decide to log in again.
fn denial(error: &Error) -> String {
    let status = error.status();
    format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    )
}

/// The number of events in the first revision, and in as many further ones as fit into `bytes_max` with it.
fn whole_revisions(events: &[Event], bytes_max: usize) -> usize {
    let mut count: usize = 0;
    let mut bytes: usize = 0;
    for revision in events.chunk_by(|one, next| one.revision() == next.revision()) {
        bytes += revision.iter().map(Event::bytes).sum::<usize>();
        if count > 0 && bytes > bytes_max {
            break;
        }
        count += revision.len();
    }
    count
}

/// Queues the events as one response, or as its fragments. Requests wait for the last fragment, because
/// etcd's Go client discards the earlier ones if another response comes between them.
async fn send_events(
    outbox: &Outbox,
    empty: &WatchResponse,
    events: impl Iterator<Item = Event>,
    fragments: bool,
) -> Result<()> {
    let mut response = empty.clone();
    let mut bytes: usize = 0;
    for event in events {
        let length = event.encoded_len();
        if fragments && bytes > 0 && bytes + length > FRAGMENT_BYTES_MAX {
            response.fragment = true;
            bytes = 0;
            outbox.send_events(std::mem::replace(&mut response, empty.clone()))?;
            outbox.event_window().await;
        }
        bytes += length;
        response.events.push(event);
    }
    outbox.send_events(response)
}
