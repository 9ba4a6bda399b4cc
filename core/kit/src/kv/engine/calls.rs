//! Starts calls and watches, and returns their results.

use core::mem::take;

use ostrakon_core::FenceParam;
use ostrakon_core::server::stream::Backend;

use super::servicing::Servicing;
use super::{Engine, Phase, expect_mount};
use crate::kit::is_empty;
use crate::kv::Error;
use crate::kv::job::{Job, Progress};
use crate::kv::jobs::{CALL, Call, LANES};

const _: () = assert!(CALL == 0, "the watches follow the call");

/// The part of the current call that the engine executes itself, instead of the store.
pub(super) enum OwnCall {
    None,
    /// The next attempt to open the volume may fence this peer, and erase an unusable disk.
    Reformat(FenceParam),
    Service(Servicing),
}

struct Obstacle {
    error: Error,
    /// A factory reset could remove it, by creating a missing store.
    allows_maintenance: bool,
}

impl OwnCall {
    pub(super) const fn is_reformat(&self) -> bool {
        matches!(self, Self::Reformat(_))
    }

    /// Withdraws the permission to erase.
    pub(super) const fn drop_reformat(&mut self) {
        if self.is_reformat() {
            *self = Self::None;
        }
    }
}

impl Engine {
    /// Starts a call on lane [`CALL`], which stays occupied until [`free`](Self::free).
    pub fn begin(&mut self, call: &Call<'_>) -> Result<(), Error> {
        self.check(call)?;
        if self.has_call() {
            return Err(Error::Busy);
        }

        self.own_call = match *call {
            Call::Reformat(peer) => OwnCall::Reformat(*peer),
            Call::Service(procedure) => OwnCall::Service(Servicing::new(procedure)),
            _ => OwnCall::None,
        };
        self.jobs().begin(call);
        Ok(())
    }

    /// Whether lane [`CALL`] is occupied.
    pub fn has_call(&mut self) -> bool {
        !self.jobs().lanes[CALL].is_free()
    }

    /// Validates a call without starting it.
    pub fn check(&mut self, call: &Call<'_>) -> Result<(), Error> {
        self.check_alive()?;
        match call {
            Call::Maintain(_) if self.options.maintenance.is_none() => Err(Error::NoMaintenance),
            // The kit confirms a fence of its own parameter without acting, so the real peer would keep
            // running.
            &Call::Reformat(peer)
                if is_empty(peer)
                    || self
                        .config
                        .voter
                        .as_ref()
                        .is_some_and(|voter| voter.fence_param == *peer) =>
            {
                Err(Error::PeerParam)
            }
            _ => self.jobs().check(call),
        }
    }

    /// Begins a watch, and returns its lane.
    pub fn watch(&mut self, prefix: &[u8]) -> Result<usize, Error> {
        self.check(&Call::List(prefix))?;
        self.jobs().watch(prefix)
    }

    /// Whether this lane exists, and has a watch.
    pub fn is_watch(&mut self, lane: usize) -> bool {
        self.jobs().lanes.get(lane).is_some_and(Job::is_watch)
    }

    /// Ends the call or the watch of a lane.
    pub fn free(&mut self, lane: usize) {
        if lane == CALL {
            self.own_call = OwnCall::None;
        }
        self.jobs().lanes[lane].free();
    }

    /// Whether [`progress`](Self::progress) would return anything but `Pending`.
    pub fn has_progress(&mut self, lane: usize) -> bool {
        self.jobs().lanes[lane].has_progress() || self.check_alive().is_err()
    }

    /// Whether the call or any watch has a result for the application.
    pub fn has_changes(&mut self) -> bool {
        (0..LANES).any(|lane| self.has_progress(lane))
    }

    /// Whether to wake the task that reads this lane. That is so only once until it has read, because the
    /// node must sleep to let a reader of lower priority run.
    pub fn announce(&mut self, lane: usize) -> bool {
        self.jobs().lanes[lane].announce()
    }

    /// Takes a lane's next result. Keys and values are followed by a NUL byte, for the C API.
    pub fn progress(&mut self, lane: usize) -> Result<Progress<'_>, Error> {
        let alive = self.check_alive();
        match self.jobs().lanes[lane].progress()? {
            Progress::Pending => alive.map(|()| Progress::Pending),
            progress => Ok(progress),
        }
    }

    /// Like [`collect`](Self::collect), and frees the lane once the call has finished.
    pub fn finish(&mut self, visit: &mut dyn FnMut(Progress<'_>)) -> Option<Result<bool, Error>> {
        self.collect(visit).inspect(|_| self.free(CALL))
    }

    /// Passes the current call's new results to `visit`. Once the call has finished, returns its error or
    /// whether its condition (such as a compare) succeeded.
    pub fn collect(&mut self, visit: &mut dyn FnMut(Progress<'_>)) -> Option<Result<bool, Error>> {
        loop {
            match self.progress(CALL) {
                Ok(Progress::Pending) => return None,
                Ok(Progress::Done(succeeded)) => return Some(Ok(succeeded)),
                Ok(progress) => visit(progress),
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// The peer of the reformat call, unless that call has ended.
    pub(super) fn pending_reformat(&mut self) -> Option<FenceParam> {
        let OwnCall::Reformat(peer) = self.own_call else {
            return None;
        };
        (!self.jobs().lanes[CALL].has_progress()).then_some(peer)
    }

    /// Fails calls at once if the store is known to be unusable, instead of letting them time out.
    pub(super) fn fail_unservable_jobs(&mut self) {
        // A refusal counts once, because the leader's store may start at any time. A reformat acts on it itself.
        let is_reformat = self.own_call.is_reformat();
        let is_refused = !is_reformat && take(&mut expect_mount(self.mount).service().is_refused);
        let Some(obstacle) = self.obstacle(is_refused) else {
            return;
        };

        let [call, watches @ ..] = &mut self.jobs().lanes;
        if is_refused {
            for watch in watches {
                watch.abort(obstacle.error);
            }
        }

        let can_help = is_reformat || (obstacle.allows_maintenance && call.is_maintenance());
        if !can_help {
            call.abort(obstacle.error);
        }
    }

    /// Why calls cannot succeed now. `is_refused` says that the leader has just refused one.
    fn obstacle(&mut self, is_refused: bool) -> Option<Obstacle> {
        if let (Some(format), Phase::Mounted(_)) = (self.unsupported_format(), &self.phase) {
            return Some(Obstacle {
                error: Error::StoreFormat(format),
                allows_maintenance: false,
            });
        }

        match &self.phase {
            Phase::Closed(closed) => Some(Obstacle {
                error: closed.obstacle?,
                allows_maintenance: false,
            }),
            Phase::Mounted(volume) => {
                let error = volume.obstacle?;
                let is_alone = volume.is_alone(self.polled_at, expect_mount(self.mount));
                (is_refused || is_alone).then_some(Obstacle {
                    error,
                    allows_maintenance: !is_alone && !matches!(error, Error::StoreFormat(_)),
                })
            }
            Phase::Opening(_) | Phase::Ended(_) => None,
        }
    }

    /// The store's format version, if this node leads and does not support it.
    fn unsupported_format(&mut self) -> Option<u32> {
        let mount = expect_mount(self.mount);
        mount
            .connected_to()
            .filter(|(leader, _)| leader.rid == self.config.rid)?;
        mount.service().server.as_mut().unsupported_format()
    }
}
