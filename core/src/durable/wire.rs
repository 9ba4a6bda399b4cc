//! The stream frames: one for a request, and one for its response. A body follows each header.

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::MESSAGE_BYTES_MAX;
use super::spec::RawLabel;
use crate::server::stream::FrameBuffer;

/// A byte with which no frame of the store begins, and the protocol version.
pub(super) const MARKER: [u8; 2] = [0xff, 1];

/// Begins a request to the table of fenced clients. Its body is an entry, and its response has [`MARKER`].
pub(super) const TABLE_MARKER: [u8; 2] = [0xff, 2];

/// The sequence number of an ID query, which asks whether the client's ID has a saved result. No request has it. An ID query
/// claims a session, so that no leader applies it. The response is `Evicted` for an unused ID, and success otherwise.
pub(super) const ID_QUERY: u64 = 0;

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct RequestHead {
    pub(super) marker: [u8; 2],
    /// 1 if an earlier request has succeeded, so that the client may hold something.
    pub(super) has_session: u8,
    pub(super) sequence: U64,
    pub(super) label: RawLabel,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct ResponseHead {
    pub(super) marker: [u8; 2],
    pub(super) sequence: U64,
    pub(super) result: U32,
}

const _: () = assert!(size_of::<RequestHead>() + MESSAGE_BYTES_MAX <= size_of::<FrameBuffer>());

/// Writes a header and its body, and returns their length.
pub(super) fn join(out: &mut [u8], head: &[u8], body: &[u8]) -> usize {
    out[..head.len()].copy_from_slice(head);
    out[head.len()..][..body.len()].copy_from_slice(body);
    head.len() + body.len()
}
