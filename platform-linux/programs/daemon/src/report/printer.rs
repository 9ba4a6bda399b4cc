//! Writes event lines to stdout, stderr or a file on a separate thread. A blocked reader must not stall
//! the leader's event loop, so lines are dropped when the queue is full.

use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender, TrySendError};
use std::time::Duration;

use ostrakon_linux_shim::stderr_log::{is_journal, log_error};

use super::log_file::LogFile;

/// The queue's capacity. Further lines are dropped and counted.
const LINES_MAX: usize = 4096;

/// How long shutdown waits for the queue to drain.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The retry interval if the output would block.
const FULL_PAUSE: Duration = Duration::from_millis(10);

/// A line writer that does not block its caller.
pub(crate) struct Printer {
    /// Each line, and how many were dropped before it.
    lines: Option<SyncSender<(String, u64)>>,
    done: mpsc::Receiver<()>,
    dropped: u64,
    pub(super) is_journal: bool,
}

impl Printer {
    /// Writes to stdout, flushing after each line.
    pub(crate) fn stdout() -> std::io::Result<Self> {
        Self::to_stream(std::io::stdout())
    }

    /// Writes to stderr, for commands whose stdout belongs to a program.
    pub(crate) fn stderr() -> std::io::Result<Self> {
        Self::to_stream(std::io::stderr())
    }

    /// Appends to a file.
    pub(crate) fn file(path: &std::path::Path) -> std::io::Result<Self> {
        Self::to(LogFile::open(path)?)
    }

    fn to_stream(out: impl Write + AsFd + Send + 'static) -> std::io::Result<Self> {
        let is_journal = is_journal(&out);
        let mut printer = Self::to(out)?;
        printer.is_journal = is_journal;
        Ok(printer)
    }

    fn to(mut out: impl Write + Send + 'static) -> std::io::Result<Self> {
        let (lines, waiting) = mpsc::sync_channel::<(String, u64)>(LINES_MAX);
        let (finished, done) = mpsc::channel();

        std::thread::Builder::new()
            .name("ostrakon-print".to_owned())
            .spawn(move || {
                // A line is lost if the reader is gone or the disk is full. Keep trying later lines,
                // because space may be freed.
                let mut separator = "";
                for (line, lost) in waiting {
                    if lost > 0 {
                        log_error(format_args!(
                            "{lost} events were lost: the output was not being read"
                        ));
                    }
                    let written = write_all(&mut out, &format!("{separator}{line}\n"));
                    // A failed write may have left half a line.
                    separator = if written.is_ok() { "" } else { "\n" };
                }
                let _ = finished.send(());
            })?;

        Ok(Self {
            lines: Some(lines),
            done,
            dropped: 0,
            is_journal: false,
        })
    }

    /// Queues a line, and returns how many were dropped just before it. Returns 0 if it is dropped itself.
    pub(crate) fn line(&mut self, line: String) -> u64 {
        match self
            .lines
            .as_ref()
            .map(|lines| lines.try_send((line, self.dropped)))
        {
            Some(Err(TrySendError::Full(_))) => {
                self.dropped += 1;
                0
            }
            _ => std::mem::take(&mut self.dropped),
        }
    }
}

/// Writes a whole text, even if a program that shares the output has made it non-blocking.
fn write_all(out: &mut impl Write, text: &str) -> io::Result<()> {
    let mut rest = text.as_bytes();
    loop {
        let written = match rest {
            // Flushing is the last step of this loop, because it too may have to be retried.
            [] => out.flush().map(|()| 0),
            _ => out.write(rest),
        };
        match written {
            Ok(_) if rest.is_empty() => return Ok(()),
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(length) => rest = &rest[length..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(FULL_PAUSE),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        // Dropping the sender lets the thread end once it has written the queued lines.
        self.lines = None;
        match self.done.recv_timeout(DRAIN_TIMEOUT) {
            Ok(()) | Err(RecvTimeoutError::Disconnected) => {}
            Err(RecvTimeoutError::Timeout) => {
                log_error("the event output is not being read; the last events are lost");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Condvar, Mutex};

    use super::*;

    /// A reader that reads nothing until the gate is opened.
    #[derive(Clone, Default)]
    struct Slow(Arc<Gate>);

    #[derive(Default)]
    struct Gate {
        open: Mutex<bool>,
        opened: Condvar,
        is_asked: AtomicBool,
        taken: Mutex<Vec<u8>>,
    }

    impl Slow {
        fn go(&self) {
            *self.0.open.lock().unwrap() = true;
            self.0.opened.notify_all();
        }
        fn text(&self) -> String {
            String::from_utf8(self.0.taken.lock().unwrap().clone()).unwrap()
        }
    }

    impl Write for Slow {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.is_asked.store(true, Ordering::SeqCst);
            let open = self.0.open.lock().unwrap();
            drop(self.0.opened.wait_while(open, |open| !*open).unwrap());
            self.0.taken.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn slow_reader_does_not_block_and_drops_are_counted() {
        let out = Slow::default();
        let mut printer = Printer::to(out.clone()).unwrap();
        assert_eq!(printer.line("0".to_owned()), 0);
        // The thread makes room in the queue when it takes this line.
        while !out.0.is_asked.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        for number in 1..LINES_MAX + 100 {
            assert_eq!(printer.line(number.to_string()), 0);
        }
        out.go();
        let mut missed = 0;
        while missed == 0 {
            missed = printer.line("later".to_owned());
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(missed >= 99, "{missed}");
        drop(printer);
        assert!(out.text().starts_with("0\n1\n2\n") && out.text().ends_with("later\n"));
    }

    /// A disk that is full at first.
    struct OnceFull(Slow, bool);

    impl Write for OnceFull {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if std::mem::take(&mut self.1) {
                return Err(ErrorKind::StorageFull.into());
            }
            self.0.write(bytes)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn output_resumes_after_disk_full() {
        let out = Slow::default();
        out.go();
        let mut printer = Printer::to(OnceFull(out.clone(), true)).unwrap();
        printer.line("lost".to_owned());
        printer.line("later".to_owned());
        drop(printer);
        assert_eq!(out.text(), "\nlater\n");
    }

    #[test]
    fn new_event_file_has_owner_only_permissions() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        drop(Printer::file(&path).unwrap());
        let mode = std::os::unix::fs::MetadataExt::mode(&std::fs::metadata(&path).unwrap());
        assert_eq!(mode & 0o077, 0, "{mode:o}");
    }

    struct Gone;
    impl Write for Gone {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn tolerates_closed_output() {
        let mut printer = Printer::to(Gone).unwrap();
        for _ in 0..10 {
            printer.line("x".to_owned());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// An output that alternates between being full and taking one byte.
    struct Full(Vec<u8>, bool);

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.1 = !self.1;
            if self.1 {
                return Err(ErrorKind::WouldBlock.into());
            }
            self.0.push(bytes[0]);
            Ok(1)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn nonblocking_output_receives_every_byte() {
        let mut out = Full(Vec::new(), false);
        write_all(&mut out, "line\n").unwrap();
        assert_eq!(out.0, b"line\n");
    }
}
