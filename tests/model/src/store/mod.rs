//! An exhaustive search over the store. `docs/internals/store.md` has the rules.
//!
//! The model follows `core/src/store/disk/` step by step, and core's
//! [`Rules`](ostrakon_core::store::rules::Rules) make the decisions. After every step, a recovery must find
//! every acknowledged write.
//!
//! - `device`: the blocks.
//! - `leader`: one leader epoch (generation).
//! - `world`, `step`: elections, faults and checks, and the names of the steps.
//! - `seat`, `hosts`: what `leader` and `world` do differently without a fence. See
//!   `docs/internals/store-without-fence.md`.
//! - `growth`: the steps of an online growth. See `docs/internals/growth.md`.
//! - `config`: the limits of a world.
//! - [`worlds`]: the worlds to explore, and for each rule a world that needs it. `seat_worlds` has
//!   those without a fence.
//!
//! To keep the state small, the tree is one page, a zone holds one page, and a record is one log block.
//!
//! These worlds show that the store acts like one durable log, which only its newest leader
//! extends. `sessions` and `leases` build on that result, and need no blocks. `copies` shows
//! that two replicas can stand for the disk, and `resync` that they become equal without risk. `operator`
//! shows that no promotion or restore lets a resync destroy a write.

mod config;
mod copies;
mod device;
mod growth;
mod hosts;
mod leader;
mod leases;
mod operator;
mod resync;
mod search;
mod seat;
mod seat_worlds;
mod sessions;
mod step;
mod world;
pub mod worlds;

pub use config::{Config, Host, Predecessor, Seats, Spare};
pub use copies::Copies;
pub use device::Kind;
pub use leases::Leases;
pub use operator::Operator;
pub use resync::Resync;
pub use search::Report;
pub use sessions::Sessions;

/// What must never happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// Recovery loses an acknowledged request.
    Lost,
    /// A response does not reflect an earlier acknowledged request.
    Stale,
    /// A request was executed twice.
    Twice,
    /// A recovery applies a record to a state on which it was not decided.
    Mixture,
    /// A recovery is stuck: it finds no root, or a map shows that a root is lost.
    NoRoot,
    /// A recovery is stuck: the map of the newest root is gone.
    NoMap,
    /// A recovery is stuck: the page of the newest root is gone.
    NoPage,
    /// A recovery is stuck: the log ends before a block that is known to be durable.
    LogEndsEarly,
    /// A recovery is stuck: a record is missing between two others.
    Gap,
    /// A leader reports corruption although the store is intact.
    FalseDamage,
    /// A host does not get to serve, although all others are paused.
    NoProgress,
    /// A lease expired before the time that its holder was promised.
    EndsEarly,
    /// A lease has more time left than it was granted.
    EndsLate,
    /// Split brain: both replicas are standalone.
    TwoAlone,
    /// Replicas that count as in sync have different blocks.
    ReplicasDiffer,
    /// A resync has destroyed the last consistent state of its target.
    NotPromotable,
    /// A host begins to lead after it has heard of split brain.
    LeadsAfterSplit,
}
