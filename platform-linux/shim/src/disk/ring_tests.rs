//! Tests of the ring with a real file.

use std::fs::File;
use std::os::fd::AsFd;

use mio::Poll;
use ostrakon_core::{BlockNo, Duration, Instant, IoId};
use ostrakon_harness::skipped;
use tempfile::NamedTempFile;

use super::*;
use crate::clock;
use crate::disk::{Access, AlignedBuffer, DeviceFile};

const LIMIT: Duration = Duration::from_secs(20);

struct Files {
    file: File,
    lock: File,
    claim: File,
}

impl BlockIo for Files {
    fn read(&self, _: BlockNo, _: &mut [u8]) -> Result<(), IoError> {
        unreachable!("a ring uses the file");
    }
    fn write_before(&self, _: Instant, _: BlockNo, _: &[u8], _: bool) -> Result<(), IoError> {
        unreachable!("a ring uses the file");
    }
    fn flush(&self) -> Result<(), IoError> {
        unreachable!("a ring uses the file");
    }
    fn plain(&self) -> Option<Plain<'_>> {
        let file = self.file.as_fd();
        let lock = self.lock.as_fd();
        let claim = Some(self.claim.as_fd());
        Some(Plain { file, lock, claim })
    }
}

/// `None` if the system has no io_uring for us.
fn ring(file: File, [lock, claim]: [File; 2]) -> Option<Ring> {
    let made = Ring::new(
        Arc::new(Files { file, lock, claim }),
        Poll::new().unwrap().registry(),
        Token(1),
    );
    made.inspect_err(|error| skipped::note("io_uring", &error.to_string()))
        .ok()
}

fn job(first: u64, writes: bool) -> Job {
    let id = IoId(1);
    let first = BlockNo(first);
    let count = 1;
    let limit = LIMIT;
    let mut buffer = AlignedBuffer::blocks(1);
    buffer.bytes_mut().fill(u8::from(writes));
    Job {
        writing: None,
        serial: 1,
        request: if writes {
            DiskRequest::Write {
                id,
                first,
                count,
                durable: true,
                limit,
            }
        } else {
            DiskRequest::Read {
                id,
                first,
                count,
                limit,
            }
        },
        buffer,
        deadline: clock::now() + LIMIT,
    }
}

fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = clock::now() + LIMIT;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(clock::now() < deadline, "waited in vain");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

/// `None` if the job is left to a thread.
fn run_job(ring: &mut Ring, job: Job) -> Option<Finished> {
    assert!(ring.offer(job).is_none() && ring.begin(clock::now()).is_empty());
    until(|| ring.reap()).ok()
}

#[test]
#[ignore = "needs io_uring"]
fn write_round_trips_and_short_read_falls_back_to_thread() {
    let image = NamedTempFile::new().unwrap();
    image.as_file().set_len(3 * BLOCK_BYTES as u64).unwrap();
    let device = DeviceFile::open(image.path(), Access::ReadWrite).unwrap();
    let Some(file) = device.plain_file() else {
        return skipped::note("io_uring", "the temporary folder has no O_DIRECT");
    };
    let file = file.try_clone_to_owned().unwrap().into();
    let Some(mut ring) = ring(file, [(); 2].map(|()| tempfile::tempfile().unwrap())) else {
        return;
    };
    // A filesystem gives a write back if it must first allocate the block, or change the file's time.
    let written = (0..100).find_map(|_| {
        device
            .write_at(BlockNo(2), AlignedBuffer::blocks(1).bytes(), false)
            .unwrap();
        run_job(&mut ring, job(2, true))
    });
    let Some(written) = written else {
        return skipped::note("io_uring", "the temporary folder takes no write without a wait");
    };
    assert_eq!(written.result, Some(Ok(())));
    let read = run_job(&mut ring, job(2, false)).unwrap();
    assert_eq!(read.buffer.bytes(), [1; BLOCK_BYTES]);
    assert!(run_job(&mut ring, job(3, false)).is_none());
}

#[test]
#[ignore = "needs io_uring"]
fn failed_write_is_not_retried_and_expired_write_not_started() {
    let image = NamedTempFile::new().unwrap();
    let read_only = || File::open(image.path()).unwrap();
    let Some(mut ring) = ring(read_only(), [read_only(), read_only()]) else {
        return;
    };
    let failed = run_job(&mut ring, job(0, true)).unwrap();
    assert_eq!(failed.result, Some(Err(IoError::Os(Errno::BADF))));
    assert!(ring.offer(job(0, true)).is_none());
    assert_eq!((ring.begin(clock::now() + LIMIT).len(), ring.len()), (1, 0));
}

#[test]
#[ignore = "needs io_uring"]
fn device_locks_are_held_until_last_request_completes() {
    // A read of an empty pipe hangs.
    let (reader, mut writer) = std::io::pipe().unwrap();
    let names = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let [held, others] = [(); 2].map(|()| names.each_ref().map(|name| File::open(name.path()).unwrap()));
    for file in &held {
        file.lock().unwrap();
    }
    let Some(mut ring) = ring(std::os::fd::OwnedFd::from(reader).into(), held) else {
        return;
    };
    assert!(ring.offer(job(0, false)).is_none() && ring.begin(clock::now()).is_empty());
    drop(ring);
    assert!(others.iter().all(|other| other.try_lock().is_err()));
    io::Write::write_all(&mut writer, b"end").unwrap();
    for other in &others {
        until(|| other.try_lock().ok());
    }
}
