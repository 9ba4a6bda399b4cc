//! Tests that need root for block devices, filesystems or whole hosts.
//!
//! Block devices have no namespace, so few of these tests run at once.

#![forbid(unsafe_code)]

mod block_device;
mod cloned_filesystem;
mod database;
mod faults;
mod filesystem_errors;
mod hook_leftovers;
mod hung_device;
mod in_flight;
mod leftovers;
mod mounts;
mod network;
mod power_failure;
mod recipes;
mod replica_storage;
mod service;
mod slow_disk;
mod systemd_unit;
mod torture;
mod unit_sandbox;
