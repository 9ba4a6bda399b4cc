//! A `Connection` to the store of an offline tool, which runs in this process instead of in a cluster.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use ostrakon_core::server::stream::Caller as _;
use ostrakon_core::store::Lane;
use ostrakon_offline::store::{LocalLeader, StoreError};

use super::answer::thread_waker;
use super::connection::SharedState;
use super::dispatcher::{Call, PartialKeys, begin_queued, caller, deliver_to_readers};
use super::{Connection, Error};

impl Connection {
    /// Runs `work` in another thread, while this one executes its requests.
    #[doc(hidden)]
    pub fn with_local<T: Send, E: From<StoreError> + From<Error> + Send>(
        leader: &mut LocalLeader<'_, '_>,
        partial_keys: PartialKeys,
        work: impl FnOnce(&Self) -> Result<T, E> + Send,
    ) -> Result<T, E> {
        let shared = Arc::<SharedState>::default();
        let (calls, waiting) = mpsc::channel();
        let connection = Self::new(leader.client(), calls, Arc::clone(&shared));

        thread::scope(|scope| {
            let worker = thread::Builder::new().spawn_scoped(scope, move || work(&connection));
            let worker = worker.map_err(Error::system)?;
            let served = serve(leader, partial_keys, &shared, waiting);
            let result = worker
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));

            // The store's error is the cause of whatever the work has reported.
            served?;
            result
        })
    }
}

/// Executes calls until the connection is closed. After an error, it drops them, which fails their requests.
fn serve(
    leader: &mut LocalLeader<'_, '_>,
    partial_keys: PartialKeys,
    shared: &SharedState,
    waiting: Receiver<Call>,
) -> Result<(), StoreError> {
    let waker = thread_waker();
    let mut client = caller(partial_keys).caller;
    let mut next_lane = Lane(0);
    client.begin_stream();

    loop {
        shared.begin_turn(None);
        if shared.has_ended() {
            return Ok(());
        }

        let has_changed =
            deliver_to_readers(&mut client) | begin_queued(&mut client, &waiting, &mut next_lane);
        if leader.turn(&mut client)? || has_changed {
            continue;
        }

        if client.application.await_leader() {
            leader.skip_to_next_timer()?;
        } else if !shared.is_turn_due(&waker) {
            thread::park();
        }
    }
}
