//! A pair of release 0.7.0 whose second replica was promoted, and has served.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::NodeId;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::released::stored;
use ostrakon_harness::wait::retry;
use ostrakon_released::Trial;
use serde_json::Value;

fn start(trial: &mut Trial, seat: u8) -> Result<NodeId> {
    trial.write(
        format!("copy{seat}"),
        stored(&format!("c0e7558b/copy{seat}.img"))?,
    )?;
    let addr = trial.cluster.free_addr()?;
    let copy_addr = trial.cluster.free_addr()?;
    let voter = trial.command(&format!(
        "mount IMAGE --json --copy copy{seat} --seat {seat} --server-addr {addr} --copy-addr {copy_addr}"
    ));
    trial.start(voter)
}

#[test]
fn abandoned_replica_is_overwritten_and_the_pair_migrates() -> Result<()> {
    let mut trial = Trial::of_stored(binary_under_test(), "c0e7558b/witness.img")?;
    // Seat 2 dials the address on the witness, so seat 1 replaces the stored one first.
    start(&mut trial, 1)?;
    retry("the abandoned replica to be out of date", || {
        let status = trial.run("status IMAGE --offline --json")?;
        let status: Value = serde_json::from_str(&status).unwrap();
        ensure(status["mirror"]["copies"][0]["epoch"].is_null(), || {
            status.to_string()
        })
    })?;
    start(&mut trial, 2)?;
    retry("two paired replicas with histories", || {
        let copies = trial.status()?["mirror"]["copies"].take();
        let is_migrated =
            |seat: usize| copies[seat]["standing"] == "paired" && copies[seat]["revision"].is_u64();
        ensure((0..2).all(is_migrated), || copies.to_string())
    })?;
    let expected = String::from_utf8(stored("c0e7558b/keys.jsonl")?).unwrap();
    assert_eq!(trial.run("kv get IMAGE '' --prefix --json")?, expected.trim());
    let replica = fs::read(trial.cluster.dir().join("copy1")).unwrap();
    assert!(!replica.windows(9).any(|bytes| bytes == b"abandoned"));
    Ok(())
}
