//! Runs your own server on the leader, with a small state that survives failovers. Implement
//! [`Application`], pass it to [`run_voter`] on each voter, and send requests through a [`Connection`].
//! The guides are docs/own-service.md and docs/direct-writers.md.

mod connection;

pub use ostrakon_core::Rid;
pub use ostrakon_core::durable::{
    Application, Buffer, Error, FenceStage, FencedClient, Problem, Request, Spec,
};

pub use self::connection::Connection;
#[doc(inline)]
pub use ostrakon_cli::run_voter;
#[doc(inline)]
pub use ostrakon_host::application::CallError;
