//! The processes of `ostrakon lock`: all descendants end with the lock, and the program is not confined.

use std::os::unix::fs::PermissionsExt;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::skipped;

use super::*;

/// Starts an orphan in a session of its own, as a daemon is. It writes its pid into a file named like the lock.
const DAEMON: &str = "(setsid sh -c 'echo $$ >$OSTRAKON_LOCK; exec sleep 300' &)";

fn pid(text: &str) -> Pid {
    Pid::from_raw(text.trim().parse().unwrap()).unwrap()
}

/// The command and its descendants, parents first.
fn process_tree(locker: &Running) -> Vec<String> {
    let mut tree = vec![locker.0.id().to_string()];
    let mut next = 0;
    while let Some(parent) = tree.get(next) {
        let list = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        tree.extend(list.split_whitespace().map(str::to_owned));
        next += 1;
    }
    tree
}

/// Stops all of them first, so that none can react to the death of another.
fn kill_at_once(processes: &[String]) {
    for signal in [Signal::STOP, Signal::KILL] {
        for process in processes {
            let _ = rustix::process::kill_process(pid(process), signal);
        }
    }
}

fn kill_every_ostrakon(locker: &Running) {
    let mut processes = process_tree(locker);
    let is_other = |name: String| ["sh", "sleep"].contains(&name.trim());
    processes.retain(|process| !fs::read_to_string(format!("/proc/{process}/comm")).is_ok_and(is_other));
    kill_at_once(&processes);
}

#[test]
fn daemon_of_the_program_ends_with_the_lock() {
    let site = Site::new();
    let start = |name: &str| {
        let locker = site.lock(
            &format!("{name} --lease-ms 600000"),
            &format!("{DAEMON}; sleep 300"),
        );
        (locker, site.lines_of(name, 1))
    };

    let mut locker = site.lock(
        "ended",
        &format!("{DAEMON}; until [ -s ended ]; do sleep 0.01; done; exit 3"),
    );
    assert_eq!(locker.wait_exit(), Some(3));
    assert!(!runs(&site.lines_of("ended", 1)));

    let (mut locker, daemon) = start("deleted");
    site.stdout(0, "kv del IMAGE deleted");
    assert_eq!(locker.wait_exit(), Some(9));
    assert!(!runs(&daemon));

    let (locker, daemon) = start("killed");
    kill_every_ostrakon(&locker);
    until("the end of the daemon", || !runs(&daemon));

    // The sentinel, the supervisor, and both.
    for (name, helpers) in [("sentinel", 1..2), ("supervisor", 2..3), ("helpers", 1..3)] {
        let (mut locker, daemon) = start(name);
        kill_at_once(&process_tree(&locker)[helpers]);
        assert_eq!(locker.wait_exit(), Some(9), "{name}");
        assert!(!runs(&daemon), "{name}");
    }
}

#[test]
#[ignore = "needs root"]
fn daemon_of_an_unprivileged_program_ends_if_every_ostrakon_is_killed() {
    if !rustix::process::geteuid().is_root() || Command::new("setpriv").arg("--version").output().is_err() {
        return skipped::note("a lock of another user", "it takes root and setpriv");
    }
    let site = Site::new();
    let image = site.fixture.image();
    let directory = image.parent().unwrap();
    fs::set_permissions(directory, fs::Permissions::from_mode(0o777)).unwrap();
    std::os::unix::fs::chown(&image, Some(65_534), None).unwrap();

    // The build directory may be closed to that user.
    fs::copy(binary_under_test(), directory.join("program")).unwrap();
    let mut lock = Command::new("./program");
    lock.arg("lock").arg(&image).args(["job", "--", "sh", "-c"]);
    lock.arg(format!("{DAEMON}; sleep 300"));
    let as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    let locker = Running::start(within(&as_nobody, &lock).current_dir(directory));

    let daemon = site.lines_of("job", 1);
    kill_every_ostrakon(&locker);
    until("the end of the daemon", || !runs(&daemon));
}

#[test]
fn program_inherits_ignored_signals() {
    let site = Site::new();
    let mut lock = site.fixture.command(&words("lock IMAGE job -- sh -c"));
    lock.arg("kill -s HUP $$; kill -s USR1 $$; echo alive");

    let output = within(&["sh", "-c", r#"trap '' HUP USR1; exec "$@""#, "sh"], &lock)
        .stdout(Stdio::piped())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "alive\n");
}

#[test]
fn program_runs_as_if_it_were_started_directly() {
    let site = Site::new();
    let input = site.fixture.image().with_file_name("input");
    fs::write(&input, "from stdin\n").unwrap();
    let script = "cat; grep -E '^(Seccomp|NoNewPrivs|Cap)' /proc/self/status; \
                  readlink /proc/self/ns/mnt /proc/self/ns/pid /proc/self/ns/user; ls /proc/self/fd";
    let output_of = |command: &mut Command| {
        let output = command
            .arg(script)
            .stdin(File::open(&input).unwrap())
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };

    let direct = output_of(Command::new("sh").arg("-c"));
    assert!(direct.starts_with("from stdin\n"), "{direct}");
    assert_eq!(
        output_of(&mut site.fixture.command(&words("lock IMAGE job -- sh -c"))),
        direct
    );

    assert_eq!(
        site.lock("job", "kill -s USR1 $$").wait_exit(),
        Some(128 + Signal::USR1.as_raw())
    );
    site.stdout(1, "lock IMAGE job -- /nonexistent");
}
