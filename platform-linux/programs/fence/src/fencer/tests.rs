use ostrakon_core::{BootId, Rid};
use ostrakon_offline::format::{FormatOptions, format_with};

use super::super::fixtures::{config, release, victim};
use super::super::reservation::fake;
use super::*;

/// A request to fence another host.
fn request() -> FenceRequest {
    FenceRequest {
        victim: victim("10.0.0.2:70", ""),
        attempt: 1,
    }
}

fn answer(fencer: &mut Fencer) -> FenceReport {
    ostrakon_harness::wait::find("the fencer's report", || fencer.next_report())
}

fn fence(config: FenceConfig, request: &FenceRequest) -> FenceReport {
    let mut fencer = Fencer::new(config, Arc::new(|| {}));
    fencer.start(request);
    answer(&mut fencer)
}

/// Core waits for every response, so a fence without one would keep this voter from any election.
#[test]
fn panicking_fence_thread_reports_failure() {
    let folder = tempfile::tempdir().unwrap();
    let mut fencer = Fencer::new(config(&[], folder.path()), Arc::new(|| {}));
    let victim = request().victim;
    let attempt = Arc::new(Attempt::begin(Supervisor::None, Duration::ZERO));
    let running = PendingFence {
        serial: 0,
        attempt: Arc::clone(&attempt),
        methods_left: 1,
        failures: Vec::new(),
    };
    fencer.running.insert(victim.ballot, running);
    fencer.spawn(
        victim,
        |_, _, _| panic!("no thread for the agent's output"),
        attempt,
    );
    assert_eq!(answer(&mut fencer).outcome(), FenceOutcome::Failed);
}

#[test]
fn no_agent_is_asked_to_power_off_the_local_host() {
    let folder = tempfile::tempdir().unwrap();
    let asks = |config: &FenceConfig, victim: LogEntry| {
        let report = fence(config.clone(), &FenceRequest { victim, attempt: 1 });
        let refused = report.failures.iter().any(|why| why.contains("was not run"));
        assert_eq!(refused, report.how.is_none(), "{report:?}");
        !refused
    };
    let mut config = config(&["true"], folder.path());
    assert!(!asks(&config, victim("10.0.0.1:70", "")), "its address");
    assert!(asks(&config, victim("10.0.0.2:70", "")));
    config.own = victim("10.0.0.1:7", "node-1");
    assert!(!asks(&config, victim("10.0.0.2:70", "node-1")), "its plug");
    assert!(
        asks(&config, victim("10.0.0.1:70", "node-2")),
        "its address, and another plug"
    );
    let map = folder.path().join("map");
    std::fs::write(
        &map,
        "* user=x\nparam:node-4 ip=1 ipport=624\n10.0.0.1 ip=1\n10.0.0.2 ip=2\nparam:node-3 ip=1\n",
    )
    .unwrap();
    std::fs::set_permissions(&map, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    config.map = Some(FenceMap::open(&map).unwrap());
    assert!(
        !asks(&config, victim("10.0.0.3:70", "node-3")),
        "what the operator says of this host"
    );
    assert!(asks(&config, victim("10.0.0.2:70", "node-1")));
    assert!(!asks(&config, victim("10.0.0.1:71", "node-4")), "a second voter");
    assert!(asks(&config, victim("10.0.0.4:70", "node-4")), "another line");
    std::fs::write(&map, "10.0.0.1 username=x\n10.0.0.2 username=x\n").unwrap();
    assert!(
        asks(&config, victim("10.0.0.2:70", "node-2")),
        "lines that name no host"
    );
    assert!(asks(&config, victim("10.0.0.2:70", "")), "nor does the victim");
    let lock = config
        .runtime
        .lock(config.volume, victim("10.0.0.2:70", "").ballot.rid);
    assert!(!asks(&config, victim("10.0.0.2:70", "node-2")), "it runs here");
    drop(lock);
}

#[test]
fn agents_are_tried_in_order_until_one_confirms() {
    let folder = tempfile::tempdir().unwrap();
    let report = fence(
        config(&["false", "true", "/nonexistent"], folder.path()),
        &request(),
    );
    assert_eq!(report.how, Some(How::Agent("true".to_owned())));
    assert_eq!(report.failures.len(), 1, "{:?}", report.failures);
}

#[test]
fn forbidden_victim_parameters_are_ignored_and_reported() {
    let folder = tempfile::tempdir().unwrap();
    let victim = victim("10.0.0.2:70", "ip=10.6.6.6");
    let report = fence(
        config(&["true"], folder.path()),
        &FenceRequest { victim, attempt: 1 },
    );
    assert!(report.how.is_some());
    assert!(
        report.failures[0].contains("ignored \"ip=10.6.6.6\""),
        "{report:?}"
    );
}

#[test]
fn fence_fails_with_reasons_when_all_agents_fail() {
    let folder = tempfile::tempdir().unwrap();
    let report = fence(config(&["false", "/nonexistent"], folder.path()), &request());
    assert_eq!(report.outcome(), FenceOutcome::Failed);
    assert_eq!(report.failures.len(), 3, "{:?}", report.failures);
    assert!(report.failures[2].contains("add the line \"10.0.0.2 plug=NAME\""));
}

#[test]
fn fence_fails_without_agents() {
    let folder = tempfile::tempdir().unwrap();
    let report = fence(config(&[], folder.path()), &request());
    assert_eq!(report.outcome(), FenceOutcome::Failed);
    assert!(report.failures[0].contains("no fence agent"));
}

#[test]
fn dead_local_process_is_fenced_by_waiting() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(&["touch asked"], folder.path());
    let rid = request().victim.ballot.rid;
    let lock = config.runtime.lock(config.volume, rid).unwrap();
    release(lock);
    let begun = Instant::now();
    let report = fence(config, &request());
    assert_eq!(report.how, Some(How::DeadProcess));
    assert!(begun.elapsed() >= Duration::from_millis(150));
    assert!(!std::path::Path::new("asked").exists());
}

#[test]
fn failed_agent_falls_back_to_local_process_exit() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(&["false"], folder.path());
    let lock = config
        .runtime
        .lock(config.volume, request().victim.ballot.rid)
        .unwrap();
    let mut fencer = Fencer::new(config, Arc::new(|| {}));
    fencer.start(&request());
    std::thread::sleep(Duration::from_millis(100));
    // The end of the process must not come before the agent's refusal.
    while fencer.running.values().any(|running| running.failures.is_empty()) {
        assert_eq!(fencer.next_report(), None, "it lives");
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(lock);
    let report = answer(&mut fencer);
    assert_eq!(report.how, Some(How::DeadProcess));
    assert!(!report.failures.is_empty(), "the agent's refusal is told");
}

#[test]
fn fencing_earlier_boot_of_local_host_fails_if_volume_is_unreadable() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(&["touch asked"], folder.path());
    let victim = LogEntry {
        boot: BootId([2; 16]),
        ..config.own
    };
    let victim = LogEntry {
        ballot: Ballot {
            rid: Rid::new(9).unwrap(),
            ..victim.ballot
        },
        ..victim
    };
    let report = fence(config, &FenceRequest { victim, attempt: 1 });
    assert_eq!(
        report.how, None,
        "the device cannot be read: {:?}",
        report.failures
    );
    assert!(!std::path::Path::new("asked").exists());
}

#[test]
fn concurrent_fence_requests_are_coalesced() {
    let folder = tempfile::tempdir().unwrap();
    let mut fencer = Fencer::new(config(&["sleep 0.2"], folder.path()), Arc::new(|| {}));
    fencer.start(&request());
    fencer.start(&request());
    assert_eq!(answer(&mut fencer).outcome(), FenceOutcome::Done);
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(fencer.next_report(), None);
    fencer.start(&request());
    assert_eq!(answer(&mut fencer).outcome(), FenceOutcome::Done);
}

/// A host with a volume, and a request to fence its earlier boot.
fn rebooted(folder: &std::path::Path) -> (FenceConfig, FenceRequest) {
    let mut config = config(&[], folder);
    config.device = folder.join("image");
    let options = FormatOptions {
        quorum_count: 1,
        clients_max: 8,
        size: Some(8 << 20),
        force: false,
    };
    format_with(&config.device, &options, None).unwrap();
    let victim = LogEntry {
        boot: BootId([2; 16]),
        ..config.own
    };
    (config, FenceRequest { victim, attempt: 1 })
}

#[test]
fn earlier_boot_is_fenced_only_once_its_reservation_key_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut config, mut request) = rebooted(folder.path());
    let (reservation, disk) = fake::register_beside(config.own, &mut request.victim);
    config.reservation = Some(Arc::new(reservation));
    disk.state().fails = true;
    assert_eq!(fence(config.clone(), &request).how, None);
    disk.state().fails = false;
    assert_eq!(fence(config.clone(), &request).how, Some(How::Barred));
    assert_eq!(fence(config, &request).how, Some(How::EarlierBoot), "no key");
}

#[test]
fn reservation_fence_does_not_report_in_flight_writes_as_drained() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config(&[], folder.path());
    let mut request = request();
    let (reservation, _) = fake::register_beside(config.own, &mut request.victim);
    config.reservation = Some(Arc::new(reservation));
    assert_eq!(fence(config, &request).outcome(), FenceOutcome::Done);
}

#[test]
fn unreadable_quorum_region_leaves_fence_of_earlier_boot_unconfirmed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut config, request) = rebooted(folder.path());
    config.write_time_max = Duration::from_secs(5);
    let image = config.device.clone();
    let mut fencer = Fencer::new(config, Arc::new(|| {}));
    fencer.start(&request);
    std::thread::sleep(Duration::from_millis(500));
    std::fs::write(image, "").unwrap();
    assert_eq!(answer(&mut fencer).how, None);
}

#[test]
fn failure_names_the_role_of_its_victim() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = config(&[], folder.path());
    config.time_max = Duration::ZERO;
    let attempt = Attempt::begin(Supervisor::None, Duration::ZERO);

    let leader = victim("10.0.0.2:70", "");
    let mut client = victim("10.0.0.2:0", "");
    client.ballot.term.0 = 0;
    let _runs = config.runtime.lock(config.volume, leader.ballot.rid).unwrap();

    for (victim, start) in [
        (leader, "the former leader's process"),
        (client, "the client's process"),
    ] {
        let failures = await_exit(&config, &victim, &attempt).failures;
        assert!(failures[0].starts_with(start), "{failures:?}");
    }
}
