//! The commands of docs/firmware/cards.md, on the card of a simulated firmware pair.

use std::fs;
use std::process::Command;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::processes::output;
use ostrakon_released::Trial;
use ostrakon_simulator::appliance::cards::Declaration;
use ostrakon_simulator::appliance::{Appliance, Call, Chassis};
use serde_json::Value;

const GUIDE: &str = include_str!("../../../../docs/firmware/cards.md");

/// Larger than the volume, as a real card is.
const CARD_BYTES: usize = 8 << 20;

/// Runs the guide's shell block that has this text on a card, and returns the card.
fn run_block(trial: &Trial, text: &str, card: &[u8]) -> Vec<u8> {
    let block = GUIDE
        .split("```")
        .filter_map(|part| part.strip_prefix("sh\n"))
        .find(|block| block.contains(text))
        .unwrap();
    let script = block.replace("ostrakon ", "\"$0\" ");
    trial.write(trial.cluster.image(), card).unwrap();
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", &script])
        .arg(&trial.program)
        .env("CARD", trial.cluster.image());
    shell.envs(
        trial
            .command("")
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    output(shell.current_dir(trial.cluster.dir())).unwrap();
    fs::read(trial.cluster.image()).unwrap()
}

fn boot(card: &[u8], volume_bytes: u64, value_bytes: usize) -> Appliance {
    let mut rig = Appliance::new(1);
    rig.chassis().insert_card(card);
    for board in &mut rig.chassis().boards {
        board.setup.declaration = Declaration {
            volume_bytes,
            value_bytes,
            watches: 1,
        };
    }
    rig.chassis().power_cycle();
    rig.until(Chassis::is_pair);
    rig
}

#[test]
fn pair_serves_a_prepared_card_and_its_restored_backup() {
    let trial = Trial::new(binary_under_test()).unwrap();
    let blank: Vec<u8> = vec![0; CARD_BYTES];
    let mut rig = boot(&run_block(&trial, "format", &blank), 4 << 20, 256);
    let entries: Vec<(Vec<u8>, Vec<u8>)> = (1..40).map(|byte| (vec![byte; 128], vec![!byte; 256])).collect();
    for (key, value) in entries.clone() {
        assert!(rig.call(0, Call::Put(key, value)).succeeded());
    }
    assert_eq!(rig.chassis().format_writes, 0);
    let pulled = rig.chassis().disk.bytes.clone();
    assert!(run_block(&trial, "kv export", &pulled) == pulled);
    let restored = run_block(&trial, "kv import", &run_block(&trial, "format", &blank));
    let mut rig = boot(&restored, 4 << 20, 256);
    assert!(rig.call(1, Call::List(Vec::new())).entries == entries);
    assert!(rig.call(1, Call::Put(b"k".into(), b"v".into())).succeeded());
}

#[test]
fn card_of_a_running_pair_takes_defaults_only_after_a_confirmation() {
    let trial = Trial::new(binary_under_test()).unwrap();
    let mut rig = boot(&vec![0; CARD_BYTES], 2 << 20, 256);
    for key in ["cfg/fan", "cfg/name"] {
        assert!(rig.call(1, Call::Put(key.into(), b"old".into())).succeeded());
    }
    let pulled = rig.chassis().disk.bytes.clone();
    trial.write(trial.cluster.image(), &pulled).unwrap();
    let defaults = trial.cluster.dir().join("defaults.jsonl");
    fs::write(&defaults, r#"{"key":"cfg/fan","value":"70"}"#).unwrap();
    let run = |line: &str| -> (Option<i32>, String) {
        let output = trial.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code(), text)
    };

    let import = format!("kv import IMAGE {} --offline --force", defaults.display());
    let (code, refusal) = run(&import);
    assert!(
        code == Some(3) && refusal.contains("--voters-are-stopped"),
        "{refusal}"
    );
    assert_eq!(run("kv get IMAGE cfg/fan --offline"), (Some(0), "old".to_owned()));
    let (_, status) = run("status IMAGE");
    assert!(status.contains("serial link cannot be queried"), "{status}");
    assert!(fs::read(trial.cluster.image()).unwrap() == pulled);

    let (code, text) = run(&format!("{import} --voters-are-stopped --io-timeout-ms 50"));
    assert_eq!(code, Some(0), "{text}");
    let mut rig = boot(&fs::read(trial.cluster.image()).unwrap(), 2 << 20, 256);
    let expected = [("cfg/fan", "70"), ("cfg/name", "old")].map(|(key, value)| (key.into(), value.into()));
    assert!(rig.call(1, Call::List(Vec::new())).entries == expected);
    assert!(rig.call(0, Call::Put(b"k".into(), b"v".into())).succeeded());
}

#[test]
fn prepared_card_matches_firmware_layout() {
    let trial = Trial::new(binary_under_test()).unwrap();
    // The superblock's geometry, and the store's label.
    let layout = || -> (Vec<u8>, Value) {
        let card = fs::read(trial.cluster.image()).unwrap();
        (
            card[16 * 4096..][144..200].into(),
            trial.status().unwrap()["store"]["label"].take(),
        )
    };
    for (volume, value) in [(2 << 20, 256), (8 << 20, 16_384)] {
        trial
            .write(
                trial.cluster.image(),
                &boot(&vec![0; CARD_BYTES], volume, value).chassis().disk.bytes,
            )
            .unwrap();
        let expected = layout();
        trial
            .run(&format!(
                "format IMAGE --force --quorum-count 1 --kv-volume-bytes {volume} --kv-value-bytes {value}"
            ))
            .unwrap();
        assert!(expected.1.is_object() && layout() == expected);
    }
    for (quorum, wrong) in [
        (1, "1M"),
        (1, "16M"),
        (1, "2M --kv-value-bytes 8K"),
        (1, "4M --clients-max 9"),
        (2, "4M"),
    ] {
        let line = format!("format IMAGE --force --quorum-count {quorum} --kv-volume-bytes {wrong}");
        assert_eq!(
            trial.command(&line).output().unwrap().status.code(),
            Some(2),
            "{line}"
        );
    }
}
