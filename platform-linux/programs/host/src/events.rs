//! The events that a node's event loop reports: core's, and those of the Linux platform. The `report`
//! module turns them into log lines and metrics.

use std::net::IpAddr;
use std::path::PathBuf;

use ostrakon_core::{Ballot, DiskRequest, Duration, Event, Rid};
use ostrakon_fence::FenceReport;
use ostrakon_fence::coverage::Silencing;
use ostrakon_linux_shim::disk::Disk;
use ostrakon_supervisor::RunnerEvent;

use super::{AwaitedRequest, Copies, Fill, HookReport, Part, Waiting};

/// An event of a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HostEvent {
    /// An event of core's state machine, `Mount`.
    Mount(Event),
    /// An event of the platform, which the `ostrakon` program logs. Other programs can ignore it.
    Notice(Notice),
}

/// An event of the platform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The file system refuses O_DIRECT. See [`ostrakon_linux_shim::disk::Caching::PageCache`].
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
    /// A warning from this host's preflight checks, with its remedy.
    SetUp(String),
    /// This winner starts no fence while this predecessor's request may act. The text says until when.
    AwaitsRequest(Ballot, AwaitedRequest, String),
    /// The fence map does not say how to fence this host. The text names the line to add.
    NotInMap(String),
    /// A fence agent is too slow or says that this host is off, or the leader reserves other disks. The
    /// text says why.
    NotFenceable(String),
    /// The fence map and the agents work for this host again.
    Fenceable,
    /// A path to a disk has lost its reservation key, so the node remounts and registers again. The text
    /// says why.
    Unregistered(String),
    /// A fenced host's reservation key has reappeared. The text says whether fencing it again succeeded.
    FenceForgotten(String),
    /// A disk request failed. Consecutive identical errors are reported once.
    DiskError {
        /// The request.
        request: DiskRequest,
        /// The error message.
        words: String,
    },
    /// The listener could not be made. The text is the system's error.
    CannotListen(String),
    /// How this node would be fenced as leader, and which failures that covers.
    Silencing(Silencing),
    /// A fence request has completed.
    Fence(FenceReport),
    /// This host is elected, but waits this long before it starts anything: the storage may still apply a
    /// fenced leader's last write.
    Settling(Duration),
    /// A command of --on-elected, --on-deposed or --on-connected has ended.
    Hook(HookReport),
    /// An event of the program that runs while this node leads.
    Program(RunnerEvent),
    /// The service has failed on this host, for this reason.
    ServiceFailed(String),
    /// Why this host may not run the service, or `None` if it may again.
    Eligibility(Option<String>),
    /// The longest `io-timeout` of all voters has changed. A `LoopExtension` that
    /// reports this makes its host wait that long after a fence.
    WriteTime {
        /// This host's timeout.
        own: Duration,
        /// The longest timeout of all voters.
        longest: Duration,
    },
    /// The node with this id runs on the host with this name.
    Host(Rid, String),
    /// The reasons why this host could not take over, from its self-check. Empty once it has recovered.
    Fitness(Vec<String>),
    /// The names of the hosts that could take over if the leader died now.
    Successors(Vec<String>),
    /// Maintenance has begun or ended.
    Maintenance(bool),
    /// The service is handed over to the host with this name.
    HandOver(String),
    /// An event of the store that this host runs, and the time since it began to open the store.
    Store(ostrakon_core::store::Notice, Duration),
    /// This node has been blocked by the same cause for a while.
    Waiting(Waiting),
    /// The store uses threads, because the system has refused io_uring. The text is its error.
    IoUringRefused(String),
    /// Why a component of this host has failed, or `None` if it has recovered.
    Impaired(Part, Option<String>),
    /// The space usage of the store that this host runs. `None` when it has stopped.
    StoreFill(Option<Fill>),
    /// Whether the store that this host runs has a page that is known to be corrupt.
    StoreDamage(bool),
    /// Whether the cluster has a leader, and still serves no client of its store, application or gateways.
    Outage(bool),
    /// For lack of space, the store has dropped this many more revisions younger than five minutes.
    HistoryDropped(u64),
    /// The replication status, in replicated mode.
    Copies(Box<Copies>),
    /// An application's fenced client at this address is lost, and keeps its resources until it is fenced.
    ClientQuarantined(Rid, IpAddr),
    /// A fence of that client has completed. The report's victim has its ID, and term 0.
    ClientFence(IpAddr, FenceReport),
    /// Why this host cannot query its own fence device, or `None` once it can again. Other hosts may still
    /// be able to fence it.
    FenceSelfTest(Option<String>),
}
