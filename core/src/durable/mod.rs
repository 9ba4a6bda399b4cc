//! Runs your own server on the leader, with a small state that survives failovers.
//!
//! You implement [`Application`]. [`Server`] loads its state once a former leader can no longer write,
//! commits it atomically before each response, applies a resent request only once, and reclaims what a
//! departed client held. [`Client`] sends the requests. The guide is docs/own-service.md.
//!
//! ```
//! use ostrakon_core::durable::{Application, Buffer, Client, Error, Request, Server, Spec};
//! use ostrakon_core::server::stream::WithStreams;
//! use ostrakon_core::{NoService, Rid};
//!
//! /// Stores each request, and responds with the previous one.
//! struct Swap;
//!
//! impl Application for Swap {
//!     fn apply(&self, state: &mut Buffer, request: &Request, response: &mut Buffer) -> Result<(), Error> {
//!         response.extend(state)?;
//!         state.truncate(0);
//!         state.extend(request.body)
//!     }
//!     fn reclaim(&self, _state: &mut Buffer, _client: Rid) {}
//! }
//!
//! const SPEC: Spec = Spec::new("swap", 1, 64, 64);
//! let backend = Server::new(SPEC, Swap, [0; SPEC.memory_bytes(8)]);
//! // The service of a voter's `Mount`. A plain client has `backend: ()`.
//! let mut service = WithStreams { service: NoService, backend, caller: Client::new(SPEC) };
//! service.caller.send(b"hello").unwrap();
//! ```

mod batch;
mod blocks;
mod buffer;
mod client;
mod deadlines;
mod error;
mod fenced;
mod image;
mod server;
mod shared;
mod slots;
mod spec;
mod storage;
mod stored;
mod tasks;
#[cfg(test)]
mod tests;
mod wait;
mod wire;

#[doc(hidden)]
pub use blocks::{FIRST_WRITE, LABEL_BLOCKS, holds_data, is_of_other_volume, read_label};
pub use buffer::Buffer;
pub use client::Client;
pub use error::{Error, Problem};
pub use fenced::{FenceStage, FencedClient};
pub use server::{Server, Usage};
pub use spec::{
    FENCED_CLIENTS_MAX, FENCED_NAME_BYTES_MAX, Label, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, STATE_BYTES_MAX,
    Spec,
};
#[doc(hidden)]
pub use stored::Stored;

use crate::format::ids::Rid;

/// A request, as the leader receives it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Request<'a> {
    /// The client's node ID, which is new at each of its starts.
    pub client: Rid,
    /// The bytes that it has sent.
    pub body: &'a [u8],
}

impl<'a> Request<'a> {
    /// A request, for unit tests of an application.
    pub const fn new(client: Rid, body: &'a [u8]) -> Self {
        Self { client, body }
    }
}

/// The logic of a server. Its methods run in the leader's event loop, so they must not block. They should
/// change nothing but the state, because a crash can undo a change that was not acknowledged.
pub trait Application {
    /// Applies a request to the state, which is empty on a new volume.
    ///
    /// # Errors
    /// The client receives the error, and all changes to the state are discarded. The same happens if
    /// a buffer has overflowed, even if this returns `Ok`. Return [`Error::Rejected`] or one of the three
    /// size errors. Any other arrives as `Rejected(u16::MAX)`.
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error>;

    /// Frees what a client held. Called for each client that has made a request, after it has left or was
    /// evicted. Eviction does not fence: the client may still run, and believe that it holds a lock. With
    /// [`Spec::with_fenced_clients`], this is called only once the client can no longer write.
    ///
    /// If the state overflows, nothing changes, and the leader stops serving with
    /// [`Problem::LimitsTooSmall`]. So let `apply` reserve the space that this needs.
    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid);

    /// Reports that this leader cannot serve.
    fn unavailable(&self, _problem: Problem) {}

    /// Converts the state of an earlier version of this application. One commit stores the result under
    /// this build's version. A standby also tries this on a copy, to learn whether it could serve.
    ///
    /// # Errors
    /// If this build cannot convert that version, as by default. The state is then unchanged, and this
    /// voter hands over.
    fn upgrade(&self, _state: &mut Buffer<'_>, _from_version: u32) -> Result<(), Error> {
        Err(Error::WrongApplication)
    }

    /// The state was imported from a backup, so it lacks everything that was acknowledged later. Advance
    /// IDs and tokens here. This follows any [`upgrade`](Self::upgrade), and precedes the first request.
    /// A standby also calls it on a copy.
    ///
    /// The default refuses the state with [`Problem::RestoreUnsupported`]. An empty method accepts it as it is.
    fn restored(&self, state: &mut Buffer<'_>) {
        state.refuse_restore();
    }

    /// Whether this client may register as a fenced client. Return false if its host could not be fenced.
    fn admits(&self, _client: &FencedClient) -> bool {
        true
    }
}

impl<A: Application + ?Sized> Application for &A {
    fn apply(
        &self,
        state: &mut Buffer<'_>,
        request: &Request<'_>,
        response: &mut Buffer<'_>,
    ) -> Result<(), Error> {
        A::apply(self, state, request, response)
    }
    fn reclaim(&self, state: &mut Buffer<'_>, client: Rid) {
        A::reclaim(self, state, client);
    }
    fn unavailable(&self, problem: Problem) {
        A::unavailable(self, problem);
    }
    fn upgrade(&self, state: &mut Buffer<'_>, from_version: u32) -> Result<(), Error> {
        A::upgrade(self, state, from_version)
    }
    fn restored(&self, state: &mut Buffer<'_>) {
        A::restored(self, state);
    }
    fn admits(&self, client: &FencedClient) -> bool {
        A::admits(self, client)
    }
}
