//! Firmware with a mistake fails, with a message that explains it and a command that replays it.

use std::process::Command;

use crate::{FAULTY, Firmware, GUIDE, PIN_BOARD, STORE, assert_contains, exits_with};

fn guide_with(old: &str, new: &str) -> Firmware {
    let source = GUIDE.concat();
    assert_eq!(source.matches(old).count(), 1);
    Firmware::build(&[&source.replace(old, new)], &[])
}

/// The last line of a report is a command that gives the same failure and timeline.
fn assert_replays(report: &str) {
    let (_, command) = report.trim_end().rsplit_once('\n').unwrap();
    let again = exits_with(1, Command::new("sh").args(["-c", command]));

    let [first, second] = [report, &again].map(|text| text.split_once("error: ").unwrap().1);
    assert_eq!(first, second);
}

#[test]
fn fence_that_does_not_reset_the_peer() {
    let firmware = guide_with("return ostrakon_sim_reset_peer();", "return 1;");
    let report = firmware.fails("--seed 7 --runs 2");
    assert_contains(
        &report,
        &[
            "hang: FAILED",
            "both boards work at once",
            "Your `fence` must reset the peer",
            "HANG",
        ],
    );
    assert_replays(&report);
}

#[test]
fn fence_that_resets_its_own_board() {
    let firmware = guide_with(
        "hal_reset_slot(request->fence_param[0])",
        "hal_reset_slot(hal_slot())",
    );
    assert_contains(&firmware.fails(""), &["the fence resets its own board"]);
}

#[test]
fn board_that_restarts_after_each_takeover() {
    let firmware = guide_with(
        "    ostrakon_sim_set_output(is_active);",
        "    static int calls;\n    if (is_active && ++calls > 2) ostrakon_sim_restart();\n    \
         ostrakon_sim_set_output(is_active);",
    );
    let report = firmware.fails("--scenario hang --scenario cable");
    assert_contains(&report, &["hang: FAILED", "although no fault was injected"]);
}

#[test]
fn fence_that_ignores_its_failure() {
    let firmware = guide_with(
        "return ostrakon_sim_reset_peer();",
        "ostrakon_sim_reset_peer(); return 1;",
    );
    assert_contains(&firmware.fails(""), &["both boards work at once", "FENCE: Fails"]);
}

#[test]
fn work_that_goes_on_after_follow() {
    let never_stops = guide_with(
        "ostrakon_sim_set_output(is_active);",
        "if (is_active) ostrakon_sim_set_output(1);",
    );
    let stops_late = Firmware::build(&[PIN_BOARD], &["-DBUS=SPI", "-DLATE_STOP"]);

    for firmware in [never_stops, stops_late] {
        let parts = [
            "step-down: FAILED",
            "still works after `follow`",
            "OSTRAKON_REMAINS_NOTHING",
        ];
        assert_contains(&firmware.fails(""), &parts);
    }
}

#[test]
fn related_keys_that_are_put_one_by_one() {
    let firmware = Firmware::build(&[STORE], &["-DSEPARATE_PUTS"]);
    let report = firmware.fails("--scenario power-cuts");
    assert_contains(&report, &["reports: the twin keys differ", "OSTRAKON_CUT="]);
    assert_replays(&report);
}

#[test]
fn firmware_that_gives_up_after_an_outage() {
    let firmware = guide_with(
        "    return run();",
        "    run();\n    for (;;) ostrakon_sim_sleep(NULL, 1000000);",
    );
    assert_contains(
        &firmware.fails(""),
        &["no board has worked for 60 s", "MEDIUM RESTORED"],
    );
}

#[test]
fn each_fault_of_a_bare_firmware_is_named() {
    for (function, message) in [
        ("write_through_null", "crashed with SIGSEGV"),
        ("read_into_null", "crashed with SIGSEGV"),
        ("overflow_stack", "crashed with SIGSEGV"),
        ("call_abort", "crashed with SIGABRT"),
        ("spin", "used no simulated device for 2 s"),
        ("only_log", "no board has worked for 1 s"),
        ("do_nothing", "the firmware returns"),
        ("set_an_input", "it sets pin 3, expected an output"),
        ("swap_counter_arguments", "a counter of 32768 bits"),
        ("work_without_kit", "no kit has reported anything"),
        ("watch_peer", "reports: its peer is up"),
    ] {
        let report = Firmware::faulty(function).fails("--idle-max 1");
        assert_contains(&report, &[message, "the test fails", "Replay this run"]);
    }
}

#[test]
fn exit_and_constructors_cannot_pass() {
    assert_contains(&Firmware::faulty("call_exit").fails(""), &["has called exit"]);

    let firmware = Firmware::build(&[FAULTY], &["-DFAULT=do_nothing", "-DWITH_CONSTRUCTOR"]);
    assert_contains(&firmware.fails(""), &["outside ostrakon_sim_main"]);
}
