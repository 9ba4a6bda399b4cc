//! Episodes with the real `ostrakon mirror promote`.

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{Label, UNDO_HEADER, history_blocks};
use ostrakon_mirror::history::{BranchId, History};
use ostrakon_mirror::rules::{Rank, Rules, Standing};
use ostrakon_mirror::{Obstacle, Redundancy};
use ostrakon_offline::in_process::{self, Failure};

use crate::faults::Fault;
use crate::run::RECOVERY_TIME;
use crate::volume;
use crate::world::{MS, SECOND, World, trace};

/// The witness during a promotion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Witness {
    /// It has the status records of both hosts.
    Present,
    /// The command does not reach it, and the voters do.
    Unreachable,
    /// It was created just before, or has been replaced at any time.
    New,
}

impl World {
    pub(crate) fn is_promotable(&self, host: usize) -> bool {
        let Some(Label::Copy(label)) = volume::label(&self.hosts[host].replica) else {
            return false;
        };
        let has_undo = |id| {
            self.codec
                .is_undo_header_of(id, self.hosts[host].undo.block(UNDO_HEADER.0))
        };
        label.is_consistent || label.undo.is_some_and(has_undo)
    }

    /// Promotes this replica, or the other one if the operator's mind changes after an interruption.
    /// Returns the host that may serve now.
    fn promote(&mut self, mut host: usize, witness: Witness) -> usize {
        while self.violation.is_none() {
            host = if self.is_promotable(host) { host } else { 1 - host };
            let limit = self.draw_write_limit();
            let outcome = self.with_images(host, witness != Witness::Unreachable, |_, images| {
                in_process::promote_with_report(&images.witness, &images.replica, limit)
                    .map(|promoted| promoted.revisions)
            });
            trace!(
                self,
                "PROMOTION of host {host}, witness {witness:?}: {outcome:?}, {:?}",
                self.header(host)
            );
            let [rank, theirs] = [host, 1 - host].map(|host| self.header(host).rank());
            match outcome {
                Ok([old, new]) if old == new => {
                    if rank <= theirs {
                        self.report_violation(format!("host {host} is confirmed instead of promoted"));
                    }
                    break;
                }
                Ok([_, revision]) => {
                    self.note_promotion(host);
                    self.has_restored_replica = true;
                    let is_informed = self.histories.is_exceeded_by(rank);
                    self.begin_history(host, revision, witness == Witness::Present);
                    if !is_informed {
                        self.drop_higher_ranks(rank, theirs);
                    }
                    self.note_histories();
                    break;
                }
                Err(Failure::Interrupted) => {
                    self.stats.interrupted_commands += 1;
                    host = if self.dice.one_in(3) { 1 - host } else { host };
                }
                Err(failure) => {
                    self.report_violation(format!("the promotion of host {host} fails: {failure:?}"));
                }
            }
        }
        host
    }

    /// A promotion has missed an earlier one, and the operator replaces the witness. The other replica
    /// stays, against the command's advice, and must be detected as split brain.
    fn drop_higher_ranks(&mut self, rank: Option<Rank>, theirs: Option<Rank>) {
        self.replace_witness(None);
        if theirs != rank {
            self.histories.forget_earlier();
        }
    }

    /// A replica's history as of its last label.
    pub(crate) fn history(&self, host: usize) -> Option<History> {
        let replica = &self.hosts[host].replica;
        let label = volume::replica_label(replica)?;
        let copies = history_blocks(label.seq).map(|at| &replica.block(at.0)[..]);
        self.codec
            .read_replica_histories(&label, copies, BranchId::MIN)
            .own
    }

    /// Whether the other replica has a branch that this one neither contains nor has abandoned.
    fn has_missed_branch(&self, host: usize) -> bool {
        (self.history(host).zip(self.history(1 - host)))
            .is_some_and(|(own, theirs)| !own.covers(Rules::ALL, &theirs))
    }

    fn serve_for_a_while(&mut self) {
        let time = self.dice.scattered(10 * MS, 2 * SECOND);
        self.run_for(time);
    }

    /// Each restart begins a new leader epoch.
    fn serve_standalone(&mut self, host: usize) {
        for restarts_left in (0..self.dice.scattered(1, 4)).rev() {
            self.enable(host);
            self.expect_service(RECOVERY_TIME);
            self.serve_for_a_while();
            if restarts_left > 0 {
                self.disable(host);
            }
        }
    }

    /// The abandoned replica must learn of the promotion before any fault cuts it off.
    fn bring_back(&mut self, host: usize) {
        self.enable(host);
        self.expect(
            "that the abandoned replica is marked out of date",
            RECOVERY_TIME,
            |world| {
                world
                    .report(host)
                    .is_some_and(|report| report.standing == Some(Standing::Behind))
            },
        );
    }

    fn resync_partly(&mut self, host: usize) {
        self.bring_back(host);
        self.run_until(20 * SECOND, |world| {
            (world.report(1 - host)).is_some_and(|report| matches!(report.replicas, Redundancy::Resyncing(_)))
        });
        let last_step = self.stats.steps + self.dice.below(1_000);
        self.run_until(SECOND, |world| world.stats.steps >= last_step);
        self.disable(host);
    }

    /// Starts the other host, whose last branch the promotion of `host` has missed.
    fn expect_split(&mut self, host: usize) {
        self.histories.diverged_host = Some(1 - host);
        self.enable(1 - host);
        self.expect("that both hosts report split brain", 5 * SECOND, |world| {
            let is_split =
                |host: usize| world.report(host).and_then(|report| report.obstacle) == Some(Obstacle::Split);
            is_split(0) && is_split(1)
        });
    }

    /// Returns the host that the operator keeps.
    fn resolve_split(&mut self, host: usize) -> usize {
        self.expect_split(host);
        // Both hosts write their status records meanwhile.
        self.run_for(SECOND);
        self.stop_all();
        let choice = self.dice.below(2) as usize;
        self.promote(choice, Witness::Present)
    }

    fn promote_and_serve(&mut self, host: usize, witness: Witness) -> usize {
        let mut kept = self.promote(host, witness);
        let is_recorded = (self
            .witness_view()
            .latest(SeatNumber::ALL[1 - kept])
            .map(|it| it.tip))
            == self.history(1 - kept).map(|it| it.tip);
        self.serve_standalone(kept);
        if self.has_missed_branch(kept) && !(witness == Witness::Present && is_recorded) {
            kept = self.resolve_split(kept);
            self.serve_standalone(kept);
        }
        kept
    }

    pub(crate) fn promote_repeatedly(&mut self, mut host: usize) {
        self.track_histories();
        if self.dice.one_in(4) {
            self.fault_burst(false);
            self.expect_healthy();
        }
        if !self.dice.one_in(4) {
            self.disable(host);
            self.expect_failover();
        }
        self.serve_for_a_while();
        let mut kept = host;
        for _ in 0..self.dice.between(1, 3) {
            self.stop_all();
            let witness = match self.dice.below(6) {
                0 => Witness::Unreachable,
                1 => Witness::New,
                _ => Witness::Present,
            };
            if witness == Witness::New {
                self.replace_witness(None);
            }
            kept = self.promote_and_serve(host, witness);
            match self.dice.below(6) {
                0 | 1 => self.resync_partly(1 - kept),
                2 => {
                    self.bring_back(1 - kept);
                    self.fault_burst(false);
                    self.expect_healthy();
                }
                _ => {}
            }
            host = if self.dice.one_in(4) { kept } else { 1 - kept };
        }
        self.pair_again(kept);
    }

    /// The abandoned disk returns, perhaps only after a blank one has taken its place. Then the leader changes.
    fn pair_again(&mut self, kept: usize) {
        let other = 1 - kept;
        if self.hosts[other].is_disabled && self.dice.one_in(4) {
            self.stop_all();
            let abandoned = [
                std::mem::replace(&mut self.hosts[other].replica, volume::blank()),
                std::mem::replace(&mut self.hosts[other].undo, volume::blank()),
            ];
            for host in 0..2 {
                self.enable(host);
            }
            self.expect_healthy();
            self.has_restored_replica = true;
            self.disable(other);
            self.abort_io(|io| io.host == other);
            self.expect_failover();
            [self.hosts[other].replica, self.hosts[other].undo] = abandoned;
        }
        self.enable(other);
        self.expect_healthy();
        self.inject(Fault::Switchover);
        self.run_for(100 * MS);
    }

    /// All processes are stopped, and the witness may have forgotten anything.
    pub(crate) fn recover_by_promotion(&mut self, host: usize) {
        let kept = self.promote_and_serve(host, Witness::New);
        self.pair_again(kept);
    }

    /// Only the stale replica of this host is left, and the new witness lacks the other host's claim.
    pub(crate) fn lose_standalone_host_and_witness(&mut self, host: usize) {
        self.disable(host);
        self.expect_failover();
        self.serve_for_a_while();
        self.stop_all();
        self.replace_witness(None);
        self.enable(host);
    }

    /// Returns `false` if no consistent replica is left, so that only a backup helps.
    pub(crate) fn recover_from_permanent_loss(&mut self, host: usize) -> bool {
        // A wiped host restarts, and the probes find a new witness.
        self.run_for(3 * SECOND);
        let from = self.now;
        if self.run_until(10 * SECOND, |world| world.last_served_request_at > from) {
            return true;
        }
        self.stop_all();
        let has_data = (0..2).any(|host| self.is_promotable(host));
        if has_data {
            self.recover_by_promotion(host);
        }
        has_data
    }
}
