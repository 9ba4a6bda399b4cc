//! Seats, and the encoding of their epoch records (`Marker`), for a store without a fence (F1 to F8).
//!
//! A *seat* gives one host exclusive use of two of the store's four block sets. So an old leader that is
//! still running cannot overwrite what its successor on the other host writes.

use core::net::SocketAddr;

use zerocopy::{FromBytes, IntoBytes};

use super::blocks::{Headers, counter};
use super::layout::{COPIES, SEAT_EPOCH_RECORDS};
use crate::format::Kind;
use crate::format::field::AddrBytes;
use crate::format::ids::HostId;
use crate::store::limits::Block;
use crate::store::rules::Marker;

/// One of the two seats. Only a host with a seat leads a volume without a fence.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum SeatNumber {
    /// Owns the store's block sets 0 and 1.
    One,
    /// Owns the store's block sets 2 and 3.
    Two,
}

impl SeatNumber {
    /// Both seats.
    pub const ALL: [Self; 2] = [Self::One, Self::Two];

    /// 0 or 1, as the [rules](crate::store::rules) count.
    #[doc(hidden)]
    pub const fn index(self) -> u64 {
        self as u64
    }
}

impl core::fmt::Display for SeatNumber {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}", self.index() + 1)
    }
}

/// The host that holds a seat. Cloned virtual machines may share a host id, so the address counts too.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub struct SeatHolder {
    /// The machine.
    pub host: HostId,
    /// Where its voter serves.
    pub addr: SocketAddr,
}

impl SeatHolder {
    /// The holder with this id and server address.
    pub fn new(host: HostId, addr: SocketAddr) -> Self {
        // Normalize to the on-disk form, which has no IPv6 flow label.
        let addr = AddrBytes::from(addr).verified();
        Self { host, addr }
    }
}

/// The seat of this host.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct OwnSeat {
    pub(in crate::store) number: SeatNumber,
    pub(in crate::store) holder: SeatHolder,
}

/// The address of one copy of a block set's epoch record.
pub(super) const fn seat_epoch_block(block_set: u64, copy: u64) -> u64 {
    SEAT_EPOCH_RECORDS + block_set * COPIES + copy
}

impl Headers {
    pub(super) fn write_seat_epoch_record(&self, block: &mut Block, at: u64, record: Marker<SeatHolder>) {
        let (host, addr) = record.host.map(|holder| (holder.host.0, holder.addr)).unzip();
        self.write(block, Kind::StoreMarker, at, |out| {
            out.u64(record.number)
                .u64(host.unwrap_or(0))
                .bytes(AddrBytes::from(addr).as_bytes());
        });
    }

    pub(super) fn read_seat_epoch_record(&self, bytes: &[u8], at: u64) -> Option<Marker<SeatHolder>> {
        self.read(bytes, Kind::StoreMarker, at, |input| {
            let number = counter(input)?;
            let host = HostId(input.u64()?);
            let addr = AddrBytes::ref_from_bytes(input.bytes(size_of::<AddrBytes>())?).ok()?;
            addr.validate().ok()?;
            let host = addr.get().map(|addr| SeatHolder { host, addr });
            Some(Marker { number, host })
        })
    }
}
