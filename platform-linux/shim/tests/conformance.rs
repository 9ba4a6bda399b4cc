//! Runs core's conformance test with this platform's disk. One image file is opened twice, each
//! time with its own pool.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration as StdDuration;

use ostrakon_core::platform::conformance::{Conformance, Side};
use ostrakon_core::{BlockNo, Duration, Instant};
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, BlockIo, DeviceFile, IoError, Pool};

const TRANSFER: u32 = 16;
const LIMIT: Duration = Duration::from_secs(20);

/// A device that only passes requests on.
struct Plain(DeviceFile);

impl BlockIo for Plain {
    fn read(&self, first: BlockNo, bytes: &mut [u8]) -> Result<(), IoError> {
        self.0.read_at(first, bytes)
    }
    fn write_before(
        &self,
        deadline: Instant,
        first: BlockNo,
        bytes: &[u8],
        durable: bool,
    ) -> Result<(), IoError> {
        self.0.write_before(Some(deadline), first, bytes, durable)
    }
    fn flush(&self) -> Result<(), IoError> {
        self.0.flush()
    }
}

fn open(path: &std::path::Path) -> (Pool, Receiver<()>) {
    let (sender, woken) = channel();
    let sender = std::sync::Mutex::new(sender);
    let wake = Arc::new(move || {
        // The receiver is gone at the end of the test.
        let _ = sender.lock().map(|sender| sender.send(()));
    });
    let device = DeviceFile::open(path, Access::ReadWrite).expect("the image opens");
    let pool = Pool::start(Arc::new(Plain(device)), TRANSFER, wake).expect("threads");
    (pool, woken)
}

#[test]
fn linux_disk_passes_conformance_test() {
    let scratch = tempfile::tempdir().expect("a scratch folder");
    let path = scratch.path().join("image");
    let file = std::fs::File::create(&path).expect("an image");
    file.set_len(1 << 20).expect("room for it");
    let mut sides = [open(&path), open(&path)];
    let mut test = Conformance::new(BlockNo(64), TRANSFER, LIMIT, clock::now().0);
    let mut requests = 0;
    while test.result().is_none() {
        // Either buffer works. The side that writes is known only later.
        let mut buffer = sides[0].0.buffer();
        let (side, request) = test
            .poll_disk(clock::now(), buffer.bytes_mut())
            .expect("a request or a result");
        let (pool, woken) = match side {
            Side::Here => &mut sides[0],
            Side::There => &mut sides[1],
        };
        pool.submit(clock::now(), request, buffer);
        requests += 1;
        let completed = loop {
            match pool.next_completed(clock::now()) {
                Some(completed) => break completed,
                // The completed requests are checked above, with or without a wake-up.
                None => drop(woken.recv_timeout(StdDuration::from_millis(50))),
            }
        };
        test.handle_disk(clock::now(), completed.id(), completed.outcome());
        pool.release(completed);
    }
    assert_eq!(test.result(), Some(Ok(())));
    assert!(requests > 60, "every round was held: {requests} requests");
}
