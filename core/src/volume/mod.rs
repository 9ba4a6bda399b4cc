//! Opens a volume before its first mount, and formats the disk if it is blank.
//!
//! Both boards of a pair run an [`Opener`] at each boot, with the same [`VolumePlan`] and their own
//! [`Slot`]. `docs/internals/maintenance.md` explains why that is safe.
//!
//! - `plan`: the parameters of a new volume.
//! - `survey`: classifies a disk without a valid super block.
//! - `lock`: lets one board format at a time.
//! - `proof`: shows that the reads behind a format work.
//! - `opener`: the steps, and their disk requests.

mod error;
mod lock;
mod opener;
mod plan;
mod proof;
mod survey;

pub use error::OpenError;
pub use lock::Slot;
pub use opener::{Opened, Opener, Step};
pub use plan::{PlanError, VolumePlan};
