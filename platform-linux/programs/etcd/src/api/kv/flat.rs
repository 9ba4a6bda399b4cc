//! Executes a *flat* transaction: one whose operations are fully known, with any nesting already
//! resolved. Sends it as one store request, and rebuilds etcd's nested response from the results.

use bytes::Bytes;
use ostrakon_core::store::Layout;
use ostrakon_host::kv::{self, LeaseId, Op, Request};
use ostrakon_offline::store::limit::Limit;

use super::condition::Condition;
use super::read::{Counting, Read};
use super::request::{Delete, Put, TxnOp};
use crate::api::Caller;
use crate::error::{Error, Result};
use crate::proto::{DeleteResponse, Header, PutResponse, ResponseOp, TxnResponse};
use crate::store::{OpResult, encoded_bytes, key_value};

/// The encoded length of a `MetadataStamp`: the prefix that ties a request to one version of the users.
const STAMP_BYTES: usize = 9;

/// An operation with its value, lease or branch resolved.
pub(super) enum Action<'a> {
    Read(&'a Read),
    Put {
        put: &'a Put,
        value: Bytes,
        lease: LeaseId,
    },
    Delete(&'a Delete),
    /// Starts a nested transaction, whose chosen branch has `steps` operations.
    Nested {
        succeeded: bool,
        steps: usize,
    },
}

impl<'a> Action<'a> {
    /// `None` if resolving the operation needs a read from the store.
    fn of_plain(step: &'a TxnOp) -> Option<Self> {
        match step {
            TxnOp::Read(read) => Some(Self::Read(read)),
            TxnOp::Put(put) => Some(Self::Put {
                put,
                value: put.value.clone()?,
                lease: put.lease?,
            }),
            TxnOp::Delete(delete) => Some(Self::Delete(delete)),
            TxnOp::Txn(_) => None,
        }
    }
}

/// One branch of a transaction, with the chosen branches of nested transactions inlined in order.
#[derive(Default)]
pub(super) struct Plan<'a>(pub(super) Vec<Action<'a>>);

impl<'a> Plan<'a> {
    /// `None` if resolving an operation needs a read from the store.
    pub(super) fn of_plain(steps: &'a [TxnOp]) -> Option<Self> {
        steps
            .iter()
            .map(Action::of_plain)
            .collect::<Option<_>>()
            .map(Self)
    }

    pub(super) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.0.iter().filter_map(|action| match action {
            Action::Put { lease, .. } => Some(*lease),
            _ => None,
        })
    }

    fn ops(&self, counting: Counting) -> Vec<Op<'_>> {
        let mut ops: Vec<Op<'_>> = Vec::with_capacity(self.0.len());
        for action in &self.0 {
            match action {
                Action::Read(read) => ops.extend(read.ops(counting)),
                Action::Put { put, value, lease } => ops.push(Op::Put {
                    key: &put.key,
                    value,
                    lease: *lease,
                    previous: put.previous,
                }),
                Action::Delete(delete) => ops.push(Op::Delete {
                    keys: delete.span.keys(),
                    previous: delete.previous,
                }),
                Action::Nested { .. } => {}
            }
        }
        ops
    }
}

/// A transaction in the store's terms.
struct StoreTxn<'a> {
    compares: Vec<kv::Compare<'a>>,
    /// The operations if all compares hold, and those otherwise.
    lists: [Vec<Op<'a>>; 2],
    counting: Counting,
}

impl<'a> StoreTxn<'a> {
    /// Omits the separate count operations if the transaction would otherwise exceed a limit.
    fn new(layout: &Layout, conditions: &'a [Condition], plans: [&'a Plan<'_>; 2]) -> Self {
        let with = |counting: Counting| Self {
            compares: conditions.iter().map(Condition::to_store_compare).collect(),
            lists: plans.map(|plan| plan.ops(counting)),
            counting,
        };
        Some(with(Counting::Separate))
            .filter(|txn| txn.fits(layout))
            .unwrap_or_else(|| with(Counting::ByReading))
    }

    fn longest_list(&self) -> usize {
        self.lists
            .iter()
            .map(Vec::len)
            .fold(self.compares.len(), usize::max)
    }

    fn fits(&self, layout: &Layout) -> bool {
        let request: Request<'_> = Request::Txn {
            compares: &self.compares,
            then: &self.lists[0],
            otherwise: &self.lists[1],
        };
        self.longest_list() <= layout.list_length()
            && encoded_bytes(&request) + STAMP_BYTES <= layout.request_bytes()
    }
}

/// Whether `run` stays within the store's limits. The request limit may have grown since `layout` was
/// read, so this only selects among equivalent requests.
pub(super) fn fits(layout: &Layout, conditions: &[Condition], plans: [&Plan<'_>; 2]) -> bool {
    StoreTxn::new(layout, conditions, plans).fits(layout)
}

/// Executes `plans[0]` if all conditions hold, and otherwise `plans[1]`.
pub(super) async fn run(
    caller: &Caller,
    conditions: &[Condition],
    plans: [&Plan<'_>; 2],
) -> Result<TxnResponse> {
    let layout = caller.store().link.layout();
    let txn: StoreTxn<'_> = StoreTxn::new(&layout, conditions, plans);
    Error::check_limit(Limit::List, txn.longest_list(), &layout)?;

    let StoreTxn {
        compares,
        lists,
        counting,
    } = txn;
    let store = caller.store();
    let requester = caller.requester();
    let reply = match (conditions, &plans[0].0[..], &lists[0][..]) {
        // A single read with a limit and a count is a page of a listing, whose count may be cached.
        ([], [Action::Read(_)], &[Op::Range(page), _count]) => Box::pin(store.page(requester, page)).await?,
        _ => store.txn(requester, &compares, [&lists[0], &lists[1]]).await?,
    };

    // Operations before the first change report the previous revision in their headers.
    let chosen = usize::from(!reply.succeeded);
    let has_changed = lists[chosen]
        .iter()
        .zip(&reply.results)
        .any(|(op, found)| !matches!(op, Op::Range(_)) && found.count > 0);
    let mut responder = Responder {
        actions: plans[chosen].0.iter(),
        results: reply.results.into_iter(),
        counting,
        // A transaction that changes anything creates exactly one revision.
        revision: reply.revision - u64::from(has_changed),
        last_revision: reply.revision,
    };
    Ok(TxnResponse {
        header: caller.header(reply.revision),
        succeeded: reply.succeeded,
        // The outermost level takes all actions that remain.
        responses: responder.responses(usize::MAX).ok_or(kv::Error::BadAnswer)?,
    })
}

/// Pairs the executed actions with the store's results, to build etcd's responses.
struct Responder<'a> {
    actions: std::slice::Iter<'a, Action<'a>>,
    results: std::vec::IntoIter<OpResult>,
    counting: Counting,
    /// The revision for the next response header. It becomes `last_revision` at the first actual change.
    revision: u64,
    last_revision: u64,
}

impl Responder<'_> {
    fn responses(&mut self, steps: usize) -> Option<Vec<ResponseOp>> {
        let mut responses = Vec::with_capacity(steps.min(self.actions.len()));
        while responses.len() < steps
            && let Some(action) = self.actions.next()
        {
            responses.push(self.response(action)?);
        }
        Some(responses)
    }

    fn response(&mut self, action: &Action<'_>) -> Option<ResponseOp> {
        let mut response = ResponseOp::default();
        match *action {
            Action::Read(read) => {
                let header = self.header();
                response.response_range = Some(read.response(self.counting, &mut self.results, header)?);
            }
            Action::Put { .. } => {
                let prev_kv = self.change()?.entries.pop().map(key_value);
                response.response_put = Some(PutResponse {
                    header: self.header(),
                    prev_kv,
                });
            }
            Action::Delete(_) => {
                let OpResult { entries, count, .. } = self.change()?;
                let prev_kvs = entries.into_iter().map(key_value).collect();
                response.response_delete_range = Some(DeleteResponse {
                    header: self.header(),
                    deleted: count as i64,
                    prev_kvs,
                });
            }
            Action::Nested { succeeded, steps } => {
                let header = Some(Header::default());
                let responses = self.responses(steps)?;
                response.response_txn = Some(TxnResponse {
                    header,
                    succeeded,
                    responses,
                });
            }
        }
        Some(response)
    }

    fn change(&mut self) -> Option<OpResult> {
        let found = self.results.next()?;
        if found.count > 0 {
            self.revision = self.last_revision;
        }
        Some(found)
    }

    fn header(&self) -> Option<Header> {
        Some(Header {
            revision: self.revision as i64,
            ..Header::default()
        })
    }
}
