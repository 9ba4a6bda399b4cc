//! Validates a `TxnRequest` against etcd's rules and the store's limits, and converts it to the `Txn`
//! tree that the rest of the `KV` service works on.

use bytes::Bytes;
use ostrakon_core::store::Layout;
use ostrakon_host::kv::LeaseId;
use ostrakon_offline::store::limit::Limit;

use super::condition::Condition;
use super::overlap;
use super::read::Read;
use crate::error::{Error, Result};
use crate::proto::{DeleteRequest, PutRequest, RequestOp, TxnRequest};
use crate::store::{Span, lease_id};

/// The limit on compares and operations across all nesting levels, because the overlap check is quadratic.
const PARTS_MAX: usize = 4_096;

pub(super) struct Txn {
    pub(super) conditions: Vec<Condition>,
    pub(super) success: Vec<TxnOp>,
    pub(super) failure: Vec<TxnOp>,
}

pub(super) enum TxnOp {
    Read(Read),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

pub(super) struct Put {
    pub(super) key: Bytes,
    /// `None` keeps the key's current value (`ignore_value`). Likewise for `lease`.
    pub(super) value: Option<Bytes>,
    pub(super) lease: Option<LeaseId>,
    /// Whether to return the previous version (`prev_kv`).
    pub(super) previous: bool,
}

pub(super) struct Delete {
    pub(super) span: Span,
    pub(super) previous: bool,
}

pub(super) fn demand_key(key: &[u8]) -> Result<()> {
    if key.is_empty() {
        Err(Error::EmptyKey)
    } else {
        Ok(())
    }
}

/// The length of the longest key or bound, on any level.
pub(super) fn longest_key(txn: &TxnRequest) -> usize {
    let compares = txn
        .compare
        .iter()
        .map(|compare| compare.key.len().max(compare.range_end.len()));
    let ops = txn.success.iter().chain(&txn.failure).flat_map(|op| {
        [
            op.request_range
                .as_ref()
                .map(|range| range.key.len().max(range.range_end.len())),
            op.request_delete_range
                .as_ref()
                .map(|range| range.key.len().max(range.range_end.len())),
            op.request_put.as_ref().map(|put| put.key.len()),
            op.request_txn.as_deref().map(longest_key),
        ]
    });
    compares.chain(ops.flatten()).max().unwrap_or(0)
}

impl Txn {
    pub(super) fn check(request: TxnRequest, length_max: usize, layout: &Layout) -> Result<Self> {
        let mut parts = 0;
        let txn = Self::check_level(request, length_max, layout, &mut parts)?;
        // etcd rejects a branch that writes the same key twice.
        overlap::check(&txn.success).and_then(|()| overlap::check(&txn.failure))?;
        Ok(txn)
    }

    /// As in etcd, the longest list of each level uses up a part of `length_max`.
    fn check_level(
        request: TxnRequest,
        length_max: usize,
        layout: &Layout,
        parts: &mut usize,
    ) -> Result<Self> {
        let lengths = [
            request.compare.len(),
            request.success.len(),
            request.failure.len(),
        ];
        *parts += lengths.iter().sum::<usize>();
        let longest: usize = lengths.into_iter().fold(0, usize::max);
        let left = length_max.checked_sub(longest).ok_or(Error::TooManyOps)?;
        Error::check_limit(Limit::List, longest, layout)?;
        if *parts > PARTS_MAX {
            let why = format!(
                "expected at most {PARTS_MAX} compares and operations, including nested ones. Split the \
                 transaction"
            );
            return Err(Error::logged_over_limit(Limit::List, why));
        }

        let conditions = request
            .compare
            .into_iter()
            .filter_map(|compare| Condition::check(compare, layout.key_bytes()).transpose());
        let mut steps = |ops: Vec<RequestOp>| -> Result<Vec<TxnOp>> {
            ops.into_iter()
                .map(|op| TxnOp::check(op, left, layout, parts))
                .collect()
        };
        Ok(Self {
            conditions: conditions.collect::<Result<_>>()?,
            success: steps(request.success)?,
            failure: steps(request.failure)?,
        })
    }
}

impl TxnOp {
    fn check(op: RequestOp, length_max: usize, layout: &Layout, parts: &mut usize) -> Result<Self> {
        match (
            op.request_range,
            op.request_put,
            op.request_delete_range,
            op.request_txn,
        ) {
            (Some(range), None, None, None) => Read::check(*range, layout.key_bytes()).map(Self::Read),
            (None, Some(put), None, None) => Put::check(*put, layout).map(Self::Put),
            (None, None, Some(delete), None) => Delete::check(*delete, layout.key_bytes()).map(Self::Delete),
            (None, None, None, Some(txn)) => Txn::check_level(*txn, length_max, layout, parts).map(Self::Txn),
            // This is the error that etcd returns for an empty operation.
            (None, None, None, None) => Err(Error::KeyNotFound),
            _ => Err(Error::Invalid(
                "found several requests in one operation, expected one".to_owned(),
            )),
        }
    }
}

impl Put {
    fn check(request: PutRequest, layout: &Layout) -> Result<Self> {
        demand_key(&request.key)?;
        if request.ignore_value && !request.value.is_empty() {
            return Err(Error::ValueProvided);
        } else if request.ignore_lease && request.lease != 0 {
            return Err(Error::LeaseProvided);
        }
        Error::check_limit(Limit::Key, request.key.len(), layout)?;

        Ok(Self {
            key: request.key,
            value: (!request.ignore_value).then_some(request.value),
            lease: (!request.ignore_lease).then(|| lease_id::in_store(request.lease)),
            previous: request.prev_kv,
        })
    }

    pub(super) const fn keeps_value_or_lease(&self) -> bool {
        self.value.is_none() || self.lease.is_none()
    }
}

impl Delete {
    fn check(request: DeleteRequest, key_bytes: usize) -> Result<Self> {
        demand_key(&request.key)?;
        Ok(Self {
            span: Span::new(request.key, request.range_end, key_bytes),
            previous: request.prev_kv,
        })
    }
}
