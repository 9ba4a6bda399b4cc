//! The client of a durable application. It joins the host's client with the command line's preflight checks.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use ostrakon_cli::check_client_disks;
use ostrakon_host::application;

use super::{CallError, Rid, Spec};

/// A client of the application, whichever host leads. Its own thread keeps it in the cluster. Dropping it
/// leaves the cluster, and the leader then reclaims what it held. A fenced client should [`close`](Self::close)
/// instead: a drop waits only 1 s for the leader, and promises nothing if the client has named no disk.
#[derive(Debug)]
pub struct Connection(application::Connection);

impl Connection {
    /// Joins the cluster of the volume on `device`, without waiting for a leader. `timeout` limits each
    /// call, and should outlast a failover.
    ///
    /// # Errors
    /// If the volume cannot be opened, or belongs to a store or another application.
    pub fn open(device: impl AsRef<Path>, spec: Spec, timeout: Duration) -> io::Result<Self> {
        application::Connection::open(device, spec, timeout).map(Self)
    }

    /// Joins as a [fenced client](Spec::with_fenced_clients) that writes to these shared `disks`, and waits until
    /// the leader has registered it. `address` is this host's, as the voters' fence maps list it.
    ///
    /// The program must write to shared storage only through [`write_at`](Self::write_at). If all `disks` are
    /// block devices, the end of its process then proves that its writes have ended, and its host needs no fence.
    /// Each voter and fenced client reports such proof for its host, so all of them must use the same runtime
    /// directory.
    ///
    /// The disks must have no hazard of a voter's storage. The variable `OSTRAKON_ACCEPT_HAZARD` accepts hazards by
    /// their names, which commas separate. Every leader waits for these disks' last write before a reclaim.
    ///
    /// Fenced clients are **experimental**: keep backups.
    ///
    /// # Errors
    /// As for [`open`](Self::open). Also if a disk cannot be opened or has a hazard, or if this host lacks the
    /// address or has artificial boot IDs. A failed registration has a [`CallError`] as its inner
    /// error. A report can delay the error by 2 s.
    pub fn open_with_disks(
        device: impl AsRef<Path>,
        spec: Spec,
        address: IpAddr,
        disks: &[impl AsRef<Path>],
        timeout: Duration,
    ) -> io::Result<Self> {
        let device = device.as_ref();
        let address = address.to_canonical();
        let check_disks = || check_client_disks(device, address, disks);
        application::Connection::join_fenced(device, spec, address, disks, timeout, check_disks).map(Self)
    }

    /// Like [`open_with_disks`](Self::open_with_disks), for a program that makes its own writes. One of those could
    /// outlive it, so **its host is fenced if it ends without a [`close`](Self::close)**.
    ///
    /// # Errors
    /// As for `open_with_disks`.
    pub fn open_fenced(
        device: impl AsRef<Path>,
        spec: Spec,
        address: IpAddr,
        timeout: Duration,
    ) -> io::Result<Self> {
        Self::open_with_disks(device, spec, address, &[] as &[&Path], timeout)
    }

    /// Sends a request, and waits for its response. It is applied once, across any number of failovers.
    /// The calls of several threads run one after another.
    ///
    /// # Errors
    /// See [`CallError`].
    pub fn call(&self, request: &[u8]) -> Result<Vec<u8>, CallError> {
        self.0.call(request)
    }

    /// Writes to the data disk with this index in [`open_with_disks`](Self::open_with_disks), and returns once the
    /// bytes are durable. Their length and `offset` are multiples of 4,096, and their address can be any. Several
    /// threads can write at once.
    ///
    /// # Errors
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) for a wrong index or range, which changes nothing. After any
    /// error of the disk, the connection refuses all writes and calls with [`CallError::WriteFailed`]. It also
    /// refuses writes once it has ended or was evicted. Such a refusal has the `CallError` as its inner error.
    pub fn write_at(&self, disk: usize, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(disk, bytes, offset)
    }

    /// Fills `bytes` from a data disk, past this host's cache. The arguments are as for
    /// [`write_at`](Self::write_at).
    ///
    /// # Errors
    /// For a wrong index or range, or if the disk fails. The connection stays usable.
    pub fn read_at(&self, disk: usize, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(disk, bytes, offset)
    }

    /// The size of a data disk, in bytes.
    ///
    /// # Errors
    /// For a wrong index, or if the disk fails.
    pub fn disk_bytes(&self, disk: usize) -> io::Result<u64> {
        self.0.disk_bytes(disk)
    }

    /// The node ID, which the application sees as [`Request::client`](ostrakon_core::durable::Request::client).
    pub const fn rid(&self) -> Rid {
        self.0.rid()
    }

    /// Whether the connection has ended or was evicted, a write has failed, or this process's voter is stopping or
    /// has stopped. It then stays true. A fenced client should stop writing, and [`close`](Self::close). This does
    /// not block, and replaces no fence: a process may freeze right after it.
    pub fn must_close(&self) -> bool {
        self.0.must_close()
    }

    /// Leaves the cluster, also after an eviction. The leader reclaims what a fenced client holds after its
    /// `io-timeout`, or the data disks' longer one, because a failed write may still land. This call does not wait for that.
    ///
    /// A client that makes its own writes thereby promises that all of them have returned, and that it makes no
    /// more. This call first flushes the whole host's dirty pages for it, which can take long.
    ///
    /// # Errors
    /// If no leader has recorded the close. This host is then fenced, unless one of its voters or fenced clients
    /// reports it in time.
    pub fn close(self) -> Result<(), CallError> {
        self.0.close()
    }
}
