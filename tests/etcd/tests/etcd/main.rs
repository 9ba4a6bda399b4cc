//! The part of the etcd gateway's tests that CI runs. `cargo xtask etcd` has the long runs.

mod backlogs;
mod calls;
mod clients;
mod gets;
mod reports;
mod snapshots;

use std::time::Duration;

use ostrakon_etcd_tests::compare::{self, Mix, Tally};
use ostrakon_etcd_tests::history::{self, Blow, Faults, Freeze, Harm, Part, Plan};
use ostrakon_harness::cargo::binary_under_test as binary;
use ostrakon_harness::failure::Result;
use ostrakon_harness::fronts::Fault;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::{processes, scratch, skipped};

/// Whether a program runs with this argument. Otherwise notes that the test is skipped.
fn has(program: &str, argument: &str, package: &str) -> bool {
    let has = processes::run(program, &[argument]).is_ok();
    if !has {
        let reason = format!("{program} is not there; the package {package} brings it");
        skipped::note("the etcd front", &reason);
    }
    has
}

/// Compares a few fixed seeds. `None` if etcd is missing.
fn compare_with_etcd(mix: Mix) -> Result<Option<Tally>> {
    let has_etcd = has("etcd", "--version", "etcd-server");
    has_etcd.then(|| compare::run(binary(), 0..4, mix)).transpose()
}

#[test]
fn random_requests_and_watches_match_etcd() -> Result<()> {
    if let Some(tally) = compare_with_etcd(Mix::All)? {
        assert!(
            tally.answers > 250 && tally.events > 50 && tally.refusals.len() > 4,
            "{tally:?}"
        );
    }
    Ok(())
}

#[test]
fn auth_responses_match_etcd_on_both_gateways() -> Result<()> {
    if let Some(tally) = compare_with_etcd(Mix::Users)? {
        let denied = tally.refusals.get("etcdserver: permission denied");
        assert!(
            tally.answers > 300 && denied > Some(&50) && tally.refusals.len() > 12,
            "{tally:?}"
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
    let tally = history::run(binary(), &scratch::folder(), &plan)?;
    assert!(tally.answered > 400 && tally.events > 100, "{tally}");
    Ok(())
}

/// These voters have a short I/O timeout, and a clean stop has a time limit.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn batches_slow_readers_and_clean_stops_match_etcd() -> Result<()> {
        if let Some(tally) = compare_with_etcd(Mix::Streams)? {
            assert!(
                tally.events > 200 && tally.refusals.contains_key("mvcc: watcher range is empty"),
                "{tally:?}"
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
        let tally = history::run(binary(), &scratch::folder(), &plan)?;
        assert!(tally.answered > 400 && tally.events > 100, "{tally}");
        Ok(())
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn clients_are_linearizable_through_mirror_faults() -> Result<()> {
        if let Err(why) = Lan::new(0) {
            skipped::note("two copies in network namespaces", &why.to_string());
            return Ok(());
        }
        let blows = [
            Blow(Part::Leader, Harm::Wipe),
            Blow(Part::Witness, Harm::Wipe),
            Blow(Part::LeadersCopy, Harm::Wipe),
            Blow(Part::Leader, Harm::Cut),
            Blow(Part::Leader, Harm::Freeze),
        ];
        let plan = Plan {
            seed: 1,
            faults: Faults::Mirrored(blows.into()),
            workers: 1,
            late_watchers: 0,
        };
        let tally = history::run(binary(), &scratch::folder(), &plan)?;
        assert!(tally.answered > 400 && tally.events > 100, "{tally}");
        Ok(())
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn long_keys_and_large_transactions_match_etcd() -> Result<()> {
        if let Some(tally) = compare_with_etcd(Mix::Large)? {
            let too_many = tally
                .refusals
                .get("etcdserver: too many operations in txn request");
            assert!(
                tally.answers > 250 && tally.events > 1_000 && too_many.is_some(),
                "{tally:?}"
            );
        }
        Ok(())
    }
}
