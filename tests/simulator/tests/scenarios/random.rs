//! A limited number of random runs, and checks that the seed decides a run completely.

use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::random_run;
use ostrakon_simulator::run::{Verdict, drawn_run};
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::trace::TraceMode;

/// Number of random runs in the ordinary tests. `cargo xtask sim` does longer searches.
const RUNS: u64 = 150;

/// Some runs have voters that leave early, or a quorum that recovers first. Both kinds must occur,
/// and must reach their second phase.
#[test]
fn random_runs_pass() {
    let mut leaving = 0;
    let mut cores = 0;
    for seed in 0..RUNS {
        let outcome = random_run(seed, TraceMode::Off);
        assert_eq!(
            outcome.verdict,
            Verdict::Passed,
            "replay: {}",
            replay_line(Rules::Ours, None, seed)
        );
        let stats = outcome.stats;
        if stats.voters_leave {
            leaving += 1;
            assert!(stats.to_connect.is_some(), "seed {seed}: {stats:?}");
        }
        if stats.quorum_first {
            cores += 1;
            assert!(stats.quorum_to_connect.is_some(), "seed {seed}: {stats:?}");
        }
    }
    assert!(leaving > 0 && cores > 0, "{leaving} and {cores} of {RUNS}");
}

/// Runs that once failed, for as long as these seeds still draw the same worlds:
///
/// - 153001364: a leader that had released everybody refused the newcomers that it needed to leave.
/// - 152003847: the others waited forever for a voter that had become slow.
/// - 3000072022: voters were released because a newcomer would stay, which was never welcomed.
/// - 3000352983: a check mistook a late welcome for the end of an eviction.
/// - 3000431605: the simulator destroyed both copies of a table block.
/// - 3000476441: a delayed greeting made a new record for a client that had left.
/// - 3000519999: a check overlooked the late claim of a fenced candidate.
/// - 3000579036: fast voters kept overwriting the blocks that a very slow candidate needed.
/// - 3000735383: a check overlooked a change of leader that had begun just before it.
/// - 3000792990: a check forgot that a superblock copy had been invalid.
/// - 4000007809: a leader mistook its own freeze for a slow disk, and gave others a turn of minutes.
/// - 4000093759: a check forgot that voters take turns while they are cut off.
/// - 4000314374: a check mistook the deletion of a client's second record for its eviction.
/// - 4000636372: a voter whose port was taken left just before another one needed its vote.
#[test]
fn regression_seeds_pass() {
    for seed in [
        153_001_364,
        152_003_847,
        3_000_072_022,
        3_000_352_983,
        3_000_431_605,
        3_000_476_441,
        3_000_519_999,
        3_000_579_036,
        3_000_735_383,
        3_000_792_990,
        4_000_007_809,
        4_000_093_759,
        4_000_314_374,
        4_000_636_372,
    ] {
        assert_eq!(
            random_run(seed, TraceMode::Off).verdict,
            Verdict::Passed,
            "seed {seed}"
        );
    }
}

#[test]
fn same_seed_gives_the_same_run() {
    for seed in 0..12 {
        let first = random_run(seed, TraceMode::Digest);
        let second = random_run(seed, TraceMode::Digest);
        assert_eq!(first, second, "seed {seed}");
        assert!(first.steps > 0, "something happened");
    }
}

#[test]
fn tracing_does_not_affect_run() {
    for seed in 0..6 {
        let heard = random_run(seed, TraceMode::Digest);
        let unheard = random_run(seed, TraceMode::Off);
        assert_eq!(
            (heard.time, heard.steps, heard.counts),
            (unheard.time, unheard.steps, unheard.counts)
        );
    }
}

#[test]
fn different_seeds_give_different_runs() {
    let digests: std::collections::BTreeSet<u64> = (0..12)
        .map(|seed| random_run(seed, TraceMode::Digest).digest)
        .collect();
    assert_eq!(digests.len(), 12);
}

/// The picture is drawn again before a release, and not after each change of the simulator.
#[test]
fn run_pictured_in_manual_passes() {
    let manual = include_str!("../../../README.md");
    let command = manual
        .split('`')
        .find(|words| words.contains("--draw docs/figures/run.svg"))
        .expect("the manual names a command");
    let seed = command.split(' ').skip_while(|word| *word != "--seed").nth(1);
    let seed = seed.and_then(|seed| seed.parse().ok()).expect("it names a seed");
    let (outcome, picture) = drawn_run(Rules::Ours, seed, TraceMode::Off);
    assert_eq!(outcome.verdict, Verdict::Passed);
    assert!(
        picture.starts_with("<svg"),
        "{}",
        &picture[..picture.len().min(80)]
    );
}
