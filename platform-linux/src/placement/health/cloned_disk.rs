//! Persists core's finding that this host's disk is a clone of the shared disk, across remounts and
//! restarts. Otherwise a voter that starts while the leader is down would serve stale data from the
//! clone. The health monitor polls this.

use ostrakon_core::mount::Mount;
use ostrakon_core::server::service::Service;

use crate::host::{HeapMemory, Orders};
use crate::placement::StateDir;
use crate::placement::background::Background;
use crate::stderr_log::log_error;

#[derive(Debug)]
pub(super) struct ClonedDisk {
    state: StateDir,
    is_clone: bool,
    /// The value that was last saved.
    saved: bool,
    saving: Background<()>,
}

impl ClonedDisk {
    pub(super) fn load(state: StateDir, orders: Orders) -> Self {
        let saved = state.has_cloned_disk();
        Self {
            state,
            is_clone: saved,
            saved,
            saving: Background::new(orders),
        }
    }

    /// Treats the disk as a clone until it shows a write of another leader.
    pub(super) const fn distrust(&mut self) {
        self.is_clone = true;
    }

    /// Returns whether the disk is a clone. A new mount learns this in its first loop iteration, long
    /// before it could become a candidate.
    pub(super) fn poll<S: Service>(&mut self, mount: &mut Mount<HeapMemory, S>) -> bool {
        match mount.shares_disk() {
            Some(shares) => self.is_clone = !shares,
            None if self.is_clone => mount.distrust_disk(),
            None => {}
        }
        self.saving.take();
        if self.saved != self.is_clone && !self.saving.is_busy() {
            let (state, is_clone) = (self.state.clone(), self.is_clone);
            self.saved = is_clone;
            self.saving.begin(move || {
                if let Err(error) = state.set_cloned_disk(is_clone) {
                    log_error(format_args!(
                        "this host cannot note whether its disk is a copy: {error}"
                    ));
                }
            });
        }
        self.is_clone
    }
}
