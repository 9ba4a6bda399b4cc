//! Service placement and host health. The election decides who *may* run a service; this module
//! influences who *should*. It affects only availability, and cannot cause split brain.
//!
//! Each host reports to the leader, which publishes two documents: the *bulletin* (service status of all
//! hosts) and the *roster* (health of all voters). Each host polls them, and decides for itself whether
//! to run the service, whether to hand it over, and how soon to become a candidate.
//!
//! Only a leader with a service of your own needs anything here: it wraps a [`Board`].
//!
//! # Source map
//!
//! - `view`: decides who can take over, and why not. `successors` reports its changes.
//! - `bulletin`: the service status, and the rules derived from it.
//! - `snapshot`, `profile`: each host's settings and health in the bulletin, and how a host maintains its own.
//! - `self_check`: a follower's periodic check that it could take over.
//! - `health`: monitors a voter's components, and reacts to their failures.
//! - `roster`: all voters and their health, with or without a service.
//! - `write_times`: the longest `io-timeout` of all voters.
//! - [`Board`]: the leader's side.
//! - `exchange`, `chunks`: the transport for reports, the bulletin and the roster.
//! - `Member`: a host that may run the service.
//! - `stamps`: the newest stamp of the service's filesystems. `final_stamp` renews it before a planned stop.
//! - `poller`: the event loop side of an operator command.
//! - `clients`: resets clients' TCP connections after a failover.
//! - `network`: monitors a host's links, address and routes.
//! - `local_monitor`: monitors a host's mount table and standby flag.
//! - `StateDir`: state that survives a reboot, such as the `clone_record`.

mod background;
mod board;
mod bulletin;
mod chunks;
mod clients;
mod clone_record;
mod exchange;
mod final_stamp;
mod health;
mod local_monitor;
mod member;
mod network;
mod node_service;
mod outage;
mod poller;
mod profile;
pub(crate) mod roster;
mod self_check;
mod snapshot;
mod stamps;
mod state;
mod successors;
mod view;
mod write_times;

pub use board::Board;
pub(crate) use bulletin::{Activity, Bulletin, Directives, HostReport, Message, MountId, Obstacle, Saving};
pub(crate) use clone_record::CloneRecord;
pub(crate) use health::{GatewayFault, GatewayHealth, GatewayReport, Grower, HealthMonitor, VoterExtension};
pub(crate) use member::{Member, Policy};
pub(crate) use network::{Network, NetworkNeeds};
pub(crate) use node_service::{ApplicationServer, NodeService};
pub(crate) use poller::Progress;
pub(crate) use poller::{LeaderReply, Subject};
pub(crate) use self_check::{CheckScope, Effect, Reason, SelfCheckFn};
pub(crate) use snapshot::{Profile, ServiceSnapshot, StandbyCommand};
pub(crate) use state::StateDir;
pub(crate) use view::{Blocker, ClusterView, HostView};
pub(crate) use write_times::WriteTimes;

type VoterMount = ostrakon_core::Mount<ostrakon_host::HeapMemory, NodeService>;
