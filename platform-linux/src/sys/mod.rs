//! Facts of the kernel, and no decisions.
//!
//! - Disks: `block_device` walks their stacks. `devices`, `device_tag` and `cached_path` find them by a
//!   name, and `signature` tells what they hold.
//! - Mounts: `mount_table` parses, `mounted` sums up, and `boot_mounts` lists those of a boot.
//! - Network: `address` and `tcp`, on top of `netlink`. `echo` pings.
//! - Processes: `processes` lists them, and `child` runs one with a time limit.
//! - `durable` syncs a new file, and `memory_lock` keeps this process in memory. `memory_size`
//!   tells how much it may use.
//! - `bounded` limits the wait for a path that hangs, and `temp_dir` finds a place for temporary files.
//! - `inspect` reads files despite a shortage of descriptors. `kernel` has the unsafe system calls.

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
pub(crate) mod processes;
pub(crate) mod room;
pub(crate) mod root;
pub(crate) mod signature;
pub(crate) mod tcp;
pub(crate) mod temp_dir;

pub(crate) use ostrakon_linux_shim::sys::{
    block_device, bounded, cached_path, child, devices, durable, inspect,
};
