//! The store with the real program: its commands, its locks, and leaders that are killed.

mod backup;
mod growth;
mod hyphens;
mod import;
mod import_leases;
mod linux;
mod lock_descendants;
mod lock_remainder;
mod locks;
mod long_keys;
mod lost;
mod maintenance;
mod offline;
mod seats;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node};
use ostrakon_harness::wait::until;
use ostrakon_linux::kv::{Compare, Connection, Field, Keys, Op, Part, Relation, Request, Tenure};
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};

const LONG_BYTES: usize = 3 << 19;

/// A volume with a store, and its leader.
struct Site {
    leader: Node,
    fixture: Fixture,
}

impl Site {
    fn new() -> Self {
        Self::of_size("64M")
    }

    fn of_size(size: &str) -> Self {
        let fixture = Fixture::empty();
        let format = format!("format IMAGE --size {size} --clients-max 100 --quorum-count 1 --store");
        fixture.expect(0, &words(&format));
        let mut leader = fixture.voter(&[]);
        let ready = leader.wait("store_ready");
        assert_eq!(ready["records"], 0);
        let recovery = Duration::from_micros(ready["recovery_us"].as_u64().unwrap());
        assert!(!recovery.is_zero() && recovery < TEST_TIMEOUT, "{ready}");
        Self { leader, fixture }
    }

    /// Runs `ostrakon` with the words of this line, checks its exit code, and returns its stdout.
    fn stdout(&self, code: i32, line: &str) -> String {
        self.fixture.expect(code, &words(line)).0
    }

    fn expect_error(&self, code: i32, line: &str, expected: &str) {
        let stderr = self.fixture.expect(code, &words(line)).1;
        assert!(stderr.contains(expected), "{line}: {stderr}");
    }

    fn feed(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.fixture.command(&words(line));
        let command = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        child.wait_with_output().unwrap()
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.fixture.image(), TEST_TIMEOUT).unwrap()
    }

    fn connect_despite_import(&self) -> Connection {
        Connection::open_with_timeout(&self.fixture.image(), TEST_TIMEOUT).unwrap()
    }

    /// Starts a second voter, calls `before`, and kills the leader.
    fn kill_leader(&mut self, before: impl FnOnce()) {
        let mut next = self.fixture.voter(&[]);
        next.wait("connected");
        before();
        self.leader.signal(Signal::KILL);
        next.wait("store_ready");
        self.leader = next;
    }

    /// Starts `ostrakon lock` with a script that runs in the directory of the image.
    fn lock(&self, options: &str, script: &str) -> Running {
        let mut command = self
            .fixture
            .command(&words(&format!("lock IMAGE {options} -- sh -c")));
        Running::start(
            command
                .arg(script)
                .current_dir(self.fixture.image().parent().unwrap()),
        )
    }

    /// The text of a file beside the image, once it has this many lines.
    fn lines_of(&self, name: &str, count: usize) -> String {
        let read = || fs::read_to_string(self.fixture.image().with_file_name(name)).unwrap_or_default();
        until(name, || read().matches('\n').count() >= count);
        read()
    }
}

/// A command that is killed at the end of the test.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    fn signal(&self, signal: Signal) {
        rustix::process::kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    fn wait_exit(&mut self) -> Option<i32> {
        until("the end of a command", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Bytes of all values, in an order that differs with the seed.
fn long_value(seed: u64) -> Vec<u8> {
    let period: Vec<_> = (0..1021_u64).map(|at| (at * 7 + seed) as u8).collect();
    period.repeat(LONG_BYTES / period.len() + 1)[..LONG_BYTES].to_vec()
}

/// Whether a process runs. A zombie does not.
fn runs(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{}/stat", pid.trim())).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn basic_kv_commands_work() {
    let site = Site::new();
    assert_eq!(site.stdout(7, "kv get IMAGE town/a"), "");
    let first: u64 = site
        .stdout(0, "kv put IMAGE town/a Delphi")
        .trim()
        .parse()
        .unwrap();
    assert!(site.feed("kv put IMAGE town/b", b"\xff\n").status.success());
    assert_eq!(site.feed("kv get IMAGE town/b", b"").stdout, b"\xff\n");
    assert_eq!(
        site.stdout(0, "kv get IMAGE town/ --prefix"),
        "town/a\tDelphi\ntown/b\t\\xff\\n\n"
    );
    assert_eq!(
        site.stdout(0, "kv get IMAGE a --below z --keys-only --limit 1"),
        "town/a\n"
    );
    let lines = site.stdout(0, "kv get IMAGE town/b --json");
    let lines: Vec<_> = lines
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .collect();
    let second = first + 1;
    let expected = [
        json!({ "type": "outcome", "revision": second, "succeeded": true }),
        json!({ "type": "found", "key": "town/b", "value_hex": "ff0a", "created": second, "modified": second,
                "version": 1, "lease": null }),
        json!({ "type": "done", "count": 1, "more": false }),
    ];
    assert_eq!(lines, expected);

    let txn = "kv txn IMAGE --if value town/a = Delphi --if version x lt 1 --then put town/a Athens --then del \
               town/b --else get town/a";
    assert_eq!(site.stdout(0, txn), "");
    assert_eq!(site.stdout(7, txn), "town/a\tAthens\n");
    site.expect_error(2, "kv txn IMAGE --then put town/a", "not a complete operation");
    let halves = "kv txn IMAGE --then put town/a --then get get town/a";
    site.expect_error(2, halves, "not a complete operation");
    let mut unread = site.fixture.command(&words("kv get IMAGE missing --json"));
    let status = unread.stdout(std::io::pipe().unwrap().1).status().unwrap();
    assert_eq!(status.code(), Some(7));
    let old = format!("kv get IMAGE town/a --revision {first}");
    assert_eq!(site.stdout(0, &old), "Delphi");
    let third = second + 1;
    assert_eq!(
        site.stdout(
            0,
            &format!("kv watch IMAGE town/ --prefix --from {third} --previous --limit 1")
        ),
        format!("{first}\tprevious\ttown/a\tDelphi\n{third}\tput\ttown/a\tAthens\n")
    );
    site.stdout(0, &format!("kv compact IMAGE {third}"));
    site.expect_error(3, &old, "compacted");
    assert_eq!(
        site.fixture.expect(0, &["kv", "del", "IMAGE", "", "--prefix"]).0,
        "1\n"
    );
    assert!(
        site.stdout(0, "kv usage IMAGE")
            .contains(&format!("oldest revision  {third}\n"))
    );
    keys_end_with_their_leases(&site);
}

fn keys_end_with_their_leases(site: &Site) {
    let lease = site.stdout(0, "kv lease grant IMAGE 10m").trim().to_owned();
    site.stdout(0, &format!("kv put IMAGE a 1 --lease {lease}"));
    site.stdout(0, &format!("kv lease keep-alive IMAGE {lease}"));
    // The list takes several responses.
    let store = site.connect();
    for _ in 0..25 {
        assert_eq!(store.grant(600_000).unwrap().time_ms, 600_000);
    }
    assert_eq!(site.stdout(0, "kv lease list IMAGE").lines().count(), 26);
    site.stdout(0, &format!("kv lease revoke IMAGE {lease}"));
    site.stdout(7, "kv get IMAGE a");
    site.expect_error(3, &format!("kv lease keep-alive IMAGE {lease}"), "no such lease");
}

#[test]
fn reports_missing_store_or_leader() {
    let fixture = Fixture::formatted("1");
    let unserved = Fixture::empty();
    unserved.expect(0, &words("format IMAGE --size 8M --quorum-count 1 --store"));
    let stderr = unserved.expect(8, &words("kv get IMAGE a --timeout-ms 1000")).1;
    assert!(stderr.contains("no leader has responded for 1000 ms"), "{stderr}");
    assert!(stderr.contains("--offline"), "{stderr}");
    for line in ["kv put IMAGE a 1", "lock IMAGE a -- true"] {
        let stderr = fixture.expect(4, &words(line)).1;
        let advice = format!("`ostrakon grow {} --store`", fixture.image().display());
        assert!(stderr.contains(&advice), "{stderr}");
    }
    let _leader = fixture.voter(&[]);
    let refused = Connection::open(&fixture.image(), TEST_TIMEOUT)
        .unwrap()
        .get(b"a");
    assert!(refused.unwrap_err().to_string().contains("no store"));
    let small = Fixture::empty();
    let format = "format IMAGE --quorum-count 1 --clients-max 100 --store --size";
    let stderr = small.expect(2, &words(&format!("{format} 1M"))).1;
    let needed = stderr
        .split("at least ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    small.expect(0, &words(&format!("{format} {}K", needed.expect(&stderr))));
}

/// Adds one to the counter, unless another client was faster.
fn increment(store: &Connection) -> bool {
    let counter = store.get(b"counter").unwrap().unwrap();
    let next = String::from_utf8(counter.value).unwrap().parse::<u64>().unwrap() + 1;
    let is_unchanged = Compare {
        keys: Keys::One(b"counter"),
        relation: Relation::Equal,
        field: Field::Modified(counter.modified),
    };
    let next = next.to_string();
    store
        .txn(&[is_unchanged], &[Op::put(b"counter", next.as_bytes())], &[])
        .unwrap()
        .succeeded
}

fn replace_long_value(store: &Connection, version: u64) {
    let value = long_value(version);
    store.put(b"long", &value).unwrap();
    let found = store.get(b"long").unwrap().unwrap();
    assert!(
        found.version == version && found.value == value,
        "version {} for {version}",
        found.version
    );
}

/// Ends the threads of a test, also if it fails.
struct Stopper<'a>(&'a AtomicBool);

impl Drop for Stopper<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

#[test]
fn leader_kills_cause_no_lost_or_duplicate_requests_or_events() {
    let mut site = Site::new();
    let stores = [site.connect(), site.connect()];
    let first = stores[0].put(b"counter", b"0").unwrap();
    let seen = File::create(site.fixture.image().with_file_name("seen")).unwrap();
    let watch = format!("kv watch IMAGE counter --from {first}");
    let _watch = Running::start(site.fixture.command(&words(&watch)).stdout(seen));
    let goes_on = AtomicBool::new(true);
    let increments = AtomicU64::new(0);
    let sum = || increments.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        let _stopper = Stopper(&goes_on);
        let rounds = || (1..).take_while(|_| goes_on.load(Ordering::SeqCst));
        for store in &stores {
            let increments = &increments;
            scope.spawn(move || {
                for _ in rounds() {
                    increments.fetch_add(increment(store).into(), Ordering::SeqCst);
                }
            });
        }
        let store = &stores[0];
        scope.spawn(move || {
            for version in rounds() {
                replace_long_value(store, version);
            }
        });
        for _ in 0..3 {
            let before = sum();
            site.kill_leader(|| until("increments", || sum() > before + 10));
        }
    });
    let counter = stores[1].get(b"counter").unwrap().unwrap();
    assert_eq!(
        (counter.value, counter.version),
        (sum().to_string().into_bytes(), sum() + 1)
    );
    let seen = site.lines_of("seen", sum() as usize + 1);
    let values = seen
        .lines()
        .map(|line| line.rsplit('\t').next().unwrap().parse::<u64>().unwrap());
    assert_eq!(
        values.into_iter().collect::<Vec<_>>(),
        (0..=sum()).collect::<Vec<_>>()
    );
}

#[test]
fn slow_reader_gets_full_response_with_bounded_memory() {
    let site = Site::new();
    let value = long_value(0);
    assert!(site.feed("kv put IMAGE long", &value).status.success());
    let many = format!("kv txn IMAGE{}", " --then get long".repeat(128));
    let unread = Running::start(site.fixture.command(&words(&many)).stdout(Stdio::piped()));
    let store = site.connect();
    let response = store.send(&Request::of(&[Op::get(b"long"); 16]));
    std::thread::sleep(Duration::from_millis(300));
    // Without `hold`, the command would get as many bytes as this reader.
    let is_complete = |part: &Part| matches!(part, Part::Entry(_, entry) if entry.value == value);
    assert_eq!(response.map(Result::unwrap).filter(is_complete).count(), 16);
    let status = fs::read_to_string(format!("/proc/{}/status", unread.0.id())).unwrap();
    let memory = status.split_once("RssAnon:").unwrap().1.split_whitespace().next();
    let memory_kib: usize = memory.unwrap().parse().unwrap();
    assert!(memory_kib < 20 << 10, "{memory_kib} KiB");
}

#[test]
fn export_restores_consistent_revision_to_new_volume() {
    let old = Site::new();
    let new = Site::new();
    let store = old.connect();
    let keys: Vec<_> = (0..300_u16).map(u16::to_be_bytes).collect();
    for keys in keys.chunks(100) {
        let puts: Vec<_> = keys.iter().map(|key| Op::put(key, &key[1..])).collect();
        store.txn(&[], &puts, &[]).unwrap();
    }
    let revision = store.put(b"long", &[b'v'; 270_000]).unwrap();
    let leased = Op::Put {
        key: b"lock",
        value: b"",
        lease: store.own_lease(),
        previous: false,
    };
    store.txn(&[], &[leased], &[]).unwrap();
    let export = old.stdout(0, "kv export IMAGE");
    store.delete(Keys::Prefix(b"\0")).unwrap();

    let cut = new.feed("kv import IMAGE", &export.as_bytes()[..export.len() - 10]);
    assert_eq!(cut.status.code(), Some(1));
    let whole = new.feed("kv import IMAGE --json", export.as_bytes());
    assert_eq!(
        whole.stdout, b"{\"type\":\"imported\",\"keys\":301,\"left_out\":1}\n",
        "{whole:?}"
    );
    assert_eq!(
        new.feed("kv import IMAGE", export.as_bytes()).status.code(),
        Some(3)
    );
    let keys_of = |export: String| {
        export
            .lines()
            .filter(|line| line.starts_with("{\"key\"") || line.starts_with("{\"key_hex\""))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let expected = keys_of(old.stdout(0, &format!("kv export IMAGE --revision {revision}")));
    assert!(expected.len() == 301 && keys_of(new.stdout(0, "kv export IMAGE")) == expected);
}

#[test]
fn export_fits_into_a_small_store_of_the_same_size() {
    let old = Site::of_size("4M");
    let new = Site::of_size("4M");
    let store = old.connect();
    for key in 0..300_u16 {
        store.put(&key.to_be_bytes(), &[b'v'; 1000]).unwrap();
    }
    let imported = new.feed("kv import IMAGE", old.stdout(0, "kv export IMAGE").as_bytes());
    assert!(imported.status.success(), "{imported:?}");
}

#[test]
fn corrupt_value_fails_export_and_other_keys_are_salvaged() {
    let mut site = Site::new();
    let store = site.connect();
    let mark = [b'!'; 64];
    let mut value = vec![b'v'; 100_000];
    value[50_000..][..128].fill(b'!');
    store.put(b"hit", &value).unwrap();
    // This put makes a checkpoint, so that the next leader needs no log of the first one.
    store.put(b"filler", &long_value(0)).unwrap();
    store.put(b"filler", b"").unwrap();
    store.put(b"spared", b"1").unwrap();
    let image = File::options()
        .read(true)
        .write(true)
        .open(site.fixture.image())
        .unwrap();
    site.kill_leader(|| {
        let mut block = [0; 4096];
        for at in (0..64 << 20).step_by(block.len()) {
            image.read_exact_at(&mut block, at).unwrap();
            if block != [0; 4096] && block.chunks(32).any(|chunk| chunk == &mark[..32]) {
                image.write_all_at(&[1; 4096], at).unwrap();
            }
        }
        image.sync_all().unwrap();
    });
    site.expect_error(1, "kv export IMAGE", "is corrupt");
    site.leader.wait("store_damaged");
    let (export, stderr) = site.fixture.expect(10, &words("kv export IMAGE --salvage"));
    assert!(stderr.contains("not exported: key hit,"), "{stderr}");
    assert!(
        export.contains("\n{\"key\":\"spared\",\"value\":\"1\"}\n{\"keys\":2,\"lost_blocks\":1,"),
        "{export}"
    );
    let imported = Site::new().feed("kv import IMAGE", export.as_bytes());
    let stderr = String::from_utf8_lossy(&imported.stderr);
    assert!(
        imported.status.code() == Some(10) && stderr.contains("corrupt blocks: 1"),
        "{stderr}"
    );
}

#[test]
fn store_client_creates_no_lock_file() {
    let site = Site::new();
    let _holder = site.lock("name", "echo > held; exec sleep 1000");
    site.lines_of("held", 1);
    let volumes = fs::read_dir(site.fixture.image().with_file_name("ostrakon")).unwrap();
    let files = volumes.flat_map(|volume| fs::read_dir(volume.unwrap().path()).into_iter().flatten());
    let locks = files.filter(|file| file.as_ref().unwrap().path().extension() == Some("lock".as_ref()));
    assert_eq!(locks.count(), 1, "the leader's");
}

#[test]
fn txn_accepts_lease_and_does_not_treat_value_as_help_flag() {
    let site = Site::new();
    site.stdout(2, "kv txn IMAGE --then put job -h");
    let lease = site.stdout(0, "kv lease grant IMAGE 60s");
    site.stdout(
        0,
        &format!("kv txn IMAGE --lease {} --then put job me", lease.trim()),
    );
    site.stdout(0, &format!("kv lease revoke IMAGE {}", lease.trim()));
    site.stdout(7, "kv get IMAGE job");
}
