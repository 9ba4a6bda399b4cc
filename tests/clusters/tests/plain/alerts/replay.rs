//! Records the metrics files of real nodes, and replays them to `promtool` on a virtual time line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::{Value, json};

use crate::pair::Pair;

const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../platform-linux/packaging");

const HOSTS: [&str; 2] = ["a", "b"];

/// The virtual time that each recorded operation takes, however slow this machine is.
pub(super) const OPERATION_SECS: usize = 4;

/// The virtual time from one operation to the next. The first begins after this time too.
const STAGE_SECS: usize = 180;

/// The metrics file of each host. That of a host that has vanished is empty.
pub(super) type Files = [String; 2];

pub(super) fn files(pair: &Pair) -> Files {
    HOSTS.map(|host| pair.read(&format!("{host}.prom")))
}

/// Each state of the files, from before the operation until after it.
pub(super) fn record(pair: &Pair, operation: impl FnOnce()) -> Vec<Files> {
    let mut states = vec![files(pair)];
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let states = &mut states;
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                states.push(files(pair));
                states.dedup();
            }
        });
        operation();
    });

    states.push(files(pair));
    states
}

/// How Prometheus scrapes the two hosts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scrapes {
    pub(super) interval_secs: usize,
    /// Each host is scraped this long after an operation has begun.
    pub(super) offsets_secs: [usize; 2],
}

/// Collects test cases for one run of `promtool`.
#[derive(Default)]
pub(super) struct Replay(Vec<Value>);

impl Replay {
    /// Expects that no critical alert ever fires.
    pub(super) fn expect_silence(&mut self, name: &str, operation: &[Files], scrapes: Scrapes) {
        let ever =
            r#"count by (alertname) (max_over_time(ALERTS{alertstate="firing",severity="critical"}[1h]))"#;
        let question =
            json!({ "expr": ever, "eval_time": format!("{}s", 2 * STAGE_SECS), "exp_samples": [] });
        self.add(name, &[operation], scrapes, question);
    }

    /// Expects that `alert` is critical, and fires from the end of the first stage until the end of the last.
    pub(super) fn expect_alert(&mut self, name: &str, operations: &[&[Files]], alert: &str) {
        let scrapes = Scrapes {
            interval_secs: 15,
            offsets_secs: [0, 7],
        };
        let end_secs = (operations.len() + 1) * STAGE_SECS;
        let window_secs = (operations.len() - 1) * STAGE_SECS + 15;
        let firing = format!(r#"ALERTS{{alertname="{alert}",alertstate="firing",severity="critical"}}"#);
        let question = json!({
            "expr": format!("min_over_time((group({firing}) or vector(0))[{window_secs}s:15s])"),
            "eval_time": format!("{end_secs}s"),
            "exp_samples": [{ "labels": "{}", "value": 1 }],
        });
        self.add(name, operations, scrapes, question);
    }

    fn add(&mut self, name: &str, operations: &[&[Files]], scrapes: Scrapes, question: Value) {
        let series: Vec<_> = (0..HOSTS.len())
            .flat_map(|host| series_of(host, operations, scrapes))
            .collect();
        self.0.push(json!({
            "name": format!("{name}, {scrapes:?}"),
            "interval": "1s",
            "input_series": series,
            "promql_expr_test": [question],
        }));
    }

    #[track_caller]
    pub(super) fn run(self, pair: &Pair) {
        let rules = format!("{PACKAGING}/alerts.yml");
        let tests = json!({ "rule_files": [rules], "evaluation_interval": "15s", "tests": self.0 });
        fs::write(pair.path("replay.json"), tests.to_string()).unwrap();

        let mut promtool = Command::new("promtool");
        let output = promtool
            .args(["test", "rules"])
            .arg(pair.path("replay.json"))
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{printed}");
    }
}

/// The state of the files at a virtual time.
fn files_at<'a>(operations: &[&'a [Files]], second: usize) -> &'a Files {
    let Some(elapsed) = second.checked_sub(STAGE_SECS) else {
        return &operations[0][0];
    };
    let stage = (elapsed / STAGE_SECS).min(operations.len() - 1);
    let progress = (elapsed - stage * STAGE_SECS).min(OPERATION_SECS);

    let states = operations[stage];
    &states[progress * (states.len() - 1) / OPERATION_SECS]
}

/// What Prometheus stores for one host, with one value for each second.
fn series_of(host: usize, operations: &[&[Files]], scrapes: Scrapes) -> Vec<Value> {
    let end_secs = (operations.len() + 1) * STAGE_SECS;
    let first_scrape = scrapes.offsets_secs[host] % scrapes.interval_secs;
    let instance = format!("instance=\"{}\"", HOSTS[host]);
    let mtime_series = format!("node_textfile_mtime_seconds{{{instance},file=\"ostrakon.prom\"}}");

    let mut values = BTreeMap::new();
    let mut previous = BTreeSet::new();
    let mut mtime = 0;
    for second in (first_scrape..=end_secs).step_by(scrapes.interval_secs) {
        let text =
            files_at(operations, second)[host].replace(&format!("{}.prom", HOSTS[host]), "ostrakon.prom");
        let mut samples = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            samples.insert(
                series.replacen('{', &format!("{{{instance},"), 1),
                value.to_owned(),
            );
        }

        // A node that could not start may have exited, like one that was stopped.
        if !has_value(&text, "ostrakon_stopped", 1) && !has_value(&text, "ostrakon_awaits_volume", 1) {
            mtime = second;
        }
        if !text.is_empty() {
            samples.insert(mtime_series.clone(), mtime.to_string());
        }

        let current: BTreeSet<String> = samples.keys().cloned().collect();
        for ended in previous.difference(&current) {
            samples.insert(ended.clone(), "stale".to_owned());
        }
        previous = current;
        for (series, value) in samples {
            let row = values
                .entry(series)
                .or_insert_with(|| vec!["_".to_owned(); end_secs + 1]);
            row[second] = value;
        }
    }

    values
        .into_iter()
        .map(|(series, row)| json!({ "series": series, "values": row.join(" ") }))
        .collect()
}

pub(super) fn has_value(file: &str, metric: &str, value: u64) -> bool {
    file.lines()
        .any(|line| line.starts_with(&format!("{metric}{{")) && line.ends_with(&format!(" {value}")))
}
