//! An exhaustive search over the store's use of the device. `docs/internals/store.md` has the rules.
//!
//! The model follows `core/src/store/disk/` step by step, and core's
//! [`Rules`](ostrakon_core::store::rules::Rules) make the decisions. After every step, a recovery
//! must find all that was answered.
//!
//! - `device`: the blocks.
//! - `leader`: one generation.
//! - `world`: elections, faults and checks.
//! - [`worlds`]: the worlds to explore, and for each rule a world that needs it.
//!
//! The tree is one page, a zone is one place, and a record is one log block. A root has one copy.
//! The model has no damaged media.

mod device;
mod leader;
mod search;
mod world;
pub mod worlds;

pub use search::{Report, search};
pub use world::{Step, Violation};
