//! Two copies and a witness beside etcd with three members, and the time of a sweep.

use std::time::{Duration, Instant};

use ostrakon_harness::cargo::build;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::Mirrored;

use super::go::{Client, Load};
use super::system::System;
use super::{Column, Entrance, LONG, RATES, measure, rows};
use crate::Bench;
use crate::peers::{Etcd, etcd_version};
use crate::report::number;

const HEAD: [&str; 4] = [
    "",
    "two copies",
    "the same, at the standby",
    "etcd, three members",
];

const SWEEP_TEXT: &str = "\
The standby is killed, misses a second of puts, and starts again. The time runs from that start until there
are two copies. Both copies have MIB MiB, and lie on one disk. The load is 64 clients that put.";

/// The load is measured in windows of this length.
const WINDOW: Duration = Duration::from_secs(1);
const PUTS: Load = RATES[1].1;

pub(crate) fn run(bench: &mut Bench) -> Result<()> {
    if bench.program.is_none() {
        build("ostrakon-etcd", !cfg!(debug_assertions))?;
    }
    let (client, mib) = (Client::build()?, if bench.quick { 256 } else { 1024 });
    let mut columns: [Column; HEAD.len() - 1] = Default::default();
    for (entrance, column) in [Entrance::Leader, Entrance::Standby]
        .into_iter()
        .zip(&mut columns)
    {
        measure(
            bench,
            &client,
            (System::Copies(System::copies(bench, mib)?), entrance),
            column,
        )?;
    }
    let measured = Etcd::start_members(bench, 3, false).and_then(|etcd| {
        measure(
            bench,
            &client,
            (System::Etcd(etcd), Entrance::Leader),
            &mut columns[2],
        )
    });
    bench.report.optional(HEAD[3], measured);
    let text = format!(
        "As for the etcd front, beside etcd {}. All files lie on one disk.",
        etcd_version()
    );
    bench.report.table("Two copies", &text, &HEAD, &rows(&columns));
    Ok(())
}

pub(crate) fn sweeps(bench: &mut Bench) -> Result<()> {
    let (client, mib) = (Client::build()?, if bench.quick { 512 } else { 2048 });
    let mut hosts = System::copies(bench, mib)?;
    let leader = hosts.wait_for_two_copies()?;
    let addr = hosts.addr(leader);
    client.fill(addr, LONG)?;
    client.fill(addr, PUTS.keys)?;
    let rate = || -> Result<f64> {
        let times = client.run(addr, PUTS, WINDOW)?;
        Ok(times.each.len() as f64 / times.whole.as_secs_f64())
    };
    let mut rows = Vec::new();
    for has_load in [false, true] {
        let usual = (rate()? + rate()? + rate()?) / 3.0;
        hosts.kill(1 - leader)?;
        rate()?;
        let (mark, begun, mut rates) = (hosts.cluster.log().mark(), Instant::now(), Vec::new());
        hosts.start(1 - leader)?;
        while has_load && !has_paired(&hosts, mark) {
            rates.push(rate()?);
        }
        let paired = hosts.wait_for(leader, mark, "copies", |copies| copies["count"] == 2)?;
        // The last window may lie behind the sweep.
        rates.pop();
        let during = rates.iter().sum::<f64>() / rates.len() as f64;
        let rates = [usual, during].map(|rate| if has_load { number(rate) } else { String::new() });
        let name = if has_load { "under load" } else { "idle" };
        rows.push(
            [
                [name.to_owned(), number((paired.seen - begun).as_secs_f64())],
                rates,
            ]
            .concat(),
        );
        hosts.wait_for_two_copies()?;
    }
    let head = ["", "seconds", "puts a second: usually", "in the sweep"];
    bench.report.table(
        "Two copies: a host returns",
        &SWEEP_TEXT.replace("MIB", &mib.to_string()),
        &head,
        &rows,
    );
    Ok(())
}

fn has_paired(hosts: &Mirrored, from: Mark) -> bool {
    let found = hosts.cluster.log().find(from, |record| {
        (record.event.text("event") == Some("copies") && record.event.object["count"] == 2).then_some(())
    });
    found.is_some()
}
