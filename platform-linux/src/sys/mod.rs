//! Wrappers for kernel interfaces: system calls, sysfs, procfs and netlink.
//!
//! They report and change the state of disks, mounts, addresses and processes, and leave policy to their
//! callers. The modules that the platform layer needs too are re-exported from `ostrakon-linux-shim`.

pub(crate) mod address;
pub(crate) mod boot_mounts;
pub(crate) mod device_tag;
pub(crate) mod echo;
pub(crate) mod environment;
pub(crate) mod file_id;
pub(crate) mod kernel;
pub(crate) mod memory_lock;
pub(crate) mod memory_size;
pub(crate) mod mount_table;
pub(crate) mod mounted;
pub(crate) mod netlink;
pub(crate) mod output_buffers;
pub(crate) mod pipes;
pub(crate) mod processes;
pub(crate) mod root;
pub(crate) mod signature;
pub(crate) mod tcp;

pub(crate) use ostrakon_linux_shim::sys::{
    block_device, bounded, cached_path, child, devices, durable, inspect,
};
