//! The worlds to explore with all rules, and for each rule a world that shows why it is needed.

use crate::config::Config;

/// A disabled or altered rule, and its result in the design's reference model.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Name of the rule. If core can leave it out, core and the simulator use the same name.
    pub name: &'static str,
    /// The world.
    pub config: Config,
    /// Counterexample length in the reference model, whose steps have a different granularity.
    pub reference_steps: &'static str,
}

const TWO_BLOCKS: Config = Config {
    blocks: 2,
    ..Config::BASE
};

const SUPERBLOCK_ONLY: Config = Config {
    name: "super alone",
    blocks: 0,
    ballots: 3,
    copies: 2,
    torn_updates: 1,
    ..Config::BASE
};

const LEASE: Config = Config {
    name: "lease",
    lease: true,
    ..TWO_BLOCKS
};

const CONFIRMED: Config = Config {
    name: "two blocks, three ballots, the log names confirmed fences",
    ballots: 3,
    confirmed: true,
    watch_seals: true,
    ..TWO_BLOCKS
};

/// One write to the superblock lands after the fence of its process was confirmed.
const OUTLIVES: Config = Config {
    name: "two copies of the superblock, a write lands after the fence, calm",
    copies: 2,
    outlives_fence: true,
    calm: true,
    ..TWO_BLOCKS
};

/// The same, and the log names confirmed fences. A candidate with a confirmed fence may give up,
/// and a lower ballot may be left.
const OUTLIVES_MARKED: Config = Config {
    name: "super alone, three processes, the log names confirmed fences, a write lands after the fence, calm",
    processes: 3,
    blocks: 0,
    ballots: 3,
    confirmed: true,
    ..OUTLIVES
};

const PURGES: Config = Config {
    name: "two copies of the superblock, fenced ballots leave the log, a write lands after the fence, calm",
    confirmed: true,
    fences_first: true,
    purges: true,
    ..OUTLIVES
};

/// Two candidates that do not see each other are enough to overflow this log.
const OVERFLOW: Config = Config {
    name: "two blocks, a log of one entry overflows",
    ballots: 2,
    fences_first: true,
    purges: true,
    log_limit: Some(1),
    ..CONFIRMED
};

const LOST_REGION: Config = Config {
    name: "two blocks, the region is lost under a leader",
    loses_region: true,
    region_only: true,
    ..TWO_BLOCKS
};

const PROBES: Config = Config {
    name: "probes, two blocks, reads overlap writes",
    probes: true,
    overlap: true,
    watch_seals: true,
    ..TWO_BLOCKS
};

const PROBES_CALM: Config = Config {
    blocks: 3,
    seal: 3,
    overlap: false,
    calm: true,
    ..PROBES
};

/// Largest number of states of the only quick world that is not explored to the end.
pub const QUICK_STATES_MAX: u64 = 10_000_000;

/// Worlds that are explored with all rules by `--quick`. None has a violation. All but the last are
/// explored to the end.
pub const QUICK: &[Config] = &[
    Config {
        name: "two blocks",
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, ballots of one term",
        one_term: true,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, reads overlap writes",
        overlap: true,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, a failing update of the superblock",
        failing_updates: 1,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, leaders go on writing",
        keeps_writing: true,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, who seals may read only the region",
        region_only: true,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, two copies of the superblock",
        copies: 2,
        calm: true,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    CONFIRMED,
    Config {
        name: "two blocks, the log names confirmed fences, others are fenced before the seal",
        ballots: 2,
        fences_first: true,
        ..CONFIRMED
    },
    OUTLIVES,
    OUTLIVES_MARKED,
    PURGES,
    Config {
        name: "two blocks, fenced ballots leave the log",
        ballots: 2,
        fences_first: true,
        purges: true,
        ..CONFIRMED
    },
    OVERFLOW,
    LOST_REGION,
    LEASE,
    SUPERBLOCK_ONLY,
    Config {
        name: "three blocks, calm, a torn write",
        blocks: 3,
        seal: 3,
        torn: 1,
        watch_seals: true,
        calm: true,
        ..Config::BASE
    },
    Config {
        name: "three blocks, calm, a block left out",
        blocks: 3,
        seal: 3,
        left_out: 1,
        watch_seals: true,
        calm: true,
        ..Config::BASE
    },
    PROBES,
    Config {
        name: "boards: probes, two blocks, retried writes",
        retries: true,
        ..PROBES
    },
    Config {
        name: "probes, two blocks, fenced ballots leave the log",
        overlap: false,
        confirmed: true,
        fences_first: true,
        purges: true,
        ..PROBES
    },
    Config {
        name: "probes, lease",
        probes: true,
        ..LEASE
    },
    Config {
        name: "probes, three blocks, calm, a torn write",
        torn: 1,
        ..PROBES_CALM
    },
    // Only three processes show why two collects are needed. The search goes as far as it needs to
    // find this.
    Config {
        name: "three processes, three blocks, calm, as far as a missing second collect is noticed",
        processes: 3,
        seal: 3,
        watch_seals: true,
        calm: true,
        states_max: QUICK_STATES_MAX,
        ..Config::BASE
    },
];

/// Larger worlds.
pub const FULL: &[Config] = &[
    Config {
        name: "two blocks, three ballots, a log of two entries overflows",
        ballots: 3,
        log_limit: Some(2),
        ..OVERFLOW
    },
    Config {
        name: "probes, three processes, three blocks, calm",
        processes: 3,
        ..PROBES_CALM
    },
    Config {
        name: "probes, three blocks, calm, a late write",
        late: 1,
        ..PROBES_CALM
    },
    Config {
        name: "probes, three blocks, calm, a block left out",
        left_out: 1,
        ..PROBES_CALM
    },
    Config {
        name: "probes, two blocks, three ballots",
        ballots: 3,
        overlap: false,
        ..PROBES
    },
    Config {
        name: "three blocks",
        watch_seals: true,
        ..Config::BASE
    },
    Config {
        name: "two blocks, three ballots",
        ballots: 3,
        watch_seals: true,
        ..TWO_BLOCKS
    },
    Config {
        name: "two blocks, three ballots, the log names confirmed fences, leaders go on writing",
        keeps_writing: true,
        ..CONFIRMED
    },
    Config {
        name: "two blocks, three ballots, the log names confirmed fences, others are fenced before the seal",
        fences_first: true,
        ..CONFIRMED
    },
    Config {
        name: "three blocks, calm, a late write",
        seal: 3,
        late: 1,
        watch_seals: true,
        calm: true,
        ..Config::BASE
    },
    Config {
        name: "super alone, a failing update",
        failing_updates: 1,
        ..SUPERBLOCK_ONLY
    },
    Config {
        name: "three processes, three blocks, calm",
        processes: 3,
        seal: 3,
        watch_seals: true,
        calm: true,
        ..Config::BASE
    },
];

const fn row(name: &'static str, reference_steps: &'static str, config: Config) -> Row {
    Row {
        name,
        config: Config { name, ..config },
        reference_steps,
    }
}

/// All rows of the table, each with the smallest known world that has a violation.
pub fn rows() -> Vec<Row> {
    let three_ballots = Config {
        ballots: 3,
        ..TWO_BLOCKS
    };
    let failing = Config {
        failing_updates: 1,
        ..TWO_BLOCKS
    };
    let seal_one = Config {
        blocks: 1,
        seal: 1,
        ..Config::BASE
    };
    let three = Config {
        processes: 3,
        calm: true,
        ..TWO_BLOCKS
    };
    vec![
        row("r4-n-one-too-small-for-two", "22", seal_one),
        row("r4-n-one-too-small-for-three", "41", three),
        row(
            "r4-second-collect",
            "51",
            Config {
                processes: 3,
                seal: 3,
                watch_seals: true,
                calm: true,
                ..Config::BASE
            }
            .without("second_collect"),
        ),
        row("r2-probe-target", "-", PROBES.without("probe_target")),
        row("r5-abort", "46", TWO_BLOCKS.without("abort")),
        row(
            "r5-abort-for-fenced",
            "-",
            OUTLIVES_MARKED.without("abort_for_fenced"),
        ),
        row("r7-silence-named", "-", LOST_REGION.without("silence_named")),
        row(
            "r8-ballot-before-number",
            "-",
            OUTLIVES.without("ballot_before_number"),
        ),
        row("r6-check-silent", "39", three_ballots.without("check_silent")),
        row("r8-read-again", "36", TWO_BLOCKS.without("read_again")),
        row(
            "r7-fence-stops-writes",
            "37",
            TWO_BLOCKS.without("fence_stops_writes"),
        ),
        row("r7-silence-all", "44", three_ballots.without("fence_all")),
        row("r7-fence-confirmed", "-", CONFIRMED.without("fence_confirmed")),
        row(
            "r10-invalid-is-not-empty",
            "64",
            Config {
                overlap: true,
                watch_seals: true,
                keeps_writing: true,
                ..TWO_BLOCKS
            }
            .without("invalid_is_not_empty"),
        ),
        row("r11-purge-waits", "-", PURGES.without("purge_waits")),
        row(
            "r12-overflow-recovery",
            "-",
            OVERFLOW.without("overflow_recovery"),
        ),
        row(
            "r12-merged-blocks-only",
            "-",
            OVERFLOW.without("merged_blocks_only"),
        ),
        row(
            "r12-no-partial-seal",
            "-",
            Config {
                blocks: 3,
                calm: true,
                ..OVERFLOW
            }
            .without("no_partial_seal"),
        ),
        row(
            "r4-left-out-without-k",
            "36",
            Config {
                left_out: 1,
                ..TWO_BLOCKS
            },
        ),
        row(
            "r4-torn-without-t",
            "42",
            Config {
                torn: 1,
                ..TWO_BLOCKS
            },
        ),
        row(
            "r4-late-without-d",
            "42",
            Config {
                late: 1,
                ..TWO_BLOCKS
            },
        ),
        row(
            "r3-one-ballot",
            "45",
            Config {
                failing_updates: 1,
                ..three_ballots
            }
            .without("one_ballot"),
        ),
        row(
            "r3-wait-for-failed-claim",
            "33",
            failing.without("wait_for_failed_claim"),
        ),
        row(
            "r3-no-void-after-claim",
            "32",
            failing.without("no_void_after_claim"),
        ),
        row("r8-copy-order", "9", SUPERBLOCK_ONLY.without("copy_order")),
        row("r7-stop-in-both", "15", SUPERBLOCK_ONLY.without("stop_in_both")),
        row("r10-two-passes", "10", SUPERBLOCK_ONLY.without("two_passes")),
        row(
            "lease-look-ends-with-super",
            "43",
            LEASE.without("look_ends_with_super"),
        ),
        row(
            "lease-stop-within-right",
            "32",
            LEASE.without("stop_within_right"),
        ),
        row("r1-merge-all-terms", "-", TWO_BLOCKS.without("merge_all_terms")),
        row(
            "rules-2019",
            "14",
            three
                .without("merge_all_terms")
                .without("count_blocks")
                .without("check_silent"),
        ),
    ]
}
