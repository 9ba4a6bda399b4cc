//! Wrappers for kernel interfaces: system calls, sysfs, procfs and netlink.
//!
//! This is the lowest layer. It reports and changes the state of disks, mounts, addresses and processes,
//! and leaves all policy to its callers.

pub(crate) mod address;
pub(crate) mod boot_mounts;
pub(crate) mod device_tag;
pub(crate) mod echo;
pub(crate) mod environment;
pub(crate) mod kernel;
pub(crate) mod memory_lock;
pub(crate) mod memory_size;
pub(crate) mod mount_table;
pub(crate) mod mounted;
pub(crate) mod netlink;
pub(crate) mod output_buffers;
pub(crate) mod processes;
pub(crate) mod root;
pub(crate) mod signature;
pub(crate) mod tcp;
pub(crate) mod temp_dir;

pub(crate) use ostrakon_linux_shim::sys::{
    block_device, bounded, cached_path, child, devices, durable, inspect,
};
