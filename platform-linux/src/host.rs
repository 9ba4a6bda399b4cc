//! The event loop of a node. Core's state machine, the *mount*, does no I/O: a [`Host`] feeds it the
//! time and completions, and executes its disk and network requests.
//!
//! To follow the leader as a plain client, pass [`HostOptions::client`] to [`Host::start`], and call
//! [`Host::run`]. For a voter, use [`run_voter`](crate::durable::run_voter).

pub use ostrakon_host::{AwaitedRequest, Host, HostEvent, HostOptions, Order, Orders, StartError};
