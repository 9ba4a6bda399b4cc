//! A *job* is the state machine of one key-value call or watch. `jobs::drive` runs it as a sequence of
//! requests on one request slot (*lane*) of core's store client.
//!
//! Responses arrive in pieces, which the job queues for the application. The protocol cannot pause a
//! response immediately. So when the queue fills, the job cancels its request, and requests the rest once
//! the application has drained the queue.

mod response;

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::store::{
    self, Compare, Control, Field, Keys, Maintenance, Op, Range, Relation, Request, Watch,
};
use ostrakon_core::{Duration, Instant};

use super::queue::ResultQueue;
use super::{Change, Damage, Error, KEY_BYTES_MAX, Usage};

/// The size of a listing's first page. Each page costs a round trip, so the size doubles while the application
/// keeps up. Entries that overflow the queue are requested again, and the listing then returns to this size.
const PAGE_ENTRIES: u32 = 16;
const PAGE_DOUBLINGS_MAX: u8 = 10;

/// Delay before retrying a request that the leader could not serve yet.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Delay before a watch reloads its keys after reporting an error.
const ERROR_DELAY: Duration = Duration::from_secs(5);

/// What a job's current request does. `None` marks an unused job.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Operation {
    #[default]
    None,
    /// Asks whether a key already has a value. `Write` follows if not.
    Compare,
    Write,
    /// A write that finds the store full reads the current revision, compacts up to it, and retries once.
    /// Deleted keys occupy space until their MVCC history is compacted.
    FindRevision,
    Compact,
    WriteAgain,
    Get,
    List,
    Usage,
    /// A watch first lists the existing keys, and then streams the changes after that revision.
    WatchLoad,
    WatchStream,
    Verify,
    /// A repair or a factory reset.
    Rebuild,
    /// A reformat. The engine does the work, and the job only waits for the store to respond.
    Reformat,
    /// A reformat that may already have erased the disk.
    ReformatErased,
    /// A switchover before its handover, or a departure before its unmount. The engine does the work, and the
    /// job sends no request.
    Service,
    /// This leader has resigned for a switchover, and waits for its successor.
    Handover,
    /// The node unmounts, and the call ends with it.
    Departure,
}

/// How far the current `Operation` has progressed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    /// The next request is sent once the queue is empty.
    #[default]
    Due,
    /// Like `Due`, after a delay that starts at the next `tick`.
    Pausing(Duration),
    /// The request is with the store client. Leaving this stage cancels it, if it is still in flight.
    Sent,
    /// The job has finished. The flag is whether its condition, such as a compare, succeeded.
    Ended(Result<bool, Error>),
}

/// The next result of a call or a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress<'a> {
    /// No result until the engine is polled again.
    Pending,
    /// An entry that a read has found, or a change that a watch reports.
    Next(Change<'a>),
    /// Corruption found by a verification or repair.
    Found(Damage<'a>),
    /// The result of a usage call.
    Usage(Usage),
    /// The call has finished. The flag is whether its condition, such as a compare, succeeded.
    Done(bool),
}

#[derive(Clone, Copy, Default)]
struct JobState {
    operation: Operation,
    stage: Stage,
    /// The end of the retry delay.
    not_before: Instant,
    /// Set by the first `tick`, and restarted after each entry of a listing.
    deadline: Option<Instant>,
    /// Where the subject ends in [`Job::buffer`], and the request begins.
    subject_end: usize,
    /// Where the request ends, and the queue begins.
    request_end: usize,
    /// A listing that starts within its prefix has the first key as its subject. This many bytes of it follow
    /// the prefix.
    suffix_bytes: usize,
    /// How many more entries a listing with a limit may queue.
    entries_left: Option<usize>,
    /// The pages that a listing has completed, up to `PAGE_DOUBLINGS_MAX`.
    pages: u8,
    /// The queue was full once, so the listing keeps to the smallest page.
    has_overflowed: bool,
    queue: ResultQueue,
    /// A listing's snapshot revision, the revision where a watch resumes, or the target of a compaction.
    /// 0 before the first response.
    revision: u64,
    /// Number of changes in `revision` that a watch has already queued.
    queued: u32,
    /// Number of leading response items to drop, because an earlier request delivered them.
    skip: u32,
    // The next four are events without a payload, which `progress` emits in addition to the queue.
    /// A watch has begun to load its keys.
    reset_pending: bool,
    /// A watch has loaded all its keys.
    synced_pending: bool,
    /// Corruption was found that could not be queued.
    unlisted_pending: bool,
    /// The last queued change ends a transaction. This becomes a record once another change follows.
    committed_pending: bool,
    /// A read has left out an entry that exceeds the buffer.
    is_incomplete: bool,
    /// The reading task was woken, and has not called `progress` since.
    is_announced: bool,
}

#[derive(Default)]
pub(super) struct Job {
    state: JobState,
    /// No earlier write of this controller can still be applied, not even one from before its boot.
    is_settled: bool,
    /// Holds the *subject*, the encoded request, and the queue's records, in this order. The subject is a
    /// read's key or prefix. For a write or maintenance it is the encoded request itself.
    buffer: &'static mut [u8],
}

impl Job {
    pub(super) fn new(buffer: &'static mut [u8]) -> Self {
        Self {
            buffer,
            ..Self::default()
        }
    }

    /// Whether the lane is available. Lanes beyond the declared watches have no buffer, and never are.
    pub(super) fn is_free(&self) -> bool {
        self.state.operation == Operation::None && !self.buffer.is_empty()
    }

    pub(super) const fn is_watch(&self) -> bool {
        matches!(
            self.state.operation,
            Operation::WatchLoad | Operation::WatchStream
        )
    }

    pub(super) const fn is_sent(&self) -> bool {
        matches!(self.state.stage, Stage::Sent)
    }

    pub(super) fn is_factory_reset_in_flight(&self) -> bool {
        self.is_sent() && self.request() == Maintenance::FactoryReset.to_bytes()
    }

    const fn is_write(&self) -> bool {
        matches!(
            self.state.operation,
            Operation::Write | Operation::WriteAgain | Operation::Rebuild
        )
    }

    /// Whether a read is still at its *barrier*: a request with only a compare. The leader lets a plain read
    /// overtake a slow write, which may be an abandoned one of this controller. A compare keeps its place.
    const fn is_at_barrier(&self) -> bool {
        !self.is_settled && matches!(self.state.operation, Operation::Get | Operation::List)
    }

    pub(super) const fn is_maintenance(&self) -> bool {
        matches!(self.state.operation, Operation::Verify | Operation::Rebuild)
    }

    pub(super) const fn is_active(&self) -> bool {
        !matches!(self.state.operation, Operation::None) && !matches!(self.state.stage, Stage::Ended(_))
    }

    pub(super) fn free(&mut self) {
        self.start(Operation::None, 0);
    }

    #[inline(never)]
    fn start(&mut self, operation: Operation, subject_end: usize) {
        self.state = JobState {
            operation,
            subject_end,
            ..JobState::default()
        };
    }

    pub(super) fn start_with(&mut self, operation: Operation, subject: &[u8]) {
        self.buffer[..subject.len()].copy_from_slice(subject);
        self.start(operation, subject.len());
    }

    /// Starts to list at most `limit` keys with this prefix, from the key `from` on.
    pub(super) fn start_listing(&mut self, prefix: &[u8], from: &[u8], limit: usize) {
        // A `from` that sorts before the prefix starts the listing at the prefix itself.
        let first = from.max(prefix);
        self.start_with(Operation::List, first);
        self.state.entries_left = Some(limit);

        match first.strip_prefix(prefix) {
            Some(suffix) if limit > 0 => self.state.suffix_bytes = suffix.len(),
            // `from` is past all keys with this prefix, or the limit is 0, which the store reads as no limit.
            _ => self.finish(Ok(true)),
        }
    }

    pub(super) fn start_write(&mut self, request: &Request<'_>) {
        let length = encode(request, self.buffer);
        self.start(Operation::Write, length);
    }

    /// `encode` writes the subject and then the first request, and returns their lengths.
    pub(super) fn start_encoded(
        &mut self,
        operation: Operation,
        encode: impl FnOnce(&mut [u8]) -> (usize, usize),
    ) {
        let (subject_bytes, request_bytes) = encode(self.buffer);
        self.start(operation, subject_bytes);
        self.state.request_end = subject_bytes + request_bytes;
    }

    /// The longest write that the memory declaration allows. `Sizes` adds one message to it.
    pub(super) const fn request_bytes_max(&self) -> usize {
        self.buffer.len() - MESSAGE_BYTES_MAX
    }

    /// Reads from the first key again.
    fn start_over(&mut self) {
        let JobState {
            operation,
            deadline,
            suffix_bytes,
            entries_left,
            ..
        } = self.state;

        self.start(
            if self.is_watch() {
                Operation::WatchLoad
            } else {
                operation
            },
            self.state.subject_end,
        );
        self.state.deadline = deadline;
        self.state.suffix_bytes = suffix_bytes;
        self.state.entries_left = entries_left;
    }

    /// Fails the job with `error`, or with `OutcomeUnknown` if it may already have modified the store.
    pub(super) fn abort(&mut self, error: Error) {
        if self.is_active() {
            // A reformat is in doubt once it may have erased, unless the error shows the volume's state. A
            // handover is if it times out, and a write once it was sent.
            let is_in_doubt = match self.state.operation {
                Operation::ReformatErased => !matches!(
                    error,
                    Error::Volume(_) | Error::VolumeMismatch | Error::StoreFormat(_) | Error::Damaged
                ),
                Operation::Handover => matches!(error, Error::Unavailable | Error::DiskUnavailable),
                _ => self.is_write() && self.is_sent(),
            };
            self.state.stage = Stage::Ended(Err(if is_in_doubt { Error::OutcomeUnknown } else { error }));
        }
    }

    /// Ends the job with a result that is certain, unlike [`abort`](Self::abort).
    pub(super) const fn finish(&mut self, result: Result<bool, Error>) {
        self.state.stage = Stage::Ended(result);
    }

    /// Handles a remount, a stopped store or an unavailable revision. Requests and revisions from before
    /// are no longer valid, so the job restarts if that is safe, and fails otherwise.
    pub(super) fn interrupt(&mut self) {
        if !self.is_active() {
            return;
        }

        match self.state.operation {
            // No leader has seen the request yet.
            Operation::Write | Operation::WriteAgain | Operation::Verify | Operation::Rebuild
                if !self.is_sent() => {}
            // These send no request.
            Operation::Service | Operation::Handover | Operation::Departure => {}
            // The write was refused, so it is safe to send it again.
            Operation::FindRevision | Operation::Compact => self.advance_to(Operation::Write),
            Operation::Compare => self.advance_to(Operation::Compare),
            // A listing comes from one snapshot, so it can restart only before its first response.
            Operation::List if self.state.revision == 0 => self.start_over(),
            Operation::Get
            | Operation::Usage
            | Operation::Reformat
            | Operation::ReformatErased
            | Operation::WatchLoad
            | Operation::WatchStream => self.start_over(),
            _ => self.abort(Error::Interrupted),
        }
    }

    pub(super) const fn advance_to(&mut self, operation: Operation) {
        self.state.operation = operation;
        self.state.stage = Stage::Due;
    }

    /// Records that this reformat may erase the disk from now on.
    pub(super) const fn begin_erasure(&mut self) {
        self.advance_to(Operation::ReformatErased);
    }

    /// Suspends a reformat's timeout until the volume is open, because the time depends on the disk.
    pub(super) const fn wait_for_volume(&mut self) {
        if matches!(
            self.state.operation,
            Operation::Reformat | Operation::ReformatErased
        ) {
            self.state.deadline = None;
        }
    }

    /// Applies the retry delay and the timeout. Returns the next deadline.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        timeout: Duration,
        is_connected: bool,
        has_outage: bool,
    ) -> Instant {
        if !self.is_active() {
            return Instant::NEVER;
        }

        if let Stage::Pausing(pause) = self.state.stage {
            self.state.stage = Stage::Due;
            self.state.not_before = now + pause;
        }

        // Maintenance time depends on the disk, so only time without a leader counts towards the timeout.
        if self.is_maintenance() && is_connected {
            self.state.deadline = None;
        }
        let deadline = if self.is_watch() || self.state.operation == Operation::Departure {
            Instant::NEVER
        } else {
            *self.state.deadline.get_or_insert(now + timeout)
        };
        if now >= deadline {
            self.abort(if has_outage {
                Error::DiskUnavailable
            } else {
                Error::Unavailable
            });
        }

        if now < self.state.not_before {
            deadline.min(self.state.not_before)
        } else {
            deadline
        }
    }

    /// Encodes the next request if one is due. The caller must then send it.
    pub(super) fn prepare(&mut self, now: Instant) -> bool {
        // A new request overwrites the queue, so the application must have taken all results.
        let is_due = self.is_active() && matches!(self.state.stage, Stage::Due);
        if !is_due || self.has_progress() || now < self.state.not_before {
            return false;
        }

        // A write may be abandoned and still be applied, until its outcome has arrived.
        self.is_settled &= !self.is_write();
        let is_at_barrier = self.is_at_barrier();
        let state = &mut self.state;

        let mut cursor = [0; store::KEY_BYTES_MAX];
        let mut end = [0; KEY_BYTES_MAX];
        let mut from: &[u8] = &[];
        // Resume a listing at the last queued key. Copy it, because the new request overwrites the queue.
        if matches!(state.operation, Operation::List | Operation::WatchLoad) && !state.queue.is_unused() {
            let key = state.queue.last_key(&self.buffer[state.request_end..]);
            cursor[..key.len()].copy_from_slice(key);
            from = &cursor[..key.len()];
        }

        // The keys of a read or a watch: one key, the whole prefix, or the rest of the prefix from `first`
        // on.
        let (subject, rest) = self.buffer.split_at_mut(state.subject_end);
        let prefix = &subject[..subject.len() - state.suffix_bytes];
        let first = if from.is_empty() { &*subject } else { from };
        let keys = if state.operation == Operation::Get {
            Keys::One(subject)
        } else if first == prefix {
            Keys::Prefix(prefix)
        } else {
            prefix_end(prefix, &mut end).map_or(Keys::From(first), |end| Keys::Between(first, end))
        };

        // A page starts with the previous page's last key, which still exists because both read the same
        // revision.
        let repeated = u32::from(!from.is_empty());
        let page_entries = PAGE_ENTRIES << if state.has_overflowed { 0 } else { state.pages };
        let entries = state
            .entries_left
            .unwrap_or(usize::MAX)
            .saturating_add(repeated as usize);
        let page = [Op::Range(Range {
            revision: state.revision,
            limit: entries.min(page_entries as usize) as u64,
            ..Range::of(keys)
        })];

        // Only the barrier's place in the order of requests matters. Its result is ignored.
        let barrier: [Compare<'_>; 1] = [Compare {
            // A key cannot be empty, so a listing of all keys compares an arbitrary one.
            keys: Keys::One(if subject.is_empty() { &[0] } else { subject }),
            relation: Relation::Equal,
            field: Field::Version(0),
        }];
        let request = if is_at_barrier {
            Some(Request::Txn {
                compares: &barrier,
                then: &[],
                otherwise: &[],
            })
        } else {
            match state.operation {
                // The request is already encoded.
                Operation::Compare => {
                    state.stage = Stage::Sent;
                    return true;
                }
                Operation::Service | Operation::Handover | Operation::Departure => return false,
                Operation::None
                | Operation::Write
                | Operation::WriteAgain
                | Operation::Verify
                | Operation::Rebuild => None,
                // Any response has the current revision, and shows that the store runs.
                Operation::Usage
                | Operation::FindRevision
                | Operation::Reformat
                | Operation::ReformatErased => Some(Request::Control(Control::Usage)),
                Operation::Compact => Some(Request::Control(Control::Compact(state.revision))),
                Operation::Get | Operation::List | Operation::WatchLoad => Some(Request::of(&page)),
                Operation::WatchStream => Some(Request::Watch(Watch {
                    keys,
                    from: state.revision,
                    previous: false,
                })),
            }
        };

        // Without a request of its own, the job sends its subject.
        state.request_end = state.subject_end + request.as_ref().map_or(0, |request| encode(request, rest));

        // Skip what was already delivered.
        state.skip = state.queued + repeated;
        state.queue = ResultQueue::default();
        state.stage = Stage::Sent;
        true
    }

    /// The encoded request, for the store client to send.
    pub(super) fn request(&self) -> &[u8] {
        let start = if self.is_write() || self.is_maintenance() {
            0
        } else {
            self.state.subject_end
        };
        self.buffer.get(start..self.state.request_end).unwrap_or_default()
    }
}

pub(super) fn encode(request: &Request<'_>, buffer: &mut [u8]) -> usize {
    let (Ok(length) | Err(length)) = request.encode(buffer);
    assert!(
        length <= buffer.len(),
        "the buffer holds each request within the limits"
    );
    length
}

/// The exclusive upper bound of the keys with this prefix. `None` if the range is unbounded.
fn prefix_end<'a>(prefix: &[u8], end: &'a mut [u8]) -> Option<&'a [u8]> {
    // Increment the last byte that is below 0xff, and drop the rest: "ab" gives "ac".
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    end[..last].copy_from_slice(&prefix[..last]);
    end[last] = prefix[last] + 1;
    Some(&end[..=last])
}
