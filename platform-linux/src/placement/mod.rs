//! Decides on which host a service runs. The election decides who *may* run it.
//!
//! Each host reports its state to the server. The server collects the reports in one *bulletin*,
//! which every host fetches. Each host then decides for itself: whether to run the service, whether
//! to hand it over, and how eagerly to become a candidate. Nothing here can cause two leaders.
//!
//! - `view`: decides who can take over, and why not. `successors` reports its changes.
//! - `bulletin`: the reports, and the rules that follow from them.
//! - `edition`, `annex`: the bulletin's later fields, and a member's part in them.
//! - `fitness`: a follower's self-check.
//! - `vitals`: the parts of any voter's host that do not work, and what follows from that.
//! - `roster`: all voters and their vitals, also without a service.
//! - `write_times`: the longest `io-timeout` of all voters.
//! - [`Board`]: the server's side.
//! - `exchange`, `pieces`: carry messages to the board, and the bulletin and the roster back.
//! - [`Member`]: a host that may run the service.
//! - [`Visitor`]: a command of the operator.
//! - `clients`: resets the connections that clients had with the last host.
//! - `network`: monitors a host's links, address and routes.
//! - `surroundings`: the mount table and the files of a host.
//! - [`StateDir`]: what a host remembers after a reboot.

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
