//! Decides on which host a service runs. The election decides who *may* run it.
//!
//! Each host reports its state to the server. The server collects the reports in one *bulletin*,
//! which every host fetches. Each host then decides for itself: whether to run the service, whether
//! to hand it over, and how eagerly to become a candidate. Nothing here can cause two leaders.
//!
//! - `bulletin`: the reports, and the rules that follow from them.
//! - [`Board`]: the server's side.
//! - `exchange`: sends messages to the board, and fetches the bulletin.
//! - [`Member`]: a host that may run the service.
//! - [`Visitor`]: a command of the operator.
//! - `clients`: resets the connections that clients had with the last host.
//! - `carrier`: decides when a link counts as lost.
//! - `surroundings`: the network links and the files of a host.
//! - [`StateDir`]: what a host remembers after a reboot.

mod board;
mod bulletin;
mod carrier;
mod clients;
mod exchange;
mod member;
mod state;
mod surroundings;
mod visitor;

pub use board::Board;
pub use bulletin::{Activity, Bulletin, Directives, HostReport, Message, MountId, Obstacle, Saving, Version};
pub use member::{Member, Policy};
pub use state::StateDir;
pub use visitor::{Progress, Visitor};
