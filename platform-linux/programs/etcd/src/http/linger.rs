//! Closes a connection without losing its last response. A closed socket answers input with a reset, which
//! breaks the client's writes, and destroys the responses that it has not read yet.
//!
//! A socket therefore stays open until the client closes it, or is silent for 0.5 s.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::ready;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{sleep, timeout};

/// A client that sends nothing for this long has finished its request.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// A client that keeps sending is cut off at either limit.
const TIME_MAX: Duration = Duration::from_secs(30);
const BYTES_MAX: usize = 256 << 20;

const CHUNK_BYTES: usize = 16 << 10;

/// Ends the output, and discards input until the client closes its side or falls silent. `grace_ended`
/// returns a future that ends one silence early, because the gateway is stopping.
pub(super) async fn linger<F: Future<Output = ()>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    grace_ended: impl Fn() -> F,
) {
    let close = async {
        // This fails if the client is gone, which the first read finds out too.
        let _ = poll_fn(|context| Pin::new(&mut stream).poll_shutdown(context)).await;
        let mut discarded = 0;
        while discarded < BYTES_MAX {
            discarded += tokio::select! {
                biased;
                read = discard(&mut stream) => match read {
                    Ok(length @ 1..) => length,
                    _ => return,
                },
                () = sleep(QUIET_TIME) => return,
                () = grace_ended() => return,
            };
        }
    };
    let _ = timeout(TIME_MAX, close).await;
}

/// The buffer exists only during a poll, so a waiting connection holds no memory for it.
fn discard(stream: &mut (impl AsyncRead + Unpin)) -> impl Future<Output = std::io::Result<usize>> {
    poll_fn(move |context| {
        let mut bytes = [0; CHUNK_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer));
        read.map(|()| buffer.filled().len()).into()
    })
}
