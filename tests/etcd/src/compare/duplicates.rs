//! Transactions for which etcd cannot serve as the oracle.
//!
//! etcd forbids a put and a deletion of one key in one transaction. Its check misses deletions
//! without an end, and a nested deletion after a nested put. Then the previous value in an event is
//! stale, or a put with `ignore_value` or `ignore_lease` meets a key that is gone.

use crate::messages::{Delete, Op, Put, Step, Txn};
use crate::requests::UNBOUNDED;

/// Whether a transaction has a duplicate that etcd neither refuses nor handles.
pub(super) fn escapes_etcd(txn: &Txn) -> bool {
    [&txn.success, &txn.failure].into_iter().any(|steps| {
        let ops: Vec<_> = ops(steps).collect();
        ops.iter().enumerate().any(|(index, op)| {
            matches!(op, Op::Txn(inner) if escapes_etcd(inner))
                || ops[index + 1..].iter().any(|later| clash(op, later))
        })
    })
}

fn clash(earlier: &Op, later: &Op) -> bool {
    let are_nested = matches!((earlier, later), (Op::Txn(_), Op::Txn(_)));
    let clash = |first: &Op, second: &Op| match (first, second) {
        (Op::Put(put), Op::Delete(delete)) => {
            covers(delete, put) && (are_nested || delete.range_end == UNBOUNDED)
        }
        (Op::Delete(delete), Op::Put(put)) => {
            covers(delete, put) && delete.range_end == UNBOUNDED && (put.ignore_value || put.ignore_lease)
        }
        _ => false,
    };
    let seconds = leaves(later);
    leaves(earlier)
        .iter()
        .any(|first| seconds.iter().any(|second| clash(first, second)))
}

fn covers(delete: &Delete, Put { key, .. }: &Put) -> bool {
    match &delete.range_end {
        end if end.is_empty() => delete.key == *key,
        end => delete.key <= *key && (end == UNBOUNDED || key < end),
    }
}

fn ops(steps: &[Step]) -> impl Iterator<Item = &Op> {
    steps.iter().filter_map(|step| step.op.as_ref())
}

/// The operations at all depths that are not transactions.
fn leaves(op: &Op) -> Vec<&Op> {
    match op {
        Op::Txn(txn) => ops(&txn.success)
            .chain(ops(&txn.failure))
            .flat_map(leaves)
            .collect(),
        _ => vec![op],
    }
}
