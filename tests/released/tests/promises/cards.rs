//! The commands of docs/firmware/cards.md, on the card of a simulated firmware pair.

use std::fs;
use std::process::Command;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::processes::output;
use ostrakon_released::Trial;
use ostrakon_simulator::appliance::cards::Declaration;
use ostrakon_simulator::appliance::{Appliance, Call, Chassis};
use serde_json::{Value, json};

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

/// Returns the exit code and the messages.
fn attempt(trial: &Trial, line: &str) -> (Option<i32>, String) {
    let output = trial.command(line).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn prepared_card(volume: &str) -> Trial {
    let trial = Trial::new(binary_under_test()).unwrap();
    let format = format!("format IMAGE --size {volume} --quorum-count 1 --kv-volume-bytes {volume}");
    trial.run(&format).unwrap();
    trial
}

#[test]
fn defaults_that_overfill_a_card_fit_the_advised_declaration() {
    let import = |trial: &Trial| {
        let line = |number: usize| json!({ "key": number.to_string(), "value": "v".repeat(250) });
        let defaults: Value = (0..5_000).map(line).collect();
        trial.write("defaults", defaults.to_string()).unwrap();
        attempt(trial, "kv import IMAGE defaults --offline")
    };

    let (code, refusal) = import(&prepared_card("2M"));
    assert!(code == Some(3) && !refusal.contains("grow"), "{refusal}");
    assert!(
        refusal.contains("memory declaration") && refusal.contains("`format`"),
        "{refusal}"
    );

    let (_, advice) = refusal.split_once("volume_bytes to ").unwrap();
    let mib: u64 = advice.split_once('M').unwrap().0.parse().unwrap();
    let trial = prepared_card(&format!("{mib}M"));
    assert_eq!(import(&trial).0, Some(0));
    let mut rig = boot(&fs::read(trial.cluster.image()).unwrap(), mib << 20, 256);
    assert!(rig.call(0, Call::Put(b"k".into(), b"v".into())).succeeded());
}

#[test]
fn no_command_makes_a_card_unusable_in_silence() {
    let trial = prepared_card("2M");
    let card = fs::read(trial.cluster.image()).unwrap();

    for options in ["--size 8M", "--store-request-max 8K"] {
        let (code, refusal) = attempt(&trial, &format!("grow IMAGE {options}"));
        assert!(
            code == Some(3) && refusal.contains("memory declaration"),
            "{refusal}"
        );
        assert!(fs::read(trial.cluster.image()).unwrap() == card);
    }

    let (code, warning) = attempt(&trial, "grow IMAGE --size 8M --force");
    assert!(
        code == Some(0) && warning.contains("memory declaration"),
        "{warning}"
    );
    let mut rig = boot(&fs::read(trial.cluster.image()).unwrap(), 8 << 20, 256);
    assert!(rig.call(0, Call::Put(b"k".into(), b"v".into())).succeeded());

    let (_, warning) = attempt(&trial, "set-quorum-count IMAGE 3");
    assert!(warning.contains("firmware pair"), "{warning}");
}

#[test]
fn card_takes_only_keys_and_values_that_its_firmware_could_write() {
    let trial = prepared_card("2M");

    for (key_bytes, value_bytes, code, cause) in [
        (129, 1, 3, "at most 128"),
        (1, 369, 3, "Raise value_bytes"),
        (128, 368, 0, ""),
    ] {
        let line = json!({ "key": "k".repeat(key_bytes), "value": "v".repeat(value_bytes) });
        trial.write("defaults", line.to_string()).unwrap();
        let (found, text) = attempt(&trial, "kv import IMAGE defaults --offline --force");
        assert!(found == Some(code) && text.contains(cause), "{text}");
    }

    let mut rig = boot(&fs::read(trial.cluster.image()).unwrap(), 2 << 20, 368);
    assert!(rig.call(1, Call::List(Vec::new())).entries == [(vec![b'k'; 128], vec![b'v'; 368])]);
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
