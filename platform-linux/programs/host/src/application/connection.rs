//! A program's handle to a durable application. It queues calls for the `Dispatcher`.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use ostrakon_core::durable::{Client, Error, Spec};
use ostrakon_core::server::stream::WithStreams;
use ostrakon_core::{Duration, NoService, Rid};
use ostrakon_fence::is_address_of_this_host;
use ostrakon_linux_shim::clock;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::check_owner_as_client;
use ostrakon_sys::bounded;
use ostrakon_sys::root::Root;
use ostrakon_sys::runtime::{MountLock, Note, RuntimeDir};

use super::data_disks::DataDisks;
use super::dispatcher::{Dispatcher, Operation, Shared};
use super::ended::ended_clients;
use super::error::invalid;
use super::reports::{keep_reporting, report_before_refusal};
use super::{CallError, shutdown};
use crate::{EmbeddedClient, HostOptions, Order};

/// How long a closing connection tries to unmount cleanly. Failing that, the leader evicts it later.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a report in the background may delay the program's own calls.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Effectively forever. A longer timeout could overflow.
const TIMEOUT_MAX_MICROS: u128 = 1 << 62;

/// A client of the application, whichever host leads. `durable::Connection` in `ostrakon-linux` wraps it, and
/// documents its methods.
#[derive(Debug)]
pub struct Connection {
    rid: Rid,
    /// The process that has opened it. A forked child has a copy, but neither its thread nor its lock.
    process: u32,
    spec: Spec,
    timeout: Duration,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// A fenced client's lock file, which shows other processes of this host that it may still write.
    lock: Option<MountLock>,
    disks: DataDisks,
}

impl Connection {
    pub fn open(device: impl AsRef<Path>, spec: Spec, timeout: std::time::Duration) -> io::Result<Self> {
        let device = device.as_ref();
        Self::join(device, spec, limited(timeout)).inspect_err(|_| report_before_refusal(device, spec))
    }

    /// Joins as a fenced client. `check_disks` runs once the disks are open, and returns how long a write to
    /// them can take to land.
    pub fn join_fenced(
        device: &Path,
        spec: Spec,
        address: IpAddr,
        disks: &[impl AsRef<Path>],
        timeout: std::time::Duration,
        check_disks: impl FnOnce() -> io::Result<Duration>,
    ) -> io::Result<Self> {
        Self::register(device, spec, address, disks, limited(timeout), check_disks)
            .inspect_err(|_| report_before_refusal(device, spec))
    }

    fn join(device: &Path, spec: Spec, timeout: Duration) -> io::Result<Self> {
        if spec.label().has_fenced_clients() {
            return Err(invalid(
                "the Spec has fenced clients: use Connection::open_with_disks",
            ));
        }

        let connection = Self::start(open_owned(device, spec)?, spec, timeout)?;
        shutdown::register(&connection.shared);
        Ok(connection)
    }

    fn register(
        device: &Path,
        spec: Spec,
        address: IpAddr,
        disks: &[impl AsRef<Path>],
        timeout: Duration,
        check_disks: impl FnOnce() -> io::Result<Duration>,
    ) -> io::Result<Self> {
        check_fenceable(spec, address, &Root::default())?;
        let volume = open_owned(device, spec)?;
        let disks = DataDisks::open(disks, volume.device())?;
        let write_time = check_disks()?;

        // Report this host's ended clients to the leader before registering, because the registration
        // may need the entries that they still occupy.
        let ended = ended_clients(&volume);
        let runtime = RuntimeDir::default_dir();
        for &client in &ended {
            runtime.renew_client_record(volume.state().volume, client);
        }
        runtime.prune_client_records(volume.state().volume);

        let mut connection = Self::start(volume, spec, timeout)?;
        connection
            .shared
            .confirm(&ended, timeout)
            .map_err(io::Error::other)?;

        let lock = runtime.lock(connection.shared.volume, connection.rid())?;
        lock.set_note(Note::Client, true);
        lock.set_note(Note::Direct, disks.end_with_process());
        match connection
            .shared
            .run(Operation::Register(address, write_time), timeout)
        {
            Ok(_) => {}
            Err(error @ CallError::Request(Error::NotFenceable | Error::TooManyFencedClients)) => {
                lock.remove();
                return Err(io::Error::other(error));
            }
            Err(error) => {
                // The leader may have registered this client, and would fence its host if it vanished.
                // It has written nothing, so close it cleanly.
                lock.close_client();
                let _ = connection.shared.run(Operation::Release(None), UNMOUNT_TIMEOUT);
                return Err(io::Error::other(error));
            }
        }

        connection.lock = Some(lock);
        connection.disks = disks;
        connection.report_in_background();
        shutdown::register(&connection.shared);
        Ok(connection)
    }

    /// Uses this connection for the reports, because a second one would need another slot in the client table.
    fn report_in_background(&self) {
        let watched = Arc::downgrade(&self.shared);
        let is_running = move || watched.strong_count() > 0;

        let shared = Arc::downgrade(&self.shared);
        let report = move |ended: &[Rid]| {
            if let Some(shared) = shared.upgrade() {
                let _ = shared.confirm(ended, REPORT_TIMEOUT);
            }
        };
        keep_reporting(&self.shared.device, self.shared.volume, is_running, report);
    }

    /// Tells the leader that these clients of this application are fenced, or have ended.
    pub fn confirm_fences(
        volume: Volume,
        spec: Spec,
        clients: &[Rid],
        timeout: std::time::Duration,
    ) -> io::Result<()> {
        let connection = Self::start(volume, spec, limited(timeout))?;
        shutdown::register(&connection.shared);
        let confirmed = connection.shared.confirm(clients, connection.timeout);
        confirmed.map_err(io::Error::other)
    }

    fn start(volume: Volume, spec: Spec, timeout: Duration) -> io::Result<Self> {
        let (shared, queue) = Shared::new(&volume, spec);
        let mut options = HostOptions::client(volume, shared.orders.clone())?;
        options.config.unmount_time_max = Some(UNMOUNT_TIMEOUT);
        let rid = options.config.rid;

        let mut dispatcher = Dispatcher::new(queue, Arc::clone(&shared), &options.config);
        let service = WithStreams {
            service: NoService,
            backend: (),
            caller: Client::new(spec),
        };
        let mut event_loop = EmbeddedClient::start(options, service).map_err(io::Error::other)?;

        let thread = std::thread::Builder::new()
            .name("ostrakon-client".to_owned())
            .spawn(move || {
                while event_loop
                    .turn(&mut dispatcher)
                    .is_some_and(|wait| event_loop.take_events(wait).is_ok())
                {}
            })?;

        Ok(Self {
            rid,
            process: std::process::id(),
            spec,
            timeout,
            shared,
            thread: Some(thread),
            lock: None,
            disks: DataDisks::default(),
        })
    }

    pub fn call(&self, request: &[u8]) -> Result<Vec<u8>, CallError> {
        self.check_usable()?;
        self.shared
            .run(Operation::Request(request.to_vec()), self.timeout)
    }

    pub fn write_at(&self, disk: usize, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disks
            .write(disk, bytes, offset, || self.check_right_to_write())
    }

    pub fn read_at(&self, disk: usize, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.disks.read(disk, bytes, offset)
    }

    pub fn disk_bytes(&self, disk: usize) -> io::Result<u64> {
        self.disks.size(disk)
    }

    fn is_forked_copy(&self) -> bool {
        self.process != std::process::id()
    }

    fn check_usable(&self) -> Result<(), CallError> {
        if self.is_forked_copy() {
            Err(CallError::Forked)
        } else if self.disks.has_failed_write() {
            Err(CallError::WriteFailed)
        } else {
            Ok(())
        }
    }

    fn check_right_to_write(&self) -> Result<(), CallError> {
        self.check_usable()?;

        let shared = &self.shared;
        if shared.is_evicted.load(Ordering::SeqCst) || shared.has_ended.load(Ordering::SeqCst) {
            return Err(shared.end_reason());
        }
        Ok(())
    }

    pub const fn rid(&self) -> Rid {
        self.rid
    }

    pub fn must_close(&self) -> bool {
        self.check_right_to_write().is_err() || shutdown::has_begun_for(self.shared.volume)
    }

    pub fn close(mut self) -> Result<(), CallError> {
        if self.is_forked_copy() {
            return Err(CallError::Forked);
        }
        self.release(self.timeout)
    }

    fn release(&mut self, timeout: Duration) -> Result<(), CallError> {
        let Some(lock) = self.lock.take() else {
            return Ok(());
        };
        self.shared.is_closing.store(true, Ordering::SeqCst);

        let disks = std::mem::take(&mut self.disks);
        if disks.end_with_process() {
            lock.close_client();
        } else {
            // A flush that ends after the timeout still leaves its record, for a later report.
            let flush = move |_: &Path| {
                disks.flush_page_cache();
                lock.close_client();
            };
            bounded::call("page cache".as_ref(), clock::std_duration(timeout), flush)
                .map_err(|_| CallError::NotFlushed)?;
        }

        match self.shared.run(Operation::Release(None), timeout) {
            // An ended connection cannot rejoin with its node ID, so a new one releases it instead.
            Err(CallError::Ended | CallError::Evicted) => {
                let volume = Volume::open(&self.shared.device, Access::Read).map_err(|_| CallError::Ended)?;
                let second = Self::start(volume, self.spec, timeout).map_err(|_| CallError::Ended)?;
                second.shared.run(Operation::Release(Some(self.rid)), timeout)?
            }
            result => result?,
        };
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_forked_copy() {
            // The lock and the thread are the parent's, which may still write.
            return std::mem::forget((self.lock.take(), self.thread.take()));
        }

        if self.disks.is_empty() {
            // The process may continue to write, so its lock stays.
            std::mem::forget(self.lock.take());
        } else {
            let _ = self.release(UNMOUNT_TIMEOUT);
        }

        self.shared.orders.give(Order::Unmount);
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, that has already been printed.
            let _ = thread.join();
        }
    }
}

fn limited(timeout: std::time::Duration) -> Duration {
    Duration(timeout.as_micros().min(TIMEOUT_MAX_MICROS) as u64)
}

fn open_owned(device: &Path, spec: Spec) -> io::Result<Volume> {
    let volume = Volume::open(device, Access::Read).map_err(io::Error::other)?;
    check_owner_as_client(&volume, spec.label()).map_err(io::Error::other)?;
    Ok(volume)
}

/// Refuses a client whose registration would not identify its host and its boot.
fn check_fenceable(spec: Spec, address: IpAddr, root: &Root) -> io::Result<()> {
    if !spec.label().has_fenced_clients() {
        return Err(invalid(
            "the Spec has no fenced clients: add Spec::with_fenced_clients",
        ));
    }

    // A loopback address means a trial on one machine.
    if let Some(sandbox) = root.boot_id_faker()
        && !address.is_loopback()
    {
        return Err(invalid(format!(
            "{sandbox} generates artificial boot IDs, so a restart of this container would free what an earlier \
             client holds while its writes may still land. Run the client outside the container"
        )));
    }

    if !is_address_of_this_host(address) {
        return Err(invalid(format!(
            "this host does not have the address {address}, so another host would be fenced in its place"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forked_copy_neither_writes_nor_frees_the_parents_lock() {
        let dir = tempfile::tempdir().unwrap();
        let [image, data] = ["image", "data"].map(|name| dir.path().join(name));
        let stored = ostrakon_harness::released::stored("0.3.0/store.img").unwrap();
        std::fs::write(&image, stored).unwrap();
        std::fs::write(&data, [0; 4096]).unwrap();

        let volume = Volume::open(&image, Access::Read).unwrap();
        let disks = DataDisks::open(&[data], volume.device()).unwrap();
        let spec = Spec::new("any", 1, 8, 8).with_fenced_clients(1);
        let mut copy = Connection::start(volume, spec, UNMOUNT_TIMEOUT).unwrap();
        let (runtime, rid) = (RuntimeDir::at(dir.path()), copy.rid);
        copy.lock = Some(runtime.lock(copy.shared.volume, rid).unwrap());
        copy.disks = disks;
        copy.process += 1;

        assert!(copy.write_at(0, &[1; 4096], 0).is_err());
        assert_eq!(copy.call(b""), Err(CallError::Forked));
        copy.shared.orders.give(Order::Unmount);
        assert_eq!(copy.close(), Err(CallError::Forked));
        assert!(matches!(
            runtime.look_everywhere(rid),
            ostrakon_sys::runtime::Found::Alive(_)
        ));
    }

    #[test]
    fn artificial_boot_ids_are_refused_except_in_a_trial() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("proc/vz")).unwrap();
        let spec = Spec::new("any", 1, 8, 8).with_fenced_clients(1);
        let check = |address: [u8; 4]| check_fenceable(spec, address.into(), &Root::at(dir.path()));

        assert!(check([127, 0, 0, 1]).is_ok());
        let refusal = check([192, 0, 2, 1]).unwrap_err().to_string();
        assert!(
            refusal.starts_with("OpenVZ generates artificial boot IDs"),
            "{refusal}"
        );
    }
}
