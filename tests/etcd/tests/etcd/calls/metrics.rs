//! etcd-style alerts fire on a real gateway's metrics.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::skipped;
use rustix::process::Signal;
use serde_json::json;

use super::gateway::{Gateway, store};

const ELECTIONS: &str = "etcd_server_leader_changes_seen_total";
const WRITES: &str = "etcd_disk_wal_fsync_duration_seconds_bucket";

fn has_promtool() -> bool {
    if !is_installed("promtool") {
        skipped::note("alerts on the etcd gateway", "promtool is missing");
    }
    is_installed("promtool")
}

/// Whether the condition holds after 20 minutes. Each series has one value a minute.
fn fires(fixture: &Fixture, condition: &str, series: &[(String, String)]) -> bool {
    let input: Vec<_> = series
        .iter()
        .map(|(name, values)| json!({ "series": name, "values": values }))
        .collect();
    let path = fixture.image().with_file_name("alerts.test.json");
    let holds = |samples| {
        let question =
            json!({ "expr": format!("count({condition})"), "eval_time": "20m", "exp_samples": samples });
        let test = json!({ "interval": "1m", "input_series": input, "promql_expr_test": [question] });
        std::fs::write(&path, json!({ "tests": [test] }).to_string()).unwrap();
        output(Command::new("promtool").args(["test", "rules"]).arg(&path))
    };
    holds(json!([{ "labels": "{}", "value": 1 }])).is_ok() || holds(json!([])).map(|_| false).unwrap()
}

#[tokio::test]
async fn four_elections_raise_an_alert_and_three_do_not() {
    if !has_promtool() {
        return;
    }
    let fixture = store("8M");
    let gateway = Gateway::standalone(&fixture, &[]);
    let client = gateway.client().await;
    let mut values = Vec::new();
    for term in 1..=5 {
        let voter = fixture.voter(&[]);
        gateway.wait_for_log(&format!("the leader of term {term} is reachable"));
        values.push(client.metric(ELECTIONS).await.to_string());
        voter.signal(Signal::KILL);
    }
    let condition = format!("increase({ELECTIONS}[15m:1m]) >= 4");
    let series = |values: &[String]| {
        [(
            ELECTIONS.to_owned(),
            format!("{}+0x8 {}+0x15", values[0], values[1..].join(" ")),
        )]
    };
    assert!(fires(&fixture, &condition, &series(&values)), "{values:?}");
    assert!(!fires(&fixture, &condition, &series(&values[..4])), "{values:?}");
}

/// The test checks the latency of writes.
mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "needs an idle machine"]
    async fn slow_disk_raises_an_alert() {
        if !has_promtool() {
            return;
        }
        let fixture = store("8M");
        let stall = fixture.image().with_file_name("stall");
        let gateway = Gateway::with_voter(&fixture, &["--io-stall-file", &stall.display().to_string()]);
        let client = gateway.client().await;
        // The alert sees the writes so far once a minute.
        let is_slower_than = async |seconds: f64| {
            let (_, text) = client.get("metrics").await;
            let buckets = text
                .lines()
                .filter(|line| line.starts_with(WRITES))
                .filter_map(|line| line.split_once(' '));
            let series: Vec<_> = buckets
                .map(|(name, count)| (name.to_owned(), format!("0+{count}x20")))
                .collect();
            fires(
                &fixture,
                &format!("histogram_quantile(0.99, rate({WRITES}[5m])) > {seconds}"),
                &series,
            )
        };
        client.read("a").await;
        assert!(!is_slower_than(0.5).await);
        std::fs::write(&stall, "writes").unwrap();
        tokio::join!(client.put("a", "1"), async {
            client
                .wait_for_metric("etcd_server_proposals_pending", |open| open == 1)
                .await;
            tokio::time::sleep(Duration::from_millis(600)).await;
            std::fs::remove_file(&stall).unwrap();
        });
        assert!(is_slower_than(0.5).await && !is_slower_than(8.0).await);
        assert_eq!(client.metric("etcd_server_is_leader").await, 1);

        // Code 3 only means advice on names, and those are etcd's.
        let mut lint = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        lint.stdin
            .take()
            .unwrap()
            .write_all(client.get("metrics").await.1.as_bytes())
            .unwrap();
        let linted = lint.wait_with_output().unwrap();
        assert!(matches!(linted.status.code(), Some(0 | 3)), "{linted:?}");
    }
}
