//! Two copies and a witness beside etcd with three members.

use ostrakon_harness::cargo::build;

use ostrakon_harness::failure::Result;

use super::go::Client;
use super::system::System;
use super::{Column, Entrance, measure, rows};
use crate::Bench;
use crate::peers::{Etcd, etcd_version};

const HEAD: [&str; 4] = [
    "",
    "two copies",
    "the same, at the standby",
    "etcd, three members",
];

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
