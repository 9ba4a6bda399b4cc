//! The processes that outlive the first one of a service's program.

use super::*;

/// Notes each SIGTERM. After the first, it saves its state in a new process, which another signal would end.
const WORKER: &str = "trap 'echo signal >>$W; asked=yes' TERM; echo ready >>$W
until [ $asked ]; do sleep 0.01; done
setsid sh -c 'sleep 0.3 && echo saved >>$W'";

const AWAIT_READY: &str = "until [ -s $W ]; do sleep 0.01; done";

/// Without a check, the supervisor runs the program itself. With one, a steward does.
const SERVICE_KINDS: [&[&str]; 2] = [&[], &["--check=true"]];

const ENDLESS_STOP: &[&str] = &["--stop-timeout-ms=86400000"];

fn rig_with_worker() -> DiskRig {
    let rig = DiskRig::new();
    fs::write(rig.witness().with_extension("worker"), WORKER).unwrap();
    rig
}

#[test]
fn stop_signals_each_process_once_and_waits_for_the_last() {
    for script in [
        "sh $W.worker; :",
        "sh $W.worker | cat",
        "sh -c 'sh $W.worker; :'; :",
        "setsid sh $W.worker & wait",
        "(setsid sh $W.worker &); sleep 300",
    ] {
        for kind in SERVICE_KINDS {
            let rig = rig_with_worker();
            let mut host = rig.host(&[AGENT, kind].concat(), script);
            rig.wait_for_first_line();

            host.expect_clean_stop();
            assert_eq!(rig.lines(), ["ready", "signal", "saved"], "{script} {kind:?}");
        }
    }
}

#[test]
fn program_may_write_to_a_logger_that_has_stopped() {
    // The shell itself writes more than a pipe holds, so it must neither block nor get SIGPIPE.
    let program = "(trap 'sleep 0.3; printf %01000000d 0; echo saved >>$W; exit' TERM; echo ready; \
                   while :; do sleep 0.01; done)";
    for script in [
        format!("{program} | cat >>$W"),
        format!("mkfifo $W.fifo; cat $W.fifo >>$W & {program} >$W.fifo; :"),
    ] {
        for kind in SERVICE_KINDS {
            let rig = DiskRig::new();
            let mut host = rig.host(&[AGENT, kind].concat(), &script);
            rig.wait_for_first_line();

            host.expect_clean_stop();
            assert_eq!(rig.lines(), ["ready", "saved"], "{script} {kind:?}");
        }
    }
}

#[test]
fn slow_reader_gets_all_its_input_during_a_stop() {
    let rig = DiskRig::new();
    let script = "trap '' TERM; head -c 1000000 /dev/zero | \
                  { echo ready >>$W; until [ -e $W.go ]; do sleep 0.01; done; sleep 0.3; wc -c >>$W; }";
    let mut host = rig.host(AGENT, script);
    rig.wait_for_first_line();

    host.signal(Signal::TERM);
    host.wait("program_stopping");
    fs::write(rig.witness().with_extension("go"), "").unwrap();
    assert_eq!(host.wait_exit().code(), Some(0));
    assert_eq!(rig.lines(), ["ready", "1000000"]);
}

#[test]
fn endless_writer_still_ends_by_sigpipe() {
    let rig = DiskRig::new();
    let script = "(trap '' TERM; echo ready >>$W; exec yes) | sleep 300";
    let mut host = rig.host(&[AGENT, ENDLESS_STOP].concat(), script);
    rig.wait_for_first_line();

    host.expect_clean_stop();
}

#[test]
fn stopped_process_is_resumed_to_handle_its_signal() {
    for worker in ["sh $W.worker", "setsid sh $W.worker"] {
        let rig = rig_with_worker();
        let script = format!("{worker} & {AWAIT_READY}; kill -s STOP $!; echo stopped >>$W; sleep 300");
        let mut host = rig.host(AGENT, &script);
        until("the stopped worker", || rig.lines().len() == 2);

        host.expect_clean_stop();
        assert_eq!(rig.lines()[2..], ["signal", "saved"], "{worker}");
    }
}

#[test]
fn daemon_that_a_trap_leaves_gets_the_signal() {
    let rig = rig_with_worker();
    let script =
        format!("trap 'sh $W.worker & {AWAIT_READY}; exit' TERM; touch $W.up; while :; do sleep 0.01; done");
    let mut host = rig.host(AGENT, &script);
    until("the trap", || rig.witness().with_extension("up").exists());

    host.expect_clean_stop();
    assert_eq!(rig.lines(), ["ready", "signal", "saved"]);
}

#[test]
fn crash_stops_the_other_processes() {
    for kind in SERVICE_KINDS {
        let rig = rig_with_worker();
        let script = format!("sh $W.worker & {AWAIT_READY}; exit 7");
        let mut host = rig.host(&[AGENT, kind, &["--on-exit=leave"]].concat(), &script);

        assert_eq!(host.wait_exit().code(), Some(7));
        assert_eq!(rig.lines(), ["ready", "signal", "saved"], "{kind:?}");
    }
}

#[test]
fn process_that_ignores_the_signal_is_killed_and_the_stop_is_clean() {
    for kind in SERVICE_KINDS {
        let rig = DiskRig::new();
        let options = [AGENT, kind, &["--stop-timeout-ms=300", "--on-exit=restart"]].concat();
        let mut host = rig.host(&options, &format!("({IGNORE_SIGTERM}) & {AWAIT_READY}"));

        assert_eq!(host.wait("program_ended")["code"], json!(0));
        host.wait("program_lingering");
        assert_eq!(host.wait("program_gone")["in_time"], json!(true));
    }
}

#[test]
fn long_wait_names_the_processes_and_ends_with_the_steward() {
    let rig = DiskRig::new();
    let script = "steward=$PPID; (trap '' TERM; echo ready >>$W; until [ -e $W.go ]; do sleep 0.01; done; \
                  kill -s KILL $steward; sleep 300); :";
    let mut host = rig.host(&[AGENT, ENDLESS_STOP, &["--check=true"]].concat(), script);
    rig.wait_for_first_line();

    host.signal(Signal::TERM);
    let waiting = host.wait("program_lingering").to_string();
    assert!(waiting.contains("sh (pid "), "{waiting}");
    fs::write(rig.witness().with_extension("go"), "").unwrap();
    assert_eq!(host.wait_exit().code(), Some(0));
}

impl DiskRig {
    fn wait_for_first_line(&self) {
        until("the program's output", || !self.lines().is_empty());
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn process_that_ignores_the_signal_does_not_spoil_a_planned_stop() {
        for kind in SERVICE_KINDS {
            let rig = DiskRig::new();
            let options = [AGENT, kind, &["--stop-timeout-ms=1000"]].concat();
            let mut host = rig.host(&options, &format!("({IGNORE_SIGTERM}); :"));
            rig.wait_for_first_line();

            host.signal(Signal::TERM);
            host.wait("program_lingering");
            assert_eq!(host.wait("stopped_serving")["clean"], json!(true));
        }
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn expiring_lease_ends_the_program_with_its_first_process() {
        for kind in SERVICE_KINDS {
            let rig = DiskRig::new();
            let lease = ["--fence", "lease", "--lease-ms", "1500", "--io-timeout-ms", "500"];
            let mut host = rig.host(
                &[&lease, kind, ENDLESS_STOP].concat(),
                &format!("({IGNORE_SIGTERM}); :"),
            );
            let supervisor = pid_of(&host.wait("program_started"));
            rig.wait_for_first_line();

            host.signal(Signal::STOP);
            until("the end of the program", || !is_alive(supervisor));
            host.signal(Signal::CONT);
            assert_eq!(host.wait("program_gone")["in_time"], json!(true));
            host.signal(Signal::KILL);
            let has_waited = host
                .all()
                .iter()
                .any(|event| event["event"] == "program_lingering");
            assert!(!has_waited, "{kind:?}");
        }
    }
}
