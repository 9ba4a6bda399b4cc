//! `ostrakon etcd`, with real processes. `tests/etcd` of the workspace compares its answers with
//! etcd's, and runs real clients through fail-overs.

#[path = "../common/mod.rs"]
mod common;

mod client;
mod damage;
mod front;
mod import;
mod json;
mod life;
mod limits;
mod locks;
mod tls;
mod watches;
