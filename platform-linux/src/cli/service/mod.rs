//! The parts of the command line that concern a service.
//!
//! - `args`: the options of `ostrakon run` that describe a service.
//! - `file`: turns a service file into such options.
//! - `plan`: the text of `ostrakon check`.
//! - `visit`: joins the cluster for one command.
//! - `status`, `steer`: the commands.

pub(super) mod args;
pub(super) mod file;
pub(super) mod plan;
pub(super) mod status;
pub(super) mod steer;
mod visit;
