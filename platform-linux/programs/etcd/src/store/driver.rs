//! Drives the store connection's event loop (`PolledMount`) as a tokio task. A *turn* is one iteration.
//!
//! The task is scheduled after all client tasks that are ready, so their requests are sent as one batch.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use ostrakon_host::kv::PolledMount;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// A turn that has started requests needs a second one to send them.
fn turn(mount: &mut PolledMount) -> Option<Duration> {
    match mount.turn()? {
        Duration::ZERO => mount.turn(),
        wait => Some(wait),
    }
}

/// Runs until the connection ends.
pub(super) async fn run(mount: PolledMount) {
    // If registration fails, the dropped mount ends the connection, and `Link` reconnects.
    #[allow(
        deprecated,
        reason = "this is sound, because the mount owns its descriptor and never changes it"
    )]
    let Ok(mut mount) = AsyncFd::with_interest(mount, Interest::READABLE) else {
        return;
    };

    let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
    while let Some(wait) = turn(mount.get_mut()) {
        if wait.is_zero() {
            // During a long response, yield to its reader and to other clients.
            tokio::task::yield_now().await;
            mount.get_mut().take_input();
            continue;
        }

        timer.as_mut().reset(Instant::now() + wait);
        poll_fn(|context| {
            if let Poll::Ready(Ok(mut input)) = mount.poll_read_ready_mut(context) {
                input.clear_ready();
                input.get_inner_mut().take_input();
                return Poll::Ready(());
            }
            match mount.get_ref().poll_requests(context) {
                Poll::Pending => timer.as_mut().poll(context),
                ready => ready,
            }
        })
        .await;
    }

    // Closing the device may block.
    let mount = mount.into_inner();
    let _ = tokio::task::spawn_blocking(|| drop(mount)).await;
}
