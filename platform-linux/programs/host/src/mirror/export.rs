//! Executes the mirror's requests to save a replica's keys, and to verify the source of a resync (C21).
//!
//! Either may read the whole store, so they have their own thread. The thread also lists the saved files for as
//! long as the operator keeps any.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use ostrakon_core::Instant;
use ostrakon_mirror::{ExportName, Mirror, Verification};
use ostrakon_offline::mirror::{Exports, UndoStorage, verify_replica};

use super::Wake;
use super::device::FileInUse;

const LIST_INTERVAL: Duration = Duration::from_secs(2);

/// The list must fit into a voter's report to the leader.
const LISTED_MAX: usize = 4;

pub(super) enum ExportRequest {
    Write(ExportName),
    Verify { first_checkpoint: u64 },
}

enum ExportEvent {
    Verified(Verification),
    Listed(Vec<String>),
    /// An error names the file.
    Ended(Result<(), String>),
}

pub(super) struct ExportDriver {
    requests: Sender<(ExportRequest, FileInUse)>,
    events: Receiver<ExportEvent>,
    pub(super) files: Vec<String>,
    pub(super) error: Option<String>,
    pub(super) is_running: bool,
    pub(super) is_verifying: bool,
}

/// The thread. It runs until the driver is dropped.
fn serve(storage: &UndoStorage, requests: &Receiver<(ExportRequest, FileInUse)>, emit: &dyn Fn(ExportEvent)) {
    let exports = Exports(storage);
    let mut listed = Vec::new();
    loop {
        let paths = exports.list().into_iter().take(LISTED_MAX);
        let files: Vec<String> = paths.map(|path| path.display().to_string()).collect();
        if files != listed {
            listed.clone_from(&files);
            emit(ExportEvent::Listed(files));
        }

        match requests.recv_timeout(if listed.is_empty() {
            Duration::MAX
        } else {
            LIST_INTERVAL
        }) {
            Ok((ExportRequest::Verify { first_checkpoint }, replica)) => {
                let verification = verify_replica(&replica.path, &|| replica.open(), first_checkpoint);
                emit(ExportEvent::Verified(verification));
            }
            Ok((ExportRequest::Write(name), replica)) => {
                let explain = |error| format!("{}: {error}", exports.path(name).display());
                let written = exports.write(name, &|| replica.open());
                emit(ExportEvent::Ended(written.map_err(explain)));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl ExportDriver {
    pub(super) fn start(storage: Arc<UndoStorage>, wake: Wake) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel();
        let (sender, events) = mpsc::channel();
        let emit = move |event| sender.send(event).map_or((), |()| wake());
        std::thread::Builder::new()
            .name("ostrakon-export".to_owned())
            .spawn(move || serve(&storage, &queue, &emit))?;

        Ok(Self {
            requests,
            events,
            files: Vec::new(),
            error: None,
            is_running: false,
            is_verifying: false,
        })
    }

    pub(super) fn submit(&mut self, request: ExportRequest, replica: FileInUse) {
        self.is_running |= matches!(request, ExportRequest::Write(_));
        self.is_verifying |= matches!(request, ExportRequest::Verify { .. });
        // The thread lives as long as this value.
        let _ = self.requests.send((request, replica));
    }

    /// Returns whether `files` or `error` may have changed.
    pub(super) fn take_input(&mut self, now: Instant, mirror: &mut Mirror) -> bool {
        let mut has_changed = false;
        while let Ok(event) = self.events.try_recv() {
            has_changed = true;
            match event {
                ExportEvent::Verified(verification) => {
                    mirror.handle_verified(verification);
                    self.is_verifying = false;
                }
                ExportEvent::Listed(files) => self.files = files,
                ExportEvent::Ended(result) => {
                    mirror.handle_exported(now, result.is_ok());
                    self.error = result.err();
                    self.is_running = false;
                }
            }
        }
        has_changed
    }
}
