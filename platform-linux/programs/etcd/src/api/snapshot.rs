//! The `Maintenance.Snapshot` RPC. A blocking thread builds the file with the `snapshot` module, and this
//! handler streams it to the client.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use ostrakon_host::kv::{self, Connection, Failure};
use tokio::sync::{Semaphore, mpsc};

use super::Caller;
use crate::error::{Error, Result};
use crate::log::RateLimitedLog;
use crate::proto::{Empty, SnapshotResponse};
use crate::snapshot::{Capture, SaveError};
use crate::wire::{Inbound, Outbox};

/// Limits concurrent snapshots. Each needs a thread, a request slot, temporary files and about 30 MiB.
static PERMITS: Semaphore = Semaphore::const_new(2);

static CANNOT_SPOOL: RateLimitedLog = RateLimitedLog::new();

/// A snapshot is aborted if its client reads nothing for this long.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// How many attempts are made if the revision is compacted while it is being read.
const TRIES: usize = 3;

/// A chunk of the file, the number of bytes remaining after it, and the revision.
type Chunk = (Vec<u8>, u64, u64);

pub(crate) async fn save(caller: &Caller, mut requests: Inbound, outbox: &Outbox) -> Result<()> {
    // A request in JSON may have no body.
    if let Some(request) = requests.next().await {
        let Empty {} = request?.decode()?;
    }

    let permit = PERMITS.acquire().await;
    let store = caller.store().link.connection().await;
    let (send, mut chunks) = mpsc::channel(4);
    let producer = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        produce(&store, &send)
    });

    while let Some((blob, remaining_bytes, revision)) = chunks.recv().await {
        let response = SnapshotResponse {
            header: caller.header(revision),
            remaining_bytes,
            blob: blob.into(),
        };
        let sent = tokio::time::timeout(STALL_TIME_MAX, outbox.send(response)).await;
        sent.map_err(|_| Error::TimedOut)??;
    }

    match producer.await.unwrap_or(Err(SaveError::Abandoned)) {
        Ok(()) => Ok(()),
        Err(SaveError::Store(error)) => Err(error.into()),
        Err(SaveError::Files(error)) => {
            let why = format!(
                "the gateway cannot spool the snapshot in {}: {error}. Set TMPDIR to a writable directory with enough free space",
                tempfile::env::temp_dir().display()
            );
            CANNOT_SPOOL.log(&why);
            Err(Error::Misconfigured(why))
        }
        Err(SaveError::Abandoned) => Err(Error::Stopped),
    }
}

fn produce(store: &Connection, chunks: &mpsc::Sender<Chunk>) -> Result<(), SaveError> {
    let mut tries = 1..TRIES;
    let capture = loop {
        match Capture::of(store, || chunks.is_closed()) {
            Err(SaveError::Store(kv::Error::Store(Failure::Compacted(_)))) if tries.next().is_some() => {}
            captured => break captured?,
        }
    };

    let revision = capture.revision;
    let send = |blob, remaining| chunks.blocking_send((blob, remaining, revision));
    Ok(capture
        .stream(|blob, remaining| send(blob, remaining).map_err(|_| io::ErrorKind::BrokenPipe.into()))?)
}
