//! Facts of the kernel, and no decisions.

pub(crate) mod address;
pub(crate) mod boot_mounts;
pub(crate) mod cached_path;
pub(crate) mod child;
pub(crate) mod device_tag;
pub(crate) mod devices;
pub(crate) mod environment;
pub(crate) mod inspect;
pub(crate) mod kernel;
pub(crate) mod mount_table;
pub(crate) mod mounted;
pub(crate) mod netlink;
pub(crate) mod processes;
pub(crate) mod room;
pub(crate) mod root;
pub(crate) mod signature;
pub(crate) mod tcp;
