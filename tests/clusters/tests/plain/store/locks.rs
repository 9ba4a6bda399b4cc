//! `ostrakon lock`, through failovers and disconnects.

use super::*;

#[test]
fn lock_is_exclusive_across_failover() {
    let site = Site::new();
    let script = "echo begin $OSTRAKON_LOCK_TOKEN >>log; until [ -e go ]; do sleep 0.02; done; echo end >>log; exit 42";
    let mut lockers = [(); 2].map(|()| site.lock("job", script));
    site.lines_of("log", 1);
    // The election cannot begin before the failure is detected, which takes more than a second.
    let mut next = site.fixture.voter(&[]);
    next.wait("connected");
    site.leader.signal(Signal::STOP);
    next.wait("store_ready");
    site.stdout(7, "lock IMAGE job --no-wait -- true");
    File::create(site.fixture.image().with_file_name("go")).unwrap();
    assert_eq!(lockers.each_mut().map(Running::wait_exit), [Some(42); 2]);
    let log = site.lines_of("log", 4);
    let ["begin", first, "end", "begin", second, "end"] = log.split_whitespace().collect::<Vec<_>>()[..]
    else {
        panic!("{log}");
    };
    assert!(first.parse::<u64>().unwrap() < second.parse().unwrap(), "{log}");
    site.stdout(7, "kv get IMAGE job");
    assert_eq!(site.stdout(0, "kv lease list IMAGE"), "");
}

#[test]
fn session_lock_is_released_on_disconnect() {
    let site = Site::new();
    let holder = site.connect();
    let next = site.connect();
    let lock = holder.lock(b"job", b"", Tenure::Mount).unwrap();
    assert!(next.try_lock(b"job", b"", Tenure::Mount).unwrap().is_none());
    assert!(lock.confirm(&holder).unwrap().is_some());
    holder.close();
    assert!(next.lock(b"job", b"", Tenure::Mount).unwrap().token() > lock.token());
}

#[test]
fn lock_warns_when_waiting_on_key_without_lease() {
    let site = Site::new();
    site.stdout(0, "kv put IMAGE job mine");
    let stderr = File::create(site.fixture.image().with_file_name("stderr")).unwrap();
    let mut locker = Running::start(
        site.fixture
            .command(&words("lock IMAGE job -- true"))
            .stderr(stderr),
    );
    assert!(site.lines_of("stderr", 1).contains("job has no lease"));
    site.stdout(0, "kv del IMAGE job");
    assert_eq!(locker.wait_exit(), Some(0));
}

/// With `--fence scsi`, a voter does not start beside another mount that has a lock.
/// These locks have short leases.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn program_and_children_exit_before_lock_expires() {
        let site = Site::new();
        let start = |name: &str, options: &str| {
            let locker = site.lock(
                &format!("{name}{options}"),
                // `timeout` makes a process group of its own.
                "timeout 100 sh -c 'echo $$ >$OSTRAKON_LOCK; exec sleep 100' & wait",
            );
            (locker, site.lines_of(name, 1))
        };
        let (mut locker, child) = start("deleted", "");
        site.stdout(0, "kv del IMAGE deleted");
        assert!(locker.wait_exit() == Some(9) && !runs(&child));

        let (mut locker, child) = start("signalled", "");
        locker.signal(Signal::TERM);
        assert!(locker.wait_exit() == Some(128 + 15) && !runs(&child));
        site.stdout(7, "kv get IMAGE signalled");

        let (locker, child) = start("orphaned", "");
        locker.signal(Signal::KILL);
        until("the end of the orphan", || !runs(&child));

        let (mut locker, child) = start("unwatched", " --with-mount");
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", locker.0.id())).unwrap();
        let sentinel = children
            .split(' ')
            .next()
            .unwrap()
            .parse()
            .ok()
            .and_then(Pid::from_raw);
        assert_eq!(
            rustix::process::getsid(sentinel).ok(),
            sentinel,
            "a session of its own"
        );
        rustix::process::kill_process(sentinel.unwrap(), Signal::KILL).unwrap();
        assert!(locker.wait_exit() == Some(9) && !runs(&child));
        let store = site.connect();
        let started_at = Instant::now();
        until("the end of the lock", || {
            store.get(b"unwatched").unwrap().is_none()
        });
        assert!(
            started_at.elapsed() < Duration::from_secs(10),
            "no lease was waited for"
        );

        let inner = format!(
            "outer -- {} lock IMAGE inner",
            ostrakon_harness::cargo::binary_under_test().display()
        );
        let mut locker = site.lock(&inner, "sleep 100 & echo $! >inner; wait");
        let child = site.lines_of("inner", 1);
        site.stdout(0, "kv del IMAGE outer");
        assert_eq!(locker.wait_exit(), Some(9));
        until("the end of the inner program", || !runs(&child));

        let (mut locker, child) = start("stopped", " --lease-ms 2000");
        locker.signal(Signal::STOP);
        let next = format!("! grep -qs ') [^Z] ' /proc/{}/stat", child.trim());
        assert_eq!(site.lock("stopped", &next).wait_exit(), Some(0));
        locker.signal(Signal::CONT);
        assert_eq!(locker.wait_exit(), Some(9));

        let (mut locker, child) = start("unconfirmed", " --lease-ms 1500");
        site.leader.signal(Signal::STOP);
        let stopped = Instant::now();
        until("the kill", || !runs(&child));
        assert!(
            stopped.elapsed() < Duration::from_secs(2),
            "{:?}",
            stopped.elapsed()
        );
        site.leader.signal(Signal::CONT);
        assert_eq!(locker.wait_exit(), Some(9));
        site.stdout(0, "lock IMAGE unconfirmed -- true");
    }
}
