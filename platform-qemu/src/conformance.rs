//! The `conformance=` boot mode: runs core's disk conformance test. The same disk is attached to two
//! virtio slots, so that the test can write through one driver and read through the other.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::conformance::{Conformance, Side};
use ostrakon_core::{BlockNo, Duration};
use ostrakon_devices::{Devices, Disk, Exit};
use ostrakon_kit::Disk as _;
use static_cell::ConstStaticCell;

use crate::log::{Debug, error, info};
use crate::machine::clock::Clock;
use crate::machine::interrupts;
use crate::{REQUESTS, TRANSFER_BLOCKS, missing_device, report};

static SCRATCH: ConstStaticCell<[u8; TRANSFER_BLOCKS * BLOCK_BYTES]> = ConstStaticCell::new([0; _]);

/// Runs the test, which overwrites blocks starting at `first`. `seed` must be random.
///
/// # Errors
/// If there are not two disks.
pub(crate) fn run(
    clock: Clock,
    devices: Devices,
    first: BlockNo,
    seed: u64,
    limit: Duration,
) -> Result<Exit, Exit> {
    let (here, there) = REQUESTS.take().split_at_mut(1);
    let mut sides = [
        Disk::new(devices.disk.ok_or_else(|| missing_device("disk"))?, here).map_err(report)?,
        Disk::new(
            devices.other_disk.ok_or_else(|| missing_device("second disk"))?,
            there,
        )
        .map_err(report)?,
    ];
    let scratch = SCRATCH.take();

    let mut test = Conformance::new(first, TRANSFER_BLOCKS as u32, limit, seed);
    let mut requests = 0;
    loop {
        match test.result() {
            Some(Ok(())) => {
                info!("the disk passed the conformance test: {} requests", requests);
                return Ok(Exit::Left);
            }
            Some(Err(violation)) => {
                error!("the disk failed the conformance test: {}", Debug(&violation));
                return Ok(Exit::NotConforming);
            }
            None => {}
        }

        // `poll_disk` fills the buffer before we know which driver to use, hence the scratch copy.
        if let Some((side, request)) = test.poll_disk(clock.now(), scratch) {
            let disk = &mut sides[usize::from(side == Side::There)];
            let Some(buffer) = disk.buffer() else {
                unreachable!("the test has one request under way at a time");
            };
            buffer.copy_from_slice(scratch);
            disk.submit(clock.now(), request);
            requests += 1;
        }

        for disk in &mut sides {
            disk.complete(&clock, |id, outcome| test.handle_disk(clock.now(), id, outcome));
        }

        let due = sides.iter().filter_map(Disk::next_deadline).min();
        if due.is_some() {
            interrupts::sleep_until(&clock, due);
        }
    }
}
