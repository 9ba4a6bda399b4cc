//! What the online `kv` commands share: the device arguments, the connection to the leader, and the
//! mapping from errors to exit codes. A command joins the cluster as a non-voting client, and leaves it
//! before exiting, even on SIGTERM or SIGINT.

use std::io::{self, Read};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use ostrakon_core::SuperBlock;
use ostrakon_core::store::{LARGE_REQUEST_BYTES_LIMIT, Layout};
use ostrakon_daemon::node;
use ostrakon_host::kv::{Connection, Control, Error, Failure, Keys, Op, PartialKeys, Request};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::StoreHead;
use ostrakon_offline::store::StoreError;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::limits;
use super::print::{Output, Style, Summary};
use crate::Exit;
use crate::exit::of_store_error;
use crate::mount_args::milliseconds;

// The arguments of the commands that connect to a leader. A doc comment would replace their help text.
#[derive(clap::Args, Debug)]
pub(crate) struct Volume {
    /// Block device or image file
    device: PathBuf,
    /// Give up after this long without a leader or a response. Set it above the failover time
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = milliseconds(1_000))]
    timeout_ms: u64,
    #[arg(skip)]
    layout: OnceLock<Option<Layout>>,
}

// The arguments of the commands that print a response.
#[derive(clap::Args, Debug)]
pub(crate) struct Target {
    #[command(flatten)]
    pub(super) volume: Volume,
    /// Print the response as JSON, one object per line
    #[arg(long)]
    pub(super) json: bool,
}

impl Target {
    /// Sends one request, and prints the response.
    pub(super) fn execute(&self, request: &Request<'_>, style: Style) -> Result<Summary, CommandError> {
        self.volume.check(request)?;
        let session = self.volume.join_as(partial_keys_for(request))?;
        self.print_response(&session, request, style)
    }

    pub(super) fn print_response(
        &self,
        store: &Connection,
        request: &Request<'_>,
        style: Style,
    ) -> Result<Summary, CommandError> {
        let mut output = Output::new(self.json, style);
        for part in store.send(request) {
            output.print(&part?)?;
        }
        output.finish()
    }
}

/// Only `kv del "" --prefix` and `kv lease revoke` accept an unfinished import, so that an operator can
/// replace it.
pub(super) fn partial_keys_for(request: &Request<'_>) -> PartialKeys {
    match request {
        Request::Txn {
            compares: [],
            then:
                [
                    Op::Delete {
                        keys: Keys::Prefix([]),
                        previous: false,
                    },
                ],
            otherwise: [],
        }
        | Request::Control(Control::Revoke(_)) => PartialKeys::Accepted,
        _ => PartialKeys::Refused,
    }
}

impl Volume {
    pub(super) fn device(&self) -> &Path {
        &self.device
    }

    pub(super) fn open(&self) -> Result<ostrakon_offline::Volume, Error> {
        open(&self.device)
    }

    /// The limits of the store, if its label can be read. Fails if the volume has no store.
    pub(super) fn layout(&self) -> Result<Option<Layout>, CommandError> {
        if let Some(&layout) = self.layout.get() {
            return Ok(layout);
        }
        let layout = self.with_timeout(|device| layout_of(&open(device)?))?;
        Ok(*self.layout.get_or_init(|| layout))
    }

    /// Reads the device on another thread, so that `--timeout-ms` applies even if a read hangs.
    fn with_timeout<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, CommandError> {
        let device = self.device.clone();
        let (sender, result) = mpsc::channel();
        let started = std::thread::Builder::new().spawn(move || sender.send(read(&device)).is_ok());
        started.map_err(|error| CommandError::failed("cannot start a thread", &error))?;

        Ok(result
            .recv_timeout(Duration::from_millis(self.timeout_ms))
            .map_err(|_| self.timeout_error())??)
    }

    fn timeout_error(&self) -> CommandError {
        let device = self.device.display();
        let time = self.timeout_ms;
        let why =
            format!("{device} has not responded for {time} ms, and nothing was changed. Check the device");
        CommandError::Because(Exit::NoServer, why)
    }

    /// Rejects a request that exceeds one of the store's fixed limits.
    pub(super) fn check(&self, request: &Request<'_>) -> Result<(), CommandError> {
        let layout = self.layout()?;
        limits::check(request, layout).map_err(|why| CommandError::Because(Exit::Usage, why))?;
        // Encoding into an empty buffer writes nothing, and returns the length that is needed.
        let (Ok(bytes) | Err(bytes)) = request.encode(&mut []);
        limits::check_request_bytes(bytes, layout).map_err(|why| CommandError::Because(Exit::Refused, why))
    }

    /// Joins the cluster, whose leader refuses the keys of an unfinished import. A signal makes this process
    /// leave the cluster, and then ends the process.
    pub(super) fn join(&self) -> Result<Session, CommandError> {
        self.join_as(PartialKeys::Refused)
    }

    /// Like [`join`](Self::join), but the caller says whether it may use the keys of an unfinished import.
    pub(super) fn join_as(&self, partial_keys: PartialKeys) -> Result<Session, CommandError> {
        self.connect(partial_keys, |_| false)
    }

    /// Like [`join`](Self::join), but each signal goes to `intercept` first, which returns `true` to
    /// consume it.
    pub(super) fn join_with(
        &self,
        intercept: impl Fn(i32) -> bool + Send + 'static,
    ) -> Result<Session, CommandError> {
        self.connect(PartialKeys::Refused, intercept)
    }

    fn connect(
        &self,
        partial_keys: PartialKeys,
        intercept: impl Fn(i32) -> bool + Send + 'static,
    ) -> Result<Session, CommandError> {
        // Fail early if the volume has no store that can be served: there may be no leader to report that.
        if let Some(layout) = self.layout()? {
            require_served(layout)?;
        }

        let timeout = Duration::from_millis(self.timeout_ms);
        let connection =
            self.with_timeout(move |device| Connection::open_for_command(device, timeout, partial_keys))?;
        let session = Session(Arc::new(connection));

        let listens = handle_signals(session.share(), intercept);
        listens.map_err(|error| CommandError::failed("cannot install signal handlers", &error))?;
        Ok(session)
    }
}

fn open(device: &Path) -> Result<ostrakon_offline::Volume, Error> {
    ostrakon_offline::Volume::open(device, Access::Read).map_err(|error| Error::Volume(error.into()))
}

fn layout_of(volume: &ostrakon_offline::Volume) -> Result<Option<Layout>, Error> {
    match StoreHead::read(volume) {
        None if StoreHead::is_absent(volume) => Err(Error::Store(Failure::NoStore)),
        head => Ok(head.and_then(|head| head.layout())),
    }
}

pub(super) const fn require_served(layout: Layout) -> Result<Layout, StoreError> {
    match layout.version() {
        1 => Err(StoreError::NeedsUpgrade),
        _ => Ok(layout),
    }
}

/// Reads a volume's superblock and store layout. Prints an error unless the store has format 2 or later.
pub(crate) fn read_store_layout(device: &Path) -> Result<(SuperBlock, Layout), Exit> {
    let read = || {
        let volume = open(device)?;
        let layout = layout_of(&volume)?.ok_or(StoreError::NoLabel)?;
        Ok((*volume.state(), require_served(layout)?))
    };
    read().map_err(CommandError::exit)
}

fn handle_signals(
    connection: Arc<Connection>,
    intercept: impl Fn(i32) -> bool + Send + 'static,
) -> io::Result<()> {
    let signals = Signals::new([SIGTERM, SIGINT, SIGQUIT])?;
    if !node::ignores_hangups()? {
        signals.add_signal(SIGHUP)?;
    }

    let thread = std::thread::Builder::new().name("ostrakon-signal".to_owned());
    thread
        .spawn(move || exit_on_signal(signals, &connection, intercept))
        .map(drop)
}

/// Waits for a signal that `intercept` does not consume, leaves the cluster, and ends the process.
fn exit_on_signal(mut signals: Signals, connection: &Connection, intercept: impl Fn(i32) -> bool) {
    if let Some(signal) = signals.forever().find(|&signal| !intercept(signal)) {
        connection.close();
        // A shell stops its script only if the command has died of the signal.
        let _ = signal_hook::low_level::emulate_default_handler(signal);
        std::process::exit(128 + signal);
    }
}

/// A connection that is closed when this value is dropped, even if other threads share it.
pub(super) struct Session(Arc<Connection>);

impl Session {
    pub(super) fn share(&self) -> Arc<Connection> {
        Arc::clone(&self.0)
    }
}

impl Deref for Session {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.0
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Why a command ends early.
#[derive(Debug)]
pub(super) enum CommandError {
    Request(Error),
    /// The reader closed stdout. The exit code reflects the response so far.
    BrokenPipe(Exit),
    /// An exit code, and the message to print.
    Because(Exit, String),
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        Self::Because(of_store_error(&error), error.to_string())
    }
}

impl CommandError {
    pub(super) fn failed(what: &str, error: &io::Error) -> Self {
        Self::Because(Exit::Failed, format!("{what}: {error}"))
    }

    /// Prints the reason, and returns the exit code.
    pub(super) fn exit(self) -> Exit {
        match self {
            // Only the signal thread closes a connection early. Wait for it to end the process.
            Self::Request(Error::Closed) => loop {
                std::thread::park();
            },
            Self::Request(error @ Error::Store(Failure::NoStore)) => Exit::NoVolume.because(format_args!(
                "{error}. `ostrakon status --offline` shows whether the volume has a store, or an application, \
                 which `ostrakon state export` backs up. If the volume \
                 holds no application's data, you can add a store: stop all nodes, and run \
                 `ostrakon grow --store`"
            )),
            Self::Request(error @ Error::NoServer(_)) => Exit::NoServer.because(format_args!(
                "{error}. With --offline, `kv get`, `kv usage`, `kv export` and `kv import` need no leader"
            )),
            Self::Request(error) => exit_of(&error).because(error),
            Self::BrokenPipe(exit) => exit,
            Self::Because(exit, why) => exit.because(why),
        }
    }
}

fn exit_of(error: &Error) -> Exit {
    match error {
        Error::Volume(error) => Exit::of(error),
        Error::NoServer(_) | Error::Evicted => Exit::NoServer,
        Error::Store(Failure::Malformed) => Exit::Usage,
        Error::Store(Failure::Damaged(_) | Failure::Stuck { .. }) => Exit::Failed,
        Error::Store(_) | Error::UnfinishedImport => Exit::Refused,
        _ => Exit::Failed,
    }
}

/// Reads a value from stdin. An empty input is refused, because it usually means that a script has lost its value.
pub(super) fn read_value() -> Result<Vec<u8>, CommandError> {
    let mut value = Vec::new();
    let read = io::stdin()
        .take(LARGE_REQUEST_BYTES_LIMIT as u64)
        .read_to_end(&mut value);
    read.map_err(|error| CommandError::failed("cannot read the value from standard input", &error))?;

    if value.is_empty() {
        let why = "standard input is empty, expected a value, so nothing was changed. To store an empty value, \
            pass \"\" as an argument";
        return Err(CommandError::Because(Exit::Usage, why.to_owned()));
    } else if value.len() == LARGE_REQUEST_BYTES_LIMIT {
        let why =
            format!("the value is too long: no store accepts {LARGE_REQUEST_BYTES_LIMIT} bytes or more");
        return Err(CommandError::Because(Exit::Refused, why));
    }
    Ok(value)
}
