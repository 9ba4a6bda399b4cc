//! The programs of `docs/firmware/updating.md`, word for word.

use core::ops::ControlFlow;
use ostrakon_kit::asynch::{AsyncDisk, AsyncDriver};
use ostrakon_kit::kv::{Error, Handle, Node};
use ostrakon_kit::{Board, Clock, Disk, Duration, Elector, HandoverError, Kit, Network};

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

/// After `Ok`, install the update. Reset the board after any result.
pub(crate) fn elect_until_update(
    kit: &mut Kit<impl Clock, impl Disk, impl Board>,
    elector: &mut Elector,
    is_update_staged: impl Fn() -> bool,
) -> Result<(), HandoverError> {
    loop {
        if is_update_staged() {
            match kit.leave_for_update(elector) {
                Err(HandoverError::PeerNotReady) => {}
                left => return left,
            }
        }

        // The rest of your main loop goes here.
        match kit.poll_elector(elector) {
            ControlFlow::Continue(time) => kit.board().sleep(time),
            ControlFlow::Break(outcome) => return Err(HandoverError::Stopped(outcome?)),
        }
    }
}

pub(crate) async fn elect_until_update_async(
    kit: &mut Kit<impl Clock, AsyncDisk<'_, impl AsyncDriver>, impl Board>,
    elector: &mut Elector,
    is_update_staged: impl Fn() -> bool,
    sleep: impl AsyncFn(Duration),
) -> Result<(), HandoverError> {
    loop {
        let run = kit.run_elector_until_async(elector, &sleep, &is_update_staged);
        if let Some(how) = run.await? {
            return Err(HandoverError::Stopped(how));
        }

        match kit.leave_for_update_async(elector, &sleep).await {
            Err(HandoverError::PeerNotReady) => {}
            left => return left,
        }
    }
}
