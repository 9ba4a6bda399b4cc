//! Calls `status` throughout a row, one call at a time, and compares each reply with what really serves.
//!
//! The other checks repeat `status` until it agrees, so they miss a verdict that is only briefly false.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ostrakon_harness::failure::{During, Result, ensure};
use serde_json::{Value, json};

use super::{Fault, Pair, Program, REQUEST_TIME, STANDBY};

const CALL_PAUSE: Duration = Duration::from_millis(700);
const PROBE_PAUSE: Duration = Duration::from_millis(400);

/// A host serves without interruption if its successful probes are at most this far apart.
const GAP_MAX: Duration = Duration::from_millis(1_500);

/// A host must serve for this long before and after a call to refute `down`. Reports and probes both lag.
const MARGIN: Duration = Duration::from_secs(2);

/// The time from a call's last look at the disk to its end, which may include a wait for the witness's heartbeat.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(3);

/// One call of `status`. The times count from the start of the row.
#[derive(Debug)]
struct Sample {
    begun: Duration,
    ended: Duration,
    succeeded: bool,
    /// `Null` if the command has failed without a verdict.
    document: Value,
}

/// A request that a host has served.
#[derive(Clone, Copy, Debug)]
struct Served {
    at: Duration,
    /// Whether the host that calls `status` could use that service too.
    is_reachable: bool,
}

/// What really happened during a row.
struct Truth {
    /// The successful probes of each host.
    hosts: Vec<Vec<Served>>,
    /// When each new leader began to serve.
    takeovers: Vec<Duration>,
}

impl Truth {
    /// Whether one of the hosts has served from before `sample` until after it. A switchover is too short for
    /// the probes to notice, but a call that ends during one rightly finds no leader.
    fn serves_throughout(&self, sample: &Sample) -> bool {
        let serves = |probes: &Vec<Served>| {
            let mut until = sample.begun.saturating_sub(MARGIN);
            for probe in probes.iter().filter(|probe| probe.is_reachable) {
                if probe.at > until && probe.at <= until + GAP_MAX {
                    until = probe.at;
                }
            }
            until >= sample.ended + MARGIN
        };
        let is_near = |at: &Duration| at.abs_diff(sample.ended) <= TAKEOVER_MARGIN;
        self.hosts.iter().any(serves) && !self.takeovers.iter().any(is_near)
    }
}

/// Words that name a cause which a row with this fault does not have.
fn false_causes(fault: Fault, has_plain_voter: bool) -> Vec<&'static str> {
    let mut words = vec![
        "0.4.0",
        "cannot be fenced",
        "fencing the standby",
        "diverged",
        "split brain:",
    ];
    if fault != Fault::WitnessLost {
        words.push("corrupt");
    }
    if fault != Fault::OtherVolumeAtAddress {
        words.extend(["also claims", "copied-disk", "clone"]);
    }
    if !has_plain_voter {
        words.push("runs no service");
    }
    words
}

/// What is wrong with a sample, if anything. `limit` bounds a call, and how long its success may lag.
fn judge(sample: &Sample, truth: &Truth, limit: Duration, false_causes: &[&str]) -> Option<String> {
    let text = format!("{} {}", sample.document["summary"], sample.document["advice"]);
    let is_recent = |probe: &Served| probe.at + limit >= sample.begun && probe.at <= sample.ended + MARGIN;
    // The cluster serves when the row starts.
    let has_served = sample.begun <= limit || truth.hosts.iter().flatten().any(is_recent);
    // A full store serves reads, but counts as down.
    let denies_service = sample.document["verdict"] == "down" && !text.contains("its store is full");
    if sample.ended - sample.begun > limit {
        Some(format!("took more than {limit:?}"))
    } else if denies_service && truth.serves_throughout(sample) {
        Some("said `down` while the cluster served".to_owned())
    } else if text.contains("promote") && truth.serves_throughout(sample) {
        Some("offered a promotion while the cluster served".to_owned())
    } else if sample.succeeded && !has_served {
        Some(format!("succeeded, although nothing had served for {limit:?}"))
    } else {
        let cause = false_causes.iter().find(|words| text.contains(**words))?;
        Some(format!("named a cause that the row does not have, {cause:?}"))
    }
}

impl Pair {
    /// Runs `play`, and fails if `status` was wrong at any time.
    pub(in crate::faults) fn sample_during<T>(
        &self,
        limit: Duration,
        play: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let started_at = Instant::now();
        let start_time = SystemTime::now();
        let row = self.site.row;
        let [is_played, is_sampled] = &[false; 2].map(AtomicBool::new);
        let (played, samples, hosts) = thread::scope(|scope| {
            let probe =
                |host| scope.spawn(move || repeat(is_sampled, PROBE_PAUSE, || self.probe(host, started_at)));
            let probes: Vec<_> = (0..row.voters()).map(probe).collect();
            let sampler = scope.spawn(|| repeat(is_played, CALL_PAUSE, || self.sample(started_at)));
            let played = play();
            is_played.store(true, Ordering::Relaxed);
            let samples = sampler.join().expect("a call does not panic");
            is_sampled.store(true, Ordering::Relaxed);
            let hosts: Vec<_> = (probes
                .into_iter()
                .map(|probe| probe.join().expect("a probe does not panic")))
            .collect();
            (played, samples, hosts)
        });
        let takeovers = self.takeovers_since(start_time);
        let truth = Truth { hosts, takeovers };
        let causes = false_causes(row.fault, row.has_plain_voter());
        let describe = |sample: &Sample| {
            let why = judge(sample, &truth, limit, &causes)?;
            let Sample {
                begun,
                ended,
                document,
                ..
            } = sample;
            let [verdict, summary, advice] = ["verdict", "summary", "advice"].map(|name| &document[name]);
            Some(format!(
                "from {begun:.1?} to {ended:.1?}, status {why}: {verdict} {summary} {advice}"
            ))
        };
        let wrong: Vec<String> = samples.iter().filter_map(describe).collect();
        ensure(wrong.is_empty(), || {
            let also = played.as_ref().err().map(|failure| format!("\nalso: {failure}"));
            format!(
                "{} of {} samples are wrong: {}{}",
                wrong.len(),
                samples.len(),
                wrong[0],
                also.unwrap_or_default()
            )
        })?;
        let played = played?;
        ensure(samples.iter().any(|sample| sample.succeeded), || {
            "no sample has succeeded".to_owned()
        })?;
        Ok(played)
    }

    fn takeovers_since(&self, start_time: SystemTime) -> Vec<Duration> {
        let takeover = |line: &str| {
            let event: Value = serde_json::from_str(line).ok()?;
            if event["event"] != "serving" {
                return None;
            }
            let at_ms = event["at_ms"].as_u64()?;
            (UNIX_EPOCH + Duration::from_millis(at_ms))
                .duration_since(start_time)
                .ok()
        };
        let logs: String = (0..self.site.row.voters())
            .map(|host| self.text("log", host))
            .collect();
        logs.lines().filter_map(takeover).collect()
    }

    /// The host that calls `status`: the one without the fault, unless it is off.
    fn observer(&self) -> usize {
        let host = self.site.row.server().unwrap_or(STANDBY);
        let is_on = |host: usize| self.site.is_on[host].load(Ordering::Relaxed);
        if !is_on(host) && is_on(1 - host) {
            1 - host
        } else {
            host
        }
    }

    /// `None` if the call was killed with its host.
    fn sample(&self, started_at: Instant) -> Option<Sample> {
        let host = self.observer();
        let mut command = self.site.program(host);
        command.arg("status").arg(self.site.name(host)).arg("--json");
        // For a device, only this option makes the exit code follow the verdict.
        command.args((self.site.row.program != Program::Mount).then_some("--service"));
        let begun = started_at.elapsed();
        let output = command.output().ok()?;
        Some(Sample {
            begun,
            ended: started_at.elapsed(),
            succeeded: output.status.code()? == 0,
            document: serde_json::from_slice(&output.stdout).unwrap_or_default(),
        })
    }

    fn probe(&self, host: usize, started_at: Instant) -> Option<Served> {
        let row = self.site.row;
        if matches!(row.program, Program::Etcd | Program::Replicas) && row.fault != Fault::RoomGone {
            // One key, so that the probes do not fill the store.
            self.call_gateway(host, "kv/put", &json!({ "key": "cHJvYmU=" }))
                .ok()?;
        } else if row.program != Program::Mount || host == self.observer() {
            self.serves(host).ok()?;
        } else {
            return None;
        }
        let at = started_at.elapsed();
        let observer = self.observer();
        // A program keeps running for a while on a host that has lost its network.
        let connect = || {
            std::net::TcpStream::connect_timeout(&self.site.lan.addr(host), REQUEST_TIME).during("connecting")
        };
        let is_reachable = row.program != Program::Run || self.on_host(observer, connect).is_ok();
        Some(Served { at, is_reachable })
    }
}

/// Collects the results of `step` until `is_over`.
fn repeat<T>(is_over: &AtomicBool, pause: Duration, step: impl Fn() -> Option<T>) -> Vec<T> {
    let mut results = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        results.extend(step());
        thread::sleep(pause);
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::STATUS_TIME;

    #[test]
    fn each_kind_of_false_reply_is_found() {
        // One host serves for the first 20 s, with a switchover at 14 s.
        let served = |seconds| Served {
            at: Duration::from_secs(seconds),
            is_reachable: true,
        };
        let truth = Truth {
            hosts: vec![(0..=20).map(served).collect()],
            takeovers: vec![Duration::from_secs(14)],
        };
        for (begun, ended, verdict, summary, expected) in [
            (5, 6, "healthy", "", ""),
            (5, 6, "down", "", "while the cluster served"),
            (13, 14, "down", "", ""),
            (19, 22, "down", "", ""),
            (29, 30, "degraded", "", ""),
            (31, 32, "degraded", "", "nothing had served"),
            (5, 16, "healthy", "", "took more"),
            (25, 26, "down", "it also claims to lead", "a cause"),
        ] {
            let sample = Sample {
                begun: Duration::from_secs(begun),
                ended: Duration::from_secs(ended),
                succeeded: verdict != "down",
                document: json!({ "verdict": verdict, "summary": summary }),
            };
            let why = judge(
                &sample,
                &truth,
                STATUS_TIME,
                &false_causes(Fault::ProcessGone, false),
            )
            .unwrap_or_default();
            assert!(
                why.contains(expected) && why.is_empty() == expected.is_empty(),
                "{sample:?}: {why}"
            );
        }
    }
}
