//! Events of a host: those of core, and those of the platform.

use std::path::PathBuf;

use ostrakon_core::format::ids::Rid;
use ostrakon_core::platform::disk::DiskRequest;
use ostrakon_core::platform::event::Event;
use ostrakon_core::platform::time::Duration;

use crate::disk::Disk;
use crate::fence::FenceReport;
use crate::fence::coverage::Silencing;
use crate::program::RunnerEvent;

use super::{Copies, Fill, HookReport, Part, Waiting};

/// An event of a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostEvent {
    /// An event of the mount.
    Mount(Event),
    /// An event of the platform.
    Notice(Notice),
}

/// An event of the platform.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Notice {
    /// The file system refuses O_DIRECT. See [`crate::disk::Caching::PageCache`].
    PageCache(PathBuf),
    /// The kernel may hold a write back for longer than others wait for it.
    SlowDisk {
        /// The disk.
        disk: Disk,
        /// How long others wait.
        limit: Duration,
    },
    /// Something else on this host uses the block device. The text is a warning.
    DeviceInUse(String),
    /// In a power cut, a disk may lose data that other hosts have read (assumption A2).
    VolatileCache(String),
    /// A warning of the examination of this host, with its remedy.
    SetUp(String),
    /// The fence map does not say how to fence this host. The text names the line to add.
    NotInMap(String),
    /// A fence agent fails for this host or says that it is off, or the leader reserves other
    /// disks. The text says why.
    NotFenceable(String),
    /// A disk does not accept writes of this host on some path. The mount leaves, and a new one
    /// registers. The text says why.
    Unregistered(String),
    /// A disk has the key of a barred host again. The text says whether a new fence has succeeded.
    FenceForgotten(String),
    /// A disk request failed. Reported once for each kind of failure in a row.
    DiskError {
        /// The request.
        request: DiskRequest,
        /// The system's error.
        words: String,
    },
    /// The listener could not be made. The text is the system's error.
    CannotListen(String),
    /// The way in which this mount is silenced when it has led, and the failures that it covers.
    Silencing(Silencing),
    /// A fence request was answered.
    Fence(FenceReport),
    /// This host leads, but starts nothing for this time: the storage may still carry out a last
    /// write of a fenced leader.
    Settling(Duration),
    /// A command of --on-elected, --on-deposed or --on-connected has ended.
    Hook(HookReport),
    /// An event of the program that runs while this mount leads.
    Program(RunnerEvent),
    /// The service has failed on this host, for this reason.
    ServiceFailed(String),
    /// This host may run the service again, or may not for this reason.
    Eligibility(Option<String>),
    /// The longest `io-timeout` of all voters has changed. A [`Steer`](super::Steer) that reports this
    /// makes its host wait that long after a fence.
    WriteTime {
        /// The time of this host.
        own: Duration,
        /// The longest time.
        longest: Duration,
    },
    /// The mount with this rid runs on the host with this name.
    Host(Rid, String),
    /// This host has examined itself, and could not take over for these reasons. Empty if it could
    /// again.
    Fitness(Vec<String>),
    /// The names of the hosts that could take over if the leader died now.
    Successors(Vec<String>),
    /// Maintenance has begun or ended.
    Maintenance(bool),
    /// The service is handed over to the host with this name.
    HandOver(String),
    /// An event of the store that this host runs, and the time since it began to open the store.
    Store(ostrakon_core::store::Notice, Duration),
    /// The mount has waited for something for a while.
    Waiting(Waiting),
    /// The store uses threads, because the system has refused io_uring. The text is its error.
    IoUringRefused(String),
    /// A part of this host does not work for this reason, or works again.
    Impaired(Part, Option<String>),
    /// The use of the store that this host runs. `None` when it has stopped.
    StoreFill(Option<Fill>),
    /// For lack of space, the store has dropped so many more revisions younger than five minutes.
    HistoryDropped(u64),
    /// Whether the store has two copies, if its volume has a witness.
    Copies(Copies),
}
