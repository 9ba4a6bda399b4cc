//! A request as the leader reads it, in place, from a frame or from the write-ahead log.

use super::bytes::{Input, Output};
use super::extension::{Extension, split_precondition};
use super::list::{Limits, List};
use super::request::{Compare, Control, Keys, LeaseId, Op, TXN, WATCH, Watch};
use crate::format::ids::Rid;
use crate::store::limits::{Format, KEY_BYTES_MAX, LARGE_KEY_BYTES_MAX, SERVES_LARGE};

/// The lists of a transaction.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Txn<'a> {
    pub(in crate::store) compares: List<'a, Compare<'a>>,
    then: List<'a, Op<'a>>,
    otherwise: List<'a, Op<'a>>,
}

impl<'a> Txn<'a> {
    /// The branch to execute.
    pub(in crate::store) const fn ops(&self, succeeded: bool) -> List<'a, Op<'a>> {
        if succeeded { self.then } else { self.otherwise }
    }

    /// The operations of both lists.
    pub(in crate::store) fn all_ops(&self) -> impl Iterator<Item = Op<'a>> + use<'a> {
        self.then.iter().chain(self.otherwise.iter())
    }
}

/// A request that the leader issues to itself. Clients cannot send one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::store) enum InternalRequest {
    /// Revokes a lease, unless it was kept alive meanwhile.
    Expire(LeaseId),
    /// Deletes a departed mount's keys, session and saved results.
    Forget(Rid),
    /// Only logs the lease clock.
    Tick,
}

/// A request as the server reads it.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) enum Parsed<'a> {
    Txn(Txn<'a>),
    Watch(Watch<'a>),
    Control(Control),
    Extension(Extension<'a>),
    /// Opens the session of a mount, unless it has one. It has `succeeded` if the mount has no saved
    /// results (S8).
    Open,
    Internal(InternalRequest),
}

/// [`Parsed::Open`], encoded.
pub(in crate::store) const OPEN: &[u8] = &[11, 0, 0, 0, 0, 0, 0, 0, 0];

impl InternalRequest {
    pub(in crate::store) fn encode(self, buffer: &mut [u8]) -> usize {
        let (kind, number) = match self {
            Self::Expire(lease) => (9, lease.0),
            Self::Forget(rid) => (10, rid.value()),
            Self::Tick => (12, 0),
        };
        Output::new(buffer).u8(kind).u64(number).length
    }
}

impl<'a> Parsed<'a> {
    /// Reads a request, and checks its keys and each element of its lists.
    pub(in crate::store) fn check(bytes: &'a [u8], limits: Limits) -> Option<Self> {
        Self::read(bytes).filter(|parsed| match parsed {
            Self::Txn(txn) => {
                txn.compares.is_valid(limits) && txn.then.is_valid(limits) && txn.otherwise.is_valid(limits)
            }
            Self::Watch(watch) => watch.keys.longest_bytes() <= limits.key_bytes,
            Self::Extension(
                Extension::KeysOf { above: key, .. }
                | Extension::ManyKeysOf { above: key, .. }
                | Extension::AwaitDeletion { key },
            ) => key.len() <= limits.key_bytes,
            _ => true,
        })
    }

    /// Parses a request without validating its lists, and skips its precondition.
    pub(in crate::store) fn read(bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input(split_precondition(bytes).1);
        let parsed = match input.u8()? {
            TXN => {
                // The header has the byte lengths of the first two lists. The third takes the rest.
                let compares = input.u32()?;
                let then = input.u32()?;
                return Some(Self::Txn(Txn {
                    compares: List::new(input.bytes(compares as usize)?),
                    then: List::new(input.bytes(then as usize)?),
                    otherwise: List::new(input.0),
                }));
            }
            WATCH => Self::Watch(Watch {
                keys: Keys::decode(&mut input)?,
                from: input.u64()?,
                previous: input.flag()?,
            }),
            // All other requests start with a kind and one number. The kinds 3 to 8 must match
            // `Request::encode`, and 9 to 12 `InternalRequest::encode` and `OPEN`.
            kind => match (kind, input.u64()?) {
                (3, time_ms @ 1..) => Self::Control(Control::Grant(time_ms)),
                (4, id) => Self::Control(Control::KeepAlive(LeaseId(id))),
                (5, id) => Self::Control(Control::Revoke(LeaseId(id))),
                (6, id) => Self::Control(Control::Leases(LeaseId(id))),
                (7, revision) => Self::Control(Control::Compact(revision)),
                (8, 0) => Self::Control(Control::Usage),
                (9, id) => Self::Internal(InternalRequest::Expire(LeaseId(id))),
                (10, rid) => Self::Internal(InternalRequest::Forget(Rid::new(rid)?)),
                (11, 0) => Self::Open,
                (12, 0) => Self::Internal(InternalRequest::Tick),
                (kind, number) => Self::Extension(Extension::decode(kind, number, &mut input)?),
            },
        };
        input.end(parsed)
    }

    /// Whether the request must not be applied twice. It then needs a session and a saved result.
    pub(in crate::store) fn needs_dedup(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.all_ops().any(|op| !matches!(op, Op::Range(_))),
            Self::Control(control) => matches!(
                control,
                Control::Grant(_) | Control::Revoke(_) | Control::Compact(_)
            ),
            Self::Extension(extension) => !extension.only_reads(),
            Self::Watch(_) | Self::Open | Self::Internal(_) => false,
        }
    }

    /// Whether the request reads or changes keys or leases. An empty transaction only reports the revision.
    pub(in crate::store) fn uses_keys_or_leases(&self) -> bool {
        match self {
            Self::Txn(txn) => txn.compares.at(0).is_some() || txn.all_ops().next().is_some(),
            Self::Watch(_) => true,
            Self::Control(control) => !matches!(control, Control::Usage | Control::Compact(_)),
            Self::Extension(extension) => matches!(
                extension,
                Extension::Grant { .. }
                    | Extension::KeysOf { .. }
                    | Extension::ManyKeysOf { .. }
                    | Extension::ManyLeases { .. }
                    | Extension::AwaitDeletion { .. }
            ),
            Self::Open | Self::Internal(_) => false,
        }
    }

    /// The key whose deletion the request waits for.
    pub(in crate::store) const fn awaited_key(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Extension(Extension::AwaitDeletion { key }) if SERVES_LARGE => Some(key),
            _ => None,
        }
    }

    /// The TTL of the lease that the request grants.
    pub(in crate::store) const fn granted_ms(&self) -> Option<u64> {
        match *self {
            Self::Control(Control::Grant(time_ms)) | Self::Extension(Extension::Grant { time_ms, .. }) => {
                Some(time_ms)
            }
            _ => None,
        }
    }

    /// Whether every release that serves this format could read the request in the log.
    pub(in crate::store) fn fits(&self, format: Format) -> bool {
        match self {
            Self::Extension(extension) => format >= extension.format(),
            _ => true,
        }
    }

    /// A transaction's first key, for read-ahead. `bytes` may be truncated.
    pub(in crate::store) fn first_key(bytes: &'a [u8]) -> Option<&'a [u8]> {
        let mut input = Input(split_precondition(bytes).1.strip_prefix(&[TXN])?);
        // Skip the two list lengths. Every compare and operation then starts with its keys.
        input.u64()?;
        let key_bytes = if SERVES_LARGE {
            LARGE_KEY_BYTES_MAX
        } else {
            KEY_BYTES_MAX
        };
        Keys::decode(&mut input)
            .map(|keys| keys.start())
            .filter(|key| key.len() <= key_bytes)
    }
}
