//! A read-only stand-in for the disk of a non-voting client in replicated mode. Such a client reads only
//! the superblock, to find the leader.
//!
//! Any device may be lost, replaced or out of date. So each read reopens the witness and this host's
//! replicas, each in its own thread, and returns the newest superblock. But a client keeps its last
//! one instead of a rival's: see `followed`.

use std::cell::LazyCell;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ostrakon_core::format::{Mark, SUPER_COPIES};
use ostrakon_core::{Ballot, BlockNo, Instant, SuperBlock, VolumeId};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, BlockIo, DeviceFile, IoError};
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_mirror::blocks::place;
use ostrakon_offline::mirror::{self, Rivalry};
use ostrakon_offline::{checksum, witness};
use ostrakon_sys::runtime::RuntimeDir;
use rustix::io::Errno;

use super::followed::Followed;

/// Once one device has responded, how long to wait for the others. Later results serve the next read.
const STRAGGLER_WAIT: Duration = Duration::from_millis(10);

/// How long to wait for the first valid response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A valid copy of the superblock.
struct Found {
    state: SuperBlock,
    bytes: Vec<u8>,
    /// It names a leader that this client must not move to.
    is_of_rival: bool,
}

/// One replica, or the witness.
#[derive(Default)]
struct Source {
    is_busy: bool,
    /// The result of the last read of each superblock copy, if it was valid.
    found: [Option<Found>; 2],
}

#[derive(Default)]
struct Sources {
    all: Mutex<Vec<Source>>,
    changed: Condvar,
}

impl Sources {
    fn lock(&self) -> MutexGuard<'_, Vec<Source>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads one source, and wakes those who wait for it. The read may hang, so it holds no lock.
    fn refresh(&self, index: usize, path: &Path, volume: VolumeId) {
        let found = read_both(path, volume);
        self.lock()[index] = Source {
            is_busy: false,
            found,
        };
        self.changed.notify_all();
    }
}

fn is_any_busy(sources: &[Source]) -> bool {
    sources.iter().any(|source| source.is_busy)
}

/// Whether a read is still running, and none that has finished has found this copy of the superblock.
fn lacks_response(sources: &[Source], copy: usize) -> bool {
    is_any_busy(sources)
        && sources
            .iter()
            .all(|source| source.is_busy || source.found[copy].is_none())
}

pub(crate) struct SuperblockFinder {
    volume: VolumeId,
    /// The witness comes last, and so wins ties.
    paths: Vec<PathBuf>,
    sources: Arc<Sources>,
}

fn read_both(path: &Path, volume: VolumeId) -> [Option<Found>; 2] {
    witness::prime_name_cache(path);
    let Ok(device) = DeviceFile::open(path, Access::Read) else {
        return [None, None];
    };

    let rivalry = LazyCell::new(|| Rivalry::of(&device));
    let is_witness_due =
        Followed::with(volume, |followed| followed.needs_witness(clock::now())) && rivalry.is_witness;
    let copies = SUPER_COPIES.map(|at| {
        let bytes = mirror::read(&device, place(at), 1).ok()?;
        Some((
            SuperBlock::decode(&bytes, at, Some(volume), checksum).ok()?,
            bytes,
        ))
    });
    if is_witness_due {
        Followed::with(volume, |followed| followed.note_witness(clock::now(), *rivalry));
    }

    copies.map(|copy| {
        let (state, bytes) = copy?;
        // The first use of `rivalry` reads the device, which may hang, so do that outside the lock of
        // `Followed`.
        let is_of_rival = if Followed::with(volume, |followed| followed.is_other(state.server)) {
            let shown = *rivalry;
            Followed::with(volume, |followed| followed.is_rival(state.server, shown))
        } else {
            false
        };
        Some(Found {
            state,
            bytes,
            is_of_rival,
        })
    })
}

impl SuperblockFinder {
    pub(crate) fn of(path: &Path, volume: VolumeId) -> Self {
        let registered = RuntimeDir::default_dir().mirror_of(path);
        let paths = registered.map_or_else(
            || vec![path.to_owned()],
            |registered| [registered.replicas, vec![registered.witness]].concat(),
        );
        let sources = Arc::<Sources>::default();
        sources.lock().resize_with(paths.len(), Source::default);
        Self {
            volume,
            paths,
            sources,
        }
    }

    /// The client is connected to this leader.
    pub(crate) fn follow(&self, leader: Ballot, responded_at: Instant) {
        Followed::with(self.volume, |followed| {
            followed.note_response(leader, responded_at)
        });
    }

    fn start_read(&self, index: usize) -> bool {
        let sources = Arc::clone(&self.sources);
        let path = self.paths[index].clone();
        let volume = self.volume;
        let thread = std::thread::Builder::new().name("ostrakon-disk".to_owned());
        thread
            .spawn(move || sources.refresh(index, &path, volume))
            .is_ok()
    }
}

impl BlockIo for SuperblockFinder {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        let copy = SUPER_COPIES
            .iter()
            .position(|&at| at == first)
            .ok_or(Errno::INVAL)?;

        let mut sources = self.sources.lock();
        let changed = &self.sources.changed;
        for (index, source) in sources
            .iter_mut()
            .enumerate()
            .filter(|(_, source)| !source.is_busy)
        {
            source.is_busy = self.start_read(index);
        }

        let waited = changed.wait_timeout_while(sources, RESPONSE_TIMEOUT, |all| lacks_response(all, copy));
        let waited = changed.wait_timeout_while(
            waited.unwrap_or_else(PoisonError::into_inner).0,
            STRAGGLER_WAIT,
            |all| is_any_busy(all),
        );
        let (sources, _) = waited.unwrap_or_else(PoisonError::into_inner);

        let found = sources.iter().filter_map(|source| source.found[copy].as_ref());
        // The latest leader wins, and then the latest update. Of equals, `max_by_key` returns the last.
        let newest = found.max_by_key(|read| (read.state.server.map(Mark::at), read.state.seq));
        let newest = newest
            .filter(|read| read.bytes.len() == bytes.len())
            .ok_or(IoError::Medium)?;

        Followed::with(self.volume, |followed| {
            // For a rival's superblock, return the previous one instead, and log that only once.
            if !newest.is_of_rival || followed.superblocks[copy].is_empty() {
                followed.superblocks[copy].clone_from(&newest.bytes);
            } else if !std::mem::replace(&mut followed.is_held, true) {
                log_error(
                    "not connecting to the other replica's leader, which may lack writes that this process \
                     has acknowledged: see docs/runbooks/replicas.md#split-brain",
                );
            }
            bytes.copy_from_slice(&followed.superblocks[copy]);
        });
        Ok(())
    }

    fn write_before(&self, _: Instant, _: BlockNo, _: &[u8], _: bool) -> Result<(), IoError> {
        Err(Errno::ROFS.into())
    }

    fn flush(&self) -> Result<(), IoError> {
        Ok(())
    }
}
