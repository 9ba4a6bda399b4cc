//! Runs each offline command on each kind of volume, intact and with each fault, and checks that:
//!
//! 1. a loss to corruption is reported, or stays visible;
//! 2. a replica that has what a promotion lost is exported before its resync;
//! 3. no replica passes for current without evidence;
//! 4. a command that fails has changed nothing, or says so.

use std::fs;
use std::process::Stdio;

use ostrakon_core::store::Block;
use ostrakon_core::store::tools::Origin;
use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;
use ostrakon_harness::wait::retry;
use ostrakon_mirror::Verification;
use ostrakon_offline::in_process::verify_replica;

use super::{kill_both, paired};

const SALVAGE: &str = "kv export COPY --salvage";
const VERIFY: &str = "kv verify COPY";
const REPAIR: &str = "kv repair COPY --voters-are-stopped";
const CONVERT: &str = "mirror convert WITNESS --copy COPY --voters-are-stopped";
const PROMOTE: &str = "mirror promote WITNESS --copy COPY --accept-loss";
const UNDO: &str = "mirror undo WITNESS --copy COPY --voters-are-stopped";
const UNDO_ONTO_WITNESS: &str = "mirror undo WITNESS --copy COPY --voters-are-stopped --onto-witness";
const REKEY: &str = "rekey WITNESS --copy COPY --voters-are-stopped";

const ORDINARY_COMMANDS: [&str; 8] = [
    SALVAGE,
    VERIFY,
    REPAIR,
    CONVERT,
    "grow COPY --size 24M --voters-are-stopped",
    "upgrade COPY --voters-are-stopped",
    "rekey COPY --voters-are-stopped",
    "set-quorum-count COPY 2 --voters-are-stopped",
];

const REPLICA_COMMANDS: [&str; 9] = [
    SALVAGE,
    VERIFY,
    CONVERT,
    PROMOTE,
    UNDO,
    UNDO_ONTO_WITNESS,
    REKEY,
    "upgrade WITNESS --copy COPY --voters-are-stopped",
    "mirror witness WITNESS --copy COPY --force",
];

const FILLER: &str = "Marathon";

/// The offset of a page's level, which is 0 for a leaf.
const PAGE_LEVEL_AT: usize = 68;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Ordinary,
    Standalone,
    InSync,
    /// Its label says that it is in sync, but its peer has continued alone.
    Stale,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    Leaf,
    Branch,
    Log,
    /// The replica's reads fail after this percentage of them.
    ReadError(usize),
    ReadOnlyWitness,
    LostWitness,
}

/// The witness and one host's replica.
#[derive(Clone, PartialEq, Eq)]
struct Images {
    witness: Option<Vec<u8>>,
    replica: Vec<u8>,
}

struct Setup {
    kind: Kind,
    host: usize,
    images: Images,
}

struct Ended {
    code: i32,
    text: String,
}

fn save(hosts: &Mirrored, host: usize) -> Images {
    Images {
        witness: fs::read(hosts.path(host, Device::Witness)).ok(),
        replica: fs::read(hosts.path(host, Device::Copy)).unwrap(),
    }
}

fn restore(hosts: &Mirrored, host: usize, images: &Images) {
    let witness = hosts.path(host, Device::Witness);
    match &images.witness {
        Some(bytes) => fs::write(witness, bytes).unwrap(),
        None => drop(fs::remove_file(witness)),
    }
    fs::write(hosts.path(host, Device::Copy), &images.replica).unwrap();
}

fn run(hosts: &Mirrored, host: usize, wrapper: &[&str], line: &str) -> Ended {
    let mut command = within(
        &[&["timeout", "--kill-after=1", "120"], wrapper].concat(),
        &hosts.command(host, line),
    );
    let output = (command
        .stdout(Stdio::piped())
        .current_dir(hosts.cluster.dir())
        .output())
    .unwrap();
    Ended {
        code: output.status.code().unwrap_or(-1),
        text: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    }
}

fn keys(export: &str) -> Vec<&str> {
    export
        .lines()
        .filter(|line| line.starts_with(r#"{"key""#))
        .collect()
}

/// Flips a bit in each block that this fault affects.
fn corrupt(replica: &mut [u8], fault: Fault) {
    for block in replica.as_chunks_mut().0 {
        let has = |text: &str| block.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        let is_affected = match (fault, Origin::of(block)) {
            (Fault::Leaf, Some(Origin::Page(_))) => has("key20") && has(FILLER),
            (Fault::Branch, Some(Origin::Page(_))) => block[PAGE_LEVEL_AT] > 0,
            (Fault::Log, Some(Origin::Log(_))) => has("late1"),
            _ => false,
        };
        block[2_000] ^= u8::from(is_affected);
    }
}

fn with_fault(setup: &Setup, fault: Fault) -> Images {
    let mut images = setup.images.clone();
    match fault {
        Fault::Leaf | Fault::Branch | Fault::Log => corrupt(&mut images.replica, fault),
        Fault::LostWitness => images.witness = None,
        Fault::None | Fault::ReadError(_) | Fault::ReadOnlyWitness => {}
    }
    images
}

/// Crashes the running hosts while the last writes are only in the log. A checkpoint may come first.
fn crash_with_log(hosts: &mut Mirrored, kind: Kind, running: &[usize]) -> Result<Setup> {
    let host = running[0];
    retry("a crash before the next checkpoint", || {
        (0..4).try_for_each(|number| {
            hosts
                .run(host, &format!("kv put WITNESS late{number} {kind:?}"))
                .map(drop)
        })?;
        running
            .iter()
            .try_for_each(|&host| hosts.process(host).freeze())?;
        running.iter().try_for_each(|&host| hosts.kill(host))?;
        let setup = Setup {
            kind,
            host,
            images: save(hosts, host),
        };
        restore(hosts, host, &with_fault(&setup, Fault::Log));
        let verified = run(hosts, host, &[], VERIFY);
        restore(hosts, host, &setup.images);
        if !verified.text.contains("the changes after revision") {
            running.iter().try_for_each(|&host| hosts.boot(host))?;
            if running.len() > 1 {
                hosts.wait_until_in_sync()?;
            }
        }
        ensure(verified.text.contains("the changes after revision"), || {
            verified.text
        })
        .map(|()| setup)
    })
}

/// Runs a command under a fault that only `strace` can inject.
fn run_with_fault(hosts: &Mirrored, setup: &Setup, fault: Fault, line: &str) -> Ended {
    let host = setup.host;
    let traced = |device: Device, calls: &str, more: &[&str]| {
        let path = hosts.path(host, device);
        let calls = format!("trace={calls}");
        let strace = [
            "strace",
            "-f",
            "-o",
            "trace",
            "-P",
            path.to_str().unwrap(),
            "-e",
            &calls,
        ];
        run(hosts, host, &[&strace, more].concat(), line)
    };
    match fault {
        Fault::ReadError(percent) => {
            traced(Device::Copy, "pread64", &[]);
            let reads = fs::read_to_string(hosts.cluster.dir().join("trace"))
                .unwrap()
                .matches("pread64(")
                .count();
            restore(hosts, host, &setup.images);
            let inject = format!(
                "inject=pread64:error=EIO:when={}+",
                (reads * percent / 100).max(1)
            );
            traced(Device::Copy, "pread64", &["-e", &inject])
        }
        Fault::ReadOnlyWitness => traced(
            Device::Witness,
            "pwrite64,pwritev2",
            &["-e", "inject=pwrite64,pwritev2:error=EROFS"],
        ),
        _ => run(hosts, host, &[], line),
    }
}

/// The exit code, where the rules leave no choice.
fn expected_code(kind: Kind, fault: Fault, line: &str) -> Option<i32> {
    let loses_data = matches!(fault, Fault::Leaf | Fault::Log);
    let is_unconfirmed = kind == Kind::Stale || (kind, fault) == (Kind::InSync, Fault::LostWitness);
    match (line, fault) {
        (_, Fault::ReadError(_)) => None,
        (SALVAGE, _) => Some(if loses_data || is_unconfirmed { 10 } else { 0 }),
        (VERIFY, _) => Some(i32::from(loses_data || fault == Fault::Branch)),
        (PROMOTE | REPAIR, _) => Some(if loses_data { 10 } else { 0 }),
        (UNDO | UNDO_ONTO_WITNESS | REKEY, Fault::None | Fault::Branch | Fault::Leaf | Fault::Log) => {
            Some(if loses_data || kind != Kind::Standalone {
                3
            } else {
                0
            })
        }
        (CONVERT, _) if kind == Kind::Stale => Some(3),
        _ => None,
    }
}

fn check(hosts: &Mirrored, setup: &Setup, fault: Fault, line: &str, intact: &[&str]) {
    let Setup { kind, host, .. } = *setup;
    let before = with_fault(setup, fault);
    restore(hosts, host, &before);
    if fault == Fault::Leaf && matches!(line, PROMOTE | REPAIR) {
        let unlisted = run(hosts, host, &["sh", "-c", r#"exec "$@" >/dev/full"#, "sh"], line);
        assert!(
            unlisted.code == 1 && save(hosts, host) == before,
            "{line}: {}",
            unlisted.text
        );
    }
    let Ended { code, text } = run_with_fault(hosts, setup, fault, line);
    let messages: Vec<&str> = text.lines().filter(|line| !line.starts_with('{')).collect();
    let case = format!("{kind:?}, {fault:?}, {line}: exit code {code}: {messages:?}");
    assert!(
        expected_code(kind, fault, line).is_none_or(|expected| code == expected),
        "{case}"
    );
    let is_changed = save(hosts, host) != before;
    match (code, line) {
        (0, SALVAGE) => assert_eq!(keys(&text), intact, "{case}"),
        (0, VERIFY) => {
            let export_code = expected_code(kind, fault, SALVAGE);
            assert!(
                export_code.is_none_or(|code| text.contains("may lack") == (code == 10)),
                "{case}"
            );
        }
        (10, SALVAGE) => assert!(text.contains("is corrupt") || text.contains("may lack"), "{case}"),
        (10, _) => assert!(text.contains("\nlost "), "{case}"),
        (0, _) => {
            let volume = if line == UNDO_ONTO_WITNESS {
                "WITNESS"
            } else {
                "COPY"
            };
            let export = run(hosts, host, &[], &SALVAGE.replace("COPY", volume)).text;
            assert!(keys(&export) == intact || export.contains("is corrupt"), "{case}");
        }
        // Only an I/O error cannot be foreseen.
        (1..=4, _) if matches!(fault, Fault::ReadError(_)) => {
            assert!(!is_changed || text.contains("has already changed"), "{case}");
        }
        (1..=4, _) => assert!(!is_changed, "{case}"),
        _ => panic!("{case}"),
    }
}

fn check_all(hosts: &Mirrored, setup: &Setup, faults: &[Fault]) {
    restore(hosts, setup.host, &setup.images);
    let export = run(hosts, setup.host, &[], SALVAGE).text;
    let commands: &[&str] = if setup.kind == Kind::Ordinary {
        &ORDINARY_COMMANDS
    } else {
        &REPLICA_COMMANDS
    };
    for &fault in faults {
        for line in commands {
            check(hosts, setup, fault, line, &keys(&export));
        }
    }
    restore(hosts, setup.host, &setup.images);
}

/// Two replicas with a tree of several pages.
fn filled() -> Result<Mirrored> {
    let (hosts, _) = paired()?;
    for number in 10..50 {
        hosts.run(0, &format!("kv put WITNESS key{number} {}", FILLER.repeat(50)))?;
    }
    // A new leader writes a checkpoint.
    hosts.run(0, "move WITNESS")?;
    hosts.wait_until_in_sync()?;
    Ok(hosts)
}

fn assert_exported_once(hosts: &Mirrored, expected: &str) {
    let files = fs::read_dir(hosts.cluster.dir())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let exports: Vec<String> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"))
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    assert!(
        matches!(&exports[..], [export] if keys(export) == keys(expected)),
        "{exports:?}"
    );
}

#[test]
fn verification_finds_a_lost_checkpoint_record() -> Result<()> {
    let (mut hosts, _) = paired()?;
    hosts.stop(1)?;
    hosts.stop(0)?;
    hosts.boot(0)?;
    retry("a standalone leader", || {
        hosts.run(0, "kv put WITNESS key Salamis")
    })?;
    hosts.stop(0)?;
    let verify = || verify_replica(&hosts.path(0, Device::Copy), 0);
    assert_eq!(verify(), Verification::Intact);
    let generation = |block: &Block| match Origin::of(block) {
        Some(Origin::Root(name)) => Some(name.generation.number),
        _ => None,
    };
    let mut images = save(&hosts, 0);
    let blocks = images.replica.as_chunks_mut().0;
    let newest = blocks.iter().filter_map(generation).max();
    for block in blocks.iter_mut().filter(|block| generation(block) == newest) {
        block.fill(0);
    }
    restore(&hosts, 0, &images);
    assert!(matches!(verify(), Verification::Corrupt(_)), "{:?}", verify());
    Ok(())
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn no_offline_command_loses_or_misstates_data_in_silence() -> Result<()> {
        use Fault::{Branch, Leaf, Log, LostWitness, ReadError, ReadOnlyWitness};
        if !is_installed("strace") {
            skipped::note("offline commands under faults", "strace is missing");
            return Ok(());
        }
        let mut hosts = filled()?;
        let in_sync = crash_with_log(&mut hosts, Kind::InSync, &[0, 1])?;
        check_all(
            &hosts,
            &in_sync,
            &[Fault::None, Log, ReadOnlyWitness, LostWitness],
        );
        hosts.boot(0)?;
        let standalone = crash_with_log(&mut hosts, Kind::Standalone, &[0])?;
        let stale = Setup {
            kind: Kind::Stale,
            host: 1,
            images: save(&hosts, 1),
        };
        check_all(&hosts, &stale, &[Fault::None]);
        let faults = [
            Fault::None,
            Leaf,
            Branch,
            Log,
            ReadError(50),
            ReadError(97),
            ReadOnlyWitness,
        ];
        check_all(&hosts, &standalone, &faults);
        hosts.run(0, UNDO)?;
        hosts.delete(0, Device::Witness)?;
        let ordinary = Setup {
            kind: Kind::Ordinary,
            host: 0,
            images: save(&hosts, 0),
        };
        check_all(&hosts, &ordinary, &faults[..6]);
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn undo_refuses_a_replica_that_has_lost_the_end_of_an_acknowledged_put() -> Result<()> {
        let (mut hosts, leader) = paired()?;
        // It takes several group commits, so the loss of the last one looks like a crash.
        let value = hosts.cluster.dir().join("value");
        fs::write(&value, FILLER.repeat(12_000) + "Finish").unwrap();
        let mut put = hosts.command(leader, "kv put WITNESS long");
        assert!(
            put.stdin(fs::File::open(value).unwrap())
                .status()
                .unwrap()
                .success()
        );

        // The label of a standalone replica lists what it has acknowledged.
        let mark = hosts.cluster.log().mark();
        hosts.kill(1 - leader)?;
        hosts.wait_for(leader, mark, "copies", |copies| copies["standing"] == "alone")?;
        hosts.kill(leader)?;

        let mut images = save(&hosts, leader);
        let blocks = images.replica.as_chunks_mut().0;
        let log_name = |block: &Block| match Origin::of(block) {
            Some(Origin::Log(name)) => Some((name.generation.number, name.number)),
            _ => None,
        };
        let has_end = |block: &&Block| block.windows(6).any(|bytes| bytes == b"Finish");
        let end = blocks.iter().filter(has_end).find_map(log_name).unwrap();
        for block in blocks.iter_mut().filter(|block| log_name(block) >= Some(end)) {
            block.fill(0);
        }
        restore(&hosts, leader, &images);

        for line in [UNDO, UNDO_ONTO_WITNESS] {
            let Ended { code, text } = run(&hosts, leader, &[], line);
            assert!(
                code == 3 && text.contains("Its log ends before"),
                "{line}: {code}: {text}"
            );
            assert!(save(&hosts, leader) == images);
        }
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn intact_replica_is_exported_before_the_resync_from_a_corrupt_one() -> Result<()> {
        let mut hosts = filled()?;
        kill_both(&mut hosts)?;
        let intact = run(&hosts, 1, &[], SALVAGE).text;
        let setup = Setup {
            kind: Kind::InSync,
            host: 0,
            images: save(&hosts, 0),
        };
        let mut corrupted = with_fault(&setup, Fault::Leaf);
        corrupted.witness = None;
        restore(&hosts, 0, &corrupted);
        assert_eq!(run(&hosts, 0, &[], PROMOTE).code, 10);
        let promoted = save(&hosts, 0);
        let undone = run(&hosts, 0, &[], UNDO);
        assert!(
            undone.code == 0 && undone.text.contains("save its keys"),
            "{}",
            undone.text
        );

        restore(
            &hosts,
            0,
            &Images {
                witness: setup.images.witness,
                ..promoted
            },
        );
        (0..2).try_for_each(|host| hosts.boot(host))?;
        hosts.wait_until_in_sync()?;
        assert_exported_once(&hosts, &intact);
        Ok(())
    }

    #[test]
    #[ignore = "slow"]
    fn peer_is_exported_before_the_resync_of_a_corrupt_page_that_it_lacks() -> Result<()> {
        let mut hosts = filled()?;
        hosts.kill(1)?;
        let intact = run(&hosts, 1, &[], SALVAGE).text;
        retry("a standalone leader", || {
            hosts.run(0, "kv put WITNESS key20 Salamis")
        })?;
        // A clean stop writes a checkpoint, which rewrites that key's leaf.
        hosts.stop(0)?;
        let mut images = save(&hosts, 0);
        for block in images.replica.as_chunks_mut().0 {
            let has_value = block.windows(7).any(|bytes| bytes == b"Salamis");
            if has_value && matches!(Origin::of(block), Some(Origin::Page(_))) {
                block.fill(0);
            }
        }
        restore(&hosts, 0, &images);
        assert_eq!(run(&hosts, 0, &[], VERIFY).code, 1);
        // Without an undo file, the resync would overwrite the older page before any export.
        let obstacle = hosts.path(1, Device::Copy).with_extension("undo");
        fs::write(&obstacle, "notes").unwrap();
        (0..2).try_for_each(|host| hosts.start(host))?;
        retry("the refusal", || {
            let status = run(&hosts, 0, &[], "status WITNESS").text;
            let is_reported = ["undo file cannot be used", "is corrupt"].map(|text| status.contains(text));
            ensure(is_reported == [true; 2], || status)
        })?;
        fs::remove_file(obstacle).unwrap();
        retry("the pairing", || {
            let status = run(&hosts, 0, &[], "status WITNESS").text;
            let is_reported =
                ["replicas in sync", "is corrupt", ".abandoned-"].map(|text| status.contains(text));
            ensure(is_reported == [true; 3], || status)
        })?;
        assert_exported_once(&hosts, &intact);
        Ok(())
    }
}
