//! The processes that outlive the first one of a lock's program.

use std::os::unix::fs::PermissionsExt;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::skipped;

use super::*;

const AWAIT_GO: &str = "until [ -e go ]; do sleep 0.01; done";

/// Notes each SIGTERM. After the first, it saves its state in a new process, which another signal would end.
const WORKER: &str = "trap 'echo signal >>$OSTRAKON_LOCK; asked=yes' TERM; echo ready >>$OSTRAKON_LOCK
until [ $asked ]; do sleep 0.01; done
sh -c 'sleep 0.3 && echo saved >>$OSTRAKON_LOCK'";

const SAVED: &str = "ready\nsignal\nsaved\n";

impl Site {
    fn write(&self, name: &str, text: &str) {
        fs::write(self.fixture.image().with_file_name(name), text).unwrap();
    }

    /// Runs a script under the lock `job`. The command's stderr goes to the file `stderr`.
    fn lock_with_stderr(&self, script: &str) -> Running {
        let image = self.fixture.image();
        let mut command = self.fixture.command(&words("lock IMAGE job -- sh -c"));
        command.arg(format!("exec 2>/dev/null; {script}"));
        command.stderr(File::create(image.with_file_name("stderr")).unwrap());
        Running::start(command.current_dir(image.parent().unwrap()))
    }
}

#[test]
fn lock_is_held_until_the_last_process_has_ended() {
    // The others are in a new session, as behind `su`.
    let writer = format!("{{ {AWAIT_GO}; cat >out; }}");
    let scripts = [
        format!("echo whole | {writer} & exit 3"),
        format!("setsid sh -c 'echo whole | {writer} &'; exit 3"),
        format!("setsid sh -c '({AWAIT_GO}; echo whole >out) >/dev/null &'; exit 3"),
    ];
    let sites = scripts.each_ref().map(|_| Site::new());
    let mut lockers = [0, 1, 2].map(|index| sites[index].lock_with_stderr(&scripts[index]));
    for site in &sites {
        let stderr = site.lines_of("stderr", 1);
        assert!(
            stderr.contains("waiting for") && stderr.contains("sh (pid "),
            "{stderr}"
        );
    }

    // By now a daemon would have been stopped.
    std::thread::sleep(Duration::from_millis(1_500));
    for (site, locker) in sites.iter().zip(&mut lockers) {
        site.stdout(7, "lock IMAGE job --no-wait -- true");
        site.write("go", "");
        assert_eq!(locker.wait_exit(), Some(3));
        assert_eq!(site.lines_of("out", 1), "whole\n");
    }
}

#[test]
fn signal_reaches_each_process_once_and_the_lock_waits_for_the_last() {
    let site = Site::new();
    site.write("worker", WORKER);
    for (name, script) in [
        ("script", "sh worker; :"),
        ("pipeline", "sh worker | cat"),
        ("session", "setsid sh worker & wait"),
        // The first process has succeeded, but the job is cut short.
        (
            "orphan",
            "first=$$; (while kill -s 0 $first; do sleep 0.01; done; exec sh worker) &",
        ),
    ] {
        let mut locker = site.lock(name, &format!("exec 2>/dev/null; {script}"));
        site.lines_of(name, 1);

        locker.signal(Signal::TERM);
        assert_eq!(locker.wait_exit(), Some(128 + 15), "{name}");
        assert_eq!(site.lines_of(name, 1), SAVED, "{name}");
    }
}

#[test]
fn reload_does_not_stop_the_job() {
    let site = Site::new();
    let script = "trap 'asked=yes' HUP; echo ready >job; until [ $asked ]; do sleep 0.01; done; \
                  (sleep 0.3 && echo whole >>job) &";
    let mut locker = site.lock_with_stderr(script);
    site.lines_of("job", 1);

    locker.signal(Signal::HUP);
    assert_eq!(locker.wait_exit(), Some(0));
    assert_eq!(site.lines_of("job", 1), "ready\nwhole\n");
}

#[test]
fn daemons_are_stopped_and_then_killed_without_changing_the_exit_code() {
    let site = Site::new();
    site.write("worker", WORKER);
    let script = "setsid sh worker & trap '' TERM; setsid sleep 300 & echo $! >deaf; \
                  until [ -s job ]; do sleep 0.01; done";
    let mut locker = site.lock_with_stderr(script);

    assert_eq!(locker.wait_exit(), Some(0));
    assert_eq!(site.lines_of("job", 1), SAVED);
    assert!(!runs(&site.lines_of("deaf", 1)));
    assert!(site.lines_of("stderr", 2).contains("killing"));
}

#[test]
fn daemon_does_not_hold_the_lock() {
    let scripts = [
        "echo password | setsid -f sh -c 'sleep 300; :'",
        // Two forks, with an inherited pipe.
        "echo password | setsid -f sh -c 'exec 3<&0; sleep 300 <&3 &'",
        // Two forks, of which the job waits for the first.
        "setsid env --default-signal sh -c 'env --default-signal sleep 300 &' >/dev/null",
    ];
    let sites = scripts.map(|_| Site::new());
    let lockers = [0, 1, 2].map(|index| sites[index].lock_with_stderr(scripts[index]));

    for (script, mut locker) in scripts.iter().zip(lockers) {
        assert_eq!(locker.wait_exit(), Some(0), "{script}");
    }
}

#[test]
fn lost_lock_kills_the_processes_that_outlive_the_first() {
    let site = Site::new();
    let mut locker = site.lock("job", "trap '' TERM; sleep 300 & echo $! >job");
    let child = site.lines_of("job", 1);

    site.stdout(0, "kv del IMAGE job");
    assert_eq!(locker.wait_exit(), Some(9));
    assert!(!runs(&child));
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and an idle machine"]
    fn lock_is_renewed_while_a_process_of_another_user_lives() {
        let has_setpriv = Command::new("setpriv").arg("--version").output().is_ok();
        if !rustix::process::geteuid().is_root() || !has_setpriv {
            return skipped::note("a job of another user", "it takes root and setpriv");
        }
        let site = Site::new();
        let image = site.fixture.image();
        let directory = image.parent().unwrap();
        fs::set_permissions(directory, fs::Permissions::from_mode(0o777)).unwrap();
        std::os::unix::fs::chown(&image, Some(65_534), None).unwrap();
        // The build directory may be closed to that user.
        fs::copy(binary_under_test(), directory.join("program")).unwrap();

        // As with `sudo`, the job can change its user, and the command cannot kill it.
        let as_nobody = words(
            "setpriv --reuid=65534 --regid=65534 --clear-groups --inh-caps=+setuid --ambient-caps=+setuid",
        );
        let job = format!(
            "setpriv --reuid=65533 timeout 60 sh -c 'echo >$OSTRAKON_LOCK; {AWAIT_GO}' & \
             until [ -s $OSTRAKON_LOCK ]; do sleep 0.01; done"
        );
        let jobs = [
            ("ended", job.clone(), 0),
            ("unsupervised", format!("{job}; kill -s KILL $PPID"), 9),
        ];
        let lockers = jobs.each_ref().map(|(name, script, _)| {
            let mut lock = Command::new("./program");
            lock.arg("lock").arg(&image);
            lock.args([name, "--lease-ms=2000", "--", "sh", "-c", script]);
            let locker = Running::start(within(&as_nobody, &lock).current_dir(directory));
            site.lines_of(name, 1);
            locker
        });

        std::thread::sleep(Duration::from_secs(4));
        for (name, ..) in &jobs {
            site.stdout(7, &format!("lock IMAGE {name} --no-wait -- true"));
        }
        site.write("go", "");
        for ((name, _, code), mut locker) in jobs.iter().zip(lockers) {
            assert_eq!(locker.wait_exit(), Some(*code), "{name}");
        }
    }
}
