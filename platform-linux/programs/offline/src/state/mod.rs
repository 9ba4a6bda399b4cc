//! Reads a durable application's state, also under a running leader, and imports one into an idle volume.

pub mod file;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::durable::{FIRST_WRITE, FenceStage, FencedClient, Problem, Stored};
use ostrakon_core::server::stream::Site;
use ostrakon_core::{BlockNo, Term};
use ostrakon_linux_shim::disk::AlignedBuffer;
use ostrakon_linux_shim::entropy;

use super::change::{self, ChangeError};
use super::exclusive::{Write, check_idle, write_all};
use super::reserved::{LARGEST, application_label, first_foreign_block, state_of_other_volume};
use super::{Region, StoreHead, Table, Volume, checksum};

/// The blocks per read. The state's two copies are interleaved in stripes, and this covers one stripe of
/// each. A single read is short enough to fit between a busy leader's writes to one of the copies.
const WINDOW_BLOCKS: u64 = 64;

const READ_ATTEMPTS: u32 = 20;
const READ_PAUSE: Duration = Duration::from_millis(10);

/// The memory with which a read begins.
const FIRST_BYTES: usize = 128 << 10;

pub type State = Stored<Vec<u8>>;

fn site(volume: &Volume) -> Site {
    let state = volume.state();
    Site {
        volume: state.volume,
        first: state.geometry.reserved,
        blocks: state.geometry.reserved_blocks,
        term: Term(0),
        clients: state.geometry.clients_max,
        checksum,
    }
}

/// The newest intact copy, which has everything that was acknowledged before this call. `None` if the volume
/// has no application.
pub fn read_state(volume: &Volume) -> Result<Option<State>, Problem> {
    if application_label(volume).is_none() {
        return Ok(None);
    }

    let site = site(volume);
    let mut bytes = FIRST_BYTES;
    let mut attempts = 1;
    loop {
        match Stored::load(&site, vec![0; bytes], reader(volume)) {
            // The state's size is unknown, so the memory grows until it would hold the largest valid state.
            Err(Problem::LimitsTooSmall) if bytes < LARGEST.memory_bytes(site.clients) => bytes *= 4,
            Err(Problem::LimitsTooSmall) => return Err(Problem::Corrupt),
            // A read that races with a running leader's writes can look corrupt.
            Err(Problem::Corrupt) if attempts < READ_ATTEMPTS && volume.view().live_server().is_some() => {
                attempts += 1;
                std::thread::sleep(READ_PAUSE);
            }
            result => return result,
        }
    }
}

/// A block reader that caches one window. If the window cannot be read, it reads the block alone.
fn reader(volume: &Volume) -> impl FnMut(BlockNo, &mut [u8; BLOCK_BYTES]) -> bool {
    let geometry = volume.state().geometry;
    let mut window = AlignedBuffer::blocks(WINDOW_BLOCKS as usize);
    let mut cached = 0..0;
    let mut single = AlignedBuffer::blocks(1);
    move |at, block| {
        if !cached.contains(&at.0) && (geometry.reserved.0..geometry.total_blocks()).contains(&at.0) {
            let first = at.0 - (at.0 - geometry.reserved.0) % WINDOW_BLOCKS;
            let count = WINDOW_BLOCKS.min(geometry.total_blocks() - first);
            let bytes = &mut window.bytes_mut()[..count as usize * BLOCK_BYTES];
            cached = match volume.device().read_at(BlockNo(first), bytes) {
                Ok(()) => first..first + count,
                Err(_) => 0..0,
            };
        }

        if cached.contains(&at.0) {
            block.copy_from_slice(
                &window.bytes()[(at.0 - cached.start) as usize * BLOCK_BYTES..][..BLOCK_BYTES],
            );
            return true;
        }

        let is_read = volume.device().read_at(at, single.bytes_mut()).is_ok();
        block.copy_from_slice(single.bytes());
        is_read
    }
}

#[derive(Debug)]
pub enum ImportError {
    Change(ChangeError),
    /// Nothing was written, for this reason.
    Refused(String),
}

impl From<ChangeError> for ImportError {
    fn from(error: ChangeError) -> Self {
        Self::Change(error)
    }
}

/// Writes `state` to an idle volume. Without `replaces`, its area must be blank.
pub fn import(path: &Path, state: &State, replaces: bool, write: &mut Write<'_>) -> Result<(), ImportError> {
    let volume = Volume::on(change::open_locked(path)?).map_err(ChangeError::from)?;
    let region = Region::read(&volume);
    check_idle(&volume, &region, &Table::read(&volume))?;
    check_capacity(&volume, state).map_err(ImportError::Refused)?;
    let old = check_replaceable(&volume, state, replaces).map_err(ImportError::Refused)?;

    // After the import, no leader knows how long the writes of the replaced state's clients can take.
    let write_times = old
        .iter()
        .flat_map(State::fenced_clients)
        .map(|client| client.write_time);
    std::thread::sleep(ostrakon_linux_shim::clock::std_duration(
        write_times.fold(ostrakon_core::Duration::ZERO, Ord::max),
    ));

    let is_idle = || Region::read(&volume).blocks == region.blocks;
    let salt = u32::from_ne_bytes(entropy::bytes());
    state.import(&site(&volume), old.as_ref(), salt, |at, block| {
        // A voter that starts on another host writes to the quorum region long before it loads the state.
        if !is_idle() {
            return Err(ChangeError::Changed);
        }
        write_all(&volume, [(at, block)], write)
    })?;

    if is_idle() {
        Ok(())
    } else {
        Err(ChangeError::Changed.into())
    }
}

fn check_capacity(volume: &Volume, state: &State) -> Result<(), String> {
    let geometry = volume.state().geometry;
    if StoreHead::read(volume).is_some() || geometry.has_seats() || geometry.is_for_electors() {
        Err(
            "the volume is for a key-value store or for electors; expected one for an application. Format \
             another volume without --store"
                .to_owned(),
        )
    } else if state.sessions() > geometry.clients_max as usize {
        Err(format!(
            "the state has {} clients, but the volume admits {}. Format it with a higher --clients-max",
            state.sessions(),
            geometry.clients_max
        ))
    } else if state.disk_blocks() > geometry.reserved_blocks {
        Err(format!(
            "the volume has {} KiB, but the state needs {} KiB. Enlarge it with `ostrakon grow`",
            geometry.total_blocks() * BLOCK_BYTES as u64 / 1024,
            (geometry.reserved.0 + state.disk_blocks()) * BLOCK_BYTES as u64 / 1024
        ))
    } else {
        Ok(())
    }
}

/// Returns the intact state that the import replaces.
fn check_replaceable(volume: &Volume, state: &State, replaces: bool) -> Result<Option<State>, String> {
    let Some(label) = application_label(volume) else {
        let geometry = volume.state().geometry;
        // A crash may have torn an application's very first write, so that block is not foreign data.
        let torn = BlockNo(geometry.reserved.0 + FIRST_WRITE);
        let used = first_foreign_block(volume, LARGEST.disk_blocks(geometry.clients_max), Some(torn));
        return match used
            .map_err(|error| error.to_string())?
            .or_else(|| state_of_other_volume(volume))
        {
            Some(block) if !replaces => Err(format!(
                "block {block} holds other data; expected free space. Check the device. --force overwrites it"
            )),
            _ => Ok(None),
        };
    };

    if label.name() != state.label().name() {
        return Err(format!(
            "the volume belongs to the application {label}, and the export to {}. Check the device and the file",
            state.label()
        ));
    } else if !replaces {
        return Err(format!(
            "the volume already has a state of {label}, or an interrupted import. Add --force to replace it"
        ));
    }

    let old = read_state(volume).ok().flatten();
    // The export cannot know what such a client holds now. The first leader waits for a confirmed one's last write.
    let may_write = |client: &FencedClient| client.stage != FenceStage::Confirmed;
    if let Some(client) = old.as_ref().and_then(|old| old.fenced_clients().find(may_write)) {
        return Err(format!(
            "the fenced client {} at {} may still write to what the import would free. Run the voters until \
             `ostrakon status` lists no such client",
            client.rid, client.address
        ));
    }
    Ok(old)
}
