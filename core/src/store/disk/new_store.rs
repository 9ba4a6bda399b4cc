//! Lays out an empty store.

use super::blocks::{Headers, Label, MAP_BYTES, Root};
use super::layout::{COPIES, Layout, MAPS, MARKERS, ROOTS, SEAT_MARKERS, SEATS_END};
use crate::format::ids::BlockNo;
use crate::format::{Kind, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::store::counters::Counters;
use crate::store::limits::Block;
use crate::store::rules::Marker;
use crate::store::tree::{Link, Page, map_bytes};

/// The place of the first leaf.
const LEAF: u32 = 1;

/// The writes that put an empty store into the reserved blocks of a new volume. Make them before
/// those of [`NewVolume`](crate::NewVolume), so that no leader finds the volume without its store.
#[derive(Clone, Copy, Debug)]
pub struct NewStore {
    headers: Headers,
    layout: Layout,
}

impl NewStore {
    /// A store for the volume with this first super block.
    ///
    /// # Panics
    /// If the layout has more blocks than the volume has reserved, or if only one of them has seats.
    pub fn new(state: &SuperBlock, layout: Layout, checksum: Checksum) -> Self {
        assert!(
            layout.blocks() <= state.geometry.reserved_blocks,
            "the store fits"
        );
        assert!(
            layout.has_seats == state.geometry.has_seats(),
            "both have seats, or neither"
        );
        let (volume, first) = (state.volume, state.geometry.reserved);
        let headers = Headers {
            volume,
            first,
            checksum,
        };
        Self { headers, layout }
    }

    /// Calls `write` for each block, which must be durable before `write` returns.
    ///
    /// # Errors
    /// The first error of `write`. The volume then has no store.
    pub fn lay_out<E>(
        &self,
        block: &mut Block,
        mut write: impl FnMut(BlockNo, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (headers, layout) = (&self.headers, &self.layout);
        let root = Root {
            tree: Link {
                place: LEAF,
                birth: 0,
            },
            used: 1,
            counters: Counters::NEW,
            ..Root::default()
        };
        let map = layout.map(0, 0)..layout.map(0, 1);
        // The label comes last.
        for at in (MARKERS..ROOTS + COPIES)
            .chain((SEAT_MARKERS..SEATS_END).filter(|_| layout.has_seats))
            .chain(map)
            .chain([layout.page(LEAF)])
            .chain(0..COPIES)
        {
            match at {
                ..MARKERS => headers.write_label(
                    block,
                    at,
                    Label {
                        layout: *layout,
                        is_closed: false,
                    },
                ),
                MARKERS..ROOTS => headers.write_marker(block, at, 0),
                ROOTS..MAPS => headers.write_root(block, at, &root),
                SEAT_MARKERS..SEATS_END if layout.has_seats => {
                    let (number, host) = (0, None);
                    headers.write_seat_marker(block, at, Marker { number, host });
                }
                _ if at == layout.page(LEAF) => {
                    Page::of_mut(block).clear(0, 0);
                    headers.finish(block, Kind::StorePage, at);
                }
                _ => {
                    let bits = map_bytes(0, layout.zone_pages)
                        .checked_sub((at - layout.map(0, 0)) as usize * MAP_BYTES);
                    let mut part = [0; MAP_BYTES];
                    if let Some(first_bits) = bits.and_then(|bits| part.get_mut(bits)) {
                        *first_bits = 1 << LEAF;
                    }
                    headers.write_map(block, at, root.name, &part);
                }
            }
            write(headers.block(at), block)?;
        }
        Ok(())
    }
}
