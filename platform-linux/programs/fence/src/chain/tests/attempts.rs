//! Tests of attempts that are delayed, skipped or cancelled, and of repeated status queries.

use std::io::Write;
use std::time::Instant;

use ostrakon_core::{FenceOutcome, FenceStatus};
use ostrakon_harness::wait::{find, until};
use ostrakon_linux_shim::clock;
use rustix::fs::{CWD, Mode, mkfifoat};

use super::*;
use crate::{Fenceability, Slowness, Trial};

/// An agent that has a child, and hangs in its first call.
const HANGS_ONCE: &str =
    "[ -e child ] && exec echo Success: Already OFF; sleep 600 & echo $! >new; mv new child; wait";

/// Waits while the file `hold` exists.
const HELD: &str = "while [ -e hold ]; do sleep 0.02; done";

impl Rack {
    fn request(&self) -> Fencer {
        let mut fencer = Fencer::of_node(self.config.clone(), Arc::new(|| {}));
        let victim = victim("10.0.0.2:7", "");
        fencer.start(&FenceRequest { victim, attempt: 1 });
        fencer
    }

    /// Requests a fence, and lets its agent start.
    fn run_agent(&self) -> Fencer {
        let fencer = self.request();
        until("the agent", || {
            fencer.supervise(|_, _| FenceStatus::Needed);
            !self.log().is_empty()
        });
        fencer
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.folder.path().join(name)).ok()
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.folder.path().join(name)).unwrap();
    }
}

fn report_under(fencer: &mut Fencer, status: FenceStatus) -> FenceReport {
    find("the report", || {
        fencer.supervise(|_, _| status);
        fencer.next_report()
    })
}

#[test]
fn ostrakon_waits_for_delay_and_agent_gets_zero() {
    let rack = Rack::new("10.0.0.2 plug=2 Delay=1").agent("fence_x", &with_parameters(&["delay"]), "");
    let begun = Instant::now();
    assert!(rack.fences() && begun.elapsed() >= Duration::from_secs(1));
    assert_eq!(rack.log(), ["action=off plug=2 delay=0"]);
}

#[test]
fn delay_keeps_its_meaning_where_it_was_no_wait() {
    let rack = Rack::new("10.0.0.2 plug=2 delay=600").agent("fence_x", &with_parameters(&["plug"]), "");
    assert!(rack.fences(), "this agent has always ignored it");
    assert_eq!(rack.log(), ["action=off plug=2"]);
    let mut rack = Rack::new("10.0.0.2 plug=2 delay=600").agent("x", "", "[ $OSTRAKON_MAP_DELAY = 600 ]");
    rack.config.agents[0] = FenceAgent::parse_script(&rack.config.agents[0].to_string()).unwrap();
    assert!(rack.fences());
    let rack = Rack::new("10.0.0.2 plug=2 delay=10s").agent("fence_x", POWER, "");
    assert!(rack.fences());
    assert_eq!(
        rack.log(),
        ["action=off plug=2 delay=10s"],
        "the agent must judge it"
    );
}

#[test]
fn obsolete_fence_starts_no_agent_and_fails() {
    for status in [
        FenceStatus::VictimSilent,
        FenceStatus::Withdrawn,
        FenceStatus::Leaving,
    ] {
        for map in ["10.0.0.2 plug=2", "10.0.0.2 plug=2 delay=25"] {
            let rack = Rack::new(map).agent("bmc", "", "").agent("pdu", "", "");
            let report = report_under(&mut rack.request(), status);
            assert_eq!(report.outcome(), FenceOutcome::Failed);
            assert!(report.was_skipped, "{report:?}");
            assert!(
                matches!(&report.failures[..], [why] if why.contains("was not run")),
                "{report:?}"
            );
            assert!(rack.log().is_empty(), "{status:?}");
        }
    }
}

#[test]
fn new_mount_forgets_noted_failure() {
    let rack = Rack::new("10.0.0.2 plug=2").agent("x", "", "exit 1");
    let FenceConfig {
        runtime, volume, own, ..
    } = &rack.config;
    let _lock = runtime.lock(*volume, own.ballot.rid).unwrap();
    runtime.note_unfenced(*volume, own.ballot, Some("no route".to_owned()));
    assert!(runtime.unfenced(*volume, own.ballot).is_some());
    Fencer::of_node(rack.config.clone(), Arc::new(|| {}));
    assert_eq!(runtime.unfenced(*volume, own.ballot), None);
}

#[test]
fn check_during_delay_does_not_start_agent() {
    let mut rack = Rack::new("10.0.0.2 plug=2 delay=1").agent("x", "", "");
    rack.config.time_max = Duration::from_millis(1_500);
    let mut fencer = rack.request();
    let checked_at = clock::now();
    let report = find("the report", || {
        fencer.supervise(|_, ready_at| {
            if ready_at <= checked_at {
                FenceStatus::Needed
            } else {
                FenceStatus::Unchecked
            }
        });
        fencer.next_report()
    });
    assert!(report.how.is_none() && rack.log().is_empty(), "{report:?}");
}

#[test]
fn cancelled_agent_is_killed_and_counts_as_running_and_interrupted() {
    let rack = Rack::new("10.0.0.2 plug=2").agent("fence_x", POWER, HANGS_ONCE);
    let mut fencer = rack.run_agent();
    let child = find("the agent's child", || rack.read("child"));
    fencer.supervise(|_, _| FenceStatus::Withdrawn);
    until("the end of that child", || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", child.trim())).unwrap_or_default();
        stat.is_empty() || stat.contains(") Z ")
    });
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(fencer.next_report(), None, "the device may act until the timeout");
    let report = report_under(&mut fencer, FenceStatus::Leaving);
    assert!(
        report.how.is_none() && report.failures[0].contains("was cancelled"),
        "{report:?}"
    );
    let (_, retry) = rack.start_fence();
    assert!(
        retry.how.is_none() && retry.failures[0].contains("interrupted"),
        "{retry:?}"
    );
}

#[test]
#[ignore = "needs root"]
fn agent_that_cannot_be_killed_counts_as_running_until_its_timeout() {
    let another_user = "exec setpriv --reuid 65534 sh -c 'echo started; exec sleep 12' >other";
    let mut rack = Rack::new("10.0.0.2 plug=2").agent("x", "", another_user);
    rack.config.time_max = Duration::from_secs(8);
    // Only this thread and the fencer's threads lose it.
    let mut capabilities = rustix::thread::capabilities(None).unwrap();
    capabilities.effective.remove(rustix::thread::CapabilitySet::KILL);
    rustix::thread::set_capabilities(None, capabilities).unwrap();
    let begun = Instant::now();
    let mut fencer = rack.run_agent();
    until("the other user's process", || {
        rack.read("other").is_some_and(|text| !text.is_empty())
    });
    let report = report_under(&mut fencer, FenceStatus::Leaving);
    assert!(begun.elapsed() >= rack.config.time_max);
    assert!(
        matches!(&report.failures[..], [why] if why.contains("cannot kill it") && !why.contains("killed")),
        "{report:?}"
    );
}

#[test]
fn reboot_is_never_cancelled() {
    let map = "10.0.0.2 plug=2 action=reboot";
    let slow_reboot = format!("{HELD}; case $asked in *=off*) ;; *) touch on ;; esac");
    for name in ["fence_x", "home_made"] {
        let rack = Rack::new(map).agent(name, POWER, &slow_reboot);
        rack.write("hold", "");
        let mut fencer = rack.run_agent();
        assert!(fencer.is_rebooting(), "{name}");
        fencer.supervise(|_, _| FenceStatus::Leaving);
        std::thread::sleep(Duration::from_millis(200));
        rack.remove("hold");
        assert!(
            report_under(&mut fencer, FenceStatus::Leaving).how.is_some(),
            "{name}"
        );
        until("its end", || !fencer.is_rebooting());
        assert!(rack.read("on").is_some(), "{name}");
    }
}

/// Runs the self-test that is due in this minute, and returns its changes.
fn changes_at(trial: &mut Trial, minute: u64) -> Vec<Fenceability> {
    let now = ostrakon_core::Instant(minute * 60_000_000);
    find("the end of the test", || {
        let changes = trial.poll(now, true);
        (!trial.is_running()).then_some(changes)
    })
}

#[test]
fn self_test_clears_and_returns() {
    use Fenceability::{NotInMap, Restored, Unanswered};

    let rack = Rack::new("10.0.0.1 plug=1").agent("fence_x", POWER, "[ ! -e away ]");
    let mut trial = Trial::new(rack.config.clone(), Arc::new(|| {}));

    rack.write("away", "");
    assert_eq!(changes_at(&mut trial, 0), []);
    assert!(matches!(changes_at(&mut trial, 1)[..], [Unanswered(Some(_))]));
    rack.remove("away");
    assert_eq!(changes_at(&mut trial, 2), [Unanswered(None)]);

    rack.write("away", "");
    assert_eq!(changes_at(&mut trial, 3), []);
    assert!(matches!(changes_at(&mut trial, 4)[..], [Unanswered(Some(_))]));
    rack.write("map", "10.0.0.2 plug=2");
    assert!(matches!(
        changes_at(&mut trial, 5)[..],
        [NotInMap(_), Unanswered(None)]
    ));

    rack.remove("away");
    rack.write("map", "10.0.0.1 plug=1");
    assert_eq!(changes_at(&mut trial, 6), [Restored]);
}

#[test]
fn self_test_reads_a_changing_map_once() {
    let rack = Rack::new("*").agent("fence_x", POWER, "exit 1");
    let path = |name: &str| rack.folder.path().join(name);
    rack.write("edited", "10.0.0.2 plug=2");
    rack.remove("map");
    // A pipe holds the first reader until the edited map is in place.
    mkfifoat(CWD, path("map"), Mode::RUSR | Mode::WUSR).unwrap();
    let mut trial = Trial::new(rack.config.clone(), Arc::new(|| {}));
    trial.poll(ostrakon_core::Instant(0), true);
    let mut pipe = fs::File::create(path("map")).unwrap();
    fs::rename(path("edited"), path("map")).unwrap();
    pipe.write_all(b"10.0.0.1 plug=1").unwrap();
    drop(pipe);

    assert_eq!(changes_at(&mut trial, 0), [], "the failure is not confirmed yet");
    assert_eq!(rack.log().len(), 1, "the first map has this host");
}

#[test]
fn status_queries_of_one_agent_never_overlap() {
    let rack = Rack::new("*").agent("fence_x", POWER, "mkdir login && sleep 0.1 && rmdir login");
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| assert_eq!(find_problem(&rack.config), None));
        }
    });
}

#[test]
fn single_slow_query_or_slow_login_is_no_problem() {
    let map = "* delay=45 power_wait=12";
    let metadata = with_parameters(&["delay", "power_wait", "ipmitool_path"]);
    let once = Rack::new(map).agent("fence_x", &metadata, "[ -e seen ] || sleep 1.1; touch seen");
    let begun = Instant::now();
    let problem = find_problem(&once.config);
    // A busy machine may slow down the second query too, beyond its limit of 1 s.
    assert!(
        problem.is_none() || begun.elapsed() > Duration::from_millis(2_100),
        "{problem:?}"
    );
    assert_eq!(once.log().len(), 2, "the slow query is repeated");
    let metadata = with_parameters(&["delay", "power_wait"]);
    let login = Rack::new(map).agent("fence_x", &metadata, "sleep 1.1");
    let statuses = own_statuses(&login.config);
    assert!(
        matches!(statuses[0].slowness, Some(Slowness::Possible(_))),
        "{statuses:?}"
    );
}

#[test]
fn no_query_starts_without_a_leader() {
    let rack = Rack::new("*").agent("fence_x", POWER, "");
    let mut trial = Trial::new(rack.config.clone(), Arc::new(|| {}));

    trial.poll(ostrakon_core::Instant(0), false);
    assert!(!trial.is_running());
    // Like a query that was waiting for its turn when the leader went away.
    assert!(find_problem(&rack.config).unwrap().contains("had no leader"));
    assert_eq!(rack.log().len(), 0);

    assert_eq!(changes_at(&mut trial, 0), []);
    assert_eq!(rack.log().len(), 1);
}

#[test]
fn slow_call_is_compared_with_share_of_timeout() {
    let metadata = with_parameters(&["delay", "power_wait", "ipmitool_path"]);
    let problem = |rack: &Rack| find_problem(&rack.config).unwrap_or_default();
    // Three calls need more than the second that the pauses leave, but one call does not.
    let rack = Rack::new("* delay=50 power_wait=9").agent("fence_x", &metadata, "sleep 0.4");
    assert!(
        problem(&rack).contains("raise fence-timeout to"),
        "{}",
        problem(&rack)
    );
    let rack = Rack::new("* delay=31").agent("fence_x", &metadata, "");
    assert_eq!(problem(&rack), "");
    assert!(problem(&rack.agent("script", "", "")).contains("killed after 30000 ms"));
}
