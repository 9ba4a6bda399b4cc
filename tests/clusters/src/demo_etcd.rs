//! `cargo xtask demo --etcd`: shows an etcd client through two fail-overs.
//!
//! The client speaks etcd's JSON, so nothing must be installed. It never repeats a request.

use std::io::{BufRead, BufReader, Lines};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use ostrakon_harness::cargo::{build_with_front, target_folder};
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, PATIENCE};
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::fronts::{Fault, Fronts, Role};
use ostrakon_harness::http;
use serde_json::{Value, json};

use super::demo::{Options, TIMES};
use super::words;

const KEY: &str = "town";

/// Each fault, its title, and the values that the client puts before and during it.
const ACTS: [(Fault, &str, [&str; 2]); 2] = [
    (Fault::Kill, "is killed (SIGKILL)", ["Athens", "Delphi"]),
    (Fault::Freeze, "freezes (SIGSTOP)", ["Sparta", "Olympia"]),
];

pub(crate) fn run(options: &Options) -> Result<()> {
    let cluster = Cluster::unformatted(&build_with_front(false)?, &target_folder(), "demo")?;
    let mut demo = Demo {
        fronts: Fronts::on(cluster),
        started: Instant::now(),
        puts: 0,
    };
    options.begin(&mut demo.fronts.cluster);
    let outcome = demo.play();
    options.end(&demo.fronts.cluster);
    demo.fronts.explain(outcome)
}

struct Demo {
    fronts: Fronts,
    started: Instant,
    /// The puts that were answered. The key's version must be the same.
    puts: u64,
}

impl Demo {
    fn play(&mut self) -> Result<()> {
        println!("\n1. Two hosts run `ostrakon etcd` on one image file");
        self.fronts.cluster.tool().format_store("64M")?;
        for _ in 0..2 {
            let host = self.fronts.add(Role::Both, &TIMES)?;
            self.say(&format!(
                "host{host} serves etcd clients at {}",
                self.fronts.url(host)
            ));
        }
        for (number, (fault, title, values)) in (2..).zip(ACTS) {
            println!("\n{number}. The leader {title}, while a client uses the other host");
            self.fail_over(fault, title, values)?;
        }
        println!(
            "\nNo request failed. Each of the {} puts happened once, and its watch reported it. {:.1} s in all.",
            self.puts,
            self.started.elapsed().as_secs_f32()
        );
        Ok(())
    }

    fn fail_over(&mut self, fault: Fault, title: &str, [before, during]: [&str; 2]) -> Result<()> {
        let leader = self.fronts.leader()?;
        let other = 1 - leader;
        let addr = self.fronts.addr(other);
        let mut watch = call(
            addr,
            "watch",
            &json!({ "create_request": { "key": encoded(KEY) } }),
        )?;
        let created = watch.next()?;
        ensure(created["result"]["created"] == true, || {
            format!("expected a new watch, found {created}")
        })?;
        self.say(&format!("a client of host{other} watches the key `{KEY}`"));
        self.put(addr, before, &mut watch)?;
        self.say(&format!("host{leader}, the leader, {title}"));
        self.fronts.strike(leader, fault)?;
        self.put(addr, during, &mut watch)?;
        let successor = self.fronts.leader()?;
        ensure(successor == other, || {
            format!("the device names host{successor} as leader, expected host{other}")
        })?;
        self.fronts.revive(leader)?;
        self.say(&format!("host{leader} is back, and serves clients again"));
        Ok(())
    }

    /// Puts a value, and checks that the watch reports exactly this change.
    fn put(&mut self, addr: SocketAddr, value: &str, watch: &mut Answers) -> Result<()> {
        let (from, sent) = (self.fronts.cluster.log().mark(), Instant::now());
        self.say(&format!("the client sends `put {KEY} {value}`"));
        let request = json!({ "key": encoded(KEY), "value": encoded(value) });
        let revision = number(&call(addr, "kv/put", &request)?.next()?["header"]["revision"])?;
        let waited_ms = sent.elapsed().as_secs_f32() * 1e3;
        self.puts += 1;
        self.narrate(from);
        self.say(&format!(
            "the put is answered after {waited_ms:.0} ms, with revision {revision}"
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

    /// Prints the steps of a fail-over, if there was one.
    fn narrate(&self, from: Mark) {
        let cluster = &self.fronts.cluster;
        let steps = [Kind::Elected, Kind::Fencing, Kind::Fenced, Kind::Serving];
        for record in cluster.log().since(from) {
            if let Some(deed) = words::deed(cluster, &record).filter(|_| steps.contains(&record.event.kind)) {
                let host = words::host(cluster, record.mount);
                self.say_at(record.seen, &format!("{host} {deed}"));
            }
        }
    }

    fn say(&self, sentence: &str) {
        self.say_at(Instant::now(), sentence);
    }

    fn say_at(&self, moment: Instant, sentence: &str) {
        println!("{}", words::line(moment - self.started, sentence));
    }
}

/// The answers to one call. Each is a line of JSON.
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
        line.ok_or_else(|| Failure::new("the front has closed the connection"))?
            .during("reading from the front")
    }

    fn next(&mut self) -> Result<Value> {
        let line = self.line()?;
        serde_json::from_str(&line).map_err(|_| Failure::new(format!("expected JSON, found {line:?}")))
    }
}

fn encoded(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// etcd's JSON has numbers of 64 bits in quotes.
fn number(value: &Value) -> Result<u64> {
    let number = value.as_str().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Failure::new(format!("expected a number in quotes, found {value}")))
}
