//! A careless operator: rules C10 and C17 of `docs/internals/two-copies.md`. The mirror's histories make
//! the decisions.
//!
//! Restoring the witness erases claims, so any replica that is not out of date may go standalone at any
//! step. The witness shows whichever earlier state a host has last published. A resync is one step, and
//! each write is a group commit of its own.

use std::fmt;
use std::hash::{Hash, Hasher};

use ostrakon_mirror::history::{BranchId, History, Peer, Relation};
use ostrakon_mirror::rules::{Head, Rule, Rules, Standing};

use super::Violation;
use super::search::{Model, Successors, hash};

/// A promotion rounds its epoch up to a multiple of this.
const EPOCHS_PER_PROMOTION: u64 = 2_048;

const STATE_BYTES_MAX: usize = 2_048;

/// A world of two replicas that begin in sync.
#[derive(Clone, Copy, Debug)]
pub struct Operator {
    pub(super) rules: Rules,
    /// The length of each sequence of steps.
    pub(super) steps: u8,
}

/// One bit for each write.
type Writes = u16;

#[derive(Clone, PartialEq, Eq, Hash, Default)]
struct Disk {
    head: Head,
    history: Option<History>,
    rival: Option<History>,
    writes: Writes,
    /// What the promotions in its past were allowed to lose.
    given_up: Writes,
    /// Its last write, if that went to both replicas. A restored peer may cost this one.
    last_replicated: Writes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Idle,
    LeadsBoth,
    LeadsStandalone,
    /// A promotion has watched the witness, and has seen no heartbeat of this leader.
    MissedHeartbeats,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Cluster {
    disks: [Disk; 2],
    roles: [Role; 2],
    /// By seat: the published epoch and history.
    witness: [(u64, Option<History>); 2],
    /// By seat: a snapshot or a removed disk. Each begins blank.
    offline_disks: [Disk; 2],
    acknowledged: Writes,
    has_restored: bool,
    last_id: BranchId,
}

/// The search is breadth first, so the first visit of a cluster has the most steps left.
pub(super) struct State {
    cluster: Cluster,
    steps_left: u8,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(hash::<STATE_BYTES_MAX>(&self.cluster));
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    GoesStandalone,
    Writes,
    Publishes,
    SeesItsPeer,
    ResyncsItsPeer,
    IsPromoted,
    IsPromotedWithoutWitness,
    IsSnapshotted,
    GetsItsOtherDisk,
}

const ACTIONS: [Action; 9] = [
    Action::GoesStandalone,
    Action::Writes,
    Action::Publishes,
    Action::SeesItsPeer,
    Action::ResyncsItsPeer,
    Action::IsPromoted,
    Action::IsPromotedWithoutWitness,
    Action::IsSnapshotted,
    Action::GetsItsOtherDisk,
];

/// A host and its action.
pub(super) struct Step(usize, Action);

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?}", ["A", "B"][self.0], self.1)
    }
}

impl Cluster {
    const fn new_id(&mut self) -> BranchId {
        self.last_id = self.last_id.saturating_add(1);
        self.last_id
    }

    fn stop(&mut self, host: usize) {
        self.roles[host] = Role::Idle;
        if self.roles[1 - host] == Role::LeadsBoth {
            self.roles[1 - host] = Role::Idle;
        }
    }

    fn begin_branch(&mut self, rules: Rules, host: usize, epoch: u64) {
        self.stop(host);
        let tip = self.new_id();
        let disk = &mut self.disks[host];
        let at = disk.history.as_ref().map(|it| it.position).unwrap_or_default();
        disk.history = (rules.hold(Rule::Ancestry))
            .then(|| History::standalone(disk.history.as_ref(), &disk.head, at, tip, epoch));
        (disk.head.standing, disk.head.epoch, disk.last_replicated) = (Standing::Alone, epoch, 0);
    }

    fn write(&mut self, host: usize) {
        let write = self.acknowledged + 1;
        let is_replicated = self.roles[host] == Role::LeadsBoth;
        self.acknowledged |= write;
        for (_, disk) in self
            .disks
            .iter_mut()
            .enumerate()
            .filter(|it| it.0 == host || is_replicated)
        {
            disk.writes |= write;
            disk.last_replicated = if is_replicated { write } else { 0 };
            if let Some(History { position, .. }) = &mut disk.history {
                (position.committed, position.logged) = (position.logged, position.logged + 1);
            }
        }
    }

    fn publish(&mut self, host: usize) {
        let mut history = self.disks[host].history.clone();
        let is_open = matches!(self.roles[host], Role::LeadsStandalone | Role::MissedHeartbeats);
        if let Some(history) = &mut history {
            history.is_open = is_open;
        }
        self.witness[host] = (self.disks[host].head.epoch, history);
    }

    fn promote(&mut self, rules: Rules, host: usize, has_witness: bool) {
        let (seen_epoch, seen) = if has_witness {
            self.witness[1 - host].clone()
        } else {
            Default::default()
        };
        let their_tip = self.disks[1 - host].history.as_ref().map(|it| it.tip);
        if self.roles[1 - host] == Role::LeadsStandalone
            && seen.as_ref().is_some_and(|it| Some(it.tip) == their_tip)
        {
            self.roles[1 - host] = Role::MissedHeartbeats;
        }
        let epoch = (self.disks[host].head.epoch.max(seen_epoch) + 1).next_multiple_of(EPOCHS_PER_PROMOTION);
        self.begin_branch(rules, host, epoch);
        let disk = &mut self.disks[host];
        for abandoned in disk.rival.take().iter().chain(&seen) {
            if let Some(own) = &mut disk.history {
                own.abandon(abandoned);
            }
        }
        (disk.head.pair, disk.given_up) = (None, self.acknowledged & !disk.writes);
        if has_witness {
            self.publish(host);
        }
    }

    /// `None` if the target refuses.
    fn resync(&mut self, rules: Rules, host: usize) -> Option<Result<(), Violation>> {
        let pair = self.new_id();
        let source = &self.disks[host];
        let target = &self.disks[1 - host];
        let peer: Peer<'_> = Peer {
            head: source.head,
            history: source.history.as_ref(),
            newest: source.head.rank(),
        };
        let yields = match &target.history {
            Some(own) => peer.may_overwrite(rules, &target.head, Some(own)),
            None => target.head.rank().is_none() || rules.outranked(&target.head, peer.newest?).is_some(),
        };
        yields.then_some(())?;
        let tolerated = if self.has_restored {
            target.last_replicated
        } else {
            0
        };
        if target.writes & !(source.writes | source.given_up | tolerated) != 0 {
            return Some(Err(Violation::Lost));
        }
        let invitation = rules.invitation(&source.head, pair);
        let paired = Disk {
            head: invitation.paired(None),
            history: source.history.as_ref().map(|it| it.paired(invitation)),
            rival: None,
            ..*source
        };
        self.disks = [paired.clone(), paired];
        (self.roles[host], self.roles[1 - host]) = (Role::LeadsBoth, Role::Idle);
        Some(Ok(()))
    }

    /// `None` if the step is impossible.
    fn step(&mut self, rules: Rules, host: usize, action: Action) -> Option<Result<(), Violation>> {
        let head = self.disks[host].head;
        match (action, self.roles[host]) {
            (Action::GetsItsOtherDisk, _) => {
                self.stop(host);
                std::mem::swap(&mut self.disks[host], &mut self.offline_disks[host]);
                self.has_restored = true;
            }
            _ if !rules.may_lead(&head) => return None,
            (Action::GoesStandalone, _) => {
                self.begin_branch(rules, host, head.epoch);
                self.roles[host] = Role::LeadsStandalone;
            }
            (Action::Writes, Role::Idle) => return None,
            (Action::Writes, Role::MissedHeartbeats) if rules.hold(Rule::BranchLease) => return None,
            (Action::Writes, _) => self.write(host),
            (Action::Publishes, _) => self.publish(host),
            (Action::SeesItsPeer, _) => {
                let theirs = self.disks[1 - host].history.clone()?;
                let relation = self.disks[host].history.as_ref()?.relation(rules, &theirs);
                self.disks[host].rival = (relation == Relation::Diverged).then_some(theirs);
            }
            (Action::ResyncsItsPeer, _) if head.standing == Standing::Alone => {
                return self.resync(rules, host);
            }
            (Action::ResyncsItsPeer, _) => return None,
            (Action::IsPromoted, _) => self.promote(rules, host, true),
            (Action::IsPromotedWithoutWitness, _) => self.promote(rules, host, false),
            (Action::IsSnapshotted, _) => self.offline_disks[host] = self.disks[host].clone(),
        }
        Some(Ok(()))
    }
}

impl Model for Operator {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        let mut cluster = Cluster {
            disks: Default::default(),
            roles: [Role::Idle; 2],
            witness: Default::default(),
            offline_disks: Default::default(),
            acknowledged: 0,
            has_restored: false,
            last_id: BranchId::MIN,
        };
        cluster.begin_branch(self.rules, 0, 0);
        assert_eq!(
            cluster.resync(self.rules, 0),
            Some(Ok(())),
            "a blank replica accepts any source"
        );
        for host in 0..2 {
            cluster.publish(host);
        }
        State {
            cluster,
            steps_left: self.steps,
        }
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        let Some(steps_left) = state.steps_left.checked_sub(1) else {
            return;
        };
        // Only a resync can destroy a write, so no other last step matters.
        let actions: &[Action] = if steps_left == 0 {
            &[Action::ResyncsItsPeer]
        } else {
            &ACTIONS
        };
        for (host, &action) in (0..2).flat_map(|host| actions.iter().map(move |action| (host, action))) {
            let mut cluster = state.cluster.clone();
            let outcome = cluster.step(self.rules, host, action);
            out.extend(outcome.map(|it| (Step(host, action), it.map(|()| State { cluster, steps_left }))));
        }
    }
}
