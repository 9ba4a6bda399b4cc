//! The allocator of docs/own-service.md, as real processes.

use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ostrakon_harness::cargo::{ALLOCATOR_VARIABLE, binary_under_test};
use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait;
use ostrakon_linux::disk::Access;
use ostrakon_linux::durable::{CallError, Connection, Error, Problem, Spec};
use ostrakon_linux::offline::Volume;
use rustix::process::Signal;

const SPEC: Spec = Spec::new("allocator", 1, 0, 32);
const GUIDE: &str = include_str!("../../../docs/own-service.md");
const ALLOCATOR: &str = env!("CARGO_BIN_EXE_allocator");
const OWNER_LABEL_AT: u64 = 28 * 4_096;

fn voter_command(fixture: &Fixture, program: &str) -> Command {
    let mut command = Command::new(program);
    let mut path = vec![binary_under_test().with_file_name("")];
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
    command
        .env("PATH", std::env::join_paths(path).unwrap())
        .env("OSTRAKON_RUNTIME_DIR", fixture.image().with_file_name(""))
        .arg("voter")
        .arg(fixture.image())
        .args([
            "--server-addr",
            &free_addr(),
            "--fence",
            "agent:ostrakon fence-kill",
        ])
        .args(["--json", "--recovery-ms", "600000"]);
    command
}

fn voter(fixture: &Fixture) -> Node {
    Node::start(voter_command(fixture, ALLOCATOR))
}

fn connect(fixture: &Fixture) -> Connection {
    Connection::open(fixture.image(), SPEC, TEST_TIMEOUT).unwrap()
}

fn call(client: &Connection, request: &str) -> String {
    String::from_utf8(client.call(request.as_bytes()).unwrap()).unwrap()
}

fn volume(fixture: &Fixture) -> Volume {
    Volume::open(&fixture.image(), Access::Read).unwrap()
}

#[test]
fn guide_shows_this_program() {
    let program = include_str!("../src/main.rs");
    assert!(GUIDE.contains(program));
}

#[test]
fn ids_and_locks_survive_a_kill_and_a_freeze() {
    let program = &std::env::var(ALLOCATOR_VARIABLE).unwrap_or_else(|_| ALLOCATOR.to_owned());
    let voter = |fixture: &Fixture| -> Node { Node::start(voter_command(fixture, program)) };
    let fixture = Fixture::formatted("2");
    let mut voters: Vec<Node> = (0..3).map(|_| voter(&fixture)).collect();
    let clients = [connect(&fixture), connect(&fixture)];
    assert_eq!(call(&clients[0], "lock 3"), "token 1");
    let (ids, is_over): (Mutex<Vec<usize>>, AtomicBool) = Default::default();
    let await_progress = || {
        let goal = ids.lock().unwrap().len() + 20;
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
                let leader = volume(&fixture).state().server.unwrap().rid.to_string();
                let index = voters.iter_mut().position(|voter| voter.rid() == leader).unwrap();
                voters[index].signal(signal);
                assert!(!voters[index].wait_exit().success(), "a frozen leader is fenced");
                voters[index] = voter(&fixture);
                assert_eq!(call(&clients[1], "lock 3"), "busy");
            }
            await_progress();
        });
        let outcome = faults.join();
        is_over.store(true, Ordering::SeqCst);
        outcome.unwrap();
    });
    let mut ids = ids.into_inner().unwrap();
    ids.sort_unstable();
    assert!(
        ids.iter().copied().eq(2..ids.len() + 2),
        "no ID is repeated or skipped"
    );
    let [holder, waiter] = clients;
    drop(holder);
    let token = wait::find("the lock", || {
        Some(call(&waiter, "lock 3")).filter(|text| text != "busy")
    });
    assert_eq!(token, format!("token {}", ids.len() + 2));
}

#[test]
fn ids_do_not_repeat_after_a_restore() {
    let fixture = Fixture::formatted("1");
    let export = fixture.image().with_file_name("export");
    let export = export.to_str().unwrap();
    let next = || call(&connect(&fixture), "next").parse::<u64>().unwrap();

    let mut leader = voter(&fixture);
    next();
    fixture.expect(0, &["state", "export", "IMAGE", "--output", export]);
    let forgotten = next();
    leader.expect_clean_stop();

    fixture.expect(0, &["state", "import", "IMAGE", export, "--force"]);
    let _leader = voter(&fixture);
    assert!(next() > forgotten);
}

#[test]
fn voter_without_the_application_hands_over() {
    let fixture = Fixture::formatted("1");
    let mut plain = fixture.voter(&[]);
    plain.wait("serving");
    let impatient = Connection::open(fixture.image(), SPEC, Duration::from_millis(100)).unwrap();
    wait::until("the reason", || {
        impatient.call(b"") == Err(CallError::TimedOut(Some(Problem::OtherApplication)))
    });
    let mut first = voter(&fixture);
    let client = connect(&fixture);
    assert_eq!(call(&client, "next"), "1");
    let await_status = |text: &str| {
        wait::until(text, || {
            String::from_utf8_lossy(&fixture.run(&["status", "IMAGE"]).stdout).contains(text)
        });
    };
    await_status("only votes");
    first.expect_clean_stop();
    await_status("does not run the volume's application, allocator version 1");
    await_status("its application is not serving");
    let _second: Node = voter(&fixture);
    assert_eq!(call(&client, "next"), "2");
}

#[test]
fn application_state_is_replaced_only_with_force() {
    let fixture = Fixture::formatted("1");
    let mut leader = voter(&fixture);
    assert_eq!(call(&connect(&fixture), "next"), "1");
    leader.expect_clean_stop();
    let refusal = fixture.expect(3, &["grow", "IMAGE", "--store"]).1;
    assert!(refusal.contains("allocator version 1"), "{refusal}");
    let other = Connection::open(fixture.image(), Spec::new("allocator", 2, 0, 32), TEST_TIMEOUT);
    assert!(
        other
            .unwrap_err()
            .to_string()
            .contains("version 1; expected allocator version 2")
    );

    let image = std::fs::File::options()
        .write(true)
        .open(fixture.image())
        .unwrap();
    for block in [1, 33] {
        image
            .write_all_at(
                b"x",
                (volume(&fixture).state().geometry.reserved.0 + block) * 4_096 + 100,
            )
            .unwrap();
    }
    image.sync_all().unwrap();
    let mut leader = voter(&fixture);
    assert_eq!(
        connect(&fixture).call(b"next"),
        Err(CallError::Request(Error::Unavailable(Problem::Corrupt)))
    );
    assert!(leader.wait("impaired").to_string().contains("corrupt"));
    leader.expect_clean_stop();

    fixture.expect(0, &["grow", "IMAGE", "--store", "--force"]);
    let refusal = voter_command(&fixture, ALLOCATOR).output().unwrap();
    assert_eq!(refusal.status.code(), Some(3), "{refusal:?}");
}

fn overwrite(fixture: &Fixture, at: u64, bytes: &[u8]) {
    let image = std::fs::File::options()
        .write(true)
        .open(fixture.image())
        .unwrap();
    image.write_all_at(bytes, at).unwrap();
    image.sync_all().unwrap();
}

#[test]
fn erased_application_area_is_reported_corrupt_and_stays_reserved() {
    let fixture = Fixture::formatted("1");
    let mut first = voter(&fixture);
    assert_eq!(call(&connect(&fixture), "next"), "1");
    first.expect_clean_stop();
    let geometry = volume(&fixture).state().geometry;
    overwrite(
        &fixture,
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
        let (output, errors) = fixture.expect(3, command);
        assert!((output + &errors).contains("allocator version 1"), "{errors}");
    }
    let _second: Node = voter(&fixture);
    assert_eq!(
        connect(&fixture).call(b"next"),
        Err(CallError::Request(Error::Unavailable(Problem::Corrupt)))
    );
}

#[test]
fn used_device_is_rejected_until_it_is_formatted() {
    let fixture = Fixture::empty();
    let format = |option: &str| {
        fixture.expect(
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
        &fixture,
        volume(&fixture).state().geometry.reserved.0 * 4_096,
        &vec![0x5a; 4 << 20],
    );
    assert_eq!(voter(&fixture).wait_exit().code(), Some(3));
    format("--force");
    let _leader: Node = voter(&fixture);
    assert_eq!(call(&connect(&fixture), "next"), "1");
}

/// The label appears after this leader's start. So like one before 0.8.0, it reports no fault.
#[test]
fn status_is_down_if_leader_is_unaware_of_application() {
    let fixture = Fixture::formatted("1");
    let mut first = voter(&fixture);
    assert_eq!(call(&connect(&fixture), "next"), "1");
    first.expect_clean_stop();
    let at = volume(&fixture).state().geometry.reserved.0 * 4_096;
    let area = &std::fs::read(fixture.image()).unwrap()[at as usize..][..34 * 4_096];
    overwrite(&fixture, at, &vec![0; area.len()]);
    overwrite(&fixture, OWNER_LABEL_AT, &[0; 4_096]);
    let mut plain = fixture.voter(&[]);
    plain.wait("serving");
    overwrite(&fixture, at, area);
    wait::until("the fault", || {
        String::from_utf8_lossy(&fixture.run(&["status", "IMAGE"]).stdout)
            .contains("its application is not serving")
    });
}
