//! The interface that is visible only at run time: JSON output, exit codes, metrics and variables.

use std::fs;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_released::Trial;
use serde_json::Value;

use super::Facts;

/// Records its environment in the file that its argument names.
const NOTE_VARIABLES: &str =
    "#!/bin/sh\ncd \"$(dirname \"$0\")\" && env >\"$1.new\" && mv \"$1.new\" \"$1.env\"\n";

const WITHOUT_SERVER: [&str; 8] = [
    "status IMAGE --json",
    "dump IMAGE --json",
    "dump IMAGE nothing",
    "status missing.img",
    "status note",
    "format IMAGE --quorum-count 1",
    "set-quorum-count IMAGE 2",
    "kv get IMAGE town --timeout-ms 1000",
];

const WITH_SERVER: [&str; 16] = [
    "kv put IMAGE town Delphi --json",
    "kv get IMAGE '' --prefix --json",
    "kv get IMAGE nothing",
    "kv get IMAGE town --revision 2",
    "kv txn IMAGE --if value town = Athens --else get town --json",
    "kv del IMAGE town --json",
    "kv watch IMAGE town --from 5 --limit 2 --previous --json",
    "kv usage IMAGE --json",
    "kv lease grant IMAGE 60s --json",
    "kv lease list IMAGE --json",
    "kv lease revoke IMAGE ffff",
    "kv compact IMAGE 5 --json",
    "kv export IMAGE",
    "lock IMAGE name -- sh note lock",
    "lock IMAGE name -- false",
    "status a.toml --json",
];

pub(super) fn collect(facts: &mut Facts) {
    let mut trial = Trial::of_stored(binary_under_test(), "0.2.0/store-killed.img").unwrap();
    let note = trial.write("note", NOTE_VARIABLES).unwrap().display().to_string();
    for line in &WITHOUT_SERVER {
        add_response(facts, &trial, line);
    }

    let victim = trial.status().unwrap()["server"]["rid"].take();
    let mut fence = trial.command(&format!("fence IMAGE {} --fence", victim.as_str().unwrap()));
    assert!(
        fence
            .arg(format!("script:{note} fence"))
            .status()
            .unwrap()
            .success()
    );

    let image = trial.cluster.image().display();
    let dir = trial.cluster.dir().display();
    let file = format!(
        "device = '{image}'\ndisk = ['none']\nio-timeout = '2s'\nmetrics-file = '{dir}/metrics'\n\
         on-elected = '{note} elected'\non-connected = '{note} connected'\non-deposed = '{note} deposed'\n\
         [program]\nexec = ['sh', '-c', '{note} program; exec sleep 300']\n"
    );
    trial.write("a.toml", file).unwrap();
    let voter = trial.voter("run a.toml").unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while trial.run("status a.toml").is_err() {
        assert!(
            Instant::now() < deadline,
            "{}",
            trial.cluster.failed("the service does not start")
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    for line in &WITH_SERVER {
        add_response(facts, &trial, line);
    }
    trial.leave(&[voter]).unwrap();
    add_response(facts, &trial, "status a.toml");

    let read = |name: &str| fs::read_to_string(trial.cluster.dir().join(name)).expect(name);
    for line in read("metrics").lines() {
        add_metric(facts, line);
    }
    for child in ["fence", "elected", "connected", "deposed", "program", "lock"] {
        for (name, _) in read(&format!("{child}.env"))
            .lines()
            .filter_map(|line| line.split_once('='))
        {
            if name.starts_with("OSTRAKON_") && !name.ends_with("_DIR") && std::env::var_os(name).is_none() {
                facts.add(format!("variable of {child}: {name}"));
            }
        }
    }
}

fn add_response(facts: &mut Facts, trial: &Trial, line: &str) {
    let output = trial.command(line).output().unwrap();
    facts.add(format!("exit {line} = {}", output.status.code().unwrap()));
    let command = line.split(" IMAGE").next().unwrap();
    for document in serde_json::Deserializer::from_slice(&output.stdout)
        .into_iter::<Value>()
        .map_while(Result::ok)
    {
        facts.add_fields(
            &format!("json {command} {}", document["type"].as_str().unwrap_or_default()),
            &document,
        );
    }
}

fn add_metric(facts: &mut Facts, line: &str) {
    if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
        facts.add(format!("metric {name_and_type}"));
    } else if let Some((name, labels)) = line.split_once('{') {
        for (label, _) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
            facts.add(format!("metric {name}{{{label}}}"));
        }
    }
}
