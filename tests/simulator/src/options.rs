//! The options of a random run. The seed determines all of them, so that each run is extreme in a different
//! way.

mod extras;
mod show;

use ostrakon_core::bounds::ROUND_TRIP_MAX;
use ostrakon_core::format::Kind;
use ostrakon_core::format::VolumeFormat;

use super::agent::AgentProfile;
use super::clock::Time;
use super::dice::Dice;
use super::durable::DurableProfile;
use super::host_fault::HostFault;
use super::machine::Rules;
use super::program::ProgramProfile;
use super::quorum_first::QuorumFirst;
use super::seats::OverdueProfile;
use super::stability::Detection;
use super::store::StoreProfile;

/// A range of times in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span(pub Time, pub Time);

impl Span {
    /// Draws a time from this range.
    pub fn draw(self, dice: &mut Dice) -> Time {
        dice.between(self.0, self.1)
    }
}

/// Behaviour of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskProfile {
    /// Duration of a normal request.
    pub latency: Span,
    /// Share of requests that stall, in parts per million, like all shares below.
    pub stall_ppm: u32,
    /// Duration of a stall.
    pub stall: Span,
    /// Share of requests that fail.
    pub error_ppm: u32,
    /// Share of superblock writes that fail. In a quarter of these cases the host is then told to leave.
    pub super_error_ppm: u32,
    /// A kind of block, and how many more writes of this kind succeed. The block of the next one *wears out*:
    /// it becomes unwritable.
    pub wears_out: Option<(Kind, u32)>,
    /// Share of writes and reads that are split into pieces.
    pub split_ppm: u32,
    /// Share of acknowledged region writes that never land.
    pub lost_ppm: u32,
    /// Share of region writes that land in another block of the region.
    pub misdirected_ppm: u32,
    /// Share of failing region writes that are torn.
    pub torn_error_ppm: u32,
    /// Whether a torn write leaves garbage in a sector. A1 excludes this, but a few scenarios use it.
    pub corrupts_sectors: bool,
}

impl DiskProfile {
    /// A disk without faults.
    pub const fn healthy(latency: Span) -> Self {
        Self {
            latency,
            stall_ppm: 0,
            stall: Span(0, 0),
            error_ppm: 0,
            super_error_ppm: 0,
            wears_out: None,
            split_ppm: 200_000,
            lost_ppm: 0,
            misdirected_ppm: 0,
            torn_error_ppm: 0,
            corrupts_sectors: false,
        }
    }
}

/// Behaviour of the network while no link is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetProfile {
    /// Delay in one direction.
    pub delay: Span,
    /// Share of messages that arrive in pieces.
    pub split_ppm: u32,
    /// Share of dead processes whose machine does not tell the voters.
    pub unproven_ppm: u32,
}

/// The effect of a confirmed fence on its victim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FenceKind {
    /// The process is killed.
    KillProcess,
    /// The machine is powered off, whatever its current boot is.
    PowerOff,
    /// The process is cut off from the disk, but keeps running.
    CutDisk,
}

/// Behaviour of the fence service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FenceProfile {
    /// Effect of a fence.
    pub kind: FenceKind,
    /// Time until the fence acts.
    pub delay: Span,
    /// Time from the effect to the report.
    pub report: Span,
    /// Share of requests that are refused.
    pub refuse_ppm: u32,
    /// Share of requests that succeed, but report a failure.
    pub false_failure_ppm: u32,
    /// Share of requests without a response before the timeout. They may succeed or not.
    pub hang_ppm: u32,
    /// Share of a victim's writes in flight that land within W, although its fence was confirmed.
    pub late_ppm: u32,
}

impl FenceProfile {
    /// A fence that always succeeds and reports it.
    pub const fn reliable(kind: FenceKind, delay: Span) -> Self {
        Self {
            kind,
            delay,
            report: Span(0, 1_000),
            refuse_ppm: 0,
            false_failure_ppm: 0,
            hang_ppm: 0,
            late_ppm: 0,
        }
    }
}

/// How leaders are stopped from writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Silence {
    /// Every host can fence, and no host has a lease.
    Fence,
    /// No host can fence, and every host has a lease of this many milliseconds.
    Lease(u64),
    /// Every host has a lease, and every second one can fence.
    Both(u64),
    /// Not at all: the volume has seats.
    Seats(OverdueProfile),
}

impl Silence {
    /// Whether any host has a lease.
    pub const fn has_lease(self) -> bool {
        matches!(self, Self::Lease(_) | Self::Both(_))
    }
}

/// Random faults and repairs, in the order of [`Chaos::weights`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "the names are the verbs of `World`")]
pub enum FaultKind {
    Crash,
    CrashLeader,
    CrashInWrite,
    PowerOff,
    Restart,
    Pause,
    PauseLeader,
    FreezeInWrite,
    Resume,
    Isolate,
    IsolateLeader,
    CutLink,
    Heal,
    ResetConnection,
    LoseDisk,
    FindDisk,
    RotRegion,
    RotSuper,
    RotTable,
    BadMedium,
    JumpClock,
    Stranger,
    Flood,
    Unmount,
    Force,
    Request,
    Impostor,
    LoseRegion,
    RefuseWrites,
}

impl FaultKind {
    /// All of them, in the order of [`Chaos::weights`].
    pub const ALL: [Self; 29] = [
        Self::Crash,
        Self::CrashLeader,
        Self::CrashInWrite,
        Self::PowerOff,
        Self::Restart,
        Self::Pause,
        Self::PauseLeader,
        Self::FreezeInWrite,
        Self::Resume,
        Self::Isolate,
        Self::IsolateLeader,
        Self::CutLink,
        Self::Heal,
        Self::ResetConnection,
        Self::LoseDisk,
        Self::FindDisk,
        Self::RotRegion,
        Self::RotSuper,
        Self::RotTable,
        Self::BadMedium,
        Self::JumpClock,
        Self::Stranger,
        Self::Flood,
        Self::Unmount,
        Self::Force,
        Self::Request,
        Self::Impostor,
        Self::LoseRegion,
        Self::RefuseWrites,
    ];

    /// The number of those for which every run draws a weight. The later ones occur only in some
    /// runs, one at a time: see [`Options::draw_extras`].
    const USUAL: usize = 26;
}

impl FaultKind {
    /// Whether this may end a leader before it serves, so that its entry stays in the log.
    pub const fn kills(self) -> bool {
        matches!(
            self,
            Self::Crash | Self::CrashLeader | Self::CrashInWrite | Self::PowerOff | Self::Force
        )
    }
}

/// How often random faults happen, and which ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chaos {
    /// Time between two faults.
    pub every: Span,
    /// Relative probability of each fault.
    pub weights: [u32; FaultKind::ALL.len()],
}

/// Faults stop after this many events. On a fast disk there would be too many: a tenth of the runs
/// took a third of the time.
pub(super) const CHAOS_EVENTS: u64 = 15_000;

/// Whether a run has a condition.
type Applies = fn(&Options) -> bool;

/// All options of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The rules that the nodes follow.
    pub rules: Rules,
    /// Number of voters. They are the first hosts.
    pub voters: usize,
    /// Number of plain clients.
    pub clients: usize,
    /// Votes that elect a leader. The number may be a bad choice.
    pub quorum_count: u16,
    /// Decides P, and the sizes of the region and the seal.
    pub format: VolumeFormat,
    /// Largest number of clients on the volume.
    pub clients_max: u32,
    /// W, which is also the time limit of each request.
    pub write_time_max_ms: u64,
    /// Largest number of blocks in a request.
    pub transfer_blocks: u32,
    /// A peer that is silent for this long is disconnected.
    pub silence_max_ms: u64,
    /// The settings of each voter, if they differ. A random run then also has wrong peer signals.
    pub detections: Vec<Detection>,
    /// A known client that does not return within this time is evicted.
    pub recovery_ms: u64,
    /// An unmount that waits longer than this for a quorum leaves its record behind. `None` to wait forever.
    pub unmount_time_max_ms: Option<u64>,
    /// Timeout of a fence.
    pub fence_time_max_ms: u64,
    /// How leaders are stopped from writing.
    pub silence: Silence,
    /// The disk.
    pub disk: DiskProfile,
    /// The network.
    pub net: NetProfile,
    /// The fence service.
    pub fence: FenceProfile,
    /// The agents, if the hosts fence as on Linux. Otherwise a request acts whatever its node does.
    pub agents: Option<AgentProfile>,
    /// Largest error of the clocks' rates.
    pub drift_ppm_max: u64,
    /// A host whose address nobody can reach.
    pub unreachable: Option<usize>,
    /// All hosts start within this time.
    pub start_within_ms: u64,
    /// A dead host is restarted after such a time. `None` if only random repairs restart it.
    pub restart_after: Option<Span>,
    /// The random faults.
    pub chaos: Chaos,
    /// How long the random faults continue.
    pub chaos_ms: u64,
    /// Part of that time that was added for several failovers.
    pub longer_ms: u64,
    /// Faults stop after this many events, even if time is left.
    pub chaos_events: u64,
    /// How faults stop for one quorum first, if they do.
    pub quorum_first: Option<QuorumFirst>,
    /// Behaviour of the programs that run while a node leads.
    pub program: ProgramProfile,
    /// Pairs of hosts that stay cut off from each other when all other faults have stopped. The
    /// first one of each is a voter.
    pub partitioned: Vec<(usize, usize)>,
    /// A voter with a persistent fault, from the beginning to the end.
    pub degraded: Option<(usize, HostFault)>,
    /// Whether a process has one disk buffer, so that each request waits for the one before.
    pub one_buffer: bool,
    /// How the store is used, if the volume has one.
    pub store: Option<StoreProfile>,
    /// How the allocator is used, if the voters run one.
    pub durable: Option<DurableProfile>,
}

impl Options {
    /// Draws all options. Most runs are small and short, so that there can be many. A few hosts are
    /// enough for most errors. Some runs are as large and long as the design allows.
    pub fn draw(dice: &mut Dice) -> Self {
        let voters = match dice.below(80) {
            0..=3 => 1,
            4..=31 => 2,
            32..=69 => 3,
            70..=78 => dice.between(4, 6) as usize,
            _ => dice.between(7, 16) as usize,
        };
        let clients = match dice.below(400) {
            0..=219 => 0,
            220..=379 => dice.between(1, 4) as usize,
            380..=396 => dice.between(5, 12) as usize,
            397..=398 => dice.between(20, 80) as usize,
            _ => dice.between(100, 300) as usize,
        };
        let chaos_ms = match dice.below(12) {
            0 => dice.scattered(8_000, 40_000),
            _ => dice.scattered(500, 8_000),
        };
        let majority = voters as u64 / 2 + 1;
        let quorum_count = match dice.below(10) {
            0..=5 => majority,
            6..=7 => 1,
            8 => dice.between(1, voters as u64),
            _ => dice.between(1, voters as u64 + 1),
        } as u16;
        let write_time_max_ms = dice.scattered(400, 6_000);
        let disk = draw_disk(dice, write_time_max_ms * 1_000);
        let transfer_blocks = dice.pick(&[64, 64, 128, 16, 8, 1]).unwrap_or(64);
        // A lease must be longer than a few reads of the region. No leader could keep a shorter one.
        let look_ms = disk.latency.1 * (64 / u64::from(transfer_blocks) + 4) / 1_000;
        let lease_ms = dice.scattered(400, 8_000) + 8 * look_ms;
        let silence = match dice.below(10) {
            0..=6 => Silence::Fence,
            7..=8 => Silence::Lease(lease_ms),
            _ => Silence::Both(lease_ms),
        };
        Self {
            rules: Rules::Ours,
            voters,
            clients,
            quorum_count,
            format: VolumeFormat::Original,
            clients_max: (voters + clients) as u32 + dice.between(40, 160) as u32,
            write_time_max_ms,
            transfer_blocks,
            silence_max_ms: dice.between(1_000, 5_000),
            detections: Vec::new(),
            recovery_ms: dice.between(4_000, 12_000),
            unmount_time_max_ms: None,
            fence_time_max_ms: dice.between(2_000, 20_000),
            silence,
            disk,
            net: draw_net(dice),
            fence: draw_fence(dice),
            agents: None,
            drift_ppm_max: dice.pick(&[0, 50, 450]).unwrap_or(0),
            unreachable: (voters > 1 && dice.one_in(20)).then(|| dice.below(voters as u64) as usize),
            start_within_ms: dice.scattered(1, 3_000),
            restart_after: dice
                .one_in(2)
                .then(|| Span(dice.between(1_000, 100_000), dice.between(100_000, 5_000_000))),
            chaos: draw_chaos(dice),
            // Long enough for a lease to end, and for others to wait for it.
            chaos_ms: chaos_ms
                + match silence {
                    Silence::Fence | Silence::Seats(_) => 0,
                    Silence::Lease(ms) | Silence::Both(ms) => 2 * (ms + write_time_max_ms),
                },
            longer_ms: 0,
            chaos_events: CHAOS_EVENTS,
            quorum_first: None,
            program: ProgramProfile::PROMPT,
            partitioned: Vec::new(),
            degraded: None,
            one_buffer: false,
            store: None,
            durable: None,
        }
    }

    /// The persistent faults of one voter, and the names of these conditions.
    pub(super) const DEGRADED: [(HostFault, &'static str); 5] = [
        (HostFault::PortTaken, "a port is taken"),
        (HostFault::CannotFence, "a host cannot fence"),
        (HostFault::ReadOnly, "a host cannot write"),
        (HostFault::SlowDisk, "a host has a slow disk"),
        (HostFault::SmallMemory, "a host has no memory"),
    ];

    /// The name of the condition that a block is unwritable until the end of the faults.
    pub(super) const BAD_BLOCK: &'static str = "a block takes no write";

    /// The other conditions, by name.
    const CONDITIONS: [(&'static str, Applies); 14] = [
        ("all", |_| true),
        ("writes outlive fences", |run| run.fence.late_ppm > 0),
        ("fence agents", |run| run.agents.is_some()),
        ("the region is lost", |run| run.faults(FaultKind::LoseRegion)),
        (Self::BAD_BLOCK, |run| run.faults(FaultKind::RefuseWrites)),
        ("a block wears out", |run| run.disk.wears_out.is_some()),
        ("hosts are far apart", |run| {
            run.net.delay.1 >= ROUND_TRIP_MAX.0 / 20
        }),
        ("7 voters or more", |run| run.voters > 6),
        ("the client table is full", |run| {
            run.clients_max as usize == run.hosts()
        }),
        ("links stay cut", |run| !run.partitioned.is_empty()),
        ("a core first", |run| run.quorum_first.is_some()),
        ("mixed settings", |run| !run.detections.is_empty()),
        ("a volume for a pair", |run| run.format == VolumeFormat::Pair),
        ("leases", |run| run.silence.has_lease()),
    ];

    const fn faults(&self, fault_kind: FaultKind) -> bool {
        self.chaos.weights[fault_kind as usize] > 0
    }

    /// The names of all conditions.
    pub fn condition_names() -> impl Iterator<Item = &'static str> {
        let degraded = Self::DEGRADED.map(|(_, name)| name);
        Self::CONDITIONS.map(|(name, _)| name).into_iter().chain(degraded)
    }

    /// The rare conditions of this run. Runs with each of them are counted separately.
    pub fn conditions(&self) -> impl Iterator<Item = &'static str> {
        let others = Self::CONDITIONS.into_iter().filter(|(_, applies)| applies(self));
        let has_fault = |what| self.degraded.is_some_and(|(_, has_fault)| has_fault == what);
        let degraded = Self::DEGRADED
            .into_iter()
            .filter(move |&(what, _)| has_fault(what));
        others.map(|(name, _)| name).chain(degraded.map(|(_, name)| name))
    }

    /// Duration of a normal failover: the loss of the leader is noticed, the leader is silenced,
    /// and another one serves.
    fn failover_ms(&self) -> u64 {
        let lease = match self.silence {
            Silence::Fence | Silence::Seats(_) => 0,
            Silence::Lease(ms) | Silence::Both(ms) => ms,
        };
        self.silence_max_ms + 2 * self.write_time_max_ms + self.fence.delay.1 / 1_000 + lease
    }

    /// Number of hosts.
    pub const fn hosts(&self) -> usize {
        self.voters + self.clients
    }
}

fn draw_disk(dice: &mut Dice, write_time_max: Time) -> DiskProfile {
    let fast = dice.scattered(20, 4_000);
    let slow = (fast * dice.between(1, 10))
        .min(40_000)
        .min(write_time_max / 10)
        .max(fast);
    let sometimes = |dice: &mut Dice, most: u64| {
        if dice.one_in(2) {
            0
        } else {
            dice.scattered(10, most) as u32
        }
    };
    DiskProfile {
        latency: Span(fast, slow),
        stall_ppm: sometimes(dice, 20_000),
        stall: Span(slow, dice.scattered(10_000, 2 * write_time_max).max(slow)),
        error_ppm: sometimes(dice, 5_000),
        super_error_ppm: 0,
        wears_out: None,
        split_ppm: dice.scattered(1_000, 700_000) as u32,
        lost_ppm: sometimes(dice, 10_000),
        misdirected_ppm: sometimes(dice, 10_000),
        torn_error_ppm: sometimes(dice, 10_000),
        corrupts_sectors: false,
    }
}

fn draw_net(dice: &mut Dice) -> NetProfile {
    let fast = dice.scattered(20, 5_000);
    NetProfile {
        delay: Span(fast, fast * dice.between(1, 20)),
        split_ppm: dice.between(0, 600_000) as u32,
        unproven_ppm: 0,
    }
}

fn draw_fence(dice: &mut Dice) -> FenceProfile {
    let fast = dice.scattered(1_000, 3_000_000);
    let sometimes = |dice: &mut Dice| {
        if dice.one_in(2) {
            0
        } else {
            dice.between(0, 400_000) as u32
        }
    };
    FenceProfile {
        kind: dice
            .pick(&[FenceKind::KillProcess, FenceKind::PowerOff, FenceKind::CutDisk])
            .unwrap_or(FenceKind::KillProcess),
        delay: Span(fast / 2, fast),
        report: Span(0, dice.scattered(100, 1_000_000)),
        refuse_ppm: sometimes(dice),
        false_failure_ppm: sometimes(dice),
        hang_ppm: sometimes(dice),
        late_ppm: 0,
    }
}

fn draw_chaos(dice: &mut Dice) -> Chaos {
    let fast = dice.scattered(20_000, 2_000_000);
    let mut weights = [0; FaultKind::ALL.len()];
    for (weight, fault_kind) in weights.iter_mut().zip(FaultKind::ALL).take(FaultKind::USUAL) {
        *weight = match fault_kind {
            // Repairs must be frequent enough, or everything would soon be broken.
            FaultKind::Restart | FaultKind::Resume | FaultKind::Heal | FaultKind::FindDisk => {
                dice.between(20, 100) as u32
            }
            // These end processes permanently, so they must be rare.
            FaultKind::Unmount | FaultKind::Force => dice.between(0, 15) as u32,
            _ if dice.one_in(2) => 0,
            _ => dice.scattered(1, 60) as u32,
        };
    }
    Chaos {
        every: Span(fast / 4, fast),
        weights,
    }
}
