//! What killed commands and voters have left, as `stored/make-interrupted.sh` and `make-resync.sh` record it.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::Result;
use ostrakon_harness::released::stored;
use ostrakon_released::Trial;
use serde_json::Value;

fn assert_fails(trial: &Trial, line: &str, code: i32, cause: &str) {
    let output = trial.command(line).output().unwrap();
    let names_cause = String::from_utf8_lossy(&output.stderr).contains(cause);
    assert!(
        output.status.code() == Some(code) && names_cause,
        "{line}: {output:?}"
    );
}

#[test]
fn unfinished_import_is_refused_until_its_rerun() -> Result<()> {
    let mut trial = Trial::of_stored(binary_under_test(), "0.10.0/import.img")?;
    trial.write("input", stored("0.10.0/import-input.jsonl")?)?;
    let addr = trial.cluster.free_addr()?;
    trial.start(trial.command(&format!("mount IMAGE --json --server-addr {addr} --seat 2")))?;
    assert_fails(&trial, "kv get IMAGE k/100", 3, "kv accept-import");

    // Without --force, this succeeds only if the input still has the fingerprint in the mark.
    trial.run("kv import IMAGE input")?;

    assert_eq!(trial.run("kv get IMAGE k/ --prefix --count")?, "200");
    for key in [100, 299] {
        assert_eq!(
            trial.run(&format!("kv get IMAGE k/{key}"))?,
            format!("{key:08000}")
        );
    }
    Ok(())
}

#[test]
fn salvaged_export_reports_its_unfinished_import() -> Result<()> {
    let mut trial = Trial::new(binary_under_test())?;
    trial.run("format IMAGE --size 16M --quorum-count 1 --store")?;
    trial.write("export", stored("0.10.0/import-salvaged.jsonl")?)?;
    trial.elect(1)?;

    assert_fails(&trial, "kv import IMAGE export", 10, "an unfinished import");

    assert_eq!(trial.run("kv get IMAGE k/ --prefix --count")?, "62");
    assert_eq!(trial.run("kv get IMAGE k/100")?, format!("{:08000}", 100));
    Ok(())
}

#[test]
fn witness_without_an_id_is_no_volume_until_convert_is_rerun() -> Result<()> {
    let mut trial = Trial::of_stored(binary_under_test(), "0.10.0/convert-witness.img")?;
    trial.write("copy", stored("0.10.0/convert-copy.img")?)?;
    let has_keys = |trial: &Trial| {
        let witness = fs::read(trial.cluster.image()).unwrap();
        witness.windows(9).any(|bytes| bytes == b"value-1-2")
    };
    assert!(has_keys(&trial));
    assert_fails(&trial, "status IMAGE", 4, "no ostrakon volume");

    trial.run("mirror convert IMAGE --copy copy --voters-are-stopped")?;

    assert!(!has_keys(&trial));
    let [addr, copy_addr] = [trial.cluster.free_addr()?, trial.cluster.free_addr()?];
    trial.start(trial.command(&format!(
        "mount IMAGE --json --copy copy --seat 1 --server-addr {addr} --copy-addr {copy_addr}"
    )))?;
    super::stored::assert_keys_and_history(&trial, "0.4.0");
    Ok(())
}

#[test]
fn half_resynced_replica_gets_its_keys_back_from_its_undo_file() -> Result<()> {
    const PROMOTE: &str = "mirror promote IMAGE --copy copy --accept-loss";

    let mut trial = Trial::of_stored(binary_under_test(), "0.11.0/resync-witness.img")?;
    trial.write("copy", stored("0.11.0/resync-copy2.img")?)?;
    assert_fails(&trial, PROMOTE, 3, "undo file");

    trial.write("copy.undo", stored("0.11.0/resync-copy2.img.undo")?)?;
    trial.run(PROMOTE)?;

    let [addr, copy_addr] = [trial.cluster.free_addr()?, trial.cluster.free_addr()?];
    trial.start(trial.command(&format!(
        "mount IMAGE --json --copy copy --seat 2 --server-addr {addr} --copy-addr {copy_addr}"
    )))?;
    let expected: Vec<String> = (100..300).map(|key| format!("paired-{key:02000}")).collect();
    let listed = trial.run("kv get IMAGE k/ --prefix --json")?;
    let lines = listed
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let found: Vec<String> = lines
        .filter_map(|line| Some(line["value"].as_str()?.to_owned()))
        .collect();
    let first_difference = found
        .iter()
        .zip(&expected)
        .position(|(found, expected)| found != expected);
    assert_eq!((found.len(), first_difference), (expected.len(), None));
    Ok(())
}
