//! How long clients on another host wait when the leader's process is killed or frozen.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ostrakon_etcd_tests::client::Client;
use ostrakon_etcd_tests::requests;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::gateways::Fault;

use super::figure::{Column, Figure};
use super::system::System;
use crate::report::spread;

/// etcd loses a put that it has passed to a dead leader, and says so only after 7 s. So a second
/// client gives each put up after this time, and sends the next.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_millis(100);

const VALUE_BYTES: usize = 100;

/// Bounds the attempts while a server refuses at once.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// One system's rounds with one fault.
pub(super) struct Pauses {
    fault: Fault,
    /// The second client gives each put up after this time.
    retry_timeout: Duration,
    patient: Vec<Duration>,
    hasty: Vec<Duration>,
    failed: usize,
}

impl Pauses {
    pub(super) const fn new(fault: Fault, retry_timeout: Duration) -> Self {
        Self {
            fault,
            retry_timeout,
            patient: Vec::new(),
            hasty: Vec::new(),
            failed: 0,
        }
    }

    /// Runs one round.
    pub(super) fn measure(&mut self, system: &mut System) -> Result<()> {
        let Self {
            fault, retry_timeout, ..
        } = *self;
        let leader = system.leader()?;
        let addr = system.addr((leader + 1) % system.hosts());
        let killed = &OnceLock::new();
        let (signal, [first, second]) = std::thread::scope(|scope| {
            let clients = [TEST_TIMEOUT, retry_timeout]
                .map(|timeout| scope.spawn(move || put_through(addr, timeout, killed)));
            std::thread::sleep(Duration::from_millis(fastrand::u64(500..1000)));
            let signal = system.inject(leader, fault);
            killed.get_or_init(Instant::now);
            (
                signal,
                clients.map(|client| client.join().expect("no client panics")),
            )
        });
        signal?;
        let (wait, errors) = first?;
        self.patient.push(wait);
        self.failed += errors;
        self.hasty.push(second?.0);
        system.restart(leader, fault)
    }

    pub(super) fn column(&self) -> Column {
        let rows = [
            ("the client waits".to_owned(), spread(&self.patient)),
            (
                format!("failed puts in {} rounds", self.patient.len()),
                self.failed.to_string(),
            ),
            (
                format!("the client retries after {} ms", self.retry_timeout.as_millis()),
                spread(&self.hasty),
            ),
        ];
        let what_happens = match self.fault {
            Fault::Kill => "killed",
            Fault::Freeze => "frozen",
        };
        rows.map(|(what, value)| Figure::plain(format!("leader {what_happens}: {what}"), value))
            .into()
    }
}

/// Puts until some puts that began after the kill are acknowledged. Returns the longest time between
/// two responses, and the number of failed puts.
fn put_through(addr: SocketAddr, timeout: Duration, killed: &OnceLock<Instant>) -> Result<(Duration, usize)> {
    // A dying leader may still acknowledge the first ones.
    const RESPONSES_AFTER_KILL: usize = 20;
    let mut acknowledged = Instant::now();
    let mut longest = Duration::ZERO;
    let mut connection = None;
    let mut responses = 0;
    let mut failed = 0;
    while responses < RESPONSES_AFTER_KILL {
        let is_after_kill = killed.get().is_some();
        let put = connection
            .take()
            .map_or_else(|| Client::with_timeout(addr, timeout), Ok)
            .and_then(|open| {
                open.call(&requests::put("pause", &"v".repeat(VALUE_BYTES)))?;
                Ok(open)
            });
        match put {
            Ok(open) => {
                connection = Some(open);
                longest = longest.max(acknowledged.elapsed());
                acknowledged = Instant::now();
                responses += usize::from(is_after_kill);
            }
            Err(error) => {
                ensure(acknowledged.elapsed() < TEST_TIMEOUT, || {
                    format!("{addr} acknowledges no put: {error:?}")
                })?;
                failed += 1;
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }
    Ok((longest, failed))
}
