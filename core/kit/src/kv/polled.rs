//! Non-blocking calls for a superloop: begin a call, keep the node running, and poll for the result.

use ostrakon_core::FenceParam;
use ostrakon_core::store::Maintenance;

use super::engine::servicing::Procedure;
use super::job::Progress;
use super::jobs::Call;
use super::update::{PutIfChanged, Transaction};
use super::{Change, Damage, Error, Node, Step, Usage};

/// A call for [`Node::begin`]. Each variant takes the arguments of the method with the same name. Use a
/// transaction for a compare-and-swap, or to delete a prefix.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum Request<'a> {
    Get(&'a [u8]),
    List(&'a [u8]),
    Put(&'a [u8], &'a [u8]),
    PutIfChanged(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    Transaction(&'a [Step<'a>]),
    Verify,
    Repair,
    FactoryReset,
    Reformat(&'a FenceParam),
    ListFrom(&'a [u8], &'a [u8], usize),
    Usage,
    SwitchOver,
    LeaveForUpdate,
}

/// What [`Node::result`] passes to its callback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Found<'a> {
    /// A key and its value, from a get or a listing.
    Entry(&'a [u8], &'a [u8]),
    /// A finding of a verification or repair.
    Damage(Damage<'a>),
    /// The result of [`Request::Usage`].
    Usage(Usage),
}

impl<C, D, B, N> Node<C, D, B, N> {
    /// Starts a call without blocking, and copies its arguments. [`poll`](Self::poll) and
    /// [`wait`](Self::wait) run it. Other calls fail with [`Error::Busy`] until [`result`](Self::result)
    /// has returned its outcome. Ask for that also after `poll` or `wait` has failed: a successful
    /// [`Request::LeaveForUpdate`] ends the node.
    pub fn begin(&mut self, request: Request<'_>) -> Result<(), Error> {
        self.engine.begin(&match request {
            Request::Get(key) => Call::Get(key),
            Request::List(prefix) => Call::List(prefix),
            Request::Put(key, value) => Call::Put(key, value),
            Request::PutIfChanged(key, value) => {
                return self.engine.begin(&Call::Update(&PutIfChanged(key, value)));
            }
            Request::Delete(key) => Call::Delete(key),
            Request::Transaction(steps) => {
                return self
                    .engine
                    .begin(&Call::Update(&Transaction(steps.iter().copied())));
            }
            Request::Verify => Call::Maintain(Maintenance::Verify),
            Request::Repair => Call::Maintain(Maintenance::Repair),
            Request::FactoryReset => Call::Maintain(Maintenance::FactoryReset),
            Request::Reformat(peer) => Call::Reformat(peer),
            Request::ListFrom(prefix, from, limit) => Call::ListFrom(prefix, from, limit),
            Request::Usage => Call::Usage,
            Request::SwitchOver => Call::Service(Procedure::SWITCH_OVER),
            Request::LeaveForUpdate => Call::Service(Procedure::LEAVE_FOR_UPDATE),
        })
    }

    /// Passes what the call of [`begin`](Self::begin) has newly found to `visit`, without blocking.
    /// Returns `None` while the call runs, and then its outcome once. The flag is that of the blocking
    /// method, or whether a get has found its key, or else `true`.
    ///
    /// # Errors
    /// The call's error, or [`Error::NoCall`].
    pub fn result(&mut self, mut visit: impl FnMut(Found<'_>)) -> Option<Result<bool, Error>> {
        if !self.engine.has_call() {
            return Some(Err(Error::NoCall));
        }

        self.engine.finish(&mut |progress| match progress {
            Progress::Next(Change::Put { key, value }) => visit(Found::Entry(key, value)),
            Progress::Found(damage) => visit(Found::Damage(damage)),
            Progress::Usage(usage) => visit(Found::Usage(usage)),
            _ => {}
        })
    }
}
