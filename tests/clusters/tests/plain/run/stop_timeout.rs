//! The default stop timeout is long in a planned stop, and short after a failure.

use super::*;

/// These outlast the timeout of an unplanned stop, and the step-down time that goes with it.
mod slow {
    use super::*;

    const STOPS_SLOWLY: &str = "trap 'sleep 27; exit 0' TERM; echo ready >>$W; while :; do sleep 0.01; done";

    fn expect_patience(stop: impl FnOnce(&DiskRig, &Node)) {
        let rig = DiskRig::new();
        let options = |name| [AGENT, &["--io-timeout-ms=2000", "--node", name]].concat();
        let mut host = rig.host(&options("a"), STOPS_SLOWLY);
        until("the program's trap", || rig.lines() == ["ready"]);
        let mut standby = rig.host(&options("b"), "exec sleep 300");
        standby.wait("connected");

        stop(&rig, &host);
        host.wait("program_stopping");
        assert_eq!(host.wait("program_gone")["in_time"], json!(true));
        assert_eq!(host.wait("stopped_serving")["clean"], json!(true));
    }

    #[test]
    #[ignore = "slow"]
    fn signal_waits_for_a_slow_program() {
        expect_patience(|_, host| host.signal(Signal::TERM));
    }

    #[test]
    #[ignore = "slow"]
    fn switchover_waits_for_a_slow_program() {
        expect_patience(|rig, _| {
            until("a switchover", || {
                rig.fixture.run(&["move", "IMAGE", "b"]).status.success()
            });
        });
    }

    #[test]
    #[ignore = "slow"]
    fn failed_program_is_killed_after_the_short_timeout() {
        let rig = DiskRig::new();
        let check = ["--check", "test ! -s $W", "--check-interval-ms=50"];
        let script = format!("until [ -e $W.go ]; do sleep 0.01; done; {STOPS_SLOWLY}");
        let mut host = rig.host(&[AGENT, &check].concat(), &script);
        host.wait("program_ready");

        fs::write(rig.witness().with_extension("go"), "").unwrap();
        assert_eq!(host.wait("program_gone")["in_time"], json!(false));
    }
}
