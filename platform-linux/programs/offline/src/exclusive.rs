//! Helpers for the offline commands that rewrite a volume.
//!
//! These commands must be safe to rerun after a power failure, so each write is durable before the next
//! begins. The caller has exclusive use of the device.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{BlockNo, Copies, SuperBlock, SuperView};
use ostrakon_linux_shim::disk::{AlignedBuffer, DeviceFile, IoError};

use super::change::{self, ChangeError};
use super::{Region, Table, Volume, checksum, writes};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes whole blocks durably. Tests substitute it to simulate power failures.
pub(crate) type Write<'a> = dyn FnMut(&DeviceFile, BlockNo, &[u8]) -> Result<(), IoError> + 'a;

pub fn write_durably(device: &DeviceFile, at: BlockNo, bytes: &[u8]) -> Result<(), IoError> {
    let mut buffer = AlignedBuffer::blocks(bytes.len() / BLOCK_BYTES);
    buffer.bytes_mut().copy_from_slice(bytes);
    writes::write(device, at, buffer.bytes(), true)
}

/// Makes the writes in order, and stops at the first error. So a crash leaves a prefix of them, and at most one
/// torn write.
pub(super) fn write_all(
    volume: &Volume,
    blocks: impl IntoIterator<Item = (BlockNo, impl AsRef<[u8]>)>,
    write: &mut Write<'_>,
) -> Result<(), ChangeError> {
    let device = volume.device();
    blocks.into_iter().try_for_each(|(at, block)| {
        write(device, at, block.as_ref()).map_err(|error| change::io_error(device, at.0, error))
    })
}

/// The superblock, as if an interrupted command had written both copies. Such a command leaves one copy destroyed,
/// or two that differ but both record the last leader's clean stop.
pub(super) fn completed_view(volume: &Volume) -> SuperView {
    let mut view = *volume.view();
    if !matches!(view.copies, Copies::Newer(newer) if !has_same_stop(volume, 1 - newer)) {
        view.copies = Copies::Equal;
    }
    view
}

/// Whether this older copy of the superblock records the same clean stop as the newer one.
fn has_same_stop(volume: &Volume, copy: usize) -> bool {
    let newer = &volume.view().state;
    let decode = |at, bytes: &[u8]| SuperBlock::decode(bytes, at, None, checksum);
    volume.read_with_retries(SUPER_COPIES[copy], 1, decode)[0].is_ok_and(|older| {
        older.silent_up_to == newer.silent_up_to
            || (older.server == newer.server && older.live_server().is_none())
    })
}

/// Fails unless the device shows that nobody is mounted. It tolerates what an interrupted command leaves behind.
pub(super) fn check_idle(volume: &Volume, region: &Region, table: &Table) -> Result<(), ChangeError> {
    change::check_idle(&completed_view(volume), region, table)
}

/// For voters that did not stop cleanly, and that the operator confirms to be stopped: waits for their
/// last writes. Fails with `unclean` if the leader still listens, even if it is paused, and also if the
/// election or the log advances meanwhile.
pub(super) fn await_crashed_voters(
    volume: &Volume,
    region: &Region,
    write_time: Duration,
    unclean: ChangeError,
) -> Result<(), ChangeError> {
    let listens = |addr: SocketAddr| TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).is_ok();
    if !volume.has_serial_leader() && volume.state().server_addr.is_some_and(listens) {
        return Err(unclean);
    }

    let logged = volume.log_position().logged;
    std::thread::sleep(write_time);
    if volume.log_position().logged == logged && Region::read(volume).blocks == region.blocks {
        Ok(())
    } else {
        Err(ChangeError::Changed)
    }
}

/// The writes that replace the superblock of an idle volume by `state`.
///
/// With a fence, the last leader's clean stop counts only if both copies are equal, or the newer one stands alone
/// (R7). So a preliminary copy stands alone until the other one is written. An interruption would otherwise get that
/// leader's host powered off.
pub(super) fn superblock_update(volume: &Volume, state: &SuperBlock) -> Vec<(BlockNo, Vec<u8>)> {
    let [first, second] = superblock_copies(volume, state);
    if state.geometry.has_seats() {
        return vec![first, second];
    }

    let preliminary = SuperBlock {
        seq: state.seq + 1,
        alone: true,
        ..*state
    };
    let [preliminary, _] = superblock_copies(volume, &preliminary);
    vec![preliminary, second, first]
}

/// Encodes both superblock copies, in the order in which they must be written. The copy with the newest valid
/// state comes last, so that a torn first write cannot destroy it (R8).
pub(super) fn superblock_copies(volume: &Volume, state: &SuperBlock) -> [(BlockNo, Vec<u8>); 2] {
    let first = volume.view().first_to_write();
    [first, 1 - first].map(|copy| {
        let mut block = vec![0; BLOCK_BYTES];
        state.encode(SUPER_COPIES[copy], checksum, &mut block);
        (SUPER_COPIES[copy], block)
    })
}
