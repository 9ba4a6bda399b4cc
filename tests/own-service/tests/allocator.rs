//! The allocator of docs/own-service.md, as real processes.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ostrakon_core::Geometry;
use ostrakon_harness::bench::{Bench, Mount, free_addr};
use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::PATIENCE;
use ostrakon_harness::wait;
use ostrakon_linux::disk::Access;
use ostrakon_linux::durable::{CallError, Connection, Error, Problem, Spec};
use ostrakon_linux::offline::Volume;
use rustix::process::Signal;

const SPEC: Spec = Spec::new("allocator", 1, 0, 32);
const GUIDE: &str = include_str!("../../../docs/own-service.md");
const ALLOCATOR: &str = env!("CARGO_BIN_EXE_allocator");
const OWNER_LABEL_AT: u64 = 28 * 4_096;

fn voter_command(bench: &Bench, program: &str) -> Command {
    let mut command: Command = Command::new(program);
    let mut path: Vec<PathBuf> = vec![binary_under_test().with_file_name("")];
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
    command
        .env("PATH", std::env::join_paths(path).unwrap())
        .env("OSTRAKON_RUNTIME_DIR", bench.image().with_file_name(""))
        .arg("voter")
        .arg(bench.image())
        .args([
            "--server-addr",
            &free_addr(),
            "--fence",
            "agent:ostrakon fence-kill",
        ])
        .args(["--json", "--recovery-ms", "600000"]);
    command
}

fn voter(bench: &Bench) -> Mount {
    Mount::start(voter_command(bench, ALLOCATOR))
}

fn connect(bench: &Bench) -> Connection {
    Connection::open(bench.image(), SPEC, PATIENCE).unwrap()
}

fn call(client: &Connection, request: &str) -> String {
    String::from_utf8(client.call(request.as_bytes()).unwrap()).unwrap()
}

fn volume(bench: &Bench) -> Volume {
    Volume::open(&bench.image(), Access::Read).unwrap()
}

#[test]
fn guide_shows_this_program_in_at_most_100_lines() {
    let program: &str = include_str!("../src/main.rs");
    assert!(program.lines().count() <= 100);
    assert!(GUIDE.contains(program));
}

#[test]
fn ids_and_locks_survive_a_kill_and_a_freeze() {
    kill_and_freeze(ALLOCATOR);
}

mod slow {
    use std::fs;

    use ostrakon_harness::cargo::{cargo, target_folder, workspace};
    use ostrakon_harness::processes::output;

    use super::{GUIDE, PathBuf, kill_and_freeze};

    fn code_block(language: &str) -> &'static str {
        GUIDE
            .split("```")
            .find_map(|text| text.strip_prefix(language))
            .unwrap()
    }

    /// The workspace could hide a missing feature, because it enables those of all its members.
    #[test]
    #[ignore = "slow"]
    fn guide_works_as_an_outside_crate() {
        let directory: PathBuf = target_folder().join("own-service");
        let manifest: String = code_block("toml").replace("../ostrakon", workspace().to_str().unwrap());
        fs::create_dir_all(directory.join("src")).unwrap();
        fs::write(directory.join("Cargo.toml"), manifest + "[workspace]\n").unwrap();
        fs::write(directory.join("src/main.rs"), code_block("rust")).unwrap();
        fs::copy(workspace().join("Cargo.lock"), directory.join("Cargo.lock")).unwrap();
        output(cargo("build --offline --jobs 1 --target-dir target").current_dir(&directory)).unwrap();
        kill_and_freeze(directory.join("target/debug/allocator").to_str().unwrap());
    }
}

fn kill_and_freeze(program: &str) {
    let voter = |bench: &Bench| -> Mount { Mount::start(voter_command(bench, program)) };
    let bench: Bench = Bench::formatted("2");
    let mut voters: Vec<Mount> = Vec::from_iter((0..3).map(|_| voter(&bench)));
    let clients: [Connection; 2] = [connect(&bench), connect(&bench)];
    assert_eq!(call(&clients[0], "lock 3"), "token 1");
    let (ids, is_over): (Mutex<Vec<usize>>, AtomicBool) = Default::default();
    let await_progress = || {
        let goal: usize = ids.lock().unwrap().len() + 20;
        wait::until("more IDs", || ids.lock().unwrap().len() >= goal);
    };
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    let id: usize = call(client, "next").parse().unwrap();
                    ids.lock().unwrap().push(id);
                }
            });
        }
        let faults = scope.spawn(|| {
            for signal in [Signal::KILL, Signal::STOP] {
                await_progress();
                let leader: String = volume(&bench).state().server.unwrap().rid.to_string();
                let index: usize = voters.iter_mut().position(|voter| voter.rid() == leader).unwrap();
                voters[index].signal(signal);
                assert!(!voters[index].end().success(), "a frozen leader is fenced");
                voters[index] = voter(&bench);
                assert_eq!(call(&clients[1], "lock 3"), "busy");
            }
            await_progress();
        });
        let outcome = faults.join();
        is_over.store(true, Ordering::SeqCst);
        outcome.unwrap();
    });
    let mut ids: Vec<usize> = ids.into_inner().unwrap();
    ids.sort_unstable();
    assert!(
        ids.iter().copied().eq(2..ids.len() + 2),
        "no ID is repeated or skipped"
    );
    let [holder, waiter]: [Connection; 2] = clients;
    drop(holder);
    let token: String = wait::find("the lock", || {
        Some(call(&waiter, "lock 3")).filter(|text| text != "busy")
    });
    assert_eq!(token, format!("token {}", ids.len() + 2));
}

#[test]
fn voter_without_the_application_hands_over() {
    let bench: Bench = Bench::formatted("1");
    let mut plain: Mount = bench.voter(&[]);
    plain.wait("serving");
    let impatient: Connection = Connection::open(bench.image(), SPEC, Duration::from_millis(100)).unwrap();
    wait::until("the reason", || {
        impatient.call(b"") == Err(CallError::TimedOut(Some(Problem::OtherApplication)))
    });
    let (mut first, client): (Mount, Connection) = (voter(&bench), connect(&bench));
    assert_eq!(call(&client, "next"), "1");
    let await_status = |text: &str| {
        wait::until(text, || {
            String::from_utf8_lossy(&bench.run(&["status", "IMAGE"]).stdout).contains(text)
        });
    };
    await_status("only votes");
    first.expect_unchallenged_end();
    await_status("does not run the volume's application, allocator version 1");
    await_status("its application is not serving");
    let _second: Mount = voter(&bench);
    assert_eq!(call(&client, "next"), "2");
}

#[test]
fn state_is_replaced_only_with_force() {
    let bench: Bench = Bench::formatted("1");
    let mut leader: Mount = voter(&bench);
    assert_eq!(call(&connect(&bench), "next"), "1");
    leader.expect_unchallenged_end();
    let refusal: String = bench.expect(3, &["grow", "IMAGE", "--store"]).1;
    assert!(refusal.contains("allocator version 1"), "{refusal}");
    let other = Connection::open(bench.image(), Spec::new("allocator", 2, 0, 32), PATIENCE);
    assert!(
        other
            .unwrap_err()
            .to_string()
            .contains("version 1; expected allocator version 2")
    );

    let image = std::fs::File::options().write(true).open(bench.image()).unwrap();
    for block in [1, 33] {
        image
            .write_all_at(
                b"x",
                (volume(&bench).state().geometry.reserved.0 + block) * 4_096 + 100,
            )
            .unwrap();
    }
    image.sync_all().unwrap();
    let mut leader: Mount = voter(&bench);
    assert_eq!(
        connect(&bench).call(b"next"),
        Err(CallError::Request(Error::Unavailable(Problem::Corrupt)))
    );
    assert!(leader.wait("impaired").to_string().contains("corrupt"));
    leader.expect_unchallenged_end();

    bench.expect(0, &["grow", "IMAGE", "--store", "--force"]);
    let refusal: Output = voter_command(&bench, ALLOCATOR).output().unwrap();
    assert_eq!(refusal.status.code(), Some(3), "{refusal:?}");
}

fn overwrite(bench: &Bench, at: u64, bytes: &[u8]) {
    let image = std::fs::File::options().write(true).open(bench.image()).unwrap();
    image.write_all_at(bytes, at).unwrap();
    image.sync_all().unwrap();
}

#[test]
fn erased_area_is_corrupt_and_keeps_its_owner() {
    let bench: Bench = Bench::formatted("1");
    let mut first: Mount = voter(&bench);
    assert_eq!(call(&connect(&bench), "next"), "1");
    first.expect_unchallenged_end();
    let geometry: Geometry = volume(&bench).state().geometry;
    overwrite(
        &bench,
        geometry.reserved.0 * 4_096,
        &vec![0; geometry.reserved_blocks as usize * 4_096],
    );
    let run: [&str; 8] = [
        "run",
        "IMAGE",
        "--server-addr",
        &free_addr(),
        "--fence",
        "agent:ostrakon fence-kill",
        "--",
        "true",
    ];
    for command in [&run[..], &["grow", "IMAGE", "--store"]] {
        let (output, errors): (String, String) = bench.expect(3, command);
        assert!((output + &errors).contains("allocator version 1"), "{errors}");
    }
    let _second: Mount = voter(&bench);
    assert_eq!(
        connect(&bench).call(b"next"),
        Err(CallError::Request(Error::Unavailable(Problem::Corrupt)))
    );
}

#[test]
fn used_device_is_rejected_until_it_is_formatted() {
    let bench: Bench = Bench::empty();
    let format = |option: &str| {
        bench.expect(
            0,
            &[
                "format",
                "IMAGE",
                "--quorum-count=1",
                "--clients-max=8192",
                option,
            ],
        )
    };
    format("--size=8M");
    overwrite(
        &bench,
        volume(&bench).state().geometry.reserved.0 * 4_096,
        &vec![0x5a; 4 << 20],
    );
    assert_eq!(voter(&bench).end().code(), Some(3));
    format("--force");
    let _leader: Mount = voter(&bench);
    assert_eq!(call(&connect(&bench), "next"), "1");
}

/// The label appears after this leader's start. So like one before 0.8.0, it reports no fault.
#[test]
fn status_is_down_if_leader_is_unaware_of_application() {
    let bench: Bench = Bench::formatted("1");
    let mut first: Mount = voter(&bench);
    assert_eq!(call(&connect(&bench), "next"), "1");
    first.expect_unchallenged_end();
    let at: u64 = volume(&bench).state().geometry.reserved.0 * 4_096;
    let area: &[u8] = &std::fs::read(bench.image()).unwrap()[at as usize..][..34 * 4_096];
    overwrite(&bench, at, &vec![0; area.len()]);
    overwrite(&bench, OWNER_LABEL_AT, &[0; 4_096]);
    let mut plain: Mount = bench.voter(&[]);
    plain.wait("serving");
    overwrite(&bench, at, area);
    wait::until("the fault", || {
        String::from_utf8_lossy(&bench.run(&["status", "IMAGE"]).stdout)
            .contains("its application is not serving")
    });
}
