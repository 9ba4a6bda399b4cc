//! What `ostrakon state import` does, for a disk in memory.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::Stored;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::platform::checksum;
use ostrakon_core::server::stream::Site;
use ostrakon_core::{BlockNo, SuperBlock, Term};

/// Exports the application's state, and imports it into the same volume.
pub fn restore_state(disk: &mut [u8]) {
    let memory = vec![0; disk.len()];
    let blocks = disk.as_chunks_mut::<BLOCK_BYTES>().0;
    let at = SUPER_COPIES[0];
    let state = SuperBlock::decode(&blocks[at.0 as usize], at, None, checksum::portable).expect("a volume");
    let site = Site {
        volume: state.volume,
        first: state.geometry.reserved,
        blocks: state.geometry.reserved_blocks,
        term: Term(0),
        clients: state.geometry.clients_max,
        checksum: checksum::portable,
    };

    let read = |at: BlockNo, block: &mut [u8; BLOCK_BYTES]| {
        *block = blocks[at.0 as usize];
        true
    };
    let export = Stored::load(&site, memory, read).expect("an intact state");
    let export = export.expect("a volume with a state");

    let write = |at: BlockNo, block: &[u8; BLOCK_BYTES]| {
        blocks[at.0 as usize] = *block;
        Ok::<(), std::convert::Infallible>(())
    };
    let Ok(()) = export.import(&site, Some(&export), 0, write);
}
