//! The current program must read the files in `stored/` as the release that wrote them did.

use std::fs;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::cluster::event::Kind;
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::gateways::wait_healthy;
use ostrakon_harness::http;
use ostrakon_harness::released::stored;
use ostrakon_released::Trial;
use serde_json::{Value, json};

fn open(name: &str) -> Trial {
    Trial::of_stored(binary_under_test(), &format!("{name}.img")).unwrap()
}

fn text(name: &str) -> String {
    String::from_utf8(stored(name).unwrap())
        .unwrap()
        .trim()
        .to_owned()
}

fn lines(text: &str) -> Value {
    text.lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .collect()
}

/// Objects may have gained fields. All else must be equal.
fn assert_holds(found: &Value, expected: &Value, place: &str) {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            for (name, expected) in expected {
                let place = format!("{place}.{name}");
                // Early releases printed these two values under other names.
                let name = match name.as_str() {
                    "fenced" if expected.is_object() => "silent_up_to",
                    "barren" => "unreachable",
                    name => name,
                };
                assert_holds(found.get(name).expect(&place), expected, &place);
            }
        }
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            for (found, expected) in found.iter().zip(expected) {
                assert_holds(found, expected, place);
            }
        }
        _ => assert_eq!(found, expected, "{place}"),
    }
}

fn assert_status(trial: &Trial, name: &str, except: &[&str]) {
    let mut expected = lines(&text(&format!("{name}.json")))[0].take();
    for field in ["device", "read_ms"].iter().chain(except) {
        expected.as_object_mut().unwrap().remove(*field);
    }
    // Prose may change between releases.
    if let Some(Value::Object(leader)) = expected.get_mut("leader") {
        leader.remove("summary");
        leader.remove("advice");
    }
    assert_holds(&trial.status().unwrap(), &expected, name);
}

/// Elects a leader in a higher term. A leader of the image that did not stop must be fenced first.
fn assert_elects(trial: &mut Trial) {
    let before = trial.status().unwrap();
    let old = &before["server"];
    if old["live"] == true {
        trial
            .run(&format!(
                "fence IMAGE {} --confirmed",
                old["rid"].as_str().unwrap()
            ))
            .unwrap();
    }
    let (_, serving) = trial.elect(before["quorum_count"].as_u64().unwrap()).unwrap();
    assert!(serving.event.term > old["term"].as_u64());
    let events = trial.cluster.log().since(Mark::START);
    let mut fences = events.iter().filter(|record| record.event.kind == Kind::Fenced);
    assert_eq!(
        old["live"],
        fences.any(|record| record.event.object["victim_rid"] == old["rid"])
    );
}

/// Returns the message, and checks that the image is unchanged.
fn refusal(trial: &Trial, line: &str, code: i32) -> String {
    let before = fs::read(trial.cluster.image()).unwrap();
    let output = trial.command(line).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    assert!(before == fs::read(trial.cluster.image()).unwrap(), "{line}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn commands_suggest_upgrade_for_original_layout() {
    let trial = open("5e30c49/clean");
    let remedy = format!("`ostrakon upgrade {}`", trial.cluster.image().display());
    let voter = format!(
        "IMAGE --server-addr {} --fence lease --disk none -- true",
        trial.cluster.free_addr().unwrap()
    );
    let commands = [
        "status IMAGE",
        "status IMAGE --service",
        "dump IMAGE",
        "dump IMAGE super",
        "mount IMAGE",
        "rekey IMAGE",
        "set-quorum-count IMAGE 1",
        "fence IMAGE 1 --confirmed",
        "kv get IMAGE key",
        "kv export IMAGE",
        "lock IMAGE name -- true",
        "move IMAGE",
        "standby IMAGE",
        "maintenance IMAGE",
        "cleanup IMAGE",
        &format!("run {voter}"),
    ];
    for (line, code) in commands
        .into_iter()
        .map(|line| (line, 4))
        .chain([("format IMAGE --quorum-count 1 --clients-max 40", 3)])
    {
        let message = refusal(&trial, line, code);
        assert!(
            message.contains(&remedy) && message.lines().count() == 1,
            "{line}: {message}"
        );
    }
    assert!(refusal(&trial, &format!("check {voter}"), 4).contains(&remedy));
}

#[test]
fn original_layout_is_intact_after_upgrade() {
    let mut trial = open("5e30c49/clean");
    trial.run("upgrade IMAGE").unwrap();
    assert_status(&trial, "5e30c49/clean", &[]);
    let dump = lines(&trial.run("dump IMAGE fences --json").unwrap());
    assert!(dump[0]["fences"][0]["victim"].is_string());
    assert_holds(&dump[0]["fences"], &trial.status().unwrap()["fences"], "dump");
    assert!(trial.run("rekey IMAGE").unwrap().contains("key is replaced"));
    assert!(refusal(&trial, "upgrade IMAGE", 0).contains("already"));
    assert_elects(&mut trial);
}

#[test]
fn upgrade_requires_confirmation_if_leader_may_be_alive() {
    let mut trial = open("5e30c49/killed");
    assert!(refusal(&trial, "upgrade IMAGE", 3).contains("--confirmed"));
    trial.run("upgrade IMAGE --confirmed").unwrap();
    assert_status(&trial, "5e30c49/killed", &["clients"]);
    assert_elects(&mut trial);
}

#[test]
fn volumes_of_format_1_open_unchanged() {
    assert_status(&open("c2783ba9/electors"), "c2783ba9/electors", &[]);
    for name in ["c2783ba9/clean", "c2783ba9/killed"] {
        let mut trial = open(name);
        assert_status(&trial, name, &[]);
        assert_elects(&mut trial);
    }
}

pub(super) fn assert_keys_and_history(trial: &Trial, release: &str) {
    for (options, expected) in [("", "keys"), ("--revision 5", "keys-at-5")] {
        let found = trial
            .run(&format!("kv get IMAGE '' --prefix --json {options}"))
            .unwrap();
        assert_holds(
            &lines(&found),
            &lines(&text(&format!("{release}/{expected}.jsonl"))),
            expected,
        );
    }
    let changes = trial
        .run("kv watch IMAGE '' --prefix --from 7 --limit 57")
        .unwrap();
    assert_eq!(changes, text(&format!("{release}/changes.txt")));
    assert!(
        trial
            .run("kv lease list IMAGE")
            .unwrap()
            .contains("of 86400000 ms")
    );
}

#[test]
fn store_of_format_1_keeps_its_history_through_upgrade_and_growth() {
    let mut trial = open("c2783ba9/store");
    fs::File::options()
        .write(true)
        .open(trial.cluster.image())
        .unwrap()
        .set_len(32 << 20)
        .unwrap();
    assert!(refusal(&trial, "grow IMAGE", 3).contains("ostrakon upgrade"));
    trial
        .run("upgrade IMAGE --store-for-linux")
        .and_then(|_| trial.run("grow IMAGE"))
        .unwrap();
    let label = trial.status().unwrap()["store"]["label"].take();
    assert!(
        label["version"] == 4 && label["used_bytes_max"].as_u64() > Some(12 << 20),
        "{label}"
    );
    assert_elects(&mut trial);
    assert_keys_and_history(&trial, "c2783ba9");
    trial
        .run(&format!("kv put IMAGE {} value", "k".repeat(4096)))
        .unwrap();
}

#[test]
fn store_of_format_1_is_served_only_after_its_upgrade() {
    for (name, has_crashed) in [("c2783ba9/store", false), ("c2783ba9/store-killed", true)] {
        let mut trial = open(name);
        assert_status(&trial, name, &[]);

        let remedy = format!("`ostrakon upgrade {}`", trial.cluster.image().display());
        let addr = trial.cluster.free_addr().unwrap();
        let voter = format!("IMAGE --server-addr {addr} --fence lease");
        for line in [
            &format!("mount {voter}"),
            &format!("run {voter} --disk none -- true"),
            &format!("check {voter}"),
            "kv put IMAGE town Delphi",
        ] {
            let message = refusal(&trial, line, 3);
            assert!(message.contains(&remedy), "{line}: {message}");
        }

        if has_crashed {
            assert!(refusal(&trial, "upgrade IMAGE", 3).contains("add --voters-are-stopped"));
            trial.run("kv repair IMAGE --voters-are-stopped").unwrap();
            trial.run("upgrade IMAGE --voters-are-stopped").unwrap();
        } else {
            trial.run("upgrade IMAGE").unwrap();
        }

        assert_elects(&mut trial);
        assert_keys_and_history(&trial, "c2783ba9");
        trial.run("kv put IMAGE town Delphi").unwrap();
    }
}

#[test]
fn stores_open_unchanged_with_their_history() {
    for name in ["0.2.0/store", "0.2.0/store-killed"] {
        let mut trial = open(name);
        assert_status(&trial, name, &[]);
        assert_elects(&mut trial);
        assert_keys_and_history(&trial, name.split_once('/').unwrap().0);
        trial.run("kv put IMAGE town Delphi").unwrap();
    }
}

#[test]
fn stores_with_seats_open_unchanged_in_either_seat() {
    let starts = [("store", 1), ("store-killed", 1), ("store-killed", 2)];
    let of_release = |release| starts.map(|(name, seat)| (release, name, seat));
    for (release, name, seat) in ["0.3.0", "0.4.0", "0.6.0"].into_iter().flat_map(of_release) {
        let name = format!("{release}/{name}");
        let mut trial = open(&name);
        assert_status(&trial, &name, &[]);
        let addr = trial.cluster.free_addr().unwrap();
        if seat == 1 {
            let hand_over = format!("seat IMAGE 1 --server-addr {addr} --old-host-is-off");
            trial.run(&hand_over).unwrap();
        }
        let voter = format!("mount IMAGE --json --server-addr {addr} --seat {seat}");
        trial.start(trial.command(&voter)).unwrap();
        assert_keys_and_history(&trial, release);
        trial.run("kv put IMAGE town Delphi").unwrap();
    }
}

#[test]
fn either_replica_opens_with_its_witness() {
    for (release, seat) in ["0.5.0", "0.6.0", "0.8.0"]
        .into_iter()
        .flat_map(|release| [(release, 1), (release, 2)])
    {
        let mut trial = open(&format!("{release}/witness"));
        let cards = trial.status().unwrap()["mirror"]["copies"].take();
        assert!(
            [0, 1].iter().all(|&card| cards[card]["standing"] == "paired"),
            "{cards}"
        );
        trial
            .write("copy", stored(&format!("{release}/copy{seat}.img")).unwrap())
            .unwrap();
        let [addr, copy_addr] = [(); 2].map(|()| trial.cluster.free_addr().unwrap());
        let voter = format!(
            "mount IMAGE --json --copy copy --seat {seat} --server-addr {addr} --copy-addr {copy_addr}"
        );
        trial.start(trial.command(&voter)).unwrap();
        assert_keys_and_history(&trial, "0.4.0");
        trial.run("kv put IMAGE town Delphi").unwrap();
    }
}

/// Starts an etcd gateway with these options, and checks the users of the stores of 0.5.0.
fn assert_users(trial: &mut Trial, options: &str) {
    let gateway = trial.cluster.free_addr().unwrap();
    let line = format!("etcd IMAGE --json --listen-client-urls http://{gateway} {options}");
    trial.start(trial.command(&line)).unwrap();
    wait_healthy(gateway).unwrap();
    for (name, password, code) in [
        ("root", "delphi", 200),
        ("ann", "athens", 200),
        ("ann", "delphi", 400),
    ] {
        let request = json!({ "name": name, "password": password }).to_string();
        let (found, body) = http::post(gateway, "/v3/auth/authenticate", &request, TEST_TIMEOUT).unwrap();
        assert_eq!(found, code, "{name}: {body}");
    }
}

#[test]
fn stores_of_0_5_0_keep_their_keys_history_leases_and_users() {
    let volumes = [
        ("fenced", "--fence agent:false"),
        ("seats", "--seat 2"),
        ("witness", "--seat 2 --copy copy"),
    ];
    for ((image, role), upgrades) in volumes
        .into_iter()
        .flat_map(|volume| [(volume, false), (volume, true)])
    {
        let name = format!("e92dfa57/{image}");
        let mut trial = open(&name);
        if image == "witness" {
            trial
                .write("copy", stored("e92dfa57/copy2.img").unwrap())
                .unwrap();
        } else {
            assert_status(&trial, &name, &[]);
        }
        if upgrades {
            let options = match image {
                "witness" => "--copy copy",
                "fenced" => "--store-for-linux",
                _ => "",
            };
            trial
                .run(&format!("upgrade IMAGE --voters-are-stopped {options}"))
                .unwrap();
        }
        // A replica listens on the next port.
        let [addr, _] = [(); 2].map(|()| trial.cluster.free_addr().unwrap());
        assert_users(&mut trial, &format!("--server-addr {addr} {role}"));
        for (range, expected) in [("''", "keys"), ("k/03/ --revision 12", "k03-at-12")] {
            let found = trial
                .run(&format!("kv get IMAGE {range} --prefix --json"))
                .unwrap();
            assert_holds(
                &lines(&found),
                &lines(&text(&format!("e92dfa57/{expected}.jsonl"))),
                &name,
            );
        }
        assert!(trial.run("kv lease list IMAGE").unwrap().starts_with("1267\t"));
        let long = trial.run(&format!("kv put IMAGE {} value", "k".repeat(4096)));
        let ending = match image {
            "fenced" => " --store-for-linux`",
            _ => " --voters-are-stopped`",
        };
        let has_remedy = |why: String| -> bool { why.contains("`ostrakon upgrade ") && why.contains(ending) };
        assert_eq!(
            long.err().map(|why| has_remedy(why.to_string())),
            (!upgrades).then_some(true)
        );
        assert_eq!(
            trial.status().unwrap()["store"]["label"]["version"],
            if upgrades { 4 } else { 3 }
        );
        trial.run("kv put IMAGE town Delphi").unwrap();
    }
}

#[test]
fn store_that_is_upgraded_for_firmware_stays_in_format_3() {
    let trial = open("0.2.0/store");
    trial.run("upgrade IMAGE --store-for-firmware").unwrap();
    assert!(refusal(&trial, "upgrade IMAGE", 0).contains("already"));
    assert_eq!(trial.status().unwrap()["store"]["label"]["version"], 3);
    assert!(refusal(&trial, "upgrade IMAGE --store-for-linux", 3).contains("formatted for firmware"));
    let trial = open("0.2.0/store");
    trial.run("upgrade IMAGE --store-for-linux").unwrap();
    assert!(refusal(&trial, "upgrade IMAGE --store-for-firmware", 3).contains("format 4"));
}

#[test]
fn stale_replica_of_0_5_0_is_not_mistaken_for_current() {
    let mut trial = open("e92dfa57/witness");
    trial
        .write("copy", stored("e92dfa57/copy1.img").unwrap())
        .unwrap();
    let addr = trial.cluster.free_addr().unwrap();
    let voter = format!("mount IMAGE --json --copy copy --seat 1 --server-addr {addr}");
    trial.start(trial.command(&voter)).unwrap();
    let obstacle = trial
        .cluster
        .wait(Mark::START, TEST_TIMEOUT, "an obstacle", |record| {
            record
                .event
                .text("obstacle")?
                .contains("Wait for that host")
                .then_some(())
        });
    obstacle.unwrap();
}

#[test]
fn imports_0_5_0_export_and_snapshot() {
    let pairs = |text: &str| {
        let entries = lines(text);
        let found = entries
            .as_array()
            .unwrap()
            .iter()
            .filter(|entry| entry["type"] == "found");
        found
            .map(|entry| ["key", "value", "value_hex"].map(|field| entry[field].clone()))
            .collect::<Vec<_>>()
    };
    // The first key has a lease, which an export of this release lacks.
    for (backup, skipped) in [("export.jsonl", 1), ("snapshot.db", 0)] {
        let mut trial = Trial::new(binary_under_test()).unwrap();
        trial
            .run("format IMAGE --size 16M --quorum-count 1 --store")
            .unwrap();
        trial
            .write(backup, stored(&format!("e92dfa57/{backup}")).unwrap())
            .unwrap();
        trial.elect(1).unwrap();
        let imported = trial
            .command(&format!("kv import IMAGE {backup}"))
            .output()
            .unwrap();
        assert_eq!(imported.status.code(), Some([0, 10][skipped]), "{imported:?}");
        let found = pairs(&trial.run("kv get IMAGE '' --prefix --json").unwrap());
        assert!(
            found.len() == 1001 - skipped && found == pairs(&text("e92dfa57/keys.jsonl"))[skipped..],
            "{backup}"
        );
        assert_users(&mut trial, "");
    }
}

#[test]
fn export_of_format_1_is_imported() {
    let mut old = open("c2783ba9/store");
    let mut new = Trial::new(binary_under_test()).unwrap();
    new.run("format IMAGE --size 8M --quorum-count 1 --store")
        .unwrap();
    new.write("export", stored("c2783ba9/export.jsonl").unwrap())
        .unwrap();
    old.run("upgrade IMAGE").unwrap();
    old.elect(1).and_then(|_| new.elect(1)).unwrap();
    // An export of this release lacks the leases.
    let imported = new.command("kv import IMAGE export").output().unwrap();
    assert_eq!(imported.status.code(), Some(10), "{imported:?}");
    old.run("kv del IMAGE leased").unwrap();
    let list = "kv get IMAGE '' --prefix";
    assert_eq!(new.run(list).unwrap(), old.run(list).unwrap());
}

#[test]
fn export_with_leases_is_imported_whole() {
    let mut trial = Trial::new(binary_under_test()).unwrap();
    trial
        .run("format IMAGE --size 16M --quorum-count 1 --store")
        .unwrap();
    trial
        .write("export", stored("0.10.0/export.jsonl").unwrap())
        .unwrap();
    trial.elect(1).unwrap();

    trial.run("kv import IMAGE export").unwrap();

    // Only the revisions change, and with them the checksum.
    let content = |export: &str| {
        let mut objects = lines(export);
        for object in objects.as_array_mut().unwrap() {
            let fields = object.as_object_mut().unwrap();
            fields.retain(|name, _| !["revision", "created", "crc32c"].contains(&name.as_str()));
        }
        objects
    };
    assert!(content(&trial.run("kv export IMAGE").unwrap()) == content(&text("0.10.0/export.jsonl")));
    assert!(trial.run("kv lease list IMAGE").unwrap().starts_with("1267\t"));
    assert_users(&mut trial, "");
}

#[test]
fn upgrade_that_would_fill_the_store_is_rejected() {
    let mut trial = open("e92dfa57/fenced");
    let (voters, _) = trial.elect(1).unwrap();
    let keys = (1000..8000).map(|number| json!({ "key": format!("{number:x<590}"), "value": "" }));
    let file = trial
        .write("keys", keys.into_iter().collect::<Value>().to_string())
        .unwrap();
    trial
        .run(&format!("kv import IMAGE --force {}", file.display()))
        .unwrap();
    trial.leave(&voters).unwrap();
    assert!(refusal(&trial, "upgrade IMAGE --store-for-linux", 3).contains("would refuse puts"));
    for line in [
        "upgrade IMAGE --store-for-linux --allow-full",
        "grow IMAGE --size 32M",
    ] {
        trial.run(line).unwrap();
    }
    trial.elect(1).unwrap();
    trial.run("kv put IMAGE town Delphi").unwrap();
}

#[test]
fn stores_of_0_6_0_need_no_upgrade_and_keep_their_keys() {
    let mut trial = open("3e0988e9/firmware");
    assert!(refusal(&trial, "upgrade IMAGE", 0).contains("for firmware already"));
    assert_elects(&mut trial);
    assert_eq!(trial.run("kv get IMAGE cfg/ --prefix --count").unwrap(), "202");

    let mut trial = open("3e0988e9/fenced");
    assert!(refusal(&trial, "upgrade IMAGE", 0).contains("format already"));
    assert_elects(&mut trial);
    for (range, expected) in [("''", "keys"), ("k/03/ --revision 61", "k03-at-61")] {
        let found = trial
            .run(&format!("kv get IMAGE {range} --prefix --json"))
            .unwrap();
        assert_holds(
            &lines(&found),
            &lines(&text(&format!("3e0988e9/{expected}.jsonl"))),
            expected,
        );
    }
}
