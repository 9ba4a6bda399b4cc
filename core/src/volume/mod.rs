//! Opens a volume before its first mount, and formats the disk if it is blank.
//!
//! Both boards of a pair run an [`Opener`] at every boot, with the same [`VolumePlan`] and different
//! [`Slot`]s. An on-disk lock lets only one of them format. The superblock is written last, so an
//! interrupted format starts over. Foreign data is reported, not overwritten.
//!
//! ```
//! use ostrakon_core::bounds::BLOCK_BYTES;
//! use ostrakon_core::volume::{Opener, Slot, Step, VolumePlan};
//! use ostrakon_core::*;
//!
//! let mut disk = vec![[0; BLOCK_BYTES]; 256];
//! let plan = VolumePlan::new(256, 0).unwrap(); // No clients: a volume for electors.
//! // A real board uses random bytes for the rid, the volume ID and the key.
//! let config = Config::elector(Rid::new(1).unwrap(), FenceParam::default());
//! let mut opener = Opener::new(plan, Slot::First, &config, VolumeId([1; 16]), VolumeKey([2; 32]));
//! let mut now = Instant(0);
//! let mut buffer = [0; BLOCK_BYTES]; // One block per request.
//! let opened = loop {
//!     match opener.poll(now, &mut buffer) {
//!         Step::Disk(DiskRequest::Read { id, first, .. }) => {
//!             buffer = disk[first.0 as usize];
//!             opener.handle_disk(now, id, DiskOutcome::Read(&buffer));
//!         }
//!         Step::Disk(DiskRequest::Write { id, first, .. }) => {
//!             disk[first.0 as usize] = buffer;
//!             opener.handle_disk(now, id, DiskOutcome::Done);
//!         }
//!         Step::Wait(Some(deadline)) => now = deadline, // A real board sleeps.
//!         Step::Done(result) => break result.unwrap(),
//!         step => panic!("a real board also handles {step:?}"),
//!     }
//! };
//! assert!(opened.was_formatted);
//! ```

// The rules V1 to V5, which these modules cite, are in docs/internals/maintenance.md.
mod control_reads;
mod error;
mod lock;
mod opener;
mod plan;
mod survey;

#[doc(hidden)]
pub use control_reads::ControlRate;
pub use error::OpenError;
pub use lock::Slot;
pub use opener::{Opened, Opener, Step};
pub use plan::{PlanError, VolumePlan};
