//! The command line of the simulator.

use super::*;

fn parse(args: &[&str]) -> Result<Arguments, String> {
    let args = ["sim"].iter().chain(args);
    let arguments = Arguments::try_parse_from(args).map_err(|error| error.to_string())?;
    arguments.check_conflicts()?;
    Ok(arguments)
}

#[test]
fn rejects_invalid_or_conflicting_options() {
    for args in [
        &["--rules", "2019", "--rules-off", "r4-seal"][..],
        &["--store", "--rules", "electors"],
        &["--kit", "--store"],
        &["--verbose"],
        &["--verbose", "--runs", "3"],
        &["--verbose", "--seed", "1", "--minutes", "1"],
        &["--verbose", "--rules-off", "r4-seal", "--runs", "3"],
        &["--verbose", "--rules-off", "r4-seal", "--failures", "3"],
        &["--seed", "1", "--jobs", "3"],
        &["--seed", "1", "--failures", "2"],
        &["--seed", "1", "--rules-off", "r4-seal", "--failures", "2"],
        &["--draw", "run.svg"],
        &["--draw", "run.svg", "--seed", "1", "--runs", "2"],
        &["--runs", "0"],
        &["--jobs", "0"],
        &["--failures", "0"],
        &["--minutes", "0"],
        &["--minutes", "-1"],
        &["--minutes", "1e300"],
    ] {
        assert!(parse(args).is_err(), "{args:?}");
    }
    let refused = parse(&["--runs", "0"]).expect_err("no runs at all");
    assert!(refused.contains("1 or more"), "{refused}");
}

#[test]
fn accepts_compatible_options() {
    for args in [
        &[][..],
        &["--seed", "1", "--verbose", "--draw", "run.svg"],
        &["--rules-off", "r4-seal", "--verbose"],
        &["--rules-off", "r4-seal", "--seed", "3", "--verbose"],
        &["--rules", "2019", "--runs", "3", "--failures", "1", "--jobs", "1"],
        &["--seed", "1", "--runs", "3", "--failures", "1", "--jobs", "1"],
        &["--minutes", "0.5"],
    ] {
        assert!(parse(args).is_ok(), "{args:?}: {:?}", parse(args).err());
    }
}

#[test]
fn rules_off_option_runs_scripted_scenario_unless_random_runs_are_requested() {
    let runs = |args: &[&str]| {
        let args = ["--rules-off", "r4-seal"].iter().chain(args).copied();
        parse(&args.collect::<Vec<_>>()).map(|arguments| arguments.asks_for_runs())
    };
    assert_eq!(runs(&[]), Ok(false));
    assert_eq!(runs(&["--verbose"]), Ok(false));
    for args in [
        &["--seed", "1"][..],
        &["--seed", "1", "--verbose"],
        &["--runs", "50"],
        &["--minutes", "1"],
        &["--failures", "3"],
        &["--jobs", "1"],
    ] {
        assert_eq!(runs(args), Ok(true), "{args:?}");
    }
}

#[test]
fn rules_off_option_stops_at_first_failure_by_default() {
    let failures = |args: &[&str]| parse(args).map(|arguments| arguments.plan().failures_max);
    assert_eq!(failures(&[]), Ok(10));
    assert_eq!(failures(&["--rules-off", "r4-seal"]), Ok(1));
    assert_eq!(failures(&["--rules-off", "r4-seal", "--failures", "3"]), Ok(3));
}
