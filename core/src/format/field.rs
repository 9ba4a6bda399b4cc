//! Encoding and validation of the fields that several block and message formats share: addresses,
//! ballots, flags and reserved bytes. Decoders validate first, so the accessors cannot fail.

use core::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::ids::{Ballot, Rid, Term};
use super::wire::WireError;
use super::{BlockError, Field};
use crate::base::checksum::all_zero;
use crate::bounds::TERM_MAX;

/// A field with an invalid value. It converts to the error of its block or message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BadField {
    pub(super) name: Field,
    pub(super) found: u64,
}

impl From<BadField> for BlockError {
    fn from(BadField { name, found }: BadField) -> Self {
        Self::Field { name, found }
    }
}

impl From<BadField> for WireError {
    fn from(bad: BadField) -> Self {
        Self::Field(bad.name)
    }
}

/// Rejects `found` unless `is_valid`.
pub(super) fn check(is_valid: bool, name: Field, found: u64) -> Result<(), BadField> {
    if is_valid {
        Ok(())
    } else {
        Err(BadField { name, found })
    }
}

/// Refuses bytes that are not all zero. The error shows the first non-zero byte.
pub(super) fn zero(name: Field, bytes: &[u8]) -> Result<(), BadField> {
    let found = first_nonzero(bytes);
    check(found == 0, name, found.into())
}

/// The first byte that is not zero; 0 if there is none.
fn first_nonzero(bytes: &[u8]) -> u8 {
    if all_zero(bytes) {
        return 0;
    }
    bytes.iter().copied().find(|&byte| byte != 0).unwrap_or(0)
}

/// Like [`zero`], for a short array. A 64-bit processor compares it without a loop.
pub(super) fn zero_array<const N: usize>(name: Field, bytes: &[u8; N]) -> Result<(), BadField> {
    if cfg!(target_pointer_width = "64") && *bytes == [0; N] {
        return Ok(());
    }
    zero(name, bytes)
}

/// Refuses flags that this version does not know.
pub(super) fn flags(name: Field, found: u64, known: u64) -> Result<(), BadField> {
    check(found & !known == 0, name, found)
}

/// Reads a term, and refuses one above [`TERM_MAX`].
pub(super) fn term(name: Field, stored: U64) -> Result<Term, BadField> {
    check(stored.get() <= TERM_MAX, name, stored.get())?;
    Ok(Term(stored.get()))
}

/// Whether a stored term is higher than any sequence of elections can reach.
pub(super) fn exceeds_term_max(stored: U64) -> bool {
    stored.get() > TERM_MAX
}

/// Reads a rid, and refuses 0.
pub(super) fn rid(name: Field, stored: U64) -> Result<Rid, BadField> {
    Rid::new(stored.get()).ok_or(BadField { name, found: 0 })
}

/// Reads a rid that was already verified.
pub(super) fn verified_rid(stored: U64) -> Rid {
    Rid::new(stored.get()).unwrap_or_else(|| unreachable!("it was verified"))
}

/// Verifies an optional ballot. Term and rid are both zero, or neither is.
pub(super) fn ballot(name: Field, stored: &BallotBytes) -> Result<(), BadField> {
    let term = term(name, stored.term)?;
    check((term == Term(0)) == (stored.rid.get() == 0), name, term.0)
}

/// A ballot on the device or the wire; all zero where there is none.
#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct BallotBytes {
    pub(super) term: U64,
    pub(super) rid: U64,
}

const _: () = assert!(size_of::<BallotBytes>() == 16);

impl BallotBytes {
    /// The ballot, after [`ballot`] has verified it.
    pub(super) fn get(&self) -> Option<Ballot> {
        let term = Term(self.term.get());
        Rid::new(self.rid.get()).map(|rid| Ballot { term, rid })
    }
}

impl From<Option<Ballot>> for BallotBytes {
    fn from(ballot: Option<Ballot>) -> Self {
        Self {
            term: ballot.map_or(0, |ballot| ballot.term.0).into(),
            rid: ballot.map_or(0, |ballot| ballot.rid.value()).into(),
        }
    }
}

const FAMILY_NONE: u8 = 0;
const FAMILY_IPV4: u8 = 4;
const FAMILY_IPV6: u8 = 6;

/// An address on the device or the wire; all zero where there is none.
#[derive(
    Clone, Copy, PartialEq, Eq, Hash, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub(crate) struct AddrBytes {
    family: u8,
    reserved: u8,
    port: U16,
    scope: U32,
    ip: [u8; 16],
}

const _: () = assert!(size_of::<AddrBytes>() == 24);
const _: () = assert!(core::mem::offset_of!(AddrBytes, port) == 2);
const _: () = assert!(core::mem::offset_of!(AddrBytes, scope) == 4);
const _: () = assert!(core::mem::offset_of!(AddrBytes, ip) == 8);

impl From<SocketAddr> for AddrBytes {
    fn from(addr: SocketAddr) -> Self {
        let mut ip = [0; 16];
        let (family, scope) = match addr {
            SocketAddr::V4(v4) => {
                ip[..4].copy_from_slice(&v4.ip().octets());
                (FAMILY_IPV4, 0)
            }
            // The flow label is not stored: it concerns only one host's packets.
            SocketAddr::V6(v6) => {
                ip = v6.ip().octets();
                (FAMILY_IPV6, v6.scope_id())
            }
        };
        Self {
            family,
            reserved: 0,
            port: addr.port().into(),
            scope: scope.into(),
            ip,
        }
    }
}

impl From<Option<SocketAddr>> for AddrBytes {
    fn from(addr: Option<SocketAddr>) -> Self {
        addr.map_or_else(
            || Self {
                family: FAMILY_NONE,
                reserved: 0,
                port: 0.into(),
                scope: 0.into(),
                ip: [0; 16],
            },
            Self::from,
        )
    }
}

impl AddrBytes {
    /// Verifies the address. There may be none.
    pub(crate) fn validate(&self) -> Result<(), BadField> {
        zero(Field::AddrReserved, self.reserved.as_bytes())?;
        // `used` is the number of bytes of `ip` that the family needs. The rest must be zero, and so must
        // the scope. IPv6 uses all of both, so it has nothing more to check.
        let used = match self.family {
            FAMILY_NONE => {
                zero(Field::AddrPort, self.port.as_bytes())?;
                0
            }
            FAMILY_IPV4 => 4,
            found => return check(found == FAMILY_IPV6, Field::AddrFamily, found.into()),
        };
        zero(Field::AddrScope, self.scope.as_bytes())?;
        zero(Field::AddrIp, &self.ip[used..])
    }

    pub(super) const fn is_some(&self) -> bool {
        self.family != FAMILY_NONE
    }

    /// The address, which must have passed [`validate`](Self::validate).
    pub(crate) fn get(&self) -> Option<SocketAddr> {
        self.is_some().then(|| self.verified())
    }

    /// The address, which must have passed [`validate_present`](Self::validate_present).
    #[cfg_attr(not(target_pointer_width = "64"), inline(never))]
    pub(crate) fn verified(&self) -> SocketAddr {
        if self.family == FAMILY_IPV6 {
            let ip = Ipv6Addr::from(self.ip);
            return SocketAddrV6::new(ip, self.port.get(), 0, self.scope.get()).into();
        }
        let [a, b, c, d, ..] = self.ip;
        SocketAddrV4::new(Ipv4Addr::new(a, b, c, d), self.port.get()).into()
    }

    /// Verifies the address, which must be there.
    pub(super) fn validate_present(&self) -> Result<(), BadField> {
        self.validate()?;
        check(self.is_some(), Field::AddrFamily, FAMILY_NONE.into())
    }
}
