//! What the Linux programs know about this machine. Of our crates, it uses only core and the shim.
//!
//! - [`runtime`]: host-local locks, which show that a node on this host has died.
//! - [`leftovers`]: the proof that a former leader has left nothing active on this host.
//! - [`problem`], [`text_file`]: an error with its remedy, and the decoding of users' files.
//! - All other modules wrap kernel interfaces: system calls, sysfs, procfs and netlink. They report and change
//!   the state of disks, mounts, addresses and processes, and leave policy to their callers. Those that the
//!   platform needs too are re-exported from the shim.

#![allow(missing_docs, reason = "only our own crates use this interface")]

pub mod address;
pub mod boot_mounts;
pub mod device_tag;
pub mod echo;
pub mod environment;
pub mod file_id;
pub mod kernel;
pub mod leftovers;
pub mod local_users;
pub mod memory_lock;
pub mod memory_size;
pub mod mount_table;
pub mod mounted;
pub mod netlink;
pub mod output_buffers;
pub mod pipes;
pub mod problem;
pub mod processes;
pub mod root;
pub mod runtime;
pub mod signature;
pub mod tcp;
pub mod text_file;

pub use ostrakon_linux_shim::sys::{block_device, bounded, cached_path, child, devices, durable, inspect};
