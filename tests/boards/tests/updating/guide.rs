//! The programs of `docs/firmware/updating.md`, word for word.

use ostrakon_kit::kv::{Error, Handle, Node};
use ostrakon_kit::{Board, Clock, Disk, Duration, Network};

/// After `Ok`, install the update. Reset the board after any result.
pub(crate) fn serve_until_update(
    store: &mut Node<impl Clock, impl Disk, impl Board, impl Network>,
    is_update_staged: impl Fn() -> bool,
) -> Result<(), Error> {
    loop {
        // The rest of your main loop goes here.
        store.wait(Duration::from_millis(100))?;

        if is_update_staged() {
            match store.leave_for_update() {
                Err(Error::PeerNotReady | Error::PeerTooOld | Error::Unavailable) => {}
                left => return left,
            }
        }
    }
}

/// `pause` waits for about 100 ms.
pub(crate) async fn wait_for_update(
    store: Handle,
    is_update_staged: impl Fn() -> bool,
    pause: impl AsyncFn(),
) -> Result<(), Error> {
    loop {
        pause().await;

        if is_update_staged() {
            match store.leave_for_update().await {
                Err(Error::PeerNotReady | Error::PeerTooOld | Error::Unavailable) => {}
                left => return left,
            }
        }
    }
}
