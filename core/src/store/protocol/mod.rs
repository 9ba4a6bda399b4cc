//! The wire format between the store's client and the leader: requests, responses, and the frames that
//! carry them. The write-ahead log stores requests in the same encoding.

pub(super) mod bytes;
pub(super) mod extension;
pub(super) mod frames;
pub(super) mod list;
pub(super) mod long_list;
pub(super) mod maintenance;
pub(super) mod parsed;
pub(super) mod request;
pub(super) mod response;
