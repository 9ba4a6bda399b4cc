//! Model checker for the store's rules in `docs/internals/store.md`. A *world* is one bounded configuration,
//! whose event orders are all explored.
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
//! - `growth`: the steps of an online growth. See `docs/internals/store.md#online-growth`.
//! - `config`: the limits of a world.
//! - [`worlds`]: the worlds to explore, and for each rule a world that needs it. `seat_worlds` has
//!   those without a fence.
//!
//! To keep the state small, the B+tree is a single page, a leader's allocation zone (its list of free pages)
//! has one entry, and each log record fills one block. As in core's format, a *root* is a checkpoint record,
//! a *marker* is an epoch record, and a *turn* is one of the four block sets that epochs rotate through.
//!
//! The block-level worlds show that the store behaves like one durable log, to which only the newest leader
//! appends. `sessions` and `leases` assume that result, and model no blocks. `copies` shows that two replicas
//! behave like one disk, and `resync` that a resync is safe to interrupt. `operator` shows that no promotion
//! or restore lets a resync destroy a write.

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

pub use config::{Config, Host, Predecessor, Seats, ThirdHost};
pub use copies::Copies;
pub use device::Kind;
pub use leases::Leases;
pub use operator::Operator;
pub use resync::Resync;
pub use search::Report;
pub use sessions::Sessions;

/// A violated invariant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// Recovery loses an acknowledged request.
    Lost,
    /// A response does not reflect an earlier acknowledged request.
    Stale,
    /// A request was executed twice.
    AppliedTwice,
    /// Recovery applies a record to a different state than the one it was computed from.
    MixedHistories,
    /// Recovery fails: it finds no checkpoint record, or an allocation map shows that one is lost.
    NoRoot,
    /// Recovery fails: the newest checkpoint's allocation map is missing.
    NoMap,
    /// Recovery fails: the newest checkpoint's page is missing.
    NoPage,
    /// Recovery fails: the log ends before a block that is known to be durable.
    LogEndsEarly,
    /// Recovery fails: a record is missing in the middle of the log.
    Gap,
    /// A leader reports corruption although the store is intact.
    FalseCorruption,
    /// A host cannot become leader, although all others are paused.
    NoProgress,
    /// A lease expired before the time that its holder was promised.
    LeaseEndsEarly,
    /// A lease has more time left than it was granted.
    LeaseEndsLate,
    /// Split brain: both replicas are standalone.
    SplitBrain,
    /// Replicas that count as in sync have different blocks.
    ReplicasDiffer,
    /// A resync has destroyed the last consistent state of its target.
    NotPromotable,
    /// A host becomes leader after it has detected split brain.
    LeadsAfterSplit,
}
