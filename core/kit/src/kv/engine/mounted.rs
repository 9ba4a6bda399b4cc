//! The phase in which the node is in the cluster: it runs the mount, and acts on the way in which that ends.

use core::mem::take;
use core::ops::ControlFlow;

use ostrakon_core::server::stream::Backend;
use ostrakon_core::store::{Notice, Store};
use ostrakon_core::{Duration, Eagerness, FenceParam, Instant, LogEntry, Unmounted, VolumeId};

use super::volume::{Closed, LeftVolume, idle_tag, pool};
use super::{Engine, Phase, StoreMount, expect_mount};
use crate::kv::Error;
use crate::kv::jobs::CALL;
use crate::kv::pool::Pool;
use crate::{Board, Clock, Disk, Kit, Network};

/// The shortest time between two attempts to listen. A node runs several turns per second anyway.
const LISTEN_INTERVAL: Duration = Duration::from_millis(200);

/// How long the calls of a node that cannot lead wait for its first leader.
const JOIN_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(super) struct MountedVolume {
    id: VolumeId,
    /// Why this node cannot serve the volume's store.
    pub(super) obstacle: Option<Error>,
    /// Set if this node must not lead: from then on, calls fail until it has found a leader.
    follows_by: Option<Instant>,
    /// Set while the node unmounts for a reformat, after which it does not end.
    pub(super) leaving: Option<LeftVolume>,
}

impl MountedVolume {
    pub(super) const fn to_lead(id: VolumeId, obstacle: Option<Error>) -> Self {
        Self {
            id,
            obstacle,
            follows_by: None,
            leaving: None,
        }
    }

    /// The deadline is a placeholder, which each mount replaces.
    pub(super) const fn to_follow(id: VolumeId, obstacle: Error) -> Self {
        Self {
            follows_by: Some(Instant::NEVER),
            ..Self::to_lead(id, Some(obstacle))
        }
    }

    /// Whether the volume had a usable store at the start, or has shown one since.
    pub(super) fn has_store(&self, mount: &mut StoreMount) -> bool {
        self.obstacle.is_none() || mount.service().has_answered
    }

    /// Whether this node must not lead, and has waited in vain for a leader.
    pub(super) fn is_alone(&self, now: Instant, mount: &mut StoreMount) -> bool {
        self.follows_by.is_some_and(|deadline| now >= deadline) && mount.service().leader.is_none()
    }

    /// Unmounts for a reformat, if the mount shows that it will not get a store. The examiner then decides whether
    /// the volume may be erased. `pair` has the fence parameters of both controllers.
    fn leave_if_unusable(&mut self, now: Instant, mount: &mut StoreMount, pair: [FenceParam; 2]) {
        // A stranger is a former leader that is neither of the two controllers.
        let is_stranger = |leader: &LogEntry| !pair.contains(&leader.fence_param);
        let unfenceable = mount
            .unfenceable_predecessor()
            .filter(is_stranger)
            .map(|leader| leader.ballot);

        // Leave if the leader has no store. Without a leader, leave if the store is known to be unusable,
        // or if a stranger that cannot be fenced blocks the election.
        let is_unusable = match mount.connected_to() {
            Some(_) => mount.service().is_refused,
            None => self.obstacle.is_some() || unfenceable.is_some(),
        };
        if is_unusable {
            self.leaving = Some(LeftVolume {
                id: self.id,
                unfenceable,
            });
            mount.unmount(now);
        }
    }
}

impl Engine {
    /// Mounts the volume under a new node ID. The jobs and the store's memory move over from the last mount, which
    /// at first is a placeholder.
    #[inline(never)]
    pub(super) fn remount(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        mut volume: MountedVolume,
    ) -> Result<(), crate::Error> {
        let seed = self.renew_identity(kit)?;

        for job in &mut self.jobs().lanes {
            job.interrupt();
        }
        let jobs = take(self.jobs());
        let areas = take(pool(self.mount));

        kit.bind_volume(volume.id);
        // A leader that waits still answers pings, so the wait adds to the failover time.
        kit.disk
            .set_read_retry_time(self.config.silence_max.times(2).divided(3));
        self.polled_at = kit.now();

        // Without a usable store, the idle tag replaces the boot ID. It tells the peer's reformat that this
        // voter keeps no data here. That is harmless without a host ID, as boot IDs are then never compared.
        let boot = self.config.boot;
        if volume.obstacle.is_some() && self.config.host.0 == 0 {
            self.config.boot = idle_tag(&kit.board.fence_param(), self.config.checksum);
        }
        self.build_mount(&seed, areas, jobs);
        self.config.boot = boot;
        if self.wants_conversion {
            self.convert_volume();
        }

        if let Some(deadline) = &mut volume.follows_by {
            *deadline = self.polled_at + JOIN_TIME;
            expect_mount(self.mount).set_eagerness(Eagerness::Unwilling);
        }
        self.phase = Phase::Mounted(volume);
        Ok(())
    }

    /// Runs one turn of the mount. Returns the time to sleep.
    pub(super) fn turn_mounted(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
    ) -> Result<Duration, crate::Error> {
        let peer = self.pending_reformat();
        let Phase::Mounted(volume) = &mut self.phase else {
            return Ok(Duration::ZERO);
        };
        let mount = expect_mount(self.mount);

        if volume.leaving.is_some() {
            mount.service().client.application.lanes[CALL].wait_for_volume();
        } else if let Some(peer) = peer
            && !kit.is_unmounting
        {
            volume.leave_if_unusable(kit.now(), mount, [peer, kit.board.fence_param()]);
        }

        let has_store = volume.has_store(mount);
        // The leader serves its own application, so it stays even if its peer cannot connect.
        mount.set_useful_alone(true);
        mount.scan_region();
        self.watch_network(kit);

        let mount = expect_mount(self.mount);
        // A standby may leave only if this node can carry on alone. The service cannot see the mount, so it
        // is notified before the turn.
        let can_work_alone = has_store && mount.keeps_leading(self.polled_at);
        let permits = &mut mount.service().permits;
        permits.prepare(self.polled_at, self.config.rid, can_work_alone);
        let polled = kit.poll_mount(mount);
        if let Some(standby) = mount.service().permits.granted_to.take() {
            mount.discount_standby(standby);
        }

        report_store_problems(&mut kit.board, mount.service().server.as_mut());

        match polled {
            ControlFlow::Continue(sleep) => Ok(sleep),
            ControlFlow::Break(outcome) => self.follow_mount_end(kit, outcome).map(|()| Duration::ZERO),
        }
    }

    /// Repeats a failed `listen`, and looks for a twin.
    fn watch_network(&mut self, kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>) {
        let mount = expect_mount(self.mount);
        kit.listener.is_optional = true;
        if kit.listener.has_failed()
            && self.polled_at >= self.listens_at
            && let Some(voter) = &self.config.voter
        {
            self.listens_at = self.polled_at + LISTEN_INTERVAL;
            kit.retry_listen(voter.server_addr);
        }

        // On a serial link, an address only names a board, and by default its slot. So another leader with
        // this board's address is a *twin*: a peer that was configured with the same identity.
        if let Some((leader, Some(addr))) = mount.connected_to()
            && kit.network.is_point_to_point()
            && self
                .config
                .voter
                .as_ref()
                .is_some_and(|own| own.server_addr == addr)
        {
            mount.mark_twin(leader);
        }
    }

    /// Opens the volume again for a reformat, mounts it again after an eviction, or ends the node.
    fn follow_mount_end(
        &mut self,
        kit: &mut Kit<impl Clock, impl Disk, impl Board, impl Network>,
        outcome: Result<Unmounted, crate::Error>,
    ) -> Result<(), crate::Error> {
        let Phase::Mounted(volume) = self.phase else {
            return Ok(());
        };

        let was_aborted = matches!(
            outcome,
            Err(_) | Ok(Unmounted::Forced | Unmounted::NotSteppedDown)
        );
        if volume.leaving.is_some() && !was_aborted && !kit.has_unmount_order {
            self.phase = Phase::Closed(Closed {
                until: Instant(0),
                obstacle: volume.obstacle,
                left: volume.leaving,
            });
            return Ok(());
        }

        if matches!(outcome, Ok(Unmounted::Evicted | Unmounted::Superseded)) && !kit.is_unmounting {
            return self.remount(kit, volume);
        }

        // The end aborts every call that is still open.
        self.confirm_departure(outcome);
        self.end(outcome);
        Ok(())
    }
}

fn report_store_problems(board: &mut impl Board, store: &mut Store<Pool>) {
    while let Some(notice) = &store.poll_notice() {
        board.warn(match notice {
            Notice::Recovered { .. } | Notice::Superseded => continue,
            Notice::LacksMemory(_) | Notice::HasMirror => crate::Error::StoreMismatch,
            _ => store
                .unsupported_format()
                .map_or(crate::Error::StoreDamaged, crate::Error::StoreFormat),
        });
    }
}
