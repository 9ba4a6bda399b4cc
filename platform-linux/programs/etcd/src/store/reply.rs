//! Collects the parts of a store response into a `Reply`, within the client's memory quota.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use ostrakon_host::kv::{self, Entry, Lease, Part, Usage};

use super::{InFlight, Store};
use crate::error::{Error, Result};
use crate::limits::{Account, Claim, Resource};

/// A complete response.
pub(crate) struct Reply {
    pub(crate) revision: u64,
    /// Whether a transaction's compares held.
    pub(crate) succeeded: bool,
    /// One per operation, or one for a listing.
    pub(crate) results: Vec<OpResult>,
    pub(crate) leases: Vec<Lease>,
    /// Entries that no `Part::Done` has assigned to a result yet.
    pub(super) pending_entries: Vec<Entry>,
    pub(super) usage: Option<Usage>,
    /// The quota claim for `results`.
    pub(crate) claim: Claim,
}

#[derive(Default)]
pub(crate) struct OpResult {
    pub(crate) entries: Vec<Entry>,
    pub(crate) count: u64,
    /// Further items follow those that were returned.
    pub(crate) more: bool,
}

/// Takes a response's entries as they arrive. They are still charged to the `Reply`.
pub(crate) trait EntrySink: Send {
    fn begin(&mut self, revision: u64);
    fn add(&mut self, entry: Entry);
    /// The read was cancelled, and will begin again in its turn.
    fn discard(&mut self);
}

/// The outcome of waiting for the next part of a response.
enum Step {
    Part(Result<Part, kv::Error>),
    End,
    /// `may_grow` has refused the response.
    TooLarge,
}

/// The next part, unless `may_grow` refuses the bytes so far, or a long value that is still arriving.
async fn next_step(
    in_flight: &mut InFlight<'_>,
    collected_bytes: usize,
    mut may_grow: impl FnMut(usize) -> bool,
) -> Step {
    poll_fn(|context| {
        let polled = pin!(in_flight.next()).poll(context);
        match polled {
            Poll::Pending if !may_grow(in_flight.answer.longest_value_bytes()) => Poll::Ready(Step::TooLarge),
            Poll::Ready(Some(Ok(Part::Entry(..)))) if !may_grow(collected_bytes) => {
                Poll::Ready(Step::TooLarge)
            }
            polled => polled.map(|part| part.map_or(Step::End, Step::Part)),
        }
    })
    .await
}

impl Store {
    /// Reads the response to a request other than a write transaction.
    pub(super) async fn collect(&self, account: &Arc<Account>, in_flight: InFlight<'_>) -> Result<Reply> {
        // Nothing is written, and any size is allowed, so there is always a reply.
        let reply = self
            .collect_while(account, in_flight, |_| false, |_| true, &mut None)
            .await?;
        Ok(reply.ok_or(kv::Error::BadAnswer)?)
    }

    /// Reads a response to its end.
    ///
    /// - `writes(succeeded)` says whether that branch of the request writes.
    /// - `may_grow(bytes)` says whether the response may continue beyond this size. If not, the request is
    ///   cancelled, and the result is `None`.
    /// - A `sink` gets the entries instead of the reply. It is only borrowed, so that the caller can use it
    ///   again if it repeats the request.
    pub(super) async fn collect_while(
        &self,
        account: &Arc<Account>,
        mut in_flight: InFlight<'_>,
        writes: impl Fn(bool) -> bool,
        mut may_grow: impl FnMut(usize) -> bool,
        sink: &mut Option<&mut dyn EntrySink>,
    ) -> Result<Option<Reply>> {
        let mut reply = Reply {
            revision: 0,
            succeeded: false,
            results: Vec::new(),
            leases: Vec::new(),
            pending_entries: Vec::new(),
            usage: None,
            claim: account.open(Resource::ResponseBytes),
        };

        loop {
            let part = match next_step(&mut in_flight, reply.claim.amount(), &mut may_grow).await {
                Step::Part(part) => part,
                Step::End => break,
                Step::TooLarge => return Ok(None),
            };

            // A write's latency ends with its outcome, and excludes the transfer of its results.
            if matches!(part, Ok(Part::Outcome { succeeded, .. }) if writes(succeeded)) {
                in_flight.stopwatch.stop(&self.link, &self.meters.changes);
            }

            let taken = part
                .map_err(Error::from)
                .and_then(|part| reply.add_part(part, sink));
            match taken {
                // The write was applied, but clients take these errors to mean that it was not.
                Err(Error::TooManyRequests | Error::Compacted(_) | Error::Outdated)
                    // A revision above 0 means that the outcome has already arrived.
                    if reply.revision > 0 && writes(reply.succeeded) =>
                {
                    return Err(Error::ResponseLost);
                }
                taken => taken?,
            }
        }

        self.note_revision(reply.revision);
        Ok(Some(reply))
    }
}

impl Reply {
    fn add_part(&mut self, part: Part, sink: &mut Option<&mut dyn EntrySink>) -> Result<()> {
        match part {
            Part::Outcome { revision, succeeded } => {
                self.revision = revision;
                self.succeeded = succeeded;
                if let Some(sink) = sink {
                    sink.begin(revision);
                }
            }
            Part::Entry(_, entry) => {
                self.claim
                    .grow(size_of::<Entry>() + entry.key.len() + entry.value.len())?;
                match sink {
                    Some(sink) => sink.add(entry),
                    None => self.pending_entries.push(entry),
                }
            }
            // `Done` ends one operation, whose entries have preceded it.
            Part::Done { count, more } => self.results.push(OpResult {
                entries: std::mem::take(&mut self.pending_entries),
                count,
                more,
            }),
            Part::Lease(lease) => self.leases.push(lease),
            Part::Usage(usage) => self.usage = Some(usage),
            // These belong to watches, whose responses are never collected.
            Part::Lost { .. } | Part::Through(_) => return Err(kv::Error::BadAnswer.into()),
        }
        Ok(())
    }

    /// Whether a listing has more items.
    pub(crate) fn has_more(&self) -> bool {
        self.results.last().is_some_and(|found| found.more)
    }
}
