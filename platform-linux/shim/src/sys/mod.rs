//! Kernel interfaces used by the disk and network modules: sysfs, child processes and raw system calls.
//! The `ostrakon` program shares them.

pub mod block_device;
pub mod bounded;
pub mod cached_path;
pub mod child;
pub mod devices;
pub mod durable;
pub mod inspect;
pub mod kernel;
