//! A validated compare of an etcd transaction. Normally the store evaluates it. For nested transactions
//! (`guarded.rs`), the gateway evaluates it itself.

use std::cmp::Ordering;

use bytes::Bytes;
use ostrakon_host::kv::{self, Entry, Field, LeaseId, Relation};

use super::request::demand_key;
use crate::error::{Error, Result};
use crate::proto::{Compare, CompareResult, CompareTarget};
use crate::store::{Span, lease_id};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Condition {
    pub(super) span: Span,
    pub(super) relation: Relation,
    pub(super) operand: Operand,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Operand {
    Version(u64),
    Created(u64),
    Modified(u64),
    Lease(LeaseId),
    Value(Bytes),
}

impl Condition {
    /// Validates a compare. `None` if it is always true.
    pub(super) fn check(compare: Compare, key_bytes: usize) -> Result<Option<Self>> {
        demand_key(&compare.key)?;

        let unknown = |error| Error::Invalid(format!("invalid compare: {error}"));
        let relation = match CompareResult::try_from(compare.result).map_err(unknown)? {
            CompareResult::Equal => Relation::Equal,
            CompareResult::NotEqual => Relation::NotEqual,
            CompareResult::Less => Relation::Less,
            CompareResult::Greater => Relation::Greater,
        };

        let is_ordered = matches!(relation, Relation::Less | Relation::Greater);
        let number = |number: i64| u64::try_from(number).ok();
        let operand = match CompareTarget::try_from(compare.target).map_err(unknown)? {
            CompareTarget::Version => number(compare.version).map(Operand::Version),
            CompareTarget::Create => number(compare.create_revision).map(Operand::Created),
            CompareTarget::Mod => number(compare.mod_revision).map(Operand::Modified),
            CompareTarget::Lease if is_ordered => number(compare.lease).map(LeaseId).map(Operand::Lease),
            CompareTarget::Lease => Some(Operand::Lease(lease_id::in_store(compare.lease))),
            CompareTarget::Value => Some(Operand::Value(compare.value)),
        };

        let span = Span::new(compare.key, compare.range_end, key_bytes);
        Ok(match operand {
            Some(operand) => Some(Self {
                span,
                relation,
                operand,
            }),
            // The operand is negative, so every stored value is greater, and the result is constant.
            None if relation.holds(Ordering::Greater) => None,
            // The compare is always false. No version is below 0, so this condition never holds.
            None => Some(Self {
                span,
                relation: Relation::Less,
                operand: Operand::Version(0),
            }),
        })
    }

    pub(super) const fn exists(key: Bytes) -> Self {
        Self {
            span: Span::One(key),
            relation: Relation::Greater,
            operand: Operand::Version(0),
        }
    }

    pub(super) const fn is_empty(span: Span) -> Self {
        Self {
            span,
            relation: Relation::Equal,
            operand: Operand::Version(0),
        }
    }

    pub(super) fn to_store_compare(&self) -> kv::Compare<'_> {
        let field = match &self.operand {
            &Operand::Version(number) => Field::Version(number),
            &Operand::Created(revision) => Field::Created(revision),
            &Operand::Modified(revision) => Field::Modified(revision),
            &Operand::Lease(lease) => Field::Lease(lease),
            Operand::Value(value) => Field::Value(value),
        };
        kv::Compare {
            keys: self.span.keys(),
            relation: self.relation,
            field,
        }
    }

    /// Compares a key's field with the operand. A missing key has zero in all numeric fields, and no value.
    fn order(&self, entry: Option<&Entry>) -> Option<Ordering> {
        let number = |field: fn(&Entry) -> u64| entry.map_or(0, field);
        Some(match &self.operand {
            Operand::Version(version) => number(|entry| entry.version).cmp(version),
            Operand::Created(revision) => number(|entry| entry.created).cmp(revision),
            Operand::Modified(revision) => number(|entry| entry.modified).cmp(revision),
            Operand::Lease(lease) => number(|entry| entry.lease.0).cmp(&lease.0),
            Operand::Value(value) => entry?.value[..].cmp(value),
        })
    }

    /// Evaluates the condition on `entries`, which are all keys in its span. `None` if it holds.
    /// Otherwise returns guards that hold now, and imply that it fails. They are kept weak, so that
    /// concurrent writes rarely force a retry.
    pub(super) fn refutation(&self, entries: &[Entry]) -> Option<Vec<Self>> {
        let holds = |entry| self.order(entry).is_some_and(|order| self.relation.holds(order));
        if entries.is_empty() {
            return (!holds(None)).then(|| vec![Self::is_empty(self.span.clone())]);
        }

        // One key that fails the condition refutes it. The guard asserts how that key compares now.
        let counterexample = entries.iter().find(|&entry| !holds(Some(entry)))?;
        let relation = match (self.relation, self.order(Some(counterexample))?) {
            (Relation::Equal, _) => Relation::NotEqual,
            (_, Ordering::Equal) => Relation::Equal,
            (_, Ordering::Less) => Relation::Less,
            (_, Ordering::Greater) => Relation::Greater,
        };

        let key = Bytes::copy_from_slice(&counterexample.key);
        let opposite = Self {
            span: Span::One(key.clone()),
            relation,
            operand: self.operand.clone(),
        };
        // A missing key compares as 0 by itself, but is ignored in a range, so it must still exist.
        let exists = (!self.span.is_one()).then(|| Self::exists(key));
        Some([opposite].into_iter().chain(exists).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each state of the keys `a` and `b`, where each is missing or has one of three numbers.
    fn states() -> Vec<Vec<Entry>> {
        let entry = |key: u8, number: u64| {
            let key = vec![key];
            let value = vec![number as u8];
            let lease = LeaseId(number - 1);
            Entry {
                key,
                value,
                created: number,
                modified: number,
                version: number,
                lease,
            }
        };
        let state = |code: u64| {
            [(b'a', code / 4), (b'b', code % 4)]
                .into_iter()
                .filter(|&(_, number)| number > 0)
        };
        (0..16)
            .map(|code| {
                state(code)
                    .map(|(key, number)| entry(key, number))
                    .collect::<Vec<_>>()
            })
            .collect()
    }

    fn refute(condition: &Condition, state: &[Entry]) -> Option<Vec<Condition>> {
        let within = state
            .iter()
            .filter(|entry| condition.span.keys().contains(&entry.key));
        condition.refutation(&within.cloned().collect::<Vec<_>>())
    }

    #[test]
    fn failed_compare_yields_guards_that_imply_failure() {
        let operands = (0..4).flat_map(|n| {
            [
                Operand::Version(n),
                Operand::Lease(LeaseId(n)),
                Operand::Value(vec![n as u8].into()),
            ]
        });
        let states = states();
        let mut refuted = 0;
        for operand in operands {
            for relation in [
                Relation::Equal,
                Relation::NotEqual,
                Relation::Less,
                Relation::Greater,
            ] {
                for span in [Span::One("a".into()), Span::From("a".into())] {
                    let condition = Condition {
                        span,
                        relation,
                        operand: operand.clone(),
                    };
                    for (now, guards) in states
                        .iter()
                        .filter_map(|now| Some((now, refute(&condition, now)?)))
                    {
                        let hold =
                            |state: &[Entry]| guards.iter().all(|guard| refute(guard, state).is_none());
                        assert!(hold(now), "{condition:?} {now:?}");
                        assert!(
                            states
                                .iter()
                                .all(|later| !hold(later) || refute(&condition, later).is_some()),
                            "{condition:?} {now:?}"
                        );
                        refuted += 1;
                    }
                }
            }
        }
        assert!(refuted > 500, "{refuted}");
    }
}
