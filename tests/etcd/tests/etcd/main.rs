//! The part of the etcd gateway's tests that CI runs. `cargo xtask etcd` has the long runs.

mod backlogs;
mod calls;
mod clients;
mod gets;
mod reports;
mod snapshots;

use std::time::Duration;

use ostrakon_etcd_tests::compare::{self, Mix, Stats};
use ostrakon_etcd_tests::history::{self, Effect, Faults, Freeze, Injection, Plan, Target};
use ostrakon_harness::cargo::binary_under_test as binary;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::Fault;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::{processes, scratch, skipped};

/// Whether a program runs with this argument. Otherwise notes that the test is skipped.
fn has(program: &str, argument: &str, package: &str) -> bool {
    let has = processes::run(program, &[argument]).is_ok();
    if !has {
        let reason = format!("{program} is not installed; the package {package} provides it");
        skipped::note("the etcd gateway", &reason);
    }
    has
}

/// Compares a few fixed seeds. `None` if etcd is missing.
fn compare_with_etcd(mix: Mix) -> Result<Option<Stats>> {
    let has_etcd = has("etcd", "--version", "etcd-server");
    has_etcd.then(|| compare::run(binary(), 0..4, mix)).transpose()
}

#[test]
fn random_requests_and_watches_match_etcd() -> Result<()> {
    if let Some(stats) = compare_with_etcd(Mix::All)? {
        assert!(
            stats.responses > 250 && stats.events > 50 && stats.refusals.len() > 4,
            "{stats:?}"
        );
    }
    Ok(())
}

#[test]
fn auth_responses_match_etcd_on_both_gateways() -> Result<()> {
    if let Some(stats) = compare_with_etcd(Mix::Users)? {
        let denied = stats.refusals.get("etcdserver: permission denied");
        assert!(
            stats.responses > 300 && denied > Some(&50) && stats.refusals.len() > 12,
            "{stats:?}"
        );
    }
    Ok(())
}

#[test]
fn clients_are_linearizable_through_killed_and_frozen_leaders() -> Result<()> {
    let plan = Plan {
        seed: 1,
        faults: Faults::Fenced(vec![Fault::Kill, Fault::Freeze, Fault::Kill, Fault::Kill]),
        workers: 3,
        late_watchers: 0,
    };
    let stats = history::run(binary(), &scratch::dir(), &plan)?;
    assert!(stats.acknowledged > 400 && stats.events > 100, "{stats}");
    Ok(())
}

/// These voters have a short I/O timeout, and a clean stop has a time limit.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn batches_slow_readers_and_clean_stops_match_etcd() -> Result<()> {
        if let Some(stats) = compare_with_etcd(Mix::Streams)? {
            assert!(
                stats.events > 200 && stats.refusals.contains_key("mvcc: watcher range is empty"),
                "{stats:?}"
            );
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn clients_are_linearizable_without_fence_when_frozen_leaders_wake() -> Result<()> {
        let freeze = |(leaders, ms)| Freeze {
            leaders,
            then: Duration::from_millis(ms),
        };
        let plan = Plan {
            seed: 1,
            faults: Faults::Unfenced([(1, 0), (0, 700), (3, 200), (1, 20)].map(freeze).into()),
            workers: 3,
            late_watchers: 0,
        };
        let stats = history::run(binary(), &scratch::dir(), &plan)?;
        assert!(stats.acknowledged > 400 && stats.events > 100, "{stats}");
        Ok(())
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn clients_are_linearizable_through_mirror_faults() -> Result<()> {
        if let Err(why) = Lan::new(0) {
            skipped::note("two replicas in network namespaces", &why.to_string());
            return Ok(());
        }
        let injections = [
            Injection(Target::Leader, Effect::Wipe),
            Injection(Target::Witness, Effect::Wipe),
            Injection(Target::LeaderReplica, Effect::Wipe),
            Injection(Target::Leader, Effect::Cut),
            Injection(Target::Leader, Effect::Freeze),
        ];
        let plan = Plan {
            seed: 1,
            faults: Faults::Mirrored(injections.into()),
            workers: 1,
            late_watchers: 0,
        };
        let stats = history::run(binary(), &scratch::dir(), &plan)?;
        assert!(stats.acknowledged > 400 && stats.events > 100, "{stats}");
        Ok(())
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn long_keys_and_large_transactions_match_etcd() -> Result<()> {
        if let Some(stats) = compare_with_etcd(Mix::Large)? {
            let too_many = stats
                .refusals
                .get("etcdserver: too many operations in txn request");
            assert!(
                stats.responses > 250 && stats.events > 1_000 && too_many.is_some(),
                "{stats:?}"
            );
        }
        Ok(())
    }
}
