//! Random runs with an application's own server. `src/sim/durable.rs` checks every response.

#![forbid(unsafe_code)]

use ostrakon_simulator::machine::Rules;
use ostrakon_simulator::run::{random_run_under, random_world};
use ostrakon_simulator::runner::replay_line;
use ostrakon_simulator::trace::TraceMode;

#[test]
fn no_id_repeats_and_no_lock_is_shared_or_leaked() {
    let mut ids: u64 = 0;
    let mut evictions: u64 = 0;
    for seed in 0..100 {
        let outcome = random_run_under(Rules::Durable, seed, TraceMode::Off);
        assert_eq!(
            outcome.verdict.failure(),
            None,
            "{}",
            replay_line(Rules::Durable, None, seed)
        );
        ids += outcome.counts.answered;
        evictions += outcome.counts.evicted;
    }
    assert!(ids > 500 && evictions > 20, "{ids}, {evictions}");
}

#[test]
fn no_client_writes_late_or_is_fenced_needlessly_and_all_resources_return() {
    let mut late_writes = 0;
    let mut failed_writes = 0;
    for seed in 0..150 {
        let outcome = random_run_under(Rules::DirectWriters, seed, TraceMode::Off);
        let replay = replay_line(Rules::DirectWriters, None, seed);
        assert_eq!(outcome.verdict.failure(), None, "{replay}");
        late_writes += outcome.counts.late_client_writes;
        failed_writes += outcome.counts.failed_client_writes;
    }
    assert!(late_writes >= 10, "{late_writes}");
    assert!(failed_writes >= 10, "{failed_writes}");
}

#[test]
fn simulation_detects_violation_when_wait_for_late_writes_is_disabled() {
    let failure = |seed: u64| -> Option<(u64, String)> {
        let mut world = random_world(Rules::Durable, seed, TraceMode::Off);
        world.options.durable.as_mut()?.waits = false;
        Some((seed, world.run_to_end().verdict.failure()?))
    };
    let (seed, failure) = (0..5_000).find_map(failure).expect("a run fails");
    println!("seed {seed}: {failure}");
    assert!(failure.contains("a late write may land"), "{seed}: {failure}");
    assert_eq!(
        random_run_under(Rules::Durable, seed, TraceMode::Off)
            .verdict
            .failure(),
        None
    );
}
