//! The parts of the command line that concern a service.
//!
//! - `args`: the options of `ostrakon run` that describe a service.
//! - `file`: turns a service file into such options.
//! - `plan`: the text of `ostrakon check`.
//! - `cluster`: joins the cluster for one command.
//! - `status`: the status of a service.
//! - `commands`: move, standby, maintenance and cleanup.
//! - `standby`: brings a standby to its host.
//! - `drill`: tries the moves and the fence.
//! - `unit_file`, `environment_file`: the arguments and variables of a packaged unit.
//! - `voters`: status, move and drill without a service.

pub(super) mod args;
mod cluster;
pub(super) mod commands;
pub(super) mod drill;
pub(super) mod environment_file;
pub(super) mod file;
pub(super) mod plan;
mod standby;
pub(super) mod status;
pub(super) mod unit_file;
pub(super) mod voters;
