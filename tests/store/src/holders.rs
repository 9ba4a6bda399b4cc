//! The hosts that have the seats of a simulated store.

use ostrakon_core::store::rules::{Marker, SEAT_TURNS, TURNS};
use ostrakon_core::store::tools::Codec;
use ostrakon_core::store::{SeatHolder, SeatNumber};
use ostrakon_core::{HostId, SuperBlock};

use crate::device::Device;

/// The simulated host of a seat.
pub fn holder(seat: SeatNumber) -> SeatHolder {
    SeatHolder::new(HostId(seat.index()), ([10, 0, 0, 1], 340).into())
}

/// The codec for the layout in the device's first label.
pub fn codec(state: &SuperBlock, device: &mut Device) -> Codec {
    Codec::of_label(state, crc32c::crc32c, device.block(0), 0)
        .unwrap()
        .0
}

pub(crate) fn assign_seats(state: &SuperBlock, device: &mut Device) {
    let codec = codec(state, device);
    for block_set in 0..TURNS {
        let host = Some(holder(SeatNumber::ALL[(block_set / SEAT_TURNS) as usize]));
        for at in Codec::seat_marker_blocks(block_set) {
            *device.block(at) = codec.seat_marker(at, Marker { number: 0, host }).1.to_vec();
        }
    }
}
