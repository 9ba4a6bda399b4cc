//! Service placement and host health. The election decides who *may* run a service; this module
//! influences who *should*. It affects only availability, and cannot cause split brain.
//!
//! Each host reports to the leader, which publishes two documents: the *bulletin* (service status of all
//! hosts) and the *roster* (health of all voters). Each host polls them, and decides for itself whether
//! to run the service, whether to hand it over, and how soon to become a candidate.
//!
//! - `view`: decides who can take over, and why not. `successors` reports its changes.
//! - `bulletin`: the service status, and the rules derived from it.
//! - `snapshot`, `profile`: fields added to the bulletin after 0.1.0, and how a host maintains its own.
//! - `self_check`: a follower's periodic check that it could take over.
//! - `health`: monitors a voter's components, and reacts to their failures.
//! - `roster`: all voters and their health, with or without a service.
//! - `write_times`: the longest `io-timeout` of all voters.
//! - [`Board`]: the leader's side.
//! - `exchange`, `chunks`: the transport for reports, the bulletin and the roster.
//! - [`Member`]: a host that may run the service.
//! - [`Visitor`]: an operator command.
//! - `clients`: resets clients' TCP connections after a failover.
//! - `network`: monitors a host's links, address and routes.
//! - `local_monitor`: monitors a host's mount table and standby flag.
//! - [`StateDir`]: state that survives a reboot.

mod annex;
mod background;
mod board;
mod bulletin;
mod clients;
mod edition;
mod exchange;
mod fitness;
mod member;
mod network;
mod pieces;
pub(crate) mod roster;
mod state;
mod successors;
mod surroundings;
mod view;
mod visitor;
mod vitals;
mod write_times;

pub use board::Board;
pub use bulletin::{Activity, Bulletin, Directives, HostReport, Message, MountId, Obstacle, Saving, Version};
pub(crate) use edition::{Edition, Profile, StandbyOrder};
pub(crate) use fitness::{Examination, Reason, Scope};
pub use member::{Member, Policy};
pub(crate) use network::{Needs, Network};
pub use state::StateDir;
pub(crate) use view::{Blocker, ClusterView, HostView};
pub(crate) use visitor::{LeaderReply, Subject};
pub use visitor::{Progress, Visitor};
pub(crate) use vitals::{Grower, Standing, Vitals};
pub(crate) use write_times::WriteTimes;

type VoterMount = ostrakon_core::Mount<crate::host::HeapMemory, crate::host::WithStore<Board>>;
