//! A server with real clients.

extern crate std;

mod attacks;
#[cfg(feature = "store")]
mod backend;
mod crowd;
mod durable;
mod evicted_voters;
mod hostile;
mod impostors;
mod inputs;
mod late_search;
mod late_writes;
mod leaving;
mod life;
mod recovery;
mod sessions;
