//! etcd's duplicate key check: a transaction may not put a key twice, or both put and delete it. The
//! store itself would allow that. A transaction's two branches are exclusive, so they may overlap.

use std::collections::BTreeSet;

use super::request::TxnOp;
use crate::error::{Error, Result};
use crate::store::Span;

#[derive(Default)]
struct Changed<'a> {
    put: BTreeSet<&'a [u8]>,
    deleted: Vec<&'a Span>,
}

pub(super) fn check(steps: &[TxnOp]) -> Result<()> {
    match steps {
        [] | [TxnOp::Read(_) | TxnOp::Put(_) | TxnOp::Delete(_)] => Ok(()),
        _ => changed_by(steps).map(drop),
    }
}

/// Reproduces two gaps in etcd's check, on which clients may rely: it misses an open-ended deletion, and
/// a deletion in a later nested transaction than the put.
fn changed_by(steps: &[TxnOp]) -> Result<Changed<'_>> {
    let mut all = Changed::default();
    all.deleted.extend(steps.iter().filter_map(|step| match step {
        TxnOp::Delete(delete) if !matches!(delete.span, Span::From(_)) => Some(&delete.span),
        _ => None,
    }));

    for step in steps {
        if let TxnOp::Txn(txn) = step {
            let success = changed_by(&txn.success)?;
            let failure = changed_by(&txn.failure)?;
            for key in success.put.union(&failure.put) {
                all.add_put(key)?;
            }
            all.deleted
                .extend(success.deleted.into_iter().chain(failure.deleted));
        }
    }

    for step in steps {
        if let TxnOp::Put(put) = step {
            all.add_put(&put.key)?;
        }
    }
    Ok(all)
}

impl<'a> Changed<'a> {
    fn add_put(&mut self, key: &'a [u8]) -> Result<()> {
        let is_first = self.put.insert(key) && !self.deleted.iter().any(|span| span.keys().contains(key));
        if is_first {
            Ok(())
        } else {
            Err(Error::DuplicateKey)
        }
    }
}
