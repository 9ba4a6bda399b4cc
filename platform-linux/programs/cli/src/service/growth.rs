//! Coordinates `ostrakon grow` on a running cluster. Each step is sent through the leader, and the hosts'
//! responses come back in the *roster*, the leader's list of voters. Every host checks its storage before
//! any host changes it.
//!
//! A failover loses the pending step, so `grow` starts over.
//!
//! | step | executed by | action |
//! |---|---|---|
//! | measure | each voter that could lead | reports its device or replica size |
//! | plan | the leader | computes the layout |
//! | check | each voter | verifies the device size, or the free space for a file |
//! | allocate | each voter | extends and preallocates a file, never truncating it |
//! | commit | the leader | waits until the replicas are extended (C15), grows the store, and updates the store's label on the witness |

use std::path::Path;

use ostrakon_core::Duration;
use ostrakon_core::format::ClientRecord;
use ostrakon_linux_shim::disk::{Access, DeviceFile};
use ostrakon_linux_shim::entropy;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_offline::format::StoreOptions;
use ostrakon_offline::store::growth::GROWTH_STEP_BLOCKS;
use ostrakon_offline::{Table, Volume};
use ostrakon_placement::Subject;
use ostrakon_placement::roster::{
    AdminClient, GrowthCommand, GrowthGoal, GrowthResponse, GrowthStep, Role, Roster, Voter,
};

use super::cluster::Cluster;
use super::replicas;
use crate::Exit;

/// The command starts over after a failover, for at most this many attempts.
const ATTEMPTS_MAX: usize = 4;

/// After an election, each running voter reports within this time.
const REPORT_TIME: Duration = Duration::from_secs(3);

const UNFINISHED: &str = "No data is lost. See `ostrakon status`, and run this command again";

/// What the operator asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) device_blocks: Option<u64>,
    pub(crate) options: StoreOptions,
    pub(crate) step_timeout: Duration,
}

/// Whether the store grew, and a description of its final layout.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) has_grown: bool,
    pub(crate) store: String,
}

/// How an attempt ended.
enum AttemptEnd {
    /// The store has the requested size, whether or not it had to grow.
    Reached(Outcome),
    Refused(String),
    Failed(String),
    LeaderLost,
}

/// A host's name, and the size in blocks that it reported.
type Size = (String, u64);

struct Coordinator<'a> {
    cluster: &'a Cluster,
    volume: Volume,
    request: Request,
    /// Whether any attempt has reached step 5. A store that has the requested size has then grown through
    /// this command.
    has_sent_commit: bool,
}

pub(crate) fn grow(device: &Path, request: Request) -> Result<Outcome, Exit> {
    let cluster = Cluster::of(device)?;
    let volume = cluster.open(Access::Read)?;
    // Only a user who may write the volume may grow it. If the witness is lost, this is the replica.
    DeviceFile::open(volume.device().path(), Access::ReadWrite)
        .map_err(|error| Exit::Failed.because(error))?;

    let mut coordinator = Coordinator {
        volume,
        cluster: &cluster,
        request,
        has_sent_commit: false,
    };

    let fail = |exit: Exit, why: &str| Err(exit.because(printable(format!("{}: {why}", device.display()))));
    for _ in 0..ATTEMPTS_MAX {
        // `attempt` has no `Ok` value: even success is an `AttemptEnd`.
        let Err(end) = coordinator.attempt();
        cluster.fail_if_interrupted()?;
        match end {
            AttemptEnd::Reached(outcome) => return Ok(outcome),
            AttemptEnd::Refused(why) => return fail(Exit::Refused, &why),
            AttemptEnd::Failed(why) => return fail(Exit::Failed, &format!("{why}. {UNFINISHED}")),
            AttemptEnd::LeaderLost => {}
        }
    }
    fail(Exit::Failed, &format!("the leader keeps changing. {UNFINISHED}"))
}

/// The voters that must respond to this step.
fn participants(roster: &Roster, step: GrowthStep) -> impl Iterator<Item = &Voter> {
    let voters = roster
        .voters
        .iter()
        .filter(move |&(&id, _)| id == roster.leader || !step.is_for_leader());
    voters
        .map(|(_, voter)| voter)
        .filter(|voter| voter.role != Role::OnlyVotes)
}

/// The voter's response, unless it belongs to another command.
fn response_to(command: GrowthCommand, voter: &Voter) -> Option<&GrowthResponse> {
    voter
        .growth
        .as_ref()
        .filter(|(id, _)| *id == command.id)
        .map(|(_, response)| response)
}

/// Whether each address among these client table records has a voter in the roster.
fn all_have_reported(voters: &[ClientRecord], roster: &Roster) -> bool {
    // A crashed voter's record stays until its eviction, although its host has restarted.
    let has_reported = |addr| {
        let mut records = voters.iter().filter(|record| record.addr == addr);
        records.any(|record| roster.voters.contains_key(&record.rid.value()))
    };
    voters.iter().all(|record| has_reported(record.addr))
}

fn require_supported_releases(roster: &Roster) -> Result<(), AttemptEnd> {
    for voter in roster.voters.values() {
        if let Some(release) = voter.unsupported_release() {
            let name = roster.name_of(voter);
            return Err(AttemptEnd::Refused(format!(
                "{name} blocks the growth: {release}"
            )));
        }
    }

    Ok(())
}

/// An error that names the host with the smallest storage, if the sizes differ by a growth step or more.
fn shortfall(sizes: &[Size]) -> Option<AttemptEnd> {
    let (small, found) = sizes.iter().min_by_key(|size| size.1)?;
    let (large, expected) = sizes.iter().max_by_key(|size| size.1)?;
    (found + GROWTH_STEP_BLOCKS <= *expected).then(|| {
        AttemptEnd::Refused(format!(
            "the storage has {} MiB on {small}, but {} MiB on {large}. Enlarge or rescan it on {small}, or \
             add --size",
            // A growth step is 1 MiB, so these quotients are sizes in MiB.
            found / GROWTH_STEP_BLOCKS,
            expected / GROWTH_STEP_BLOCKS
        ))
    })
}

impl Coordinator<'_> {
    fn client(&self) -> AdminClient<'_> {
        AdminClient {
            subject: Subject::Voters,
            ..self.cluster.client().with_long_timeout()
        }
    }

    /// Runs the steps in order. Nothing is changed before step 4.
    ///
    /// 1. Each host measures its storage. The smallest size is the default target.
    /// 2. The leader plans the new layout, and reports the size that it needs.
    /// 3. Each host checks that it can provide that size.
    /// 4. Each host allocates it, so that the space exists before the store uses it.
    /// 5. The leader commits the layout.
    ///
    /// Any step can end the attempt, so success is returned as `Err(AttemptEnd::Reached)`.
    fn attempt(&mut self) -> Result<std::convert::Infallible, AttemptEnd> {
        let is_replicated = self.volume.mirror().is_some();
        self.await_voters()?;

        let sizes = self.run_step(GrowthStep::Measure)?;
        let smallest = sizes.iter().map(|size| size.1).min().unwrap_or(0);
        let goal = GrowthGoal {
            blocks: self.request.device_blocks.unwrap_or(smallest),
            options: self.request.options,
        };
        // Without --size, unequal sizes suggest that the storage of one host was not enlarged or rescanned.
        // After a commit, the growth only needs to be completed.
        let uneven = if self.request.device_blocks.is_none() && !self.has_sent_commit {
            shortfall(&sizes)
        } else {
            None
        };

        // Replicas may differ in size, as long as the smaller one has space to grow into. A shared disk must
        // have one size on all hosts. Only the leader plans, so the first response is the only one.
        let needed = match (self.run_step(GrowthStep::Plan(goal)), uneven) {
            (Err(AttemptEnd::Reached(_)), Some(refusal)) => return Err(refusal),
            (_, Some(refusal)) if !is_replicated => return Err(refusal),
            (planned, _) => planned?.first().ok_or(AttemptEnd::LeaderLost)?.1,
        };

        if is_replicated {
            replicas::await_running_resync(self.cluster, self.request.step_timeout).map_err(|why| {
                AttemptEnd::Refused(format!("growing the store needs both replicas in sync: {why}"))
            })?;
        }

        // A file gets the size that was asked for, unless the store would leave much of it unused.
        let blocks = goal.blocks.min(needed + GROWTH_STEP_BLOCKS);
        self.run_step(GrowthStep::Check(blocks))?;
        self.run_step(GrowthStep::Allocate(blocks))?;

        self.has_sent_commit = true;
        self.run_step(GrowthStep::Commit(goal))?;
        // A completed commit responds with `Reached`, which has ended the attempt above. Otherwise start
        // over.
        Err(AttemptEnd::LeaderLost)
    }

    /// Gives each voter in the client table time to report. One that stays silent is down or frozen.
    fn await_voters(&self) -> Result<(), AttemptEnd> {
        let table = Table::read(&self.volume);
        let voters: Vec<_> = table
            .records(self.volume.state().unmount_barrier)
            .filter(|record| record.voter)
            .collect();
        let is_complete = |roster: &Roster| all_have_reported(&voters, roster);

        let reply = self
            .client()
            .await_roster(REPORT_TIME, is_complete)
            .map_err(AttemptEnd::Failed)?;
        let roster = reply.and_then(|reply| reply.roster).ok_or_else(|| {
            AttemptEnd::Refused(
                "the volume is in use, but no leader responds. Start its voters, or stop them cleanly to \
                 grow it offline"
                    .to_owned(),
            )
        })?;

        if !is_complete(&roster) && self.volume.mirror().is_none() {
            log_error(
                "a voter does not respond. It can become leader again only if its host sees the new size",
            );
        }
        require_supported_releases(&roster)
    }

    /// Sends one step, waits for the responses, and returns the sizes in them.
    fn run_step(&self, step: GrowthStep) -> Result<Vec<Size>, AttemptEnd> {
        let command = GrowthCommand {
            id: entropy::rid().value(),
            step,
        };
        // Stop waiting early if the leader no longer has this command, or a release blocks it.
        let is_over = |roster: &Roster| {
            roster.growth != Some(command)
                || require_supported_releases(roster).is_err()
                || participants(roster, step).all(|voter| response_to(command, voter).is_some())
        };

        let roster = self
            .client()
            .request_growth(command, self.request.step_timeout, is_over);
        let roster = roster
            .map_err(AttemptEnd::Failed)?
            .ok_or(AttemptEnd::LeaderLost)?;
        // After a failover or a lost connection, the roster has no command, so start over.
        if roster.growth.ok_or(AttemptEnd::LeaderLost)? != command {
            return Err(AttemptEnd::Refused(
                "another `grow` command has taken over".to_owned(),
            ));
        }

        require_supported_releases(&roster)?;
        participants(&roster, step)
            .map(|voter| self.size_from(&roster, command, voter))
            .collect()
    }

    /// The size in a voter's response. Any other response, or none, ends the attempt.
    fn size_from(&self, roster: &Roster, command: GrowthCommand, voter: &Voter) -> Result<Size, AttemptEnd> {
        match (response_to(command, voter), roster.name_of(voter)) {
            (Some(&GrowthResponse::Blocks(blocks)), name) => Ok((name, blocks)),
            (Some(GrowthResponse::Reached(store)), _) => Err(AttemptEnd::Reached(Outcome {
                has_grown: self.has_sent_commit,
                store: store.clone(),
            })),
            (Some(GrowthResponse::Refused(why)), _) if matches!(command.step, GrowthStep::Plan(_)) => {
                Err(AttemptEnd::Refused(why.clone()))
            }
            (Some(GrowthResponse::Refused(why)), name) => {
                Err(AttemptEnd::Refused(format!("on {name}, {why}")))
            }
            (None, name) => Err(AttemptEnd::Failed(format!(
                "{name} has not finished within --wait-ms"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_release_blocks_growth() {
        for role in [Role::Server, Role::Service, Role::OnlyVotes] {
            for (release, is_refused) in [(None, true), (Some("0.9.1"), true), (Some("0.10.0"), false)] {
                let mut voter = Voter::new("b".to_owned(), ([10, 0, 0, 2], 340).into(), role);
                voter.release = release.map(str::to_owned);
                let mut roster = Roster::default();
                roster.voters.insert(2, voter);

                match require_supported_releases(&roster) {
                    Err(AttemptEnd::Refused(why)) => {
                        assert!(is_refused && why.starts_with("b blocks"), "{why}")
                    }
                    result => assert!(result.is_ok() && !is_refused, "{release:?}"),
                }
            }
        }
    }
}
