//! Emulates what the store lacks (nested transactions, `ignore_value` and `ignore_lease`) with optimistic
//! concurrency control.
//!
//! The gateway reads the keys that the transaction depends on, chooses the branches, and sends them as
//! one flat list. Its compares, the *guards*, assert everything that the choice relied on. If one fails,
//! nothing is applied, and the gateway retries. So the reads need not be at a single revision.
//!
//! A true compare is its own guard, and a false one gets a guard under which it must be false. Even an
//! error such as `key not found` is returned only if its guards hold.
//!
//! If those guards would exceed a limit of the store, each key gets a single one: its modification revision
//! is unchanged. A plain transaction that is too long takes the same path, which drops its compared values
//! and its other branch.

use std::collections::HashMap;

use bytes::Bytes;
use ostrakon_core::store::LIST_LENGTH_MAX;
use ostrakon_host::kv::{Detail, Entry, LeaseId, Op, Range, Relation};

use super::condition::{Condition, Operand};
use super::flat::{self, Action, Plan};
use super::request::{Put, Txn, TxnOp};
use crate::api::{Caller, lease};
use crate::error::{Error, Result};
use crate::limits::Claim;
use crate::proto::TxnResponse;
use crate::store::Span;

pub(super) async fn run(caller: &Caller, txn: &Txn) -> Result<TxnResponse> {
    let mut needed = HashMap::new();
    collect_dependencies(txn, &mut needed);

    loop {
        // `_memory` keeps the entries counted against the gateway's memory limit until this attempt ends.
        let (seen, _memory) = read(caller, &needed).await?;
        let nothing: Plan<'_> = Plan::default();
        let layout = caller.store().link.layout();
        let (mut path, mut followed): (Path<'_>, Result<()>) = Path::choose(txn, &seen, Guards::Weak);
        if !flat::fits(&layout, &path.guards, [&path.plan, &nothing]) {
            (path, followed) = Path::choose(txn, &seen, Guards::OnePerKey);
        }

        let Path { guards, plan, .. } = path;
        // A refusal holds only if its guards do, so send them even then, without any operation.
        let then = if followed.is_ok() { &plan } else { &nothing };
        let refusal = match (flat::run(caller, &guards, [then, &nothing]).await, followed) {
            // A guard has failed, so a key has changed since it was read.
            (Ok(response), _) if !response.succeeded => continue,
            (Ok(mut response), Ok(())) => {
                // The plan has the client's transaction as its only, nested one.
                let outermost = response
                    .responses
                    .pop()
                    .and_then(|only| only.response_txn)
                    .unwrap_or_default();
                return Ok(TxnResponse {
                    header: response.header,
                    ..outermost
                });
            }
            (Ok(_), Err(refusal)) | (Err(refusal @ (Error::Compacted(_) | Error::FutureRevision)), _) => {
                refusal
            }
            (Err(error), _) => return Err(error),
        };

        // etcd validates the puts in order, and then the ranges, so a missing lease takes precedence.
        let leases: Vec<_> = plan.leases().filter(|&id| id != LeaseId::NONE).collect();
        for id in leases {
            lease::demand_exists(caller, id).await?;
        }
        return Err(refusal);
    }
}

/// Collects the keys that any branch depends on, and whether their values are needed.
fn collect_dependencies(txn: &Txn, needed: &mut HashMap<Span, bool>) {
    for condition in &txn.conditions {
        *needed.entry(condition.span.clone()).or_default() |= matches!(condition.operand, Operand::Value(_));
    }

    for step in txn.success.iter().chain(&txn.failure) {
        match step {
            TxnOp::Put(put) if put.keeps_value_or_lease() => {
                *needed.entry(Span::One(put.key.clone())).or_default() |= put.value.is_none()
            }
            TxnOp::Txn(nested) => collect_dependencies(nested, needed),
            TxnOp::Put(_) | TxnOp::Read(_) | TxnOp::Delete(_) => {}
        }
    }
}

type Seen<'a> = HashMap<&'a Span, Vec<Entry>>;

async fn read<'a>(caller: &Caller, needed: &'a HashMap<Span, bool>) -> Result<(Seen<'a>, Vec<Claim>)> {
    let mut seen = Seen::new();
    let mut memory = Vec::new();
    for part in needed.iter().collect::<Vec<_>>().chunks(LIST_LENGTH_MAX) {
        let ops: Vec<_> = part
            .iter()
            .map(|&(span, &with_values)| {
                let detail = if with_values { Detail::Values } else { Detail::Keys };
                Op::Range(Range {
                    detail,
                    ..Range::of(span.keys())
                })
            })
            .collect();

        let reply = caller.store().txn(caller.requester(), &[], [&ops, &[]]).await?;
        seen.extend(
            part.iter()
                .zip(reply.results)
                .map(|(&(span, _), found)| (span, found.entries)),
        );
        memory.push(reply.claim);
    }
    Ok((seen, memory))
}

/// How a path asserts what it has relied on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Guards {
    /// Only the facts that matter, so that concurrent writes rarely force a retry.
    Weak,
    /// That each key is unchanged. This needs fewer and shorter compares.
    OnePerKey,
}

/// The branches chosen so far. As in etcd, every compare sees the state before the whole transaction.
struct Path<'a> {
    seen: &'a Seen<'a>,
    kind: Guards,
    guards: Vec<Condition>,
    plan: Plan<'a>,
}

impl<'a> Path<'a> {
    fn choose(txn: &'a Txn, seen: &'a Seen<'a>, kind: Guards) -> (Self, Result<()>) {
        let mut path = Self {
            seen,
            kind,
            guards: Vec::new(),
            plan: Plan::default(),
        };
        let followed = path.follow(txn);
        (path, followed)
    }

    fn entries(&self, span: &Span) -> &'a [Entry] {
        self.seen.get(span).map_or(&[], Vec::as_slice)
    }

    /// Asserts `conditions`, which hold for the entries that were read for `span`.
    fn guard(&mut self, span: &Span, conditions: impl IntoIterator<Item = Condition>) {
        let conditions = if self.kind == Guards::OnePerKey && span.is_one() {
            vec![Condition {
                span: span.clone(),
                relation: Relation::Equal,
                // Any write changes a key's modification revision, and a missing key compares as 0.
                operand: Operand::Modified(self.entries(span).first().map_or(0, |entry| entry.modified)),
            }]
        } else {
            conditions.into_iter().collect()
        };

        for condition in conditions {
            if !self.guards.contains(&condition) {
                self.guards.push(condition);
            }
        }
    }

    /// Appends the chosen branch and its guards. An error is valid only once the store confirms the guards.
    fn follow(&mut self, txn: &'a Txn) -> Result<()> {
        let refutation = txn.conditions.iter().find_map(|condition| {
            Some((
                &condition.span,
                condition.refutation(self.entries(&condition.span))?,
            ))
        });
        let succeeded = refutation.is_none();
        match refutation {
            Some((span, guards)) => self.guard(span, guards),
            None => {
                for condition in txn.conditions.iter() {
                    self.guard(&condition.span, [condition.clone()]);
                }
            }
        }

        let steps = if succeeded { &txn.success } else { &txn.failure };
        self.plan.0.push(Action::Nested {
            succeeded,
            steps: steps.len(),
        });
        for step in steps {
            match step {
                TxnOp::Read(read) => self.plan.0.push(Action::Read(read)),
                TxnOp::Put(put) => self.put(put)?,
                TxnOp::Delete(delete) => self.plan.0.push(Action::Delete(delete)),
                TxnOp::Txn(nested) => self.follow(nested)?,
            }
        }
        Ok(())
    }

    fn put(&mut self, put: &'a Put) -> Result<()> {
        let span = Span::One(put.key.clone());
        let equals = |operand| Condition {
            span: span.clone(),
            relation: Relation::Equal,
            operand,
        };
        // A `None` for the value or the lease keeps the key's current one, so the key must exist.
        let (value, lease) = match (&put.value, put.lease, self.entries(&span).first()) {
            (Some(value), Some(lease), _) => (value.clone(), lease),
            (_, _, None) => {
                self.guard(&span, [Condition::is_empty(span.clone())]);
                return Err(Error::KeyNotFound);
            }
            (Some(value), None, Some(old)) => {
                let has_lease = equals(Operand::Lease(old.lease));
                // A missing key also compares as having no lease.
                let exists = (old.lease == LeaseId::NONE).then(|| Condition::exists(put.key.clone()));
                self.guard(&span, [has_lease].into_iter().chain(exists));
                (value.clone(), old.lease)
            }
            (None, lease, Some(old)) => {
                // The value is copied, so the guard asserts that the key has not been written since.
                self.guard(&span, [equals(Operand::Modified(old.modified))]);
                (Bytes::copy_from_slice(&old.value), lease.unwrap_or(old.lease))
            }
        };

        self.plan.0.push(Action::Put { put, value, lease });
        Ok(())
    }
}
