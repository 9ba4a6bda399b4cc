//! Turns store commands from the control line (*jobs*) into requests for core's store client, and the
//! responses into text lines. Each job occupies one of the client's request slots (*lanes*).
//!
//! A lock is a key attached to this node's lease. A waiter watches the key, and retries when it is deleted.

use core::fmt::{self, Display, Write};

use heapless::{Deque, String, Vec};
use ostrakon_core::Rid;
use ostrakon_core::store::{
    Application, Client, Compare, Failure, Field, Item, Keys, Lane, LeaseId, Op, Piece, Relation, Request,
    Role, Watch,
};

use crate::log::warning;

/// Maximum number of concurrent jobs.
pub(crate) const LANES: usize = 4;

/// The longest key or value on the control line.
const WORD_BYTES: usize = 40;

/// Size of the largest request: a lock, which contains its key twice.
const REQUEST_BYTES: usize = 2 * WORD_BYTES + 48;

/// One output line: a verb, a key, a revision and a value.
type Report = String<{ 2 * WORD_BYTES + 32 }>;

/// Capacity of the output queue, which is drained once per event loop iteration. It holds the roughly 20
/// items of one response frame. If more frames arrive, excess lines go only to the log.
const REPORTS_MAX: usize = 24;

/// A store command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Job {
    key: Vec<u8, WORD_BYTES>,
    step: Step,
}

/// A job's current request.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Put(Vec<u8, WORD_BYTES>),
    Get,
    Watch {
        /// Whether the `watching` line was queued.
        is_announced: bool,
    },
    Lock,
    /// The lock attempt failed because the key exists. Watches it from this revision until it is deleted.
    AwaitLock(u64),
    Unlock,
}

impl Job {
    /// Parses a command from its verb and arguments.
    pub(crate) fn parse<'a>(verb: &str, words: &mut impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut word = || Vec::from_slice(words.next()?.as_bytes()).ok();
        let key = word()?;
        let step = match verb {
            "put" => Step::Put(word()?),
            "get" => Step::Get,
            "watch" => Step::Watch { is_announced: false },
            "lock" => Step::Lock,
            "unlock" => Step::Unlock,
            _ => return None,
        };
        Some(Self { key, step })
    }

    /// The key, as the control line shows it.
    pub(crate) fn key(&self) -> impl Display {
        Printable(&self.key)
    }

    /// Encodes the current request and returns its length. `lease` is this node's lease.
    fn encode(&self, lease: LeaseId, buffer: &mut [u8]) -> Result<usize, usize> {
        let key = &self.key[..];
        let previous = false;
        let keys = Keys::One(key);
        let watch = |keys, from| Request::Watch(Watch { keys, from, previous });

        match self.step {
            Step::Put(ref value) => Request::of(&[Op::put(key, value)]).encode(buffer),
            Step::Get => Request::of(&[Op::get(key)]).encode(buffer),
            Step::Watch { .. } => watch(Keys::Prefix(key), 0).encode(buffer),
            Step::Lock => {
                let put = Op::Put {
                    key,
                    value: b"held",
                    lease,
                    previous,
                };
                // Version 0 means that the key does not exist, so nobody holds the lock.
                encode_only_if(keys, Field::Version(0), put, buffer)
            }
            Step::AwaitLock(from) => watch(keys, from).encode(buffer),
            Step::Unlock => encode_only_if(keys, Field::Lease(lease), Op::Delete { keys, previous }, buffer),
        }
    }
}

/// Encodes a transaction that runs `op` only if `keys` have this value in `field`.
fn encode_only_if(keys: Keys<'_>, field: Field<'_>, op: Op<'_>, buffer: &mut [u8]) -> Result<usize, usize> {
    let relation = Relation::Equal;
    let request = Request::Txn {
        compares: &[Compare {
            keys,
            relation,
            field,
        }],
        then: &[op],
        otherwise: &[],
    };
    request.encode(buffer)
}

/// A job on its lane.
struct Running {
    job: Job,
    /// The next request. It is deferred to [`begin_due`], because callbacks cannot access the client.
    next: Option<Step>,
    request: [u8; REQUEST_BYTES],
    length: usize,
}

/// The active jobs and their pending output.
pub(crate) struct Jobs {
    /// This node's lease. It ends when the node shuts down or is evicted, which releases its locks.
    lease: LeaseId,
    lanes: [Option<Running>; LANES],
    reports: Reports,
}

impl Jobs {
    /// An empty table for the node with the ID `rid`.
    pub(super) const fn new(rid: Rid) -> Self {
        Self {
            lease: LeaseId::of_mount(rid),
            lanes: [const { None }; LANES],
            reports: Reports(Deque::new()),
        }
    }

    /// Gives the job a lane, or reports that all lanes are busy.
    pub(super) fn add(&mut self, job: Job) {
        let Some(free) = self.lanes.iter_mut().find(|lane| lane.is_none()) else {
            return self.reports.add("failed", &job.key, "Busy");
        };
        *free = Some(Running {
            next: Some(job.step.clone()),
            job,
            request: [0; REQUEST_BYTES],
            length: 0,
        });
    }

    /// The oldest report that was not taken yet.
    pub(super) fn next_report(&mut self) -> Option<Report> {
        self.reports.0.pop_front()
    }
}

/// Begins the next step of each job that has one. Returns whether a request has begun.
pub(super) fn begin_due(client: &mut Client<Jobs, LANES>) -> bool {
    let mut has_begun = false;
    for lane in (0..LANES as u8).map(Lane) {
        let Jobs { lease, lanes, .. } = &mut client.application;
        if let Some(running) = &mut lanes[usize::from(lane.0)]
            && let Some(step) = running.next.take()
        {
            running.job.step = step;
            let encoded = running.job.encode(*lease, &mut running.request);
            running.length = encoded.expect("the request of every job fits");

            // Cancel first: the watch on a held lock never ends on its own.
            client.cancel(lane);
            client.begin(lane);
            has_begun = true;
        }
    }
    has_begun
}

impl Application for Jobs {
    fn request(&self, lane: Lane) -> &[u8] {
        let running = self.lanes[usize::from(lane.0)].as_ref();
        running.map_or(&[], |running| &running.request[..running.length])
    }

    /// Handles one part of a streamed response. `Through` is a watch's progress notification, so the
    /// first one shows that the watch is active.
    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        let Some(Running { job, next, .. }) = &mut self.lanes[usize::from(lane.0)] else {
            return;
        };

        let key = &job.key;
        let reports = &mut self.reports;
        match (&mut job.step, piece) {
            (Step::Put(_), Piece::Outcome { revision, .. }) => reports.add("put", key, revision),
            (Step::Get, Piece::Done { count: 0, .. }) => reports.add("missing", key, 0),
            (Step::Get | Step::Watch { .. }, Piece::Item(item)) => reports.add_item(&item),
            (Step::Watch { is_announced }, Piece::Through(revision)) if !*is_announced => {
                *is_announced = true;
                reports.add("watching", key, revision);
            }
            (Step::Lock, Piece::Outcome { revision, succeeded }) => {
                // The revision that has created the key is the fencing token.
                reports.add(if succeeded { "locked" } else { "waiting" }, key, revision);
                *next = (!succeeded).then_some(Step::AwaitLock(revision + 1));
            }
            (Step::AwaitLock(_), Piece::Item(item)) if item.role == Role::Deleted => *next = Some(Step::Lock),
            (Step::Unlock, Piece::Outcome { revision, succeeded }) => {
                reports.add(if succeeded { "unlocked" } else { "not_held" }, key, revision);
            }
            _ => {}
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        let slot = &mut self.lanes[usize::from(lane.0)];
        let Some(Running { job, next, .. }) = slot else {
            return;
        };

        match (&job.step, result) {
            // The deletion may have been compacted away, so try the lock again.
            (Step::AwaitLock(_), Err(Failure::Compacted(_))) => *next = Some(Step::Lock),
            (_, Err(failure)) => {
                self.reports.add("failed", &job.key, format_args!("{failure:?}"));
                *next = None;
            }
            (_, Ok(())) => {}
        }

        if next.is_none() {
            *slot = None;
        }
    }
}

/// Output queued for the control line.
struct Reports(Deque<Report, REPORTS_MAX>);

impl Reports {
    fn add(&mut self, verb: &str, key: &[u8], rest: impl Display) {
        let mut report = Report::new();
        // Only an error message can overflow, and truncating it is acceptable.
        let _ = write!(report, "{verb} {} {rest}", Printable(key));
        if let Err(report) = self.0.push_back(report) {
            warning!("store: report dropped, queue full: {}", report);
        }
    }

    fn add_item(&mut self, item: &Item<'_>) {
        let key = item.key;
        let revision = item.modified;
        let value = Printable(item.value);
        match item.role {
            Role::Found => self.add("found", key, format_args!("{revision} {value}")),
            Role::Put => self.add("changed", key, format_args!("{revision} {value}")),
            Role::Deleted => self.add("deleted", key, revision),
            Role::Previous => {}
        }
    }
}

/// Displays a key or value, truncated, as one printable token. Other hosts may store arbitrary bytes.
struct Printable<'a>(&'a [u8]);

impl Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |&byte: &u8| if byte.is_ascii_graphic() { byte.into() } else { '?' };
        let letters = self.0.iter().take(WORD_BYTES).map(shown);
        for letter in letters {
            f.write_char(letter)?;
        }
        Ok(())
    }
}
