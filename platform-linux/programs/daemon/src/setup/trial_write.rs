//! The part of a standby's self-check that tests whether it can write to the volume. Core probes only
//! with reads, and storage may serve those while it rejects or stalls every write.
//!
//! The test rewrites an unused block with its own contents, so it is harmless however late it lands.

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};

use ostrakon_core::BlockNo;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::{Access, AlignedBuffer, DeviceFile};
use ostrakon_offline::{Volume, is_free_block};

use super::device::FIND_DISK;
use super::{Findings, Options, Topic, disk_probe};

/// An unused block between the superblocks and the rest of the volume.
const BLOCK: BlockNo = BlockNo(48);

/// Keeps the device open between tests, because udev probes a disk whenever a writer closes it.
#[derive(Clone, Default)]
pub(crate) struct TrialWrite(Arc<Mutex<Option<Volume>>>);

impl super::Setup {
    /// The part of [`obstacles`](Self::obstacles) that also keeps this host from voting.
    pub(crate) fn vote_obstacles(&self) -> Vec<super::Finding> {
        let mut findings = Findings::default();
        if self.options.replica.is_none() {
            self.trial_write.examine(&self.options, &mut findings);
        }
        findings.iter().cloned().collect()
    }
}

impl TrialWrite {
    pub(super) fn examine(&self, options: &Options, findings: &mut Findings) {
        let mut about = findings.about(Topic::Volume);
        let path = options.device.display();
        if !options.device.exists() {
            return about.no_failover(format!("{path} no longer exists"), FIND_DISK);
        }

        let trial = self.clone();
        let own = options.clone();
        let limit = clock::std_duration(options.io_timeout);
        if let Err(why) = disk_probe::with_timeout(options.device.clone(), limit, move |_| trial.write(&own))
        {
            about.no_failover(
                format!("{path} cannot be written: {why}"),
                "Repair the path to this disk, and grant this host write access. Check `dmesg` for kernel \
                 errors",
            );
        }
    }

    fn write(&self, options: &Options) -> Result<(), Box<dyn Error>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // After an error, reopen the device, because the kernel may have recreated it.
        let volume = match open.take() {
            Some(mut volume) => volume.reread().map(|()| volume)?,
            None => {
                let mut device = DeviceFile::open(&options.device, Access::ReadWrite)?;
                device.set_stall(options.test_device.io_stall_file.clone());
                Volume::on(device)?
            }
        };

        if is_free_block(&volume.state().geometry, BLOCK) {
            let mut block = AlignedBuffer::blocks(1);
            volume.device().read_at(BLOCK, block.bytes_mut())?;
            volume.device().write_at(BLOCK, block.bytes(), false)?;
        }

        *open = Some(volume);
        Ok(())
    }
}
