//! The parts of the command line that concern a service, or any running cluster.
//!
//! - `args`: the options of `ostrakon run` that describe a service.
//! - `file`: turns a service file into such options.
//! - `plan`: the text of `ostrakon check`.
//! - `cluster`: joins the cluster for one command.
//! - `health`, `status`: check a cluster's health, and print it.
//! - `commands`: move, standby, maintenance and cleanup.
//! - `standby`: brings a standby to its host.
//! - `drill`: tries the moves and the fence.
//! - `growth`: grows the store while it serves.
//! - `replicas`: waits until both replicas are in sync.
//! - `unit_file`, `environment_file`: the arguments and variables of a packaged unit.

pub(super) mod args;
mod cluster;
pub(super) mod commands;
pub(super) mod drill;
pub(super) mod environment_file;
pub(super) mod file;
pub(super) mod growth;
pub(super) mod health;
pub(super) mod plan;
mod replicas;
mod standby;
pub(super) mod status;
pub(super) mod unit_file;
