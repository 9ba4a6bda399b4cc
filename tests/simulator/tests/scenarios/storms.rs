//! Storms of failed takeovers, after which a leader is required. `cargo xtask sim --storm` runs more.

use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::run::random_run_under;
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::trace::TraceMode;

fn storms(seeds: impl Iterator<Item = u64>) {
    let mut overflows: u64 = 0;
    for seed in seeds {
        let outcome = random_run_under(Rules::Storm, seed, TraceMode::Off);
        assert_eq!(
            outcome.verdict.failure(),
            None,
            "{}",
            replay_line(Rules::Storm, None, seed)
        );
        overflows += outcome.counts.overflows;
    }
    assert!(overflows > 0, "no log has overflowed");
}

#[test]
fn voters_elect_leader_after_many_failed_takeovers() {
    storms((0..8).step_by(2));
}

#[test]
fn electors_elect_leader_after_many_failed_takeovers() {
    storms((1..8).step_by(2));
}
