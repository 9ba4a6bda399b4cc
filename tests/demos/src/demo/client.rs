//! The etcd client of the demos. It speaks etcd's JSON, so nothing must be installed. It never repeats
//! a request.

use std::io::{BufRead, BufReader, Lines};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::http;
use serde_json::{Value, json};

use crate::describe;

const KEY: &str = "town";

/// Puts and watches one key, and prints what it sees.
pub(crate) struct Client {
    started: Instant,
    /// The number of acknowledged puts, which must equal the key's version.
    puts: u64,
}

/// A gateway, and a watch of the key there.
pub(crate) struct Watch(SocketAddr, Responses);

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
        self.print(&format!("a client of host{host} watches the key `{KEY}`"));
        Ok(Watch(addr, watch))
    }

    pub(crate) fn print_summary(&self) {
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
        let from = cluster.log().mark();
        let sent = Instant::now();
        self.print(&format!("the client sends `put {KEY} {value}`"));
        let request = json!({ "key": encoded(KEY), "value": encoded(value) });
        let revision = number(&call(*addr, "kv/put", &request)?.next()?["header"]["revision"])?;
        let waited_ms = sent.elapsed().as_secs_f32() * 1e3;
        self.puts += 1;
        self.print_events(cluster, from);
        self.print(&format!(
            "the put is acknowledged after {waited_ms:.0} ms, with revision {revision}"
        ));
        let response = watch.next()?;
        let events = &response["result"]["events"];
        let change = &events[0]["kv"];
        let is_expected = events[1].is_null()
            && change["value"] == encoded(value)
            && number(&change["mod_revision"])? == revision
            && number(&change["version"])? == self.puts;
        ensure(is_expected, || {
            format!("the watch reports {response}, expected only put {}", self.puts)
        })?;
        self.print(&format!("the watch reports {value}, version {}", self.puts));
        Ok(())
    }

    /// Prints the steps of a failover, if there was one.
    fn print_events(&self, cluster: &Cluster, from: Mark) {
        let steps = [Kind::Elected, Kind::Fencing, Kind::Fenced, Kind::Serving];
        for record in cluster.log().since(from) {
            if steps.contains(&record.event.kind)
                && let Some(event) = describe::event(cluster, &record)
            {
                let host = describe::host(cluster, record.node);
                self.print_at(record.seen, &format!("{host} {event}"));
            }
        }
    }

    pub(crate) fn print(&self, message: &str) {
        self.print_at(Instant::now(), message);
    }

    pub(crate) fn print_at(&self, moment: Instant, message: &str) {
        println!("{}", describe::line(moment - self.started, message));
    }
}

/// The responses to one call. Each is a line of JSON.
struct Responses(Lines<BufReader<TcpStream>>);

fn call(addr: SocketAddr, path: &str, request: &Value) -> Result<Responses> {
    let stream = http::send(
        addr,
        &format!("POST /v3/{path}"),
        &request.to_string(),
        TEST_TIMEOUT,
    )?;
    let mut responses = Responses(BufReader::new(stream).lines());
    let status = responses.line()?;
    while !responses.line()?.is_empty() {}
    match status.split(' ').nth(1) {
        Some("200") => Ok(responses),
        _ => Err(Failure::new(format!("{path}: {status}: {}", responses.line()?))),
    }
}

impl Responses {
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
