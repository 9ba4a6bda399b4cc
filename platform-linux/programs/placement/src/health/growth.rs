//! A voter's side of an online `ostrakon grow`. The health monitor passes in the current step, and
//! reports the response to the leader. Each voter measures, checks and allocates its storage; the leader
//! also plans the new layout, grows the store, and updates the witness.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use ostrakon_core::store::{Dimensions, Layout};
use ostrakon_core::{Duration, Instant, SuperBlock};
use ostrakon_host::{MirrorHealthChannel, Orders};
use ostrakon_offline::format::describe;
use ostrakon_offline::mirror::publish_limits;
use ostrakon_offline::store::growth::{Storage, plan_online};

use crate::VoterMount;
use crate::background::Background;
use crate::roster::{GrowthCommand, GrowthGoal, GrowthResponse, GrowthStep};

/// The delay before a failed write of the store's label to the witness is retried.
const PUBLISH_PAUSE: Duration = Duration::from_secs(10);

/// A voter's report must fit into one message.
const REFUSAL_CHARS_MAX: usize = 400;

#[derive(Debug)]
pub struct Grower {
    /// The shared disk, or the witness in replicated mode.
    device: PathBuf,
    replica: Option<PathBuf>,
    job: Background<(u64, GrowthResponse)>,
    /// The id of the current command, and the response to it.
    pub(super) response: Option<(u64, GrowthResponse)>,
    /// The command's id, and the layout to which the store was last asked to grow for it.
    begun: Option<(u64, Layout)>,
    /// The layout that the witness shows.
    published: Option<Layout>,
    publishing: Background<Option<Layout>>,
    publish_at: Instant,
}

fn refused(why: String) -> GrowthResponse {
    GrowthResponse::Refused(why.chars().take(REFUSAL_CHARS_MAX).collect())
}

impl Grower {
    pub fn new(device: PathBuf, replica: Option<PathBuf>, orders: &Orders) -> Self {
        Self {
            device,
            replica,
            job: Background::new(orders.clone()),
            response: None,
            begun: None,
            published: None,
            publishing: Background::new(orders.clone()),
            publish_at: Instant(0),
        }
    }

    pub(super) fn turn(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        command: Option<GrowthCommand>,
        mirror: Option<&MirrorHealthChannel>,
    ) {
        let is_current = |(id, _): &(u64, GrowthResponse)| command.is_some_and(|command| command.id == *id);
        self.response = self
            .job
            .take()
            .filter(is_current)
            .or(self.response.take().filter(is_current));

        // Withdraw the request to extend the replicas. `commit` repeats it while it is still needed.
        if let Some(mirror) = mirror {
            mirror.requested_extent.store(0, Ordering::Relaxed);
        }
        self.update_witness(now, mount);

        if self.response.is_some() {
            return;
        }
        let Some(GrowthCommand { id, step }) = command else {
            return;
        };

        let answer = match step {
            GrowthStep::Measure => return self.prepare(id, |_| Ok(())),
            GrowthStep::Check(blocks) => return self.prepare(id, move |storage| storage.check(blocks)),
            GrowthStep::Allocate(blocks) => return self.prepare(id, move |storage| storage.allocate(blocks)),
            GrowthStep::Plan(goal) => plan(mount, goal)
                .map(|plan| plan.map_or_else(|end| end, |(_, blocks)| GrowthResponse::Blocks(blocks))),
            GrowthStep::Commit(goal) => self.commit(mount, id, goal, mirror),
        };
        self.response = answer.map(|answer| (id, answer));
    }

    /// Runs `work` on this host's storage in the background. The response is its size in blocks.
    fn prepare(&mut self, id: u64, work: impl FnOnce(&Storage) -> Result<(), String> + Send + 'static) {
        let path: PathBuf = self.replica.as_ref().unwrap_or(&self.device).clone();
        self.job.begin(move || {
            let blocks =
                Storage::open(&path).and_then(|storage| work(&storage).and_then(|()| storage.blocks()));
            (id, blocks.map_or_else(refused, GrowthResponse::Blocks))
        });
    }

    /// Grows the store, after both replicas have been extended (C15). `None` while that is in progress.
    fn commit(
        &mut self,
        mount: &mut VoterMount,
        id: u64,
        goal: GrowthGoal,
        mirror: Option<&MirrorHealthChannel>,
    ) -> Option<GrowthResponse> {
        let (next, blocks) = match plan(mount, goal)? {
            Ok(plan) => plan,
            // Respond only after the witness update, so that the next command sees the new limits.
            Err(end) => return (!self.publishing.is_busy()).then_some(end),
        };

        if let Some(mirror) = mirror.filter(|mirror| mirror.shared_extent.load(Ordering::Relaxed) < blocks) {
            mirror.requested_extent.store(blocks, Ordering::Relaxed);
            return None;
        }

        // If this command asks for the same layout again, the store has given up the first attempt.
        let is_repeated = self.begun.replace((id, next)) == Some((id, next));
        if is_repeated || mount.service().store().grow(next).is_err() {
            return Some(refused(
                "the store expansion was aborted. See this host's log, and run `ostrakon kv verify`"
                    .to_owned(),
            ));
        }
        None
    }

    /// In replicated mode, the leader writes the store's current limits to the witness.
    fn update_witness(&mut self, now: Instant, mount: &mut VoterMount) {
        if let Some(published) = self.publishing.take() {
            self.published = published;
            self.publish_at = published.map_or(now + PUBLISH_PAUSE, |_| now);
        }

        if self.replica.is_some()
            && now >= self.publish_at
            && let Some((Dimensions { layout, .. }, state)) = serving(mount)
            && self.published != Some(layout)
        {
            let witness = self.device.clone();
            self.publishing.begin(move || {
                publish_limits(&witness, state.volume, layout)
                    .ok()
                    .map(|()| layout)
            });
        }
    }
}

fn serving(mount: &mut VoterMount) -> Option<(Dimensions, SuperBlock)> {
    Some((mount.service().store().dimensions()?, mount.super_view()?.state))
}

/// The next layout and the final device size in blocks, or the response if there is nothing more to do.
/// `None` unless this node serves the store.
fn plan(mount: &mut VoterMount, goal: GrowthGoal) -> Option<Result<(Layout, u64), GrowthResponse>> {
    let (store, SuperBlock { geometry, .. }) = serving(mount)?;
    Some(match plan_online(&store, geometry, goal.blocks, goal.options) {
        Ok(last) if last == store.layout => Err(GrowthResponse::Reached(describe(&last))),
        // The plan of an interrupted growth must be completed before the final layout.
        Ok(last) => Ok((store.planned.unwrap_or(last), geometry.reserved.0 + last.blocks())),
        Err(why) => Err(refused(why)),
    })
}
