//! The daemon behind `ostrakon mount`, `run` and `etcd`. It is built on `ostrakon-placement`, and on the crates
//! below that. It gets its options from the command line, and parses none itself.
//!
//! A module imports only from those above it in this list:
//!
//! - [`report`] publishes a node's events: as log lines, as metrics, and to systemd.
//! - [`setup`] has the options and the preflight checks, which `ostrakon check` runs too.
//! - [`node`] holds the ports and the watchdog, and joins the cluster again whenever its mount ends.

#![allow(missing_docs, reason = "only our own crates use this interface")]

pub mod node;
pub mod report;
pub mod setup;
