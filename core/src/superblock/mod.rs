//! Reads and updates the superblock, which names the leader. It has two copies, written one after the
//! other, so that a torn write leaves one intact (R8, R10). If a copy is unwritable, the other is used
//! alone.
//!
//! A node has one [`SuperStore`], with one [`SuperReader`], one [`SuperWriter`] and one
//! [`SuperView`]. The reader's result is a [`Reading`], which cannot be copied, and which an update
//! consumes. So a claim or a clean stop starts from a fresh read.

mod reader;
mod reading;
mod store;
mod view;
mod writer;

#[cfg(test)]
mod tests;

pub use reader::{SuperError, SuperReader, belief};
pub use reading::Reading;
pub use store::SuperStore;
pub use view::{Copies, SuperView};
pub use writer::{Refused, SuperWriter};
