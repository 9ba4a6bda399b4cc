//! Sends the same random requests to real etcd and to the gateway. Their responses must be equal.
//!
//! A seed is one round, which begins and ends without keys and leases. Its first half compacts, and
//! its second half watches. etcd reads previous values late, so a compaction could take them from
//! an open watch.

mod duplicates;
mod random;
mod response;
mod stop;
mod streams;
mod users;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use ostrakon_harness::cluster::{Cluster, Options};
use ostrakon_harness::failure::{Failure, Result, ensure};
use ostrakon_harness::gateways::{Gateways, Role, wait_healthy};
use ostrakon_harness::scratch;

use crate::client::{Client, Error, Watcher};
use crate::messages::{Compact, Delete, Event, Filter, Op, Put, RangeResponse, Revoke, Watch, WatchResponse};
use crate::requests::{UNBOUNDED, bytes, delete, get_all, put_together};
pub use random::Mix;
use random::{LARGE_OPS, LEASES, Random, Request};
use response::{brief, call};

/// Random requests in each half of a round.
const HALF_REQUESTS: usize = 50;

/// After this many seeds with a difference, a run ends.
const FAILURES_MAX: usize = 10;

const QUICK_HASHES: [&str; 2] = ["--bcrypt-cost", "4"];

/// What a run has compared.
#[derive(Default, Debug)]
pub struct Stats {
    /// Requests that both servers have answered.
    pub responses: usize,
    /// Requests that both have refused, by the text of the error.
    pub refusals: BTreeMap<String, usize>,
    /// Events of watches.
    pub events: usize,
}

impl Stats {
    fn count<T>(&mut self, response: &std::result::Result<T, Error>) -> Result<()> {
        match response {
            Ok(_) => self.responses += 1,
            Err(Error::Status(_, text)) => *self.refusals.entry(text.clone()).or_default() += 1,
            Err(broken) => return Err(broken.clone().into()),
        }
        Ok(())
    }
}

/// Runs these seeds. The failure has the first difference of each seed, the shortest one first.
pub fn run(binary: &Path, seeds: std::ops::Range<u64>, mix: Mix) -> Result<Stats> {
    let mut stats = Stats::default();
    let mut failures = Vec::new();
    let mut servers = Servers::start(binary, mix)?;
    for seed in seeds {
        let etcd = Client::connect(servers.etcd)?;
        let gateway = Client::connect(servers.gateways.addr(0))?;
        let mut random = Random::new(seed, mix);
        let played = match mix {
            Mix::Streams => {
                // An idle connection would delay the stop.
                drop(gateway);
                streams::play([servers.etcd, servers.gateways.addr(0)], &mut random, &mut stats)
                    .and_then(|()| stop::play(&mut servers, &mut random, &mut stats))
            }
            Mix::Users => {
                let clients = [etcd, gateway, Client::connect(servers.gateways.addr(1))?];
                users::play(clients, random, &mut stats)
            }
            Mix::All | Mix::Nested | Mix::Large => {
                let clients = [etcd, gateway];
                let keys = RangeResponse::default();
                Round {
                    clients,
                    random,
                    keys,
                    compacted: 0,
                    stats: &mut stats,
                }
                .play()
            }
        };
        if let Err(failure) = played {
            let name = format!("{mix:?}").to_lowercase();
            let stderr = servers
                .gateways
                .cluster
                .get(servers.gateways.node(0))
                .stderr_tail(3);
            failures.push(format!(
                "{failure}\n{stderr}replay: cargo xtask etcd compare --mix {name} --seed {seed} --seeds 1"
            ));
            if failures.len() == FAILURES_MAX {
                break;
            }
            // The two stores may differ now.
            servers = Servers::start(binary, mix)?;
        }
    }
    failures.sort_by_key(String::len);
    ensure(failures.is_empty(), || failures.join("\n\n")).map(|()| stats)
}

struct Servers {
    gateways: Gateways,
    etcd: SocketAddr,
}

impl Servers {
    fn start(binary: &Path, mix: Mix) -> Result<Self> {
        let mut gateways = Gateways::start(binary, &scratch::dir(), "64M", &[])?;
        let large = format!("--max-txn-ops={LARGE_OPS}");
        let options: Vec<&str> = QUICK_HASHES
            .into_iter()
            .chain((mix == Mix::Large).then_some(&*large))
            .collect();
        gateways.add(Role::Both, &options)?;
        if mix == Mix::Users {
            gateways.add(Role::Gateway, &QUICK_HASHES)?;
        }
        let etcd = start_etcd(&mut gateways.cluster, &options)?;
        Ok(Self { gateways, etcd })
    }
}

/// Starts one member, which ends with the cluster.
fn start_etcd(cluster: &mut Cluster, options: &[&str]) -> Result<SocketAddr> {
    let addr = cluster.free_addr()?;
    let clients = format!("http://{addr}");
    let peers = format!("http://{}", cluster.free_addr()?);
    let mut command = Command::new("etcd");
    command
        .args([
            "--listen-client-urls",
            &clients,
            "--advertise-client-urls",
            &clients,
        ])
        .args([
            "--listen-peer-urls",
            &peers,
            "--initial-advertise-peer-urls",
            &peers,
        ])
        .args(["--initial-cluster", &format!("default={peers}")])
        // Even a lone member waits for an election.
        .args(["--heartbeat-interval", "10", "--election-timeout", "100"])
        .args(options)
        .arg("--data-dir")
        .arg(cluster.dir().join("etcd"))
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    cluster.start("etcd", Options::default(), command)?;
    wait_healthy(addr).map_err(|failure| cluster.failed(&failure.to_string()))?;
    Ok(addr)
}

/// Each pair has etcd first, and the gateway second.
struct Round<'a> {
    clients: [Client; 2],
    random: Random,
    /// All keys after the last request.
    keys: RangeResponse,
    compacted: i64,
    stats: &'a mut Stats,
}

impl Round<'_> {
    fn play(mut self) -> Result<()> {
        self.send(&Request::Op(Op::Range(get_all())))?;
        let mut watches = Vec::new();
        for number in 0..2 * HALF_REQUESTS {
            let may_compact = number < HALF_REQUESTS;
            if !may_compact && self.random.one_in(10) {
                watches.extend(self.begin_watch()?);
            }
            let request = self.random.request(may_compact);
            self.send(&request)?;
        }
        // Each watch gets an event of one of the last two changes, and so knows its end.
        let puts = self.random.last_keys().into_iter().map(|key| Put {
            key,
            ..Put::default()
        });
        self.send(&Request::Op(Op::Range(get_all())))?;
        self.send(&Request::Op(Op::Txn(put_together(puts))))?;
        self.send(&Request::Op(Op::Delete(Delete {
            range_end: bytes(UNBOUNDED),
            ..delete(UNBOUNDED)
        })))?;
        for (watch, watchers) in watches {
            self.end_watch(&watch, watchers)?;
        }
        for id in LEASES {
            self.send(&Request::Revoke(Revoke { id }))?;
        }
        self.send(&Request::Compact(Compact {
            revision: self.random.now,
            physical: true,
        }))
    }

    fn send(&mut self, request: &Request) -> Result<()> {
        let responses = self.clients.each_ref().map(|client| call(client, request));
        equal(request, &responses).map_err(|failure| {
            let keys = brief(&self.keys);
            let compacted = self.compacted;
            Failure::new(format!(
                "{failure}\n  before: {keys}, compacted in this round at {compacted}"
            ))
        })?;
        self.stats.count(&responses[0])?;
        if let (Request::Compact(compact), Ok(_)) = (request, &responses[0]) {
            self.compacted = compact.revision;
        }
        // An equal response may hide a different effect.
        let after = self.clients.each_ref().map(|client| client.call(&get_all()));
        equal(&("all keys after", request), &after)?;
        let [after, _] = after;
        self.keys = after?;
        self.random.now = self.keys.header.revision;
        Ok(())
    }

    /// Returns `None` if the watch begins at a compacted revision.
    fn begin_watch(&mut self) -> Result<Option<(Watch, [Watcher; 2])>> {
        if self.compacted == 0 {
            // Some watches begin just before and just after the compacted revision, so it must be known.
            let revision = self.random.now;
            self.send(&Request::Compact(Compact {
                revision,
                physical: true,
            }))?;
            self.compacted = revision;
        }
        let watch = self.random.watch(self.compacted);
        let [theirs, ours] = self.clients.each_ref().map(|client| client.watch(watch.clone()));
        let theirs = theirs?;
        let ours = ours?;
        equal(&watch, &[theirs.1, ours.1])?;
        let mut watchers = [theirs.0, ours.0];
        if !(1..self.compacted).contains(&watch.start_revision) {
            return Ok(Some((watch, watchers)));
        }
        // etcd leaves the revision out of this header.
        let without_header = |response| WatchResponse {
            header: Default::default(),
            ..response
        };
        let ends = watchers
            .each_mut()
            .map(|watcher| watcher.response().map(without_header));
        equal(&watch, &ends).map(|()| None)
    }

    fn end_watch(&mut self, watch: &Watch, watchers: [Watcher; 2]) -> Result<()> {
        let last = self.random.now - i64::from(watch.filters.contains(&Filter::NoDelete.into()));
        let [theirs, ours] = watchers.map(|watcher| events_through(watcher, last));
        let theirs = theirs?;
        let ours = ours?;
        for index in 0..theirs.len().max(ours.len()) {
            equal(watch, &[theirs.get(index), ours.get(index)])?;
        }
        self.stats.events += theirs.len();
        Ok(())
    }
}

/// Servers may group the events differently, so the responses are joined.
fn events_through(mut watcher: Watcher, revision: i64) -> Result<Vec<Event>> {
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.kv.mod_revision < revision) {
        events.extend(watcher.events()?);
    }
    Ok(events)
}

fn equal<T: PartialEq + Debug>(request: &impl Debug, [theirs, ours]: &[T; 2]) -> Result<()> {
    ensure(theirs == ours, || {
        let request = brief(request);
        let theirs = brief(theirs);
        let ours = brief(ours);
        format!("the responses differ\n  request: {request}\n  etcd:    {theirs}\n  gateway: {ours}")
    })
}
