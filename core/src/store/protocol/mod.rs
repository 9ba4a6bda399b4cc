//! The bytes between a client and the store: requests, the pieces of answers, and their frames.

pub(super) mod answer;
pub(super) mod bytes;
pub(super) mod extension;
pub(super) mod frames;
pub(super) mod list;
pub(super) mod maintenance;
pub(super) mod request;
