//! Offline tools for the key-value store, a copy-on-write B+tree with a write-ahead log.
//!
//! A command first *surveys* the store for corrupt blocks (*flaws*). It then builds a *draft* in memory:
//! the tree with the log applied and the corruption removed. An export reads the draft, while repair,
//! upgrade and growth write it as a new checkpoint. The rules S1 to S10 are in `docs/internals/store.md`.
//!
//! - `head`: the label (layout and limits), epoch records and checkpoint records.
//! - `device`, `source`: batched block reads, through an in-memory overlay.
//! - `label`: infers the layout if the first blocks are lost.
//! - `limit`: the limits in the label, and how to raise them.
//! - `declaration`: the sizes and limits of a firmware pair's volume.
//! - `logs`: indexes all log blocks.
//! - `rescue`: reconstructs a lost checkpoint record.
//! - `survey`, `flaw`, `draft`: the scan, the corrupt blocks that it finds, and the repaired tree.
//! - `leaves`: a cache for the leaves of a draft.
//! - `inspection`: a full survey with its draft.
//! - `unfinished`: tells an unfinished write from corruption.
//! - `online`: verifies a store while its leader keeps writing.
//! - `local_leader`: runs a leader's store on the overlay.
//! - `replay`, `row_repair`: the two steps that build a draft.
//! - `packing`: frees pages if a replay runs out of them.
//! - `disk_replay`: applies the log on disk, if a draft is too large for the free pages.
//! - `long_keys`: traverses and repairs keys that span several rows.
//! - `growth`: plans a larger store, and prepares a host's device for it.
//! - `quota`: checks that the keys fit after an upgrade.
//! - `locked_volume`: commits a draft to an idle volume.
//! - `rewrite`: the commands that write a draft.
//! - `served`: executes a client's requests, and commits their changes.
//! - `salvage`: exports a draft.
//! - `revisions`: a revision from the wall clock.

mod creation;
pub mod declaration;
mod device;
mod disk_replay;
mod draft;
mod flaw;
pub mod growth;
pub mod growth_yield;
mod head;
mod inspection;
mod label;
mod leaves;
pub mod limit;
mod local_leader;
mod locked_volume;
mod logs;
mod long_keys;
pub mod online;
mod packing;
pub mod quota;
mod replay;
mod rescue;
pub mod revisions;
pub mod rewrite;
mod row_repair;
mod salvage;
#[cfg(test)]
mod search;
pub mod served;
mod source;
mod survey;
#[cfg(test)]
mod tests;
mod unfinished;

use std::fmt;
use std::io;

pub use draft::{Draft, Loss};
pub use flaw::{Flaw, FlawKind};
pub use head::StoreHead;
pub(crate) use inspection::Inspection;
pub use local_leader::LocalLeader;
use ostrakon_core::BlockNo;
use ostrakon_sys::problem::Problem;
pub use salvage::Salvage;
pub use source::Source;
pub use survey::{Scope, Survey};

use super::OfflineError;
use super::change::ChangeError;
use super::format::FormatError;

/// Why a store cannot be read or rewritten.
#[derive(Debug)]
pub enum StoreError {
    Change(ChangeError),
    Plan(FormatError),
    Allocation(io::Error),
    /// The volume has no store at all.
    NoStore,
    /// A new store would overwrite this block, which ostrakon has not written.
    ForeignData(BlockNo),
    /// A new store would overwrite the state of this durable application.
    ApplicationState(ostrakon_core::durable::Label),
    /// It has a store, whose layout cannot be determined.
    NoLabel,
    /// The newest state of the store is unknown without this block.
    Unrecoverable(BlockNo),
    /// This block is corrupt, and only `ostrakon kv repair` may discard its data.
    NeedsRepair(BlockNo),
    /// This block has read errors, and a repair would lose data.
    Unreadable(BlockNo),
    /// The store has format 1, which only the offline tools open.
    NeedsUpgrade,
    /// No voter can serve the store, and so none can clear the records of crashed nodes.
    MayHaveCrashed,
    RequestNeedsUpgrade,
    RequestNotForFirmware,
    NotForFirmware,
    /// A growth would change the sizes of a firmware pair's volume.
    SizesAreDeclared,
    /// The volume has no client table, so it supports elections only.
    ForElectors,
    /// The store gains capacity only on a device of at least this many bytes.
    GrownTooLittle(u64),
    /// After an upgrade, the keys would fill the quota. Both numbers are in bytes.
    ExceedsQuota {
        usage: u64,
        quota: u64,
    },
    NoFreePages,
    /// The free pages cannot hold all that an offline import has changed.
    ChangeTooLarge,
    /// The store has left a request of an offline command without a response.
    Unresponsive,
    /// This error interrupted a layout change, and the rollback failed too.
    LeftClosed(Box<Self>),
    /// The volume has no fence, and the operator has not confirmed that its voters are stopped.
    MayBePaused,
    OnWitness,
    UnfinishedReset,
    /// The corrupt blocks or the losses could not be printed.
    Unreported,
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RESTORE: &str = "unless another replica is intact, import your latest backup into a new volume, which loses all later writes";
        match self {
            Self::Change(error) => write!(f, "{error}"),
            Self::Plan(error) => write!(f, "{error}"),
            Self::Unreported => f.write_str("the corrupt blocks could not be listed, so nothing has changed. Run the command again with a writable standard output"),
            Self::Allocation(error) => write!(f, "{error}"),
            Self::NoStore => f.write_str("the volume has no store. If it holds no application's data either, you can add one: stop all nodes, and run `ostrakon grow --store`"),
            Self::ApplicationState(label) => write!(f, "the volume holds the state of the application {label}; expected free space. Use another volume for the store. --force would destroy that state"),
            Self::ForeignData(block) => write!(f, "block {block} holds unlabeled data: old contents of the device, or an application's own format; expected free space. Use another volume for the store, or add --force to destroy that data"),
            Self::NoLabel => write!(f, "all copies of the store label are corrupt, or were written by a \
                later release: use that release. Otherwise, {RESTORE}"),
            Self::Unrecoverable(block) => write!(f, "the newest state of the store is unknown, because block {block} and its copy cannot be used: {RESTORE}"),
            Self::NeedsRepair(block) => write!(f, "block {block} is corrupt, and must be repaired first. Run \
                `ostrakon kv verify`, which shows how, and which keys that would lose"),
            Self::Unreadable(block) => write!(f, "block {block} cannot be read, but may be intact, so nothing \
                has changed. Check the device and its paths, and repeat this command. If the errors are \
                permanent, add --accept-loss, which discards the data listed above"),
            Self::NeedsUpgrade => Problem::from(self).fmt(f),
            Self::MayHaveCrashed => f.write_str("the volume still lists nodes, which are running or have crashed. Stop ostrakon on every host, or power the host off. If the error persists after that, add --voters-are-stopped"),
            Self::NotForFirmware => f.write_str("the store has format 4, which firmware cannot lead: import its keys into a volume that is formatted with --store-for-firmware"),
            Self::SizesAreDeclared => write!(f, "the volume is for a firmware pair, which fails every call with \
                VolumeMismatch if the volume outgrows its memory. Raise the sizes {}. If both controllers \
                already declare the new sizes, add --force instead", declaration::FORMAT_AGAIN),
            Self::RequestNeedsUpgrade => f.write_str("requests above 1600K need store format 4: stop all nodes, and run `ostrakon upgrade --store-for-linux` first"),
            Self::RequestNotForFirmware => f.write_str("a store for firmware allows requests of at most 1600K: lower --store-request-max"),
            Self::ForElectors => f.write_str("a store needs networked nodes, which a volume with \
                --clients-max 0 does not allow"),
            Self::GrownTooLittle(bytes) => write!(f, "too little additional space: the store must \
                relocate its write-ahead log to grow, so enlarge the device to at least {} \
                MiB", bytes.div_ceil(1 << 20)),
            Self::MayBePaused => f.write_str("the volume has no fence, so a paused voter could overwrite \
                this change. Stop the voters of both seats, or power off their hosts. Then add \
                --voters-are-stopped"),
            Self::OnWitness => f.write_str("this is a witness, which holds no store data. Specify this \
                host's replica instead"),
            Self::UnfinishedReset => f.write_str("a factory reset of this store is unfinished: start the firmware, which completes it"),
            Self::ExceedsQuota { usage, quota } => write!(f, "in format 4 the keys would use {} KiB, and \
                the quota is {} KiB, so the store would refuse puts: delete keys first, or add \
                --allow-full and grow the store afterwards", usage.div_ceil(1024), quota >> 10),
            Self::NoFreePages => f.write_str("the store has too few free pages to be rewritten in place: \
                run `ostrakon kv export --salvage`, and import the output into a new volume"),
            Self::ChangeTooLarge => f.write_str("an offline import needs free pages for all that it changes, \
                and the store has too few, so no key has changed. Import into a newly formatted volume, or \
                start a voter and omit --offline"),
            Self::Unresponsive => f.write_str("the store cannot complete this request, and no key has changed. \
                Run `ostrakon kv verify`"),
            Self::LeftClosed(cause) => write!(f, "{cause}. No keys are lost, but the nodes may be unable \
                to open the store until you run this command again"),
        }
    }
}

impl From<&StoreError> for Problem {
    fn from(error: &StoreError) -> Self {
        match error {
            StoreError::Change(ChangeError::Volume(error)) => error.into(),
            StoreError::NeedsUpgrade => Problem::new(
                "the store has format 1, which can lose acknowledged writes; expected format 2 or later",
                "Stop all nodes, and run `ostrakon upgrade` once",
            ),
            _ => error.to_string().into(),
        }
    }
}

impl From<ChangeError> for StoreError {
    fn from(error: ChangeError) -> Self {
        Self::Change(error)
    }
}

impl From<OfflineError> for StoreError {
    fn from(error: OfflineError) -> Self {
        Self::Change(error.into())
    }
}

type Result<T, E = StoreError> = std::result::Result<T, E>;
