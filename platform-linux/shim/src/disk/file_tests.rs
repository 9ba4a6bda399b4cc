//! Tests of a device with a real file.

use std::os::unix::fs::FileExt;

use super::*;

fn image(blocks: u64) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(blocks * BLOCK_BYTES as u64).unwrap();
    file
}

#[test]
fn durable_write_is_visible_through_second_file_descriptor() {
    let image = image(8);
    let writer = DeviceFile::open(image.path(), Access::ReadWrite).unwrap();
    let reader = DeviceFile::open(image.path(), Access::Read).unwrap();
    for (round, durable) in [(1u8, true), (2, false), (3, true)] {
        let mut out = AlignedBuffer::blocks(2);
        out.bytes_mut().fill(round);
        writer.write_at(BlockNo(3), out.bytes(), durable).unwrap();
        writer.flush().unwrap();
        let mut back = AlignedBuffer::blocks(3);
        reader.read_at(BlockNo(3), back.bytes_mut()).unwrap();
        assert_eq!(&back.bytes()[..2 * BLOCK_BYTES], out.bytes());
        assert!(back.bytes()[2 * BLOCK_BYTES..].iter().all(|&byte| byte == 0));
    }
}

#[test]
fn reads_bypass_page_cache() {
    let image = image(2);
    let reader = DeviceFile::open(image.path(), Access::Read).unwrap();
    let mut back = AlignedBuffer::blocks(1);
    for round in 0..4u8 {
        image.as_file().write_all_at(&[round; BLOCK_BYTES], 4096).unwrap();
        image.as_file().sync_data().unwrap();
        reader.read_at(BlockNo(1), back.bytes_mut()).unwrap();
        assert!(back.bytes().iter().all(|&byte| byte == round));
    }
}

#[test]
fn writes_are_visible_across_processes_without_direct_io() {
    let image = image(4);
    let open = || {
        let flags = OFlags::RDWR | OFlags::CLOEXEC;
        DeviceFile::open_as(
            image.path(),
            image.path(),
            DeviceKind::Image,
            flags,
            Caching::PageCache,
        )
        .unwrap()
    };
    let one = open();
    let two = open();
    let mut buffer = AlignedBuffer::blocks(1);
    for round in 1..5u8 {
        buffer.bytes_mut().fill(round);
        one.write_at(BlockNo(2), buffer.bytes(), round % 2 == 0).unwrap();
        buffer.bytes_mut().fill(0);
        two.read_at(BlockNo(2), buffer.bytes_mut()).unwrap();
        assert!(buffer.bytes().iter().all(|&byte| byte == round));
    }
}

#[test]
fn read_past_device_end_fails() {
    let image = image(4);
    let device = DeviceFile::open(image.path(), Access::ReadWrite).unwrap();
    let mut buffer = AlignedBuffer::blocks(2);
    assert_eq!(device.size().unwrap(), 4 * BLOCK_BYTES as u64);
    assert_eq!(
        device.read_at(BlockNo(3), buffer.bytes_mut()),
        Err(IoError::Short {
            found: 4096,
            expected: 8192
        })
    );
    assert!(device.read_at(BlockNo(u64::MAX), buffer.bytes_mut()).is_err());
}

#[test]
fn read_error_counts_as_bad_block_if_other_blocks_are_readable() {
    const EIO: Result<(), IoError> = Err(IoError::Os(Errno::IO));
    let bad_block = [EIO, Ok(()), EIO];
    let disk_gone = [EIO, EIO, EIO];
    let disk_back = [EIO, Ok(()), Ok(())];
    let other = Err(IoError::Os(Errno::NXIO));
    for (answers, expected) in [
        (bad_block, Err(IoError::Medium)),
        (disk_gone, EIO),
        (disk_back, Ok(())),
        ([other, Ok(()), Ok(())], other),
    ] {
        let mut answers = answers.into_iter();
        let read = |_, _: &mut [u8]| answers.next().unwrap();
        assert_eq!(read_and_classify(BlockNo(16), &mut [], read), expected);
    }
}

#[test]
fn device_opened_for_reading_refuses_writes() {
    let image = image(4);
    let device = DeviceFile::open(image.path(), Access::Read).unwrap();
    let buffer = AlignedBuffer::blocks(1);
    let error = device.write_at(BlockNo(0), buffer.bytes(), true).unwrap_err();
    assert_eq!(error, IoError::Os(Errno::BADF));
}

#[test]
fn shared_and_exclusive_device_locks_conflict() {
    let image = image(1);
    let open = || DeviceFile::open(image.path(), Access::ReadWrite).unwrap();
    let one = open();
    let two = open();
    let tool = open();
    assert!(one.hold(Hold::Shared).unwrap() && two.hold(Hold::Shared).unwrap());
    assert!(!tool.hold(Hold::Alone).unwrap());
    drop((one, two));
    assert!(tool.hold(Hold::Alone).unwrap());
    assert!(!open().hold(Hold::Shared).unwrap());
}

#[test]
fn exclusive_lock_waits_for_udev() {
    let image = image(1);
    let open = || DeviceFile::open(image.path(), Access::ReadWrite).unwrap();
    let udev = open();
    let tool = open();
    assert!(udev.hold(Hold::Shared).unwrap());
    let looks = std::thread::spawn(move || {
        std::thread::sleep(LOCK_RETRY_INTERVAL * 3);
        drop(udev);
    });
    assert!(tool.hold(Hold::Alone).unwrap());
    looks.join().unwrap();
}

#[test]
fn open_error_explains_directory_or_missing_file() {
    let folder = tempfile::tempdir().unwrap();
    let error = DeviceFile::open(folder.path(), Access::Read)
        .unwrap_err()
        .to_string();
    assert!(error.contains("expected a block device"), "{error}");
    let absent = folder.path().join("absent");
    let error = DeviceFile::open(&absent, Access::Read).unwrap_err().to_string();
    assert!(
        error.contains("absent") && error.contains("No such file"),
        "{error}"
    );
}

#[test]
fn short_transfer_is_resumed_until_deadline() {
    let run = |deadline, answers: &[Result<usize, Errno>]| {
        let mut answers = answers.iter();
        let mut starts = Vec::new();
        let result = transfer(8192, deadline, |done| {
            starts.push(done);
            *answers.next().unwrap()
        });
        (result, starts)
    };
    let in_parts = [Ok(4096), Err(Errno::INTR), Ok(512), Ok(3584)];
    assert_eq!(run(None, &in_parts), (Ok(()), vec![0, 4096, 4096, 4608]));
    let past = Some(clock::now());
    let late = Err(Errno::TIMEDOUT.into());
    assert_eq!(run(past, &in_parts), (late, vec![0]));
    assert_eq!(run(past, &[Ok(8192)]).0, Ok(()));
    let full = [Ok(4096), Err(Errno::NOSPC)];
    assert_eq!(run(None, &full).0, Err(Errno::NOSPC.into()));
    assert_eq!(
        run(None, &[Ok(100), Err(Errno::INVAL)]).0,
        check_length(100, 8192)
    );
}

#[test]
fn rejects_sectors_larger_than_a_block() {
    assert!(
        [0, 512, 4096]
            .into_iter()
            .all(|bytes| check_sectors(bytes).is_ok())
    );
    let error = check_sectors(8192).unwrap_err().to_string();
    assert!(error.contains("8192 bytes, expected at most 4096"), "{error}");
}
