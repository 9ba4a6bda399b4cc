//! Makes, inspects and damages the image of a store, for the tests of the offline tools and their commands.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_core::store::tools::Codec;
use ostrakon_harness::released;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::{Volume, checksum};
use tempfile::NamedTempFile;

/// A temporary image. It is in memory, because the tests make thousands of durable writes.
pub fn image(bytes: &[u8]) -> NamedTempFile {
    let file = NamedTempFile::new_in("/dev/shm")
        .or_else(|_| NamedTempFile::new())
        .unwrap();
    fs::write(&file, bytes).unwrap();
    file
}

/// Flips one bit of a block.
pub fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at * BLOCK_BYTES + 100] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The layouts that a leader could take, if one copy of the label were lost.
pub fn open_layouts(path: &Path) -> Vec<Layout> {
    let state = *Volume::open(path, Access::Read).unwrap().state();
    let mut bytes = vec![0; 22 * BLOCK_BYTES];
    let offset = state.geometry.reserved.0 * BLOCK_BYTES as u64;
    fs::File::open(path)
        .unwrap()
        .read_exact_at(&mut bytes, offset)
        .unwrap();
    let copies = bytes.chunks(BLOCK_BYTES).zip(0..);
    let labels = copies.filter_map(|(block, at)| Codec::of_label(&state, checksum, block, at));
    labels
        .filter(|(_, label)| !label.is_closed)
        .map(|(_, label)| label.layout)
        .collect()
}

/// The blocks of this kind that contain `bytes`.
pub fn blocks_with(path: &Path, kind: u8, bytes: &[u8]) -> Vec<usize> {
    let has = |block: &[u8]| block[10] == kind && block.windows(bytes.len()).any(|part| part == bytes);
    fs::read(path)
        .unwrap()
        .chunks(BLOCK_BYTES)
        .zip(0..)
        .filter(|(block, _)| has(block))
        .map(|(_, at)| at)
        .collect()
}

/// The store as its leader left it at the kill, on a volume that all have left since. Also returns
/// the first block of the store.
pub fn killed(release: &str) -> (Vec<u8>, usize) {
    let clean = released::stored(&format!("{release}/store.img")).unwrap();
    let mut killed = released::stored(&format!("{release}/store-killed.img")).unwrap();
    let volume = Volume::open(image(&clean).path(), Access::Read).unwrap();
    let first = volume.state().geometry.reserved.0 as usize;
    killed[..first * BLOCK_BYTES].copy_from_slice(&clean[..first * BLOCK_BYTES]);
    (killed, first)
}
