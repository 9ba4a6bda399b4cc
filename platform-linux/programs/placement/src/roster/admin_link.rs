//! The mount of an operator's command. Joining and leaving each take a durable write, so the sessions of a
//! switchover share one.

use std::io;
use std::path::Path;

use ostrakon_core::{Duration, Instant, Mount, NoService};
use ostrakon_host::{EmbeddedClient, HeapMemory, HostEvent, HostOptions, LoopExtension, Orders, Steering};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;

const LEAVE_TIME: Duration = Duration::from_secs(1);

/// Nothing answers the leader between two sessions, so the next must follow soon. Dropping it leaves the cluster.
pub struct AdminLink {
    /// `None` once the mount has ended.
    event_loop: Option<Box<EmbeddedClient<NoService>>>,
}

impl AdminLink {
    pub(super) fn open(device: &Path, orders: Orders) -> Result<Self, String> {
        let volume = Volume::open(device, Access::Read).map_err(|error| error.to_string())?;
        let mut options = HostOptions::client(volume, orders).map_err(|error| error.to_string())?;
        options.config.unmount_time_max = Some(LEAVE_TIME);

        let event_loop = EmbeddedClient::start(options, NoService).map_err(|error| error.to_string())?;
        Ok(Self {
            event_loop: Some(Box::new(event_loop)),
        })
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.event_loop.is_none()
    }

    /// Runs the mount until `session` is done, or the mount has ended.
    pub(super) fn run<T: LoopExtension<NoService>>(
        &mut self,
        session: &mut T,
        is_done: impl Fn(&T) -> bool,
    ) -> io::Result<()> {
        let Some(mut event_loop) = self.event_loop.take() else {
            return Ok(());
        };

        while let Some(wait) = event_loop.turn(session) {
            if is_done(session) {
                self.event_loop = Some(event_loop);
                break;
            }
            event_loop.take_events(wait)?;
        }
        Ok(())
    }
}

impl std::fmt::Debug for AdminLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminLink").finish_non_exhaustive()
    }
}

impl Drop for AdminLink {
    fn drop(&mut self) {
        // After an error, the leader evicts this client.
        let _ = self.run(&mut Leave { has_begun: false }, |_| false);
    }
}

struct Leave {
    has_begun: bool,
}

impl LoopExtension<NoService> for Leave {
    fn hear(&mut self, _event: &HostEvent) -> bool {
        false
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NoService>, _acts: bool) -> Steering {
        if std::mem::replace(&mut self.has_begun, true) {
            return Steering::default();
        }

        mount.unmount(now);
        Steering {
            next_turn: Some(now),
            ..Steering::default()
        }
    }
}
