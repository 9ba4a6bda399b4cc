//! The worlds to explore.

use ostrakon_core::store::rules::{Rule, Rules, TURNS};

use super::config::world;
use super::search::search;
use super::{
    Config, Copies, Kind, Leases, Operator, Predecessor, Report, Resync, Sessions, Violation, copies,
    seat_worlds,
};

/// A world of any kind.
#[derive(Clone, Copy, Debug)]
pub enum World {
    /// The store's use of the device.
    Blocks(Config),
    /// One node and its sessions.
    Sessions(Sessions),
    /// One lease, and the clocks of two hosts.
    Leases(Leases),
    /// Two copies and a witness, below the store.
    Copies(Copies),
    /// The bitmaps and undo files of two replicas.
    Resync(Resync),
    /// The histories of two replicas, under promotions and restores.
    Operator(Operator),
}

impl World {
    /// Explores the world until it finds a violation, has seen all states, or has seen
    /// `states_max`.
    pub fn search(&self, states_max: usize) -> Report {
        match self {
            Self::Blocks(config) => search(config, states_max),
            Self::Sessions(config) => search(config, states_max),
            Self::Leases(config) => search(config, states_max),
            Self::Copies(config) => search(config, states_max),
            Self::Operator(config) => search(config, states_max),
            Self::Resync(config) => search(config, states_max),
        }
    }

    const fn without(mut self, rule: Rule) -> Self {
        if let Self::Blocks(Config { rules, .. })
        | Self::Sessions(Sessions { rules, .. })
        | Self::Leases(Leases { rules, .. }) = &mut self
        {
            *rules = Rules::without(rule);
        }
        self
    }
}

const fn sessions(leaders: u8, requests: u8) -> World {
    let rules = Rules::ALL;
    World::Sessions(Sessions {
        rules,
        leaders,
        requests,
    })
}

const fn leases(leaders: u8, ticks: u8) -> World {
    let rules = Rules::ALL;
    World::Leases(Leases {
        rules,
        leaders,
        ticks,
    })
}

/// Safe worlds that are quick to explore.
const SMALL: &[(&str, Config)] = &[
    ("small, thawed, cache", world(2, 3, 1, 2).resumed().cached()),
    ("small, unfenced", world(2, 2, 2, 1).unfenced()),
    ("small, the turns wrap", world(4, 1, 0, 1)),
    ("small, a damaged log block", world(2, 2, 1, 1).damaging(1)),
    ("small, a lost root", world(2, 3, 2, 0).losing_writes(1)),
    (
        "small, the only copy of a root is damaged",
        ONE_COPY.with_short_lived(2),
    ),
];

/// A root lands with one copy, which is damaged when the turn before it comes again.
const ONE_COPY: Config = world(5, 1, 0, 1)
    .splitting(&[Kind::Root])
    .damaging(1)
    .losing_roots();

/// Safe worlds that take minutes together.
const LARGE: &[(&str, Config)] = &[
    ("the ring wraps", world(2, 4, 2, 2).resumed().cached().long_ring()),
    ("thawed, cache", world(3, 2, 1, 2).resumed().cached()),
    ("unfenced, the ring wraps", world(2, 4, 3, 1).unfenced()),
    ("unfenced, three leaders", world(3, 2, 2, 1).unfenced()),
    ("unfenced, the turns wrap", world(5, 1, 1, 0).unfenced()),
    (
        "unfenced, the turns wrap, late writes",
        world(5, 1, 0, 1).unfenced(),
    ),
    ("the turns wrap", world(5, 1, 0, 1).resumed()),
    (
        "the turns wrap, checkpoints",
        world(5, 1, 1, 2).with_short_lived(2),
    ),
    (
        "a damaged log block, the ring wraps",
        world(2, 3, 1, 2).resumed().damaging(1),
    ),
    (
        "a damaged log block, three leaders",
        world(3, 2, 1, 1).resumed().damaging(1),
    ),
    (
        "a damaged log block, unfenced",
        world(2, 3, 2, 1).unfenced().damaging(1),
    ),
    (
        "a damaged log block, the turns wrap",
        world(5, 1, 0, 1).with_short_lived(1).damaging(1),
    ),
    (
        "a damaged root",
        world(3, 2, 2, 0).resumed().splitting(&[Kind::Root]).damaging(1),
    ),
    ("two growths, thawed", world(3, 1, 0, 1).resumed().growing(2)),
    ("two growths, the turns wrap", world(5, 0, 0, 1).growing(2)),
    ("two lost roots", world(3, 3, 2, 0).resumed().losing_writes(2)),
    (
        "the copies of a root land apart",
        world(3, 1, 1, 2).resumed().splitting(&[Kind::Root]),
    ),
];

/// A world that is safe only with this rule, and the violation expected without it.
pub const fn world_needing(rule: Rule) -> (World, Violation) {
    let (config, violation) = match rule {
        Rule::OwnTurn => (world(2, 1, 0, 0), Violation::Lost),
        Rule::KeepZones => (world(2, 1, 2, 1), Violation::NoPage),
        Rule::SkipTurn => (world(5, 1, 0, 0).with_short_lived(3), Violation::Lost),
        Rule::ServeAfterRoot => (world(1, 1, 0, 0), Violation::Lost),
        Rule::GenerationFirst => (world(2, 2, 1, 1), Violation::Lost),
        Rule::LogGeneration => (world(5, 3, 0, 1).with_short_lived(2), Violation::MixedHistories),
        Rule::LogNumber => (world(2, 4, 1, 1), Violation::Gap),
        Rule::RootAfterPages => (world(2, 0, 0, 0).cached(), Violation::NoMap),
        Rule::RootAfterLog => (world(1, 1, 1, 0), Violation::LogEndsEarly),
        Rule::TwoSlots => (world(1, 1, 1, 0), Violation::NoMap),
        Rule::SettleAfterLook => (world(2, 2, 2, 0).unfenced(), Violation::FalseCorruption),
        Rule::AnswerDurable => (world(1, 1, 0, 0), Violation::Lost),
        Rule::LookForSuccessor => (world(2, 1, 0, 1).resumed(), Violation::Lost),
        Rule::KeepResult => (world(1, 2, 0, 0), Violation::AppliedTwice),
        Rule::EitherLogCopy | Rule::BothLogCopies => (world(1, 1, 0, 0).damaging(1), Violation::Lost),
        Rule::DoubtDamage => (world(2, 2, 2, 0).resumed(), Violation::FalseCorruption),
        Rule::ReadLogAgain => (world(2, 2, 0, 0).unfenced(), Violation::FalseCorruption),
        Rule::RootDecidesLayout => (world(1, 0, 0, 0).growing(1), Violation::NoMap),
        Rule::CommitEmptyLog => (world(1, 1, 0, 0).growing(1), Violation::Lost),
        Rule::LogShowsRoot => (world(1, 1, 0, 0).losing_writes(1), Violation::Lost),
        Rule::CheckSession | Rule::NumberSessions | Rule::FirstSessionNumber | Rule::EndCallsWithSession => {
            return (sessions(2, 2), Violation::AppliedTwice);
        }
        Rule::RecordRenewal | Rule::ClockFromLog => return (leases(2, 3), Violation::LeaseEndsEarly),
        Rule::NoTerm => return (leases(2, 3), Violation::LeaseEndsLate),
        _ => seat_worlds::world_needing(rule),
    };
    (World::Blocks(config), violation)
}

/// Worlds that break an assumption of the design. Each has this violation, although all rules hold.
const BROKEN_ASSUMPTIONS: &[(&str, Config, Violation)] = &[
    (
        "a write lands after its turn has come again",
        Config {
            quiet_after: TURNS as u8 + 1,
            ..world(4, 0, 0, 1)
        },
        Violation::NoMap,
    ),
    (
        "both copies of a log block are damaged",
        world(1, 1, 0, 0).damaging(2),
        Violation::Lost,
    ),
    (
        "a root lands with one copy, which is damaged later",
        world(2, 0, 0, 1).splitting(&[Kind::Root]).damaging(1),
        Violation::NoRoot,
    ),
    (
        "a first root is lost, and a late write extends the log before it",
        world(2, 2, 0, 1).losing_writes(1),
        Violation::Lost,
    ),
    (
        "a predecessor is not fenced before it has read the old log",
        Config {
            predecessor: Predecessor::UnfencedFromRoots,
            ..world(5, 1, 0, 0).unfenced()
        },
        Violation::Lost,
    ),
    (
        "a predecessor is not fenced before it has its number",
        Config {
            predecessor: Predecessor::UnfencedFromStart,
            ..world(2, 1, 0, 0).unfenced()
        },
        Violation::NoMap,
    ),
    (
        "a late marker spoils an equal one",
        Config {
            tears_equal_bytes: true,
            ..world(3, 0, 0, 2)
        },
        Violation::NoMap,
    ),
    (
        "a root is read from the cache, and then lost",
        world(4, 1, 0, 1).caching_all(),
        Violation::NoRoot,
    ),
    (
        "a marker is read from the cache, and lost before a predecessor thaws",
        world(3, 1, 0, 1).resumed().caching_all().losing_roots(),
        Violation::Stale,
    ),
];

/// A world, and the violation that a search must find there.
#[derive(Clone, Debug)]
pub struct Case {
    /// The name for `--world`.
    pub name: String,
    /// The world.
    pub world: World,
    /// `None` if the world is safe.
    pub expected: Option<Violation>,
}

/// All rules that the model can leave out.
pub fn rules() -> impl Iterator<Item = Rule> {
    Rule::ALL
        .into_iter()
        .chain(Rule::BUILT_IN)
        .chain(Rule::OF_LOST_WRITES)
        .chain(Rule::OF_SEATS)
        .chain(Rule::OF_GROWTH)
}

/// Each rule disabled, each assumption broken, and the safe worlds.
pub fn cases() -> Vec<Case> {
    let case = |name: String, world: World, expected: Option<Violation>| Case {
        name,
        world,
        expected,
    };
    let without = rules().map(|rule| {
        let (world, violation) = world_needing(rule);
        case(format!("without {rule:?}"), world.without(rule), Some(violation))
    });
    let beyond = (BROKEN_ASSUMPTIONS.iter().chain(seat_worlds::BROKEN_ASSUMPTIONS))
        .map(|&(name, config, found)| case(format!("beyond: {name}"), World::Blocks(config), Some(found)));
    let blocks = ([SMALL, LARGE, seat_worlds::SMALL, seat_worlds::LARGE]
        .into_iter()
        .flatten())
    .map(|&(name, config)| (name, World::Blocks(config)));
    let safe = (blocks.chain([("sessions", sessions(3, 4)), ("leases", leases(3, 4))]))
        .map(|(name, world)| case(format!("safe: {name}"), world, None));
    let shared = seat_worlds::SHARED.iter().map(|&(rule, config, found)| {
        case(
            format!("without {rule:?}, with seats"),
            World::Blocks(config).without(rule),
            Some(found),
        )
    });
    let fenced = World::Blocks(ONE_COPY.with_short_lived(2)).without(Rule::SpareFallback);
    let fenced = case(
        "without SpareFallback, with a fence".to_owned(),
        fenced,
        Some(Violation::Lost),
    );
    without
        .chain([fenced])
        .chain(shared)
        .chain(beyond)
        .chain(safe)
        .chain(copies::cases())
        .collect()
}
