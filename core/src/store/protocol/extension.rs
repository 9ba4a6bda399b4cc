//! The requests that format 2 of the store adds.

use super::bytes::{Input, Output};
use super::request::LeaseId;
use crate::store::limits::{ADVANCE_MAX, KEY_BYTES_MAX};

/// A request beside [`Request`](super::request::Request). A store of format 1 refuses it as
/// [`Malformed`](super::answer::Failure::Malformed).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Extension<'a> {
    /// Makes a lease with an id from 1 to 2^63 - 1. The answer is `Outcome` and `Lease`. If a lease
    /// has this id, the outcome has not `succeeded`, and nothing follows.
    Grant {
        /// The id.
        id: LeaseId,
        /// The lease ends this long after its last keep-alive.
        time_ms: u64,
    },
    /// Lists some keys of a lease. The answer is `Outcome`, items that have only key and lease, and
    /// `Done`, which says whether there are more.
    KeysOf {
        /// The lease.
        lease: LeaseId,
        /// The last key of the answer before, or nothing.
        above: &'a [u8],
    },
    /// Raises the revision to this one, at most 2^52, and gives up all below it. The ids of new
    /// leases rise with it. So a restored store repeats no number of its original.
    Advance(u64),
}

const GRANT: u8 = 13;
const KEYS_OF: u8 = 14;
const ADVANCE: u8 = 15;

impl<'a> Extension<'a> {
    /// Writes the request into `buffer`, and returns its length.
    ///
    /// # Errors
    /// The length that is needed, if `buffer` is shorter.
    pub fn encode(&self, buffer: &mut [u8]) -> Result<usize, usize> {
        let mut out = Output::new(buffer);
        match *self {
            Self::Grant { id, time_ms } => out.u8(GRANT).u64(id.0).u64(time_ms),
            Self::KeysOf { lease, above } => out.u8(KEYS_OF).u64(lease.0).short(above),
            Self::Advance(revision) => out.u8(ADVANCE).u64(revision),
        };
        if out.fits() {
            Ok(out.length)
        } else {
            Err(out.length)
        }
    }

    /// Each request begins with its kind and a number.
    pub(super) fn decode(kind: u8, number: u64, rest: &mut Input<'a>) -> Option<Self> {
        Some(match (kind, LeaseId(number)) {
            (GRANT, id) if id != LeaseId::NONE && !id.is_of_mount() => Self::Grant {
                id,
                time_ms: rest.u64().filter(|&time_ms| time_ms > 0)?,
            },
            (KEYS_OF, lease) => Self::KeysOf {
                lease,
                above: rest.short().filter(|key| key.len() <= KEY_BYTES_MAX)?,
            },
            (ADVANCE, _) if number <= ADVANCE_MAX => Self::Advance(number),
            _ => return None,
        })
    }
}
