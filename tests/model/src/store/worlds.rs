//! The worlds to explore.

use ostrakon_core::store::rules::{Rule, Rules, TURNS};

use super::Violation;

/// What a leader can still do when its successor is elected. It may also die.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predecessor {
    /// Nothing. Its outstanding writes may still land.
    Dead,
    /// It issues no more writes. But it sees its outstanding writes complete, looks, and answers.
    Thawed,
    /// Everything, if it has read the old log before the election.
    Unfenced,
    /// Everything, if it has taken its final number before the election.
    UnfencedFromRoots,
    /// Everything, whenever the election happens.
    UnfencedFromStart,
}

/// A world and its limits.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The rules in force.
    pub rules: Rules,
    /// Leaders, one after the other.
    pub leaders: u8,
    /// This many leaders after the first one write no more than their marker.
    pub fleeting: u8,
    /// Requests that change something: up to 5.
    pub requests: u8,
    /// Checkpoints, besides the first root of each generation.
    pub checkpoints: u8,
    /// Blocks in each ring: 2 or 3.
    pub ring: u8,
    /// Blocks that land late, whole or torn. Any number may be lost.
    pub late: u8,
    /// See [`Predecessor`].
    pub predecessor: Predecessor,
    /// Pages and maps stay in a volatile cache until their writer flushes.
    pub cache: bool,
    /// A durable write that never completed may be read, and be lost afterwards. A2 excludes this.
    pub caches_durable_writes: bool,
    /// A torn write spoils its block even if the bytes are the same. A1 excludes this.
    pub tears_equal_bytes: bool,
    /// A recovery may take a log that is still growing for a damaged one.
    pub may_get_stuck: bool,
    /// A generation is quiet when a marker is durable whose number is higher by this much.
    pub quiet_after: u8,
}

const fn world(leaders: u8, requests: u8, checkpoints: u8, late: u8) -> Config {
    Config {
        rules: Rules::ALL,
        leaders,
        fleeting: 0,
        requests,
        checkpoints,
        ring: 2,
        late,
        predecessor: Predecessor::Dead,
        cache: false,
        caches_durable_writes: false,
        tears_equal_bytes: false,
        may_get_stuck: false,
        quiet_after: TURNS as u8,
    }
}

impl Config {
    const fn cached(mut self) -> Self {
        self.cache = true;
        self
    }

    const fn caching_all(mut self) -> Self {
        self.caches_durable_writes = true;
        self
    }

    const fn long_ring(mut self) -> Self {
        self.ring = 3;
        self
    }

    const fn with_fleeting(mut self, leaders: u8) -> Self {
        self.fleeting = leaders;
        self
    }

    const fn thawed(mut self) -> Self {
        self.predecessor = Predecessor::Thawed;
        self
    }

    const fn unfenced(mut self) -> Self {
        (self.predecessor, self.may_get_stuck) = (Predecessor::Unfenced, true);
        self
    }
}

/// Safe worlds that take a moment.
pub const SMALL: &[(&str, Config)] = &[
    ("small, thawed, cache", world(2, 3, 1, 2).thawed().cached()),
    ("small, unfenced", world(2, 2, 2, 1).unfenced()),
    ("small, the turns wrap", world(4, 1, 0, 1)),
];

/// Safe worlds that take about a minute together.
pub const LARGE: &[(&str, Config)] = &[
    ("the ring wraps", world(2, 4, 2, 2).thawed().cached().long_ring()),
    ("thawed, cache", world(3, 2, 1, 2).thawed().cached()),
    ("unfenced, the ring wraps", world(2, 4, 3, 1).unfenced()),
    ("unfenced, three leaders", world(3, 2, 2, 1).unfenced()),
    ("unfenced, the turns wrap", world(5, 1, 1, 0).unfenced()),
    (
        "unfenced, the turns wrap, late writes",
        world(5, 1, 0, 1).unfenced(),
    ),
    ("the turns wrap", world(5, 1, 0, 1).thawed()),
    ("the turns wrap, checkpoints", world(5, 1, 1, 2).with_fleeting(2)),
];

/// A world that is safe with all rules and not without this one, and what happens then.
pub const fn needing(rule: Rule) -> (Config, Violation) {
    match rule {
        Rule::OwnTurn => (world(2, 1, 0, 0), Violation::Lost),
        Rule::KeepZones => (world(2, 1, 2, 1), Violation::NoPage),
        Rule::SkipTurn => (world(5, 1, 0, 0).with_fleeting(3), Violation::Lost),
        Rule::ServeAfterRoot => (world(1, 1, 0, 0), Violation::Lost),
        Rule::GenerationFirst => (world(2, 2, 1, 1), Violation::Lost),
        Rule::LogGeneration => (world(5, 3, 0, 1).with_fleeting(2), Violation::Mixture),
        Rule::LogNumber => (world(2, 4, 1, 1), Violation::Gap),
        Rule::RootAfterPages => (world(2, 0, 0, 0).cached(), Violation::NoMap),
        Rule::RootAfterLog => (world(1, 1, 1, 0), Violation::LogEndsEarly),
        Rule::TwoSlots => (world(1, 1, 1, 0), Violation::NoMap),
        Rule::SettleAfterLook => (world(2, 2, 2, 0).unfenced(), Violation::NoMap),
        Rule::AnswerDurable => (world(1, 1, 0, 0), Violation::Lost),
        Rule::LookForSuccessor => (world(2, 1, 0, 1).thawed(), Violation::Lost),
        Rule::KeepResult => (world(1, 2, 0, 0), Violation::Twice),
    }
}

/// Worlds that break an assumption of the design. Each has this violation, although all rules hold.
pub const BEYOND: &[(&str, Config, Violation)] = &[
    (
        "a write lands after its turn has come again",
        Config {
            quiet_after: TURNS as u8 + 1,
            ..world(4, 0, 0, 1)
        },
        Violation::NoMap,
    ),
    (
        "a predecessor writes on while its log is copied",
        Config {
            may_get_stuck: false,
            ..world(2, 2, 0, 0).unfenced()
        },
        Violation::LogEndsEarly,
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
        Violation::NoMap,
    ),
    (
        "a marker is read from the cache, and lost before a predecessor thaws",
        world(3, 1, 0, 1).thawed().caching_all(),
        Violation::Stale,
    ),
];

/// A world, and the violation that a search must find there.
#[derive(Clone, Debug)]
pub struct Case {
    /// The name for `--world`.
    pub name: String,
    /// The world.
    pub config: Config,
    /// `None` if the world is safe.
    pub expected: Option<Violation>,
}

/// Each rule left out, each assumption broken, and the safe worlds.
pub fn cases() -> Vec<Case> {
    let without = Rule::ALL.map(|rule| {
        let ((config, violation), rules) = (needing(rule), Rules::without(rule));
        (
            format!("without {rule:?}"),
            Config { rules, ..config },
            Some(violation),
        )
    });
    let beyond =
        (BEYOND.iter()).map(|&(name, config, found)| (format!("beyond: {name}"), config, Some(found)));
    let safe = (SMALL.iter().chain(LARGE)).map(|&(name, config)| (format!("safe: {name}"), config, None));
    let all = without.into_iter().chain(beyond).chain(safe);
    all.map(|(name, config, expected)| Case {
        name,
        config,
        expected,
    })
    .collect()
}
