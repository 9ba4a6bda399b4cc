//! Starts calls and watches, and returns their results.

use super::Engine;
use super::servicing::Servicing;
use crate::kit::is_empty;
use crate::kv::Error;
use crate::kv::job::{Job, Progress};
use crate::kv::jobs::{CALL, Call, LANES};

impl Engine {
    /// Starts a call on lane [`CALL`], which stays occupied until [`free`](Self::free).
    pub fn begin(&mut self, call: &Call<'_>) -> Result<(), Error> {
        self.check(call)?;
        if self.has_call() {
            return Err(Error::Busy);
        }

        match *call {
            Call::Reformat(peer) => self.reformat_peer = Some(*peer),
            Call::Service(procedure) => self.servicing = Servicing::new(procedure),
            _ => {}
        }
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
            self.reformat_peer = None;
            self.servicing = Servicing::default();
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
}
