//! Service configuration, and the commands that operate on a running cluster.
//!
//! - Configuration: `args` (options), `file` (NAME.toml), `unit_file` and `environment_file` (NAME.conf).
//! - Reports: `plan` for `ostrakon check`; `health` and `status` for `ostrakon status`.
//! - Operations: `commands` (move, standby, maintenance, cleanup), `drill` and `growth`. They build on
//!   `cluster`, `standby` and `replicas`.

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
