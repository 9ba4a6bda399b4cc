//! Tests of the etcd gateway as a black box. `tests/README.md#the-etcd-gateway` has the methods.
//!
//! - [`client`], [`messages`] and [`requests`]: a small blocking client of etcd v3.
//! - [`compare`]: sends random requests to real etcd and to the gateway.
//! - [`history`]: records concurrent clients through failovers, and checks what they saw.
//! - [`real`]: starts etcd itself, and runs its tools.
//! - [`steady`]: full load on two hosts without a fence.

#![forbid(unsafe_code)]

pub mod client;
pub mod compare;
pub mod history;
pub mod messages;
pub mod real;
pub mod requests;
pub mod steady;
