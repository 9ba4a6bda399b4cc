//! Service placement and host health. The election decides who *may* run a service; this crate
//! influences who *should*. It affects only availability, and cannot cause split brain.
//!
//! Each host reports to the leader, which publishes two documents: the *bulletin* (service status of all
//! hosts) and the *roster* (health of all voters). Each host polls them, and decides for itself whether
//! to run the service, whether to hand it over, and how soon to become a candidate.
//!
//! It is built on `ostrakon-host`, and on the crates below that.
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

#![allow(missing_docs, reason = "only our own crates use this interface")]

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
pub mod roster;
mod self_check;
mod snapshot;
mod stamps;
mod state;
mod successors;
mod view;
mod write_times;

pub use board::Board;
pub use bulletin::{Activity, Bulletin, Directives, HostReport, Message, MountId, Obstacle, Saving};
pub use clone_record::CloneRecord;
pub use health::GatewayReport;
pub use health::Heartbeat;
pub use health::{GatewayFault, GatewayHealth, Grower, HealthMonitor, VoterExtension};
pub use member::{Member, Policy};
pub use network::{Network, NetworkNeeds};
pub use node_service::{ApplicationServer, NodeService};
pub use poller::Progress;
pub use poller::{LeaderReply, Subject};
pub use self_check::{CheckScope, Effect, Reason, SelfCheckFn};
pub use snapshot::Profile;
pub use snapshot::{ServiceSnapshot, StandbyCommand};
pub use state::StateDir;
pub use view::{Blocker, ClusterView, HostView};
pub use write_times::WriteTimes;

type VoterMount = ostrakon_core::Mount<ostrakon_host::HeapMemory, NodeService>;
