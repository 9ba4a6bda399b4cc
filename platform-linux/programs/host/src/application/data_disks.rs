//! The shared disks on which a fenced client keeps its data.
//!
//! Each write is one blocking system call with direct I/O, on a descriptor that the program never gets. The kernel
//! does not let a process exit during such a call to a block device. So no write outlives the process, except a
//! failed one, for which the leader waits.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use ostrakon_core::BlockNo;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile, DeviceKind, IoError, OpenError};
use ostrakon_offline::superblock_of;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::devices;
use ostrakon_sys::file_id::identity;

use super::CallError;
use super::error::invalid;

/// A longer transfer is split, which bounds each thread's buffer.
const TRANSFER_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
struct DataDisk {
    file: DeviceFile,
    /// Its size when that was last queried.
    bytes: AtomicU64,
}

#[derive(Debug, Default)]
pub(super) struct DataDisks {
    disks: Vec<DataDisk>,
    /// Idle buffers. A new mapping for each transfer would cost more than the copy.
    buffers: Mutex<Vec<AlignedBuffer>>,
    has_failed_write: AtomicBool,
}

impl DataDisk {
    fn open(path: &Path, volume: &DeviceFile) -> io::Result<Self> {
        let file = DeviceFile::open(path, Access::ReadWrite).map_err(|error| match &error {
            OpenError::Os { error: cause, .. } => io::Error::new(cause.kind(), error),
            OpenError::Kind { .. } => io::Error::new(io::ErrorKind::InvalidInput, error),
        })?;

        let device = block_device(&file)?;
        // A write to a whole disk would also destroy a volume in one of its partitions.
        let surrounds_volume =
            device.is_some() && block_device(volume)?.map(|own| own.whole_disk()) == device;
        let is_volume = identity(&rustix::fs::fstat(&file)?) == identity(&rustix::fs::fstat(volume)?);
        if is_volume || surrounds_volume || superblock_of(&file).is_ok() {
            return Err(invalid(format!(
                "{} holds a volume, which a write would destroy; expected a separate disk or partition",
                path.display()
            )));
        }
        if device.is_some_and(|device| device.attribute_is("ro", "1")) {
            return Err(invalid(format!(
                "{} is read-only; expected a writable disk. See `blockdev --setrw`",
                path.display()
            )));
        }

        Ok(Self {
            file,
            bytes: AtomicU64::new(0),
        })
    }

    fn query_size(&self) -> io::Result<u64> {
        let bytes = self.file.size().map_err(|error| self.describe(error))?;
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(bytes)
    }

    /// Refuses a range at which the kernel would fail, because a failed write ends the connection.
    fn check_range(&self, offset: u64, length: usize) -> io::Result<()> {
        let path = self.file.path().display();
        if !offset.is_multiple_of(BLOCK_BYTES as u64) || !length.is_multiple_of(BLOCK_BYTES) {
            return Err(invalid(format!(
                "{path}: found {length} bytes at offset {offset}, expected multiples of {BLOCK_BYTES}"
            )));
        }

        let end = offset.saturating_add(length as u64);
        if end <= self.bytes.load(Ordering::Relaxed) {
            return Ok(());
        }
        // The disk may have grown.
        let bytes = self.query_size()?;
        if end > bytes {
            return Err(invalid(format!(
                "{path} has {bytes} bytes, so {length} bytes at offset {offset} exceed its end"
            )));
        }
        Ok(())
    }

    fn describe(&self, error: IoError) -> io::Error {
        let kind = match error {
            IoError::Os(errno) => errno.kind(),
            IoError::Medium | IoError::Short { .. } => io::ErrorKind::Other,
        };
        io::Error::new(kind, format!("{}: {error}", self.file.path().display()))
    }
}

impl DataDisks {
    pub(super) fn open(paths: &[impl AsRef<Path>], volume: &DeviceFile) -> io::Result<Self> {
        let disks = paths.iter().map(|path| DataDisk::open(path.as_ref(), volume));
        Ok(Self {
            disks: disks.collect::<io::Result<_>>()?,
            ..Self::default()
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.disks.is_empty()
    }

    /// Whether the end of this process ends the client's writes. NFS keeps a killed process's write to a file.
    pub(super) fn end_with_process(&self) -> bool {
        !self.is_empty()
            && self
                .disks
                .iter()
                .all(|disk| disk.file.kind() == DeviceKind::Block)
    }

    pub(super) fn has_failed_write(&self) -> bool {
        self.has_failed_write.load(Ordering::SeqCst)
    }

    pub(super) fn size(&self, disk: usize) -> io::Result<u64> {
        self.get(disk)?.query_size()
    }

    pub(super) fn read(&self, disk: usize, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let disk = self.get(disk)?;
        disk.check_range(offset, bytes.len())?;

        for (part, first) in bytes.chunks_mut(TRANSFER_BYTES_MAX).zip(first_blocks(offset)) {
            let read = self.with_buffer(part.len(), |buffer| {
                disk.file.read_at(first, buffer)?;
                part.copy_from_slice(buffer);
                Ok(())
            });
            read.map_err(|error| disk.describe(error))?;
        }
        Ok(())
    }

    /// `check_right` runs before each system call, and says whether the client may still write.
    pub(super) fn write(
        &self,
        disk: usize,
        bytes: &[u8],
        offset: u64,
        check_right: impl Fn() -> Result<(), CallError>,
    ) -> io::Result<()> {
        let disk = self.get(disk)?;
        disk.check_range(offset, bytes.len())?;

        for (part, first) in bytes.chunks(TRANSFER_BYTES_MAX).zip(first_blocks(offset)) {
            check_right().map_err(io::Error::other)?;
            let written = self.with_buffer(part.len(), |buffer| {
                buffer.copy_from_slice(part);
                disk.file.write_at(first, buffer, true)
            });
            if let Err(error) = written {
                self.has_failed_write.store(true, Ordering::SeqCst);
                return Err(disk.describe(error));
            }
        }
        Ok(())
    }

    /// Writes the dirty pages that the client may have left: those of its files, or all if it has named no disk.
    /// A page that cannot be written counts as a failed write, for which the leader waits anyway.
    pub(super) fn flush_page_cache(&self) {
        if self.is_empty() {
            rustix::fs::sync();
        }
        for disk in &self.disks {
            let _ = disk.file.flush();
        }
    }

    fn get(&self, disk: usize) -> io::Result<&DataDisk> {
        self.disks.get(disk).ok_or_else(|| {
            invalid(format!(
                "there is no data disk with the index {disk}, because this connection has {}: name each in \
                 Connection::open_with_disks",
                self.disks.len()
            ))
        })
    }

    fn with_buffer<T>(&self, length: usize, transfer: impl FnOnce(&mut [u8]) -> T) -> T {
        let idle = self.idle_buffers().pop();
        let mut buffer = idle
            .filter(|buffer| buffer.bytes().len() >= length)
            // Round the size up, so that slightly longer transfers can reuse the buffer.
            .unwrap_or_else(|| AlignedBuffer::blocks(length.next_power_of_two() / BLOCK_BYTES));

        let result = transfer(&mut buffer.bytes_mut()[..length]);
        self.idle_buffers().push(buffer);
        result
    }

    fn idle_buffers(&self) -> MutexGuard<'_, Vec<AlignedBuffer>> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn block_device(file: &DeviceFile) -> io::Result<Option<BlockDevice>> {
    let number = devices::numbers(rustix::fs::fstat(file)?.st_rdev);
    Ok((file.kind() == DeviceKind::Block).then(|| BlockDevice::of(number)))
}

/// Where each part of a split transfer begins.
fn first_blocks(offset: u64) -> impl Iterator<Item = BlockNo> {
    (offset / BLOCK_BYTES as u64..)
        .step_by(TRANSFER_BYTES_MAX / BLOCK_BYTES)
        .map(BlockNo)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tempfile::TempDir;

    use super::*;

    const DISK_BYTES: usize = TRANSFER_BYTES_MAX + 4 * BLOCK_BYTES;

    fn open(names: &[&str]) -> (io::Result<DataDisks>, TempDir) {
        let dir = tempfile::tempdir().unwrap();
        for name in ["volume", "data"] {
            let file = File::create(dir.path().join(name)).unwrap();
            file.set_len(DISK_BYTES as u64).unwrap();
        }
        let volume = DeviceFile::open(&dir.path().join("volume"), Access::Read).unwrap();
        let paths: Vec<_> = names.iter().map(|name| dir.path().join(name)).collect();
        (DataDisks::open(&paths, &volume), dir)
    }

    #[test]
    fn unaligned_memory_of_any_length_is_written_and_read_back() {
        let (disks, dir) = open(&["data"]);
        let disks = disks.unwrap();
        let memory: Vec<u8> = (0..=DISK_BYTES).map(|at| (at % 251) as u8).collect();

        for length in [0, BLOCK_BYTES, 3 * BLOCK_BYTES, TRANSFER_BYTES_MAX + BLOCK_BYTES] {
            let bytes = &memory[1..][..length];
            disks.write(0, bytes, 8192, || Ok(())).unwrap();

            let mut read = vec![0; length + 1];
            disks.read(0, &mut read[1..], 8192).unwrap();
            assert!(read[1..] == *bytes);
            assert!(std::fs::read(dir.path().join("data")).unwrap()[8192..][..length] == *bytes);
        }
    }

    #[test]
    fn invalid_write_is_refused_and_does_not_count_as_failed() {
        let (disks, dir) = open(&["data"]);
        let disks = disks.unwrap();
        let block = [1; BLOCK_BYTES];
        let end = DISK_BYTES as u64;

        for (disk, length, offset, expected) in [
            (1, BLOCK_BYTES, 0, "no data disk with the index 1"),
            (0, 512, 0, "expected multiples of 4096"),
            (0, BLOCK_BYTES, 512, "expected multiples of 4096"),
            (0, BLOCK_BYTES, end, "exceed its end"),
            (0, BLOCK_BYTES, u64::MAX - 4095, "exceed its end"),
        ] {
            let error = disks
                .write(disk, &block[..length], offset, || Ok(()))
                .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
        assert!(!disks.has_failed_write());

        let file = File::options().write(true).open(dir.path().join("data"));
        file.unwrap().set_len(end + 4096).unwrap();
        disks.write(0, &block, end, || Ok(())).unwrap();
    }

    #[test]
    fn volume_and_missing_file_are_no_data_disks() {
        let kind = |name: &str| open(&["data", name]).0.unwrap_err().kind();
        assert_eq!(kind("volume"), io::ErrorKind::InvalidInput);
        assert_eq!(kind("."), io::ErrorKind::InvalidInput);
        assert_eq!(kind("missing"), io::ErrorKind::NotFound);
    }

    #[test]
    fn writes_to_a_file_or_to_no_named_disk_may_outlive_the_process() {
        for names in [&[][..], &["data"]] {
            assert!(!open(names).0.unwrap().end_with_process());
        }
    }
}
