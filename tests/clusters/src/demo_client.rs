//! The etcd client of the demos. It speaks etcd's JSON, so nothing must be installed. It never repeats
//! a request.

use std::io::{BufRead, BufReader, Lines};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, PATIENCE};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::http;
use serde_json::{Value, json};

use super::words;

const KEY: &str = "town";

/// Puts and watches one key, and prints what it sees.
pub(crate) struct Client {
    started: Instant,
    /// The number of acknowledged puts, which must equal the key's version.
    puts: u64,
}

/// A gateway, and a watch of the key there.
pub(crate) struct Watch(SocketAddr, Answers);

impl Client {
    pub(crate) fn new() -> Self {
        let started = Instant::now();
        Self { started, puts: 0 }
    }

    pub(crate) fn watch(&self, host: usize, addr: SocketAddr) -> Result<Watch> {
        let mut watch = call(
            addr,
            "watch",
            &json!({ "create_request": { "key": encoded(KEY) } }),
        )?;
        let created = watch.next()?;
        ensure(created["result"]["created"] == true, || {
            format!("expected a new watch, found {created}")
        })?;
        self.say(&format!("a client of host{host} watches the key `{KEY}`"));
        Ok(Watch(addr, watch))
    }

    pub(crate) fn sum_up(&self) {
        println!(
            "\nNo request failed. Each of the {} puts was applied once, and its watch reported it. Total \
             time: {:.1} s.",
            self.puts,
            self.started.elapsed().as_secs_f32()
        );
    }

    /// Puts a value, and checks that the watch reports exactly this change.
    pub(crate) fn put(
        &mut self,
        cluster: &Cluster,
        value: &str,
        Watch(addr, watch): &mut Watch,
    ) -> Result<()> {
        let (from, sent) = (cluster.log().mark(), Instant::now());
        self.say(&format!("the client sends `put {KEY} {value}`"));
        let request = json!({ "key": encoded(KEY), "value": encoded(value) });
        let revision = number(&call(*addr, "kv/put", &request)?.next()?["header"]["revision"])?;
        let waited_ms = sent.elapsed().as_secs_f32() * 1e3;
        self.puts += 1;
        self.narrate(cluster, from);
        self.say(&format!(
            "the put is acknowledged after {waited_ms:.0} ms, with revision {revision}"
        ));
        let answer = watch.next()?;
        let events = &answer["result"]["events"];
        let change = &events[0]["kv"];
        let is_expected = events[1].is_null()
            && change["value"] == encoded(value)
            && number(&change["mod_revision"])? == revision
            && number(&change["version"])? == self.puts;
        ensure(is_expected, || {
            format!("the watch reports {answer}, expected only put {}", self.puts)
        })?;
        self.say(&format!("the watch reports {value}, version {}", self.puts));
        Ok(())
    }

    /// Prints the steps of a failover, if there was one.
    fn narrate(&self, cluster: &Cluster, from: Mark) {
        let steps = [Kind::Elected, Kind::Fencing, Kind::Fenced, Kind::Serving];
        for record in cluster.log().since(from) {
            if let Some(deed) = words::deed(cluster, &record).filter(|_| steps.contains(&record.event.kind)) {
                let host = words::host(cluster, record.mount);
                self.say_at(record.seen, &format!("{host} {deed}"));
            }
        }
    }

    pub(crate) fn say(&self, sentence: &str) {
        self.say_at(Instant::now(), sentence);
    }

    pub(crate) fn say_at(&self, moment: Instant, sentence: &str) {
        println!("{}", words::line(moment - self.started, sentence));
    }
}

/// The responses to one call. Each is a line of JSON.
struct Answers(Lines<BufReader<TcpStream>>);

fn call(addr: SocketAddr, path: &str, request: &Value) -> Result<Answers> {
    let stream = http::send(addr, &format!("POST /v3/{path}"), &request.to_string(), PATIENCE)?;
    let mut answers = Answers(BufReader::new(stream).lines());
    let status = answers.line()?;
    while !answers.line()?.is_empty() {}
    match status.split(' ').nth(1) {
        Some("200") => Ok(answers),
        _ => Err(Failure::new(format!("{path}: {status}: {}", answers.line()?))),
    }
}

impl Answers {
    fn line(&mut self) -> Result<String> {
        let line = self.0.next();
        line.ok_or_else(|| Failure::new("the gateway has closed the connection"))?
            .during("reading from the gateway")
    }

    fn next(&mut self) -> Result<Value> {
        let line = self.line()?;
        serde_json::from_str(&line).map_err(|_| Failure::new(format!("expected JSON, found {line:?}")))
    }
}

fn encoded(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// etcd's JSON encodes 64-bit numbers as strings.
fn number(value: &Value) -> Result<u64> {
    let number = value.as_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Failure::new(format!("expected a number in quotes, found {value}")))
}
