//! Constructors for common requests.

use bytes::Bytes;

use crate::messages::{Compare, Delete, Op, Operand, Put, Range, Relation, Step, Target, Txn, Watch};

/// As a key and as an end of a range, this byte means that there is no bound.
pub const UNBOUNDED: &str = "\0";

/// A copy of a text.
pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A put without a lease.
pub fn put(key: &str, value: &str) -> Put {
    Put {
        key: bytes(key),
        value: bytes(value),
        ..Put::default()
    }
}

/// A read of one key.
pub fn get(key: &str) -> Range {
    Range {
        key: bytes(key),
        ..Range::default()
    }
}

/// A read of all keys.
pub fn get_all() -> Range {
    Range {
        range_end: bytes(UNBOUNDED),
        ..get(UNBOUNDED)
    }
}

/// A deletion of one key.
pub fn delete(key: &str) -> Delete {
    Delete {
        key: bytes(key),
        ..Delete::default()
    }
}

/// A watch of one key, with previous values. The revision 0 means from now on.
pub fn watch(key: &str, start_revision: i64) -> Watch {
    Watch {
        key: bytes(key),
        start_revision,
        prev_kv: true,
        ..Watch::default()
    }
}

/// The same for all keys.
pub fn watch_all(start_revision: i64) -> Watch {
    Watch {
        range_end: bytes(UNBOUNDED),
        ..watch(UNBOUNDED, start_revision)
    }
}

/// A condition on one key.
pub fn compare(key: &str, relation: Relation, operand: Operand) -> Compare {
    let target = match operand {
        Operand::Version(_) => Target::Version,
        Operand::Create(_) => Target::Create,
        Operand::Mod(_) => Target::Mod,
        Operand::Value(_) => Target::Value,
        Operand::Lease(_) => Target::Lease,
    };
    Compare {
        relation: relation.into(),
        target: target.into(),
        key: bytes(key),
        operand: Some(operand),
        range_end: Bytes::new(),
    }
}

/// One branch of a transaction.
pub fn steps(ops: impl IntoIterator<Item = Op>) -> Vec<Step> {
    ops.into_iter().map(|op| Step { op: Some(op) }).collect()
}

/// A transaction that has only these puts.
pub fn put_together(puts: impl IntoIterator<Item = Put>) -> Txn {
    Txn {
        success: steps(puts.into_iter().map(Op::Put)),
        ..Txn::default()
    }
}

/// An update as Kubernetes sends it: puts if the key was last modified in this revision, or else
/// reads the key. The revision 0 means that the key must not exist.
pub fn update(key: &str, modified: i64, value: &str) -> Txn {
    Txn {
        compare: vec![compare(key, Relation::Equal, Operand::Mod(modified))],
        success: steps([Op::Put(put(key, value))]),
        failure: steps([Op::Range(get(key))]),
    }
}
